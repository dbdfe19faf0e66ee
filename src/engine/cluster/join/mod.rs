//! Adds servers to a running cluster. A new server may send its request to any member, which checks it and
//! requests the membership change from the leader. Start reading at [`JoinState::handle_request`].
//!
//! ```text
//!   new server ──── Join: name, addresses ──► any member: may it join? ──► leader: add a learner
//!              ◄─── Welcome: cluster, id ────      once that is committed and applied
//!   learner ─────── promote this member ────► leader, retried until the learner has caught up
//!   initial member with an empty directory: see `discovery`
//! ```
//! A server that joins under the name of an existing member replaces that member, unless the member is still
//! running. This is how a member that lost its disk comes back. It must get a new id, because it no longer
//! remembers the votes and acknowledgements that it gave under the old id.
//!
//! In this folder, a member's *entry* is its id, name and addresses in the membership.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`client`] | the joining member's side, including a rejoin after an automatic removal |
//! | [`join_protocol`](super::join_protocol) | the requests and responses |
//! | [`authorization`] | decides whether a server may join |
//! | [`join_place`](super::join_place) | decides which entry a server gets |
//! | [`own_entry`] | publishes this member's addresses, and requests its promotion |

mod authorization;
pub(super) mod client;
mod own_entry;

use std::time::{Duration, Instant};

use super::config::ClusterConfig;
use super::discovery::{Discovery, respond_to_check};
use super::join_place::{JoinPlace, JoinRefusal};
use super::join_protocol::{JoinMessage, JoinRequestBody, JoinResponse, VERSION};
use super::local::pending_requests::PendingRequest;
use super::local::{LocalMember, NO_TOKEN};
use crate::base::collections::SmallMap;
use crate::base::model::codec;
use crate::base::model::entry::{MemberAddresses, Membership};
use crate::base::model::ids::{LogIndex, MemberId};
use crate::consensus::net::JoinRequest;
use crate::consensus::raft::{Change, LeaderError, LeaderResponse, Request};
use crate::state::replica::ReplicaInput;

pub(super) use client::Rejoin;
use own_entry::{BACKOFF_TICKS_MAX, OwnEntry, propose_first_entry};
pub(super) use own_entry::{Demotion, is_demoted};

/// Once in this many ticks, the member tries to reconnect to one of the disconnected learners.
const REDIAL_TICKS: u64 = 25;

/// If a server joins under the name of a member that appears to be running, it waits up to this long before
/// it is refused. That member may have just exited without us having noticed yet.
const REPLACE_WAIT_MAX: Duration = Duration::from_secs(2);

/// Number of ticks in which a new member must connect: 20 s. It has to create its log first, perhaps on a
/// slow disk.
const CONNECT_TIMEOUT_TICKS: u32 = 2_000;

/// A request to join that is waiting for its membership change to be requested from the leader.
pub(super) struct PendingJoin {
    pub(super) addresses: MemberAddresses,
    /// The connection on which the joining server waits for the response.
    pub(super) connection: JoinRequest,
    pub(super) deadline: Instant,
}

