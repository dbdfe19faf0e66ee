//! etcd's `Lock` service. Locking waits until the client's key is first in the queue, and unlocking deletes
//! it.

use bytes::Bytes;

use super::queue::Contender;
use crate::http::v3::wire::Status;
use crate::http::v3::wire::messages::*;
use crate::http::v3::{Call, kv};

pub(in crate::http::v3) async fn lock(call: Call, request: LockRequest) -> Result<LockResponse, Status> {
    let mut permissions = call.local_permissions().await?;
    let mut contender =
        Contender::join(&call, &mut permissions, request.name, request.lease, Bytes::new()).await?;
    let header = contender.wait(&call, &mut permissions).await?;
    Ok(LockResponse { header, key: contender.own.key.clone() })
}

pub(in crate::http::v3) async fn unlock(
    call: Call,
    request: UnlockRequest,
) -> Result<HeaderResponse, Status> {
    let request = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    Ok(HeaderResponse { header: kv::delete_range(call, request).await?.header })
}
