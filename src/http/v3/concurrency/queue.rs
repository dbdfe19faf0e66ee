//! The queue of the contenders for a name, in the order of their create revisions.

use std::sync::Arc;

use bytes::Bytes;

use crate::base::model::edit::Author;
use crate::http::v3::auth::{Access, Rights};
use crate::http::v3::wire::messages::*;
use crate::http::v3::wire::{Code, Status};
use crate::http::v3::{Call, kv, lease};
use crate::state::tree::v3::{self, Action, KeyRange, Op, Relation, Revision, Target, Txn};
use crate::store::Store;

/// TTL of the lease for a contender that names none, as in etcd.
const DEFAULT_TTL_SECONDS: i64 = 60;

/// Key in a queue. Dropping it removes the key, unless that is the first by then.
pub(super) struct Contender {
    /// The key, with the value and the lease that it had when it joined.
    pub(super) own: KeyValue,
    /// Header of the transaction by which it joined.
    pub(super) header: ResponseHeader,
    name: Bytes,
    /// Store and author for the removal. `None` once the key is the first.
    waiting: Option<(Store, Option<Author>)>,
}

impl Contender {
    /// Adds the key of `lease` to the queue of `name`. If the key exists, it keeps its place and its value.
    pub(super) async fn join(
        call: &Call,
        rights: &Arc<Rights>,
        name: Bytes,
        mut lease: v3::LeaseId,
        value: Bytes,
    ) -> Result<Self, Status> {
        if lease == 0 {
            rights.check(Access::Read, &range_of(&name))?;
            lease =
                lease::create(call, rights, LeaseGrantRequest { ttl: DEFAULT_TTL_SECONDS, id: 0 }).await?.id;
        }
        let id = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        let key = Bytes::from([&*name, id.as_bytes()].concat());
        let reads =
            [RequestOp::Range(RangeRequest { key: key.clone(), ..RangeRequest::default() }), first(&name)];
        let put = RequestOp::Put(PutRequest { key: key.clone(), value, lease, ..PutRequest::default() });
        let success = [put].into_iter().chain(reads.clone()).collect();
        let request = TxnRequest { failure: reads.into(), ..if_created(&key, 0, success) };
        let (call, rights) = (call.clone(), Arc::clone(rights));
        // A task outlives the call. If the client leaves during the write, the task drops the contender after it.
        let joining = tokio::spawn(async move {
            let mut response = run(&call, &rights, request).await?;
            let (first, own) = (pop_key(&mut response), pop_key(&mut response));
            let own = own.expect("the key existed, or the transaction has created it");
            let is_first = first.is_none_or(|first| first.create_revision == own.create_revision);
            let waiting = (!is_first).then(|| (call.store().clone(), rights.author()));
            Ok(Self { own, header: response.header, name, waiting })
        });
        joining.await.unwrap_or(Err(Status::STOPPED))
    }

    /// Waits until all earlier contenders have left. Returns the header of the read that has shown this.
    pub(super) async fn wait(&mut self, call: &Call, rights: &Rights) -> Result<ResponseHeader, Status> {
        let (KeyValue { key, create_revision, .. }, mut header) = (&self.own, self.header.clone());
        while self.waiting.is_some() {
            let last_before = RangeRequest {
                keys_only: true,
                sort_order: SortOrder::Descend,
                max_create_revision: create_revision - 1,
                ..by_creation(&self.name)
            };
            let request = if_created(key, *create_revision, vec![RequestOp::Range(last_before)]);
            let mut response = run(call, rights, request).await?;
            if !response.succeeded {
                // The text is that of etcd 3.5. Version 3.4 gives the lock to a contender without a key.
                return Err(Status::new(Code::Unknown, "mutex: session is expired"));
            }
            header = response.header.clone();
            let Some(ahead) = pop_key(&mut response) else { break };
            let [mut ahead, mut own] = [&ahead.key, key]
                .map(|key| call.store().cursor(KeyRange::single(&**key), header.revision + 1));
            // After an event or an error of a cursor, the next read tells what has happened.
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
        let (own, created) = (KeyRange::single(&*self.own.key), self.own.create_revision);
        let compare = |range, relation, revision| {
            vec![v3::Compare { range, relation, target: Target::Create(revision) }]
        };
        // The first key stays: the client may have repeated its call at another member, and got the lock there.
        let is_first = compare(range_of(&self.name), Relation::Greater, created - 1);
        let unless_first =
            Txn { compares: is_first, success: Vec::new(), failure: vec![Op::Delete(own.clone())] };
        let is_same = compare(own, Relation::Equal, created);
        let txn = Txn { compares: is_same, success: vec![Op::Txn(unless_first)], failure: Vec::new() };
        // If this write fails, the key ends with its lease.
        drop(store.submit_v3(Action::Txn(txn), author));
    }
}

/// Runs a transaction whose response is not that of the call, so that its memory is not reserved while the call lasts.
pub(super) async fn run(call: &Call, rights: &Rights, request: TxnRequest) -> Result<TxnResponse, Status> {
    kv::run(&Call { prepaid: Default::default(), ..call.clone() }, rights, request).await
}

/// Returns the keys of the contenders for `name`.
pub(super) fn range_of(name: &[u8]) -> KeyRange {
    KeyRange::prefix([name, b"/"].concat())
}

/// Returns the read of the first contender for `name`.
pub(super) fn first(name: &[u8]) -> RequestOp {
    RequestOp::Range(by_creation(name))
}

fn by_creation(name: &[u8]) -> RangeRequest {
    let KeyRange { key, end } = range_of(name);
    let (key, range_end, sort_order, sort_target) =
        (key.into(), end.into(), SortOrder::Ascend, SortTarget::Create);
    RangeRequest { key, range_end, limit: 1, sort_order, sort_target, ..RangeRequest::default() }
}

/// Returns the transaction that runs `success` if `key` has this create revision.
pub(super) fn if_created(key: &Bytes, create_revision: Revision, success: Vec<RequestOp>) -> TxnRequest {
    let compare =
        Compare { key: key.clone(), target: CompareTarget::Create, create_revision, ..Compare::default() };
    TxnRequest { compare: vec![compare], success, failure: Vec::new() }
}

/// Removes the last operation from `response`, and returns the key that it has read.
pub(super) fn pop_key(response: &mut TxnResponse) -> Option<KeyValue> {
    let ResponseOp::Range(mut range) = response.responses.pop()? else { return None };
    range.kvs.pop()
}
