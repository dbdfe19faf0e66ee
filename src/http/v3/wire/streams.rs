//! Connects the handler of a streaming method to the bodies of its HTTP request and response.
//!
//! ```text
//!   request body ─► Requests ─► handler ─► Responses ─► buffer ─► response body
//! ```
//!
//! Polling the response body polls the handler, and whatever the handler has written is sent as one frame. A
//! stream therefore needs no task or queue of its own. A slow client pauses its handler, and the handler is
//! dropped when the client disconnects.

use std::convert::Infallible;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderMap;
use bytes::{Bytes, BytesMut};
use http_body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;

use super::encoding::{Encoding, MessageSplitter, error_line, trailers};
use super::schema::{Malformed, Message, estimated_bytes};
use super::status::{Code, Status};
use crate::http::transport::http2::PIECE_BYTES;
use crate::http::transport::memory::{Holding, MemoryBudget, Reservation, SMALL_BYTES_MAX};

/// Once this many response bytes are buffered, the handler waits until they are sent. Buffering more would
/// not save any system calls.
const UNSENT_BYTES_MAX: usize = PIECE_BYTES / 4;

/// How often a stream retries reserving memory for a large response. It does not wait in the memory pool's
/// queue, because the stream of a stalled client is not polled and would block everyone behind it.
const RESERVE_INTERVAL: Duration = Duration::from_millis(20);

/// The stream of messages that a client sends. Each must be small enough to need no memory reservation,
/// because a stream could hold a reservation indefinitely.
pub(crate) struct Requests<M> {
    encoding: Encoding,
    /// The HTTP request body, or `None` once it has ended.
    body: Option<Body>,
    received: BytesMut,
    splitter: MessageSplitter,
    message: PhantomData<M>,
}

impl<M: Message + Default> Requests<M> {
    pub(crate) fn new(encoding: Encoding, body: Body) -> Self {
        Self {
            encoding,
            body: Some(body),
            received: BytesMut::new(),
            splitter: MessageSplitter::default(),
            message: PhantomData,
        }
    }

    /// Returns the next message, or `None` once the client has closed its side of the stream. This is cancel
    /// safe: dropping the future loses no message.
    pub(crate) async fn next(&mut self) -> Result<Option<M>, Status> {
        poll_fn(|context| self.poll_next(context)).await
    }

    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<M>, Status>> {
        loop {
            let length = self.splitter.length(self.encoding, &self.received)?;
            if length.unwrap_or(self.received.len()) > SMALL_BYTES_MAX {
                return Poll::Ready(Err(Status::REQUEST_TOO_LARGE));
            }
            if let Some(length) = length
                && length <= self.received.len()
            {
                // Copy the message out of the buffer. Decoded fields share their input, so the key of a
                // long-lived watch would otherwise keep the whole buffer alive.
                let input = Bytes::copy_from_slice(&self.received.split_to(length));
                let mut message = M::default();
                return Poll::Ready(self.encoding.decode(&mut message, input).map(|()| Some(message)));
            }

            // No complete message is buffered, so read more of the body.
            let Some(body) = &mut self.body else {
                let is_whole = self.received.trim_ascii().is_empty();
                return Poll::Ready(if is_whole { Ok(None) } else { Err(Malformed::Syntax.into()) });
            };
            match ready!(Pin::new(body).poll_frame(context)) {
                Some(Ok(frame)) => self.received.extend_from_slice(&frame.into_data().unwrap_or_default()),
                Some(Err(error)) => return Poll::Ready(Err(Status::new(Code::Unavailable, error))),
                None => self.body = None,
            }
        }
    }
}

/// The handle through which a streaming handler sends messages to its client.
pub(crate) struct Responses<M> {
    encoding: Encoding,
    unsent: Arc<Mutex<Unsent>>,
    memory: MemoryBudget,
    message: PhantomData<M>,
}

/// Encoded messages that will be sent as the next frame of the HTTP response body.
#[derive(Default)]
struct Unsent {
    bytes: Vec<u8>,
    /// The memory reserved for a large message in `bytes`, if there is one.
    reservation: Option<Reservation>,
}

