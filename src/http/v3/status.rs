//! The supported methods of etcd's `Maintenance` and `Cluster` services. Like `/v2/members`, the read-only
//! methods require no credentials.

use super::Call;
use super::header::{current_header, header};
use super::kv::latest_root;
use super::wire::messages::*;
use super::wire::{Code, Status};
use crate::base::model::ids::MemberId;
use crate::base::problem::ProblemKind::{DiskFull, OnlyDeletes, TreeFull};
use crate::http::v2::members::Membership;
use crate::store::Store;

/// The etcd version that the `Status` method reports. Go clients can reject a server that reports an older
/// one.
const VERSION: &str = "3.6.0";

pub(super) async fn status(call: Call, _: Empty) -> Result<StatusResponse, Status> {
    let context = &call.context;
    let store = call.store();
    let leader = Membership::of(context).leader;
    let applied = store.position().0.get();

    let mut errors = Vec::new();
    if leader.is_none() {
        errors.push(Status::NO_LEADER.message.into_owned());
    }
    if let Some(alarm) = no_space_alarm(&call).await {
        errors.push(format!("memberID:{} alarm:NOSPACE ", alarm.member_id));
    }

    // Report a size of at least 1, because etcdctl divides by it.
    let db_size = i64::try_from(context.status().await.tree_bytes).unwrap_or(i64::MAX).max(1);
    Ok(StatusResponse {
        header: current_header(context),
        version: VERSION.to_owned(),
        db_size,
        db_size_in_use: db_size,
        leader: leader.map_or(0, MemberId::get),
        raft_index: applied,
        raft_applied_index: applied,
        raft_term: store.term().get(),
        errors,
        is_learner: learners(store).contains(&context.member_id()),
    })
}

pub(super) async fn alarm(call: Call, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    if request.action != AlarmAction::Get {
        let message = "an alarm begins and ends with its cause: see `spinney cluster-health`";
        return Err(Status::new(Code::Unimplemented, message));
    }

    let mut alarms = Vec::new();
    if let Some(alarm) = no_space_alarm(&call).await
        && request.alarm != AlarmType::Corrupt
    {
        alarms.push(alarm);
    }
    Ok(AlarmResponse { header: current_header(&call.context), alarms })
}

/// Succeeds without doing anything. Spinney needs no defragmentation, because snapshots free the log's space.
pub(super) async fn defragment(call: Call, _: Empty) -> Result<HeaderResponse, Status> {
    call.requester().latest_rights().await?.check_write_all()?;
    Ok(HeaderResponse { header: current_header(&call.context) })
}

pub(super) async fn members(call: Call, request: MemberListRequest) -> Result<MemberListResponse, Status> {
    if request.linearizable {
        latest_root(&call).await?;
    }
    let learners = learners(call.store());
    let members = Membership::of(&call.context).members.into_iter().map(|member| Member {
        id: member.id.get(),
        name: member.name,
        peer_urls: member.peer_urls,
        client_urls: member.client_urls,
        is_learner: learners.contains(&member.id),
    });
    // As in etcd, this header has no revision.
    Ok(MemberListResponse { header: header(&call.context, 0), members: members.collect() })
}

/// Returns a `NOSPACE` alarm if this member's disk or tree is full, or if its leader accepts only deletions.
async fn no_space_alarm(call: &Call) -> Option<AlarmMember> {
    let (_, problems) = call.context.read_state(|store| store.engine().log_status()).await;
    let refuses = problems.iter().any(|problem| matches!(problem.kind, DiskFull | OnlyDeletes | TreeFull));
    let alarm = AlarmMember { member_id: call.context.member_id().get(), alarm: AlarmType::NoSpace };
    if refuses || call.store().why_full().is_some() { Some(alarm) } else { None }
}

#[cfg(feature = "cluster")]
fn learners(store: &Store) -> Vec<MemberId> {
    let members = store.cluster().map(|cluster| cluster.members_for_clients()).unwrap_or_default();
    members.iter().filter(|member| !member.is_voter).map(|member| member.id).collect()
}

#[cfg(not(feature = "cluster"))]
fn learners(_: &Store) -> Vec<MemberId> {
    Vec::new()
}
