//! The rules by which a member stops for another one.
//!
//! Both members apply the same rules to the same two profiles, so they agree on which of them stops.

use super::conflict::Conflict;
use super::phase::{Phase, RivalClaim};
use super::profile::Profile;
use super::reply::{OwnState, Reply};
use super::stop_reason::{StopKind, StopReason};
use super::targets::JoinConfig;

/// Whether a member stops at once.
pub(super) enum Retirement {
    Now(StopReason),
    /// It stops if this process still claims to serve after it would have noticed the loss of its leader.
    IfRivalLasts(RivalClaim),
}

/// Returns whether the member `own` has to stop because of `reply`.
pub(super) fn retirement_for(own: &OwnState, config: &JoinConfig, reply: &Reply) -> Option<Retirement> {
    let peer = reply.profile()?;
    let data = &own.profile.data;
    let reason = |kind| StopReason::because_of(kind, config, data, reply);

    // An empty member has nothing to offer in place of this one's data.
    if peer.phase == Phase::Empty {
        return None;
    }
    if let Some(successor) = &peer.successor
        && data.lineage.relation_to(successor).is_superseded()
    {
        return Some(Retirement::Now(reason(StopKind::Superseded)));
    }

    let kind = match peer.conflict_for(data) {
        Some(Conflict::Supersedes) => return None,
        // Its start may still fail, or it may only be checking its former address for a running original. If it is meant
        // to replace this cluster, it asks again once it listens.
        Some(Conflict::Superseded) if !peer.is_listening() => return None,
        Some(Conflict::Superseded) => return Some(Retirement::Now(reason(StopKind::Superseded))),
        None if is_running_original(&own.profile, peer) => {
            return Some(Retirement::Now(reason(StopKind::RunsElsewhere)));
        }
        None if knows_lost_boot(own, peer) => return Some(Retirement::Now(reason(StopKind::LostData))),
        None => return None,
        Some(Conflict::Forked) => StopKind::Forked,
        Some(Conflict::Strangers) if peer.data.cluster == data.cluster => StopKind::OtherCluster,
        Some(Conflict::Strangers) => match precedence_of_clusters(own, peer, reply) {
            Precedence::Own => return None,
            Precedence::Theirs => return Some(Retirement::Now(reason(StopKind::OtherCluster))),
            Precedence::Equal => StopKind::OtherCluster,
        },
    };

    // Neither side has a better claim, so the one that serves continues. While neither serves, both wait for a majority.
    if peer.phase != Phase::Serving {
        return None;
    }
    let claim = RivalClaim { boot: peer.boot, at: peer.running_time };
    match own.profile.phase {
        Phase::Electing | Phase::Stopped => None,
        Phase::Serving if began_first(&own.profile, peer, kind) => None,
        Phase::Starting => Some(Retirement::Now(reason(kind))),
        _ if own.rival_claims.iter().any(|earlier| claim.confirms(*earlier)) => {
            Some(Retirement::Now(reason(kind)))
        }
        _ => Some(Retirement::IfRivalLasts(claim)),
    }
}

/// Whether `own` is about to start with a copy of the directory of `peer`.
fn is_running_original(own: &Profile, peer: &Profile) -> bool {
    peer.member == own.member && peer.runs_with_data() && !own.is_listening()
}

/// Whether the cluster has recorded a start of this member that its directory does not know. The directory then is a
/// copy from before that start, and lacks the votes and the entries since.
fn knows_lost_boot(own: &OwnState, peer: &Profile) -> bool {
    let (Some(stored_boot), Some(known)) = (own.stored_boot, peer.members.get(&own.profile.member)) else {
        return false;
    };
    known.boot > stored_boot && known.boot != own.profile.boot
}

/// Of two sides that both serve, whether that of `own` was there first.
fn began_first(own: &Profile, peer: &Profile, kind: StopKind) -> bool {
    if kind == StopKind::Forked {
        // If neither has begun a term since the fork, nothing tells them apart, and both stop.
        own.data.branch_from(&peer.data) < peer.data.branch_from(&own.data)
    } else {
        own.data.lineage.origin() < peer.data.lineage.origin()
    }
}

/// Which of two unrelated clusters with different ids continues.
enum Precedence {
    /// This member continues. The other one may do so too, if the two are meant to be separate.
    Own,
    Theirs,
    /// It depends on which of them serves.
    Equal,
}

fn precedence_of_clusters(state: &OwnState, peer: &Profile, reply: &Reply) -> Precedence {
    let own = &state.profile;
    if !own.runs_with_data() || !peer.runs_with_data() {
        return Precedence::Own;
    }
    let theirs_if = |condition| if condition { Precedence::Theirs } else { Precedence::Own };

    // A restore by a version before 0.4 has recorded no ancestor. Only the index shows that this member is a leftover.
    let is_from_older_restore = !peer.data.lineage.has_ancestors() && peer.data.index > state.restored_index;
    if is_from_older_restore && own.phase == Phase::Leaderless && peer.phase == Phase::Starting {
        return Precedence::Theirs;
    }

    if !is_meant_as_one_cluster(own, peer) {
        // The address may have been reused for an unrelated cluster. But a member that is still alone was told to become
        // one cluster with whatever runs there.
        let is_configured = reply.target().is_some_and(|target| target.is_configured);
        let is_alone = own.is_outside_settings && own.members.len() == 1;
        let has_yet_to_join = own.is_stray() && own.configured.is_none();
        return theirs_if(is_configured && is_alone && (own.phase == Phase::Starting || has_yet_to_join));
    }

    let rank = |member: &Profile| (member.is_stray(), member.data.lineage.origin());
    match (own.phase, peer.phase) {
        (Phase::Starting, Phase::Starting) => theirs_if(peer.is_older_version() || rank(own) > rank(peer)),
        // The other cluster was there first, even if it has no leader at the moment, as during an upgrade.
        (Phase::Starting, _) => Precedence::Theirs,
        (_, Phase::Starting) => Precedence::Own,
        // Of two strays, the one stops that finds the other.
        _ if own.is_stray() => theirs_if(!peer.is_stray() || reply.target().is_some()),
        _ if peer.is_stray() || peer.is_older_version() => Precedence::Own,
        _ => Precedence::Equal,
    }
}

/// Whether the settings of one member describe the cluster of the other, so that clients take the two for one store.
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