/// Tracks the servers that are joining through this member, and keeps this member's own addresses and vote up
/// to date in the membership.
pub(super) struct JoinState {
    own: OwnEntry,
    request_timeout: Duration,
    ticks: u64,
    /// The requests to join that the next tick will authorize. Each has first waited for a linearizable read,
    /// so that this member knows whether authentication has been enabled.
    checked: Vec<PendingJoin>,
    /// The requests to join that are waiting for another membership change to finish, or for the member that
    /// they replace to stop.
    retries: Vec<PendingJoin>,
    /// The log index of the membership when the waiting requests to join were last retried. They are retried
    /// again as soon as the membership changes.
    retried_at: LogIndex,
    joining_members: JoiningMembers,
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
            joining_members: JoiningMembers::default(),
        }
    }

    /// Makes this member check again that the membership lists its current addresses. Needed when it gets a
    /// new id.
    pub(super) fn publish_again(&mut self) {
        self.own.publish_again();
    }

    /// A joining server replaces a member with the same name, but only once that member has stopped. Returns
    /// true if a joining server that has `waited` this long may keep waiting for the member with the same
    /// name to stop.
    fn may_wait_to_replace(&self, waited: Duration) -> bool {
        waited < REPLACE_WAIT_MAX.min(self.request_timeout / 2)
    }

    /// Whether some server has run as `member`, or has just been given that id.
    fn is_taken(&self, local: &LocalMember, member: MemberId) -> bool {
        local.is_known_to_have_run(member) || self.joining_members.awaits(member)
    }

    /// Handles a request of a server that is not connected as a peer.
    pub(super) fn handle_request(
        &mut self,
        local: &mut LocalMember,
        discovery: &mut Discovery,
        request: JoinRequest,
    ) {
        let body = match codec::decode::<JoinMessage>(request.bytes()) {
            Ok(JoinMessage { version: VERSION, body }) => body,
            Ok(JoinMessage { version, .. }) => {
                let why =
                    format!("it uses version {version} of the join protocol, and this member {VERSION}");
                return refuse(request, why);
            }
            Err(_) => return refuse(request, "the join request cannot be decoded".to_owned()),
        };

        match body {
            JoinRequestBody::Join(addresses) if addresses.name.is_empty() => {
                refuse(request, "the new member has no name".to_owned());
            }
            // This member is not part of a running cluster. Dropping the request closes the connection, so
            // that the server tries another member.
            JoinRequestBody::Join(_)
                if local.replica.raft().is_bootstrapping() || local.replica.raft().is_stopped() => {}
            JoinRequestBody::Join(addresses) => {
                // If the same server has an earlier request waiting, it has given up on that request.
                self.retries.retain(|earlier| earlier.addresses != addresses);
                local.begin_new(PendingRequest::CheckJoin { addresses, connection: request });
            }
            JoinRequestBody::Probe(profile) => {
                request.respond(codec::encode(&discovery.respond_to_probe(local, *profile)));
            }
            JoinRequestBody::CheckToken(token) => {
                request.respond(codec::encode(&JoinResponse::HasToken(token == local.lifecycle.token)));
            }
            JoinRequestBody::CommitIndex => {
                let raft = local.replica.raft();
                let committed = if raft.has_healthy_leader() { Some(raft.committed()) } else { None };
                request.respond(codec::encode(&JoinResponse::CommitIndex(committed)));
            }
            JoinRequestBody::CheckInitialMember { cluster, from, to } => {
                request.respond(codec::encode(&respond_to_check(&local.profile(), from, (cluster, to))));
            }
            JoinRequestBody::Ping(_) => request.respond(codec::encode(&JoinResponse::WrongMember)),
        }
    }

    /// Queues a join request whose linearizable read has completed. The next tick authorizes it.
    pub(super) fn queue_checked(&mut self, pending: PendingJoin) {
        self.checked.push(pending);
    }

    /// Requests the membership change that lets a server join.
    fn add_member(&mut self, local: &mut LocalMember, pending: PendingJoin) {
        let PendingJoin { addresses, connection, deadline } = pending;

        // Drop the request if the server has disconnected, because it may have joined through another member
        // since. A join replaces a stopped member of the same name, so this stale request could later evict
        // that very server.
        if connection.is_abandoned() {
            return;
        }
        if deadline <= local.clock.monotonic() {
            return refuse(
                connection,
                "another membership change takes too long: try again later".to_owned(),
            );
        }
        if !is_membership_settled(local) {
            return self.retries.push(PendingJoin { addresses, connection, deadline });
        }

        if connection.version() < local.replica.state().tree().required_version() {
            return refuse(
                connection,
                "all members run 0.12 or later, and the new member cannot apply their log: upgrade it"
                    .to_owned(),
            );
        }

        let raft = local.replica.raft();
        let place = JoinPlace::find(raft.membership(), &addresses, |member| self.is_taken(local, member));
        if let Err(why) = authorization::check(local, &addresses, place, &connection) {
            return refuse(connection, why);
        }

        // A joining server replaces the member with the same name. Do not replace a member that is running,
        // or that has just joined and is still starting.
        if let Some(replaced) = place.replaced() {
            let is_running = replaced == raft.id() || local.is_connected(replaced);
            let is_starting =
                self.joining_members.awaits(replaced) && self.may_wait_to_replace(local.waited(deadline));
            if is_running || is_starting {
                return self.wait_to_replace(local, PendingJoin { addresses, connection, deadline });
            }
        }

        // If the membership is managed automatically, servers come and go and their addresses are reused. So
        // a disconnected member with the same address is evicted.
        let may_evict = local.votes.is_automatic() && authorization::is_trusted(local, &connection);
        let is_gone = |member| may_evict && member != raft.id() && !local.is_connected(member);
        // A learner that has lost its disk comes back as a learner.
        let stays_learner = place.replaced().is_some_and(|member| raft.membership().stays_learner(member));
        let addresses = MemberAddresses { stays_learner, ..addresses };
        let changes = match place.changes(raft.membership(), addresses.clone(), is_gone) {
            Ok(changes) => changes,
            Err(refused) => return refuse(connection, refused.to_string()),
        };

        // With `expected`, the leader refuses the change if the membership has changed in the meantime,
        // because another server may have joined with the same name or address.
        let change = Request::Change { changes, expected: Some(local.membership_known_at()) };
        if !matches!(place, JoinPlace::Reserved(_)) {
            self.joining_members.expect(addresses, place.replaced());
        }
        local.begin(PendingRequest::Join { change, connection }, deadline);
    }

    /// Handles a server that wants to join under the name of a running member. Queues it for a retry in case
    /// that member stops, or refuses it if it has waited long enough.
    fn wait_to_replace(&mut self, local: &LocalMember, pending: PendingJoin) {
        if self.may_wait_to_replace(local.waited(pending.deadline)) {
            return self.retries.push(pending);
        }

        // The server has waited long enough, so refuse it. Usually a running member uses its name. If none
        // does, report the real conflict instead, such as an address that is in use.
        let PendingJoin { addresses, connection, .. } = pending;
        let membership = local.replica.raft().membership();
        let place = JoinPlace::find(membership, &addresses, |member| self.is_taken(local, member));
        let reason = match place.changes(membership, addresses.clone(), |_| false) {
            Err(reason) if place == JoinPlace::New => reason,
            _ => JoinRefusal::NameInUse(addresses.name),
        };
        refuse(connection, reason.to_string());
    }

    /// Handles the leader's response to a change that lets a server join.
    pub(super) fn handle_response(
        &mut self,
        local: &LocalMember,
        change: Request,
        connection: JoinRequest,
        response: Result<LeaderResponse, LeaderError>,
        deadline: Instant,
    ) {
        let Request::Change { mut changes, .. } = change else { return };
        let (updated, addresses) = match changes.pop() {
            Some(Change::Update(member, addresses)) => (Some(member), addresses),
            Some(Change::Add(addresses)) => (None, addresses),
            _ => return,
        };
        match response {
            Ok(LeaderResponse::Change { added: Some(member), .. }) => welcome(local, connection, member),
            // The change is a no-op if the reserved entry has the server's name and addresses already.
            Ok(_) | Err(LeaderError::Pointless) => match updated {
                Some(member) => welcome(local, connection, member),
                None => refuse(connection, LeaderError::Pointless.to_string()),
            },
            // The joining server would replace an existing member, but the leader sees that this member is
            // still running. Wait a little for it to stop.
            Err(LeaderError::Exists) => {
                self.wait_to_replace(local, PendingJoin { addresses, connection, deadline })
            }
            Err(
                LeaderError::NotNow
                | LeaderError::Outdated
                | LeaderError::NoLeader
                | LeaderError::Unanswered
                | LeaderError::WouldLoseQuorum,
            ) => self.retries.push(PendingJoin { addresses, connection, deadline }),
            Err(reason) => refuse(connection, reason.to_string()),
        }
    }

    /// Handles a tick: retries servers that wait to join, and sends requests to the leader.
    pub(super) fn tick(&mut self, local: &mut LocalMember) {
        self.ticks += 1;
        self.own.offer_client_urls(&local.status.take_offered_client_urls());
        if self.ticks.is_multiple_of(REDIAL_TICKS) {
            local.endpoint.redial_learner();
        }

        // Retry the waiting servers at regular intervals, and as soon as a membership change has finished.
        let is_due = self.ticks.is_multiple_of(BACKOFF_TICKS_MAX);
        let membership = local.replica.raft().membership_index();
        let mut due = Vec::new();
        if is_due || (membership != self.retried_at && is_membership_settled(local)) {
            self.retried_at = membership;
            due.append(&mut self.retries);
        }
        due.append(&mut self.checked);
        for pending in due {
            self.add_member(local, pending);
        }

        let absent = self.overdue_joining_member(local);
        if local.replica.raft().leader().is_none() || local.closing.is_some() {
            return;
        }
        if is_due {
            propose_first_entry(local);
            if let Some(member) = absent {
                let expected = Some(local.membership_known_at());
                let request = Request::Change { changes: vec![Change::Remove(member)], expected };
                local.step(ReplicaInput::LeaderRequest { token: NO_TOKEN, request });
            }
        }
        self.own.request_change(local, self.ticks);
    }

    /// Advances the timers of the learners that joined through this member. Returns one that has not
    /// connected in time and should be removed.
    fn overdue_joining_member(&mut self, local: &LocalMember) -> Option<MemberId> {
        self.joining_members
            .tick(local.replica.raft().committed_membership(), |member| local.is_known_to_have_run(member))
    }
}

