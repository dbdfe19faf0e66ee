//! [`decide`]: what a member does next, given the profiles of other servers.
//!
//! A member with data may have to stop because of a conflict: see `stop_decision`. An initial member with an
//! empty directory must find out whether its cluster already exists. [`bootstrap_responses`] translates the
//! profiles of its peers into the responses that Raft needs for that check, which
//! `consensus/raft/bootstrap.rs` explains.
//!
//! # Which member stops
//!
//! Nothing that is done to a minority of the disks, or to a copy, should stop a healthy quorum. A member
//! cannot know whether a restore was intended, a drill or a mistake, but it can see which cluster has a leader.
//! So a restored directory does not start while its former cluster has a leader. A cluster without a leader
//! stops for a later restore, because members that a recovery has abandoned would otherwise serve stale data.
//!
//! Two clusters can still form if they cannot reach each other when they start. If both have a leader, they
//! report a [`SplitBrain`](super::SplitBrain). Empty members wait for all their peers, but nothing holds
//! back two stores that have each run alone.

use super::KnownMember;
use super::conflict::{Conflict, is_meant_as_one_cluster};
use super::phase::{ConflictSighting, Phase};
use super::probe::{JoinConfig, Probe, ProbeResponse};
use super::profile::Profile;
use super::stop_reason::{StopKind, StopReason};
use super::wait_reason::WaitReason;
use crate::base::collections::SmallMap;
use crate::base::model::entry::LogPosition;
use crate::base::model::ids::{BootId, ClusterId, Index, MemberId};
use crate::consensus::raft::BootstrapResponse;

/// What a member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Start as an initial member, and pass these responses of the other initial members to Raft. Raft takes
    /// part once the responses show that this member cannot have lost a vote or an entry that matters.
    Bootstrap(SmallMap<MemberId, BootstrapResponse>),
    /// Send a join request to the members at these addresses.
    Join(Vec<String>),
    /// Take part in the cluster normally, using the data in the data directory.
    Serve,
    /// Tell the operator what the member is waiting for, and probe the peers again. In the meantime, a member
    /// with data still takes part in elections.
    Wait(WaitReason),
    /// Stop taking part in the cluster, for the given reason.
    Stop(StopReason),
}

/// What a member knows about itself.
#[derive(Clone, Debug, Default)]
pub struct OwnState {
    /// The description of itself that this member sends to its peers.
    pub profile: Profile,
    /// The option `cluster_token`.
    pub token: String,
    /// The id of this member's previous start, according to its data directory. `None` if the directory was
    /// empty.
    pub stored_boot: Option<BootId>,
    /// True if the directory was [unused](super::DataSummary::is_unused_restore) before this start.
    pub is_unused_restore: bool,
    /// True while this member is about to found a cluster alone, and listens for former peers first.
    pub is_founding: bool,
    /// True while this is an initial member that started with an empty directory, and may not take part yet.
    pub is_bootstrapping: bool,
    /// True if the cluster removed this member after a long absence, so that it has to rejoin.
    pub is_rejoining: bool,
    /// True if this member has had no leader for longer than an election takes. This is needed for a member
    /// without data, whose phase is `Empty` with or without a leader.
    pub is_leader_overdue: bool,
    /// True if another member of this cluster has recently reported that it has a leader.
    pub is_leader_reported: bool,
    /// The first sighting of each peer process that serves conflicting data, from
    /// [`PhaseTracker::first_sightings`](super::PhaseTracker::first_sightings).
    pub first_sightings: Vec<ConflictSighting>,
    /// A restore derives the store's new index from the current time. This is the index that a restore would
    /// have produced at the time of this member's last change. Versions before 0.4 do not record what a store
    /// was restored from, so a greater index is the only sign that a peer's data was restored later.
    pub restored_index: Index,
}

impl OwnState {
    /// Whether this member's cluster has a leader, even if this member is not connected to it yet.
    fn has_cluster_leader(&self) -> bool {
        self.profile.phase.has_leader() || self.is_leader_reported
    }
}

/// Decides whether a member bootstraps, joins, serves, waits or stops. `probes` contains either the results
/// of probing all known addresses once, or a single profile that a peer has just sent.
#[must_use]
pub fn decide(own: &OwnState, config: &JoinConfig, probes: &[Probe]) -> Decision {
    let decision = if own.is_bootstrapping {
        decide_without_data(own, config, probes)
    } else {
        decide_as_member(own, config, probes)
    };
    super::invariants::check_decision(own, probes, &decision);
    decision
}

