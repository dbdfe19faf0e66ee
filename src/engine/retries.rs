//! The limit for a write that is planned again after each conflict with another writer.

use crate::error::Error;

/// Only one of several rivals wins each round, and some clients send a hundred grants for one role at once.
const CONFLICTS_MAX: usize = 200;

/// Counts the conflicts of one call.
///
/// The caller keeps its own loop, because the compiler cannot prove that the future of a borrowing async closure is `Send`.
#[derive(Default)]
pub(crate) struct Retries {
    conflicts: usize,
}

impl Retries {
    /// Counts a conflict. Fails with [`Error::Contended`] if the call has to give up.
    pub(crate) fn after_conflict(&mut self) -> Result<(), Error> {
        self.conflicts += 1;
        if self.conflicts < CONFLICTS_MAX { Ok(()) } else { Err(Error::Contended) }
    }

    pub(crate) fn conflicts(&self) -> usize {
        self.conflicts
    }
}