/// Whether no membership change is in progress, as far as this member knows.
fn is_membership_settled(local: &LocalMember) -> bool {
    let raft = local.replica.raft();
    raft.committed() >= raft.membership_index() && !raft.membership().is_joint()
}

fn welcome(local: &LocalMember, request: JoinRequest, member: MemberId) {
    let cluster = local.replica.identity().cluster;
    request.respond(codec::encode(&JoinResponse::Welcome { cluster, member }));
}

fn refuse(request: JoinRequest, why: String) {
    request.respond(codec::encode(&JoinResponse::Refused(why)));
}

/// The joining members that this member has asked the leader to add, and that have not connected yet. A
/// server that fails to start after it was added would stay in the membership forever, so this member removes
/// it again.
///
/// They are keyed by name and addresses, because the leader's response with the new id may be lost. The id is
/// looked up in the membership instead.
#[derive(Debug, Default)]
struct JoiningMembers(SmallMap<MemberAddresses, JoiningMember>);

#[derive(Debug)]
struct JoiningMember {
    /// The member that this server replaces. It may have the same addresses, and must not be mistaken for the
    /// new member.
    replaced: Option<MemberId>,
    /// The id of the new member, once it has appeared in the membership.
    member: Option<MemberId>,
    ticks_left: u32,
}

