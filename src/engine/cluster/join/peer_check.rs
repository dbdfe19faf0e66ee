//! Peer check: a member with data asks whether its peers run in another cluster.
//!
//! The setting `peers` describes one cluster, but its members can end up in two. For example, one has run alone before,
//! and the others have begun a cluster while it was away. Both would accept writes, and grant each lock.
//!
//! ```text
//!   member that starts ── CheckInitialMember from an outsider ──► peer in another cluster, with the same config
//!       stops   ◄── AlreadyMember ──  the peer serves
//!       serves  ◄── Refused ────────  the peer has stopped, or stops now: see `outsider`
//! ```
//! A member asks after it listens, and serves after all peers have responded or are unreachable. So of two members that
//! reach each other, at most one serves, in whichever order they start.
//!
//! Members that cannot reach each other at their start may both serve. So a member keeps asking while its cluster is
//! not the one that `peers` describes, and has no majority of them. When it finds that cluster, it stops. So does a
//! member that is alone, when it finds another cluster at an address of its setting `join`.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TryRecvError, bounded};

use super::outsider::{Phase, Reaction, Standing};
use crate::engine::clock::Clock;
use crate::engine::cluster::config::without_scheme;
use crate::engine::cluster::join_protocol::{JoinMessage, JoinQuestion, JoinResponse, OUTSIDER, outsider};
use crate::engine::cluster::local::Local;
use crate::engine::cluster::place::shares_address;
use crate::engine::cluster::status::SharedStatus;
use crate::engine::offline::restored_index::restored_index;
use crate::model::codec;
use crate::model::entry::{LogPosition, MemberAddresses, Membership};
use crate::model::ids::{ClusterId, Index, MemberId};
use crate::net::{self, Secret};
use crate::os::threads::spawn;
use crate::raft::{InitialMemberReply, StopReason};
use crate::replica::Input;
use crate::wal::Identity;

/// Interval between rounds of questions. Two clusters that reach each other again both serve for about this long.
const INTERVAL: Duration = Duration::from_millis(250);

/// Minimum time without a leader after which a member counts as a leftover of a lost cluster. Elections take less time.
const LEADERLESS_MIN: Duration = Duration::from_secs(5);

/// Way out for the operator of two clusters.
const WAY_OUT: &str = "stop both clusters, keep the directories of the one with the right data, start it, and let the \
                       other members join it with empty directories; or, if they are meant to be two, remove that \
                       member from the setting";

/// Members whose cluster this one should belong to, by its config.
pub(in crate::engine::cluster) enum Expected {
    /// The members of the setting `peers`, and this member's identity in the cluster that they describe.
    Peers(Identity, Membership),
    /// The addresses of the setting `join`, which this member has never used: it is alone in a cluster of its own.
    Join(Vec<String>),
}

/// Questions of one member to its peers.
pub(in crate::engine::cluster) struct PeerCheck {
    /// The cluster that this member belongs to.
    pub(in crate::engine::cluster) cluster: ClusterId,
    /// Index of this member's data at its start.
    pub(in crate::engine::cluster) index: Index,
    pub(in crate::engine::cluster) expected: Expected,
    pub(in crate::engine::cluster) secret: Option<Secret>,
    pub(in crate::engine::cluster) config: net::NetConfig,
}

/// The driver's end of a [`PeerCheck`]. Dropping it ends the thread.
pub(in crate::engine::cluster) struct RunningCheck {
    /// Result of the first round, and of a later one that has found another cluster.
    findings: Receiver<Option<String>>,
    is_first_round: bool,
    _running: Sender<()>,
}

impl PeerCheck {
    /// Starts the thread `spinney-peers`, which asks in rounds.
    pub(in crate::engine::cluster) fn start(
        self,
        status: &Arc<SharedStatus>,
        threads: &mut Vec<JoinHandle<()>>,
    ) -> io::Result<RunningCheck> {
        let ((sender, findings), (running, is_over)) = (bounded(2), bounded(0));
        let status = Arc::clone(status);
        threads.push(spawn("spinney-peers", move || self.run(&status, &sender, &is_over))?);
        Ok(RunningCheck { findings, is_first_round: true, _running: running })
    }