/// Decides for a member whose place in its cluster is settled, unless a peer shows otherwise.
fn decide_as_member(own: &OwnState, config: &JoinConfig, probes: &[Probe]) -> Decision {
    // Check all probes before deciding to wait, because a reason to stop takes priority.
    let mut contested = None;
    for probe in probes {
        match stop_decision(own, config, probe) {
            Some(StopDecision::Now(reason)) => return Decision::Stop(reason),
            Some(StopDecision::IfConfirmed(sighting)) => {
                contested = Some(WaitReason::UnconfirmedConflict { sighting, peer: probe.describe_sender() });
            }
            None => {}
        }
    }

    if let Some(reason) = contested {
        return Decision::Wait(reason);
    }

    if own.is_rejoining {
        return decide_rejoin(own, probes);
    }
    if own.profile.phase == Phase::Leaderless {
        return Decision::Wait(why_no_leader(own, config, probes));
    }
    if own.profile.phase == Phase::Empty && own.is_leader_overdue {
        return Decision::Wait(WaitReason::NoData { directory: config.directory.clone() });
    }
    Decision::Serve
}

/// Decides for an initial member with an empty directory, which may be new or may have lost its disk.
fn decide_without_data(own: &OwnState, config: &JoinConfig, probes: &[Probe]) -> Decision {
    let existing: Vec<_> =
        probes.iter().filter(|probe| shows_existing_cluster(&own.profile, config, probe)).collect();
    let Some(first) = existing.first() else {
        return Decision::Bootstrap(bootstrap_responses(&own.profile, config, probes));
    };

    // The cluster already exists, so this member needs a new id. If it already listens under its initial id,
    // it has to stop first. With `waits_for_peers` it is then reopened and joins; otherwise the operator has
    // to make it join.
    if !config.waits_for_peers || own.profile.is_listening() {
        return Decision::Stop(StopReason::because_of(
            StopKind::MustRejoin,
            config,
            &own.profile.data,
            first,
        ));
    }

    // Only a peer that has a leader can add this member.
    let mut addresses = Vec::new();
    let mut serving = Vec::new();
    for probe in &existing {
        if let (Some(peer), Some(address)) = (probe.profile(), probe.address())
            && peer.phase == Phase::Serving
        {
            addresses.push(address.to_owned());
            serving.push(&peer.data);
        }
    }
    if serving.iter().any(|data| data.conflict_with(serving[0]).is_some()) {
        return Decision::Wait(WaitReason::NotAdded("its peers serve different clusters".to_owned()));
    }
    if addresses.is_empty() {
        return Decision::Wait(WaitReason::NoLeaderToJoin { peer: first.describe_sender() });
    }
    Decision::Join(addresses)
}

/// Decides for a member that was removed after a long absence. It rejoins through a peer that has a leader,
/// and whose data does not conflict with its own.
fn decide_rejoin(own: &OwnState, probes: &[Probe]) -> Decision {
    for peer in probes.iter().filter_map(Probe::profile) {
        if peer.phase == Phase::Serving && peer.conflict_for(&own.profile.data).is_none() {
            return Decision::Join(peer.running_members().into_values().flatten().collect());
        }
    }
    Decision::Wait(WaitReason::NoMemberToRejoin)
}

/// Explains why this member has no leader: either a peer's data conflicts with its own, or voters are
/// missing.
fn why_no_leader(own: &OwnState, config: &JoinConfig, probes: &[Probe]) -> WaitReason {
    let own = &own.profile;
    for probe in probes {
        if let Some(peer) = probe.profile()
            && peer.runs_with_data()
            && peer.conflict_for(&own.data).is_some()
        {
            return WaitReason::OtherData {
                own: own.data.describe(),
                peer: probe.describe_sender(),
                theirs: peer.data.describe(),
            };
        }
    }

    let is_empty = |member| {
        let mut peers = probes.iter().filter_map(Probe::profile);
        peers.any(|peer| peer.member == member && !peer.runs_with_data())
    };

    let mut missing = Vec::new();
    for (&member, known) in own.members.iter() {
        if known.is_voter && member != own.member && (!known.is_connected || is_empty(member)) {
            missing.push(known.name.clone());
        }
    }
    WaitReason::NoQuorum { missing, directory: config.directory.clone() }
}

