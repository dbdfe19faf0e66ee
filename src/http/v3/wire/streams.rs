//! Connects the handler of a streaming method to the bodies of its HTTP request and response.
//!
//! ```text
//!   request body ─► Requests ─► handler ─► Responses ─► buffer ─► response body
//! ```
//!
//! Polling the response body polls the handler, and whatever the handler has written is sent as one frame. A
//! stream therefore needs no task or queue of its own. A slow client pauses its handler, and the handler is
//! dropped when the client disconnects.
//!
//! With HTTP/1, each frame becomes one chunk of the chunked transfer encoding. Some etcd clients parse each
//! HTTP chunk as one JSON message, so a frame never contains two JSON messages, and a message is split only
//! if there is no memory to hold it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::http::HeaderMap;
use bytes::{Bytes, BytesMut};
use http_body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;

use super::chunks::{ChunkEncoder, Envelope, LINE_END, LINE_START};
use super::encoding::{Encoding, MessageSplitter, error_line, trailers};
use super::schema::{Malformed, Message, estimated_bytes};
use super::status::{Code, Status};
use crate::http::transport::http2::CHUNK_BYTES;
use crate::http::transport::memory::{GuardedBytes, MemoryBudget, SMALL_BYTES_MAX};

/// Once this many response bytes are buffered, the handler waits until they are sent. Buffering more would
/// not save any system calls.
const UNSENT_BYTES_MAX: usize = CHUNK_BYTES / 4;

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
    unsent: Arc<Mutex<SendBuffer>>,
    memory: MemoryBudget,
    message: PhantomData<M>,
}

/// The output that will be sent as the next frames of the HTTP response body.
#[derive(Default)]
struct SendBuffer {
    /// Frames to which nothing can be appended.
    frames: VecDeque<Bytes>,
    /// The frame that follows `frames`, in which small gRPC messages are collected.
    bytes: Vec<u8>,
    /// Whether the handler has produced only some chunks of a message so far.
    is_within_message: bool,
}

impl SendBuffer {
    fn is_empty(&self) -> bool {
        self.frames.is_empty() && self.bytes.is_empty()
    }

    /// Appends a frame that is not merged with what precedes or follows it.
    fn push_frame(&mut self, frame: Bytes) {
        for frame in [std::mem::take(&mut self.bytes).into(), frame] {
            if !frame.is_empty() {
                self.frames.push_back(frame);
            }
        }
    }

    fn pop_frame(&mut self) -> Option<Bytes> {
        if self.is_empty() {
            return None;
        }
        Some(self.frames.pop_front().unwrap_or_else(|| std::mem::take(&mut self.bytes).into()))
    }
}

impl<M: Message> Responses<M> {
    pub(crate) fn encoding(&self) -> Encoding {
        self.encoding
    }

    pub(crate) fn memory(&self) -> &MemoryBudget {
        &self.memory
    }

    /// Sends `message`, waiting if the client reads slowly. A large message is sent in several steps, so a
    /// handler that drops this future must not send anything else.
    pub(crate) async fn send(&self, message: &M) {
        self.wait_for_space().await;
        let bytes = estimated_bytes(message);
        if bytes > CHUNK_BYTES {
            return Box::pin(self.send_large(message)).await;
        }

        let mut unsent = self.unsent.lock();
        if self.encoding == Encoding::Grpc {
            unsent.bytes.reserve(bytes + 16);
            self.encoding.encode(message, &mut unsent.bytes);
        } else {
            // Reserve space for base64 and for the field names.
            let mut line = Vec::with_capacity(bytes + bytes / 3 + 256);
            line.extend_from_slice(LINE_START);
            self.encoding.encode(message, &mut line);
            line.extend_from_slice(LINE_END);
            unsent.push_frame(line.into());
        }
    }

    async fn send_large(&self, message: &M) {
        let length = ChunkEncoder::of_message(self.encoding, message).measure().await;
        let envelope = Envelope::of_message(self.encoding, length);
        let encoder = ChunkEncoder::of_message(self.encoding, message);

        // Only JSON gains anything from being sent as a single frame.
        if self.encoding == Encoding::Json
            && let Ok(reservation) = self.memory.reserve_for_stream(envelope.bytes() + length)
        {
            let data = encoder.join(&envelope, length).await;
            self.send_buffer(&[], Bytes::from_owner(GuardedBytes { data, _guard: reservation })).await;
        } else {
            self.send_chunks(envelope, encoder).await;
        }
    }

