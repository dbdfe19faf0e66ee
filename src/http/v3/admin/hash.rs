//! Computes a checksum of all v3 keys, with which operators verify that members store the same content.
//!
//! etcd's checksum also covers the history since the last compaction. Spinney's covers only the keys as they
//! were at one revision, because each member decides by itself how much history it keeps.

use std::ops::ControlFlow;

use super::require_root;
use crate::http::v3::Call;
use crate::http::v3::cancellation::{CancelOnDrop, Cancellation};
use crate::http::v3::header::header;
use crate::http::v3::kv::run_or_offload;
use crate::http::v3::wire::Status;
use crate::http::v3::wire::messages::{Empty, HashKvRequest, HashKvResponse, HashResponse};
use crate::state::replica::KeysAt;
use crate::state::tree::v3::{self, KeyRange, Stamp};

/// Returns the checksum of the current keys.
pub(in crate::http::v3) async fn hash(call: Call, _: Empty) -> Result<HashResponse, Status> {
    let HashKvResponse { header, hash, .. } = hash_kv(call, HashKvRequest::default()).await?;
    Ok(HashResponse { header, hash })
}

/// Returns the checksum of the keys at the requested revision, or of the current keys if the revision is 0.
///
/// This reads the member's own copy without contacting the leader, so that an operator can also compare the
/// members of a cluster that has lost its quorum.
pub(in crate::http::v3) async fn hash_kv(
    call: Call,
    request: HashKvRequest,
) -> Result<HashKvResponse, Status> {
    require_root(&call).await?;
    let view = call.store().v3_view().ok_or(Status::NOT_ENABLED)?;
    let header = header(&call.context, view.revision);
    let hash_revision = if request.revision > 0 { request.revision } else { view.revision };

    // etcd reports -1 until the first compaction.
    let compacted = v3::compacted(&view.root);
    let compact_revision = if compacted > 0 { compacted } else { -1 };

    let reads_past = hash_revision < view.revision;
    let permit = if reads_past { Some(call.context.past_read_permit().await) } else { None };

    // Reading all values can take seconds, so it always happens on another thread, and stops if the call
    // ends.
    let cancel_on_drop = CancelOnDrop::default();
    let cancellation = cancel_on_drop.cancellation();
    let hash = run_or_offload(&call, true, move |context| {
        let _permit = permit;
        checksum(&context.store().keys_at(&view.root, hash_revision)?, &cancellation)
    });
    Ok(HashKvResponse { header, hash: hash.await?, compact_revision, hash_revision })
}

/// Computes the CRC-32 of everything that a `Range` would return for `keys`.
///
/// Members of different versions are compared during an upgrade, so the result must never change.
fn checksum(keys: &KeysAt<'_>, cancellation: &Cancellation) -> Result<u32, Status> {
    let mut hasher = crc32fast::Hasher::new();
    let _ = keys.visit(&KeyRange::prefix([]), |file| {
        if cancellation.is_cancelled() {
            return ControlFlow::Break(());
        }

        // Include the lengths. Otherwise `ab` = `c` would have the same checksum as `a` = `bc`.
        let key = v3::key_of(file.key()).unwrap_or_default();
        for bytes in [&key[..], file.value()] {
            hasher.update(&(bytes.len() as u64).to_le_bytes());
            hasher.update(bytes);
        }

        let Stamp { create_revision, mod_revision, version, lease } = file.stamp();
        for number in [create_revision, mod_revision, version, lease] {
            hasher.update(&number.to_le_bytes());
        }
        ControlFlow::Continue(())
    })?;
    cancellation.check()?;
    Ok(hasher.finalize())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Store;

    #[test]
    fn hashing_stops_once_its_call_has_ended() {
        let store = Store::in_memory();
        store.enable_v3().unwrap();
        store.set("/a", "1").unwrap();
        let view = store.v3_view().unwrap();
        let keys = store.keys_at(&view.root, view.revision).unwrap();

        let call = CancelOnDrop::default();
        let cancellation = call.cancellation();
        assert!(checksum(&keys, &cancellation).is_ok());

        drop(call);
        assert!(checksum(&keys, &cancellation).is_err());
    }
}