/// A decision that this member must stop, either now or after a confirmation.
enum StopDecision {
    Now(StopReason),
    /// This member stops only if the conflict outlasts the time that an election may take.
    IfConfirmed(ConflictSighting),
}

/// Decides whether the local member `own` has to stop because of `probe`. Returns `None` if it may continue.
///
/// A cluster that has a leader keeps serving, whatever other data appears beside it. So these rules stop only
/// a member whose cluster has no leader, or whose directory is a copy.
fn stop_decision(own: &OwnState, config: &JoinConfig, probe: &Probe) -> Option<StopDecision> {
    let peer = probe.profile()?;
    let data = &own.profile.data;
    let is_starting = own.profile.phase == Phase::Starting;
    let stop_now = |kind| Some(StopDecision::Now(StopReason::because_of(kind, config, data, probe)));

    // Never stop because of an empty peer, since it has no data that could replace the local data.
    if peer.phase == Phase::Empty {
        return None;
    }

    if own.is_founding && is_former_member(&own.profile, peer) {
        return stop_now(StopKind::MustRejoin);
    }

    let kind = match peer.conflict_for(data) {
        None if is_running_original(&own.profile, peer) => return stop_now(StopKind::RunsElsewhere),
        None if knows_lost_boot(own, peer) => return stop_now(StopKind::LostData),
        None => return None,
        // Peers accept only the latest process of a member, so this start would displace the process that serves.
        Some(Conflict::Diverged)
            if is_running_original(&own.profile, peer)
                && peer.phase.has_leader()
                && own.has_cluster_leader() =>
        {
            return Some(StopDecision::Now(StopReason::diverged_copy_serves(config, data, probe)));
        }
        Some(Conflict::Supersedes) if is_starting && own.is_unused_restore && peer.phase.has_leader() => {
            return Some(StopDecision::Now(StopReason::former_cluster_serves(config, data, probe)));
        }
        Some(Conflict::Supersedes) => return None,
        Some(_) if keeps_serving(own, peer) => return None,
        Some(Conflict::Superseded) => StopKind::Superseded,
        Some(Conflict::Diverged) => StopKind::Forked,
        Some(Conflict::Foreign) if peer.data.cluster == data.cluster => StopKind::OtherCluster,
        Some(Conflict::Foreign) => match precedence_of_clusters(own, peer, probe) {
            Precedence::Own => return None,
            Precedence::Theirs => return stop_now(StopKind::OtherCluster),
            Precedence::Equal => StopKind::OtherCluster,
        },
    };

    // A peer with restored data can displace this member once it runs and listens. Until then, the peer's own
    // start may still be refused. A peer with any other data needs a leader to displace this member.
    let can_displace = if kind == StopKind::Superseded {
        peer.is_listening() && peer.runs_with_data()
    } else {
        peer.phase.has_leader()
    };
    if !can_displace {
        return None;
    }

    // Two members that were both running meet when a partition or a pause ends. What they know about their
    // leaders is stale then, so a later sighting has to confirm the conflict.
    let sighting = ConflictSighting { boot: peer.boot, at: peer.running_time };
    let is_either_starting = is_starting || peer.phase == Phase::Starting;
    if is_either_starting || own.first_sightings.iter().any(|earlier| sighting.confirms(*earlier)) {
        return stop_now(kind);
    }
    Some(StopDecision::IfConfirmed(sighting))
}

/// Whether the cluster of `peer` has a member with the name and an address of `own`, which has then lost its disk.
fn is_former_member(own: &Profile, peer: &Profile) -> bool {
    let is_own = |known: &KnownMember| {
        known.name == own.name && known.addresses.iter().any(|address| own.addresses.contains(address))
    };
    peer.runs_with_data() && peer.data.cluster != own.data.cluster && peer.members.values().any(is_own)
}

/// Whether `own` continues beside the conflicting data of `peer`, because its cluster has a leader.
fn keeps_serving(own: &OwnState, peer: &Profile) -> bool {
    // A standalone store is always its own leader, which gives it no precedence over the cluster that it was
    // configured to join.
    let is_still_standalone = own.profile.is_unjoined_standalone() && own.profile.members.len() == 1;
    let is_unrelated = peer.conflict_for(&own.profile.data) == Some(Conflict::Foreign);
    own.has_cluster_leader() && !(is_still_standalone && is_unrelated)
}

