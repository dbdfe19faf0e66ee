//! `run`: runs a command with the keys of directories as its environment variables. [`Environment`] chooses
//! the keys below the `--env` directories that become variables.
//!
//! Keys that a process keeps alive and the parts of queues are left out, because a service that takes a lock or pushes a
//! task below its own directory would otherwise cause its own restart, again and again.
//!
//! A client that refreshes the TTL of a setting keeps that key alive, too. To avoid losing such a setting, a file that
//! was once a variable remains a variable, `--allow` overrides the decision, and the first read names what it has left out.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::future::poll_fn;
use std::hash::{BuildHasher as _, RandomState};
use std::os::unix::process::CommandExt as _;
use std::pin::{Pin, pin};
use std::process::Command;
use std::task::Poll;
use std::time::Duration;

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::model::key::SECRET_MARKS_NAME;
use crate::base::node::Node;
use crate::base::node::contender::decode_contender;
use crate::base::node::unrecorded::may_be_renewed;
use crate::base::problem::ProblemKind;
use crate::cli::args::{OnChange, Run, Supervision};
use crate::cli::bookkeeping::{JOB_RECORD_NAME, is_settings_record};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, explain};
use crate::cli::terminal;
use crate::cli::transfer::formats::default_prefix;
use crate::cli::wrap::variables::{self, VariableLayer, Variables};
use crate::cli::wrap::{
    self, CommandExit, ControlMessage, RETRY_INTERVAL, TimeLimits, Wrapper, awaits_cluster, note, now,
};
use crate::compat::key_encoding::is_reserved_key;
use crate::engine::mirror::protocol::PREFIXES_MAX;
use crate::error::{Error, ErrorKind};
use crate::state::tree::v3::ESCAPE;
use crate::state::watch::Watch;
use crate::store::{Store, block_on, parse};

pub(crate) fn run(context: &CommandContext, flags: &Run) -> Result<CommandExit, CommandFailure> {
    let environment = Environment::new(flags)?;
    if let Some(warning) = flags.quiet.warning() {
        note(warning);
    }

    let store = wrap::connect(context, &environment.directories(), flags.cache.as_deref())?;
    let mut watches = Vec::new();
    if flags.on_change.is_some() {
        for directory in environment.directories() {
            watches.push(store.watch(directory).recursive().hidden().start()?);
        }
    }

    // A server without a leader may have sent stale keys. Only a user who has set `--cache` accepts them.
    if flags.cache.is_none() {
        store.latest().wait()?;
    } else if awaits_cluster(&store) {
        note("the cluster is unavailable, so the command starts with variables that may be old");
    }
    let mut first_read = pin!(environment.read(&store));
    let variables = block_on(|task| first_read.as_mut().poll(task)).map_err(CommandFailure::plain)?;

    let Supervision { stop_signal, wait_for_all, .. } = flags.supervision;
    if flags.on_change.is_none() && stop_signal.is_none() && wait_for_all.is_none() {
        save_cache_and_close(&store);
        return replace_process(context, &flags.supervision, &variables);
    }

    let source = VariableSource {
        store: &store,
        watches,
        environment: &environment,
        is_stale: false,
        reading: None,
        latest: Ok(variables.clone()),
    };
    supervise(Wrapper::new(context, &flags.supervision)?, flags, source, variables)
}

/// Closes the mirror, which writes its cache file if it has one. A failure to write it is only printed.
fn save_cache_and_close(store: &Store) {
    store.close();

    let problems = store.engine().problems();
    if let Some(problem) = problems.iter().find(|problem| problem.kind == ProblemKind::CacheFailed) {
        note(&problem.text);
    }
}

/// Replaces this process with the command, for which there is nothing to supervise. Returns only on failure.
fn replace_process(
    context: &CommandContext,
    flags: &Supervision,
    variables: &Variables,
) -> Result<CommandExit, CommandFailure> {
    let program = &flags.command[0];
    let mut command = Command::new(program);
    context.share_connection(command.envs(variables), flags.passes_password_to(program))?;
    variables::adapt_for_etcdctl(&mut command, &flags.command);
    Ok(wrap::cannot_run(program, &command.args(&flags.command[1..]).exec()))
}

/// A call of [`Environment::read`] that has not finished yet.
type VariablesFuture<'a> = Pin<Box<dyn Future<Output = Result<Variables, String>> + 'a>>;

/// Watches the keys, and holds the variables that they currently produce.
struct VariableSource<'a> {
    store: &'a Store,
    watches: Vec<Watch>,
    environment: &'a Environment<'a>,
    /// True if the keys have to be read again, once the current read has finished.
    is_stale: bool,
    /// The read that is waiting for the cluster. Blocking on it would delay signals during an outage.
    reading: Option<VariablesFuture<'a>>,
    /// The current variables, or the reason why the keys are refused.
    latest: Result<Variables, String>,
}

