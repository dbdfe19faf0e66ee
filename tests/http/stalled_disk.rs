//! A disk that stalls in the middle of a write.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::harness;
use crate::support::http_client::Client;
use crate::support::slow_disk::{DiskControl, SlowDisk, Syncs};
use crate::support::{directory, is_alone, now, threads, wait_until};
use spinney::Store;
use spinney::internals::open_on;

/// Ends the stall when it is dropped, also if the test fails: the store could not be closed otherwise.
struct Stall(Arc<DiskControl>);

impl Drop for Stall {
    fn drop(&mut self) {
        self.0.set(Syncs::Normal);
    }
}

/// Serves a store, and calls `then` with the server's address while a write waits for the disk.
fn while_a_write_waits<T>(then: impl FnOnce(SocketAddr) -> T) -> T {
    let (directory, control) = (directory(), Arc::<DiskControl>::default());
    let disk = SlowDisk::open(directory.path(), Arc::clone(&control));
    let store = open_on(Arc::new(disk), Store::builder()).unwrap();
    let (_running, address) = harness::serve(&store);
    let mut writer = Client::new(address).unwrap();
    for _ in 0..100 {
        writer.call("PUT", "/v2/keys/a", Some("value=1")).unwrap();
    }
    let stall = Stall(Arc::clone(&control));
    control.set(Syncs::BlockedWithWrites);
    let writing = std::thread::spawn(move || writer.call("PUT", "/v2/keys/a", Some("value=2")).unwrap());
    wait_until("a write that waits", || control.has_blocked_write());
    let result = then(address);
    drop(stall);
    assert_eq!(writing.join().unwrap().head.status, 200);
    result
}

/// The thread of a single client writes by itself, and so waits for the disk.
#[test]
fn clients_can_connect_and_read_while_a_write_waits() {
    while_a_write_waits(|address| {
        for _ in 0..5 {
            let read = Client::new(address).unwrap().call("GET", "/v2/keys/a", None).unwrap();
            assert!(read.text().contains("\"value\":\"1\""), "{}", read.text());
        }
    });
}

/// Runs in a process of its own, because it counts threads.
#[test]
fn monitoring_takes_a_limited_number_of_threads() {
    if !is_alone() {
        return;
    }
    while_a_write_waits(|address| {
        let (limit, started) = (threads().len() + 64, now());
        // Each thread gives up after a second. From then on, threads end and start, so no count is exact.
        let is_late = || started.elapsed() >= Duration::from_secs(1);
        let ask = |_| {
            let mut client = Client::new(address).unwrap();
            client.send("GET", "/health", &[], None).unwrap();
            client
        };
        let _clients: Vec<_> = (0..150).map(ask).collect();
        wait_until("a thread for each of the first requests", || threads().len() >= limit || is_late());
        Client::new(address).unwrap().call("GET", "/v2/keys/a", None).unwrap();
        let count = threads().len();
        assert!(count == limit || is_late(), "{count} threads, not {limit}");
    });
}
