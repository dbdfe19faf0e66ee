//! [`LostWrites`]: lets `shutdown` report the writes that were pending when it began, and that the store could not complete.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::error::Error;

#[derive(Default)]
pub(super) struct LostWrites(Mutex<Option<Loss>>);

struct Loss {
    /// Whether any of the writes may have been applied.
    may_have_applied: bool,
    /// Why the first one failed.
    cause: Arc<Error>,
}

impl LostWrites {
    /// Records that a write has failed, unless its own conditions or content are the reason.
    pub(super) fn note(&self, error: &Error) {
        let cause = match error {
            Error::Unavailable { cause, .. } => Arc::clone(cause),
            Error::NoSpace { what } => Arc::new(Error::NoSpace { what: what.clone() }),
            Error::Stopped { why } => Arc::new(Error::Stopped { why: why.clone() }),
            Error::Busy => Arc::new(Error::Busy),
            Error::Contended => Arc::new(Error::Contended),
            Error::Closed => Arc::new(Error::Closed),
            _ => return,
        };
        let mut loss = self.0.lock();
        loss.get_or_insert(Loss { may_have_applied: false, cause }).may_have_applied |=
            error.may_have_applied();
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Fails if a write has been lost.
    pub(super) fn check(&self) -> Result<(), Error> {
        self.0.lock().as_ref().map_or(Ok(()), |Loss { may_have_applied, cause }| {
            Err(Error::Unavailable { may_have_applied: *may_have_applied, cause: Arc::clone(cause) })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_has_the_first_cause_and_any_unknown_outcome() {
        let lost = LostWrites::default();
        lost.note(&Error::InvalidRequest { reason: "the write itself is wrong" });
        assert!(lost.check().is_ok());

        lost.note(&Error::Busy);
        let error = lost.check().unwrap_err();
        assert!(matches!(error.root_cause(), Error::Busy) && !error.may_have_applied());

        lost.note(&Error::Unavailable { may_have_applied: true, cause: Arc::new(Error::Closed) });
        lost.note(&Error::Closed);
        let error = lost.check().unwrap_err();
        assert!(matches!(error.root_cause(), Error::Busy) && error.may_have_applied());
    }
}
