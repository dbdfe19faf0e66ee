//! An endpoint with its owner, and helpers for the tests.

use std::net::SocketAddr;
use std::time::Duration;

use crossbeam_channel::Receiver;
use spinney::cluster::{ClusterId, MemberId};
use spinney::internals::BootId;
use spinney::internals::net::{
    Endpoint, Event, LocalIdentity, NetConfig, Priority, Refusal, Secret, SendError, SessionId,
};

pub(crate) use crate::support::addresses::listener;
use crate::support::{now, wait_until};

pub(crate) const CLUSTER: ClusterId = ClusterId::new(77);

/// Timeout for events that must come.
pub(crate) const LONG: Duration = Duration::from_secs(30);

pub(crate) fn id(member: u64) -> MemberId {
    MemberId::new(member)
}

pub(crate) fn identity(member: u64, boot: u64) -> LocalIdentity {
    LocalIdentity { cluster: CLUSTER, member: id(member), boot: BootId::new(boot) }
}

/// Short delays, and timeouts that are too long even for a slow machine. So a session ends only when a test
/// ends it.
pub(crate) fn options() -> NetConfig {
    NetConfig {
        reconnect_delay_max: Duration::from_millis(60),
        handshake_timeout: Duration::from_secs(60),
        write_timeout: Duration::from_secs(120),
        silence_timeout: Duration::from_secs(120),
        ..NetConfig::new(now)
    }
}

pub(crate) fn secret(text: &str) -> Option<Secret> {
    Some(Secret::new(text.as_bytes()).unwrap())
}

/// An address without a listener. No test listens there.
pub(crate) fn nowhere() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 1))
}

/// An endpoint and the events for its owner.
pub(crate) struct Member {
    pub(crate) endpoint: Endpoint,
    pub(crate) events: Receiver<Event>,
}

impl Member {
    pub(crate) fn start(member: u64) -> Self {
        Self::start_as(identity(member, 1), None, options())
    }

    pub(crate) fn start_as(identity: LocalIdentity, secret: Option<Secret>, options: NetConfig) -> Self {
        let (endpoint, events) = Endpoint::start(listener(), identity, secret, options, || {}).unwrap();
        Self { endpoint, events }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.endpoint.local_addr()
    }

    /// Sets the peers and their addresses.
    pub(crate) fn peers(&self, peers: &[(u64, SocketAddr)]) {
        let peers = peers.iter().map(|(member, address)| (id(*member), vec![address.to_string()])).collect();
        self.endpoint.set_peers(&peers);
    }

    pub(crate) fn event(&self) -> Event {
        self.events.recv_timeout(LONG).expect("an event")
    }

    /// Waits until a session with this member begins. Drops the events before it.
    pub(crate) fn connected(&self, member: u64) -> SessionId {
        loop {
            match self.event() {
                Event::Connected { member: connected, session, .. } if connected == id(member) => {
                    return session;
                }
                _ => {}
            }
        }
    }

    pub(crate) fn disconnected(&self, member: u64) -> SessionId {
        loop {
            match self.event() {
                Event::Disconnected { member: gone, session } if gone == id(member) => return session,
                _ => {}
            }
        }
    }

    /// Waits for at least `count` messages.
    pub(crate) fn messages(&self, count: usize) -> Vec<(MemberId, Priority, Vec<u8>)> {
        let mut messages = Vec::new();
        while messages.len() < count {
            if let Event::Messages { from, frames, .. } = self.event() {
                messages.extend(frames.iter().map(|(priority, bytes)| (from, priority, bytes.to_vec())));
            }
        }
        messages
    }

    pub(crate) fn send(
        &self,
        to: u64,
        priority: Priority,
        message: impl Into<Vec<u8>>,
    ) -> Result<(), SendError> {
        self.endpoint.send(id(to), priority, message.into())
    }

    /// Sends the message as soon as the queue accepts it.
    pub(crate) fn send_when_possible(&self, to: u64, priority: Priority, message: &[u8]) {
        wait_until("the queue accepts the message", || self.send(to, priority, message).is_ok());
    }

    pub(crate) fn refused(&self, refusal: Refusal) -> u64 {
        self.endpoint.stats().refused.get(&refusal).copied().unwrap_or_default()
    }

    pub(crate) fn session(&self, member: u64) -> Option<SessionId> {
        self.endpoint.stats().peers.get(&id(member)).and_then(|peer| peer.session)
    }
}

/// Connects two members. Only the first one dials.
pub(crate) fn pair_with(secret: Option<Secret>, options: &NetConfig) -> (Member, Member) {
    let one = Member::start_as(identity(1, 1), secret.clone(), options.clone());
    let two = Member::start_as(identity(2, 1), secret, options.clone());
    one.peers(&[(2, two.address())]);
    exchange_messages(&one, 1, &two, 2);
    (one, two)
}

/// Waits until messages arrive in both directions, and drops them.
pub(crate) fn exchange_messages(one: &Member, one_id: u64, two: &Member, two_id: u64) {
    static EXCHANGES: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    let exchange = EXCHANGES.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    let text = format!("exchange {exchange}").into_bytes();
    let receives = |member: &Member, other: u64, text: &[u8]| {
        member.events.try_iter().any(|event| match event {
            Event::Messages { from, frames, .. } => {
                from == id(other) && frames.iter().any(|(_, bytes)| bytes == text)
            }
            _ => false,
        })
    };
    let (mut one_received, mut two_received) = (false, false);
    wait_until("messages arrive in both directions", || {
        let _ =
            (one.send(two_id, Priority::Data, text.clone()), two.send(one_id, Priority::Data, text.clone()));
        std::thread::sleep(Duration::from_millis(2));
        one_received |= receives(one, two_id, &text);
        two_received |= receives(two, one_id, &text);
        one_received && two_received
    });
    // Earlier messages may still be in transit. They arrive before these.
    let last = format!("end of exchange {exchange}").into_bytes();
    for (sender, from, receiver, to) in [(one, one_id, two, two_id), (two, two_id, one, one_id)] {
        let mut sent_in = None;
        wait_until("the last message arrives", || {
            // A message is lost if its session is replaced, so it is sent once in each session.
            let session = sender.session(to);
            if session != sent_in && sender.send(to, Priority::Data, last.clone()).is_ok() {
                sent_in = session;
            }
            receives(receiver, from, &last)
        });
    }
}

pub(crate) fn number(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes[..8].try_into().unwrap())
}