/// Whether `own` is about to start with a copy of the directory of `peer`.
fn is_running_original(own: &Profile, peer: &Profile) -> bool {
    peer.member == own.member && peer.runs_with_data() && !own.is_listening()
}

/// Whether `peer` knows of a start of this member that the member's own directory does not record. The
/// directory must then be a copy from before that start, and lacks all later votes and entries.
fn knows_lost_boot(own: &OwnState, peer: &Profile) -> bool {
    let (Some(stored_boot), Some(known)) = (own.stored_boot, peer.members.get(&own.profile.member)) else {
        return false;
    };
    known.boot > stored_boot && known.boot != own.profile.boot
}

/// Which of two unrelated clusters with different ids continues.
enum Precedence {
    /// This member continues. The other cluster may continue too, if the two are meant to be separate.
    Own,
    /// The other cluster continues, and this member stops.
    Theirs,
    /// Neither cluster takes precedence, so this member stops if only the other cluster has a leader.
    Equal,
}

/// Decides which side continues when this member meets a peer from a foreign cluster with a different id.
fn precedence_of_clusters(state: &OwnState, peer: &Profile, probe: &Probe) -> Precedence {
    let own = &state.profile;

    // A member that has run alone never stops for a cluster without keys. So the empty cluster has to stop.
    // Otherwise both would serve, and the first write to the empty cluster would stop the member with the
    // data.
    let is_running_standalone = peer.is_unjoined_standalone() && peer.runs_with_data() && peer.is_listening();
    if own.phase == Phase::Empty && is_running_standalone && is_meant_as_one_cluster(own, peer) {
        return Precedence::Theirs;
    }
    if !own.runs_with_data() || !peer.runs_with_data() {
        return Precedence::Own;
    }

    let theirs_if = |condition| if condition { Precedence::Theirs } else { Precedence::Own };

    // Versions before 0.4 do not record what a store was restored from, so the restored cluster looks
    // unrelated. Only its higher index shows that this member is left over from the cluster that it replaces.
    let is_from_older_restore = !peer.data.lineage.has_ancestors() && peer.data.index > state.restored_index;
    if is_from_older_restore && own.phase == Phase::Leaderless && peer.phase == Phase::Starting {
        return Precedence::Theirs;
    }

    if !is_meant_as_one_cluster(own, peer) {
        // Normally the peer is ignored, because its address may have been reused for an unrelated cluster.
        // The exception is a member that is still alone, and whose options tell it to form a cluster with
        // whatever runs at this address.
        let is_configured = probe.target().is_some_and(|target| target.is_configured);
        let is_alone = own.is_outside_options && own.members.len() == 1;
        let has_yet_to_join = own.is_unjoined_standalone() && own.configured.is_none();
        return theirs_if(is_configured && is_alone && (own.phase == Phase::Starting || has_yet_to_join));
    }

    // If both members are starting, the one with the higher rank stops: an unjoined standalone, or else the
    // member with the younger store.
    let rank = |member: &Profile| (member.is_unjoined_standalone(), member.data.lineage.origin());
    match (own.phase, peer.phase) {
        (Phase::Starting, Phase::Starting) => theirs_if(rank(own) > rank(peer)),
        // The other cluster was there first, even if it has no leader at the moment, as during an upgrade.
        (Phase::Starting, _) => Precedence::Theirs,
        (_, Phase::Starting) => Precedence::Own,
        // An unjoined standalone yields to a real cluster. If both members are unjoined standalones, the
        // sender of the probe stops.
        _ if own.is_unjoined_standalone() => {
            theirs_if(!peer.is_unjoined_standalone() || probe.target().is_some())
        }
        _ if peer.is_unjoined_standalone() => Precedence::Own,
        _ => Precedence::Equal,
    }
}

