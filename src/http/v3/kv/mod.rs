//! etcd's `KV` service, which reads and writes keys.
//!
//! `Range`, `Put` and `DeleteRange` are each executed as a transaction with a single operation, so start
//! reading at [`run`].
//!
//! ```text
//!   request ─┬─► a write: authorize, then the log ─┬─► CommandOutput ─► selection ─► reserve memory ─► response
//!            └─► a read: a view, then authorize ───┘
//! ```
//!
//! The tree's [`CommandOutput`] refers to views and nodes without copying them, so memory can be reserved before the
//! response is built. Work that visits many keys runs on a separate thread.

mod request;
mod response;

use std::sync::Arc;

pub(super) use self::response::key_value;
use self::response::{ReadScope, ResponseDraft};
use super::Call;
use super::call::CancelOnDrop;
use super::wire::messages::*;
use super::wire::{Code, Status};
use crate::base::node::Node;
use crate::http::auth::{EffectivePermissions, Registry, WriteRetries};
use crate::http::context::ApiContext;
use crate::http::transport::busy_poll::Load;
use crate::state::tree::v3::{self, Action, CommandOutput};

/// A call that visits more keys than this moves the work off its connection's thread. Visiting this many keys
/// takes about as long as starting a few threads.
const INLINE_KEYS_MAX: usize = 1_024;

pub(super) async fn range(call: Call, request: RangeRequest) -> Result<RangeResponse, Status> {
    let TxnResponse { header, mut responses, .. } =
        txn(call, single_op_txn(RequestOp::Range(request))).await?;
    let Some(ResponseOp::Range(response)) = responses.pop() else { unreachable!("a range has its response") };
    Ok(RangeResponse { header, ..response })
}

pub(super) async fn put(call: Call, request: PutRequest) -> Result<PutResponse, Status> {
    let mut permissions = call.local_permissions().await?;
    let lease = request.lease;
    let result = run(&call, &mut permissions, single_op_txn(RequestOp::Put(request))).await;
    // If both the lease and the key are missing, etcd reports the missing lease for a plain `Put`. The
    // transaction above reports the key first, so check the lease here.
    if lease != 0 && result == Err(Status::KEY_NOT_FOUND) {
        v3::lease(&latest_root(&call).await?, lease).ok_or(Status::LEASE_NOT_FOUND)?;
    }
    let TxnResponse { header, mut responses, .. } = result?;
    let Some(ResponseOp::Put(response)) = responses.pop() else { unreachable!("a put has its response") };
    Ok(PutResponse { header, ..response })
}

pub(super) async fn delete_range(
    call: Call,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    let TxnResponse { header, mut responses, .. } =
        txn(call, single_op_txn(RequestOp::DeleteRange(request))).await?;
    let Some(ResponseOp::DeleteRange(response)) = responses.pop() else {
        unreachable!("a deletion has its response")
    };
    Ok(DeleteRangeResponse { header, ..response })
}

pub(super) async fn txn(call: Call, request: TxnRequest) -> Result<TxnResponse, Status> {
    run(&call, &mut call.local_permissions().await?, request).await
}

pub(super) async fn compact(call: Call, request: CompactionRequest) -> Result<HeaderResponse, Status> {
    let mut permissions = call.local_permissions().await?;
    let output = submit(&call, &mut permissions, |permissions| {
        // A compaction discards the history of all keys, so it requires write access to all of them.
        permissions.check_write_all()?;
        Ok(Action::Compact { revision: request.revision })
    })
    .await?;
    Ok(HeaderResponse { header: call.header(output.revision) })
}

/// Builds a transaction that consists of the single operation `op`.
pub(super) fn single_op_txn(op: RequestOp) -> TxnRequest {
    TxnRequest { success: vec![op], ..TxnRequest::default() }
}

