//! The [`Host`] of one simulated process. It only collects what the member wants, and `network` carries that
//! out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::task::Poll;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use parking_lot::Mutex;
use spinney::cluster::MemberId;
use spinney::internals::BootId;
use spinney::internals::SmallMap;
use spinney::internals::lineage::StopReason;
use spinney::internals::member::{Host, Listener, Network, RpcRequest, Task};

use spinney::internals::net::{
    Event, LocalIdentity, NetConfig, NetError, PeerTls, Priority, RefusedConnection, RejectedConnections,
    RemoteIdentity, Secret, SendError,
};
use spinney::internals::raft::Envelope;

use super::oracle::MemberFacts;
use super::send_queue::SendQueue;

#[derive(Clone, Default)]
pub(crate) struct Sockets(pub(crate) Arc<Mutex<SocketState>>);

#[derive(Default)]
pub(crate) struct SocketState {
    /// Alive while the process listens, even before it responds.
    bound: Weak<SocketAddr>,
    pub(crate) endpoint: Option<Endpoint>,
    pub(crate) new_rpcs: Vec<Rpc>,
    pub(crate) new_tasks: Vec<Task<'static, ()>>,
    /// The messages of the present step.
    pub(crate) outbox: Vec<Sent>,
    /// The first violation of the protocol that the member has noticed.
    pub(crate) bad_message: Option<String>,
    /// The reason to stop that has made `open` fail.
    pub(crate) refused_start: Option<StopReason>,
}

impl SocketState {
    pub(crate) fn is_bound(&self) -> bool {
        self.bound.strong_count() > 0
    }
}

/// A member that accepts connections.
pub(crate) struct Endpoint {
    pub(crate) local: LocalIdentity,
    pub(crate) events: Sender<Event>,
    pub(crate) on_events: Arc<dyn Fn() + Send + Sync>,
    pub(crate) peers: SmallMap<MemberId, Vec<String>>,
    pub(crate) connections: BTreeMap<MemberId, Connection>,
    /// Connections that this side has closed, and that its member has yet to hear of.
    pub(crate) closed: Vec<(MemberId, Connection)>,
    pub(crate) newest_boots: BTreeMap<MemberId, BootId>,
    pub(crate) refused: BTreeMap<MemberId, RefusedConnection>,
    pub(crate) has_later_boot: bool,
    _address: Arc<SocketAddr>,
}

/// One end of a connection.
pub(crate) struct Connection {
    pub(crate) machine: usize,
    pub(crate) session: u64,
    /// The messages in flight to this end, in the order of their arrival.
    pub(crate) inbox: VecDeque<Packet>,
    /// The messages from this end that wait for bandwidth.
    pub(crate) unsent: SendQueue,
}

#[derive(Clone)]
pub(crate) struct Sent {
    pub(crate) to: usize,
    pub(crate) session: u64,
    pub(crate) priority: Priority,
    pub(crate) bytes: Vec<u8>,
}

/// A message in flight.
#[derive(Clone)]
pub(crate) struct Packet {
    pub(crate) sent: Sent,
    pub(crate) arrives_at: u64,
    pub(crate) content: Content,
    /// The step up to which its sender was entitled to serve reads.
    pub(crate) confirmed_step: u64,
}

#[derive(Clone)]
pub(crate) enum Content {
    /// With the true states of its sender, before and after the step that has sent it.
    Greeting(Box<[MemberFacts; 2]>),
    /// A report for the choice of voters.
    Report,
    Raft(Envelope),
}

/// An RPC to an address.
pub(crate) struct Rpc {
    pub(crate) to: SocketAddr,
    pub(crate) request: Vec<u8>,
    pub(crate) config: NetConfig,
    pub(crate) result: Sender<Result<(RemoteIdentity, Vec<u8>), NetError>>,
}

impl Host for Sockets {
    fn listen(&self, addresses: &[&str]) -> Result<Box<dyn Listener>, (String, io::Error)> {
        let address = Arc::new(addresses[0].parse().unwrap());
        let mut state = self.0.lock();
        assert!(!state.is_bound(), "the process listens twice");
        state.bound = Arc::downgrade(&address);
        Ok(Box::new(Bound { sockets: self.clone(), address }))
    }

    fn call_blocking<'a>(
        &'a self,
        question: RpcRequest<'a>,
    ) -> Task<'a, Result<(RemoteIdentity, Vec<u8>), NetError>> {
        let request = question.bytes.to_vec();
        let (result, receiver) = bounded(1);
        self.0.lock().new_rpcs.push(Rpc { to: question.candidate, request, config: question.config, result });
        Box::pin(poll_fn(move |_| receiver.try_recv().map_or(Poll::Pending, Poll::Ready)))
    }

    fn note_refused_start(&self, reason: &StopReason) {
        self.0.lock().refused_start = Some(reason.clone());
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
    pub(crate) fn endpoint<T>(&self, work: impl FnOnce(&mut Endpoint) -> T) -> Option<T> {
        self.0.lock().endpoint.as_mut().map(work)
    }
}

impl Network for Sockets {
    fn send(&self, to: MemberId, priority: Priority, message: Vec<u8>) -> Result<(), SendError> {
        let SocketState { endpoint, outbox, .. } = &mut *self.0.lock();
        let endpoint = endpoint.as_mut().ok_or(SendError::Stopped)?;
        let connection = endpoint.connections.get_mut(&to).ok_or(SendError::NotConnected)?;
        outbox.push(Sent { to: connection.machine, session: connection.session, priority, bytes: message });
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
