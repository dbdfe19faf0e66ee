//! etcd's `Lock` and `Election` services. In an election, clients elect a leader among themselves, which is
//! unrelated to Raft's elections. Errors use the same messages and status codes as in etcd.
//!
//! A client that wants a lock or the leadership is a *contender*. It creates a key under the lock's name,
//! attached to its lease, and the oldest key wins. The keys are the same as in etcd's Go package
//! `concurrency`, so users of that package and of these services can compete for the same name. Start reading
//! at [`Contender`].
//!
//! ```text
//!   NAME/LEASE   create revision 7    holds the lock, or leads
//!   NAME/LEASE   create revision 9    watches the key with 7
//!   NAME/LEASE   create revision 12   watches the key with 9
//! ```
//!
//! Each step is an ordinary KV transaction that runs with the caller's permissions. The caller must therefore
//! be allowed to write its own key, and to read the prefix `NAME/`.

use bytes::Bytes;

use super::wire::messages::*;
use super::wire::{Code, Requests, Responses, Status};
use super::{Call, kv, lease};
use crate::base::model::edit::Author;
use crate::http::auth::{Access, EffectivePermissions};
use crate::http::transport::memory::SMALL_BYTES_MAX;
use crate::state::replica::HistoryError;
use crate::state::tree::v3::{self, Action, KeyRange, Op, Relation, Revision, Target, Txn};
use crate::store::Store;

/// Waits until the caller's key is first in the queue for `request.name`.
pub(super) async fn lock(call: Call, request: LockRequest) -> Result<LockResponse, Status> {
    let mut permissions = call.local_permissions().await?;
    let mut contender =
        Contender::join(&call, &mut permissions, request.name, request.lease, Bytes::new()).await?;
    let header = contender.wait(&call, &mut permissions).await?;
    Ok(LockResponse { header, key: contender.own.key.clone() })
}

/// Releases a lock by deleting its holder's key.
pub(super) async fn unlock(call: Call, request: UnlockRequest) -> Result<HeaderResponse, Status> {
    let request = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    Ok(HeaderResponse { header: kv::delete_range(call, request).await?.header })
}

/// Enters the election `request.name`, and waits until the caller is its leader.
pub(super) async fn campaign(call: Call, request: CampaignRequest) -> Result<CampaignResponse, Status> {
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

pub(super) async fn proclaim(call: Call, request: ProclaimRequest) -> Result<HeaderResponse, Status> {
    let leader = required(request.leader)?;
    set_value(&call, &mut call.local_permissions().await?, &leader, request.value).await
}

pub(super) async fn resign(call: Call, request: ResignRequest) -> Result<HeaderResponse, Status> {
    let LeaderKey { key, rev, .. } = required(request.leader)?;
    let delete =
        RequestOp::DeleteRange(DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() });
    Ok(HeaderResponse { header: kv::txn(call, if_created(&key, rev, vec![delete])).await?.header })
}

pub(super) async fn leader(call: Call, request: LeaderRequest) -> Result<LeaderResponse, Status> {
    let mut response = kv::txn(call, kv::single_op_txn(read_first(&request.name))).await?;
    let kv = pop_key(&mut response).ok_or_else(|| Status::new(Code::Unknown, "election: no leader"))?;
    Ok(LeaderResponse { header: response.header, kv })
}