/// Validates a transaction, checks that `permissions` allow it, executes it, and builds its response.
/// `permissions` are renewed if users or roles have changed.
pub(super) async fn run(
    call: &Call,
    permissions: &mut EffectivePermissions,
    request: TxnRequest,
) -> Result<TxnResponse, Status> {
    let admit = |permissions: &EffectivePermissions| {
        let txn = request::admit(&request, permissions, call.store(), call.context.limits())?;
        let is_long = request::keys_left(&request, call.store(), INLINE_KEYS_MAX).is_none();
        Ok::<_, Status>((txn, is_long))
    };
    let writes = request::may_write(&request);

    // If this future is dropped, the reads on another thread stop as well.
    let cancel_on_drop = CancelOnDrop::default();
    let scope = ReadScope { writes, cancellation: cancel_on_drop.cancellation() };

    // A transaction that may write goes through the log. A read-only transaction is evaluated on a view.
    let draft = if writes {
        let mut is_long = false;
        let output = submit(call, permissions, |permissions| {
            let (txn, visits_many_keys) = admit(permissions)?;
            is_long = visits_many_keys;
            Ok(Action::Txn(txn))
        })
        .await?;
        run_or_offload(call, is_long, move |context| ResponseDraft::new(context, &request, output, scope))
            .await
    } else {
        let local = if request::is_serializable(&request) { call.store().v3_view() } else { None };
        let root = if let Some(view) = local { view.root } else { latest_root(call).await? };
        call.requester().renew_in(Registry::in_view(&root), permissions).await;
        let (txn, is_long) = admit(permissions)?;

        let reads_past = is_long && request::may_read_past(&request, v3::revision(&root));
        let permit = if reads_past { Some(call.context.past_read_permit().await) } else { None };
        run_or_offload(call, is_long, move |context| {
            let _permit = permit;
            ResponseDraft::new(context, &request, v3::evaluate(&root, &txn)?, scope)
        })
        .await
    };

    let response = match draft {
        Ok(draft) => complete_response(call, draft, writes).await,
        Err(status) => Err(status),
    };
    match response {
        Ok(response) => Ok(TxnResponse { header: call.header(response.header.revision), ..response }),
        Err(Status { code, message }) if writes => Err(Status::new(
            code,
            format_args!("the transaction was applied, but its response is lost: {message}"),
        )),
        Err(status) => Err(status),
    }
}

/// Reserves memory for the response to a transaction, and then fills in its keys and values.
async fn complete_response(call: &Call, draft: ResponseDraft, is_write: bool) -> Result<TxnResponse, Status> {
    // A write has already been applied, so its response is sent even if no memory can be reserved, unless the
    // response exceeds the size limit for requests.
    let must_respond = is_write && draft.bytes() <= call.context.limits().body_bytes;
    if let Err(full) = call.reserve_response(draft.bytes()).await
        && !must_respond
    {
        return Err(full.into());
    }
    run_or_offload(call, draft.keys() > INLINE_KEYS_MAX, move |_| Ok(draft.complete())).await
}

/// Submits the action that `authorize` returns, and waits until it is applied. `authorize` must check the
/// permissions that the action needs. It is called again if users or roles change before the action is
/// applied.
pub(super) async fn submit(
    call: &Call,
    permissions: &mut EffectivePermissions,
    mut authorize: impl FnMut(&EffectivePermissions) -> Result<Action, Status>,
) -> Result<CommandOutput, Status> {
    let mut retries = WriteRetries::default();
    loop {
        let action = call.requester().admit(permissions, &mut authorize).await?;
        let command = conditional_command(call, permissions, action);
        let pending = match call.load {
            Load::SingleClient => call.store().write_or_submit_v3(command),
            Load::Shared => call.store().submit_v3_command(command),
        };
        match pending.await? {
            Err(v3::Error::Stale) if retries.take() => {}
            Err(v3::Error::Stale) => return Err(Status::TOO_MANY_REQUESTS),
            result => return Ok(result?),
        }
        call.requester().renew(permissions).await;
    }
}

/// Builds a command that names the caller as its author, and is refused as stale unless `permissions` still
/// hold.
pub(super) fn conditional_command(
    call: &Call,
    permissions: &EffectivePermissions,
    action: Action,
) -> v3::Command {
    v3::Command {
        author: permissions.author(),
        checks: permissions.write_conditions(call.store()),
        ..action.into()
    }
}

/// Performs a linearizable read: returns the tree's root once it includes all writes committed before the
/// call.
pub(super) async fn latest_root(call: &Call) -> Result<Node, Status> {
    Ok(call.store().latest_v3_view().await?.ok_or(Status::NOT_ENABLED)?.root)
}

/// Runs `task` on another thread if `is_long` is set, and otherwise on the current one.
pub(super) async fn run_or_offload<T: Send + 'static>(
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
