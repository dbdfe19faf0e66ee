//! A test of two workers under a fault: the holder of a lock is cut off, another worker takes the lock, and the first
//! one learns of it.
//!
//! ```text
//!   cargo run --release --features testing --example testing
//! ```

use std::time::Duration;

use spinney::Error;
use spinney::testing::Cluster;

fn main() -> Result<(), Error> {
    let cluster = Cluster::start(3)?;
    let [first, second] = [0, 1].map(|member| cluster.store(member));

    let lock = first.lock("/jobs/nightly").value("first").ttl(Duration::from_secs(2)).acquire().wait()?;
    println!("the first worker holds the lock with token {}", lock.token());

    cluster.isolate(&[0]);
    println!("its member is cut off");
    let next = second.lock("/jobs/nightly").value("second").acquire().wait()?;
    println!("the second worker holds the lock with token {}", next.token());
    assert!(next.token() > lock.token());
    assert!(!lock.is_held(), "two workers hold the lock");
    println!("the first worker has lost it: {}", lock.lost().wait()?);

    cluster.heal();
    // The first worker may have been paused after its last check. The token fences its late write.
    let late = first.txn().check_held(&lock).set("/jobs/last", "first").commit();
    assert!(matches!(late, Err(Error::CompareFailed { .. })), "{late:?}");
    second.txn().check_held(&next).set("/jobs/last", "second").commit()?;
    println!(
        "the last job is that of the {} worker",
        first.get_latest("/jobs/last")?.text().unwrap_or_default()
    );
    Ok(())
}