impl VariableSource<'_> {
    /// Brings `latest` up to date, and returns true if it has changed. Other events, such as those of a busy
    /// lock, must not count as changes, because they would shift the time of a restart.
    fn refresh(&mut self, wrapper: &Wrapper) -> bool {
        if self.reading.is_none() && self.environment.needs_retry(self.store) {
            self.is_stale = true;
        }
        for watch in &self.watches {
            while let Poll::Ready(Some(_)) = wrapper.poll(poll_fn(|task| watch.poll_recv(task))) {
                self.is_stale = true;
            }
        }

        let mut has_changed = false;
        loop {
            if self.is_stale && self.reading.is_none() {
                self.is_stale = false;
                self.reading = Some(Box::pin(self.environment.read(self.store)));
            }
            let Some(reading) = &mut self.reading else { return has_changed };
            let Poll::Ready(variables) = wrapper.poll(reading) else { return has_changed };

            self.reading = None;
            has_changed |= variables != self.latest;
            self.latest = variables;
        }
    }
}

/// Runs the command with `variables`, and reacts to changes as `--on-change` says, until the command exits.
fn supervise(
    mut wrapper: Wrapper,
    flags: &Run,
    mut source: VariableSource,
    mut variables: Variables,
) -> Result<CommandExit, CommandFailure> {
    let mut debounce = flags.quiet.debounce();
    // When the random delay of `--splay` ends, if one has begun.
    let mut react_at = None;
    let mut job = wrapper.start(&variables, TimeLimits::default())?;
    let mut is_restarting = false;
    loop {
        wrapper.report(source.store);
        if source.refresh(&wrapper) {
            debounce.change(now());
        }

        match job.exit_status()? {
            Some(_) if is_restarting && wrapper.stopped_by.is_none() => {
                // Take the newest variables, so that changes made while the old command was shutting down do
                // not cause a second restart.
                variables = source.latest.clone().unwrap_or(variables);
                job = wrapper.start(&variables, TimeLimits::default())?;
                is_restarting = false;
            }
            Some(exit_status) => return Ok(exit_status),
            None => {}
        }

        // Once the changes have settled, schedule one reaction to all of them.
        if debounce.take(now()) && wrapper.stopped_by.is_none() {
            match &source.latest {
                Err(problem) => note(format_args!("the command keeps its variables: {problem}")),
                Ok(new) if *new == variables || react_at.is_some() => {}
                Ok(_) => react_at = Some(now().saturating_add(choose_delay(flags.splay))),
            }
        }

        // The change may have been undone during the delay, so compare again.
        if react_at.take_if(|at| *at <= now()).is_some()
            && wrapper.stopped_by.is_none()
            && let Ok(new) = &source.latest
            && *new != variables
            && let Some(on_change) = flags.on_change
        {
            variables = new.clone();
            match on_change {
                OnChange::Signal(signal) => job.send(ControlMessage::Signal(signal)),
                OnChange::Restart => {
                    let directories = source.environment.directories().join(" or ");
                    note(format_args!("{directories} has changed: restarting the command"));
                    is_restarting = true;
                    job.send(ControlMessage::Stop);
                }
            }
        }

        // Wake up regularly even if no key changes, because connection problems trigger no watch event but
        // have to be reported.
        let wake_at =
            [debounce.deadline(), react_at, Some(now() + RETRY_INTERVAL)].into_iter().flatten().min();
        wrapper.wait(Some(&job), wake_at);
    }
}

/// Draws a random delay of at most `splay`, and prints it, so that the user knows why nothing happens yet.
fn choose_delay(splay: Option<Duration>) -> Duration {
    let Some(splay) = splay else { return Duration::ZERO };

    // The operating system seeds `RandomState`, so each process draws different numbers.
    let random = RandomState::new().hash_one(now());
    let milliseconds = u128::from(random) % (splay.as_millis() + 1);
    let delay = Duration::from_millis(milliseconds as u64);
    note(format_args!("the variables have changed; waiting {delay:.1?} because of --splay"));
    delay
}

/// Reads the variables of `spinney run` from a mirror.
struct Environment<'a> {
    /// Each directory, with the prefix of its variables.
    directories: Vec<(Key, String)>,
    allowed: &'a [String],
    /// Whether each file is a setting, by its key and `created` index, which an update in place keeps.
    decisions: RefCell<HashMap<(Key, Index), bool>>,
    /// True if the latest read needed a response from the cluster and got none, so that it has to be retried.
    lacks_response: Cell<bool>,
    is_first_read: Cell<bool>,
}

