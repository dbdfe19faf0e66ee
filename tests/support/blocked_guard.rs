//! A guard of `/app` whose check blocks, so that later writes to that directory wait in the store.

use crossbeam_channel::{Sender, bounded, unbounded};
use spinney::Store;
use spinney::settings::Guard;

pub(crate) struct BlockedGuard {
    release: Sender<()>,
    _guard: Guard,
}

impl BlockedGuard {
    /// Returns once the check blocks, on a write of `/app/blocker`.
    pub(crate) fn start(store: &Store) -> Self {
        let (release, released) = bounded(0);
        let (enter, entered) = unbounded();
        let check = move |_: Option<&_>| {
            _ = enter.send(());
            _ = released.recv();
            Ok(())
        };
        let guard = store.guard("/app", check).wait().unwrap();
        drop(store.put("/app/blocker").value(1).submit());
        entered.recv().unwrap();
        Self { release, _guard: guard }
    }

    /// Lets all writes pass.
    pub(crate) fn finish(self) {
        drop(self.release);
    }
}
