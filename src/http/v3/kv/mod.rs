//! The service KV. A range, a put and a deletion are each a transaction with one operation.
//!
//! ```text
//!   request ─► checks, rights ─┬─► it writes: the log ──┬─► Reply ─► selection ─► reserve memory ─► response
//!                              └─► it reads: a view ────┘
//! ```
//! A reply has views and nodes, and no copies. Work for many keys runs on a thread of its own.

mod request;
mod response;
mod selection;

use std::sync::Arc;

use self::response::Draft;
pub(super) use self::response::key_value;
use super::Call;
use super::auth::Rights;
use super::header::header;
use super::wire::messages::*;
use super::wire::{Code, Status};
use crate::base::node::Node;
use crate::http::context::ApiContext;
use crate::http::transport::busy_poll::Load;
use crate::state::tree::v3::{self, Action, Reply};

/// Maximum number of keys that a call visits on the thread of its connection. They take about as long as the start of
/// a few threads.
const INLINE_KEYS_MAX: usize = 1_024;

pub(super) async fn range(call: Call, request: RangeRequest) -> Result<RangeResponse, Status> {
    let TxnResponse { header, mut responses, .. } = txn(call, only(RequestOp::Range(request))).await?;
    let Some(ResponseOp::Range(response)) = responses.pop() else { unreachable!("a range has its response") };
    Ok(RangeResponse { header, ..response })
}

pub(super) async fn put(call: Call, request: PutRequest) -> Result<PutResponse, Status> {
    let (rights, lease) = (Rights::of(&call).await?, request.lease);
    let result = run(&call, &rights, only(RequestOp::Put(request))).await;
    // Outside of a transaction, etcd looks for the lease before the key.
    if lease != 0 && result == Err(Status::KEY_NOT_FOUND) {
        v3::lease(&latest(&call).await?, lease).ok_or(Status::LEASE_NOT_FOUND)?;
    }
    let TxnResponse { header, mut responses, .. } = result?;
    let Some(ResponseOp::Put(response)) = responses.pop() else { unreachable!("a put has its response") };
    Ok(PutResponse { header, ..response })
}

pub(super) async fn delete_range(
    call: Call,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    let TxnResponse { header, mut responses, .. } = txn(call, only(RequestOp::DeleteRange(request))).await?;
    let Some(ResponseOp::DeleteRange(response)) = responses.pop() else {
        unreachable!("a deletion has its response")
    };
    Ok(DeleteRangeResponse { header, ..response })
}

pub(super) async fn txn(call: Call, request: TxnRequest) -> Result<TxnResponse, Status> {
    run(&call, &Rights::of(&call).await?, request).await
}

pub(super) async fn compact(call: Call, request: CompactionRequest) -> Result<HeaderResponse, Status> {
    let rights = Rights::of(&call).await?;
    // A compaction takes the past of all keys.
    rights.check_all()?;
    let reply = submit(&call, &rights, Action::Compact { revision: request.revision }).await?;
    Ok(HeaderResponse { header: header(&call.context, reply.revision) })
}

/// Returns the transaction that has only `op`.
pub(super) fn only(op: RequestOp) -> TxnRequest {
    TxnRequest { success: vec![op], ..TxnRequest::default() }
}

/// Checks a transaction and the rights to it, and runs it.
pub(super) async fn run(call: &Call, rights: &Rights, request: TxnRequest) -> Result<TxnResponse, Status> {
    let txn = request::admit(&request, rights, call.store())?;
    let is_long = request::keys_left(&request, call.store(), INLINE_KEYS_MAX).is_none();
    let writes = txn.writes().next().is_some();
    let draft = if writes {
        let reply = submit(call, rights, Action::Txn(txn)).await?;
        work(call, is_long, move |context| Draft::new(context, &request, reply)).await
    } else {
        let local = request::is_serializable(&request).then(|| call.store().v3_view()).flatten();
        let root = if let Some(view) = local { view.root } else { latest(call).await? };
        work(call, is_long, move |context| Draft::new(context, &request, v3::evaluate(&root, &txn)?)).await
    };
    let response = async {
        let draft = draft?;
        // The client of a write gets its response even without buffers, unless that is larger than any request.
        let is_owed = writes && draft.bytes() <= call.context.limits().body_bytes;
        call.reserve_response(draft.bytes()).await.or_else(|full| is_owed.then_some(()).ok_or(full))?;
        work(call, draft.keys() > INLINE_KEYS_MAX, move |_| Ok(draft.complete())).await
    };
    let response = response.await.map_err(|Status { code, message }| match writes {
        true => Status::new(
            code,
            format_args!("the transaction was applied, but its response is lost: {message}"),
        ),
        false => Status { code, message },
    })?;
    Ok(TxnResponse { header: header(&call.context, response.header.revision), ..response })
}

/// Writes `action` in the name of the caller. Its rights must be checked before.
pub(super) async fn submit(call: &Call, rights: &Rights, action: Action) -> Result<Reply, Status> {
    let pending = match call.load {
        Load::SingleClient => call.store().write_or_submit_v3(action, rights.author()),
        Load::Shared => call.store().submit_v3(action, rights.author()),
    };
    Ok(pending.await??)
}

/// Returns the root of a view for a linearizable read.
pub(super) async fn latest(call: &Call) -> Result<Node, Status> {
    Ok(call.store().latest_v3_view().await?.ok_or(Status::NOT_ENABLED)?.root)
}

/// Runs `task`, on another thread if it `is_long`.
pub(super) async fn work<T: Send + 'static>(
    call: &Call,
    is_long: bool,
    task: impl FnOnce(&ApiContext) -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    if !is_long {
        return task(&call.context);
    }
    let context = Arc::clone(&call.context);
    let result = call.context.threads().run(move || task(&context)).await;
    result.map_err(|error| Status::new(Code::Internal, error))?
}