impl JoiningMembers {
    /// Starts waiting for `server` to connect. Call this when asking the leader to add it.
    fn expect(&mut self, server: MemberAddresses, replaced: Option<MemberId>) {
        self.0.insert(server, JoiningMember { replaced, member: None, ticks_left: CONNECT_TIMEOUT_TICKS });
    }

    /// Whether `member` was added, and has not connected yet.
    fn awaits(&self, member: MemberId) -> bool {
        self.0.values().any(|joining| joining.member == Some(member))
    }

    /// Advances the timers, and stops tracking the servers that have connected or were removed from the
    /// committed `membership`. Returns a learner that has not connected in time. It is returned at every tick
    /// until it is removed.
    fn tick(
        &mut self,
        membership: &Membership,
        has_connected: impl Fn(MemberId) -> bool,
    ) -> Option<MemberId> {
        self.0.retain(|server, joining| {
            joining.ticks_left = joining.ticks_left.saturating_sub(1);
            if joining.member.is_none() {
                let is_new_member = |id: &MemberId| {
                    Some(*id) != joining.replaced && membership.contacts.get(id) == Some(server)
                };
                joining.member = membership.learners.iter().copied().find(is_new_member);
            }
            match joining.member {
                Some(member) => membership.learners.contains(&member) && !has_connected(member),
                None => joining.ticks_left > 0,
            }
        });
        self.0.values().find(|joining| joining.ticks_left == 0)?.member
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: MemberId = MemberId::new(1);
    const NEW: MemberId = MemberId::new(2);

    fn server() -> MemberAddresses {
        MemberAddresses { name: "n2".to_owned(), ..MemberAddresses::default() }
    }

    fn with_learner(member: MemberId) -> Membership {
        Membership {
            learners: [member].into(),
            contacts: [(member, server())].into(),
            ..Membership::default()
        }
    }

    /// Returns a tracker for one server that replaces [`OLD`], one tick before its time to connect runs out.
    fn almost_overdue(membership: &Membership) -> JoiningMembers {
        let mut joining_members = JoiningMembers::default();
        joining_members.expect(server(), Some(OLD));
        assert!((1..CONNECT_TIMEOUT_TICKS).all(|_| joining_members.tick(membership, |_| false).is_none()));
        joining_members
    }

    #[test]
    fn a_learner_that_never_connects_is_overdue_until_it_is_removed() {
        let mut joining_members = almost_overdue(&with_learner(NEW));
        assert!(joining_members.awaits(NEW));
        assert!((0..2).all(|_| joining_members.tick(&with_learner(NEW), |_| false) == Some(NEW)));
        assert_eq!(
            joining_members.tick(&with_learner(MemberId::new(3)), |_| false),
            None,
            "it has joined again elsewhere"
        );
        assert!(joining_members.0.is_empty());
    }

    #[test]
    fn a_learner_that_has_connected_once_stays() {
        let mut joining_members = almost_overdue(&with_learner(NEW));
        assert_eq!(joining_members.tick(&with_learner(NEW), |member| member == NEW), None);
        assert_eq!(joining_members.tick(&with_learner(NEW), |_| false), None);
    }

    #[test]
    fn a_member_that_was_not_replaced_stays() {
        let mut joining_members = almost_overdue(&with_learner(OLD));
        assert_eq!(joining_members.tick(&with_learner(OLD), |_| false), None);
        assert!(joining_members.0.is_empty());
    }
}
