//! Joining a cluster: how a member handles requests of servers that are not its peers.
//!
//! ```text
//!   new server ──── Join: name, addresses ──► any member: has it a right? ──► leader: add a learner
//!              ◄─── Welcome: cluster, id ────      once that is committed and applied
//!   learner ─────── promote this member ────► leader, repeated until the learner has caught up
//!   initial member with an empty directory: see `discovery`
//! ```
//! A server that joins under the name of a member replaces that member, unless it is running. So a member that lost its
//! disk comes back with a new id: the old id stands for promises that the member does not know any more.
//!
//! | question | open |
//! | --- | --- |
//! | May a server join? | [`authorization`] |
//! | Which entry does a server get? | [`place`](place) |
//! | What happens if it never connects? | [`newcomers`] |
//! | How does a member publish its addresses, and get a vote? | [`own_entry`] |
//! | How does a member that was forgotten join again? | [`rejoin`] |

mod authorization;
mod newcomers;
mod own_entry;
pub(super) mod place;
pub(crate) mod protocol;
mod rejoin;
pub(crate) mod request;

use std::time::{Duration, Instant};

use super::config::ClusterConfig;
use super::discovery::{Discovery, answer_search};
use super::driver::local::{Local, NO_TOKEN};
use super::driver::pending_requests::PendingRequest;
use crate::base::model::codec;
use crate::base::model::entry::MemberAddresses;
use crate::base::model::ids::{LogIndex, MemberId};
use crate::consensus::net::JoinRequest;
use crate::consensus::raft::{Change, LeaderError, LeaderResponse, Request};
use crate::state::replica::Input;
use crate::state::tree::VERSION_WITH_V3;
use newcomers::Newcomers;
use own_entry::{OwnEntry, REQUEST_TICKS_MAX, propose_first_entry};
use place::{Place, Refused};
use protocol::{JoinMessage, JoinQuestion, JoinResponse, VERSION};
pub(super) use rejoin::Rejoin;

/// Number of ticks between two attempts to dial one of the learners that are away.
const REDIAL_TICKS: u64 = 25;

/// Maximum time that a server waits for the end of the member whose name it has. That member may have ended just now.
const REPLACE_WAIT_MAX: Duration = Duration::from_secs(2);

/// Reason for a server that could not apply the log.
const TOO_OLD_FOR_V3: &str = "the cluster has enabled etcd's v3 API, which the version of the new member does not know: upgrade it to 0.3 or later";

/// The same, in a cluster whose lineage has a stamp.
const TOO_OLD_FOR_LINEAGE: &str = "the cluster was created by version 0.4 or later, and needs members of such a version: upgrade the new member";

/// A server that wants to join, with the deadline of its request.
type Joiner = (MemberAddresses, JoinRequest, Instant);

/// State of this member's own membership, and of the servers that join by way of it.
pub(super) struct JoinState {
    own: OwnEntry,
    request_timeout: Duration,
    ticks: u64,
    /// Servers that want to join. This member's state is at least as new as their requests.
    pub(super) checked: Vec<Joiner>,
    /// Servers that wait for the end of another change, or of the member that they replace.
    retries: Vec<Joiner>,
    /// Log index of the membership at the last round of retries.
    retried_at: LogIndex,
    /// Servers that were added by a change that is not applied yet, with their deadlines.
    added: Vec<(MemberId, JoinRequest, Instant)>,
    newcomers: Newcomers,
}

impl JoinState {
    pub(super) fn new(addresses: MemberAddresses, cluster: &ClusterConfig) -> Self {
        Self {
            own: OwnEntry::new(addresses),
            request_timeout: cluster.request_timeout,
            ticks: 0,
            checked: Vec::new(),
            retries: Vec::new(),
            retried_at: LogIndex::default(),
            added: Vec::new(),
            newcomers: Newcomers::default(),
        }
    }

    /// Lets this member check its entry again, because it has a new one.
    pub(super) fn publish_again(&mut self) {
        self.own.has_published_addresses = false;
    }

    /// Whether the server whose request has waited this long may wait longer for the end of the member that it replaces.
    fn may_wait_to_replace(&self, waited: Duration) -> bool {
        waited < REPLACE_WAIT_MAX.min(self.request_timeout / 2)
    }

