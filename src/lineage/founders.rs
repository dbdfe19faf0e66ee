//! An initial member ("founder") that starts with an empty directory must find out whether its cluster
//! already exists. This file translates the profiles of its peers into the responses that Raft needs for that
//! check.
//!
//! `consensus/raft/bootstrap.rs` explains why such a member must ask, and when the responses are enough.

use super::profile::Profile;
use super::reply::{Reply, Response};
use super::retirement::is_meant_as_one_cluster;
use super::targets::JoinConfig;
use crate::base::collections::SmallMap;
use crate::base::model::entry::LogPosition;
use crate::base::model::ids::{ClusterId, MemberId};
use crate::consensus::raft::InitialMemberReply;

/// Translates the profile `peer` into a response for the bootstrap check of `requester`, an initial member
/// with an empty directory. `expected` is the member that the options place at the peer's address. Returns
/// `None` if a different member responded there, and its profile does not show that the cluster already
/// exists.
#[must_use]
pub fn founder_reply(
    peer: &Profile,
    asking: MemberId,
    expected: (ClusterId, MemberId),
) -> Option<InitialMemberReply> {
    let (cluster, _) = expected;
    if (peer.data.cluster, peer.member) != expected {
        // If the peer is configured as the expected member but its data has another identity, it has run
        // alone, or was restored or recovered. The others must join it. Otherwise they would form a second
        // cluster without its data.
        let has_expected_options = peer.configured == Some(expected);
        let is_in_changed_cluster = peer.data.cluster == cluster && peer.has_membership_changed;
        return (has_expected_options || is_in_changed_cluster).then_some(InitialMemberReply::MustRejoin);
    }

    // A peer that has stopped reports no log position, because it may lack entries that it has acknowledged.
    let Some(reply) = peer.bootstrap else { return Some(InitialMemberReply::NoPosition) };

    // If the requester has taken part before and is empty now, it has lost its disk.
    if peer.members.get(&asking).is_some_and(|known| known.was_seen) {
        return Some(InitialMemberReply::MustRejoin);
    }
    Some(reply)
}

/// Whether `reply` shows that the cluster already exists, so that the empty member `own` must join it as a
/// new member.
pub(super) fn shows_existing_cluster(own: &Profile, config: &JoinConfig, reply: &Reply) -> bool {
    let Some(peer) = reply.profile() else { return false };
    if let Some(founder) = reply.target().and_then(|target| target.founder)
        && founder_reply(peer, own.member, (own.data.cluster, founder))
            == Some(InitialMemberReply::MustRejoin)
    {
        return true;
    }

    // A list that has grown or changed since the cluster was formed gives another cluster id. The name must
    // match too, because an unrelated cluster with the default token may have reused the address.
    let listed_name = reply.target().and_then(|target| config.name_of(target.founder?));
    if config.waits_for_peers && peer.has_same_token && listed_name == Some(peer.name.as_str()) {
        return true;
    }

    // The cluster may also exist under a different id, for example if a backup was restored on a machine that
    // is not among the configured peers.
    let has_heard_of_no_cluster = own.bootstrap == Some(InitialMemberReply::Position(LogPosition::default()));
    (has_heard_of_no_cluster || peer.data.lineage.includes_cluster(own.data.cluster))
        && peer.runs_with_data()
        && peer.data.cluster != own.data.cluster
        && is_meant_as_one_cluster(own, peer)
}

/// Returns one response for each initial member that was probed, for the bootstrap check of Raft.
#[must_use]
pub fn founder_replies(
    own: &Profile,
    config: &JoinConfig,
    replies: &[Reply],
) -> SmallMap<MemberId, InitialMemberReply> {
    let mut by_founder = SmallMap::new();
    for reply in replies {
        let Some(founder) = reply.target().and_then(|target| target.founder) else { continue };
        let mut new = match &reply.response {
            Response::Absent | Response::TimedOut => InitialMemberReply::Unreachable,
            Response::NotAsked | Response::Silent => InitialMemberReply::NoPosition,
            Response::Member(peer) => match founder_reply(peer, own.member, (own.data.cluster, founder)) {
                Some(reply) => reply,
                // Another member of the cluster uses this address now.
                None if peer.data.cluster == own.data.cluster => InitialMemberReply::Unreachable,
                // The member at this address belongs to another cluster, but may hold the real data. Counting
                // it as unreachable could cause a split brain.
                None => InitialMemberReply::NoPosition,
            },
        };

        // Two members that both probe before they listen would each think that the other is down. So a peer
        // counts as unreachable only once this member listens, and never if this member must wait for all
        // peers.
        if new == InitialMemberReply::Unreachable && (config.waits_for_peers || !own.is_listening()) {
            new = InitialMemberReply::NoPosition;
        }
        let known = by_founder.get_or_insert_with(founder, || new);
        if weight(new) > weight(*known) {
            *known = new;
        }
    }
    by_founder
}

/// Ranks responses by how informative they are. If a member was probed at several addresses, the highest rank
/// wins.
fn weight(reply: InitialMemberReply) -> u8 {
    match reply {
        InitialMemberReply::Unreachable => 0,
        InitialMemberReply::NoPosition => 1,
        InitialMemberReply::Position(_) => 2,
        InitialMemberReply::MustRejoin => 3,
    }
}
