//! Connections that are replaced while other threads write to them.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::quick_and_long;
use spinney::internals::net::Rejection::Refused;
use spinney::internals::net::wire::{
    CLOSING_BYTES, Challenge, Conclusion, Decoder, FrameMac, GREETING_BYTES, Hello, Kind, Proof,
};
use spinney::internals::net::{NetConfig, Priority, Refusal};

use super::member::{LONG, Member, id, identity, options};
use crate::support::wait_until;

/// A peer that connects to member 2 as member 1, which numbers the sessions of the pair, and reads its
/// frames.
struct FakePeer {
    socket: TcpStream,
    decoder: Decoder,
    received: Vec<u8>,
}

impl FakePeer {
    fn connect(to: &Member, boot: u64, session: u64) -> Result<Self, Refusal> {
        let hello = Hello { session, ..super::admission::hello(1, 2, boot) };
        let mut socket = TcpStream::connect(to.address()).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(LONG)).unwrap();
        socket.write_all(&hello.encode()).unwrap();
        let mut challenge = [0; GREETING_BYTES];
        socket.read_exact(&mut challenge).unwrap();
        assert_eq!(Challenge::decode(&challenge).unwrap().session, session);
        socket.write_all(&Proof { proof: [0; 32] }.encode()).unwrap();
        let mut conclusion = [0; CLOSING_BYTES];
        socket.read_exact(&mut conclusion).unwrap();
        match Conclusion::decode(&conclusion).unwrap().refusal {
            Some(refusal) => Err(refusal),
            None => {
                let decoder = Decoder::new(FrameMac::Crc, &[Kind::Urgent, Kind::Ping], 1000);
                Ok(Self { socket, decoder, received: Vec::new() })
            }
        }
    }

    /// Waits for a frame. Returns whether it is a message, and not a ping.
    fn receive(&mut self) -> bool {
        loop {
            let mut chunk = [0; 4096];
            let count = self.socket.read(&mut chunk).expect("no frame");
            assert!(count > 0, "the connection was closed");
            self.received.extend_from_slice(&chunk[..count]);
            let mut spans = Vec::new();
            let decoded = self.decoder.decode(&self.received, &mut spans).expect("the next frame");
            self.received.drain(..decoded.taken);
            if decoded.taken > 0 {
                return !spans.is_empty();
            }
        }
    }

    fn has_been_closed(&mut self) -> bool {
        // Earlier frames may come first.
        loop {
            match self.socket.read(&mut [0; 4096]) {
                Ok(0) => return true,
                Ok(_) => {}
                Err(error) => return error.kind() == std::io::ErrorKind::ConnectionReset,
            }
        }
    }
}

/// The ping interval is so short that the writer thread takes the writer all the time.
fn frequent_pings() -> NetConfig {
    NetConfig { ping_interval: Duration::from_micros(50), ..options() }
}

#[test]
fn only_a_newer_session_replaces_another() {
    let member = Member::start_as(identity(2, 1), None, options());
    let mut first = FakePeer::connect(&member, 7, 5).ok().unwrap();
    let begun = member.connected(1);
    for (session, boot, refusal) in
        [(5, 7, Refusal::OldSession), (4, 7, Refusal::OldSession), (9, 6, Refusal::OldBoot)]
    {
        assert_eq!(FakePeer::connect(&member, boot, session).err(), Some(refusal), "{session} of {boot}");
    }
    let mut second = FakePeer::connect(&member, 7, 6).ok().unwrap();
    assert!(member.connected(1) > begun && first.has_been_closed());
    let _third = FakePeer::connect(&member, 8, 1).ok().unwrap();
    assert!(second.has_been_closed());
    wait_until("all refusals are counted", || {
        (member.refused(Refusal::OldSession), member.refused(Refusal::OldBoot)) == (2, 1)
    });
    let rejected = member.endpoint.stats().rejected;
    let mut rejected: Vec<_> = rejected.iter().map(|one| (one.count, one.rejection)).collect();
    // Each connection has a thread, which counts the refusal after the other end has received it.
    rejected.sort_by_key(|(count, _)| *count);
    assert_eq!(rejected, [(1, Refused(Refusal::OldBoot)), (2, Refused(Refusal::OldSession))]);
}

#[test]
fn the_dialler_reports_why_it_is_refused() {
    let called = Member::start_as(identity(2, 1), None, options());
    let newer = Member::start_as(identity(1, 8), None, options());
    newer.peers(&[(2, called.address())]);
    newer.connected(2);
    let older = Member::start_as(identity(1, 7), None, options());
    older.peers(&[(2, called.address())]);
    let refused = || older.endpoint.refused_connection(id(2));
    wait_until("the reason is reported", || {
        refused().is_some_and(|refused| refused.refusal == Refusal::OldBoot)
    });
    drop(called);
    wait_until("the reason is forgotten with the peer", || refused().is_none());
    assert_eq!(newer.endpoint.refused_connection(id(2)), None);
}

/// When a connection is replaced, its writer thread must not take the writer of the new connection.
fn a_ping_on_a_replaced_connection_does_not_take_the_writer_of_the_new_one(successors: u64) {
    let member = Member::start_as(identity(2, 1), None, frequent_pings());
    let mut before = None;
    for session in 1..=successors {
        let mut peer = FakePeer::connect(&member, 1, session).ok().unwrap();
        (0..2).for_each(|_| assert!(!peer.receive()));
        before = Some(peer);
        member.events.try_iter().for_each(drop);
    }
    drop(before);
}

quick_and_long!(a_ping_on_a_replaced_connection_does_not_take_the_writer_of_the_new_one, 100, 3_000);

/// A sender that returns from writing to the old connection must not replace the writer of the new one.
fn a_sender_to_a_replaced_connection_does_not_replace_the_writer_of_the_new_one(successors: u64) {
    let member = Member::start_as(identity(2, 1), None, frequent_pings());
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    let _ = member.send(1, Priority::Urgent, b"word".to_vec());
                }
            });
        }
        // Stops the senders, even if the test fails.
        let _ending = SetOnDrop(&is_over);
        let mut before = None;
        for session in 1..=successors {
            let mut peer = FakePeer::connect(&member, 1, session).ok().unwrap();
            for _ in 0..2 {
                while !peer.receive() {}
            }
            before = Some(peer);
            member.events.try_iter().for_each(drop);
        }
        drop(before);
    });
}

quick_and_long!(a_sender_to_a_replaced_connection_does_not_replace_the_writer_of_the_new_one, 50, 3_000);

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
