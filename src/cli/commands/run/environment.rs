//! [`Environment`] chooses the keys below the `--env` directories that become variables.
//!
//! Locks and registrations are left out, because a service that takes a lock below its own directory would
//! otherwise cause its own restart, again and again.
//!
//! A registration is recognized by its renewed TTL, so a setting whose TTL was refreshed looks the same. To
//! avoid losing such a setting, a file that was once a variable remains a variable, `--allow` overrides the
//! decision, and the first read names what it has left out.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::node::leased::{is_contender, is_leased};
use crate::cli::args::Run;
use crate::cli::failure::{CommandFailure, explain};
use crate::cli::terminal;
use crate::cli::transfer::formats::default_prefix;
use crate::cli::wrap::variables::{self, VariableLayer, Variables};
use crate::cli::wrap::{awaits_cluster, note};
use crate::engine::mirror::protocol::PREFIXES_MAX;
use crate::error::{Error, ErrorKind};
use crate::store::{Store, parse};

/// Reads the variables of `spinney run` from a mirror.
pub(super) struct Environment<'a> {
    /// Each directory, with the prefix of its variables.
    directories: Vec<(Key, String)>,
    allowed: &'a [String],
    /// Whether each file is a setting, by its key and `created` index, which an update in place keeps.
    decisions: RefCell<HashMap<(Key, Index), bool>>,
    /// True if the latest read needed a response from the cluster and got none, so that it has to be retried.
    lacks_answer: Cell<bool>,
    is_first_read: Cell<bool>,
}

impl<'a> Environment<'a> {
    pub(super) fn new(flags: &'a Run) -> Result<Self, CommandFailure> {
        if flags.env.len() > PREFIXES_MAX {
            return Err(CommandFailure::plain(format_args!(
                "--env takes at most {PREFIXES_MAX} directories; name a directory above them"
            )));
        }

        // A repeated flag normally overrides the earlier one, but here the user expects a prefix per directory.
        let prefixes_differ = flags.prefix.windows(2).any(|pair| pair[0] != pair[1]);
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
            lacks_answer: Cell::new(false),
            is_first_read: Cell::new(true),
        })
    }

    pub(super) fn directories(&self) -> Vec<&str> {
        self.directories.iter().map(|(directory, _)| directory.as_str()).collect()
    }

    /// Returns true if another read may give different variables, even though no key has changed.
    pub(super) fn needs_retry(&self, store: &Store) -> bool {
        self.lacks_answer.get() && store.status().mirror.is_some_and(|mirror| mirror.member.is_some())
    }

    /// Returns the variables of all directories at one index. Each new key with a TTL costs one request.
    pub(super) async fn read(&self, store: &Store) -> Result<Variables, String> {
        let view = store.view();
        self.decisions
            .borrow_mut()
            .retain(|(key, created), _| view.get(key).is_ok_and(|file| file.created() == *created));
        self.lacks_answer.set(false);

        let mut layers = Vec::new();
        let mut registrations = Vec::new();
        for (directory, prefix) in &self.directories {
            let failed = |error| format!("--env {directory}: {}", explain(&error));
            let node = view.get(directory).map_err(failed)?;
            if !node.is_dir() {
                return Err(format!("{directory} is a file; --env takes a directory"));
            }

            let mut files = Vec::new();
            for file in node.descendants() {
                if file.is_dir() || is_contender(file.name(), file.value()) {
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

    /// Returns true if `file` does not belong to a registration or a lease.
    async fn is_setting(&self, store: &Store, file: &Node) -> Result<bool, Error> {
        let identity = (file.key().clone(), file.created());
        let earlier_decision = self.decisions.borrow().get(&identity).copied();

        let is_setting = match (file.deadline(), earlier_decision) {
            (None, _) => !is_leased(file),
            (Some(_), Some(decision)) => decision,
            (Some(_), None) if is_leased(file) => false,
            // After a start from the cache, no server is reachable, so this is only a guess. The first
            // deadline of a registration has usually passed by then.
            (Some(deadline), None) if awaits_cluster(store) => {
                self.lacks_answer.set(true);
                return Ok(store.now() < deadline);
            }
            // A mirror receives no renewals, so only the cluster knows whether the file was renewed.
            (Some(_), None) => match store.get_latest_async(file.key()).await {
                Ok(latest) => !is_leased(&latest),
                Err(error) if error.kind() == ErrorKind::NotFound => false,
                Err(error) => {
                    self.lacks_answer.set(true);
                    return Err(error);
                }
            },
        };
        self.decisions.borrow_mut().insert(identity, is_setting);
        Ok(is_setting)
    }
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
