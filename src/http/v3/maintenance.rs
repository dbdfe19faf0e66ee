//! etcd's `Maintenance` service, which serves etcdctl's `endpoint status`, `alarm`, `defrag`, `snapshot save`
//! and `endpoint hashkv`. `MoveLeader` is in `cluster.rs`, with the membership changes.
//!
//! The handlers keep no state. Where a command of `spinney` does the same job, they translate etcd's messages
//! into the calls that serve that command, and require the same permissions. Like `/health`, reading the
//! status and the alarms requires no credentials.

use std::ops::ControlFlow;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::Call;
use super::call::{CancelOnDrop, Cancellation};
use super::kv::run_or_offload;
use super::wire::messages::*;
use super::wire::{Code, Requests, Responses, Status};
use crate::base::model::ids::MemberId;
use crate::base::problem::ProblemKind::{DiskFull, OnlyDeletes, TreeFull};
use crate::http::ETCD_VERSION;
use crate::http::routes::snapshot::spawn_backup;
use crate::http::v2::members::MembersAndLeader;
use crate::state::replica::KeysAt;
use crate::state::tree::v3::{self, KeyRange, V3Metadata};

pub(super) async fn status(call: Call, _: Empty) -> Result<StatusResponse, Status> {
    let context = &call.context;
    let store = call.store();
    let membership = MembersAndLeader::of(context);
    let leader = membership.leader;
    let applied = store.last_applied().0.get();

    let mut errors = Vec::new();
    if leader.is_none() {
        errors.push(Status::NO_LEADER.message.into_owned());
    }
    if let Some(alarm) = no_space_alarm(&call).await {
        errors.push(format!("memberID:{} alarm:NOSPACE ", alarm.member_id));
    }

    // Report a size of at least 1, because etcdctl divides by it.
    let db_size = i64::try_from(context.status().await.tree_bytes).unwrap_or(i64::MAX).max(1);
    Ok(StatusResponse {
        header: call.current_header(),
        version: ETCD_VERSION.to_owned(),
        db_size,
        db_size_in_use: db_size,
        db_size_quota: i64::try_from(store.tree_bytes_max()).unwrap_or(i64::MAX),
        storage_version: ETCD_VERSION.to_owned(),
        leader: leader.map_or(0, MemberId::get),
        raft_index: applied,
        raft_applied_index: applied,
        raft_term: store.term().get(),
        errors,
        is_learner: membership.member(context.member_id()).is_some_and(|member| !member.is_voter),
    })
}

pub(super) async fn alarm(call: Call, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let mut alarms = Vec::new();
    match request.action {
        AlarmAction::Get if request.alarm == AlarmType::Corrupt => {}
        AlarmAction::Get => alarms.extend(no_space_alarm(&call).await),
        // etcd's procedure for a full database frees space, and then disarms the alarm. Here, the alarm
        // clears by itself once there is space, so the call succeeds, and reports that it has disarmed
        // nothing.
        AlarmAction::Deactivate => call.require_root().await?,
        AlarmAction::Activate => {
            let message = "alarms are raised and cleared automatically: see `spinney cluster-health`";
            return Err(Status::new(Code::Unimplemented, message));
        }
    }
    Ok(AlarmResponse { header: call.current_header(), alarms })
}

/// Succeeds without doing anything. Spinney needs no defragmentation, because snapshots free the log's space.
pub(super) async fn defragment(call: Call, _: Empty) -> Result<HeaderResponse, Status> {
    call.requester().latest_permissions().await?.check_write_all()?;
    Ok(HeaderResponse { header: call.current_header() })
}

/// Returns a `NOSPACE` alarm if this member's disk or tree is full, or if its leader accepts only deletions.
async fn no_space_alarm(call: &Call) -> Option<AlarmMember> {
    let problems = call.context.read_state(|store| store.engine().problems()).await;
    let refuses = problems.iter().any(|problem| matches!(problem.kind, DiskFull | OnlyDeletes | TreeFull));
    let alarm = AlarmMember { member_id: call.context.member_id().get(), alarm: AlarmType::NoSpace };
    if refuses || call.store().why_full().is_some() { Some(alarm) } else { None }
}

/// etcdctl requires that the size of the data before the digest is a multiple of this.
const SECTOR_BYTES: usize = 512;

/// Maximum size of the data in one message, as in etcd. Such a message fits into the memory that the server
/// reserves for each streamed response, so a download that has begun never waits for memory.
const BLOB_BYTES_MAX: usize = 32 << 10;

/// Size of a SHA-256 digest.
const DIGEST_BYTES: u64 = 32;

/// Streams a backup of the store to `etcdctl snapshot save`.
///
/// ```text
///   │ Spinney's backup │ zeros, up to a multiple of 512 bytes │ SHA-256 of both │
/// ```
/// etcd sends whole pages of its database, followed by their SHA-256, and etcdctl discards a download whose
/// size does not fit that layout. So the backup is padded and followed by a digest, too. Spinney ignores both
/// when it reads the file, because a backup marks its own end and contains its own checksums.
pub(super) async fn snapshot(
    call: Call,
    mut requests: Requests<Empty>,
    responses: Responses<SnapshotResponse>,
) -> Result<(), Status> {
    requests.next().await?;
    call.catch_up_as_root().await?;
    let permit = call.context.backup_permit().or(Err(Status::TOO_MANY_REQUESTS))?;
    let mut chunks =
        spawn_backup(&call.context, permit).map_err(|error| Status::new(Code::Unavailable, error))?;

    // Once the first chunk has arrived, the backup has taken its view. The view may be newer than the
    // permission check above, so check again.
    let mut next_chunk = chunks.recv().await;
    call.require_root().await?;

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

/// Returns the checksum of the current keys, with which operators verify that members store the same content.
pub(super) async fn hash(call: Call, _: Empty) -> Result<HashResponse, Status> {
    let HashKvResponse { header, hash, .. } = hash_kv(call, HashKvRequest::default()).await?;
    Ok(HashResponse { header, hash })
}

/// Returns the checksum of the keys at the requested revision, or of the current keys if the revision is 0.
///
/// This reads the member's own copy without contacting the leader, so that an operator can also compare the
/// members of a cluster that has lost its quorum.
///
/// etcd's checksum also covers the history since the last compaction. Spinney's covers only the keys as they
/// were at one revision, because each member decides by itself how much history it keeps.
pub(super) async fn hash_kv(call: Call, request: HashKvRequest) -> Result<HashKvResponse, Status> {
    call.require_root().await?;
    let view = call.store().v3_view().ok_or(Status::NOT_ENABLED)?;
    let header = call.header(view.revision);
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

        let V3Metadata { create_revision, mod_revision, version, lease } = file.v3_metadata();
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
