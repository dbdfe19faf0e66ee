//! [`Local`]: the replica of this member, with its requests and its connections. The driver owns it, and lends it to
//! the code that handles joins and publishes the status.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::message_codec;
use super::pending_requests::{PendingRequest, PendingRequests};
use super::votes::Votes;
use crate::base::model::entry::MemberAddresses;
use crate::base::model::ids::MemberId;
use crate::consensus::net::wire::VERSION_MIN;
use crate::consensus::net::{Endpoint, SessionId};
use crate::consensus::raft::{Envelope, InitialMemberReply, Message};
use crate::engine::clock::Clock;
use crate::engine::cluster::config::{ClusterConfig, without_scheme};
use crate::engine::cluster::join::protocol::{Addresses, OUTSIDER};
use crate::engine::cluster::standing::Standing;
use crate::engine::cluster::status::SharedStatus;
use crate::engine::cluster::status::health::Health;
use crate::engine::cluster::status::replication_stats::StatsRecorder;
use crate::error::{Error, explain};
use crate::lineage::{DataSummary, Gate, OwnState, Profile, StopKind, StopReason};
use crate::state::replica::wire::{Extras, VERSION_WITH_EXTRAS, VERSION_WITH_SPACE_REPORT};
use crate::state::replica::{ClockReading, Input, Output, Replica};
use crate::state::tree::{VERSION_WITH_LINEAGE, VERSION_WITH_V3};

/// Token of requests whose result is not needed.
pub(crate) const NO_TOKEN: u64 = 0;

/// State of this member that all parts of the driver use.
pub(crate) struct Local {
    pub(crate) replica: Replica,
    /// Outputs of the replica that the driver has yet to execute.
    pub(crate) outputs: Vec<Output>,
    pub(crate) clock: Clock,
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) status: Arc<SharedStatus>,
    pub(crate) requests: PendingRequests,
    pub(crate) health: Health,
    pub(crate) stats: StatsRecorder,
    pub(crate) standing: Standing,
    pub(crate) gate: Gate,
    /// Session and protocol version of each open connection, whether the gate has admitted its member or not.
    pub(crate) connections: BTreeMap<MemberId, (SessionId, u16)>,
    /// Newest session with each peer that the gate has admitted.
    pub(crate) sessions: BTreeMap<MemberId, SessionId>,
    /// Version of the protocol that each peer uses.
    pub(crate) versions: BTreeMap<MemberId, u16>,
    /// Peers that have sent a report about space. They expect one in each message, also some with version 2.
    pub(crate) space_reporters: BTreeSet<MemberId>,
    /// Names and addresses of members, as the config has them.
    known_peers: Vec<(String, String)>,
    /// Running members that a search has found, until this member knows its leader from the log.
    pub(crate) found_members: Addresses,
    pub(crate) votes: Votes,
    /// While the member is closing: the latest moment at which it ends.
    pub(crate) close_deadline: Option<Instant>,
}

impl Local {
    pub(crate) fn new(
        replica: Replica,
        standing: Standing,
        outputs: Vec<Output>,
        clock: Clock,
        endpoint: &Arc<Endpoint>,
        status: &Arc<SharedStatus>,
        cluster: &ClusterConfig,
    ) -> Self {
        Self {
            replica,
            outputs,
            clock,
            endpoint: Arc::clone(endpoint),
            status: Arc::clone(status),
            requests: PendingRequests::new(cluster.request_timeout),
            health: Health::default(),
            stats: StatsRecorder::default(),
            standing,
            gate: Gate::new(&cluster.raft()),
            connections: BTreeMap::new(),
            sessions: BTreeMap::new(),
            versions: BTreeMap::new(),
            space_reporters: BTreeSet::new(),
            known_peers: cluster.peers.iter().chain(&cluster.known_peers).cloned().collect(),
            found_members: Addresses::new(),
            votes: Votes::new(cluster),
            close_deadline: None,
        }
    }

    pub(crate) fn step(&mut self, input: Input) {
        self.step_at(self.clock.read(), input);
    }

    pub(crate) fn step_at(&mut self, now: ClockReading, input: Input) {
        self.replica.step(now, input, &mut self.outputs);
        self.votes.note_membership(&self.endpoint, self.replica.raft());
    }

    /// Returns what this member tells others about itself.
    pub(crate) fn profile(&self) -> Profile {
        self.standing.profile(&self.replica, |member| self.sessions.contains_key(&member))
    }

    pub(crate) fn own_state(&self) -> OwnState {
        self.standing.own_state(&self.replica, |member| self.sessions.contains_key(&member))
    }

    /// Notes that the first round of questions has ended, so that this member may answer clients.
    pub(crate) fn finish_starting(&mut self) {
        if self.standing.phases.is_starting() {
            self.standing.phases.finish_starting();
            self.status.update(|status| status.is_checking_peers = false);
        }
    }

    /// Whether this member takes no part any more. That excludes a member that was removed and joins again: its requests
    /// wait, as during an election.
    pub(crate) fn has_stopped(&self) -> bool {
        let rejoins = self.standing.is_forgotten && self.replica.failure().is_none();
        self.replica.raft().is_stopped() && !rejoins
    }

    pub(crate) fn stop_reason_of_kind(&self, kind: StopKind) -> StopReason {
        StopReason::of_kind(kind, &self.standing.config, &DataSummary::of(&self.replica))
    }

