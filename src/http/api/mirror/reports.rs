//! [`Reports`]: the limits for what a mirror says about its settings. The member writes it to the store.

use std::collections::BTreeSet;

use crate::mirror::{Hello, Prefixes, Report};
use crate::model::key::Key;
use crate::settings::{MirrorReporter, Problem};
use crate::store::Store;

/// Maximum number of directories about which one mirror reports.
const DIRECTORIES_MAX: usize = 64;

/// Maximum length of such a directory's key, and of the description of a problem.
const TEXT_BYTES_MAX: usize = 1 << 10;

/// Reports of one connection. Dropping this withdraws them.
pub(super) struct Reports<'a> {
    reporter: MirrorReporter,
    prefixes: &'a Prefixes,
    directories: BTreeSet<Key>,
}

impl<'a> Reports<'a> {
    pub(super) fn new(store: &Store, hello: &'a Hello) -> Self {
        let reporter = MirrorReporter::new(store, &hello.name);
        Self { reporter, prefixes: &hello.prefixes, directories: BTreeSet::new() }
    }

    /// Passes a report on. One beyond the limits, or about a directory that is not mirrored, is ignored.
    pub(super) fn add(&mut self, mut report: Report) {
        let directory = &report.directory;
        let was_known = self.directories.remove(directory);
        let is_allowed = self.prefixes.contains(directory) && directory.len() <= TEXT_BYTES_MAX;
        match &mut report.state {
            Some(state) if is_allowed && self.directories.len() < DIRECTORIES_MAX => {
                self.directories.insert(directory.clone());
                if let Some(Problem { reason, .. }) = &mut state.problem {
                    let end = (0..=TEXT_BYTES_MAX).rfind(|end| reason.is_char_boundary(*end));
                    *reason = reason[..end.unwrap_or_default()].to_owned();
                }
            }
            None if was_known => {}
            _ => return,
        }
        self.reporter.report(report);
    }
}
