//! `GET /spinney/v1/snapshot`: sends a backup of the store, while reads and writes continue.
//!
//! ```text
//!   request ─► linearizable read ─► authorization ─► thread: Store::backup ─► bounded channel ─► body
//! ```
//! The channel gives backpressure: the thread waits for a slow client. The thread exits when the client
//! disconnects or the server stops.
//!
//! `stale=true` skips the linearizable read, so that a member without a quorum sends what it has. As for any local read,
//! the member's own users and roles then decide.

use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_TYPE, HeaderValue};
use axum::http::request::Parts;
use axum::http::{Method, Response};
use http_body::{Body as HttpBody, Frame};
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use crate::compat::form::Parameters;
use crate::http::auth::Requester;
use crate::http::context::ApiContext;
use crate::http::transport::own_thread::SpawnError;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID, X_ETCD_INDEX};
use crate::http::v2::error::ApiError;
use crate::http::v2::keys::ParameterReader;

/// Maximum number of backup chunks that are queued for the client. Each chunk contains up to 256 KiB.
const CHUNKS_MAX: usize = 4;

/// Handles a request for a backup.
pub(crate) async fn handle(context: &ApiContext, parts: &Parts) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, Method::GET.as_str()) {
        return response;
    }
    let response = start_backup(context, parts).await;
    let mut response = response.unwrap_or_else(ApiError::into_response);
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    response
}

async fn start_backup(context: &ApiContext, parts: &Parts) -> Result<ApiResponse, ApiError> {
    let query = parts.uri.query().unwrap_or_default().as_bytes();
    let query = Parameters::parse(b"", query).map_err(|cause| ApiError::without_index(210, cause))?;

    let requester = Requester::new(context, parts);
    let mut permissions = if ParameterReader(&query).flag("stale")? {
        requester.local_permissions().await
    } else {
        // Catch up with the leader first, so that the backup contains all acknowledged writes, and the permission
        // check sees the current users.
        requester.latest_permissions().await?
    };
    permissions.check_root()?;

    let index = context.store().index();
    let mut chunks = spawn_backup(context, context.backup_permit()?)?;

    // Wait for the first chunk before sending the headers, so that an early failure gets an error status.
    let first = match chunks.recv().await {
        Some(Ok(chunk)) => chunk,
        Some(Err(error)) => return Err(ApiError::without_index(300, error.to_string())),
        None => return Err(ApiError::without_index(300, "the backup stopped before any data was sent")),
    };

    // The backup has taken its view by now, which may be newer than the first check.
    permissions.refresh(context.store()).check_root()?;

    let mut response = Response::new(Body::new(BackupBody { first: Some(first), chunks }));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    response::number(headers, X_ETCD_INDEX, index.get());
    Ok(response)
}

/// Starts a thread that writes a backup, and returns the channel on which its chunks arrive. The thread
/// exits, and releases `permit`, when the backup is complete or the receiver is dropped.
///
/// The backup can be stale, unless a linearizable read precedes the call.
pub(in crate::http) fn spawn_backup(
    context: &ApiContext,
    permit: OwnedSemaphorePermit,
) -> Result<Receiver<io::Result<Bytes>>, SpawnError> {
    let (sender, chunks) = channel(CHUNKS_MAX);
    let store = context.store().clone();
    context.threads().start(move || {
        let _permit = permit;
        // If the error cannot be sent, the client has already disconnected.
        if let Err(error) = store.backup_stale(ChunkWriter(&sender)) {
            let _ = sender.blocking_send(Err(io::Error::other(error)));
        }
    })?;
    Ok(chunks)
}

/// A writer that passes each chunk of a backup to the response body. It blocks while the channel is full.
struct ChunkWriter<'a>(&'a Sender<io::Result<Bytes>>);

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A response body that streams the chunks of a backup as a background thread produces them.
struct BackupBody {
    first: Option<Bytes>,
    chunks: Receiver<io::Result<Bytes>>,
}

impl HttpBody for BackupBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }
        self.chunks.poll_recv(context).map(|chunk| chunk.map(|chunk| chunk.map(Frame::data)))
    }
}
