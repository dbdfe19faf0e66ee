//! [`decide`]: what a member does next, given what it has heard from others.

use super::founders::{founder_replies, shows_existing_cluster};
use super::phase::Phase;
use super::reply::{OwnState, Reply};
use super::retirement::{Retirement, retirement_for};
use super::stop_reason::{StopKind, StopReason};
use super::targets::JoinConfig;
use super::wait_reason::WaitReason;
use crate::base::collections::SmallMap;
use crate::base::model::ids::MemberId;
use crate::consensus::raft::InitialMemberReply;

/// What a member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Start as an initial member, and pass these responses of the other initial members to Raft. Raft takes
    /// part once the responses show that this member cannot have lost a vote or an entry that matters.
    Bootstrap(SmallMap<MemberId, InitialMemberReply>),
    /// Send a join request to the members at these addresses.
    Join(Vec<String>),
    /// Take part in the cluster normally, using the data in the data directory.
    Serve,
    /// Tell the operator what the member is waiting for, and probe the peers again. In the meantime, a member
    /// with data still takes part in elections.
    Wait(WaitReason),
    /// Stop taking part in the cluster, for the given reason.
    Retire(StopReason),
}

/// Decides whether a member bootstraps, joins, serves, waits or stops. `replies` contains either the results
/// of probing all known addresses once, or a single profile that a peer has just sent.
#[must_use]
pub fn decide(own: &OwnState, config: &JoinConfig, replies: &[Reply]) -> Decision {
    if own.is_bootstrapping {
        return decide_without_data(own, config, replies);
    }

    // Check all probes before deciding to wait, because a reason to stop takes priority.
    let mut contested = None;
    for reply in replies {
        match retirement_for(own, config, reply) {
            Some(Retirement::Now(reason)) => return Decision::Retire(reason),
            Some(Retirement::IfRivalLasts(rival)) => {
                contested = Some(WaitReason::Contested { rival, peer: reply.describe_sender() });
            }
            None => {}
        }
    }

    if let Some(reason) = contested {
        return Decision::Wait(reason);
    }

    if own.is_forgotten {
        return decide_rejoin(own, replies);
    }
    if own.profile.phase == Phase::Leaderless {
        return Decision::Wait(why_no_leader(own, config, replies));
    }
    if own.profile.phase == Phase::Empty && own.is_leader_overdue {
        return Decision::Wait(WaitReason::NoData { directory: config.directory.clone() });
    }
    Decision::Serve
}

/// Decides for an initial member with an empty directory, which may be new or may have lost its disk.
fn decide_without_data(own: &OwnState, config: &JoinConfig, replies: &[Reply]) -> Decision {
    let existing: Vec<_> =
        replies.iter().filter(|reply| shows_existing_cluster(&own.profile, config, reply)).collect();
    let Some(first) = existing.first() else {
        return Decision::Bootstrap(founder_replies(&own.profile, config, replies));
    };

    // The cluster already exists, so this member needs a new id. If it already listens under its initial id,
    // it has to stop first. With `waits_for_peers` it is then reopened and joins; otherwise the operator has
    // to make it join.
    if !config.waits_for_peers || own.profile.is_listening() {
        return Decision::Retire(StopReason::because_of(
            StopKind::MustRejoin,
            config,
            &own.profile.data,
            first,
        ));
    }

    // Only a peer that has a leader can add this member.
    let mut addresses = Vec::new();
    let mut serving = Vec::new();
    for reply in &existing {
        if let (Some(peer), Some(address)) = (reply.profile(), reply.address())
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
fn decide_rejoin(own: &OwnState, replies: &[Reply]) -> Decision {
    for peer in replies.iter().filter_map(Reply::profile) {
        if peer.phase == Phase::Serving && peer.conflict_for(&own.profile.data).is_none() {
            return Decision::Join(peer.running_members().into_values().flatten().collect());
        }
    }
    Decision::Wait(WaitReason::NoMemberToRejoin)
}

/// Explains why this member has no leader: either a peer's data conflicts with its own, or voters are
/// missing.
fn why_no_leader(own: &OwnState, config: &JoinConfig, replies: &[Reply]) -> WaitReason {
    let own = &own.profile;
    for reply in replies {
        if let Some(peer) = reply.profile()
            && peer.runs_with_data()
            && peer.conflict_for(&own.data).is_some()
        {
            return WaitReason::OtherData {
                own: own.data.describe(),
                peer: reply.describe_sender(),
                theirs: peer.data.describe(),
            };
        }
    }

    let is_empty = |member| {
        let mut peers = replies.iter().filter_map(Reply::profile);
        peers.any(|peer| peer.member == member && !peer.runs_with_data())
    };

    let mut missing = Vec::new();
    for (&member, known) in own.members.iter() {
        if known.is_voter && member != own.member && (!known.is_connected || is_empty(member)) {
            missing.push(known.name.clone());
        }
    }
    WaitReason::NoMajority { missing, directory: config.directory.clone() }
}