impl<M: Message> Responses<M> {
    /// Buffers `message` for sending. Waits first if the buffer is full because the client reads slowly, or
    /// if no memory is available for a large message.
    pub(crate) async fn send(&self, message: &M) {
        // Returning `Pending` without a waker is safe here. The response body, which polls this future, goes
        // on to return the full buffer as a frame, and is then polled again.
        let is_full = || self.unsent.lock().bytes.len() >= UNSENT_BYTES_MAX;
        poll_fn(|_| if is_full() { Poll::Pending } else { Poll::Ready(()) }).await;

        let bytes = estimated_bytes(message);
        let reservation = if bytes > PIECE_BYTES { Some(self.reserve(2 * bytes).await) } else { None };

        let (open, close) = if self.encoding == Encoding::Json { ("{\"result\":", "}\n") } else { ("", "") };
        let mut unsent = self.unsent.lock();
        unsent.reservation = reservation;
        unsent.bytes.reserve(bytes + 16);
        unsent.bytes.extend_from_slice(open.as_bytes());
        self.encoding.encode(message, &mut unsent.bytes);
        unsent.bytes.extend_from_slice(close.as_bytes());
    }

    /// Reserves `bytes` of memory for a response, retrying until enough is free.
    async fn reserve(&self, bytes: usize) -> Reservation {
        loop {
            if let Ok(reservation) = self.memory.reserve_response(bytes) {
                return reservation;
            }
            tokio::time::sleep(RESERVE_INTERVAL).await;
        }
    }
}

/// Builds an HTTP body that contains the single response `message`. `capacity` is the initial buffer size.
pub(crate) fn response_body(encoding: Encoding, message: &dyn Message, capacity: usize) -> Body {
    let mut bytes = Vec::with_capacity(capacity);
    encoding.encode(message, &mut bytes);
    let unsent = Arc::new(Mutex::new(Unsent { bytes, reservation: None }));
    let trailers = if encoding == Encoding::Grpc { Some(trailers(None)) } else { None };
    Body::new(ResponseBody { encoding, handler: None, unsent, trailers })
}

/// Builds an HTTP body that runs `handler` and streams the messages that it sends.
///
/// With JSON, this first waits for the handler's first message, so that an earlier error can be reported with
/// its own HTTP status, as in etcd. The wait also ends when `half_closed` reports that the client has closed
/// its sending side, because only sending a body reveals whether that client is gone.
pub(crate) async fn stream_body<M, F: Future<Output = Result<(), Status>> + Send + 'static>(
    encoding: Encoding,
    memory: MemoryBudget,
    half_closed: impl Future<Output = ()>,
    handler: impl FnOnce(Responses<M>) -> F,
) -> Result<Body, Status> {
    let unsent = Arc::<Mutex<Unsent>>::default();
    let responses = Responses { encoding, unsent: Arc::clone(&unsent), memory, message: PhantomData };
    let mut handler: Handler = Box::pin(handler(responses));

    let can_begin = || encoding == Encoding::Grpc || !unsent.lock().bytes.is_empty();
    tokio::select! {
        biased;
        result = &mut handler => match result {
            Err(status) if !can_begin() => return Err(status),
            // A finished future must not be polled again, so hand the body one that repeats the result.
            result => handler = Box::pin(async { result }),
        },
        // This needs no waker, because only the handler fills the buffer, and it has just been polled above.
        () = poll_fn(|_| if can_begin() { Poll::Ready(()) } else { Poll::Pending }) => {}
        () = half_closed => {}
    }
    Ok(Body::new(ResponseBody { encoding, handler: Some(handler), unsent, trailers: None }))
}

type Handler = Pin<Box<dyn Future<Output = Result<(), Status>> + Send>>;

struct ResponseBody {
    encoding: Encoding,
    /// The future that produces further messages, or `None` once it has finished.
    handler: Option<Handler>,
    unsent: Arc<Mutex<Unsent>>,
    trailers: Option<HeaderMap>,
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(handler) = &mut self.handler
            && let Poll::Ready(result) = handler.as_mut().poll(context)
        {
            self.handler = None;
            match (self.encoding, result.err()) {
                (Encoding::Grpc, error) => self.trailers = Some(trailers(error.as_ref())),
                (Encoding::Json, Some(error)) => self.unsent.lock().bytes.extend(error_line(&error).bytes()),
                (Encoding::Json, None) => {}
            }
        }

        // Send the buffered messages first, and the trailers once the handler has finished.
        let Unsent { bytes, reservation } = std::mem::take(&mut *self.unsent.lock());
        if !bytes.is_empty() {
            let data = Bytes::from_owner(Holding { data: bytes.into(), _held: reservation });
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        if self.handler.is_some() {
            return Poll::Pending;
        }
        Poll::Ready(self.trailers.take().map(|trailers| Ok(Frame::trailers(trailers))))
    }

    fn size_hint(&self) -> SizeHint {
        if self.handler.is_some() {
            SizeHint::new()
        } else {
            SizeHint::with_exact(self.unsent.lock().bytes.len() as u64)
        }
    }
}
