//! Streams a backup of the store to `etcdctl snapshot save`.
//!
//! ```text
//!   │ Spinney's backup │ zeros, up to a multiple of 512 bytes │ SHA-256 of both │
//! ```
//! etcd sends whole pages of its database, followed by their SHA-256, and etcdctl discards a download whose
//! size does not fit that layout. So the backup is padded and followed by a digest, too. Spinney ignores both
//! when it reads the file, because a backup marks its own end and contains its own checksums.

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::{ETCD_VERSION, catch_up_as_root, require_root};
use crate::http::routes::snapshot::spawn_backup;
use crate::http::v3::Call;
use crate::http::v3::wire::messages::{Empty, SnapshotResponse};
use crate::http::v3::wire::{Code, Requests, Responses, Status};

/// etcdctl requires that the size of the data before the digest is a multiple of this.
const SECTOR_BYTES: usize = 512;

/// Maximum size of the data in one message, as in etcd. Such a message fits into the memory that the server
/// reserves for each streamed response, so a download that has begun never waits for memory.
const BLOB_BYTES_MAX: usize = 32 << 10;

/// Size of a SHA-256 digest.
const DIGEST_BYTES: u64 = 32;

pub(in crate::http::v3) async fn snapshot(
    call: Call,
    mut requests: Requests<Empty>,
    responses: Responses<SnapshotResponse>,
) -> Result<(), Status> {
    requests.next().await?;
    catch_up_as_root(&call).await?;
    let permit = call.context.backup_permit().or(Err(Status::TOO_MANY_REQUESTS))?;
    let mut chunks =
        spawn_backup(&call.context, permit).map_err(|error| Status::new(Code::Unavailable, error))?;

    // Once the first chunk has arrived, the backup has taken its view. The view may be newer than the
    // permission check above, so check again.
    let mut next_chunk = chunks.recv().await;
    require_root(&call).await?;

    let mut digest = Sha256::new();
    let mut bytes_in_last_sector = 0;
    while let Some(chunk) = next_chunk {
        let chunk = chunk.map_err(|error| Status::new(Code::Internal, error))?;
        digest.update(&chunk);
        bytes_in_last_sector = (bytes_in_last_sector + chunk.len()) % SECTOR_BYTES;

        // The size of the backup is not known in advance, so announce only the digest. The number must not
        // be 0, because some clients stop reading then.
        for blob in chunk.chunks(BLOB_BYTES_MAX) {
            responses.send(&blob_message(chunk.slice_ref(blob), DIGEST_BYTES)).await;
        }

        // Hashing a chunk can take a millisecond, so let the other clients of this thread run in between.
        tokio::task::yield_now().await;
        next_chunk = chunks.recv().await;
    }

    let padding = vec![0; SECTOR_BYTES - bytes_in_last_sector];
    digest.update(&padding);
    responses.send(&blob_message(padding.into(), DIGEST_BYTES)).await;
    responses.send(&blob_message(Bytes::copy_from_slice(&digest.finalize()), 0)).await;
    Ok(())
}

fn blob_message(blob: Bytes, remaining_bytes: u64) -> SnapshotResponse {
    SnapshotResponse { remaining_bytes, blob, version: ETCD_VERSION.to_owned() }
}
