//! Updates of the settings in `/app` that lose every race, until they make the other writers wait.

use std::collections::BTreeMap;
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Sender, bounded, unbounded};
use spinney::{Error, Index, Store};

/// Starts an update on a new thread. Its edit calls `while_exclusive` once the other writers have to wait.
pub(crate) fn contended_update(
    store: &Store,
    while_exclusive: impl Fn() + Send + 'static,
) -> JoinHandle<Result<Index, Error>> {
    let app = store.settings::<BTreeMap<String, u32>>("/app").start().wait().unwrap();
    let rival = store.clone();
    let edit = move |app: &mut BTreeMap<String, u32>| {
        if thread::current().name() == Some("spinney-guard") {
            while_exclusive();
        } else {
            rival.set("/app/rival", 1).unwrap();
        }
        *app.entry("count".to_owned()).or_default() += 1;
    };
    thread::spawn(move || app.update(edit).wait())
}

/// An update whose edit blocks while the other writers have to wait.
pub(crate) struct BlockedUpdate {
    release: Sender<()>,
    thread: JoinHandle<Result<Index, Error>>,
}

impl BlockedUpdate {
    /// Returns once the edit blocks.
    pub(crate) fn start(store: &Store) -> Self {
        let (release, released) = bounded(0);
        let (enter, entered) = unbounded();
        let thread = contended_update(store, move || {
            let _ = enter.send(());
            let _ = released.recv();
        });
        entered.recv().unwrap();
        Self { release, thread }
    }

    /// Lets the edit return, and checks that the update succeeds.
    pub(crate) fn finish(self) {
        drop(self.release);
        self.thread.join().unwrap().unwrap();
    }
}
