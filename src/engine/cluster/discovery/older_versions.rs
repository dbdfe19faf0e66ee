//! Versions before 0.4 send no profile. This file translates between their questions and profiles with an unknown
//! lineage, so that one function decides for all versions.

use crate::base::model::entry::LogPosition;
use crate::base::model::ids::{ClusterId, Index, MemberId};
use crate::consensus::net::Responder;
use crate::consensus::raft::InitialMemberReply;
use crate::engine::cluster::join::protocol::{Addresses, JoinQuestion, JoinResponse, outsider};
use crate::lineage::{
    DataSummary, KnownMember, OwnState, Phase, Profile, Response, Target, founder_reply,
    is_meant_as_one_cluster,
};

/// Returns the question for a member of an older version.
pub(super) fn question(own: &OwnState, target: &Target, responder: Responder) -> JoinQuestion {
    let Profile { member, data, .. } = &own.profile;
    let (cluster, to) = expected_identity(own, target);
    if own.is_bootstrapping {
        JoinQuestion::CheckInitialMember { cluster, from: *member, to }
    } else if responder.cluster != data.cluster && target.is_configured && own.profile.runs_with_data() {
        JoinQuestion::CheckInitialMember { cluster, from: outsider(data.index), to }
    } else {
        JoinQuestion::FindMembers { cluster: data.cluster }
    }
}

/// The identity that the setting `peers` gives the member at `target`. Zero stands for unknown.
fn expected_identity(own: &OwnState, target: &Target) -> (ClusterId, MemberId) {
    let (cluster, _) = own.profile.configured.unwrap_or_default();
    (cluster, target.founder.unwrap_or_default())
}

/// Turns the response to [`question`] into a profile. Whether the member has a leader is unknown, so it is assumed to.
pub(super) fn interpret(
    own: &OwnState,
    target: &Target,
    responder: Responder,
    response: JoinResponse,
) -> Response {
    let mut profile = Profile {
        member: responder.member,
        phase: Phase::Serving,
        data: DataSummary { cluster: responder.cluster, ..DataSummary::default() },
        ..Profile::default()
    };
    let mut add_members = |members: Addresses, is_connected| {
        for (member, addresses) in members {
            profile.members.insert(member, KnownMember { addresses, is_connected, ..KnownMember::default() });
        }
    };
    match response {
        JoinResponse::AlreadyMember => {
            profile.configured = Some(expected_identity(own, target));
            profile.bootstrap = Some(InitialMemberReply::MustRejoin);
        }
        JoinResponse::NotSeen { position, addresses } => {
            add_members(addresses, false);
            profile.bootstrap = Some(InitialMemberReply::Position(position));
            if position == LogPosition::default() {
                profile.phase = Phase::Empty;
            }
        }
        JoinResponse::Members(addresses) => add_members(addresses, true),
        JoinResponse::WrongMember if responder.cluster != own.profile.data.cluster => {}
        // It has stopped, or is another member than the one that was asked.
        JoinResponse::WrongMember => profile.phase = Phase::Stopped,
        JoinResponse::Refused(_) | JoinResponse::Welcome { .. } | JoinResponse::Profile(_) => {
            return Response::Silent;
        }
    }
    Response::Member(Box::new(profile))
}

/// Returns the profile of an older member of another cluster, whose setting `peers` describes the cluster `configured`.
pub(super) fn outsider_profile(configured: ClusterId, index: Index) -> Profile {
    Profile {
        configured: Some((configured, MemberId::default())),
        phase: Phase::Starting,
        data: DataSummary { index, ..DataSummary::default() },
        ..Profile::default()
    }
}

/// Answers that member. It stops for [`JoinResponse::AlreadyMember`].
pub(super) fn answer_outsider(own: &Profile, outsider: &Profile) -> JoinResponse {
    if !own.runs_with_data() {
        JoinResponse::stopped()
    } else if is_meant_as_one_cluster(own, outsider) {
        JoinResponse::AlreadyMember
    } else {
        JoinResponse::WrongMember
    }
}

/// Answers an older initial member with an empty directory.
pub(super) fn answer_founder(
    own: &Profile,
    asking: MemberId,
    expected: (ClusterId, MemberId),
) -> JoinResponse {
    match founder_reply(own, asking, expected) {
        None => JoinResponse::WrongMember,
        Some(InitialMemberReply::MustRejoin) => JoinResponse::AlreadyMember,
        Some(InitialMemberReply::Position(position)) => {
            let addresses =
                own.members.iter().map(|(member, known)| (*member, known.addresses.clone())).collect();
            JoinResponse::NotSeen { position, addresses }
        }
        Some(_) if own.bootstrap.is_none() => JoinResponse::stopped(),
        Some(_) => JoinResponse::Refused("a membership change is in progress".to_owned()),
    }
}

/// Answers an older member that looks for the running members of `cluster`.
pub(super) fn answer_search(own: &Profile, cluster: ClusterId) -> JoinResponse {
    if cluster != own.data.cluster || own.bootstrap.is_none() {
        return JoinResponse::WrongMember;
    }
    JoinResponse::Members(own.running_members())
}
