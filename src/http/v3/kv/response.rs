//! The response to a transaction, in two steps, so that its memory can be reserved between them.

use bytes::{Bytes, BytesMut};

use super::selection::{Selection, select};
use crate::base::model::event::PREFETCHED;
use crate::base::node::Node;
use crate::http::context::ApiContext;
use crate::http::v3::wire::messages::*;
use crate::http::v3::wire::{Code, Status};
use crate::state::tree::v3::{self, KeyRange, OpResult, Reply, Revision, Stamp};

/// Maximum size of a value that a message copies. Sharing costs an allocation, too.
const COPIED_BYTES_MAX: usize = 256;

/// Response whose lists of keys are still lists of nodes, which cost one pointer for each key.
pub(super) struct Draft {
    response: TxnResponse,
    lists: Lists,
}

#[derive(Default)]
struct Lists {
    /// One list for each range and each deletion, in the order of the operations.
    lists: Vec<(Vec<Node>, Shown)>,
    /// Approximate memory of the complete response.
    bytes: usize,
    /// Revision after the operations so far.
    revision: Revision,
}

/// Parts of its files that a list shows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shown {
    Nothing,
    Keys,
    All,
}

impl Draft {
    /// Reads the ranges of `request` from the views in `reply`. The header has only the revision.
    pub(super) fn new(context: &ApiContext, request: &TxnRequest, reply: Reply) -> Result<Self, Status> {
        let mut lists = Lists::default();
        let response = lists.txn(context, request, reply.succeeded, reply.results)?;
        Ok(Self { response: TxnResponse { header: inner_header(reply.revision), ..response }, lists })
    }

    /// Approximate memory of the complete response.
    pub(super) fn bytes(&self) -> usize {
        self.lists.bytes
    }

    /// Number of nodes that [`Draft::complete`] converts or frees.
    pub(super) fn keys(&self) -> usize {
        self.lists.lists.iter().map(|(files, _)| files.len()).sum()
    }

    pub(super) fn complete(mut self) -> TxnResponse {
        let mut lists = self.lists.lists.into_iter().map(|(files, shown)| key_values(&files, shown));
        fill(&mut self.response, &mut lists);
        self.response
    }
}

impl Lists {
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
                let previous = previous.filter(|_| request.prev_kv);
                self.count(previous.as_slice(), Shown::All);
                let prev_kv = previous.as_ref().map(key_value);
                ResponseOp::Put(PutResponse { header: self.header(revision), prev_kv })
            }
            (RequestOp::DeleteRange(request), OpResult::Delete { deleted: files, revision }) => {
                let (header, deleted) = (self.header(revision), files.len() as i64);
                self.push(files, if request.prev_kv { Shown::All } else { Shown::Nothing });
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
        // One range is at most as large as the store. Without this limit, a transaction could ask for 128 times that.
        if self.bytes > context.limits().buffer_bytes {
            let message = "the ranges of the transaction are too large together: read them one by one, or raise setting \
                           `buffer_bytes`";
            return Err(Status::new(Code::ResourceExhausted, message));
        }
        let (range, revision) = (KeyRange::new(&*request.key, &*request.range_end), v3::revision(root));
        let Selection { files, count, more } = if (1..revision).contains(&request.revision) {
            select(context.store().range_at(root, &range, request.revision)?, request)
        } else {
            select(v3::range(root, &range), request)
        };
        self.push(files, if request.keys_only { Shown::Keys } else { Shown::All });
        Ok(RangeResponse { header: self.header(revision), kvs: Vec::new(), more, count })
    }

    fn push(&mut self, files: Vec<Node>, shown: Shown) {
        self.count(&files, shown);
        self.lists.push((files, shown));
    }

    fn count(&mut self, files: &[Node], shown: Shown) {
        let bytes = |file: &Node| match shown {
            Shown::Nothing => 0,
            Shown::Keys => size_of::<KeyValue>() + copied_bytes(file),
            Shown::All => size_of::<KeyValue>() + file.key().len() + file.value().len(),
        };
        self.bytes = files.iter().map(bytes).fold(self.bytes, usize::saturating_add);
    }

    /// Returns the header of an operation. After a write, each has the new revision, even if it reads the old one.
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

/// Returns the message for the file of a key.
pub(in crate::http::v3) fn key_value(file: &Node) -> KeyValue {
    message(file, Shown::All, &mut BytesMut::with_capacity(copied_bytes(file)))
}

/// Returns the messages of a list. Several of them are loaded together, and share an allocation.
fn key_values(files: &[Node], shown: Shown) -> Vec<KeyValue> {
    let files = if shown == Shown::Nothing { &[] } else { files };
    let mut messages = Vec::with_capacity(files.len());
    for files in files.chunks(PREFETCHED) {
        files.iter().for_each(Node::prefetch);
        let mut buffer = BytesMut::with_capacity(files.iter().map(copied_bytes).sum());
        messages.extend(files.iter().map(|file| message(file, shown, &mut buffer)));
    }
    messages
}

/// Returns the approximate number of bytes that the message of `file` copies.
fn copied_bytes(file: &Node) -> usize {
    file.key().len() + file.value().len().min(COPIED_BYTES_MAX)
}

fn message(file: &Node, shown: Shown, buffer: &mut BytesMut) -> KeyValue {
    let mut copy = |bytes: &[u8]| {
        buffer.extend_from_slice(bytes);
        buffer.split().freeze()
    };
    let key = copy(&v3::key_of(file.key()).unwrap_or_default());
    let value = match file.value() {
        _ if shown != Shown::All => Bytes::new(),
        value if value.len() <= COPIED_BYTES_MAX => copy(value),
        _ => Bytes::from_owner(SharedValue(file.clone())),
    };
    let Stamp { create_revision, mod_revision, version, lease } = file.stamp();
    KeyValue { key, create_revision, mod_revision, version, value, lease }
}

/// Owner of the bytes of a value.
struct SharedValue(Node);

impl AsRef<[u8]> for SharedValue {
    fn as_ref(&self) -> &[u8] {
        self.0.value()
    }
}
