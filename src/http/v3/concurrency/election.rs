//! The service Election. Its errors have the texts and the code of etcd's.

use std::sync::Arc;

use bytes::Bytes;

use super::queue::{self, Contender};
use crate::http::transport::memory::SMALL_BYTES_MAX;
use crate::http::v3::auth::{Access, Caller, Rights};
use crate::http::v3::header::header;
use crate::http::v3::wire::messages::*;
use crate::http::v3::wire::{Code, Requests, Responses, Status};
use crate::http::v3::{Call, kv};
use crate::state::replica::HistoryError;

pub(in crate::http::v3) async fn campaign(
    call: Call,
    request: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let (rights, CampaignRequest { name, lease, value }) = (Arc::new(Rights::of(&call).await?), request);
    let mut contender = Contender::join(&call, &rights, name.clone(), lease, value.clone()).await?;
    let own = &contender.own;
    let leader = LeaderKey { name, key: own.key.clone(), rev: own.create_revision, lease: own.lease };
    if own.value != value {
        set_value(&call, &rights, &leader, value).await?;
    }
    contender.wait(&call, &rights).await?;
    Ok(CampaignResponse { header: contender.header.clone(), leader })
}

pub(in crate::http::v3) async fn proclaim(
    call: Call,
    request: ProclaimRequest,
) -> Result<HeaderResponse, Status> {
    let leader = required(request.leader)?;
    set_value(&call, &Rights::of(&call).await?, &leader, request.value).await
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
    let mut response = kv::txn(call, kv::only(queue::first(&request.name))).await?;
    let kv =
        queue::pop_key(&mut response).ok_or_else(|| Status::new(Code::Unknown, "election: no leader"))?;
    Ok(LeaderResponse { header: response.header, kv })
}

/// Sends the leader, and then each of its values and each successor. Leaders that come and go while the client reads
/// nothing can be missing.
pub(in crate::http::v3) async fn observe(
    call: Call,
    mut requests: Requests<LeaderRequest>,
    responses: Responses<LeaderResponse>,
) -> Result<(), Status> {
    let caller = Caller::of(&call.context, &call.parts).await?;
    let name = requests.next().await?.unwrap_or_default().name;
    // The stream keeps the name, in memory that is not reserved.
    if name.len() > SMALL_BYTES_MAX {
        return Err(Status::REQUEST_TOO_LARGE);
    }
    let range = queue::range_of(&name);
    loop {
        let mut response =
            queue::run(&call, &caller.rights(&call.context)?, kv::only(queue::first(&name))).await?;
        let mut cursor = call.store().cursor(range.clone(), response.header.revision + 1);
        let mut leader = None;
        if let Some(kv) = queue::pop_key(&mut response) {
            leader = Some(kv.key.clone());
            responses.send(&LeaderResponse { header: response.header, kv }).await;
        }
        'term: loop {
            let events = match cursor.next().await {
                Err(HistoryError::Compacted { .. }) => break,
                events => events?,
            };
            caller.rights(&call.context)?.check(Access::Read, &range)?;
            for (revision, event) in events {
                // In an empty queue, the first key that appears leads.
                if *leader.get_or_insert_with(|| event.key().into_owned().into()) == *event.key() {
                    let Some(file) = &event.file else { break 'term };
                    let header = header(&call.context, revision);
                    responses.send(&LeaderResponse { header, kv: kv::key_value(file) }).await;
                }
            }
        }
    }
}

async fn set_value(
    call: &Call,
    rights: &Rights,
    leader: &LeaderKey,
    value: Bytes,
) -> Result<HeaderResponse, Status> {
    // Without a lease in the request, the key keeps its own: it must not become permanent.
    let (key, lease) = (leader.key.clone(), leader.lease);
    let put =
        RequestOp::Put(PutRequest { key, value, lease, ignore_lease: lease == 0, ..PutRequest::default() });
    let response = kv::run(call, rights, queue::if_created(&leader.key, leader.rev, vec![put])).await?;
    if !response.succeeded {
        return Err(Status::new(Code::Unknown, "election: not leader"));
    }
    Ok(HeaderResponse { header: response.header })
}

fn required(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    leader.ok_or_else(|| Status::new(Code::Unknown, "\"leader\" field must be provided"))
}