    fn run(&self, status: &SharedStatus, findings: &Sender<Option<String>>, is_over: &Receiver<()>) {
        // A member that has run alone, and now has peers, tolerates no other cluster at their addresses.
        let is_strict = self.yields(&status.get().membership) && status.get().membership.contacts.len() == 1;
        let _ = findings.send(self.ask_all(is_strict));
        while self.yields(&status.get().membership)
            && is_over.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout)
        {
            if let Some(finding) = self.ask_all(matches!(self.expected, Expected::Join(_))) {
                return drop(findings.send(Some(finding)));
            }
        }
    }

    /// Whether a member with this `membership` stops for another cluster even after it has served.
    fn yields(&self, membership: &Membership) -> bool {
        match &self.expected {
            Expected::Peers(own, peers) => own.cluster != self.cluster && !has_majority_of(membership, peers),
            Expected::Join(_) => membership.contacts.len() == 1,
        }
    }

    /// Name, address and configured identity of each member to ask.
    fn targets(&self) -> Vec<(&str, &str, Identity)> {
        match &self.expected {
            Expected::Peers(own, peers) => {
                let mut targets = Vec::new();
                for (&member, peer) in peers.contacts.iter().filter(|(member, _)| **member != own.member) {
                    let addresses = peer.peer_addresses.iter();
                    targets.extend(
                        addresses.map(|address| (&*peer.name, &**address, Identity { member, ..*own })),
                    );
                }
                targets
            }
            Expected::Join(addresses) => {
                let unknown = Identity { cluster: ClusterId::new(0), member: MemberId::new(0) };
                addresses.iter().map(|address| ("a member", without_scheme(address), unknown)).collect()
            }
        }
    }

    /// Asks each peer on a thread of its own, so that a slow one does not delay the others. Returns a description of
    /// the other cluster, if one of them runs in it.
    fn ask_all(&self, is_strict: bool) -> Option<String> {
        thread::scope(|scope| {
            let start = |(name, address, identity)| {
                let ask = move || {
                    let (theirs, own) = (self.ask(address, identity, is_strict)?, self.cluster);
                    Some(format!(
                        "has {name} at {address}, which runs in cluster {theirs}, but this directory belongs to \
                         cluster {own}: {WAY_OUT}"
                    ))
                };
                let thread = thread::Builder::new().name("spinney-peers".to_owned());
                thread.spawn_scoped(scope, ask).map_err(|_| ask())
            };
            let asked: Vec<_> = self.targets().into_iter().map(start).collect();
            asked
                .into_iter()
                .find_map(|asked| asked.map_or_else(|finding| finding, |thread| thread.join().ok()?))
        })
    }

    /// Returns the cluster of the member at `address`, if it is another one and may serve.
    fn ask(
        &self,
        address: &str,
        Identity { cluster, member: to }: Identity,
        is_strict: bool,
    ) -> Option<ClusterId> {
        let question =
            |from| codec::encode(&JoinMessage::new(JoinQuestion::CheckInitialMember { cluster, from, to }));
        // The second question has no effect on the peer.
        let (as_outsider, as_member) = (question(outsider(self.index)), question(to));
        let question_for = |theirs| if theirs == self.cluster { &as_member[..] } else { &as_outsider[..] };
        let (theirs, response) = net::ask(address, &question_for, self.secret.as_ref(), &self.config).ok()?;
        (theirs != self.cluster && may_serve(&codec::decode(&response).ok()?, is_strict)).then_some(theirs)
    }
}

/// Whether a peer in another cluster may serve in place of this member, by its response.
fn may_serve(response: &JoinResponse, is_strict: bool) -> bool {
    match response {
        JoinResponse::AlreadyMember => true,
        // The response of an earlier version.
        JoinResponse::NotSeen { position, .. } => *position != LogPosition::default(),
        // The peer has another config. Its address may have been reused for an unrelated cluster.
        JoinResponse::WrongMember => is_strict,
        JoinResponse::Refused(_) | JoinResponse::Welcome { .. } | JoinResponse::Members(_) => false,
    }
}