    /// Stops this member, unless it has stopped already.
    pub(crate) fn retire(&mut self, reason: StopReason) {
        if !self.has_stopped() {
            // The bootstrap check then remembers that the cluster is not new, in case the peer is gone at the next start.
            if reason.kind() == StopKind::MustRejoin {
                self.step(Input::BootstrapReplies([(OUTSIDER, InitialMemberReply::MustRejoin)].into()));
            }
            self.step(Input::Retire);
            self.record_stop(reason);
        }
    }

    /// Stores and publishes why the replica has stopped. The first reason stays.
    ///
    /// This is the only time that the driver waits for a sync. The program may exit as soon as it sees the status.
    pub(crate) fn record_stop(&mut self, reason: StopReason) {
        if self.standing.has_stopped() {
            return;
        }
        let reason = match self.standing.stop(&reason) {
            Ok(()) => reason,
            Err(error) => reason.not_stored(&explain(&error)),
        };
        self.gate.greet_all_again();
        self.greet_peers();
        self.status.update(|status| {
            status.stopped = Some(reason);
            status.rejoining = None;
        });
    }

    pub(crate) fn is_v3_enabled(&self) -> bool {
        self.replica.state().tree().revision() != 0
    }

    /// Returns the oldest version of the protocol whose members can apply this cluster's log.
    pub(crate) fn required_version(&self) -> u16 {
        let is_stamped = self.replica.state().tree().lineage().is_stamped();
        if is_stamped {
            VERSION_WITH_LINEAGE
        } else if self.is_v3_enabled() {
            VERSION_WITH_V3
        } else {
            VERSION_MIN
        }
    }

    /// Adds a request whose timeout begins now.
    pub(crate) fn begin_new(&mut self, request: PendingRequest) {
        self.begin(request, self.requests.deadline(self.clock.monotonic()));
    }

    /// Adds a request that has a deadline already. The replica gets it at the end of the turn, or later.
    pub(crate) fn begin(&mut self, request: PendingRequest, deadline: Instant) {
        if self.close_deadline.is_some() {
            request.fail(false, Error::Closed);
        } else {
            self.requests.add(request, deadline);
        }
    }

    /// Time since the arrival of the request with this deadline.
    pub(crate) fn waited(&self, deadline: Instant) -> Duration {
        self.requests.waited(deadline, self.clock.monotonic())
    }

    pub(crate) fn send(&mut self, envelope: &Envelope) {
        // A connected member without a session has conflicting data, or has yet to greet. With the setting `voters`, members
        // that were replaced stay in the membership for long, and must not slow down each heartbeat round.
        if !self.sessions.contains_key(&envelope.to)
            && (self.votes.is_automatic() || self.connections.contains_key(&envelope.to))
        {
            return;
        }
        self.greet_if_due(envelope.to);
        if matches!(envelope.message, Message::Removed { .. }) {
            self.votes.explain_removal(&self.endpoint, envelope.to);
        }
        let clock = self.clock;
        let version = self.versions.get(&envelope.to).copied().unwrap_or_default();
        let extras = (version >= VERSION_WITH_EXTRAS).then(|| {
            let now = clock.read();
            let expects_space =
                version >= VERSION_WITH_SPACE_REPORT || self.space_reporters.contains(&envelope.to);
            let space = expects_space.then(|| self.replica.space_report().clone());
            Extras::new(now, self.replica.known_log_time(now), space)
        });
        let bytes = message_codec::send(&self.endpoint, envelope, extras);
        self.stats.sent(envelope.to, &envelope.message, bytes, || clock.read().running);
    }

    /// Sets the peers of the network, and forgets former members. Members of the applied membership stay peers until a
    /// change is applied: a leader that removes itself must receive the acknowledgements for that change.
    pub(crate) fn set_peers(&mut self) {
        let raft = self.replica.raft();
        let all = raft.applied_membership().contacts.iter().chain(&raft.membership().contacts);
        let mut members: BTreeMap<_, _> = all.map(|(member, addresses)| (*member, addresses)).collect();
        members.remove(&raft.id());
        let mut peers: Addresses = members
            .iter()
            .map(|(member, known)| (*member, addresses_to_dial(known, &self.known_peers)))
            .collect();
        // An entry without a name waits for a server, which knows no member to dial.
        let mut learners = raft.membership().learners.clone();
        learners.retain(|learner| members.get(learner).is_some_and(|known| !known.name.is_empty()));
        for (member, found) in self.found_members.iter().filter(|(member, _)| **member != raft.id()) {
            let addresses = peers.entry(*member).or_insert_with(|| {
                learners.insert(*member);
                Vec::new()
            });
            addresses.retain(|address| !found.contains(address));
            addresses.splice(0..0, found.iter().cloned());
        }
        self.endpoint.set_members(&peers, &learners);

        // A connected member may be one that this member has yet to learn of.
        let is_peer = |member: &_| members.contains_key(member) || self.sessions.contains_key(member);
        self.versions.retain(|member, _| is_peer(member));
        self.space_reporters.retain(is_peer);
        self.stats.retain(is_peer);
    }
}

/// The addresses that a member has published, then those that the config has for its name. So members find each
/// other even if all of them have moved. The handshake checks that the right member answers.
fn addresses_to_dial(member: &MemberAddresses, known_peers: &[(String, String)]) -> Vec<String> {
    let mut addresses = member.peer_addresses.clone();
    for (_, address) in known_peers.iter().filter(|(name, _)| *name == member.name) {
        let address = without_scheme(address).to_owned();
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}
