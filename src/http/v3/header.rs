//! Builds the `ResponseHeader` that every v3 response message carries.

use super::wire::messages::ResponseHeader;
use crate::consensus::wal::Identity;
use crate::http::context::ApiContext;
use crate::state::tree::v3::Revision;

/// Returns the header of a response that shows the store at `revision`.
pub(super) fn header(context: &ApiContext, revision: Revision) -> ResponseHeader {
    let Identity { cluster, member } = context.store().identity();
    // Fold the 128-bit cluster id into 64 bits, in the same way as for the v2 header `X-Etcd-Cluster-Id`.
    let cluster_id = (cluster.get() >> 64) as u64 ^ cluster.get() as u64;
    // A new leader appends an entry right away, so the term of the last applied entry is the current term.
    let (_, term) = context.store().position();
    ResponseHeader { cluster_id, member_id: member.get(), revision, raft_term: term.get() }
}

/// Returns a header with this member's current revision.
pub(super) fn current_header(context: &ApiContext) -> ResponseHeader {
    header(context, context.store().v3_view().map_or(0, |view| view.revision))
}
