//! A disk that stalls in the middle of a write.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::harness;
use crate::support::http_client::Client;
use crate::support::{directory, wait_until};
use spinney::Store;
use spinney::internals::open_on;
use spinney::testing::internals::{FaultyDisk, Syncs};

/// Ends the stall when it is dropped, also if the test fails: the store could not be closed otherwise.
struct Stall(FaultyDisk);

impl Drop for Stall {
    fn drop(&mut self) {
        self.0.set_syncs(Syncs::Normal);
    }
}

/// Serves a store, and calls `then` with the server's address while a write waits for the disk.
fn while_a_write_waits<T>(then: impl FnOnce(SocketAddr) -> T) -> T {
    let directory = directory();
    let disk = FaultyDisk::open(directory.path()).unwrap();
    let store = open_on(Arc::new(disk.clone()), Store::builder()).unwrap();
    let (_running, address) = harness::serve(&store);
    let mut writer = Client::new(address).unwrap();
    for _ in 0..100 {
        writer.call("PUT", "/v2/keys/a", Some("value=1")).unwrap();
    }
    let stall = Stall(disk.clone());
    disk.set_syncs(Syncs::BlockedWithWrites);
    let writing = std::thread::spawn(move || writer.call("PUT", "/v2/keys/a", Some("value=2")).unwrap());
    wait_until("a write that waits", || disk.has_blocked_write());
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

#[test]
fn monitoring_responds_and_reports_a_write_that_waits() {
    while_a_write_waits(|address| {
        let get = |path| Client::new(address).unwrap().call("GET", path, None).unwrap();
        wait_until("a report of the stall", || get("/health").text().contains("the disk stalls"));
        assert_eq!(get("/metrics").head.status, 200);
    });
}
