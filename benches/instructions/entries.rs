//! Workloads of typed subscriptions. `benches/compare` leaves this module out for a commit that lacks them.

use std::hint::black_box;
use std::path::Path;

use spinney::Store;

use crate::shared::keys::Random;
use crate::store::count_sets;
use crate::{Result, counted};

const IDLE_SUBSCRIPTIONS: usize = 10_000;
const CHANGES: usize = 10_000;

/// Counts the same writes as `count-set-memory`, while other directories have subscribers. Their paths are as long
/// as those of the written directories, so the hub cannot rule them out by length.
pub(crate) fn unrelated_sets(_: &Path) -> Result<usize> {
    let store = Store::in_memory();
    let subscribe = |number| Ok(store.watch_entries::<u64>(format!("/app/{number:04}"))?);
    let _subscriptions = (0..IDLE_SUBSCRIPTIONS).map(subscribe).collect::<Result<Vec<_>>>()?;
    count_sets(&store)
}

/// Counts changing a random one of `ENTRIES` entries, and receiving its batch.
pub(crate) fn changes<const ENTRIES: usize>(_: &Path) -> Result<usize> {
    let store = Store::in_memory();
    let keys: Vec<_> = (0..ENTRIES).map(|number| format!("/routes/{number:05}")).collect();
    // This also fills the histories.
    for key in keys.iter().cycle().take(2 * CHANGES) {
        store.set(key, 0)?;
    }
    let mut entries = store.watch_entries::<u64>("/routes")?;
    entries.try_recv()?;

    let mut random = Random::new(1);
    counted(|| {
        for _ in 0..CHANGES {
            store.set(random.pick(&keys), random.next_u64())?;
            black_box(entries.try_recv()?);
        }
        Ok(())
    })?;
    Ok(CHANGES)
}
