//! The rules that decide whether a member must stop ("retire") because of what a peer's profile shows.
//!
//! A cluster that has a leader keeps serving, whatever other data turns up beside it. So these rules stop
//! only a member whose cluster has none, or whose directory is a copy.

use super::conflict::Conflict;
use super::phase::{Phase, RivalClaim};
use super::profile::Profile;
use super::reply::{OwnState, Reply};
use super::stop_reason::{StopKind, StopReason};
use super::targets::JoinConfig;

/// A decision that this member must stop, either now or after a confirmation.
pub(super) enum Retirement {
    Now(StopReason),
    /// This member stops only if the conflict outlasts the time that an election may take.
    IfRivalLasts(RivalClaim),
}

/// Decides whether the local member `own` has to stop because of `reply`. Returns `None` if it may continue.
///
/// A cluster that has a leader keeps serving, whatever other data appears beside it. So these rules stop only
/// a member whose cluster has no leader, or whose directory is a copy.
pub(super) fn retirement_for(own: &OwnState, config: &JoinConfig, reply: &Reply) -> Option<Retirement> {
    let peer = reply.profile()?;
    let data = &own.profile.data;
    let is_starting = own.profile.phase == Phase::Starting;
    let stop_now = |kind| Some(Retirement::Now(StopReason::because_of(kind, config, data, reply)));

    // Never stop because of an empty peer, since it has no data that could replace the local data.
    if peer.phase == Phase::Empty {
        return None;
    }

    let kind = match peer.conflict_for(data) {
        None if is_running_original(&own.profile, peer) => return stop_now(StopKind::RunsElsewhere),
        None if knows_lost_boot(own, peer) => return stop_now(StopKind::LostData),
        None => return None,
        Some(Conflict::Supersedes) if is_starting && own.is_unused_restore && peer.phase.has_leader() => {
            return Some(Retirement::Now(StopReason::former_cluster_serves(config, data, reply)));
        }
        Some(Conflict::Supersedes) => return None,
        Some(_) if keeps_serving(own, peer) => return None,
        Some(Conflict::Superseded) => StopKind::Superseded,
        Some(Conflict::Diverged) => StopKind::Forked,
        Some(Conflict::Strangers) if peer.data.cluster == data.cluster => StopKind::OtherCluster,
        Some(Conflict::Strangers) => match precedence_of_clusters(own, peer, reply) {
            Precedence::Own => return None,
            Precedence::Theirs => return stop_now(StopKind::OtherCluster),
            Precedence::Equal => StopKind::OtherCluster,
        },
    };

    // A peer with restored data can displace this member once it runs and listens. Until then, the peer's own
    // start may still be refused. A peer with any other data needs a leader to displace this member.
    let is_rival = if kind == StopKind::Superseded {
        peer.is_listening() && peer.runs_with_data()
    } else {
        peer.phase.has_leader()
    };
    if !is_rival {
        return None;
    }

    // Two members that were both running meet when a partition or a pause ends. What they know about their
    // leaders is stale then, so a later sighting has to confirm the conflict.
    let claim = RivalClaim { boot: peer.boot, at: peer.running_time };
    let is_either_starting = is_starting || peer.phase == Phase::Starting;
    if is_either_starting || own.rival_claims.iter().any(|earlier| claim.confirms(*earlier)) {
        return stop_now(kind);
    }
    Some(Retirement::IfRivalLasts(claim))
}

/// Whether `own` continues beside the conflicting data of `peer`, because its cluster has a leader.
fn keeps_serving(own: &OwnState, peer: &Profile) -> bool {
    // A standalone store is always its own leader, which gives it no precedence over the cluster that it was
    // configured to join.
    let is_single_stray = own.profile.is_stray() && own.profile.members.len() == 1;
    let is_unrelated = peer.conflict_for(&own.profile.data) == Some(Conflict::Strangers);
    own.has_cluster_leader() && !(is_single_stray && is_unrelated)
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
fn precedence_of_clusters(state: &OwnState, peer: &Profile, reply: &Reply) -> Precedence {
    let own = &state.profile;

    // A member that has run alone never stops for a cluster without keys. So the empty cluster has to stop.
    // Otherwise both would serve, and the first write to the empty cluster would stop the member with the
    // data.
    let is_running_stray = peer.is_stray() && peer.runs_with_data() && peer.is_listening();
    if own.phase == Phase::Empty && is_running_stray && is_meant_as_one_cluster(own, peer) {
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
        let is_configured = reply.target().is_some_and(|target| target.is_configured);
        let is_alone = own.is_outside_options && own.members.len() == 1;
        let has_yet_to_join = own.is_stray() && own.configured.is_none();
        return theirs_if(is_configured && is_alone && (own.phase == Phase::Starting || has_yet_to_join));
    }

    // If both members are starting, the one with the higher rank stops: an unjoined standalone, or else the
    // member with the younger store.
    let rank = |member: &Profile| (member.is_stray(), member.data.lineage.origin());
    match (own.phase, peer.phase) {
        (Phase::Starting, Phase::Starting) => theirs_if(peer.is_older_version() || rank(own) > rank(peer)),
        // The other cluster was there first, even if it has no leader at the moment, as during an upgrade.
        (Phase::Starting, _) => Precedence::Theirs,
        (_, Phase::Starting) => Precedence::Own,
        // An unjoined standalone yields to a real cluster. If both members are unjoined standalones, the
        // sender of the probe stops.
        _ if own.is_stray() => theirs_if(!peer.is_stray() || reply.target().is_some()),
        _ if peer.is_stray() || peer.is_older_version() => Precedence::Own,
        _ => Precedence::Equal,
    }
}

/// Whether the options of either member describe the cluster of the other, so that clients would treat the
/// two as one store.
#[must_use]
pub fn is_meant_as_one_cluster(one: &Profile, other: &Profile) -> bool {
    let describes = |member: &Profile, peer: &Profile| {
        let Some((cluster, _)) = member.configured else { return false };
        peer.data.cluster == cluster
            || peer.data.lineage.includes_cluster(cluster)
            || peer.configured.is_some_and(|(theirs, _)| theirs == cluster)
    };
    describes(one, other) || describes(other, one)
}