impl<'a> Environment<'a> {
    fn new(flags: &'a Run) -> Result<Self, CommandFailure> {
        if flags.env.len() > PREFIXES_MAX {
            return Err(CommandFailure::plain(format_args!(
                "--env takes at most {PREFIXES_MAX} directories; name a directory above them"
            )));
        }

        // A repeated flag normally overrides the earlier one, but here the user expects a prefix per directory.
        let prefixes_differ = flags.prefix.array_windows().any(|[left, right]| left != right);
        if flags.env.len() > 1 && prefixes_differ {
            return Err(CommandFailure::plain(
                "--prefix applies to all directories; give it once, or nest one `spinney run` for each prefix",
            ));
        }

        let mut directories = Vec::new();
        for text in &flags.env {
            let directory = parse(text)
                .map_err(|error| CommandFailure::plain(format_args!("--env: {}", explain(&error))))?;
            let Some(prefix) = flags.prefix.last().cloned().or_else(|| default_prefix(&directory)) else {
                return Err(CommandFailure::plain(format_args!(
                    "the name of {directory} cannot be used as a prefix for variables; set --prefix"
                )));
            };
            directories.push((directory, prefix));
        }
        Ok(Self {
            directories,
            allowed: &flags.allow,
            decisions: RefCell::default(),
            lacks_response: Cell::new(false),
            is_first_read: Cell::new(true),
        })
    }

    fn directories(&self) -> Vec<&str> {
        self.directories.iter().map(|(directory, _)| directory.as_str()).collect()
    }

    /// Returns true if another read may give different variables, even though no key has changed.
    fn needs_retry(&self, store: &Store) -> bool {
        self.lacks_response.get() && store.status().mirror.is_some_and(|mirror| mirror.member.is_some())
    }

    /// Returns the variables of all directories at one index.
    async fn read(&self, store: &Store) -> Result<Variables, String> {
        let view = store.view();
        self.decisions
            .borrow_mut()
            .retain(|(key, created), _| view.get(key).is_ok_and(|file| file.created() == *created));
        self.lacks_response.set(false);

        let mut layers = Vec::new();
        let mut registrations = Vec::new();
        for (directory, prefix) in &self.directories {
            let failed = |error| format!("--env {directory}: {}", explain(&error));
            let node = view.get(directory).map_err(failed)?;
            if !node.is_dir() {
                return Err(format!("{directory} is a file; --env takes a directory"));
            }

            let mut files = Vec::new();
            for file in node.descendants_with_hidden() {
                let path = file.key().as_str().trim_prefix(directory.as_str());
                if file.is_dir() || is_bookkeeping(file) || node.queue_above(path).is_some() {
                    continue;
                }

                let is_allowed = self.allowed.contains(&variables::name_of(file.key(), directory, prefix));
                if is_allowed || self.is_setting(store, file).await.map_err(failed)? {
                    files.push(file.clone());
                } else {
                    registrations.push(file.key().clone());
                }
            }
            layers.push(VariableLayer { directory, prefix, files });
        }

        if self.is_first_read.replace(false) {
            report_left_out(&registrations);
        }
        variables::read(&layers, self.allowed)
    }

    /// Returns true unless a process keeps `file` alive.
    async fn is_setting(&self, store: &Store, file: &Node) -> Result<bool, Error> {
        let identity = (file.key().clone(), file.created());
        let earlier_decision = self.decisions.borrow().get(&identity).copied();

        let is_setting = match (file.deadline(), earlier_decision) {
            (None, _) => !file.is_kept_alive(),
            (Some(_), Some(decision)) => decision,
            (Some(_), None) if file.is_kept_alive() => false,
            // After a start from the cache, no server is reachable to delete the keys that have expired.
            (Some(deadline), None) if awaits_cluster(store) => {
                self.lacks_response.set(true);
                return Ok(store.now() < deadline);
            }
            (Some(_), None) if !may_be_renewed(file) => true,
            // Version 0.11 has written the file, so only the cluster knows whether it was renewed.
            (Some(_), None) => match store.get_latest_async(file.key()).await {
                Ok(latest) => !latest.is_kept_alive(),
                Err(error) if error.kind() == ErrorKind::NotFound => false,
                Err(error) => {
                    self.lacks_response.set(true);
                    return Err(error);
                }
            },
        };
        self.decisions.borrow_mut().insert(identity, is_setting);
        Ok(is_setting)
    }
}

/// Returns true if the library or the server has written `file` for its own use.
fn is_bookkeeping(file: &Node) -> bool {
    let name = file.name();
    decode_contender(name, file.value()).is_some()
        || is_settings_record(name)
        || name == JOB_RECORD_NAME
        || file.key().parts().any(|part| part == SECRET_MARKS_NAME)
        || name.starts_with(ESCAPE)
        || is_reserved_key(file.key())
}

/// Tells the user which keys were classified as registrations, in case one of them is a setting.
fn report_left_out(registrations: &[Key]) {
    let keys = match registrations {
        [] => return,
        [only] => terminal::name(only).to_string(),
        [first, others @ ..] => format!("{} and {} more", terminal::name(first), others.len()),
    };
    note(format_args!(
        "left out {keys}, because a key with a lease or a renewed TTL counts as a registration; \
         if it is a setting, write it with `spinney set`, or name its variable in --allow"
    ));
}
