//! Reports the status and the alarms of this member. Like `/health`, reading them requires no credentials.

use super::{ETCD_VERSION, require_root};
use crate::base::model::ids::MemberId;
use crate::base::problem::ProblemKind::{DiskFull, OnlyDeletes, TreeFull};
use crate::http::v2::members::MembersAndLeader;
use crate::http::v3::Call;
use crate::http::v3::header::current_header;
use crate::http::v3::wire::messages::*;
use crate::http::v3::wire::{Code, Status};

pub(in crate::http::v3) async fn status(call: Call, _: Empty) -> Result<StatusResponse, Status> {
    let context = &call.context;
    let store = call.store();
    let membership = MembersAndLeader::of(context);
    let leader = membership.leader;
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
        version: ETCD_VERSION.to_owned(),
        db_size,
        db_size_in_use: db_size,
        db_size_quota: i64::try_from(store.engine().config().tree_bytes).unwrap_or(i64::MAX),
        storage_version: ETCD_VERSION.to_owned(),
        leader: leader.map_or(0, MemberId::get),
        raft_index: applied,
        raft_applied_index: applied,
        raft_term: store.term().get(),
        errors,
        is_learner: membership.member(context.member_id()).is_some_and(|member| !member.is_voter),
    })
}

pub(in crate::http::v3) async fn alarm(call: Call, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let mut alarms = Vec::new();
    match request.action {
        AlarmAction::Get if request.alarm == AlarmType::Corrupt => {}
        AlarmAction::Get => alarms.extend(no_space_alarm(&call).await),
        // etcd's procedure for a full database frees space, and then disarms the alarm. Here, the alarm
        // clears by itself once there is space, so the call succeeds, and reports that it has disarmed
        // nothing.
        AlarmAction::Deactivate => require_root(&call).await?,
        AlarmAction::Activate => {
            let message = "alarms are raised and cleared automatically: see `spinney cluster-health`";
            return Err(Status::new(Code::Unimplemented, message));
        }
    }
    Ok(AlarmResponse { header: current_header(&call.context), alarms })
}

/// Succeeds without doing anything. Spinney needs no defragmentation, because snapshots free the log's space.
pub(in crate::http::v3) async fn defragment(call: Call, _: Empty) -> Result<HeaderResponse, Status> {
    call.requester().latest_permissions().await?.check_write_all()?;
    Ok(HeaderResponse { header: current_header(&call.context) })
}

/// Returns a `NOSPACE` alarm if this member's disk or tree is full, or if its leader accepts only deletions.
async fn no_space_alarm(call: &Call) -> Option<AlarmMember> {
    let problems = call.context.read_state(|store| store.engine().problems()).await;
    let refuses = problems.iter().any(|problem| matches!(problem.kind, DiskFull | OnlyDeletes | TreeFull));
    let alarm = AlarmMember { member_id: call.context.member_id().get(), alarm: AlarmType::NoSpace };
    if refuses || call.store().why_full().is_some() { Some(alarm) } else { None }
}
