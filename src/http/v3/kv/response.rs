//! Builds the response to a transaction in two steps. The first collects the tree nodes to return and
//! measures them. The second converts them into messages. In between, the caller reserves the memory.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};

use crate::base::model::event::PREFETCH_BATCH_SIZE;
use crate::base::node::Node;
use crate::base::options::BUFFER_BYTES;
use crate::http::context::ApiContext;
use crate::http::v3::call::Cancellation;
use crate::http::v3::wire::messages::*;
use crate::http::v3::wire::{Code, Status};
use crate::state::replica::KeysAt;
use crate::state::tree::v3::{self, CommandOutput, KeyRange, OpResult, Revision, V3Metadata};

/// Values up to this size are copied into the response. Larger ones are shared with the tree, which does not
/// pay off for small values because sharing also costs an allocation.
const COPIED_BYTES_MAX: usize = 256;

/// A transaction's response before its keys and values are filled in. Until then it refers to the tree's
/// nodes, which costs only one pointer for each key.
pub(super) struct ResponseDraft {
    response: TxnResponse,
    lists: NodeLists,
}

/// Collects the nodes that a transaction's operations return, and adds up the size of the response.
struct NodeLists {
    scope: ReadScope,
    /// One list for each range and each deletion, in the order of the operations.
    lists: Vec<(Vec<Node>, KeyDetail)>,
    /// Approximate memory of the complete response.
    bytes: usize,
    /// The highest revision among the operations that have been processed so far.
    revision: Revision,
}

/// What the response includes for each key in a list: nothing, the key without its value, or both.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyDetail {
    Nothing,
    Keys,
    All,
}

impl ResponseDraft {
    /// Selects the keys that `request` reads, from the views of the tree in `output`. In the response's
    /// header, only the revision is set.
    pub(super) fn new(
        context: &ApiContext,
        request: &TxnRequest,
        output: CommandOutput,
        scope: ReadScope,
    ) -> Result<Self, Status> {
        let mut lists = NodeLists { scope, lists: Vec::new(), bytes: 0, revision: 0 };
        let response = lists.txn(context, request, output.succeeded, output.results)?;
        Ok(Self { response: TxnResponse { header: inner_header(output.revision), ..response }, lists })
    }

    /// Approximate memory of the complete response.
    pub(super) fn bytes(&self) -> usize {
        self.lists.bytes
    }

    /// Number of nodes that [`ResponseDraft::complete`] converts or frees.
    pub(super) fn keys(&self) -> usize {
        self.lists.lists.iter().map(|(files, _)| files.len()).sum()
    }

    /// Converts the collected nodes into key-value messages, and returns the finished response.
    pub(super) fn complete(mut self) -> TxnResponse {
        let mut lists = self.lists.lists.into_iter().map(|(files, shown)| key_values(&files, shown));
        fill(&mut self.response, &mut lists);
        self.response
    }
}

impl NodeLists {
    fn txn(
        &mut self,
        context: &ApiContext,
        request: &TxnRequest,
        succeeded: bool,
        results: Vec<OpResult>,
    ) -> Result<TxnResponse, Status> {
        let ops = if succeeded { &request.success } else { &request.failure };
        let responses = ops.iter().zip(results).map(|(op, result)| self.op(context, op, result));
        // As in etcd, a nested transaction has an empty header.
        Ok(TxnResponse {
            succeeded,
            responses: responses.collect::<Result<_, _>>()?,
            ..TxnResponse::default()
        })
    }

    fn op(&mut self, context: &ApiContext, op: &RequestOp, result: OpResult) -> Result<ResponseOp, Status> {
        Ok(match (op, result) {
            (RequestOp::Range(request), OpResult::Read(root)) => {
                ResponseOp::Range(self.range(context, request, &root)?)
            }
            (RequestOp::Put(request), OpResult::Put { previous, revision }) => {
                let previous = if request.prev_kv { previous } else { None };
                self.count(previous.as_slice(), KeyDetail::All);
                let prev_kv = previous.as_ref().map(key_value);
                ResponseOp::Put(PutResponse { header: self.header(revision), prev_kv })
            }
            (RequestOp::DeleteRange(request), OpResult::Delete { deleted: files, revision }) => {
                let header = self.header(revision);
                let deleted = files.len() as i64;
                self.push(files, if request.prev_kv { KeyDetail::All } else { KeyDetail::Nothing });
                ResponseOp::DeleteRange(DeleteRangeResponse { header, deleted, prev_kvs: Vec::new() })
            }
            (RequestOp::Txn(nested), OpResult::Txn { succeeded, results }) => {
                ResponseOp::Txn(self.txn(context, nested, succeeded, results)?)
            }
            _ => unreachable!("each operation has a result of its kind"),
        })
    }