    /// Handles a request of a server that is not connected as a peer.
    pub(super) fn handle_request(
        &mut self,
        local: &mut Local,
        discovery: &mut Discovery,
        request: JoinRequest,
    ) {
        let question = match codec::decode::<JoinMessage>(request.bytes()) {
            Ok(JoinMessage { version: VERSION, question }) => question,
            Ok(JoinMessage { version, .. }) => {
                let why =
                    format!("it uses version {version} of the join protocol, and this member {VERSION}");
                return refuse(request, why);
            }
            Err(_) => return refuse(request, "the join request cannot be decoded".to_owned()),
        };
        match question {
            JoinQuestion::Join(addresses) if addresses.name.is_empty() => {
                refuse(request, "the new member has no name".to_owned());
            }
            // This member has no cluster. Closing the connection lets the server ask the next one.
            JoinQuestion::Join(_)
                if local.replica.raft().is_bootstrapping() || local.replica.raft().is_stopped() => {}
            JoinQuestion::Join(addresses) => {
                // The server has given up its earlier request.
                self.retries.retain(|(earlier, ..)| *earlier != addresses);
                local.begin_new(PendingRequest::CheckJoin { addresses, joiner: request });
            }
            JoinQuestion::Introduce(profile) => {
                request.respond(codec::encode(&discovery.answer_introduction(local, *profile)));
            }
            JoinQuestion::CheckInitialMember { cluster, from, to } => {
                request.respond(codec::encode(&discovery.answer_older_start(local, from, (cluster, to))));
            }
            JoinQuestion::FindMembers { cluster } => {
                request.respond(codec::encode(&answer_search(local, cluster)))
            }
        }
    }

    /// Requests the membership change that lets a server join.
    fn add_member(&mut self, local: &mut Local, (addresses, joiner, deadline): Joiner) {
        // The server may have joined by way of another member since. This request would replace it when it stops.
        if joiner.is_abandoned() {
            return;
        }
        if deadline <= local.clock.monotonic() {
            return refuse(joiner, "another membership change takes too long: try again later".to_owned());
        }
        if !is_membership_settled(local) {
            return self.retries.push((addresses, joiner, deadline));
        }
        if joiner.version() < VERSION_WITH_V3 && local.is_v3_enabled() {
            return refuse(joiner, TOO_OLD_FOR_V3.to_owned());
        }
        if joiner.version() < local.required_version() {
            return refuse(joiner, TOO_OLD_FOR_LINEAGE.to_owned());
        }
        let raft = local.replica.raft();
        let place = Place::find(raft.membership(), &addresses);
        if let Err(why) = authorization::check(local, &addresses, place, &joiner) {
            return refuse(joiner, why);
        }
        if let Some(replaced) = place.replaced() {
            let is_running = replaced == raft.id() || local.sessions.contains_key(&replaced);
            let is_starting =
                self.newcomers.awaits(replaced) && self.may_wait_to_replace(local.waited(deadline));
            if is_running || is_starting {
                return self.wait_to_replace(local, (addresses, joiner, deadline));
            }
        }
        // With the setting `voters`, replicas come and go, and their addresses are used again.
        let may_evict = local.votes.is_automatic() && authorization::is_trusted(local, &joiner);
        let is_gone = |member| may_evict && member != raft.id() && !local.sessions.contains_key(&member);
        let changes = match place.changes(raft.membership(), addresses.clone(), is_gone) {
            Ok(changes) => changes,
            Err(refused) => return refuse(joiner, refused.to_string()),
        };
        // Refused if the members have changed meanwhile: another server may have taken the place.
        let change = Request::Change { changes, expected: Some(raft.membership_index()) };
        if !matches!(place, Place::Reserved(_)) {
            self.newcomers.expect(addresses, place.replaced());
        }
        local.begin(PendingRequest::Join { change, joiner }, deadline);
    }

    /// Lets a server wait for the end of the running member whose name it has, or refuses it if it has waited enough.
    fn wait_to_replace(&mut self, local: &Local, (addresses, joiner, deadline): Joiner) {
        if self.may_wait_to_replace(local.waited(deadline)) {
            self.retries.push((addresses, joiner, deadline));
        } else {
            let membership = local.replica.raft().membership();
            let place = Place::find(membership, &addresses);
            let by_address =
                place.changes(membership, addresses.clone(), |_| false).err().filter(|_| place == Place::New);
            refuse(joiner, by_address.unwrap_or(Refused::NameInUse(addresses.name)).to_string());
        }
    }

