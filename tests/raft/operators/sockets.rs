//! The [`Host`] of one simulated process. It only collects what the member wants, and `wires` carries that out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::task::Poll;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use parking_lot::Mutex;
use spinney::MemberId;
use spinney::internals::BootId;
use spinney::internals::SmallMap;
use spinney::internals::member::{Host, Listener, Network, Question, Task};
use spinney::internals::net::wire::VERSION_MAX;
use spinney::internals::net::{
    Event, LocalIdentity, NetConfig, NetError, PeerTls, Priority, RefusedConnection, RejectedConnections,
    Responder, Secret, SendError,
};

use super::truth::Facts;

#[derive(Clone, Default)]
pub(super) struct Sockets(pub(super) Arc<Mutex<SocketState>>);

#[derive(Default)]
pub(super) struct SocketState {
    /// Alive while the process listens, even before it answers.
    bound: Weak<SocketAddr>,
    pub(super) endpoint: Option<Endpoint>,
    pub(super) new_calls: Vec<Call>,
    pub(super) new_tasks: Vec<Task<'static, ()>>,
    /// The true state of the member after its last step. It travels beside each message.
    pub(super) facts: Facts,
    /// The first violation of the protocol that the member has noticed.
    pub(super) bad_message: Option<String>,
}

impl SocketState {
    pub(super) fn is_bound(&self) -> bool {
        self.bound.strong_count() > 0
    }
}

/// A member that answers.
pub(super) struct Endpoint {
    pub(super) local: LocalIdentity,
    pub(super) events: Sender<Event>,
    pub(super) on_events: Arc<dyn Fn() + Send + Sync>,
    pub(super) peers: SmallMap<MemberId, Vec<String>>,
    pub(super) connections: BTreeMap<MemberId, Connection>,
    /// Connections that this side has closed, and that its member has yet to hear of.
    pub(super) closed: Vec<(MemberId, Connection)>,
    pub(super) newest_boots: BTreeMap<MemberId, BootId>,
    pub(super) refused: BTreeMap<MemberId, RefusedConnection>,
    pub(super) has_later_boot: bool,
    _address: Arc<SocketAddr>,
}

/// One end of a connection.
pub(super) struct Connection {
    pub(super) machine: usize,
    pub(super) session: u64,
    /// What was sent, and has not arrived yet.
    pub(super) sent: VecDeque<(Priority, Vec<u8>, Facts)>,
}

/// A question to an address.
pub(super) struct Call {
    pub(super) to: SocketAddr,
    pub(super) request: Vec<u8>,
    pub(super) config: NetConfig,
    pub(super) result: Sender<Result<(Responder, Vec<u8>), NetError>>,
}

impl Host for Sockets {
    fn listen(&self, addresses: &[&str]) -> Result<Box<dyn Listener>, (String, io::Error)> {
        let address = Arc::new(addresses[0].parse().unwrap());
        let mut state = self.0.lock();
        assert!(!state.is_bound(), "the process listens twice");
        state.bound = Arc::downgrade(&address);
        Ok(Box::new(Bound { sockets: self.clone(), address }))
    }

    fn ask<'a>(&'a self, question: Question<'a>) -> Task<'a, Result<(Responder, Vec<u8>), NetError>> {
        // A request depends on who answers only if that is an older version.
        let anybody =
            Responder { cluster: Default::default(), member: MemberId::default(), version: VERSION_MAX };
        let request = (question.request_for)(anybody);
        let (result, receiver) = bounded(1);
        self.0.lock().new_calls.push(Call {
            to: question.candidate,
            request,
            config: question.config,
            result,
        });
        Box::pin(poll_fn(move |_| receiver.try_recv().map_or(Poll::Pending, Poll::Ready)))
    }

    fn spawn(&self, _name: &str, task: Task<'static, ()>) -> io::Result<()> {
        self.0.lock().new_tasks.push(task);
        Ok(())
    }
}

struct Bound {
    sockets: Sockets,
    address: Arc<SocketAddr>,
}

impl Listener for Bound {
    fn addresses(&self) -> &[SocketAddr] {
        std::slice::from_ref(&self.address)
    }

    fn start(
        self: Box<Self>,
        local: LocalIdentity,
        _secret: Option<Secret>,
        _config: NetConfig,
        on_events: Box<dyn Fn() + Send + Sync>,
    ) -> Result<(Arc<dyn Network>, Receiver<Event>), NetError> {
        let (events, receiver) = unbounded();
        self.sockets.0.lock().endpoint = Some(Endpoint {
            local,
            events,
            on_events: on_events.into(),
            peers: SmallMap::new(),
            connections: BTreeMap::new(),
            closed: Vec::new(),
            newest_boots: BTreeMap::new(),
            refused: BTreeMap::new(),
            has_later_boot: false,
            _address: self.address,
        });
        Ok((Arc::new(self.sockets), receiver))
    }
}

impl Sockets {
    pub(super) fn endpoint<T>(&self, work: impl FnOnce(&mut Endpoint) -> T) -> Option<T> {
        self.0.lock().endpoint.as_mut().map(work)
    }
}

impl Network for Sockets {
    fn send(&self, to: MemberId, priority: Priority, message: Vec<u8>) -> Result<(), SendError> {
        let SocketState { endpoint, facts, .. } = &mut *self.0.lock();
        let endpoint = endpoint.as_mut().ok_or(SendError::Stopped)?;
        let connection = endpoint.connections.get_mut(&to).ok_or(SendError::NotConnected)?;
        connection.sent.push_back((priority, message, facts.clone()));
        Ok(())
    }

    fn set_members(&self, peers: &SmallMap<MemberId, Vec<String>>, _learners: &BTreeSet<MemberId>) {
        self.endpoint(|endpoint| {
            let before = std::mem::replace(&mut endpoint.peers, peers.clone());
            for member in before.keys().filter(|member| !peers.contains_key(member)) {
                endpoint.closed.extend(endpoint.connections.remove_entry(member));
                endpoint.refused.remove(member);
            }
        });
    }

    fn set_identity(&self, local: LocalIdentity) {
        self.endpoint(|endpoint| {
            endpoint.local = local;
            endpoint.closed.extend(std::mem::take(&mut endpoint.connections));
        });
    }

    /// Learners are dialled like voters here.
    fn redial_learner(&self) {}

    /// All members run this version.
    fn require_version(&self, _version: u16) {}

    fn count_bad_message(&self, from: MemberId, what: &str) {
        self.0.lock().bad_message.get_or_insert(format!("{from}: {what}"));
    }

    fn refused_connection(&self, member: MemberId) -> Option<RefusedConnection> {
        self.endpoint(|endpoint| endpoint.refused.get(&member).cloned())?
    }

    /// Snapshots share the connection of all other messages here.
    fn bulk_error(&self, _member: MemberId) -> Option<String> {
        None
    }

    fn has_later_boot(&self) -> bool {
        self.endpoint(|endpoint| endpoint.has_later_boot) == Some(true)
    }

    fn rejected(&self) -> Vec<RejectedConnections> {
        Vec::new()
    }

    fn tls(&self) -> Option<&PeerTls> {
        None
    }

    fn stop(&self) {
        self.0.lock().endpoint = None;
    }
}