    fn range(
        &mut self,
        context: &ApiContext,
        request: &RangeRequest,
        root: &Node,
    ) -> Result<RangeResponse, Status> {
        // A single range is at most as large as the store, but a transaction could request it 128 times. Stop
        // once the ranges read so far exceed the server's buffers.
        if self.bytes > context.limits().buffer_bytes {
            let message = format!(
                "the ranges of the transaction are too large together: read them one by one, or raise {BUFFER_BYTES}"
            );
            return Err(Status::new(Code::ResourceExhausted, message));
        }

        let revision = v3::revision(root);
        let keys = if (1..revision).contains(&request.revision) {
            context.store().keys_at(root, request.revision)?
        } else {
            KeysAt::new(context.store().revisions(), root, revision)
        };
        let Selection { files, count, more } = select(&keys, request, &self.scope)?;
        self.push(files, if request.keys_only { KeyDetail::Keys } else { KeyDetail::All });
        Ok(RangeResponse { header: self.header(revision), kvs: Vec::new(), more, count })
    }

    fn push(&mut self, files: Vec<Node>, shown: KeyDetail) {
        self.count(&files, shown);
        self.lists.push((files, shown));
    }

    /// Adds the memory that `files` will take in the response to the running total.
    fn count(&mut self, files: &[Node], shown: KeyDetail) {
        let bytes = |file: &Node| match shown {
            KeyDetail::Nothing => 0,
            KeyDetail::Keys => size_of::<KeyValue>() + copied_bytes(file),
            KeyDetail::All => size_of::<KeyValue>() + file.key().len() + file.value().len(),
        };
        self.bytes = files.iter().map(bytes).fold(self.bytes, usize::saturating_add);
    }

    /// Returns the header for the next operation's response. Once the transaction has written, all later
    /// operations report the new revision, even if they read an older one.
    fn header(&mut self, revision: Revision) -> ResponseHeader {
        self.revision = self.revision.max(revision);
        inner_header(self.revision)
    }
}

fn inner_header(revision: Revision) -> ResponseHeader {
    ResponseHeader { revision, ..ResponseHeader::default() }
}

/// Moves the lists into the ranges and deletions of `response`, in order.
fn fill(response: &mut TxnResponse, lists: &mut impl Iterator<Item = Vec<KeyValue>>) {
    for op in &mut response.responses {
        match op {
            ResponseOp::Range(RangeResponse { kvs, .. })
            | ResponseOp::DeleteRange(DeleteRangeResponse { prev_kvs: kvs, .. }) => {
                *kvs = lists.next().unwrap_or_default();
            }
            ResponseOp::Txn(nested) => fill(nested, lists),
            ResponseOp::Put(_) | ResponseOp::Empty => {}
        }
    }
}

/// Converts the tree node that stores a v3 key into a `KeyValue` message.
pub(in crate::http::v3) fn key_value(file: &Node) -> KeyValue {
    message(file, KeyDetail::All, &mut BytesMut::with_capacity(copied_bytes(file)))
}

/// Converts tree nodes into `KeyValue` messages. For speed, it works in chunks: the nodes of a chunk are
/// prefetched into the CPU cache together, and their messages share one allocation.
fn key_values(files: &[Node], shown: KeyDetail) -> Vec<KeyValue> {
    if shown == KeyDetail::Nothing {
        return Vec::new();
    }

    let mut messages = Vec::with_capacity(files.len());
    for files in files.chunks(PREFETCH_BATCH_SIZE) {
        files.iter().for_each(Node::prefetch);
        let mut buffer = BytesMut::with_capacity(files.iter().map(copied_bytes).sum());
        messages.extend(files.iter().map(|file| message(file, shown, &mut buffer)));
    }
    messages
}

/// Estimates how many bytes of key and value are copied when `file` is converted into a message.
fn copied_bytes(file: &Node) -> usize {
    file.key().len() + file.value().len().min(COPIED_BYTES_MAX)
}

fn message(file: &Node, shown: KeyDetail, buffer: &mut BytesMut) -> KeyValue {
    let mut copy = |bytes: &[u8]| {
        buffer.extend_from_slice(bytes);
        buffer.split().freeze()
    };
    let key = copy(&v3::key_of(file.key()).unwrap_or_default());
    let value = match file.value() {
        _ if shown != KeyDetail::All => Bytes::new(),
        value if value.len() <= COPIED_BYTES_MAX => copy(value),
        _ => Bytes::from_owner(SharedValue(file.clone())),
    };
    let V3Metadata { create_revision, mod_revision, version, lease } = file.v3_metadata();
    KeyValue { key, create_revision, mod_revision, version, value, lease }
}

/// Keeps a node alive, so that a `Bytes` can refer to the node's value without copying it.
struct SharedValue(Node);

impl AsRef<[u8]> for SharedValue {
    fn as_ref(&self) -> &[u8] {
        self.0.value()
    }
}