    /// Handles the leader's response to a change that lets a server join.
    pub(super) fn handle_response(
        &mut self,
        local: &Local,
        change: Request,
        joiner: JoinRequest,
        response: Result<LeaderResponse, LeaderError>,
        deadline: Instant,
    ) {
        let Request::Change { mut changes, .. } = change else { return };
        let (updated, addresses) = match changes.pop() {
            Some(Change::Update(member, addresses)) => (Some(member), addresses),
            Some(Change::Add(addresses)) => (None, addresses),
            _ => return,
        };
        let unexpected = || "the leader sent an unexpected response".to_owned();
        match response {
            Ok(LeaderResponse::Change { added, .. }) => match added.or(updated) {
                Some(member) => self.added.push((member, joiner, deadline)),
                None => refuse(joiner, unexpected()),
            },
            Ok(LeaderResponse::Transfer { .. }) => refuse(joiner, unexpected()),
            // The leader reaches the member that the server would replace.
            Err(LeaderError::Exists) => self.wait_to_replace(local, (addresses, joiner, deadline)),
            Err(
                LeaderError::NotNow
                | LeaderError::Outdated
                | LeaderError::NoLeader
                | LeaderError::Unanswered
                | LeaderError::WouldLoseQuorum,
            ) => self.retries.push((addresses, joiner, deadline)),
            Err(reason) => refuse(joiner, reason.to_string()),
        }
    }

    /// Handles a tick: answers servers that have joined, and sends requests to the leader.
    pub(super) fn tick(&mut self, local: &mut Local) {
        self.ticks += 1;
        self.welcome_added(local);
        self.own.offer_client_urls(&local.status.take_offered_client_urls());
        if self.ticks.is_multiple_of(REDIAL_TICKS) {
            local.endpoint.redial_learner();
        }
        let (is_due, membership) =
            (self.ticks.is_multiple_of(REQUEST_TICKS_MAX), local.replica.raft().membership_index());
        let mut joiners = Vec::new();
        if is_due || membership != self.retried_at && is_membership_settled(local) {
            self.retried_at = membership;
            joiners.append(&mut self.retries);
        }
        joiners.append(&mut self.checked);
        joiners.into_iter().for_each(|joiner| self.add_member(local, joiner));
        let absent = self.absent_newcomer(local);
        if local.replica.raft().leader().is_none() || local.close_deadline.is_some() {
            return;
        }
        if is_due {
            propose_first_entry(local);
            if let Some(member) = absent {
                let request =
                    Request::Change { changes: vec![Change::Remove(member)], expected: Some(membership) };
                local.step(Input::Ask { token: NO_TOKEN, request });
            }
        }
        self.own.request_change(local, self.ticks);
    }

    /// Returns a learner that has joined by way of this member, and has not connected in time.
    fn absent_newcomer(&mut self, local: &Local) -> Option<MemberId> {
        let has_arrived = |member| local.versions.contains_key(&member) || local.replica.has_seen(member);
        self.newcomers.tick(local.replica.raft().applied_membership(), has_arrived)
    }

    /// Answers the servers whose membership is applied.
    fn welcome_added(&mut self, local: &Local) {
        let membership = local.replica.raft().applied_membership();
        let (cluster, now) = (local.replica.identity().cluster, local.clock.monotonic());
        for (member, joiner, deadline) in std::mem::take(&mut self.added) {
            // A member that was added in advance gets its name with the change that lets it join.
            if membership.contacts.get(&member).is_some_and(|addresses| !addresses.name.is_empty()) {
                joiner.respond(codec::encode(&JoinResponse::Welcome { cluster, member }));
            } else if deadline > now {
                self.added.push((member, joiner, deadline));
            }
        }
    }
}

/// Whether no membership change is in progress, as far as this member knows.
fn is_membership_settled(local: &Local) -> bool {
    let raft = local.replica.raft();
    raft.committed() >= raft.membership_index() && !raft.membership().is_joint()
}

fn refuse(request: JoinRequest, why: String) {
    request.respond(codec::encode(&JoinResponse::Refused(why)));
}