    /// Sends an encoded message that consists of `head` and `buffer`, without copying the buffer.
    pub(crate) async fn send_buffer(&self, head: &[u8], buffer: Bytes) {
        self.wait_for_space().await;
        let mut unsent = self.unsent.lock();
        unsent.bytes.extend_from_slice(head);
        unsent.push_frame(buffer);
    }

    /// Sends a message whose chunks are encoded only when the client is ready for them.
    pub(crate) async fn send_chunks(&self, envelope: Envelope, mut encoder: ChunkEncoder<'_>) {
        let mut chunk = envelope.head;
        let mut has_more = true;
        while has_more {
            self.wait_for_space().await;
            chunk.reserve_exact(CHUNK_BYTES + CHUNK_BYTES / 4);
            has_more = encoder.write_chunk(&mut chunk);
            if !has_more {
                chunk.extend_from_slice(&envelope.tail);
                chunk.shrink_to_fit();
            }

            let mut unsent = self.unsent.lock();
            unsent.is_within_message = has_more;
            unsent.push_frame(std::mem::take(&mut chunk).into());
        }
    }

    /// Applies backpressure: waits until the connection has taken the buffered output, unless that output is
    /// small.
    pub(crate) async fn wait_for_space(&self) {
        // Returning `Pending` without a waker is safe here. The response body, which polls this future, goes
        // on to return a frame, and is then polled again.
        poll_fn(|_| {
            let unsent = self.unsent.lock();
            let has_space = unsent.frames.is_empty() && unsent.bytes.len() < UNSENT_BYTES_MAX;
            if has_space { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

/// Builds an HTTP body that contains the single response `message`. `capacity` is the initial buffer size.
pub(crate) fn response_body(encoding: Encoding, message: &dyn Message, capacity: usize) -> Body {
    let mut bytes = Vec::with_capacity(capacity);
    encoding.encode(message, &mut bytes);
    let unsent = Arc::new(Mutex::new(SendBuffer { bytes, ..SendBuffer::default() }));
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
    let unsent = Arc::<Mutex<SendBuffer>>::default();
    let responses = Responses { encoding, unsent: Arc::clone(&unsent), memory, message: PhantomData };
    let mut handler: StreamHandler = Box::pin(handler(responses));

    let can_begin = || encoding == Encoding::Grpc || !unsent.lock().is_empty();
    tokio::select! {
        biased;
        result = &mut handler => match result {
            Err(status) if !can_begin() => return Err(status),
            // A finished future must not be polled again, so give the body a new future that yields the same
            // result.
            result => handler = Box::pin(async { result }),
        },
        // This needs no waker, because only the handler fills the buffer, and it has just been polled above.
        () = poll_fn(|_| if can_begin() { Poll::Ready(()) } else { Poll::Pending }) => {}
        () = half_closed => {}
    }
    Ok(Body::new(ResponseBody { encoding, handler: Some(handler), unsent, trailers: None }))
}

type StreamHandler = Pin<Box<dyn Future<Output = Result<(), Status>> + Send>>;

struct ResponseBody {
    encoding: Encoding,
    /// The future that produces further messages, or `None` once it has finished.
    handler: Option<StreamHandler>,
    unsent: Arc<Mutex<SendBuffer>>,
    trailers: Option<HeaderMap>,
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        if let Some(handler) = &mut self.handler
            && let Poll::Ready(result) = handler.as_mut().poll(context)
        {
            self.handler = None;
            if self.unsent.lock().is_within_message {
                // The client would mistake an error for the rest of the message, so abort the response.
                return Poll::Ready(Some(Err(io::ErrorKind::ConnectionAborted.into())));
            }
            match (self.encoding, result.err()) {
                (Encoding::Grpc, error) => self.trailers = Some(trailers(error.as_ref())),
                (Encoding::Json, Some(error)) => self.unsent.lock().push_frame(error_line(&error).into()),
                (Encoding::Json, None) => {}
            }
        }

        // Send the buffered messages first, and the trailers once the handler has finished.
        if let Some(data) = self.unsent.lock().pop_frame() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        if self.handler.is_some() {
            return Poll::Pending;
        }
        Poll::Ready(self.trailers.take().map(|trailers| Ok(Frame::trailers(trailers))))
    }

    fn size_hint(&self) -> SizeHint {
        let unsent = self.unsent.lock();
        if self.handler.is_some() || !unsent.frames.is_empty() {
            SizeHint::new()
        } else {
            SizeHint::with_exact(unsent.bytes.len() as u64)
        }
    }
}
