//! Compatibility with members older than version 0.4, which do not describe themselves in a [`Profile`].
//!
//! This file translates their requests and responses to and from profiles whose lineage is unknown. That way,
//! the same decision logic serves all versions.

use crate::base::model::entry::LogPosition;
use crate::base::model::ids::{ClusterId, Index, MemberId};
use crate::consensus::net::RemoteIdentity;
use crate::consensus::raft::BootstrapResponse;
use crate::engine::cluster::join_protocol::{Addresses, JoinRequestBody, JoinResponse, foreign_sender_id};
use crate::lineage::{
    DataSummary, KnownMember, OwnState, Phase, ProbeResponse, Profile, Target, bootstrap_response_from,
    is_meant_as_one_cluster,
};

/// Returns the closest equivalent of a probe that an older member understands.
pub(super) fn probe_request(own: &OwnState, target: &Target, remote: RemoteIdentity) -> JoinRequestBody {
    let Profile { member, data, .. } = &own.profile;
    let (cluster, to) = expected_identity(own, target);
    if own.is_bootstrapping {
        JoinRequestBody::CheckInitialMember { cluster, from: *member, to }
    } else if remote.cluster != data.cluster && target.is_configured && own.profile.runs_with_data() {
        JoinRequestBody::CheckInitialMember { cluster, from: foreign_sender_id(data.index), to }
    } else {
        JoinRequestBody::FindMembers { cluster: data.cluster }
    }
}

/// Returns the cluster id and member id that the server at `target` should have according to the option
/// `peers`. An unknown id is zero.
fn expected_identity(own: &OwnState, target: &Target) -> (ClusterId, MemberId) {
    let (cluster, _) = own.profile.configured.unwrap_or_default();
    (cluster, target.initial_member.unwrap_or_default())
}

/// Converts the response of an older member into a [`Profile`]. The response does not say whether the member
/// has a leader, so we assume that it does.
pub(super) fn interpret(
    own: &OwnState,
    target: &Target,
    remote: RemoteIdentity,
    response: JoinResponse,
) -> ProbeResponse {
    let mut profile = Profile {
        member: remote.member,
        phase: Phase::Serving,
        data: DataSummary { cluster: remote.cluster, ..DataSummary::default() },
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
            profile.bootstrap = Some(BootstrapResponse::MustRejoin);
        }
        JoinResponse::NotSeen { position, addresses } => {
            add_members(addresses, false);
            profile.bootstrap = Some(BootstrapResponse::Position(position));
            if position == LogPosition::default() {
                profile.phase = Phase::Empty;
            }
        }
        JoinResponse::Members(addresses) => add_members(addresses, true),
        JoinResponse::WrongMember if remote.cluster != own.profile.data.cluster => {}
        // The server belongs to our cluster, but has stopped or is not the member that we addressed.
        JoinResponse::WrongMember => profile.phase = Phase::Stopped,
        JoinResponse::Refused(_)
        | JoinResponse::Welcome { .. }
        | JoinResponse::Profile(_)
        | JoinResponse::HasToken(_)
        | JoinResponse::CommitIndex(_) => {
            return ProbeResponse::Silent;
        }
    }
    ProbeResponse::Member(Box::new(profile))
}

/// Builds the [`Profile`] of an older member of a foreign cluster. `configured` is the cluster id derived
/// from its option `peers`, and `index` is the change counter of its tree.
pub(super) fn foreign_profile(configured: ClusterId, index: Index) -> Profile {
    Profile {
        configured: Some((configured, MemberId::default())),
        phase: Phase::Starting,
        data: DataSummary { index, ..DataSummary::default() },
        ..Profile::default()
    }
}

/// Responds to a starting older member of a foreign cluster. If the configs show that both members should be
/// in one cluster, the response is [`JoinResponse::AlreadyMember`], which makes the older member stop.
pub(super) fn respond_to_foreign_member(own: &Profile, foreign: &Profile) -> JoinResponse {
    if !own.runs_with_data() {
        JoinResponse::stopped()
    } else if is_meant_as_one_cluster(own, foreign) {
        JoinResponse::AlreadyMember
    } else {
        JoinResponse::WrongMember
    }
}

/// Tells an initial member older than version 0.4 whether it may take part although its directory is empty.
pub(super) fn respond_to_initial_member(
    own: &Profile,
    requester: MemberId,
    expected: (ClusterId, MemberId),
) -> JoinResponse {
    match bootstrap_response_from(own, requester, expected) {
        None => JoinResponse::WrongMember,
        Some(BootstrapResponse::MustRejoin) => JoinResponse::AlreadyMember,
        Some(BootstrapResponse::Position(position)) => {
            let addresses =
                own.members.iter().map(|(member, known)| (*member, known.addresses.clone())).collect();
            JoinResponse::NotSeen { position, addresses }
        }
        Some(_) if own.bootstrap.is_none() => JoinResponse::stopped(),
        Some(_) => JoinResponse::Refused("a membership change is in progress".to_owned()),
    }
}

/// Returns the addresses of the running members to a server that is looking for `cluster`. Responds with
/// `WrongMember` if this member is not an active part of that cluster.
pub(super) fn respond_to_find_members(own: &Profile, cluster: ClusterId) -> JoinResponse {
    if cluster != own.data.cluster || own.bootstrap.is_none() {
        return JoinResponse::WrongMember;
    }
    JoinResponse::Members(own.running_members())
}
