//! Tests two workers under a network partition: the holder of a lock is partitioned, another worker takes the
//! lock, and the first worker learns that it has lost the lock.
//!
//! ```text
//!   cargo run --features testing --example testing
//! ```

use std::time::Duration;

use spinney::Error;
use spinney::testing::Cluster;

fn main() -> Result<(), Error> {
    let cluster = Cluster::start(3)?;
    let first = cluster.store(0);
    let second = cluster.store(1);

    let lock = first.lock("/jobs/reindex").value("first").ttl(Duration::from_secs(2)).acquire().wait()?;
    println!("the first worker holds the lock with token {}", lock.token());

    cluster.isolate(&[0]);
    println!("its member is cut off");
    let next = second.lock("/jobs/reindex").value("second").acquire().wait()?;
    println!("the second worker holds the lock with token {}", next.token());
    assert!(next.token() > lock.token());
    assert!(!lock.is_held(), "two workers hold the lock");
    println!("the first worker has lost it: {}", lock.lost().wait()?);

    cluster.heal();
    // A worker can be paused just after it has checked its lock, and write much later. `check_held` makes the
    // store reject such a write, because the lock's fencing token is no longer current.
    let late = first.txn().check_held(&lock).set("/jobs/last", "first").commit();
    assert!(matches!(late, Err(Error::CompareFailed { .. })), "{late:?}");
    second.txn().check_held(&next).set("/jobs/last", "second").commit()?;
    println!(
        "the last job is that of the {} worker",
        first.get_latest("/jobs/last")?.text().unwrap_or_default()
    );
    Ok(())
}
