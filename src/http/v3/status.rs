//! The served methods of the services Maintenance and Cluster. Like `/v2/members`, those that read are open to all.

use super::Call;
use super::auth::Rights;
use super::header::{current_header, header};
use super::kv::latest;
use super::wire::messages::*;
use super::wire::{Code, Status};
use crate::base::model::ids::MemberId;
use crate::base::problem::ProblemKind::{DiskFull, OnlyDeletes, TreeFull};
use crate::http::v2::members::Membership;
use crate::store::Store;

/// Version of etcd that `Status` reports. Go's clients can refuse an older one.
const VERSION: &str = "3.6.0";

pub(super) async fn status(call: Call, _: Empty) -> Result<StatusResponse, Status> {
    let (context, store) = (&call.context, call.store());
    let (leader, applied) = (Membership::of(context).leader, store.position().0.get());
    let no_leader = leader.is_none().then(|| Status::NO_LEADER.message.into_owned());
    let no_space = no_space(&call).await.map(|alarm| format!("memberID:{} alarm:NOSPACE ", alarm.member_id));
    // etcdctl divides by the size.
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
        errors: no_leader.into_iter().chain(no_space).collect(),
        is_learner: learners(store).contains(&context.member_id()),
    })
}

pub(super) async fn alarm(call: Call, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    if request.action != AlarmAction::Get {
        let message = "an alarm begins and ends with its cause: see `spinney cluster-health`";
        return Err(Status::new(Code::Unimplemented, message));
    }
    let alarms = no_space(&call).await.filter(|_| request.alarm != AlarmType::Corrupt).into_iter().collect();
    Ok(AlarmResponse { header: current_header(&call.context), alarms })
}

/// Does nothing: snapshots free the space of the log.
pub(super) async fn defragment(call: Call, _: Empty) -> Result<HeaderResponse, Status> {
    Rights::of(&call).await?.check_all()?;
    Ok(HeaderResponse { header: current_header(&call.context) })
}

pub(super) async fn members(call: Call, request: MemberListRequest) -> Result<MemberListResponse, Status> {
    if request.linearizable {
        latest(&call).await?;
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

/// Returns the alarm of this member while its log or its tree is full, or its leader refuses data.
async fn no_space(call: &Call) -> Option<AlarmMember> {
    let (_, problems) = call.context.read_state(|store| store.engine().log_status()).await;
    let refuses = problems.iter().any(|problem| matches!(problem.kind, DiskFull | OnlyDeletes | TreeFull));
    let alarm = AlarmMember { member_id: call.context.member_id().get(), alarm: AlarmType::NoSpace };
    (refuses || call.store().why_full().is_some()).then_some(alarm)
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
