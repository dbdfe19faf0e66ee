//! [`Environment`] chooses the keys below the `--env` directories that become variables.
//!
//! Locks and registrations are left out. They are no settings, and a service that takes a lock below its own
//! directory would otherwise cause its own restart, again and again.

use std::collections::HashMap;

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::node::leased::is_leased;
use crate::cli::args::Run;
use crate::cli::failure::{CommandFailure, explain, with_flags};
use crate::cli::transfer::formats::default_prefix;
use crate::cli::wrap::awaits_cluster;
use crate::cli::wrap::variables::{self, VariableLayer, Variables};
use crate::engine::mirror::protocol::PREFIXES_MAX;
use crate::error::{Error, ErrorKind};
use crate::store::{Store, parse};

/// Reads the variables of `spinney run` from a mirror.
pub(super) struct Environment<'a> {
    /// Each directory, with the prefix of its variables.
    directories: Vec<(Key, String)>,
    allowed: &'a [String],
    /// For the current version of each file with a TTL, whether the cluster has said that it is a setting.
    answers: HashMap<(Key, Index), bool>,
    /// True if the latest read needed an answer from the cluster and got none, so that it has to be repeated.
    lacks_answer: bool,
}

impl<'a> Environment<'a> {
    pub(super) fn new(flags: &'a Run) -> Result<Self, CommandFailure> {
        if flags.env.len() > PREFIXES_MAX {
            return Err(CommandFailure::plain(format_args!(
                "--env takes at most {PREFIXES_MAX} directories; name a directory above them"
            )));
        }

        let mut directories = Vec::new();
        for text in &flags.env {
            let directory = parse(text)
                .map_err(|error| CommandFailure::plain(format_args!("--env: {}", explain(&error))))?;
            let Some(prefix) = flags.prefix.clone().or_else(|| default_prefix(&directory)) else {
                return Err(CommandFailure::plain(format_args!(
                    "the name of {directory} cannot be used as a prefix for variables; set --prefix"
                )));
            };
            directories.push((directory, prefix));
        }
        Ok(Self { directories, allowed: &flags.allow, answers: HashMap::new(), lacks_answer: false })
    }

    pub(super) fn directories(&self) -> Vec<&str> {
        self.directories.iter().map(|(directory, _)| directory.as_str()).collect()
    }

    /// Returns true if another read may give other variables, even though no key has changed.
    pub(super) fn needs_retry(&self, store: &Store) -> bool {
        self.lacks_answer && store.status().mirror.is_some_and(|mirror| mirror.member.is_some())
    }

    /// Returns the variables of all directories at one index. Each new key with a TTL costs one request.
    pub(super) fn read(&mut self, store: &Store) -> Result<Variables, String> {
        let view = store.view();
        self.answers.retain(|(key, index), _| view.get(key).is_ok_and(|file| file.modified() == *index));
        self.lacks_answer = false;

        let directories = self.directories.clone();
        let mut layers = Vec::new();
        for (directory, prefix) in &directories {
            let failed = |error| format!("--env {directory}: {}", with_flags(&explain(&error)));
            let node = view.get(directory).map_err(failed)?;
            if !node.is_dir() {
                return Err(format!("{directory} is a file; --env takes a directory"));
            }

            let mut files = Vec::new();
            for file in node.descendants() {
                if self.is_setting(store, file).map_err(failed)? {
                    files.push(file.clone());
                }
            }
            layers.push(VariableLayer { directory, prefix, files });
        }
        variables::read(&layers, self.allowed)
    }

    /// Returns true if `node` is a file that does not belong to a lock, a registration or a lease.
    fn is_setting(&mut self, store: &Store, node: &Node) -> Result<bool, Error> {
        if node.is_dir() || is_leased(node) {
            return Ok(false);
        }
        let Some(deadline) = node.deadline() else { return Ok(true) };

        // A registration differs from a setting with a TTL in that it is renewed. A mirror receives no
        // renewals, so it has to ask the cluster.
        let version = (node.key().clone(), node.modified());
        if let Some(answer) = self.answers.get(&version) {
            return Ok(*answer);
        }

        // After a start from the cache, nobody can be asked. The first deadline of a registration has
        // usually passed by then.
        if awaits_cluster(store) {
            self.lacks_answer = true;
            return Ok(store.now() < deadline);
        }

        let answer = match store.get_latest(node.key()) {
            Ok(latest) => !is_leased(&latest),
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => {
                self.lacks_answer = true;
                return Err(error);
            }
        };
        self.answers.insert(version, answer);
        Ok(answer)
    }
}
