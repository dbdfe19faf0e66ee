//! `watch` waits for changes of a key, and `exec-watch` runs a program for each change.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{self, Child, Command, Stdio};
use std::sync::Arc;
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

/// When `exec-watch` exits, the programs that it started get this long to react to SIGTERM before they are
/// killed.
const KILL_AFTER: Duration = Duration::from_secs(5);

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

    let programs = Arc::<ChildProcesses>::default();
    let running = Arc::clone(&programs);
    signals::handle(move |signal| {
        running.terminate_all();
        match signal {
            // etcdctl also exits with status 0 after Ctrl-C.
            Signal::Interrupt => process::exit(0),
            Signal::Terminate => signal.exit_process(),
        }
    })?;

    let mut watcher = Watcher::new(&cluster, key, watch.recursive, index(watch.after_index));
    let failure = loop {
        match watcher.next() {
            Ok(response) if response.node.dir => eprintln!("Ignored dir {} change", response.node.key),
            Ok(response) => {
                if let Err(failure) = programs.start(&watch.program, &response) {
                    break failure;
                }
            }
            Err(error) => break CommandFailure::server(&error),
        }
    };
    programs.terminate_all();
    Err(failure)
}

/// The programs that `exec-watch` has started and that are still running. Each runs in its own process group,
/// so that signals also reach its child processes.
#[derive(Default)]
struct ChildProcesses {
    running: Mutex<Vec<Pid>>,
    child_exited: Condvar,
}

impl ChildProcesses {
    /// Starts `program` with the change in its environment variables, and does not wait for it. So the next
    /// change may start another instance while this one is still running.
    fn start(self: &Arc<Self>, program: &[OsString], response: &KeysResponse) -> Result<(), CommandFailure> {
        let (name, arguments) =
            program.split_first().expect("`exec_watch` has checked that there is a program");
        let mut running = self.running.lock();
        let child = Command::new(name)
            .args(arguments)
            .stdin(Stdio::null())
            .env("ETCD_WATCH_ACTION", &response.action)
            .env("ETCD_WATCH_MODIFIED_INDEX", response.node.modified_index.to_string())
            .env("ETCD_WATCH_KEY", &response.node.key)
            .env("ETCD_WATCH_VALUE", &response.node.value)
            .process_group(0)
            .spawn();
        let child = child.map_err(|error| {
            let why = match error.kind() {
                io::ErrorKind::NotFound => "no such file or directory".to_owned(),
                io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
                _ => error.to_string(),
            };
            // etcdctl prints no line break here.
            eprint!("fork/exec {}: {why}", name.to_string_lossy());
            CommandFailure::silent(exit::BAD_ARGUMENTS)
        })?;

        running.push(Pid::from_child(&child));
        let programs = Arc::clone(self);
        let wait = move || programs.wait_for(child);
        spawn("spinney-exec", wait).map_err(CommandFailure::plain)?;
        Ok(())
    }

    fn wait_for(&self, mut child: Child) {
        let group = Pid::from_child(&child);
        let _ = child.wait();
        self.running.lock().retain(|running| *running != group);
        self.child_exited.notify_all();
    }

    /// Sends SIGTERM to all running programs, and waits for them to exit. Kills any that are still running
    /// after [`KILL_AFTER`].
    fn terminate_all(&self) {
        let mut running = self.running.lock();
        let signal = |running: &[Pid], signal| {
            for group in running {
                // An error means that the program has already exited.
                let _ = kill_process_group(*group, signal);
            }
        };
        signal(&running, rustix::process::Signal::TERM);
        self.child_exited.wait_while_for(&mut running, |running| !running.is_empty(), KILL_AFTER);
        signal(&running, rustix::process::Signal::KILL);
    }
}
