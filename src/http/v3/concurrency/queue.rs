//! The queue of clients that compete for a lock or an election, ordered by when their keys were created.

use bytes::Bytes;

use crate::base::model::edit::Author;
use crate::http::auth::{Access, EffectivePermissions};
use crate::http::v3::wire::messages::*;
use crate::http::v3::wire::{Code, Status};
use crate::http::v3::{Call, kv, lease};
use crate::state::tree::v3::{self, Action, KeyRange, Op, Relation, Revision, Target, Txn};
use crate::store::Store;

/// If a lock or campaign request names no lease, one is created with this TTL, as in etcd.
const DEFAULT_TTL_SECONDS: i64 = 60;

/// A client's position in the queue for a lock or an election, represented by a key. Dropping the contender
/// deletes the key, unless the key has reached the front of the queue by then.
pub(super) struct Contender {
    /// This contender's key, with its value and lease at the time of joining the queue.
    pub(super) own: KeyValue,
    /// The response header of the transaction with which this contender joined the queue.
    pub(super) header: ResponseHeader,
    name: Bytes,
    /// The store and the author that `drop` needs to delete the key. `None` once the key is first in the
    /// queue.
    waiting: Option<(Store, Option<Author>)>,
}

impl Contender {
    /// Joins the queue for `name` by creating the key `name/lease`. If that key already exists, it keeps its
    /// position and its value. If `lease` is 0, a new lease is granted first.
    pub(super) async fn join(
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
        let reads =
            [RequestOp::Range(RangeRequest { key: key.clone(), ..RangeRequest::default() }), first(&name)];
        let put = RequestOp::Put(PutRequest { key: key.clone(), value, lease, ..PutRequest::default() });
        let success = [put].into_iter().chain(reads.clone()).collect();
        let request = TxnRequest { failure: reads.into(), ..if_created(&key, 0, success) };

        let call = call.clone();
        let mut permissions = permissions.clone();
        // Write in a separate task, which survives if the client disconnects. The task then drops the
        // contender after the write, which takes the key out of the queue again.
        let joining = tokio::spawn(async move {
            let mut response = run(&call, &mut permissions, request).await?;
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
    pub(super) async fn wait(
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
            let mut response = run(call, permissions, request).await?;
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
pub(super) async fn run(
    call: &Call,
    permissions: &mut EffectivePermissions,
    request: TxnRequest,
) -> Result<TxnResponse, Status> {
    kv::run(&Call { response_reservation: Default::default(), ..call.clone() }, permissions, request).await
}

/// Returns the key range `name/`, which contains the keys of all clients that compete for `name`.
pub(super) fn range_of(name: &[u8]) -> KeyRange {
    KeyRange::prefix([name, b"/"].concat())
}

/// Builds an operation that reads the oldest key under `name/`, which belongs to the lock holder or leader.
pub(super) fn first(name: &[u8]) -> RequestOp {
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
pub(super) fn if_created(key: &Bytes, create_revision: Revision, success: Vec<RequestOp>) -> TxnRequest {
    let compare =
        Compare { key: key.clone(), target: CompareTarget::Create, create_revision, ..Compare::default() };
    TxnRequest { compare: vec![compare], success, failure: Vec::new() }
}

/// Removes the last operation's result from `response`. Returns the key that it read, or `None` if the
/// operation found no key or was not a read.
pub(super) fn pop_key(response: &mut TxnResponse) -> Option<KeyValue> {
    let ResponseOp::Range(mut range) = response.responses.pop()? else { return None };
    range.kvs.pop()
}