/// The context in which the ranges of a transaction are read.
pub(super) struct ReadScope {
    /// Whether the transaction may write, so that its views may show only a part of a revision.
    pub(super) writes: bool,
    pub(super) cancellation: Cancellation,
}

/// The result of a `Range` request after filtering, sorting and limiting. Each file is the tree node of one
/// key.
struct Selection {
    files: Vec<Node>,
    /// Number of keys in the range, before filters and limit.
    count: i64,
    /// Whether more keys matched than the request's limit allows.
    more: bool,
}

/// Reads the range of `request` from `keys`, and applies the request's filters, sort order and limit.
fn select(keys: &KeysAt<'_>, request: &RangeRequest, scope: &ReadScope) -> Result<Selection, Status> {
    let range = KeyRange::new(&*request.key, &*request.range_end);
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let candidates_max = candidates_max(request, limit);

    // Collect only as many files as the sort needs.
    let mut candidates = Vec::new();
    let mut visited = 0;
    let is_filtered = is_filtered(request);
    let walk = keys.visit(&range, |file| {
        if candidates.len() == candidates_max || scope.cancellation.is_cancelled() {
            return ControlFlow::Break(());
        }
        visited += 1;
        if !is_filtered || passes_filters(file, request) {
            candidates.push(file.clone());
        }
        ControlFlow::Continue(())
    })?;
    scope.cancellation.check()?;

    // The response also counts the keys that the walk has not reached.
    let count = if walk.is_continue() {
        visited
    } else if scope.writes || is_filtered {
        keys.count(&range)?
    } else {
        keys.count_for_page(&range, &candidates[..limit.min(candidates.len())])?
    };

    // The sort is stable, so equal files stay in the order of their keys.
    match (request.sort_target, request.sort_order) {
        (SortTarget::Key, SortOrder::Descend) => candidates.reverse(),
        (SortTarget::Key, _) | (_, SortOrder::Unknown) => {}
        (target, SortOrder::Descend) => candidates.sort_by(|a, b| compare(b, a, target)),
        (target, _) => candidates.sort_by(|a, b| compare(a, b, target)),
    }

    let more = candidates.len() > limit;
    if more {
        candidates.truncate(limit);
        candidates.shrink_to_fit();
    }
    Ok(Selection { files: candidates, count: count as i64, more })
}

/// Returns how many matching keys have to be collected before sorting. Where the first `limit` keys suffice,
/// one extra is collected to find out whether the result is truncated.
fn candidates_max(request: &RangeRequest, limit: usize) -> usize {
    match (request.sort_target, request.sort_order) {
        _ if request.count_only => 0,
        (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => limit.saturating_add(1),
        // Imitate etcd: given a sort target but no sort order or filter, it sorts only the first `limit + 1`
        // keys.
        (_, SortOrder::None) if !is_filtered(request) => limit.saturating_add(1),
        _ => usize::MAX,
    }
}

fn is_filtered(request: &RangeRequest) -> bool {
    let RangeRequest { min_mod_revision, max_mod_revision, min_create_revision, max_create_revision, .. } =
        *request;
    [min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] != [0; 4]
}

fn passes_filters(file: &Node, request: &RangeRequest) -> bool {
    let is_within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
    let metadata = file.v3_metadata();
    is_within(metadata.mod_revision, request.min_mod_revision, request.max_mod_revision)
        && is_within(metadata.create_revision, request.min_create_revision, request.max_create_revision)
}

fn compare(a: &Node, b: &Node, target: SortTarget) -> Ordering {
    match target {
        SortTarget::Key | SortTarget::Unknown => Ordering::Equal,
        SortTarget::Version => a.v3_metadata().version.cmp(&b.v3_metadata().version),
        SortTarget::Create => a.v3_metadata().create_revision.cmp(&b.v3_metadata().create_revision),
        SortTarget::Mod => a.v3_metadata().mod_revision.cmp(&b.v3_metadata().mod_revision),
        SortTarget::Value => a.value().cmp(b.value()),
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::http::v3::call::CancelOnDrop;
    use crate::store::Store;

    #[test]
    fn a_read_stops_once_its_call_has_ended() {
        let store = Store::in_memory();
        store.enable_v3().unwrap();
        store.set("/a", "1").unwrap();
        store.delete("/a").unwrap();
        let root = store.v3_view().unwrap().root;
        let keys = store.keys_at(&root, 2).unwrap();
        let request = RangeRequest { key: "/a".into(), ..RangeRequest::default() };

        let call = CancelOnDrop::default();
        let scope = ReadScope { writes: false, cancellation: call.cancellation() };
        assert_eq!(select(&keys, &request, &scope).unwrap().count, 1);

        drop(call);
        assert!(select(&keys, &request, &scope).is_err());
    }
}
