//! Streams of messages, as a handler sees them.
//!
//! ```text
//!   request body ─► Requests ─► handler ─► Responses ─► buffer ─► response body
//! ```
//! The response body polls the handler, and sends what it has written as one frame. So a stream needs no task and no
//! queue, a slow client pauses its handler, and the handler is dropped when the client leaves.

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

use super::encoding::{Encoding, Splitter, error_line, trailers};
use super::schema::{Malformed, Message, estimated_bytes};
use super::status::{Code, Status};
use crate::http::transport::http2::PIECE_BYTES;
use crate::http::transport::memory::{Holding, MemoryBudget, Reservation, SMALL_BYTES_MAX};

/// Size of the unsent responses from which a handler waits. Larger frames would save no system calls.
const UNSENT_BYTES_MAX: usize = PIECE_BYTES / 4;

/// Interval between attempts to reserve memory. In the queue of the pool, a stream that is not polled would block others.
const RESERVE_INTERVAL: Duration = Duration::from_millis(20);

/// The messages that a client sends. They have to be small, because a reservation could be held for any time.
pub(crate) struct Requests<M> {
    encoding: Encoding,
    /// `None` after its end.
    body: Option<Body>,
    received: BytesMut,
    splitter: Splitter,
    message: PhantomData<M>,
}

impl<M: Message + Default> Requests<M> {
    pub(crate) fn new(encoding: Encoding, body: Body) -> Self {
        let (received, splitter, message) = Default::default();
        Self { encoding, body: Some(body), received, splitter, message }
    }

    /// Returns the next message, or `None` once the client has closed its side. Cancelling the call loses nothing.
    pub(crate) async fn next(&mut self) -> Result<Option<M>, Status> {
        poll_fn(|context| self.poll_next(context)).await
    }

    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<M>, Status>> {
        loop {
            let length = self.splitter.length(self.encoding, &self.received)?;
            if length.unwrap_or(self.received.len()) > SMALL_BYTES_MAX {
                return Poll::Ready(Err(Status::REQUEST_TOO_LARGE));
            }
            if let Some(length) = length.filter(|length| *length <= self.received.len()) {
                // A watch keeps its key, which must not keep the whole buffer.
                let (input, mut message) =
                    (Bytes::copy_from_slice(&self.received.split_to(length)), M::default());
                return Poll::Ready(self.encoding.decode(&mut message, input).map(|()| Some(message)));
            }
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

/// The messages that a client gets.
pub(crate) struct Responses<M> {
    encoding: Encoding,
    unsent: Arc<Mutex<Unsent>>,
    memory: MemoryBudget,
    message: PhantomData<M>,
}

/// The next frame of a response.
#[derive(Default)]
struct Unsent {
    bytes: Vec<u8>,
    /// Memory of a large message among the bytes.
    reservation: Option<Reservation>,
}

impl<M: Message> Responses<M> {
    /// Sends a message. Waits first if the client has yet to read many earlier ones, or a large one finds no memory.
    pub(crate) async fn send(&self, message: &M) {
        // No waker is needed: the body returns a frame, so it is polled again.
        let is_full = || self.unsent.lock().bytes.len() >= UNSENT_BYTES_MAX;
        poll_fn(|_| if is_full() { Poll::Pending } else { Poll::Ready(()) }).await;
        let (bytes, mut reservation) = (estimated_bytes(message), None);
        while bytes > PIECE_BYTES && reservation.insert(self.memory.reserve_response(2 * bytes)).is_err() {
            tokio::time::sleep(RESERVE_INTERVAL).await;
        }
        let (open, close) = if self.encoding == Encoding::Json { ("{\"result\":", "}\n") } else { ("", "") };
        let mut unsent = self.unsent.lock();
        unsent.reservation = reservation.and_then(Result::ok);
        unsent.bytes.reserve(bytes + 16);
        unsent.bytes.extend_from_slice(open.as_bytes());
        self.encoding.encode(message, &mut unsent.bytes);
        unsent.bytes.extend_from_slice(close.as_bytes());
    }
}

/// Returns the body of a call that has one response.
pub(crate) fn response_body(encoding: Encoding, message: &dyn Message, capacity: usize) -> Body {
    let mut bytes = Vec::with_capacity(capacity);
    encoding.encode(message, &mut bytes);
    let unsent = Arc::new(Mutex::new(Unsent { bytes, reservation: None }));
    let trailers = (encoding == Encoding::Grpc).then(|| trailers(None));
    Body::new(ResponseBody { encoding, handler: None, unsent, trailers })
}

/// Returns the body of a call whose responses `handler` sends. With JSON, it waits for the first one, so that an earlier
/// error has its own HTTP status, as in etcd. `half_closed` ends that wait: only a body finds out if the client is gone.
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
            result => handler = Box::pin(async { result }),
        },
        // No waker is needed: only the handler sends, and it has just been polled.
        () = poll_fn(|_| if can_begin() { Poll::Ready(()) } else { Poll::Pending }) => {}
        () = half_closed => {}
    }
    Ok(Body::new(ResponseBody { encoding, handler: Some(handler), unsent, trailers: None }))
}

type Handler = Pin<Box<dyn Future<Output = Result<(), Status>> + Send>>;

struct ResponseBody {
    encoding: Encoding,
    /// `None` after its end.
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
        if let Some(Poll::Ready(result)) = self.handler.as_mut().map(|handler| handler.as_mut().poll(context))
        {
            self.handler = None;
            match (self.encoding, result.err()) {
                (Encoding::Grpc, error) => self.trailers = Some(trailers(error.as_ref())),
                (Encoding::Json, Some(error)) => self.unsent.lock().bytes.extend(error_line(&error).bytes()),
                (Encoding::Json, None) => {}
            }
        }
        let Unsent { bytes, reservation } = std::mem::take(&mut *self.unsent.lock());
        match self.handler {
            _ if !bytes.is_empty() => {
                let data = Bytes::from_owner(Holding { data: bytes.into(), _held: reservation });
                Poll::Ready(Some(Ok(Frame::data(data))))
            }
            Some(_) => Poll::Pending,
            None => Poll::Ready(self.trailers.take().map(Frame::trailers).map(Ok)),
        }
    }

    fn size_hint(&self) -> SizeHint {
        if self.handler.is_some() {
            SizeHint::new()
        } else {
            SizeHint::with_exact(self.unsent.lock().bytes.len() as u64)
        }
    }
}
