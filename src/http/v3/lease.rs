//! etcd's `Lease` service. A lease deletes the keys attached to it unless it is renewed within its TTL.
//!
//! Leases are stored in the tree. The member that receives a grant request chooses the id if the client has
//! not, and raises a TTL that is too short.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use super::Call;
use super::kv::{conditional_command, latest_root, run_or_offload, submit};
use super::wire::messages::*;
use super::wire::{Requests, Responses, Status};
use crate::http::auth::{Access, EffectivePermissions, Registry};
use crate::state::tree::v3::{self, Action, CommandOutput};
use crate::store::v3::PendingV3;

/// Maximum TTL in seconds, as in etcd: about 285 years.
const TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// etcd's minimum TTL with its default timeouts.
const TTL_MIN_OF_ETCD: Duration = Duration::from_secs(2);

/// Maximum number of lease renewals in flight on one stream. Renewals run concurrently because a client
/// renews all its leases at once, and processing them one by one could take longer than their TTL. Each
/// fsync serves up to this many, so a disk that needs 10 ms for one still renews 25,000 leases a second.
const RENEWALS_MAX: usize = 256;

pub(super) async fn grant(call: Call, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Status> {
    create(&call, &mut call.local_permissions().await?, request).await
}

/// Grants a lease to a caller with these permissions.
pub(super) async fn create(
    call: &Call,
    permissions: &mut EffectivePermissions,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    let ttl_min = shortest_ttl(call.store().election_timeout()).as_secs_f64().ceil() as i64;
    let id = if request.id == 0 { random_id() } else { request.id };
    let ttl = request.ttl.max(ttl_min).max(1);
    let output = submit(call, permissions, |permissions| {
        // Only clients that may write can create a lease, because it takes space and is useless without a
        // key.
        permissions.check_writer()?;
        if ttl > TTL_SECONDS_MAX {
            return Err(Status::LEASE_TTL_TOO_LARGE);
        }
        Ok(Action::Grant { id, ttl_s: ttl.unsigned_abs() })
    })
    .await?;
    Ok(LeaseGrantResponse { header: call.header(output.revision), id, ttl })
}

/// Returns the minimum TTL, with which a lease survives a leader change. `longest_election` is twice the flag
/// `--election-timeout`, so the minimum is three times that flag.
fn shortest_ttl(longest_election: Duration) -> Duration {
    // A short election timeout leaves a client little time to reconnect, so the minimum is raised towards
    // etcd's, by up to a factor of two.
    TTL_MIN_OF_ETCD.clamp(longest_election * 3 / 2, longest_election * 3)
}

pub(super) async fn revoke(call: Call, LeaseId { id }: LeaseId) -> Result<HeaderResponse, Status> {
    let mut permissions = call.local_permissions().await?;
    let output = submit(&call, &mut permissions, |permissions| {
        permissions.check_writer()?;
        Ok(Action::Revoke { id, writable: permissions.ranges(Access::Write) })
    })
    .await?;
    Ok(HeaderResponse { header: call.header(output.revision) })
}

/// Renews leases until the client closes its side of the stream. Renewals that arrive together are written
/// with a single fsync.
pub(super) async fn keep_alive(
    call: Call,
    mut requests: Requests<LeaseId>,
    responses: Responses<LeaseKeepAliveResponse>,
) -> Result<(), Status> {
    let mut permissions = call.local_permissions().await?;
    let mut renewals = VecDeque::new();
    let mut is_open = true;
    loop {
        let accepts = is_open && renewals.len() < RENEWALS_MAX;
        let oldest = renewals.front_mut().map(|(_, pending)| pending);

        // Respond to renewals in arrival order, and accept new ones in the meantime.
        tokio::select! {
            biased;
            Some(output) = async { Some(oldest?.await) } => {
                let (id, _) = renewals.pop_front().expect("it was polled");
                let CommandOutput { revision, ttl_s, .. } = match output? {
                    // Users or roles have changed since the renewal was checked.
                    Err(v3::Error::Stale) => {
                        call.requester().renew(&mut permissions).await;
                        submit(&call, &mut permissions, |permissions| authorize_renewal(&call, permissions, id)).await?
                    }
                    output => output?,
                };
                let header = call.header(revision);
                responses.send(&LeaseKeepAliveResponse { header, id, ttl: ttl_s.cast_signed() }).await;
            }
            request = requests.next(), if accepts => match request? {
                Some(LeaseId { id }) => renewals.push_back((id, start_renewal(&call, &mut permissions, id).await?)),
                None => is_open = false,
            },
            else => return Ok(()),
        }
    }
}

/// Checks the permissions for a renewal and submits it, without waiting until it is applied.
async fn start_renewal(
    call: &Call,
    permissions: &mut EffectivePermissions,
    id: v3::LeaseId,
) -> Result<PendingV3, Status> {
    call.requester().renew(permissions).await;
    let action =
        call.requester().admit(permissions, |permissions| authorize_renewal(call, permissions, id)).await?;
    Ok(call.store().submit_v3_command(conditional_command(call, permissions, action)))
}

fn authorize_renewal(
    call: &Call,
    permissions: &EffectivePermissions,
    id: v3::LeaseId,
) -> Result<Action, Status> {
    permissions.check_writer()?;
    permissions.check_keys(Access::Write, || call.store().v3_lease_keys(id))?;
    Ok(Action::Renew { id })
}

pub(super) async fn time_to_live(
    call: Call,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let root = latest_root(&call).await?;
    let mut permissions = call.requester().permissions_in(Registry::in_view(&root)).await;
    permissions.check_user()?;

    let id = request.id;
    let header = call.header(v3::revision(&root));
    let Some(lease) = v3::lease(&root, id) else {
        return Ok(LeaseTimeToLiveResponse { header, id, ttl: -1, ..LeaseTimeToLiveResponse::default() });
    };

    let keys = if request.keys { call.store().v3_lease_keys(id) } else { Vec::new() };
    // The keys come from the current tree, which may be newer than the view.
    call.requester().renew(&mut permissions).await;
    permissions.check_keys(Access::Read, || keys.clone())?;
    call.reserve_response(keys.iter().map(Vec::len).sum()).await?;

    // Never report the full TTL as remaining. etcd does not either, because it rounds down and at least a few
    // nanoseconds have always passed.
    let seconds_left = lease.deadline.since(call.store().now()).as_secs();
    let ttl = seconds_left.min(lease.ttl_s.saturating_sub(1)).cast_signed();
    let keys = keys.into_iter().map(Into::into).collect();
    Ok(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl: lease.ttl_s.cast_signed(), keys })
}

/// Lists the leases in the order in which they expire, as etcd does.
pub(super) async fn list(call: Call, _: Empty) -> Result<LeaseLeasesResponse, Status> {
    let root = latest_root(&call).await?;
    call.requester().permissions_in(Registry::in_view(&root)).await.check_user()?;
    let header = call.header(v3::revision(&root));
    let leases = run_or_offload(&call, true, move |_| {
        let mut leases: Vec<_> = v3::leases(&root).collect();
        leases.sort_by_key(|lease| lease.deadline);
        Ok(leases.iter().map(|lease| LeaseId { id: lease.id }).collect())
    });
    Ok(LeaseLeasesResponse { header, leases: leases.await? })
}

/// Returns a random positive lease id. With 63 random bits, collisions are so unlikely that members do not
/// have to coordinate.
fn random_id() -> v3::LeaseId {
    (RandomState::new().hash_one(()) >> 1).cast_signed().max(1)
}
