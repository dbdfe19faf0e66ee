//! etcd's `Cluster` service, which lists and changes the members, and the method `MoveLeader`, which
//! transfers leadership. The handlers share their implementation and their permissions with `/v2/members`.
//!
//! Every new member of a Spinney cluster starts as a learner. It is promoted automatically once it has
//! caught up, unless `MemberAdd` had the flag `isLearner`.

use super::Call;
use super::kv::latest_root;
use super::wire::messages::*;
use super::wire::{Code, Status};
use crate::base::model::ids::MemberId;
use crate::compat::peer_urls::peer_urls;
use crate::consensus::raft::LeaderError;
use crate::error::Error;
use crate::http::v2::members::{self, MemberChange, MemberEntry, MembersAndLeader};

/// Lists the members. Like `/v2/members`, this requires no credentials.
pub(super) async fn list(call: Call, request: MemberListRequest) -> Result<MemberListResponse, Status> {
    if request.linearizable {
        latest_root(&call).await?;
    }
    Ok(member_list(&call))
}

pub(super) async fn add(call: Call, request: MemberAddRequest) -> Result<MemberAddResponse, Status> {
    call.catch_up_as_root().await?;
    let peer_urls = peer_urls(request.peer_urls).or(Err(Status::MEMBER_BAD_URLS))?;
    let added =
        apply_change(&call, MemberChange::Add { peer_urls, stays_learner: request.is_learner }).await?;

    // The new member is missing from the list only if another client has already removed it again.
    let MemberListResponse { header, members } = member_list(&call);
    let member = members.iter().find(|member| added == Some(MemberId::new(member.id)));
    let member = member.cloned().ok_or(Status::MEMBER_NOT_FOUND)?;
    Ok(MemberAddResponse { header, member, members })
}

pub(super) async fn promote(call: Call, request: MemberIdRequest) -> Result<MemberListResponse, Status> {
    call.catch_up_as_root().await?;
    let member = existing_member(&call, request.id)?;
    apply_change(&call, MemberChange::Promote(member)).await?;
    Ok(member_list(&call))
}

pub(super) async fn update(call: Call, request: MemberUpdateRequest) -> Result<MemberListResponse, Status> {
    call.catch_up_as_root().await?;
    let peer_urls = peer_urls(request.peer_urls).or(Err(Status::MEMBER_BAD_URLS))?;
    let member = existing_member(&call, request.id)?;
    apply_change(&call, MemberChange::Update { member, peer_urls }).await?;
    Ok(member_list(&call))
}

pub(super) async fn remove(call: Call, request: MemberIdRequest) -> Result<MemberListResponse, Status> {
    call.catch_up_as_root().await?;
    let member = existing_member(&call, request.id)?;
    apply_change(&call, MemberChange::Remove(member)).await?;

    // A member that has removed itself may stop before it receives the new membership.
    let mut response = member_list(&call);
    response.members.retain(|member| member.id != request.id);
    Ok(response)
}

/// Transfers leadership. Unlike in etcd, any member accepts this call, and forwards it to the leader.
pub(super) async fn move_leader(call: Call, request: MoveLeaderRequest) -> Result<HeaderResponse, Status> {
    call.catch_up_as_root().await?;
    let successor = existing_member(&call, request.target_id).or(Err(Status::BAD_LEADER_TRANSFEREE))?;
    if MembersAndLeader::of(&call.context).leader != Some(successor) {
        apply_change(&call, MemberChange::Transfer(Some(successor))).await?;
    }
    Ok(HeaderResponse { header: call.current_header() })
}

fn member_list(call: &Call) -> MemberListResponse {
    let to_message = |member: MemberEntry| Member {
        id: member.id.get(),
        name: member.name,
        peer_urls: member.peer_urls,
        client_urls: member.client_urls,
        is_learner: !member.is_voter,
    };
    let members = MembersAndLeader::of(&call.context).members.into_iter().map(to_message).collect();
    // As in etcd, this header has no revision.
    MemberListResponse { header: call.header(0), members }
}

/// Converts the `id` in a request, or fails if the cluster has no such member.
fn existing_member(call: &Call, id: u64) -> Result<MemberId, Status> {
    let member = MemberId::new(id);
    if members::is_member(&call.context, member) { Ok(member) } else { Err(Status::MEMBER_NOT_FOUND) }
}

/// Applies `change`, and waits until it is complete. Returns the id of the new member, if one was added.
async fn apply_change(call: &Call, change: MemberChange) -> Result<Option<MemberId>, Status> {
    let outcome = members::change_members(&call.context, change.clone()).await;
    match outcome.map_err(|spawn_error| Status::new(Code::Unavailable, spawn_error))? {
        Ok(added) => Ok(added),
        Err(Error::Denied { reason }) => denial_as_in_etcd(&change, reason).map(|()| None),
        Err(Error::Alone) => Err(Status::new(Code::FailedPrecondition, members::not_a_cluster())),
        Err(error) => Err(error.into()),
    }
}

/// Translates the leader's `reason` for denying `change` into etcd's error. Returns `Ok` if the reason is
/// that the cluster is already in the requested state.
fn denial_as_in_etcd(change: &MemberChange, reason: LeaderError) -> Result<(), Status> {
    match (reason, change) {
        (LeaderError::Exists, MemberChange::Promote(_)) => Ok(()),
        (LeaderError::Exists, _) => Err(Status::PEER_URL_EXIST),
        // A removal counts as pointless if it would leave no voter.
        (LeaderError::Pointless, MemberChange::Remove(_)) | (LeaderError::WouldLoseQuorum, _) => {
            Err(Status::MEMBER_NOT_ENOUGH_STARTED)
        }
        (LeaderError::Pointless, _) => Ok(()),
        (LeaderError::NoSuchMember | LeaderError::NotCaughtUp, MemberChange::Transfer(_)) => {
            Err(Status::BAD_LEADER_TRANSFEREE)
        }
        (LeaderError::NoSuchMember, _) => Err(Status::MEMBER_NOT_FOUND),
        (LeaderError::NotCaughtUp, _) => Err(Status::LEARNER_NOT_READY),
        (LeaderError::NoLeader, _) => Err(Status::NO_LEADER),
        (LeaderError::Unanswered, _) => Err(Status::TIMEOUT),
        (LeaderError::NotNow | LeaderError::Outdated, _) => Err(Status::new(Code::Unavailable, reason)),
    }
}
