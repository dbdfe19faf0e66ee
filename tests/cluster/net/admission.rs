//! Admission of connections: secrets, identities, scanners, join requests, and limits.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use spinney::cluster::ClusterId;
use spinney::internals::BootId;
use spinney::internals::net::wire::{Challenge, GREETING_BYTES, Hello, Purpose, VERSION_MAX};
use spinney::internals::net::{
    Endpoint, Event, LocalIdentity, NetConfig, NetError, Priority, Refusal, Rejection, Secret, join,
};

use super::member::{
    CLUSTER, LONG, Member, exchange_messages, id, identity, listener, nowhere, options, pair_with, secret,
};
use crate::support::{now, wait_until};

#[test]
fn listening_beyond_loopback_needs_a_secret_or_a_setting() {
    let start = |secret, allow_insecure| {
        let listener = TcpListener::bind("0.0.0.0:0").unwrap();
        Endpoint::start(listener, identity(1, 1), secret, NetConfig { allow_insecure, ..options() }, || {})
            .map(drop)
    };
    let Err(NetError::Insecure { address }) = start(None, false) else { panic!() };
    assert!(address.ip().is_unspecified());
    start(secret("a secret of enough bytes"), false).unwrap();
    start(None, true).unwrap();
    let weak = Secret::new(b"too short").unwrap_err();
    assert_eq!(weak.to_string(), "the cluster's secret has 9 bytes, but needs at least 16");
    let senseless = NetConfig { handshakes_max: 0, ..options() };
    let refused = Endpoint::start(listener(), identity(1, 1), None, senseless, || {});
    assert!(matches!(refused, Err(NetError::Setting { .. })));
}

/// Starts a member that `victim` must refuse, and waits until both sides have counted the refusal.
fn is_refused(
    victim: &Member,
    refusal: Refusal,
    identity: LocalIdentity,
    wanted: u64,
    secret: Option<Secret>,
) {
    let before = victim.refused(refusal);
    let caller = Member::start_as(identity, secret, options());
    caller.peers(&[(wanted, victim.address())]);
    wait_until("the refusal is counted", || victim.refused(refusal) > before);
    wait_until("the caller reports the refusal", || {
        let stats = caller.endpoint.stats();
        stats.dial_failures > 0 && stats.last_error.is_some_and(|words| words.contains(&refusal.to_string()))
    });
    assert_eq!(caller.session(wanted), None);
    assert!(caller.events.is_empty());
}

#[test]
fn foreign_members_are_refused_with_the_reason_and_counted() {
    let open = Member::start(1);
    is_refused(
        &open,
        Refusal::Cluster,
        LocalIdentity { cluster: ClusterId::new(78), ..identity(2, 1) },
        1,
        None,
    );
    is_refused(&open, Refusal::Member, identity(2, 1), 3, None);
    is_refused(&open, Refusal::SecretMissing, identity(2, 1), 1, secret("a secret of enough bytes"));
    // The caller has the id of the member that it calls.
    let same_id = hello(1, 1, 1);
    assert_eq!(challenge_to(&open, same_id).refusal, Some(Refusal::Member));
    assert_eq!(challenge_to(&open, hello(0, 1, 1)).refusal, Some(Refusal::Member));
    let newer = Hello { version_min: VERSION_MAX + 1, version_max: VERSION_MAX + 2, ..hello(2, 1, 1) };
    assert_eq!(challenge_to(&open, newer).refusal, Some(Refusal::Version));
    // Version 0.10 speaks the protocols up to 8.
    let older = challenge_to(&open, Hello { version_max: 8, ..hello(2, 1, 1) }).refusal.unwrap();
    assert!(older == Refusal::Version && older.to_string().contains("go through 0.11"), "{older}");
    // The refusal does not show the identity of the member.
    let refused = challenge_to(&open, newer);
    assert_eq!((refused.cluster, refused.from, refused.boot), (ClusterId::new(0), id(0), BootId::new(0)));
    assert!(open.events.is_empty(), "a refused connection causes no event");

    let keyed = Member::start_as(identity(1, 1), secret("a secret of enough bytes"), options());
    is_refused(&keyed, Refusal::SecretMissing, identity(2, 1), 1, None);
    is_refused(&keyed, Refusal::SecretDiffers, identity(2, 1), 1, secret("another secret, as good"));
    assert!(keyed.events.is_empty());
    let joined = join(&keyed.address().to_string(), b"please", None, &options());
    assert!(matches!(joined, Err(NetError::Refused(Refusal::SecretMissing))), "{joined:?}");
}