/// Streams the current leader of an election, followed by every change of its value and every new leader. A
/// leader that comes and goes while the client is not reading may be skipped.
pub(super) async fn observe(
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

    let range = range_of(&name);
    loop {
        // Look up the current leader, and watch the candidates from that revision on.
        let mut response = run_step(&call, &mut permissions, kv::single_op_txn(read_first(&name))).await?;
        let mut cursor = call.store().cursor(range.clone(), response.header.revision + 1);
        let mut leader = None;
        if let Some(kv) = pop_key(&mut response) {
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
                    let header = call.header(revision);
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
    let response = kv::run(call, permissions, if_created(&leader.key, leader.rev, vec![put])).await?;
    if !response.succeeded {
        return Err(Status::new(Code::Unknown, "election: not leader"));
    }
    Ok(HeaderResponse { header: response.header })
}

fn required(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    leader.ok_or_else(|| Status::new(Code::Unknown, "\"leader\" field must be provided"))
}

/// If a lock or campaign request names no lease, one is created with this TTL, as in etcd.
const DEFAULT_TTL_SECONDS: i64 = 60;

/// A client's position in the queue for a lock or an election, represented by a key. Dropping the contender
/// deletes the key, unless the key has reached the front of the queue by then.
struct Contender {
    /// This contender's key, with its value and lease at the time of joining the queue.
    own: KeyValue,
    /// The response header of the transaction with which this contender joined the queue.
    header: ResponseHeader,
    name: Bytes,
    /// The store and the author that `drop` needs to delete the key. `None` once the key is first in the
    /// queue.
    waiting: Option<(Store, Option<Author>)>,
}

impl Contender {
    /// Joins the queue for `name` by creating the key `name/lease`. If that key already exists, it keeps its
    /// position and its value. If `lease` is 0, a new lease is granted first.
    async fn join(
        call: &Call,
        permissions: &mut EffectivePermissions,
        name: Bytes,
        mut lease: v3::LeaseId,
        value: Bytes,
    ) -> Result<Self, Status> {
        if lease == 0 {
            let may_read = |permissions: &EffectivePermissions| {
                permissions.check_range(Access::Read, &range_of(&name)).map_err(Status::from)
            };
            call.requester().admit(permissions, may_read).await?;
            lease = lease::create(call, permissions, LeaseGrantRequest { ttl: DEFAULT_TTL_SECONDS, id: 0 })
                .await?
                .id;
        }

        // Create the key if it is missing. In either case, read it back along with the first key in the
        // queue.
        let id = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        let key = Bytes::from([&*name, id.as_bytes()].concat());
        let reads = [
            RequestOp::Range(RangeRequest { key: key.clone(), ..RangeRequest::default() }),
            read_first(&name),
        ];
        let put = RequestOp::Put(PutRequest { key: key.clone(), value, lease, ..PutRequest::default() });
        let success = [put].into_iter().chain(reads.clone()).collect();
        let request = TxnRequest { failure: reads.into(), ..if_created(&key, 0, success) };

        let call = call.clone();
        let mut permissions = permissions.clone();
        // Write in a separate task, which survives if the client disconnects. The task then drops the
        // contender after the write, which takes the key out of the queue again.
        let joining = tokio::spawn(async move {
            let mut response = run_step(&call, &mut permissions, request).await?;
            let first = pop_key(&mut response);
            let own = pop_key(&mut response);
            let own = own.expect("the key existed, or the transaction has created it");
            let is_first = first.is_none_or(|first| first.create_revision == own.create_revision);
            let waiting = if is_first { None } else { Some((call.store().clone(), permissions.author())) };
            Ok(Self { own, header: response.header, name, waiting })
        });
        joining.await.unwrap_or(Err(Status::STOPPED))
    }

    /// Waits until this contender is first in the queue. Returns the header of the read that confirmed it.
    async fn wait(
        &mut self,
        call: &Call,
        permissions: &mut EffectivePermissions,
    ) -> Result<ResponseHeader, Status> {
        let KeyValue { key, create_revision, .. } = &self.own;
        let mut header = self.header.clone();
        while self.waiting.is_some() {
            // Find the contender directly ahead, provided that our own key still exists.
            let last_before = RangeRequest {
                keys_only: true,
                sort_order: SortOrder::Descend,
                max_create_revision: create_revision - 1,
                ..by_creation(&self.name)
            };
            let request = if_created(key, *create_revision, vec![RequestOp::Range(last_before)]);
            let mut response = run_step(call, permissions, request).await?;
            if !response.succeeded {
                // Our key was deleted while we waited. Fail with the message of etcd 3.5. (etcd 3.4 would
                // grant the lock anyway.)
                return Err(Status::new(Code::Unknown, "mutex: session is expired"));
            }
            header = response.header.clone();
            let Some(ahead) = pop_key(&mut response) else { break };

            let watch = |key: &[u8]| call.store().cursor(KeyRange::single(key), header.revision + 1);
            let mut ahead = watch(&ahead.key);
            let mut own = watch(key);
            // Wait until either key changes. The event or error is ignored, because the loop reads the queue
            // again.
            tokio::select! {
                _ = ahead.next() => {}
                _ = own.next() => {}
            }
        }
        self.waiting = None;
        Ok(header)
    }
}

impl Drop for Contender {
    fn drop(&mut self) {
        let Some((store, author)) = self.waiting.take() else { return };
        let own = KeyRange::single(&*self.own.key);
        let created = self.own.create_revision;
        let compare = |range, relation, revision| {
            vec![v3::Compare { range, relation, target: Target::Create(revision) }]
        };

        // Keep the key if it is first in the queue, because the client may have retried its call on another
        // member and acquired the lock there.
        let is_first = compare(range_of(&self.name), Relation::Greater, created - 1);
        let unless_first =
            Txn { compares: is_first, success: Vec::new(), failure: vec![Op::Delete(own.clone())] };
        let is_same = compare(own, Relation::Equal, created);
        let txn = Txn { compares: is_same, success: vec![Op::Txn(unless_first)], failure: Vec::new() };
        // Do not wait for the result. If the deletion fails, the key is removed when its lease expires.
        drop(store.submit_v3(Action::Txn(txn), author));
    }
}

/// Runs a transaction as an intermediate step of a long-running call. Unlike [`kv::run`], it releases the
/// memory reserved for the response right away, instead of holding it until the call ends.
async fn run_step(
    call: &Call,
    permissions: &mut EffectivePermissions,
    request: TxnRequest,
) -> Result<TxnResponse, Status> {
    kv::run(&Call { response_reservation: Default::default(), ..call.clone() }, permissions, request).await
}

/// Returns the key range `name/`, which contains the keys of all clients that compete for `name`.
fn range_of(name: &[u8]) -> KeyRange {
    KeyRange::prefix([name, b"/"].concat())
}

/// Builds an operation that reads the oldest key under `name/`, which belongs to the lock holder or leader.
fn read_first(name: &[u8]) -> RequestOp {
    RequestOp::Range(by_creation(name))
}

fn by_creation(name: &[u8]) -> RangeRequest {
    let KeyRange { key, end } = range_of(name);
    RangeRequest {
        key: key.into(),
        range_end: end.into(),
        limit: 1,
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        ..RangeRequest::default()
    }
}

/// Builds a transaction that runs `success` if `key` was created at `create_revision`. A revision of 0 means
/// that the key must not exist.
fn if_created(key: &Bytes, create_revision: Revision, success: Vec<RequestOp>) -> TxnRequest {
    let compare =
        Compare { key: key.clone(), target: CompareTarget::Create, create_revision, ..Compare::default() };
    TxnRequest { compare: vec![compare], success, failure: Vec::new() }
}

/// Removes the last operation's result from `response`. Returns the key that it read, or `None` if the
/// operation found no key or was not a read.
fn pop_key(response: &mut TxnResponse) -> Option<KeyValue> {
    let ResponseOp::Range(mut range) = response.responses.pop()? else { return None };
    range.kvs.pop()
}
