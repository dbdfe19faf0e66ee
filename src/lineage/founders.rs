//! Tells an initial member with an empty directory what the profiles of the others mean for it.
//!
//! `raft/bootstrap.rs` explains why such a member must ask, and when the replies are enough.

use std::collections::BTreeMap;

use super::profile::Profile;
use super::reply::{Reply, Response};
use super::retirement::is_meant_as_one_cluster;
use super::targets::JoinConfig;
use crate::base::model::entry::LogPosition;
use crate::base::model::ids::{ClusterId, MemberId};
use crate::consensus::raft::InitialMemberReply;

/// Returns the reply of `peer` to the empty initial member `asking`, which expected the initial member `expected` at
/// that address. `None` if `peer` is another member, and knows nothing that matters.
#[must_use]
pub fn founder_reply(
    peer: &Profile,
    asking: MemberId,
    expected: (ClusterId, MemberId),
) -> Option<InitialMemberReply> {
    let (cluster, _) = expected;
    if (peer.data.cluster, peer.member) != expected {
        // A member with the expected settings has run alone, or was restored or recovered. The cluster must grow from it.
        // Without it, the other initial members would begin a second cluster, which has no data.
        let has_expected_settings = peer.configured == Some(expected);
        let is_in_changed_cluster = peer.data.cluster == cluster && peer.has_membership_changed;
        return (has_expected_settings || is_in_changed_cluster).then_some(InitialMemberReply::MustRejoin);
    }

    // A stopped member may lack entries that it has acknowledged, so its position means nothing.
    let Some(reply) = peer.bootstrap else { return Some(InitialMemberReply::NoPosition) };
    if peer.members.get(&asking).is_some_and(|known| known.was_seen) {
        return Some(InitialMemberReply::MustRejoin);
    }
    Some(reply)
}

/// Whether `reply` shows a cluster in which the empty member `own` can only become a new member.
pub(super) fn shows_existing_cluster(own: &Profile, reply: &Reply) -> bool {
    let Some(peer) = reply.profile() else { return false };
    if let Some(founder) = reply.target().and_then(|target| target.founder)
        && founder_reply(peer, own.member, (own.data.cluster, founder))
            == Some(InitialMemberReply::MustRejoin)
    {
        return true;
    }

    // For example, a backup was restored on a machine that is not among the peers.
    let has_heard_of_no_cluster = own.bootstrap == Some(InitialMemberReply::Position(LogPosition::default()));
    (has_heard_of_no_cluster || peer.data.lineage.includes_cluster(own.data.cluster))
        && peer.runs_with_data()
        && peer.data.cluster != own.data.cluster
        && is_meant_as_one_cluster(own, peer)
}

/// Returns one reply for each initial member that was asked, for the bootstrap check of Raft.
#[must_use]
pub fn founder_replies(
    own: &Profile,
    config: &JoinConfig,
    replies: &[Reply],
) -> BTreeMap<MemberId, InitialMemberReply> {
    let mut by_founder = BTreeMap::new();
    for reply in replies {
        let Some(founder) = reply.target().and_then(|target| target.founder) else { continue };
        let mut new = match &reply.response {
            Response::Absent | Response::TimedOut => InitialMemberReply::Unreachable,
            Response::NotAsked | Response::Silent => InitialMemberReply::NoPosition,
            Response::Member(peer) => match founder_reply(peer, own.member, (own.data.cluster, founder)) {
                Some(reply) => reply,
                // Another member of the cluster uses this address now.
                None if peer.data.cluster == own.data.cluster => InitialMemberReply::Unreachable,
                // A member of another cluster may have the data. Without it, a second cluster would begin.
                None => InitialMemberReply::NoPosition,
            },
        };

        // Two members that ask before they listen can miss each other, so absence counts only afterwards.
        if new == InitialMemberReply::Unreachable && (config.waits_for_peers || !own.is_listening()) {
            new = InitialMemberReply::NoPosition;
        }
        let known = by_founder.entry(founder).or_insert(new);
        if weight(new) > weight(*known) {
            *known = new;
        }
    }
    by_founder
}

/// If a member has several addresses, the reply with the greatest weight counts.
fn weight(reply: InitialMemberReply) -> u8 {
    match reply {
        InitialMemberReply::Unreachable => 0,
        InitialMemberReply::NoPosition => 1,
        InitialMemberReply::Position(_) => 2,
        InitialMemberReply::MustRejoin => 3,
    }
}