/// A hello to the member `to`, without a secret.
pub(super) fn hello(from: u64, to: u64, boot: u64) -> Hello {
    Hello {
        version_min: 1,
        version_max: VERSION_MAX,
        purpose: Purpose::Messages,
        has_secret: false,
        cluster: CLUSTER,
        from: id(from),
        to: id(to),
        boot: BootId::new(boot),
        session: 1,
        nonce: [5; 32],
    }
}

/// Sends a hello to a member. Returns its challenge.
fn challenge_to(member: &Member, hello: Hello) -> Challenge {
    let mut socket = TcpStream::connect(member.address()).unwrap();
    socket.set_read_timeout(Some(LONG)).unwrap();
    socket.write_all(&hello.encode()).unwrap();
    let mut bytes = [0; GREETING_BYTES];
    socket.read_exact(&mut bytes).unwrap();
    Challenge::decode(&bytes).unwrap()
}

/// Whether the member closes the connection after it has received `bytes`.
fn is_closed_after(member: &Member, bytes: &[u8]) -> bool {
    let mut socket = TcpStream::connect(member.address()).unwrap();
    socket.set_read_timeout(Some(LONG)).unwrap();
    let _ = socket.write_all(bytes);
    let mut rest = Vec::new();
    match socket.read_to_end(&mut rest) {
        Ok(_) => true,
        Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
    }
}

/// Number of times that a scanner sends each of three wrong openings.
const SCANS: u64 = 6;

#[test]
fn scanners_and_slow_connections_do_not_disturb_sessions() {
    let brief = NetConfig { handshake_timeout: Duration::from_millis(300), handshakes_max: 8, ..options() };
    let (one, two) = pair_with(None, &brief);
    let before = one.endpoint.stats();

    for scan in 0..SCANS {
        drop(TcpStream::connect(one.address()).unwrap());
        assert!(is_closed_after(&one, b"GET / HTTP/1.1\r\nHost: example\r\n\r\n"), "{scan}");
        assert!(is_closed_after(&one, &[0xff; 4096]));
        let mut broken = hello(3, 1, 1).encode();
        broken[100] ^= 1;
        assert!(is_closed_after(&one, &broken));
    }
    // Silent connections, and some that send one byte at a time. The deadline is for the whole handshake.
    let mut slow: Vec<_> = (0..40).map(|_| TcpStream::connect(one.address()).unwrap()).collect();
    let bytes = hello(3, 1, 1).encode();
    let started = now();
    let mut sent = 0;
    while sent < bytes.len() {
        // The last byte never comes before the deadline.
        for socket in &mut slow {
            let _ = socket.write_all(&bytes[sent..=sent]);
        }
        sent += 1;
        std::thread::sleep(Duration::from_millis(20));
        if started.elapsed() > Duration::from_secs(1) {
            break;
        }
    }
    wait_until("slow connections are closed", || {
        let stats = one.endpoint.stats();
        stats.rejected_busy > before.rejected_busy
            && stats.bad_handshakes >= before.bad_handshakes + 3 * SCANS + 8
    });
    for mut socket in slow {
        socket.set_read_timeout(Some(LONG)).unwrap();
        // Some connections got a refusal, because there were too many.
        let ended = socket.read_to_end(&mut Vec::new());
        assert!(ended.map_or_else(|error| error.kind() == std::io::ErrorKind::ConnectionReset, |_| true));
    }
    // For each reason, only the first connection is described.
    let rejected = one.endpoint.stats().rejected;
    assert!(rejected.iter().all(|one| one.first.starts_with("127.0.0.1:")), "{rejected:?}");
    for reason in [Rejection::Disconnected, Rejection::Garbage, Rejection::Refused(Refusal::Busy)] {
        assert_eq!(rejected.iter().filter(|one| one.rejection == reason).count(), 1, "{rejected:?}");
    }
    assert_eq!(rejected.len(), 3, "{rejected:?}");
    // The session between the two members was not disturbed, and a new member can connect.
    assert_eq!((one.session(2), two.session(1)), (before.peers[&id(2)].session, two.session(1)));
    let three = Member::start(3);
    three.peers(&[(1, one.address())]);
    exchange_messages(&three, 3, &one, 1);
}

