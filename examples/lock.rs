//! Three workers want to rebuild an index at the same time, and one of them gets to do it. Then a worker loses
//! its lock, and its late write is refused. For work that should happen once per period, see `Store::job`.
//!
//! ```text
//!   cargo run --example lock
//! ```

use std::thread;
use std::time::Duration;

use spinney::{Error, Store};

fn main() -> Result<(), Error> {
    let store = Store::in_memory();
    thread::scope(|scope| {
        for worker in ["web-1", "web-2", "web-3"] {
            let store = &store;
            scope.spawn(move || match rebuild_index(store, worker) {
                Ok(true) => println!("{worker} has run the job"),
                Ok(false) => println!("{worker} has left it to another worker"),
                Err(error) => println!("{worker}: {error}"),
            });
        }
    });

    // An operator can break a lock by deleting its key. A holder also loses its lock if it is paused for
    // longer than the lock's TTL.
    let slow = store.lock("/jobs/reindex").value("web-1").acquire().wait()?;
    store.delete(slow.key())?;
    println!("web-1 has lost the lock: {}", slow.lost().wait()?);

    // Another worker takes over. `check_held` keeps the former holder from overwriting its work.
    let next = store.lock("/jobs/reindex").value("web-2").acquire().wait()?;
    println!("web-2 holds it with token {}, after {}", next.token(), slow.token());
    if let Err(error) = store.txn().check_held(&slow).set("/jobs/last", "web-1").commit() {
        println!("the late write of web-1 is refused: {error}");
    }
    store.txn().check_held(&next).set("/jobs/last", "web-2").commit()?;
    next.release().wait()
}

/// Runs the job, unless another worker holds the lock. Returns whether this worker completed the job.
fn rebuild_index(store: &Store, worker: &str) -> Result<bool, Error> {
    let Some(lock) = store.lock("/jobs/reindex").value(worker).try_acquire().wait()? else {
        return Ok(false);
    };
    for step in 1..=3 {
        if !lock.is_held() {
            return Ok(false);
        }
        println!("{worker} works on step {step}");
        thread::sleep(Duration::from_millis(50));
    }
    store.txn().check_held(&lock).set("/jobs/last", worker).commit()?;
    Ok(true)
}
