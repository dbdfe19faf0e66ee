//! The Lock service.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::{Value, json};

use super::requests::{by_both, etcd_error, key};
use crate::support::v3_client::{Client, Stream, b64, number, text};
use crate::support::wait_until;

fn request(lease: i64) -> Value {
    json!({"name": b64("job"), "lease": lease})
}

/// Begins a call with a new lease, and waits until its key is in the queue.
fn contend(client: &Client, lease: i64) -> Stream {
    client.grant(lease);
    let mut call = client.stream("lock/lock");
    call.send(request(lease));
    call.close();
    wait_until("the key is in the queue", || client.all_keys().contains(&format!("job/{lease:x}")));
    call
}

fn granted(call: &mut Stream) -> String {
    text(&call.next().unwrap().unwrap()["key"])
}

#[test]
fn contenders_get_the_lock_in_the_order_of_their_arrival() {
    by_both(|_, client| {
        let [mut first, mut second, mut third] = [0x1c, 0x1b, 0x1a].map(|lease| contend(client, lease));
        assert_eq!(granted(&mut first), "job/1c");
        assert_eq!(
            text(&client.call("lock/lock", request(0x1c)).unwrap()["key"]),
            "job/1c",
            "it is reentrant"
        );
        assert!(!second.has_responded());
        client.call("lock/unlock", key("job/1c")).unwrap();
        assert_eq!(granted(&mut second), "job/1b");
        assert!(!third.has_responded());
        client.call("lease/revoke", json!({"ID": 0x1b})).unwrap();
        assert_eq!(granted(&mut third), "job/1a");
        assert_eq!(client.all_keys(), ["job/1a"]);
    });
}

#[test]
fn a_waiter_that_leaves_removes_its_key_and_gives_the_lock_to_no_other() {
    by_both(|_, client| {
        let [mut holder, leaving, mut last] = [1, 2, 3].map(|lease| contend(client, lease));
        granted(&mut holder);
        drop((holder, leaving));
        wait_until("the key is removed", || client.all_keys() == ["job/1", "job/3"]);
        assert!(!last.has_responded());
        client.call("lock/unlock", key("job/1")).unwrap();
        assert_eq!(granted(&mut last), "job/3");
    });
}

#[test]
fn a_waiter_whose_lease_ends_gets_an_error() {
    by_both(|_, client| {
        let [_holder, mut waiter] = [1, 2].map(|lease| contend(client, lease));
        client.call("lease/revoke", json!({"ID": 2})).unwrap();
        assert_eq!(waiter.next().unwrap_err().message, "mutex: session is expired");
        assert_eq!(client.call("lock/lock", request(2)), etcd_error(5, "requested lease not found"));
    });
}

#[test]
fn a_lock_without_a_lease_gets_one_for_a_minute() {
    by_both(|_, client| {
        let held = client.call("lock/lock", request(0)).unwrap();
        let id = i64::from_str_radix(text(&held["key"]).strip_prefix("job/").unwrap(), 16).unwrap();
        assert_eq!(number(&client.call("lease/timetolive", json!({"ID": id})).unwrap()["grantedTTL"]), 60);
    });
}

#[test]
fn a_lock_has_one_holder_while_clients_cancel_and_retry_their_calls() {
    let (_store, _running, address) = super::serve();
    let is_held = &AtomicBool::new(false);
    thread::scope(|scope| {
        for lease in 1..=4 {
            scope.spawn(move || {
                let ([impatient, client], own) =
                    ([(); 2].map(|()| Client::grpc(address)), format!("job/{lease}"));
                client.grant(lease);
                for _ in 0..if crate::support::is_long_run() { 50 } else { 5 } {
                    let mut cancelled = impatient.stream("lock/lock");
                    cancelled.send(request(lease));
                    cancelled.close();
                    wait_until("the key is in the queue", || client.all_keys().contains(&own));
                    drop(cancelled);
                    // The removal of the first call can still take the key of the second one, while that waits.
                    wait_until("the lock is granted", || client.call("lock/lock", request(lease)).is_ok());
                    assert!(!is_held.swap(true, Ordering::SeqCst));
                    assert!(client.all_keys().contains(&own));
                    is_held.store(false, Ordering::SeqCst);
                    client.call("lock/unlock", key(&own)).unwrap();
                }
            });
        }
    });
}