#[test]
fn a_busy_member_refuses_connections_with_the_reason() {
    let one = Member::start_as(identity(1, 1), None, NetConfig { handshakes_max: 2, ..options() });
    let silent: Vec<_> = (0..2).map(|_| TcpStream::connect(one.address()).unwrap()).collect();
    for _ in 0..20 {
        let joined = join(&one.address().to_string(), b"please", None, &options());
        assert!(matches!(joined, Err(NetError::Refused(Refusal::Busy))), "{joined:?}");
    }
    drop(silent);
}

#[test]
fn the_number_of_unlisted_members_is_limited() {
    let one = Member::start_as(identity(1, 1), None, NetConfig { unlisted_members_max: 3, ..options() });
    let unlisted_members: Vec<_> = (10..13).map(Member::start).collect();
    for (member, unlisted_member) in (10..).zip(&unlisted_members) {
        unlisted_member.peers(&[(1, one.address())]);
        unlisted_member.connected(1);
        one.connected(member);
    }
    is_refused(&one, Refusal::Busy, identity(13, 1), 1, None);
    // A disconnected member makes space for another one.
    drop(unlisted_members);
    let next = Member::start(14);
    next.peers(&[(1, one.address())]);
    one.connected(14);
}

#[test]
fn a_member_with_a_previous_secret_talks_to_those_that_have_either() {
    let (old, new) = (secret("the old secret of them all"), secret("the new secret of them all"));
    let both = new.clone().zip(old.clone()).map(|(new, old)| new.with_previous(old));
    for (caller, acceptor) in [(&both, &old), (&old, &both), (&both, &new), (&new, &both), (&both, &both)] {
        let one = Member::start_as(identity(1, 1), caller.clone(), options());
        let two = Member::start_as(identity(2, 1), acceptor.clone(), options());
        one.peers(&[(2, two.address())]);
        exchange_messages(&one, 1, &two, 2);
        one.send_when_possible(2, Priority::Bulk, b"a snapshot");
        while !two.messages(1).iter().any(|(_, _, message)| message == b"a snapshot") {}
        std::thread::scope(|scope| {
            let address = two.address().to_string();
            let requester = scope.spawn(move || join(&address, b"please", caller.as_ref(), &options()));
            let request = loop {
                if let Event::Join(request) = two.event() {
                    break request;
                }
            };
            request.respond(b"welcome".to_vec());
            assert_eq!(requester.join().unwrap().unwrap(), b"welcome");
        });
    }
    let member = Member::start_as(identity(1, 1), both, options());
    is_refused(&member, Refusal::SecretDiffers, identity(2, 1), 1, secret("another secret, as good"));
    is_refused(&member, Refusal::SecretMissing, identity(2, 1), 1, None);
}

#[test]
fn a_join_request_gets_a_response() {
    for secret in [None, secret("a secret of enough bytes")] {
        let member = Member::start_as(identity(1, 1), secret.clone(), options());
        let address = member.address().to_string();
        let brief = NetConfig { join_timeout: Duration::from_millis(200), ..options() };
        let large = vec![3; 1 << 20];
        std::thread::scope(|scope| {
            let requester = scope.spawn(|| join(&address, &large, secret.as_ref(), &options()));
            let Event::Join(request) = member.event() else { panic!() };
            assert_eq!(request.bytes(), large);
            request.respond(b"welcome".to_vec());
            assert_eq!(requester.join().unwrap().unwrap(), b"welcome");

            let requester = scope.spawn(|| join(&address, b"please", secret.as_ref(), &options()));
            let Event::Join(request) = member.event() else { panic!() };
            drop(request);
            let response = requester.join().unwrap();
            assert!(
                matches!(response, Err(NetError::Unanswered)),
                "the owner has dropped the request: {response:?}"
            );

            let requester = scope.spawn(|| join(&address, b"please", secret.as_ref(), &brief));
            let Event::Join(request) = member.event() else { panic!() };
            let response = requester.join().unwrap();
            assert!(matches!(response, Err(NetError::TimedOut)), "the response is late: {response:?}");
            request.respond(b"too late".to_vec());
        });
        let large = join(&address, &vec![0; (1 << 20) + 1], secret.as_ref(), &brief);
        assert!(matches!(large, Err(NetError::TooLarge { .. })));
    }
    let unreachable = join(&nowhere().to_string(), b"please", None, &options());
    assert!(matches!(unreachable, Err(NetError::Io { .. })));
    assert!(join("nonsense", b"please", None, &options()).is_err());
}
