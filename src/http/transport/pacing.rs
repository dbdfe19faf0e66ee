//! Backpressure for response bodies. Without it, hyper would buffer up to 16 frames for a slow client.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use http_body::{Body as HttpBody, Frame, SizeHint};

use super::chunks::wake_after_other_tasks;
use super::client_stream::ConnectionState;

/// A response body that pauses while too much of its output is unsent. The connection wakes the task after
/// the next flush.
pub(super) struct PacedBody {
    pub(super) body: Body,
    pub(super) connection: Arc<ConnectionState>,
}

impl HttpBody for PacedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.connection.is_congested() {
            return Poll::Pending;
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context)?);
        self.connection.add_unsent(frame.as_ref().and_then(Frame::data_ref).map_or(0, Bytes::len));
        if self.connection.is_congested() {
            // Some versions of hyper flush this frame only in the next poll of the connection.
            wake_after_other_tasks(context);
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
