//! Links that are cut, corrupting, silent or slow.

use std::time::Duration;

use spinney::internals::net::{NetConfig, Priority, Rejection, SendError};
use spinney::testing::internals::Proxy;

use super::member::{Member, exchange_messages, id, identity, number, options, secret};
use crate::support::wait_until;

#[test]
fn a_cut_connection_is_reported_at_once_and_replaced() {
    // So long that neither a ping nor a timeout can detect the cut within this test.
    let hour = Duration::from_secs(3600);
    let long_timeouts = NetConfig { ping_interval: hour, silence_timeout: 2 * hour, ..options() };
    let one = Member::start_as(identity(1, 1), None, long_timeouts.clone());
    let two = Member::start_as(identity(2, 1), None, long_timeouts);
    let proxy = Proxy::start(two.address());
    one.peers(&[(2, proxy.address())]);
    let mut sessions = vec![(one.connected(2), two.connected(1))];
    for round in 0..5 {
        let last = *sessions.last().unwrap();
        if round % 2 == 0 {
            proxy.close_connections();
        } else {
            proxy.cut();
        }
        assert_eq!((one.disconnected(2), two.disconnected(1)), last);
        if round % 2 == 1 {
            assert_eq!(one.send(2, Priority::Data, vec![1]), Err(SendError::NotConnected));
            proxy.heal();
        }
        let next = (one.connected(2), two.connected(1));
        assert!(next.0 > last.0 && next.1 > last.1);
        sessions.push(next);
    }
    one.send(2, Priority::Data, vec![7]).unwrap();
    assert_eq!(two.messages(1), [(id(1), Priority::Data, vec![7])]);
}

#[test]
fn a_corrupt_connection_is_closed_and_replaced() {
    for secret in [None, secret("a secret of enough bytes")] {
        let one = Member::start_as(identity(1, 1), secret.clone(), options());
        let two = Member::start_as(identity(2, 1), secret, options());
        let proxy = Proxy::start(two.address());
        one.peers(&[(2, proxy.address())]);
        let mut sessions = (one.connected(2), two.connected(1));
        for round in 0..6 {
            let broken = |member: &Member| member.endpoint.stats().broken_frames;
            let before = (broken(&one), broken(&two));
            match round % 3 {
                0 => proxy.upstream().corrupt_next(),
                1 => proxy.downstream().corrupt_next(),
                _ => proxy.upstream().truncate_next(),
            }
            // The corrupt bytes may come a few messages later.
            wait_until("the session ends", || {
                let _ = (one.send(2, Priority::Data, vec![1; 99]), two.send(1, Priority::Data, vec![2; 99]));
                one.session(2) != Some(sessions.0) && two.session(1) != Some(sessions.1)
            });
            if round % 3 < 2 {
                wait_until("the invalid frame is counted", || (broken(&one), broken(&two)) != before);
            }
            sessions = (one.connected(2), two.connected(1));
        }
        for member in [&one, &two] {
            let rejected = member.endpoint.stats().rejected;
            let of_session = rejected.iter().filter(|one| one.first.starts_with("session with member"));
            assert!(of_session.map(|one| one.rejection).eq([Rejection::Nonsense]), "{rejected:?}");
        }
        exchange_messages(&one, 1, &two, 2);
    }
}

#[test]
#[ignore = "long"]
fn a_silent_link_is_detected() {
    let brief = NetConfig {
        ping_interval: Duration::from_millis(50),
        silence_timeout: Duration::from_millis(800),
        handshake_timeout: Duration::from_millis(500),
        ..options()
    };
    let one = Member::start_as(identity(1, 1), None, brief.clone());
    let two = Member::start_as(identity(2, 1), None, brief);
    let proxy = Proxy::start(two.address());
    one.peers(&[(2, proxy.address())]);
    // Pings keep an idle connection open. On a machine that pauses, this may need several attempts.
    wait_until("an idle session stays open", || {
        let session = one.session(2);
        std::thread::sleep(Duration::from_millis(1800));
        session.is_some() && one.session(2) == session
    });
    proxy.downstream().freeze();
    one.disconnected(2);
    two.disconnected(1);
    proxy.heal();
    one.connected(2);
    exchange_messages(&one, 1, &two, 2);
}

#[test]
fn a_slow_link_delivers_all_messages() {
    let one = Member::start(1);
    let two = Member::start(2);
    let proxy = Proxy::start(two.address());
    proxy.upstream().delay(Duration::from_millis(20));
    proxy.downstream().delay(Duration::from_millis(20));
    one.peers(&[(2, proxy.address())]);
    one.connected(2);
    for n in 0..500_u64 {
        one.send_when_possible(2, Priority::Data, &n.to_le_bytes());
    }
    assert!(two.messages(500).iter().map(|(_, _, bytes)| number(bytes)).eq(0..500));
    assert_eq!(proxy.connection_count(), 1);
}