/// Translates the profile `peer` into a response for the bootstrap check of `requester`, an initial member
/// with an empty directory. `expected` is the member that the options place at the peer's address. Returns
/// `None` if a different member responded there, and its profile does not show that the cluster already
/// exists.
#[must_use]
pub fn bootstrap_response_from(
    peer: &Profile,
    requester: MemberId,
    expected: (ClusterId, MemberId),
) -> Option<BootstrapResponse> {
    let (cluster, _) = expected;
    if (peer.data.cluster, peer.member) != expected {
        // If the peer is configured as the expected member but its data has another identity, it has run
        // alone, or was restored or recovered. The others must join it. Otherwise they would form a second
        // cluster without its data.
        let has_expected_options = peer.configured == Some(expected);
        let is_in_changed_cluster = peer.data.cluster == cluster && peer.has_membership_changed;
        return (has_expected_options || is_in_changed_cluster).then_some(BootstrapResponse::MustRejoin);
    }

    // A peer that has stopped reports no log position, because it may lack entries that it has acknowledged.
    let Some(response) = peer.bootstrap else { return Some(BootstrapResponse::NoPosition) };

    // If the requester has taken part before and is empty now, it has lost its disk.
    if peer.members.get(&requester).is_some_and(|known| known.was_seen) {
        return Some(BootstrapResponse::MustRejoin);
    }
    Some(response)
}

/// Whether `probe` shows that the cluster already exists, so that the empty member `own` must join it as a
/// new member.
fn shows_existing_cluster(own: &Profile, config: &JoinConfig, probe: &Probe) -> bool {
    let Some(peer) = probe.profile() else { return false };
    if let Some(initial_member) = probe.target().and_then(|target| target.initial_member)
        && bootstrap_response_from(peer, own.member, (own.data.cluster, initial_member))
            == Some(BootstrapResponse::MustRejoin)
    {
        return true;
    }

    // A list that has grown or changed since the cluster was formed gives another cluster id. The name must
    // match too, because an unrelated cluster with the default token may have reused the address.
    let listed_name = probe.target().and_then(|target| config.name_of(target.initial_member?));
    if config.waits_for_peers && peer.has_same_token && listed_name == Some(peer.name.as_str()) {
        return true;
    }

    // The cluster may also exist under a different id, for example if a backup was restored on a machine that
    // is not among the configured peers.
    let has_heard_of_no_cluster = own.bootstrap == Some(BootstrapResponse::Position(LogPosition::default()));
    (has_heard_of_no_cluster || peer.data.lineage.includes_cluster(own.data.cluster))
        && peer.runs_with_data()
        && peer.data.cluster != own.data.cluster
        && is_meant_as_one_cluster(own, peer)
}

/// Returns one response for each initial member that was probed, for the bootstrap check of Raft.
#[must_use]
pub fn bootstrap_responses(
    own: &Profile,
    config: &JoinConfig,
    probes: &[Probe],
) -> SmallMap<MemberId, BootstrapResponse> {
    let mut by_member = SmallMap::new();
    for probe in probes {
        let Some(initial_member) = probe.target().and_then(|target| target.initial_member) else { continue };
        let mut new = match &probe.response {
            ProbeResponse::Absent | ProbeResponse::TimedOut => BootstrapResponse::Unreachable,
            ProbeResponse::NotSent | ProbeResponse::Silent => BootstrapResponse::NoPosition,
            ProbeResponse::Member(peer) => {
                match bootstrap_response_from(peer, own.member, (own.data.cluster, initial_member)) {
                    Some(response) => response,
                    // Another member of the cluster uses this address now.
                    None if peer.data.cluster == own.data.cluster => BootstrapResponse::Unreachable,
                    // The member at this address belongs to another cluster, but may hold the real data. Counting
                    // it as unreachable could cause a split brain.
                    None => BootstrapResponse::NoPosition,
                }
            }
        };

        // Two members that both probe before they listen would each think that the other is down. So a peer
        // counts as unreachable only once this member listens, and never if this member must wait for all
        // peers.
        if new == BootstrapResponse::Unreachable
            && (config.waits_for_peers || config.needs_all_peers || !own.is_listening())
        {
            new = BootstrapResponse::NoPosition;
        }
        let known = by_member.get_or_insert_with(initial_member, || new);
        if rank(new) > rank(*known) {
            *known = new;
        }
    }
    by_member
}

/// Ranks responses by how informative they are. If a member was probed at several addresses, the highest rank
/// wins.
fn rank(response: BootstrapResponse) -> u8 {
    match response {
        BootstrapResponse::Unreachable => 0,
        BootstrapResponse::NoPosition => 1,
        BootstrapResponse::Position(_) => 2,
        BootstrapResponse::MustRejoin => 3,
    }
}