/// Whether a majority of `peers` are in `membership`, by name or address. The others cannot begin a cluster then.
fn has_majority_of(membership: &Membership, peers: &Membership) -> bool {
    let is_member = |peer: &&MemberAddresses| {
        membership.contacts.values().any(|known| known.name == peer.name || shares_address(known, peer))
    };
    peers.contacts.values().filter(is_member).count() * 2 > peers.contacts.len()
}

/// Handles the findings of this member's check, and the questions of members of other clusters.
pub(super) struct OtherClusters {
    /// Identity that the config gives this member, if its directory has another one: it has run alone, has
    /// joined, or was restored from a backup or recovered.
    pub(super) unused_identity: Option<Identity>,
    pub(super) peer_check: Option<RunningCheck>,
}

impl OtherClusters {
    /// Handles the result of a round of questions, if there is one.
    pub(super) fn handle_findings(&mut self, local: &mut Local) {
        let Some(check) = &mut self.peer_check else { return };
        match check.findings.try_recv() {
            Err(TryRecvError::Empty) => return,
            Ok(Some(finding)) => return self.stop_for_other_cluster(local, finding),
            Ok(None) => check.is_first_round = false,
            Err(TryRecvError::Disconnected) => self.peer_check = None,
        }
        local.status.update(|status| status.is_checking_peers = false);
    }

    /// Responds to a member of another cluster, whose data has `index`, and whose setting `peers` describes the cluster
    /// `configured`.
    pub(super) fn respond_to_outsider(
        &mut self,
        local: &mut Local,
        configured: ClusterId,
        index: Index,
    ) -> JoinResponse {
        match self.standing(local, configured, index).reaction() {
            Reaction::Deny => return JoinResponse::WrongMember,
            Reaction::Stay => {}
            Reaction::Rejoin => {
                local.step(Input::BootstrapReplies([(OUTSIDER, InitialMemberReply::MustRejoin)].into()));
            }
            Reaction::Stop => {
                let own = local.replica.identity().cluster;
                self.stop_for_other_cluster(local, format!(
                    "has a member that runs in another cluster than {own}, to which this directory belongs: {WAY_OUT}"
                ));
            }
        }
        if local.replica.raft().is_stopped() { JoinResponse::stopped() } else { JoinResponse::AlreadyMember }
    }

    fn standing(&self, local: &Local, configured: ClusterId, index: Index) -> Standing {
        let mut identities = self.unused_identity.into_iter().chain([local.replica.identity()]);
        let status = local.status.get();
        let is_leaderless = status.leader.is_none() && Clock::since(status.leader_since) >= LEADERLESS_MIN;
        let (raft, tree) = (local.replica.raft(), local.replica.state().tree());
        let phase = if raft.is_stopped() {
            Phase::Stopped
        } else if raft.is_bootstrapping() && raft.log_position() == LogPosition::default() {
            Phase::Empty
        } else if self.peer_check.as_ref().is_some_and(|check| check.is_first_round) {
            Phase::Starting
        } else if is_leaderless {
            Phase::Leaderless
        } else {
            Phase::Serving
        };
        Standing {
            phase,
            has_same_peers: identities.any(|identity| identity.cluster == configured),
            // Only a later restore gives a higher index than one at the time of the last change would have given.
            is_superseded: index > restored_index(tree.index(), tree.time(), tree.time()),
        }
    }

    fn stop_for_other_cluster(&mut self, local: &mut Local, finding: String) {
        self.peer_check = None;
        let was_running = !local.replica.raft().is_stopped();
        local.step(Input::OtherClusterFound);
        local.status.update(|status| {
            status.is_checking_peers = false;
            if was_running {
                (status.stopped, status.other_cluster) = (Some(StopReason::OtherCluster), Some(finding));
            }
        });
    }
}
