//! Limits and backpressure: memory, priorities, the rate of bulk messages, and the size of frames.

use std::time::Duration;

use spinney::internals::net::{Event, NetConfig, Priority, SendError};

use super::member::{Member, id, identity, nowhere, number, options, pair_with, secret};
use crate::support::{now, wait_until};

#[test]
fn a_slow_owner_receives_a_hundred_megabytes_in_limited_memory() {
    let small = NetConfig {
        incoming_bytes_max: 4 << 20,
        outgoing_bytes_max: 2 << 20,
        write_timeout: Duration::from_secs(60),
        ..options()
    };
    let (one, two) = pair_with(None, &small);
    let message_bytes = 100 << 10;
    let messages = 1000_u64;
    let sender = std::thread::spawn(move || {
        let mut refused = 0;
        for n in 0..messages {
            let message = [&n.to_le_bytes()[..], &vec![7; message_bytes]].concat();
            while let Err(unsent) = one.send(2, Priority::Data, message.clone()) {
                assert_eq!(unsent, SendError::Full);
                refused += 1;
                let waiting = one.endpoint.stats().peers[&id(2)].waiting_bytes;
                assert!(waiting <= 2 << 20, "{waiting}");
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        (one, refused)
    });
    // The owner takes no events for a while, so all queues fill up.
    std::thread::sleep(Duration::from_millis(300));
    let mut next = 0;
    let mut most = 0;
    while next < messages {
        let Event::Messages { frames, .. } = two.event() else { panic!() };
        for (_, bytes) in frames.iter() {
            assert_eq!((number(bytes), bytes.len()), (next, 8 + message_bytes));
            next += 1;
        }
        most = most.max(two.endpoint.stats().incoming_bytes);
    }
    let (one, refused) = sender.join().unwrap();
    assert!(refused > 0, "there was backpressure");
    assert!(most <= 4 << 20, "{most}");
    assert_eq!(two.endpoint.stats().incoming_bytes, 0);
    assert_eq!(one.session(2).is_some(), two.session(1).is_some());
}

#[test]
fn urgent_messages_overtake_queued_data() {
    let small = NetConfig { incoming_bytes_max: 1 << 20, outgoing_bytes_max: 4 << 20, ..options() };
    let (one, two) = pair_with(None, &small);
    // The owner takes no events. When the sockets are full, data waits at the sender.
    for _ in 0..50 {
        std::thread::sleep(Duration::from_millis(2));
        while one.send(2, Priority::Data, vec![0; 64 << 10]).is_ok() {}
    }
    let waiting = one.endpoint.stats().peers[&id(2)].waiting_messages;
    assert!(waiting > 40, "{waiting}");
    one.send(2, Priority::Urgent, b"urgent".to_vec()).unwrap();
    let mut after = None;
    while after.is_none_or(|after| after < waiting - 8) {
        let Event::Messages { frames, .. } = two.event() else { panic!() };
        for (priority, _) in frames.iter() {
            match &mut after {
                Some(after) => *after += 1,
                None => after = (priority == Priority::Urgent).then_some(0),
            }
        }
    }
}

#[test]
fn bulk_messages_have_their_own_connection_a_rate_limit_and_backpressure() {
    let limited = NetConfig {
        bulk_bytes_per_second: 4 << 20,
        outgoing_bytes_max: 1 << 20,
        bulk_idle_timeout: Duration::from_millis(300),
        ping_interval: Duration::from_millis(50),
        ..options()
    };
    let (one, two) = pair_with(secret("a secret of enough bytes"), &limited);
    assert_eq!(one.send(3, Priority::Bulk, vec![1]), Err(SendError::Unknown));
    let accepted = two.endpoint.stats().accepted;
    let session = two.session(1).unwrap();
    let started = now();
    let mut sent = 0_u64;
    while sent < 32 {
        let mut message = vec![0; 128 << 10];
        message[..8].copy_from_slice(&sent.to_le_bytes());
        match one.send(2, Priority::Bulk, message) {
            Ok(()) => sent += 1,
            Err(unsent) => {
                assert_eq!(unsent, SendError::Full);
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }
    let mut received = 0;
    while received < 32 {
        if let Event::Messages { from, session: bulk, frames } = two.event() {
            for (priority, bytes) in frames.iter() {
                assert_eq!((from, priority, number(bytes)), (id(1), Priority::Bulk, received));
                assert_ne!(bulk, session);
                received += 1;
            }
        }
    }
    // 4 MiB at 4 MiB/s, minus a burst of a tenth of a second and the delay after the last message.
    assert!(started.elapsed() >= Duration::from_millis(800), "{:?}", started.elapsed());
    assert!(two.endpoint.stats().accepted > accepted);
    // The session for messages is the same, and the bulk connection is closed when it is idle.
    assert_eq!(two.session(1), Some(session));
    let accepted = two.endpoint.stats().accepted;
    wait_until("a new bulk connection", || {
        std::thread::sleep(Duration::from_millis(600));
        one.send(2, Priority::Bulk, 77_u64.to_le_bytes().to_vec()).unwrap();
        assert_eq!(number(&two.messages(1)[0].2), 77);
        two.endpoint.stats().accepted > accepted
    });
}

#[test]
fn bulk_messages_to_an_unreachable_peer_are_dropped() {
    let one = Member::start_as(identity(1, 1), None, NetConfig { outgoing_messages_max: 2, ..options() });
    one.peers(&[(2, nowhere())]);
    assert_eq!(one.send(2, Priority::Data, vec![1]), Err(SendError::NotConnected));
    for _ in 0..3 {
        // All at once, because the queue is emptied as soon as dialling has failed.
        let send = || one.send(2, Priority::Bulk, vec![1]) == Err(SendError::Full);
        wait_until("the queue is full", || (0..10).any(|_| send()));
        wait_until("the queue is emptied", || one.endpoint.stats().peers[&id(2)].waiting_messages == 0);
    }
}

#[test]
fn a_frame_may_be_as_large_as_the_limit_and_no_larger() {
    let limited = NetConfig { frame_bytes_max: 3 << 20, ..options() };
    let (one, two) = pair_with(secret("a secret of enough bytes"), &limited);
    assert_eq!(one.send(2, Priority::Data, vec![0; (3 << 20) + 1]), Err(SendError::TooLarge));
    for bytes in [3 << 20, 0, 1, (3 << 20) - 1] {
        one.send_when_possible(2, Priority::Data, &vec![9; bytes]);
        assert_eq!(two.messages(1), [(id(1), Priority::Data, vec![9; bytes])]);
    }
    // A member with a smaller limit closes the connection, and reports the reason.
    let narrow = Member::start_as(
        identity(3, 1),
        secret("a secret of enough bytes"),
        NetConfig { frame_bytes_max: 1000, ..options() },
    );
    narrow.peers(&[(1, one.address())]);
    narrow.connected(1);
    wait_until("the frame is refused", || {
        let _ = one.send(3, Priority::Data, vec![0; 1001]);
        narrow.endpoint.stats().broken_frames > 0
    });
    assert!(narrow.endpoint.stats().rejected.iter().any(|one| one.first.contains("1001 bytes")));
}
