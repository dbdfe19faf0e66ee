//! `watch` waits for changes of a key, and `exec-watch` runs a program for each change.
//!
//! Both resume after a lost connection, and fail with error 401 if the history no longer reaches back that far. The
//! exception is a watch without `--after-index` that has seen no change yet: it warns and continues, unless a
//! watched key shows a write that it has missed.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{self, Child, Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rustix::process::{Pid, kill_process_group};

use super::write::index;
use crate::base::os::threads::spawn;
use crate::cli::args::{ExecWatch, Watch};
use crate::cli::client::{KeysResponse, Watcher};
use crate::cli::context::{self, CommandContext};
use crate::cli::failure::{CommandFailure, exit};
use crate::cli::output;
use crate::cli::signals::{self, Signal};
use crate::cli::terminal;
use crate::cli::wrap::note;

/// When `exec-watch` exits, its program gets this long to react to SIGTERM before it is killed.
const KILL_AFTER: Duration = Duration::from_secs(5);

/// The number of changes that `exec-watch` keeps in memory while its program runs. Later ones have to wait in the
/// server's history.
const WAITING_CHANGES_MAX: usize = 1000;

/// No variable of Linux can be larger, so such a value is not kept.
const VALUE_BYTES_MAX: usize = 128 << 10;

pub(crate) fn watch(context: &CommandContext, watch: &Watch) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let key = context::key(watch.key.as_ref())?;
    signals::exit_on_interrupt()?;

    let mut watcher = Watcher::new(&cluster, key, watch.recursive, index(watch.after_index));
    loop {
        let response = watcher.next().map_err(|error| CommandFailure::server(&error))?;
        if response.node.dir {
            continue;
        }
        let mut out = io::stdout().lock();
        if watch.recursive {
            writeln!(out, "[{}] {}", response.action, response.node.key)?;
        }
        output::show(&mut out, &response, &context.format)?;
        out.flush()?;
        if !watch.forever {
            return Ok(());
        }
    }
}

pub(crate) fn exec_watch(context: &CommandContext, watch: &ExecWatch) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    if watch.program.is_empty() {
        return Err(CommandFailure::arguments("key and command to exec required"));
    }
    let key = context::key(watch.key.as_ref())?;

    let handler = Arc::new(ChangeHandler::new(&watch.program));
    let running = Arc::clone(&handler);
    signals::handle(move |signal| {
        running.terminate();
        match signal {
            // etcdctl also exits with status 0 after Ctrl-C.
            Signal::Interrupt => process::exit(0),
            Signal::Terminate => signal.exit_process(),
        }
    })?;

    // The watch continues while the program runs, because the server's history may not outlast a slow program.
    let (queue, changes) = mpsc::sync_channel(WAITING_CHANGES_MAX);
    let running = Arc::clone(&handler);
    let runner = spawn("spinney-exec", move || {
        changes.iter().for_each(|(change, is_too_large)| running.run(&change, is_too_large))
    })
    .map_err(CommandFailure::plain)?;

    let mut watcher = Watcher::new(&cluster, key, watch.recursive, index(watch.after_index));
    let failure = loop {
        match watcher.next() {
            // The removal of a directory also removes the keys in it.
            Ok(change) if change.node.dir && !matches!(change.action.as_str(), "delete" | "expire") => {
                eprintln!("Ignored dir {} change", change.node.key);
            }
            Ok(mut change) => {
                change.prev_node = None;
                let is_too_large = change.node.value.len() > VALUE_BYTES_MAX;
                if is_too_large {
                    change.node.value = String::new();
                }
                queue.send((change, is_too_large)).expect("the thread runs until the queue is dropped");
            }
            Err(error) => break CommandFailure::server(&error),
        }
    };

    // The changes that have arrived are still handled.
    drop(queue);
    let _ = runner.join();
    Err(failure)
}

/// Runs the program of `exec-watch` for one change at a time, so that an old value is never applied last.
struct ChangeHandler {
    program: Vec<OsString>,
    state: Mutex<HandlerState>,
    program_exited: Condvar,
}

#[derive(Default)]
struct HandlerState {
    /// The process group of the running program. A signal to the group also reaches the program's children.
    group: Option<Pid>,
    /// True once `exec-watch` is exiting, so that no further program may start.
    is_terminated: bool,
}

impl ChangeHandler {
    fn new(program: &[OsString]) -> Self {
        Self { program: program.to_vec(), state: Mutex::default(), program_exited: Condvar::new() }
    }

    /// Runs the program for `change`, and waits for it. Exits the process if the program cannot be started.
    fn run(&self, change: &KeysResponse, is_too_large: bool) {
        let mut state = self.state.lock();
        if state.is_terminated {
            return;
        }
        let mut child = self.start(change, is_too_large).unwrap_or_else(|error| {
            let why = match error.kind() {
                io::ErrorKind::NotFound => "no such file or directory".to_owned(),
                io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
                _ => error.to_string(),
            };
            // etcdctl prints no line break here.
            let _ = write!(io::stderr(), "fork/exec {}: {why}", self.program[0].to_string_lossy());
            process::exit(exit::BAD_ARGUMENTS.into())
        });
        state.group = Some(Pid::from_child(&child));
        drop(state);

        let _ = child.wait();
        self.state.lock().group = None;
        self.program_exited.notify_all();
    }

    /// Starts the program with `change` in its environment. Leaves out a value that a variable cannot hold.
    fn start(&self, change: &KeysResponse, is_too_large: bool) -> io::Result<Child> {
        let node = &change.node;
        let command = || {
            let mut command = Command::new(&self.program[0]);
            command
                .args(&self.program[1..])
                .stdin(Stdio::null())
                .env("ETCD_WATCH_ACTION", &change.action)
                .env("ETCD_WATCH_MODIFIED_INDEX", node.modified_index.to_string())
                .env("ETCD_WATCH_KEY", &node.key)
                .process_group(0);
            command
        };

        let problem = if node.is_value_lossy || node.value.contains('\0') {
            "is binary"
        } else if is_too_large {
            "is too large"
        } else {
            // The limit depends on the system, and on the other variables.
            match command().env("ETCD_WATCH_VALUE", &node.value).spawn() {
                Err(error) if error.kind() == io::ErrorKind::ArgumentListTooLong => "is too large",
                started => return started,
            }
        };
        let key = terminal::name(&node.key);
        note(format_args!("the value of {key} {problem}, so the program runs without ETCD_WATCH_VALUE"));
        command().env_remove("ETCD_WATCH_VALUE").spawn()
    }

    /// Sends SIGTERM to the running program, and waits for it to exit. Kills it after [`KILL_AFTER`].
    fn terminate(&self) {
        let mut state = self.state.lock();
        state.is_terminated = true;
        let signal = |state: &HandlerState, signal| {
            if let Some(group) = state.group {
                // An error means that the program has already exited.
                let _ = kill_process_group(group, signal);
            }
        };
        signal(&state, rustix::process::Signal::TERM);
        self.program_exited.wait_while_for(&mut state, |state| state.group.is_some(), KILL_AFTER);
        signal(&state, rustix::process::Signal::KILL);
    }
}
