//! Stopping an endpoint, and the exit of a peer's process.

#[cfg(target_os = "linux")]
use std::net::TcpStream;
use std::time::Duration;

use spinney::internals::net::NetConfig;
#[cfg(target_os = "linux")]
use spinney::internals::net::{Priority, SendError};

use super::member::{Member, identity, options};
#[cfg(target_os = "linux")]
use super::member::{nowhere, pair_with};
use crate::support::now;
#[cfg(target_os = "linux")]
use crate::support::{in_own_process, quick_and_long, store_threads, wait_until};

#[cfg(target_os = "linux")]
quick_and_long!(stopping_leaves_no_thread_and_waits_for_no_timeout, 2, 10);

/// Runs in a process of its own, because it counts threads.
#[cfg(target_os = "linux")]
fn stopping_leaves_no_thread_and_waits_for_no_timeout(rounds: u32) {
    if !in_own_process() {
        return;
    }
    // So long that a thread that waits for one of these timeouts would still run at the end.
    let hour = Duration::from_secs(3600);
    let long_timeouts = NetConfig {
        handshake_timeout: hour,
        write_timeout: hour,
        ping_interval: hour,
        silence_timeout: 2 * hour,
        bulk_idle_timeout: hour,
        reconnect_delay_min: hour,
        reconnect_delay_max: hour,
        join_timeout: hour,
        ..options()
    };
    for round in 0..rounds {
        let (one, two) = pair_with(None, &long_timeouts);
        // Everything that stopping has to end: bulk messages, unreachable peers, silent connections, an owner
        // that takes no events, and full queues.
        one.peers(&[(2, two.address()), (3, nowhere()), (4, nowhere())]);
        let _ = one.send(2, Priority::Bulk, vec![0; 1 << 20]);
        while one.send(2, Priority::Data, vec![0; 1 << 20]) != Err(SendError::Full) {}
        let silent: Vec<_> = (0..3).map(|_| TcpStream::connect(one.address()).unwrap()).collect();
        if round % 2 == 0 {
            std::thread::sleep(Duration::from_millis(20));
        }
        one.endpoint.stop();
        assert_eq!(one.send(2, Priority::Data, vec![0]), Err(SendError::Stopped));
        one.endpoint.stop();
        drop(two);
        wait_until("all threads have ended", || store_threads().is_empty());
        drop(silent);
    }
}

/// When a process is killed, its peers get an event at once.
#[test]
fn the_exit_of_a_process_is_reported_at_once() {
    const ADDRESS: &str = "SPINNEY_NET_PARENT";
    if let Ok(address) = std::env::var(ADDRESS) {
        let child = Member::start(2);
        child.peers(&[(1, address.parse().unwrap())]);
        std::thread::sleep(Duration::from_secs(600));
        return;
    }
    // So long that neither a ping nor a timeout can detect the exit within this test.
    let hour = Duration::from_secs(3600);
    let long_timeouts = NetConfig { ping_interval: hour, silence_timeout: 2 * hour, ..options() };
    let one = Member::start_as(identity(1, 1), None, long_timeouts);
    let mut command = crate::support::this_program::command();
    let name = "net::ending::the_exit_of_a_process_is_reported_at_once";
    let mut child = command
        .args(["--exact", name])
        .env(ADDRESS, one.address().to_string())
        .stdout(std::process::Stdio::null())
        .spawn()
        .unwrap();
    let session = one.connected(2);
    child.kill().unwrap();
    let killed = now();
    assert_eq!(one.disconnected(2), session);
    println!("told after {:?}", killed.elapsed());
    child.wait().unwrap();
}
