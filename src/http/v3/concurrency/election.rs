//! etcd's `Election` service, with which clients elect a leader among themselves. This is unrelated to Raft's
//! elections. Errors use the same messages and status code as in etcd.

use bytes::Bytes;

use super::queue::{self, Contender};
use crate::http::auth::{Access, EffectivePermissions};
use crate::http::transport::memory::SMALL_BYTES_MAX;
use crate::http::v3::header::header;
use crate::http::v3::wire::messages::*;
use crate::http::v3::wire::{Code, Requests, Responses, Status};
use crate::http::v3::{Call, kv};
use crate::state::replica::HistoryError;

/// Enters the election `request.name`, and waits until the caller is its leader.
pub(in crate::http::v3) async fn campaign(
    call: Call,
    request: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let mut permissions = call.local_permissions().await?;
    let CampaignRequest { name, lease, value } = request;
    let mut contender = Contender::join(&call, &mut permissions, name.clone(), lease, value.clone()).await?;
    let own = &contender.own;
    let leader = LeaderKey { name, key: own.key.clone(), rev: own.create_revision, lease: own.lease };

    // If this lease was already a candidate, its key still holds the value from the earlier campaign.
    if own.value != value {
        set_value(&call, &mut permissions, &leader, value).await?;
    }
    contender.wait(&call, &mut permissions).await?;
    Ok(CampaignResponse { header: contender.header.clone(), leader })
}

pub(in crate::http::v3) async fn proclaim(
    call: Call,
    request: ProclaimRequest,
) -> Result<HeaderResponse, Status> {
    let leader = required(request.leader)?;
    set_value(&call, &mut call.local_permissions().await?, &leader, request.value).await
}

pub(in crate::http::v3) async fn resign(
    call: Call,
    request: ResignRequest,
) -> Result<HeaderResponse, Status> {
    let LeaderKey { key, rev, .. } = required(request.leader)?;
    let delete =
        RequestOp::DeleteRange(DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() });
    Ok(HeaderResponse { header: kv::txn(call, queue::if_created(&key, rev, vec![delete])).await?.header })
}

pub(in crate::http::v3) async fn leader(
    call: Call,
    request: LeaderRequest,
) -> Result<LeaderResponse, Status> {
    let mut response = kv::txn(call, kv::single_op_txn(queue::first(&request.name))).await?;
    let kv =
        queue::pop_key(&mut response).ok_or_else(|| Status::new(Code::Unknown, "election: no leader"))?;
    Ok(LeaderResponse { header: response.header, kv })
}

/// Streams the current leader of an election, followed by every change of its value and every new leader. A
/// leader that comes and goes while the client is not reading may be skipped.
pub(in crate::http::v3) async fn observe(
    call: Call,
    mut requests: Requests<LeaderRequest>,
    responses: Responses<LeaderResponse>,
) -> Result<(), Status> {
    let mut permissions = call.local_permissions().await?;
    let name = requests.next().await?.unwrap_or_default().name;
    // Limit the length of the name, because the stream keeps it indefinitely without reserving memory for it.
    if name.len() > SMALL_BYTES_MAX {
        return Err(Status::REQUEST_TOO_LARGE);
    }

    let range = queue::range_of(&name);
    loop {
        // Look up the current leader, and watch the candidates from that revision on.
        let mut response =
            queue::run(&call, &mut permissions, kv::single_op_txn(queue::first(&name))).await?;
        let mut cursor = call.store().cursor(range.clone(), response.header.revision + 1);
        let mut leader = None;
        if let Some(kv) = queue::pop_key(&mut response) {
            leader = Some(kv.key.clone());
            responses.send(&LeaderResponse { header: response.header, kv }).await;
        }

        // Follow this leader until its key is deleted or events were missed. Then look up the leader again.
        'term: loop {
            let events = match cursor.next().await {
                Err(HistoryError::Compacted { .. }) => break,
                events => events?,
            };
            call.requester().renew(&mut permissions).await;
            permissions.check_range(Access::Read, &range)?;
            for (revision, event) in events.events() {
                // If there were no candidates, the first key to be created becomes the leader.
                let leader_key = leader.get_or_insert_with(|| event.key().into_owned().into());
                if *leader_key == *event.key() {
                    let Some(file) = &event.file else { break 'term };
                    let header = header(&call.context, revision);
                    responses.send(&LeaderResponse { header, kv: kv::key_value(file) }).await;
                }
            }
        }
    }
}

/// Updates the value of a candidate's key. Fails if the key has been deleted or recreated since `leader.rev`.
async fn set_value(
    call: &Call,
    permissions: &mut EffectivePermissions,
    leader: &LeaderKey,
    value: Bytes,
) -> Result<HeaderResponse, Status> {
    // If the request names no lease, keep the key's current lease. Otherwise the key would never expire.
    let key = leader.key.clone();
    let lease = leader.lease;
    let put =
        RequestOp::Put(PutRequest { key, value, lease, ignore_lease: lease == 0, ..PutRequest::default() });
    let response = kv::run(call, permissions, queue::if_created(&leader.key, leader.rev, vec![put])).await?;
    if !response.succeeded {
        return Err(Status::new(Code::Unknown, "election: not leader"));
    }
    Ok(HeaderResponse { header: response.header })
}

fn required(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    leader.ok_or_else(|| Status::new(Code::Unknown, "\"leader\" field must be provided"))
}
