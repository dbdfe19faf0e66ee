//! A store that restarts long after a bad edit gets one whole good state, or fails with the reason.

use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use spinney::{Error, Live, Store};

const HOUR: Duration = Duration::from_secs(3600);

/// The length of a history that [`write_other_keys`] overruns.
const SHORT: usize = 20;

fn write_other_keys(store: &Store) {
    (0..2 * SHORT).for_each(|n| drop(store.set("/other", n).unwrap()));
}

fn start<T: DeserializeOwned + Send + Sync + 'static>(store: &Store) -> Result<Live<T>, Error> {
    store.settings("/app").start().wait()
}

/// Stops `running` once it has reported that it refuses the current values.
fn stop_after_refusal<T: Send + Sync + 'static>(store: &Store, running: Live<T>) {
    running.applied(store.index()).wait().unwrap_err();
}

#[test]
fn a_start_after_a_typo_keeps_the_keys_with_a_ttl() {
    #[derive(Deserialize)]
    struct App {
        workers: u32,
        #[serde(default)]
        read_only: bool,
    }
    for is_gone_by_now in [false, true] {
        let store = Store::builder().history(SHORT).open().unwrap();
        store.set("/app/workers", 4).unwrap();
        store.put("/app/read_only").value("true").ttl(HOUR).send().unwrap();
        let running = start::<App>(&store).unwrap();

        store.set("/app/workers", "4O").unwrap();
        stop_after_refusal(&store, running);
        if is_gone_by_now {
            store.delete("/app/read_only").unwrap();
        }
        write_other_keys(&store);
        let app = start::<App>(&store).unwrap().load();
        assert_eq!((app.workers, app.read_only), (4, true));
    }
}
