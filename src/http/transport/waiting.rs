//! Response bodies that wait for events, as watches do.
//!
//! Such a response has no end that a stopping server could wait for. So the server aborts the connection in
//! the middle of the response, and the client continues at another member. An empty but complete response
//! would look like a success.
//!
//! A client that has closed its sending side may still be reading, as `nc -N` does, or it may be gone. To
//! find out, the body sends a *probe*: a space, which JSON ignores. If the client is gone, its operating
//! system responds by resetting the connection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::{Sleep, sleep};

use super::client_stream::ConnectionState;
use super::connection::Shutdown;

/// Intervals between the probes that check whether a client that has closed its sending side is still
/// reading. The last interval repeats.
const PROBE_INTERVALS: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_secs(1), Duration::from_secs(30)];

/// Response extension that marks a body that waits for events. The connection wraps it in a [`WaitingBody`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitsForEvents;

/// Response extension that marks a watch whose unread events hold memory that other watches wait for, as in
/// the proxy. The write timeout applies to these events even with HTTP/2.
#[cfg(feature = "v3")]
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only the proxy has such watches"))]
pub(crate) struct HoldsSharedMemory;

/// Returns the error with which a response body makes hyper abort the response.
pub(crate) fn connection_aborted() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the server stops")
}

/// Wraps a response body that waits for events, such as a watch. It aborts the response when the server
/// stops, and detects a client that is gone.
pub(crate) struct WaitingBody {
    body: Body,
    connection: Arc<ConnectionState>,
    shutdown: Shutdown,
    /// Whether the body is chunked, so that the client can tell an aborted response from a complete one.
    /// False for HTTP/1.0.
    is_chunked: bool,
    /// Timer for the next check of whether the client is still reading. `None` before the first check.
    next_probe: Option<Pin<Box<Sleep>>>,
    probes_sent: usize,
    /// Whether an event has been sent only in part. No space may be sent to probe the client then, because it
    /// could end up inside a JSON value.
    is_within_event: bool,
}

impl WaitingBody {
    pub(crate) fn new(
        body: Body,
        connection: Arc<ConnectionState>,
        shutdown: Shutdown,
        is_chunked: bool,
    ) -> Self {
        connection.set_waiting(true);
        Self {
            body,
            connection,
            shutdown,
            is_chunked,
            next_probe: None,
            probes_sent: 0,
            is_within_event: false,
        }
    }

    /// Returns `Ready` when it is time to probe whether a client that has closed its sending side is still
    /// reading.
    fn poll_probe(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if !self.connection.is_half_closed() {
            return Poll::Pending;
        }
        if let Some(next) = &mut self.next_probe
            && next.as_mut().poll(context).is_pending()
        {
            return Poll::Pending;
        }

        let interval = PROBE_INTERVALS[self.probes_sent.min(PROBE_INTERVALS.len() - 1)];
        self.probes_sent += 1;
        self.next_probe = Some(Box::pin(sleep(interval)));
        Poll::Ready(())
    }
}

impl HttpBody for WaitingBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let mut polled = Pin::new(&mut self.body).poll_frame(context);
        if polled.is_pending() && self.shutdown.has_begun() {
            polled = Poll::Ready(Some(Err(axum::Error::new(connection_aborted()))));
        }

        if let Poll::Ready(Some(Err(_))) = polled
            && !self.is_chunked
        {
            // Without chunked encoding, the client would mistake a clean close for the end of the response.
            // So reset the connection.
            self.connection.abort();
        }

        // Each event ends with a newline.
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(last) = frame.data_ref().and_then(|data| data.iter().rfind(|byte| **byte != b' '))
        {
            self.is_within_event = *last != b'\n';
        }
        if polled.is_pending() && !self.is_within_event && self.poll_probe(context).is_ready() {
            return Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b" ")))));
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for WaitingBody {
    fn drop(&mut self) {
        self.connection.set_waiting(false);
    }
}
