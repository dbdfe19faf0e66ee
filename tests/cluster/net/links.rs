//! Sessions between members: order of messages, senders, and which connection is kept.

use std::time::Duration;

use spinney::internals::SmallMap;
use spinney::internals::net::{Event, Priority, Refusal, SendError};
use spinney::testing::internals::Proxy;

use super::member::{Member, exchange_messages, id, identity, nowhere, number, options, pair_with, secret};
use crate::support::wait_until;

#[test]
fn messages_arrive_in_order_both_ways_with_and_without_a_secret() {
    for secret in [None, secret("a secret of enough bytes")] {
        let (one, two) = pair_with(secret, &options());
        for n in 0..2000_u64 {
            let priority = if n % 3 == 0 { Priority::Urgent } else { Priority::Data };
            let filler = vec![n as u8; (n as usize * 7919) % 9000];
            one.send_when_possible(2, priority, &[&n.to_le_bytes()[..], &filler].concat());
            two.send_when_possible(1, priority, &n.to_le_bytes());
        }
        for (member, peer) in [(&two, 1), (&one, 2)] {
            let received = member.messages(2000);
            assert_eq!(received.len(), 2000);
            for wanted in [Priority::Urgent, Priority::Data] {
                let numbers: Vec<_> = received
                    .iter()
                    .filter(|(from, priority, _)| (*from, *priority) == (id(peer), wanted))
                    .map(|(_, _, bytes)| number(bytes))
                    .collect();
                let expected = (0..2000).filter(|n| (n % 3 == 0) == (wanted == Priority::Urgent));
                assert!(numbers.into_iter().eq(expected), "{wanted:?} from {peer}");
            }
            for (_, _, bytes) in received.iter().filter(|_| peer == 1) {
                let n = number(bytes);
                assert_eq!(bytes[8..], vec![n as u8; (n as usize * 7919) % 9000]);
            }
        }
    }
}

#[test]
fn each_message_comes_with_its_sender() {
    let members: Vec<_> = (1..=3).map(Member::start).collect();
    let addresses: Vec<_> = (1..=3).zip(members.iter().map(Member::address)).collect();
    (1..).zip(&members).for_each(|(n, member)| member.peers(&addresses[n..]));
    for (a, b) in [(1, 2), (1, 3), (2, 3)] {
        exchange_messages(&members[a - 1], a as u64, &members[b - 1], b as u64);
    }
    for (from, member) in (1..).zip(&members) {
        for to in (1..=3).filter(|&to| to != from) {
            member.send(to, Priority::Data, vec![from as u8, to as u8]).unwrap();
        }
        assert_eq!(member.send(from, Priority::Data, vec![0]), Err(SendError::Unknown), "to itself");
    }
    for (to, member) in (1..).zip(&members) {
        let mut said: Vec<_> = member
            .messages(2)
            .into_iter()
            .filter(|(_, _, bytes)| bytes.len() == 2)
            .map(|(from, _, bytes)| (from.get(), bytes))
            .collect();
        said.sort();
        let expected: Vec<_> =
            (1..=3_u64).filter(|&from| from != to).map(|from| (from, vec![from as u8, to as u8])).collect();
        assert_eq!(said, expected);
    }
}

#[test]
fn one_known_address_is_enough_to_connect_two_members() {
    for (caller, called) in [(1, 2), (2, 1)] {
        let (caller_member, called_member) = (Member::start(caller), Member::start(called));
        caller_member.peers(&[(called, called_member.address())]);
        // The other member does not list the caller as a peer, but accepts its connection.
        exchange_messages(&caller_member, caller, &called_member, called);
    }
}

#[test]
fn members_that_dial_each_other_keep_one_session() {
    for _ in 0..5 {
        let (one, two) = (Member::start(1), Member::start(2));
        one.peers(&[(2, two.address())]);
        two.peers(&[(1, one.address())]);
        let sessions = || one.session(2).zip(two.session(1));
        // A connection that is made late replaces the session, however long it has lasted.
        let session_is_kept = |_| {
            exchange_messages(&one, 1, &two, 2);
            let before = sessions();
            // This is longer than any delay before a member dials again.
            std::thread::sleep(Duration::from_millis(200));
            exchange_messages(&one, 1, &two, 2);
            before.is_some() && before == sessions()
        };
        assert!((0..3).any(session_is_kept), "the session is replaced again and again");
    }
}

#[test]
fn a_later_boot_replaces_an_earlier_one_whose_messages_are_dropped() {
    let one = Member::start(1);
    let proxy = Proxy::start(one.address());
    let earlier = Member::start_as(identity(2, 5), None, options());
    earlier.peers(&[(1, proxy.address())]);
    let first = one.connected(2);
    earlier.connected(1);
    // The link holds back the messages of the earlier process, and the end of its connection.
    proxy.upstream().freeze();
    for _ in 0..100 {
        earlier.send(1, Priority::Data, b"earlier".to_vec()).unwrap();
    }
    earlier.endpoint.send(id(1), Priority::Bulk, b"earlier, in bulk".to_vec()).unwrap();
    std::thread::sleep(Duration::from_millis(50));

    let later = Member::start_as(identity(2, 6), None, options());
    later.peers(&[(1, one.address())]);
    let second = one.connected(2);
    assert!(second > first);
    later.connected(1);
    proxy.heal();
    for n in 0..100_u64 {
        later.send(1, Priority::Data, n.to_le_bytes().to_vec()).unwrap();
    }
    let received = one.messages(100);
    assert!(received.iter().map(|(_, _, bytes)| number(bytes)).eq(0..100));
    // The earlier process dials again and is refused.
    wait_until("the earlier process is refused", || one.refused(Refusal::OldBoot) >= 2);
    assert_eq!(one.session(2), Some(second));
    assert!(!one.events.try_iter().any(|event| matches!(event, Event::Messages { .. })));
}

#[test]
fn peers_can_be_added_removed_and_moved() {
    let (one, two, three) = (Member::start(1), Member::start(2), Member::start(3));
    one.peers(&[(2, two.address()), (3, three.address())]);
    exchange_messages(&one, 1, &two, 2);
    exchange_messages(&one, 1, &three, 3);
    one.peers(&[(3, three.address())]);
    two.disconnected(1);
    one.disconnected(2);
    wait_until("the session ends", || one.send(2, Priority::Data, vec![1]) == Err(SendError::NotConnected));
    exchange_messages(&one, 1, &three, 3);

    // The second member restarts at another address.
    drop(two);
    let two = Member::start_as(identity(2, 2), None, options());
    one.peers(&[(2, two.address()), (3, three.address())]);
    exchange_messages(&one, 1, &two, 2);

    // The first address is unreachable, and a later one is right.
    one.peers(&[(4, nowhere()), (3, three.address())]);
    wait_until("dialling fails", || one.endpoint.stats().dial_failures > 3);
    let four = Member::start(4);
    let addresses =
        vec!["no.such.name.invalid:1".to_owned(), nowhere().to_string(), four.address().to_string()];
    one.endpoint.set_peers(&SmallMap::from([(id(4), addresses), (id(3), vec![three.address().to_string()])]));
    exchange_messages(&one, 1, &four, 4);
}
