//! [`Ledger`]: records what the application was told, and compares that with the store's content.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spinney::{Change, Error, Index, Pending, Store};

use crate::support::now;

pub(super) type Numbers = BTreeMap<String, u64>;

/// The key in the guarded directory. Later writes to other keys may overtake its writes.
pub(super) const GUARDED_KEY: &str = "/guarded/value";

#[derive(Default)]
pub(super) struct Ledger {
    /// In the order of submission. The value of a write is its position.
    writes: Mutex<Vec<SubmittedWrite>>,
    bounds: Mutex<BTreeMap<&'static str, Bounds>>,
    closing_since: OnceLock<Instant>,
}

struct SubmittedWrite {
    key: &'static str,
    precedes_close: bool,
    pending: Pending<Arc<Change>>,
}

/// The values that a key may have in the end. They differ if the outcome of a write is unknown.
#[derive(Debug, Default)]
struct Bounds {
    min: u64,
    max: u64,
}

impl Ledger {
    pub(super) fn begin_closing(&self) {
        self.closing_since.get_or_init(now);
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing_since.get().is_some()
    }

    /// Returns the value of `result`. Panics unless the error is one that a healthy store may return.
    #[track_caller]
    pub(super) fn accept<T>(&self, result: Result<T, Error>) -> Option<T> {
        if let Err(error) = &result {
            // On a busy machine, the leader can change or a mirror can reconnect at any time.
            let is_temporary = matches!(error, Error::Busy | Error::Contended | Error::Unavailable { .. });
            assert!(is_temporary || self.is_closing(), "{error:?}");
        }
        result.ok()
    }

    /// Submits a write. The mutex gives the writes of all threads one order, as a task that changes threads has.
    pub(super) fn submit(&self, store: &Store, key: &'static str) {
        let mut writes = self.writes.lock();
        let pending = store.put(key).value(writes.len()).submit();
        writes.push(SubmittedWrite { key, precedes_close: !self.is_closing(), pending });
    }

    /// Runs `increment`, which adds one to `counter`. If the future is cancelled, the outcome stays unknown.
    pub(super) async fn count<T>(
        &self,
        counter: &'static str,
        increment: impl Future<Output = Result<T, Error>>,
    ) {
        self.bounds.lock().entry(counter).or_default().max += 1;
        let result = increment.await;

        let mut bounds = self.bounds.lock();
        let bounds = bounds.entry(counter).or_default();
        match &result {
            Ok(_) => bounds.min += 1,
            Err(error) if error.may_have_applied() => {}
            Err(_) => bounds.max -= 1,
        }
        self.accept(result);
    }

    pub(super) fn has_all_results(&self) -> bool {
        self.writes.lock().iter().all(|write| write.pending.is_done())
    }

    /// Checks that the submitted writes have kept their order, and that closing has dropped none of them, unless
    /// closing has taken longer than `close_timeout`.
    pub(super) fn check_writes(&self, close_timeout: Duration) {
        let may_have_given_up = self.closing_since.get().unwrap().elapsed() > close_timeout;
        let mut bounds = self.bounds.lock();
        let mut last_guarded = Index::default();
        let mut last_unguarded = Index::default();

        for (value, SubmittedWrite { key, precedes_close, pending }) in
            (0..).zip(self.writes.lock().drain(..))
        {
            let bounds = bounds.entry(key).or_default();
            match pending.wait() {
                Ok(change) => {
                    assert!(change.index() > last_unguarded, "write {value} to {key} has overtaken a write");
                    if key == GUARDED_KEY {
                        assert!(change.index() > last_guarded, "write {value} has overtaken a guarded write");
                        last_guarded = change.index();
                    } else {
                        last_unguarded = change.index();
                    }
                    *bounds = Bounds { min: value, max: value };
                }
                Err(error) => {
                    let is_dropped =
                        precedes_close && matches!(error.root_cause(), Error::Closed | Error::NoLeader);
                    assert!(
                        !is_dropped || may_have_given_up,
                        "write {value} to {key} was dropped: {error:?}"
                    );
                    assert!(
                        matches!(
                            error,
                            Error::Busy | Error::Contended | Error::Closed | Error::Unavailable { .. }
                        ),
                        "{error:?}"
                    );
                    if error.may_have_applied() {
                        bounds.max = value;
                    }
                }
            }
        }
    }

    /// Checks that `content` has each acknowledged write, and no write that was reported as not applied.
    pub(super) fn check_content(&self, content: &Numbers) {
        for (key, bounds) in &*self.bounds.lock() {
            let value = content.get(*key).copied().unwrap_or(0);
            assert!((bounds.min..=bounds.max).contains(&value), "{key} is {value}, outside {bounds:?}");
        }
    }
}
