//! The service Lease. The tree keeps the leases; a member chooses their ids, and raises short TTLs.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};

use super::Call;
use super::auth::{Access, Caller, Rights};
use super::header::header;
use super::kv::{latest, submit, work};
use super::wire::messages::*;
use super::wire::{Requests, Responses, Status};
use crate::state::tree::v3::{self, Action, Reply};
use crate::store::v3::PendingV3;

/// Maximum TTL in seconds, as in etcd: about 285 years.
const TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// Number of election timeouts that each lease outlasts, like a lock of the library.
const ELECTIONS_MIN: u32 = 3;

/// Maximum number of unanswered renewals of a stream. A client sends those of all its leases at once, and one after the
/// other they could take longer than their TTL.
const RENEWALS_MAX: usize = 64;

pub(super) async fn grant(call: Call, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Status> {
    create(&call, &Rights::of(&call).await?, request).await
}

/// Grants a lease to a caller with these rights.
pub(super) async fn create(
    call: &Call,
    rights: &Rights,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    // A lease takes space, and is of no use without a key.
    rights.check_writer()?;
    if request.ttl > TTL_SECONDS_MAX {
        return Err(Status::LEASE_TTL_TOO_LARGE);
    }
    let ttl_min = (ELECTIONS_MIN * call.store().election_timeout()).as_secs_f64().ceil() as i64;
    let (id, ttl) = (if request.id == 0 { random_id() } else { request.id }, request.ttl.max(ttl_min).max(1));
    let reply = submit(call, rights, Action::Grant { id, ttl_s: ttl.unsigned_abs() }).await?;
    Ok(LeaseGrantResponse { header: header(&call.context, reply.revision), id, ttl })
}

pub(super) async fn revoke(call: Call, LeaseId { id }: LeaseId) -> Result<HeaderResponse, Status> {
    let rights = Rights::of(&call).await?;
    rights.check_writer()?;
    let reply = submit(&call, &rights, Action::Revoke { id, writable: rights.ranges(Access::Write) }).await?;
    Ok(HeaderResponse { header: header(&call.context, reply.revision) })
}

/// Renews leases until the client closes its side. Renewals that arrive together share a sync of the log.
pub(super) async fn keep_alive(
    call: Call,
    mut requests: Requests<LeaseId>,
    responses: Responses<LeaseKeepAliveResponse>,
) -> Result<(), Status> {
    let caller = Caller::of(&call.context, &call.parts).await?;
    let (mut renewals, mut is_open) = (VecDeque::new(), true);
    loop {
        let accepts = is_open && renewals.len() < RENEWALS_MAX;
        let oldest = renewals.front_mut().map(|(_, pending)| pending);
        tokio::select! {
            biased;
            Some(reply) = async { Some(oldest?.await) } => {
                let ((id, _), Reply { revision, ttl_s, .. }) = (renewals.pop_front().expect("it was polled"), reply??);
                let header = header(&call.context, revision);
                responses.send(&LeaseKeepAliveResponse { header, id, ttl: ttl_s.cast_signed() }).await;
            }
            request = requests.next(), if accepts => match request? {
                Some(LeaseId { id }) => renewals.push_back((id, renew(&call, &caller, id)?)),
                None => is_open = false,
            },
            else => return Ok(()),
        }
    }
}

fn renew(call: &Call, caller: &Caller, id: v3::LeaseId) -> Result<PendingV3, Status> {
    let rights = caller.rights(&call.context)?;
    rights.check_writer()?;
    rights.check_keys(Access::Write, || call.store().v3_lease_keys(id))?;
    Ok(call.store().submit_v3(Action::Renew { id }, None))
}

pub(super) async fn time_to_live(
    call: Call,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let (rights, id) = (Rights::of(&call).await?, request.id);
    rights.check_user()?;
    let root = latest(&call).await?;
    let header = header(&call.context, v3::revision(&root));
    let Some(lease) = v3::lease(&root, id) else {
        return Ok(LeaseTimeToLiveResponse { header, id, ttl: -1, ..LeaseTimeToLiveResponse::default() });
    };
    let keys = if request.keys { call.store().v3_lease_keys(id) } else { Vec::new() };
    rights.check_keys(Access::Read, || keys.clone())?;
    call.reserve_response(keys.iter().map(Vec::len).sum()).await?;
    // The whole TTL is never left: in etcd, some nanoseconds have passed.
    let ttl =
        lease.deadline.since(call.store().now()).as_secs().min(lease.ttl_s.saturating_sub(1)).cast_signed();
    let keys = keys.into_iter().map(Into::into).collect();
    Ok(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl: lease.ttl_s.cast_signed(), keys })
}

/// Lists the leases in the order in which they end, as etcd does.
pub(super) async fn list(call: Call, _: Empty) -> Result<LeaseLeasesResponse, Status> {
    Rights::of(&call).await?.check_user()?;
    let root = latest(&call).await?;
    let header = header(&call.context, v3::revision(&root));
    let leases = work(&call, true, move |_| {
        let mut leases: Vec<_> = v3::leases(&root).collect();
        leases.sort_by_key(|lease| lease.deadline);
        Ok(leases.iter().map(|lease| LeaseId { id: lease.id }).collect())
    });
    Ok(LeaseLeasesResponse { header, leases: leases.await? })
}

/// Returns a positive id. 63 random bits need no agreement between members.
fn random_id() -> v3::LeaseId {
    (RandomState::new().hash_one(()) >> 1).cast_signed().max(1)
}
