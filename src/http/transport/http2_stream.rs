//! Carries one request and its response over a stream of HTTP/2.
//!
//! ```text
//!   DATA frames ─► Inbox ─► RequestBody ─► handler ─► response body ─► DATA frames
//! ```
//! gRPC clients send each message in a frame of its own, and etcd's client renews all its leases at once. A
//! renewal has 15 bytes, but h2 needs about 256 bytes for each unread frame, and closes a connection that has
//! too many. So a stream copies its frames into one buffer as they arrive, even while its handler is busy.
//! The client may send more only after the handler has taken bytes from that buffer, so flow control bounds
//! the memory, however small the frames are. hyper's server cannot do this, because it reopens the window as
//! soon as it takes a frame.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::SystemTime;

use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, DATE};
use axum::http::{HeaderValue, Request, Response};
use bytes::{Bytes, BytesMut};
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http_body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;

use super::memory::SMALL_BYTES_MAX;
use super::response::ApiResponse;

/// The headers of HTTP/1 that HTTP/2 forbids (RFC 9113, section 8.2.2).
const CONNECTION_HEADERS: [&str; 6] =
    ["connection", "keep-alive", "proxy-connection", "te", "transfer-encoding", "upgrade"];

/// Passes `request` to `handle`, and returns the task that receives its body and sends the response. The task
/// ends early if the client resets the stream.
pub(super) fn serve<F: Future<Output = ApiResponse> + Send + 'static>(
    request: Request<RecvStream>,
    responder: SendResponse<Bytes>,
    handle: &impl Fn(Request<Body>) -> F,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    let (parts, stream) = request.into_parts();
    let mut inbox = None;
    let mut body = Body::empty();
    if !stream.is_end_stream() {
        let length = parts.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        let shared = Arc::new(Mutex::new(Inbox { stream, unread: BytesMut::new(), end: None, reader: None }));
        // Only the body owns the inbox, so that h2 discards further frames once the handler has dropped it.
        inbox = Some(Arc::downgrade(&shared));
        body = Body::new(RequestBody { inbox: shared, bytes_left: length });
    }
    let response = Box::pin(handle(Request::from_parts(parts, body)));

    Box::pin(async move {
        let mut responding = pin!(respond(responder, response));
        poll_fn(|context| {
            if let Some(inbox) = inbox.as_ref().and_then(Weak::upgrade) {
                inbox.lock().receive(context);
            }
            responding.as_mut().poll(context)
        })
        .await;
    })
}

/// The part of a request's body that has arrived, and that the handler has not read yet.
struct Inbox {
    stream: RecvStream,
    unread: BytesMut,
    /// How the body has ended. `None` while more can arrive.
    end: Option<Result<(), h2::Error>>,
    /// The reader of the body, while it waits.
    reader: Option<Waker>,
}

impl Inbox {
    /// Takes all frames that have arrived. Call this from the stream's task, before polling the handler.
    fn receive(&mut self, context: &mut Context<'_>) {
        while self.end.is_none()
            && let Poll::Ready(data) = self.stream.poll_data(context)
        {
            match data {
                Some(Ok(data)) => self.unread.extend_from_slice(&data),
                Some(Err(error)) => self.end = Some(Err(error)),
                None => self.end = Some(Ok(())),
            }
            if let Some(reader) = self.reader.take()
                && !reader.will_wake(context.waker())
            {
                reader.wake();
            }
        }
    }

    /// Lets the client send `bytes` more.
    fn reopen_window(&mut self, bytes: usize) {
        // This can fail only if h2 has closed the stream, and has returned its share of the window already.
        let _ = self.stream.flow_control().release_capacity(bytes);
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.reopen_window(self.unread.len());
    }
}

struct RequestBody {
    inbox: Arc<Mutex<Inbox>>,
    /// How much of the `Content-Length` is unread, if the request has one. h2 verifies that length.
    bytes_left: Option<u64>,
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let Self { inbox, bytes_left } = self.get_mut();
        let mut inbox = inbox.lock();
        if inbox.unread.is_empty() {
            let Some(end) = &mut inbox.end else {
                inbox.reader = Some(context.waker().clone());
                return Poll::Pending;
            };
            return Poll::Ready(std::mem::replace(end, Ok(())).err().map(Err));
        }

        // The last bytes take the buffer with them, so that an idle stream keeps none.
        let data = if inbox.unread.len() > SMALL_BYTES_MAX {
            inbox.unread.split_to(SMALL_BYTES_MAX)
        } else {
            std::mem::take(&mut inbox.unread)
        };
        inbox.reopen_window(data.len());
        *bytes_left = bytes_left.map(|left| left.saturating_sub(data.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(data.freeze()))))
    }

    fn is_end_stream(&self) -> bool {
        let inbox = self.inbox.lock();
        inbox.unread.is_empty() && matches!(inbox.end, Some(Ok(())))
    }

    fn size_hint(&self) -> SizeHint {
        self.bytes_left.map(SizeHint::with_exact).unwrap_or_default()
    }
}

/// Awaits `response`, and sends it. After an error, h2 resets the stream, which tells the client.
async fn respond(mut responder: SendResponse<Bytes>, response: impl Future<Output = ApiResponse>) {
    let response = tokio::select! {
        biased;
        _ = poll_fn(|context| responder.poll_reset(context)) => return,
        response = response => response,
    };

    let (mut head, body) = response.into_parts();
    for name in CONNECTION_HEADERS {
        head.headers.remove(name);
    }
    head.headers.entry(DATE).or_insert_with(date);

    let is_empty = body.is_end_stream();
    match responder.send_response(Response::from_parts(head, ()), is_empty) {
        Ok(_) if is_empty => {}
        Ok(mut stream) => {
            if send_body(&mut stream, body).await.is_err() {
                stream.send_reset(Reason::INTERNAL_ERROR);
            }
        }
        Err(_) => responder.send_reset(Reason::INTERNAL_ERROR),
    }
}

#[allow(clippy::disallowed_methods, reason = "the date of a response does not affect the store")]
fn date() -> HeaderValue {
    httpdate::fmt_http_date(SystemTime::now()).try_into().expect("a date is valid in a header")
}

/// Sends `body` as fast as the client reads. Fails if the body fails, or the client resets the stream.
async fn send_body(stream: &mut SendStream<Bytes>, mut body: Body) -> Result<(), h2::Error> {
    loop {
        let frame = poll_fn(|context| {
            if let Poll::Ready(reason) = stream.poll_reset(context)? {
                return Poll::Ready(Err(h2::Error::from(reason)));
            }
            let frame = ready!(Pin::new(&mut body).poll_frame(context));
            Poll::Ready(frame.transpose().map_err(|_| Reason::INTERNAL_ERROR.into()))
        });
        let Some(frame) = frame.await? else { return stream.send_data(Bytes::new(), true) };
        let data = match frame.into_data() {
            Ok(data) => data,
            Err(trailers) => return stream.send_trailers(trailers.into_trailers().unwrap_or_default()),
        };

        // h2 would buffer any amount, so wait until it can send a part. Reserve that part only now, because a
        // watch that waits for events must not hold a share of the connection's window.
        if !data.is_empty() {
            stream.reserve_capacity(1);
            while stream.capacity() == 0 {
                poll_fn(|context| stream.poll_capacity(context)).await.ok_or(Reason::CANCEL)??;
            }
        }

        let is_last = body.is_end_stream();
        stream.send_data(data, is_last)?;
        if is_last {
            return Ok(());
        }
    }
}
