//! Builds the response to a transaction in two steps. The first collects the tree nodes to return and
//! measures them. The second converts them into messages. In between, the caller reserves the memory.

use bytes::{Bytes, BytesMut};

use super::selection::{ReadScope, Selection, select};
use crate::base::model::event::PREFETCHED;
use crate::base::node::Node;
use crate::base::options::BUFFER_BYTES;
use crate::http::context::ApiContext;
use crate::http::v3::wire::messages::*;
use crate::http::v3::wire::{Code, Status};
use crate::state::replica::KeysAt;
use crate::state::tree::v3::{self, OpResult, Reply, Revision, Stamp};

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
    /// Selects the keys that `request` reads, from the views of the tree in `reply`. In the response's
    /// header, only the revision is set.
    pub(super) fn new(
        context: &ApiContext,
        request: &TxnRequest,
        reply: Reply,
        scope: ReadScope,
    ) -> Result<Self, Status> {
        let mut lists = NodeLists { scope, lists: Vec::new(), bytes: 0, revision: 0 };
        let response = lists.txn(context, request, reply.succeeded, reply.results)?;
        Ok(Self { response: TxnResponse { header: inner_header(reply.revision), ..response }, lists })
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
    for files in files.chunks(PREFETCHED) {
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
    let Stamp { create_revision, mod_revision, version, lease } = file.stamp();
    KeyValue { key, create_revision, mod_revision, version, value, lease }
}

/// Keeps a node alive, so that a `Bytes` can refer to the node's value without copying it.
struct SharedValue(Node);

impl AsRef<[u8]> for SharedValue {
    fn as_ref(&self) -> &[u8] {
        self.0.value()
    }
}
