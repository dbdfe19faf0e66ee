//! Stream between hyper and the socket. It adds behaviour of Go's HTTP server that hyper lacks:
//!
//! - **Unescaped targets** are escaped; see [`RequestLine`].
//! - **Invalid request heads** get an error response with an explanation, not only a status.
//! - **An unread request body** is discarded before the connection closes. Otherwise the operating system
//!   resets the connection, and the client reports a broken pipe instead of the response.
//! - **A large request head** reserves memory from a shared pool. Each read is kept small, so that hyper's
//!   buffer stays small.
//! - **While a response waits for events**, the stream detects when the client closes its sending side; see
//!   [`WaitingBody`](super::waiting::WaitingBody).
//! - **HTTP/2 is read in turns.** h2 would otherwise decode a whole burst of frames before any of them is
//!   handled, and would keep the memory for them until the connection closes.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

#[cfg(feature = "v3")]
use super::authority::AuthorityFilter;
use super::chunks::{CHUNK_BYTES, wake_after_other_tasks};
use super::closings::{Cause, ClosingLog};
use super::limits::Limits;
use super::memory::{FORM_EXPANSION, Pool, Reservation, SMALL_BYTES_MAX};
use super::open_sockets::ClientSocket;
use super::write_timeout::WriteTimeout;

/// Maximum time for which a closing connection discards input.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of bytes that a closing connection discards. After that, the system resets the connection.
const LINGER_BYTES_MAX: usize = 64 << 20;

/// Number of bytes that the stream reads before hyper asks for them.
const READ_AHEAD_BYTES: usize = 1024;

/// An HTTP/2 connection lets the tasks of its streams run after it has read this many bytes.
#[cfg(feature = "v3")]
const TURN_BYTES_MAX: usize = 16 << 10;

/// Bytes that end a request head and make it invalid. They are fed to hyper to make it reject the request.
const INVALID_HEAD_END: &[u8] = b"\0\r\n\r\n";

/// State of a connection, shared by its stream and its requests. One task polls both, so relaxed atomics
/// suffice.
#[derive(Debug, Default)]
pub(crate) struct ConnectionState {
    /// Number of requests that hyper has parsed.
    requests: AtomicU64,
    /// Whether the body of the last request has not been read to its end.
    is_body_unread: AtomicBool,
    /// Whether the current response is waiting for events, as a watch does.
    is_waiting: AtomicBool,
    /// Whether the client has closed its sending side.
    is_half_closed: AtomicBool,
    /// Whether the connection must be reset instead of closed cleanly, so that the client does not mistake a
    /// truncated response for a complete one.
    is_aborted: AtomicBool,
    /// Number of bytes of a streamed response that were passed to hyper since the last flush.
    unsent: AtomicUsize,
    /// Whether any request on this connection contained a wrong password.
    had_wrong_password: AtomicBool,
    /// Whether the latest response is [`Urgent`](super::memory::Urgent): all of it must be sent within one
    /// write timeout.
    is_urgent: AtomicBool,
    /// Whether to close the connection after the response, because a large request head reserved memory while
    /// more than half of the pool was in use. Only closing the connection releases that memory.
    must_close: AtomicBool,
    /// Whether the connection has stopped carrying HTTP/1, because a response had status 101 or the client
    /// speaks HTTP/2.
    is_upgraded: AtomicBool,
    /// Number of bytes that h2 has read in the current turn.
    #[cfg(feature = "v3")]
    turn_bytes: AtomicUsize,
}

impl ConnectionState {
    /// Lets h2 read again. Call this once each time that the connection's task runs.
    #[cfg(feature = "v3")]
    pub(super) fn begin_turn(&self) {
        self.turn_bytes.store(0, Ordering::Relaxed);
    }

    pub(crate) fn begin_request(&self, has_body: bool) {
        self.requests.store(self.requests() + 1, Ordering::Relaxed);
        self.is_body_unread.store(has_body, Ordering::Relaxed);
        self.is_urgent.store(false, Ordering::Relaxed);
        self.set_waiting(false);
    }

    pub(crate) fn set_urgent(&self) {
        self.is_urgent.store(true, Ordering::Relaxed);
    }

    pub(crate) fn must_close(&self) -> bool {
        self.must_close.load(Ordering::Relaxed)
    }

    pub(crate) fn set_upgraded(&self) {
        self.is_upgraded.store(true, Ordering::Relaxed);
    }

    pub(crate) fn end_body(&self) {
        self.is_body_unread.store(false, Ordering::Relaxed);
    }

    pub(crate) fn set_waiting(&self, is_waiting: bool) {
        self.is_waiting.store(is_waiting, Ordering::Relaxed);
    }

    pub(crate) fn is_half_closed(&self) -> bool {
        self.is_half_closed.load(Ordering::Relaxed)
    }

    /// Waits until the client has closed its sending side. This future registers no waker, so only the
    /// connection's own task may poll it.
    pub(crate) async fn half_closed(&self) {
        self.set_waiting(true);
        std::future::poll_fn(|_| if self.is_half_closed() { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    pub(crate) fn abort(&self) {
        self.is_aborted.store(true, Ordering::Relaxed);
    }

    pub(crate) fn add_unsent(&self, bytes: usize) {
        self.unsent.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Whether so much output is unsent that a streamed response must pause until the next flush.
    pub(crate) fn is_congested(&self) -> bool {
        self.unsent.load(Ordering::Relaxed) >= CHUNK_BYTES
    }

    pub(crate) fn set_wrong_password(&self) {
        self.had_wrong_password.store(true, Ordering::Relaxed);
    }

    pub(crate) fn had_wrong_password(&self) -> bool {
        self.had_wrong_password.load(Ordering::Relaxed)
    }

    fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    fn is_body_unread(&self) -> bool {
        self.is_body_unread.load(Ordering::Relaxed)
    }

    /// Whether the stream has to detect that the client closes its sending side.
    fn detects_half_close(&self) -> bool {
        self.is_waiting.load(Ordering::Relaxed) && !self.is_half_closed()
    }
}

/// Wraps a client's socket, and adjusts the bytes that hyper reads from it and writes to it.
pub(crate) struct ClientStream {
    stream: WriteTimeout<ClientSocket>,
    state: Arc<ConnectionState>,
    limits: Arc<Limits>,
    address: Option<IpAddr>,
    closings: ClosingLog,
    head: HeadMemory,
    /// Parser of the current request line.
    line: RequestLine,
    #[cfg(feature = "v3")]
    filter: Option<AuthorityFilter>,
    #[cfg(feature = "v3")]
    is_http2: bool,
    /// How many requests hyper had parsed when the current request head began to arrive. `None` between
    /// requests.
    requests_before: Option<u64>,
    /// Input that hyper has not yet read.
    received: Vec<u8>,
    /// The unsent part of the error response that this stream sends in place of hyper's.
    error_response: Vec<u8>,
    /// Whether this stream has written an error response. The connection closes after that.
    has_failed: bool,
    /// The time at which a closing connection stops discarding unread input. `None` until the discarding
    /// begins.
    linger_deadline: Option<Pin<Box<Sleep>>>,
    /// Number of input bytes discarded while closing the connection.
    discarded: usize,
}

/// Tracks and reserves the memory that the request heads of one connection use.
struct HeadMemory {
    pool: Pool,
    /// Covers the largest request head so far, because hyper keeps its buffer for as long as the connection
    /// lives.
    reservation: Reservation,
    /// Number of requests that came before the head that is being read.
    request: u64,
    /// Number of bytes read so far for the current request head.
    bytes: usize,
    /// Whether a request head was refused because the pool ran out of memory. The connection closes after the
    /// error response.
    is_refused: bool,
}

impl HeadMemory {
    /// Records that `bytes` more bytes of a request head were read, and reserves memory if the head is large.
    /// Returns `false` if the pool cannot supply that memory.
    fn add(&mut self, connection: &ConnectionState, bytes: usize) -> bool {
        let before = if connection.requests() == self.request { self.bytes } else { 0 };
        self.request = connection.requests();
        self.bytes = before + bytes;

        // Decide by the earlier reads whether the head is large, because this read may include the start of
        // the body.
        if before >= SMALL_BYTES_MAX {
            self.is_refused |=
                self.pool.grow(&mut self.reservation, self.bytes.saturating_mul(FORM_EXPANSION)).is_err();
            connection.must_close.fetch_or(self.pool.is_under_pressure(), Ordering::Relaxed);
        }
        !self.is_refused
    }
}

impl ClientStream {
    pub(crate) fn new(
        stream: ClientSocket,
        state: Arc<ConnectionState>,
        limits: Arc<Limits>,
        heads: Pool,
        address: Option<IpAddr>,
        closings: ClosingLog,
    ) -> Self {
        Self {
            stream: WriteTimeout::new(stream, limits.write_timeout),
            state,
            limits,
            address,
            closings,
            head: HeadMemory {
                pool: heads,
                reservation: Reservation::default(),
                request: 0,
                bytes: 0,
                is_refused: false,
            },
            line: RequestLine::default(),
            #[cfg(feature = "v3")]
            filter: None,
            #[cfg(feature = "v3")]
            is_http2: false,
            requests_before: None,
            received: Vec::new(),
            error_response: Vec::new(),
            has_failed: false,
            linger_deadline: None,
            discarded: 0,
        }
    }

    /// Whether the client speaks HTTP/2. Reads until that is known, and keeps the input for hyper.
    #[cfg(feature = "v3")]
    pub(crate) async fn detect_http2(&mut self) -> bool {
        // This is the start of the HTTP/2 preface. No HTTP/1 request begins like it.
        let start = b"PRI * HTTP/2.0";
        while self.received.len() < start.len() && start.starts_with(&self.received) {
            if !std::future::poll_fn(|context| self.poll_read_ahead(context)).await {
                break;
            }
        }

        self.is_http2 = self.received.starts_with(start);
        if self.is_http2 {
            self.filter = Some(AuthorityFilter::NEW);
            self.state.set_upgraded();
        }
        self.is_http2
    }

    /// Reads the input of an HTTP/2 connection, unless its turn is over.
    #[cfg(feature = "v3")]
    fn poll_turn(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.state.turn_bytes.load(Ordering::Relaxed) >= TURN_BYTES_MAX {
            wake_after_other_tasks(context);
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(self.poll_filtered(context, buffer))?;
        self.state.turn_bytes.fetch_add(buffer.filled().len() - before, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }

    /// Reads input. While the authority filter is active, passes on only what the filter has examined.
    #[cfg(feature = "v3")]
    fn poll_filtered(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while let Some(filter) = &mut self.filter {
            if !filter.examine(&mut self.received) {
                self.filter = None;
            } else if let count @ 1.. = filter.next_frame.min(self.received.len()).min(buffer.remaining()) {
                filter.next_frame -= count;
                buffer.put_slice(self.received.drain(..count).as_slice());
                return Poll::Ready(Ok(()));
            } else if !ready!(self.poll_read_ahead(context)) {
                return Poll::Ready(Ok(()));
            }
        }
        self.poll_input(context, buffer)
    }

    /// Reads the input that was read ahead, or else from the socket.
    fn poll_input(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.received.is_empty() {
            return self.poll_socket(context, buffer);
        }
        self.fill(buffer);
        Poll::Ready(Ok(()))
    }

    /// Reads input into `received` before hyper asks for it. Returns `false` at the end of the input, or if
    /// the read fails.
    fn poll_read_ahead(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        let mut bytes = [0; READ_AHEAD_BYTES];
        let mut buffer = ReadBuf::new(&mut bytes);
        // A read error can be ignored here, because the next write fails as well.
        let _ = ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer));
        self.received.extend_from_slice(buffer.filled());
        Poll::Ready(!buffer.filled().is_empty())
    }

    /// Reads at most [`SMALL_BYTES_MAX`] bytes from the socket. Reads are capped because hyper doubles its
    /// buffer whenever a read fills it.
    fn poll_socket(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if buffer.remaining() <= SMALL_BYTES_MAX {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(SMALL_BYTES_MAX));
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut part))?;
        let count = part.filled().len();
        buffer.advance(count);
        Poll::Ready(Ok(()))
    }

    pub(crate) fn is_tls(&self) -> bool {
        self.stream.get_ref().is_tls()
    }

    /// Returns the stream, with the write timeout of the current response.
    fn writer(&mut self) -> Pin<&mut WriteTimeout<ClientSocket>> {
        let is_urgent = self.state.is_urgent.load(Ordering::Relaxed);
        let urgent_response = if is_urgent { Some(self.state.requests()) } else { None };
        Pin::new(self.stream.share_deadline(urgent_response))
    }

    /// Moves received bytes to `buffer`, as many as fit.
    fn fill(&mut self, buffer: &mut ReadBuf<'_>) {
        let count = self.received.len().min(buffer.remaining());
        buffer.put_slice(&self.received[..count]);
        self.received.drain(..count);
    }

    /// Checks whether `output` is hyper's error response to an invalid request head. If so, queues a response
    /// that explains the error and returns `true`, and the caller must discard `output`.
    fn replace_error(&mut self, output: &[u8]) -> bool {
        // If hyper responds although the number of requests has not grown, it failed to parse the head.
        if self.requests_before == Some(self.state.requests())
            && let Some(reason) = refusal_reason(output, &self.limits, self.head.is_refused)
        {
            let logged = format_args!("the head of its request is refused with {}", reason.trim_end());
            self.closings.report(self.address, Cause::RefusedHead, logged);
            self.error_response = error_response(&reason);
            self.has_failed = true;
            return true;
        }

        // After a response, the next input is a new request head. The exception is output that is written
        // while the request body is unread, which is `100 Continue`.
        if !self.state.is_body_unread() {
            self.line = RequestLine::default();
            self.requests_before = None;
        }
        false
    }

    fn poll_error_response(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.error_response.is_empty() {
            let count = ready!(Pin::new(&mut self.stream).poll_write(context, &self.error_response))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.error_response.drain(..count);
        }
        Poll::Ready(Ok(()))
    }

    /// Reads ahead while a response is waiting for events, because only a read reveals that the client has
    /// closed its sending side.
    fn detect_half_close(&mut self, context: &mut Context<'_>) {
        while self.state.detects_half_close() && self.received.len() < READ_AHEAD_BYTES {
            match self.poll_read_ahead(context) {
                Poll::Ready(true) => {}
                Poll::Ready(false) => {
                    self.state.is_half_closed.store(true, Ordering::Relaxed);
                    // Have the response body polled again, so that it probes whether the client is still
                    // reading.
                    context.waker().wake_by_ref();
                }
                Poll::Pending => return,
            }
        }
    }

    /// Discards input until the client closes its side, within the time and size limits.
    fn poll_linger(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let deadline = self.linger_deadline.get_or_insert_with(|| Box::pin(sleep(LINGER_TIMEOUT)));
        if deadline.as_mut().poll(context).is_ready() {
            return Poll::Ready(());
        }

        let mut bytes = [0; 16 * READ_AHEAD_BYTES];
        while self.discarded < LINGER_BYTES_MAX {
            let mut buffer = ReadBuf::new(&mut bytes);
            match ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer)) {
                Ok(()) if !buffer.filled().is_empty() => self.discarded += buffer.filled().len(),
                _ => break,
            }
        }
        Poll::Ready(())
    }
}

/// Returns the status and an explanation for `output`, hyper's bare response to an invalid request
/// head. `is_refused` means that the head was rejected for lack of memory. Returns `None` unless `output` has
/// status 400, 414 or 431.
fn refusal_reason(output: &[u8], limits: &Limits, is_refused: bool) -> Option<String> {
    // The status code follows `HTTP/1.1` and a space.
    let reason = match output.get(9..12)? {
        b"400" if is_refused => {
            "503 Service Unavailable: other requests with large heads use all buffers; try again later\n".to_owned()
        }
        b"400" => "400 Bad Request".to_owned(),
        b"414" => "414 URI Too Long: a path with its query is limited to 65534 bytes; send longer parameters as a form, in the body of the \
                   request\n"
            .to_owned(),
        b"431" => format!(
            "431 Request Header Fields Too Large: the head of a request is limited to {} bytes and {} headers\n",
            limits.head_bytes, limits.headers
        ),
        _ => return None,
    };
    Some(reason)
}

/// Builds the response for the result of [`refusal_reason`].
fn error_response(reason: &str) -> Vec<u8> {
    let status = reason.split([':', '\n']).next().unwrap_or_default();
    let length = reason.len();
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{reason}"
    );
    response.into_bytes()
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;

        #[cfg(feature = "v3")]
        if this.is_http2 {
            return this.poll_turn(context, buffer);
        }

        let before = buffer.filled().len();
        ready!(this.poll_input(context, buffer))?;
        if this.state.is_upgraded.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }

        // If no request body is outstanding, the input belongs to a request head, which may need memory.
        if !this.state.is_body_unread() && !this.head.add(&this.state, buffer.filled().len() - before) {
            // There is no memory for this head, so make it invalid. hyper then finishes its pending responses
            // and writes an error, which `replace_error` turns into status 503.
            buffer.set_filled(before);
            this.received = INVALID_HEAD_END.to_vec();
            this.fill(buffer);
        }

        // Escaping makes the request line longer. Whatever no longer fits into `buffer` stays in `received`.
        if this.line != RequestLine::Finished {
            let requests = this.state.requests();
            this.requests_before.get_or_insert(requests);
            if let Some(mut escaped) = this.line.escape(&buffer.filled()[before..]) {
                buffer.set_filled(before);
                escaped.append(&mut this.received);
                this.received = escaped;
                this.fill(buffer);
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.replace_error(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }
        self.writer().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.replace_error(slices.first().map_or(&[][..], |first| first)) {
            return Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()));
        }
        self.writer().poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_error_response(context))?;
        self.detect_half_close(context);
        ready!(self.writer().poll_flush(context))?;

        // hyper flushes only after it has written everything that it buffered, so a paused response body can
        // continue now.
        if self.state.is_congested() {
            wake_after_other_tasks(context);
        }
        self.state.unsent.store(0, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger_deadline.is_none() {
            ready!(self.poll_error_response(context))?;
            ready!(Pin::new(&mut self.stream).poll_shutdown(context))?;
        }
        if self.has_failed || self.state.is_body_unread() {
            ready!(self.poll_linger(context));
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        if self.stream.has_timed_out() {
            self.closings.report_stall(self.address, self.limits.write_timeout);
        }
        if self.state.is_aborted.load(Ordering::Relaxed) {
            self.stream.get_ref().reset();
        }
    }
}

/// An incremental parser of the request line. Each variant is a position in that line.
///
/// The parser percent-encodes the bytes of a request's path and query that Go's server accepts but hyper
/// rejects. These are the backtick, `"`, `#`, `<`, `>`, `{`, `}` and all non-ASCII bytes. The meaning of the
/// path and the query stays the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RequestLine {
    /// In the method, or in empty lines before it.
    #[default]
    Method,
    /// In the request target, which is the path and the query.
    Target,
    /// Past the request target. Nothing more needs escaping in this request.
    Finished,
}

impl RequestLine {
    /// Parses the next bytes of a connection. Returns them with the target escaped, or `None` if nothing
    /// needs an escape.
    fn escape(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut escaped: Option<Vec<u8>> = None;
        for (at, &byte) in bytes.iter().enumerate() {
            match (*self, byte) {
                (Self::Method, b' ') => *self = Self::Target,
                (Self::Target, b' ' | b'\n') => *self = Self::Finished,
                (Self::Target, byte) if needs_escape(byte) => {
                    let out = escaped.get_or_insert_with(|| bytes[..at].to_vec());
                    out.extend_from_slice(format!("%{byte:02X}").as_bytes());
                    continue;
                }
                _ => {}
            }
            if *self == Self::Finished {
                if let Some(out) = &mut escaped {
                    out.extend_from_slice(&bytes[at..]);
                }
                break;
            }
            if let Some(out) = &mut escaped {
                out.push(byte);
            }
        }
        escaped
    }
}

/// Whether hyper refuses a byte in a target that Go accepts. Both refuse control characters.
const fn needs_escape(byte: u8) -> bool {
    matches!(byte, b'"' | b'#' | b'<' | b'>' | b'`' | b'{' | b'}' | 0x80..)
}

#[cfg(test)]
mod tests {

    use super::*;

    /// Returns the result for a head that arrives in these chunks.
    fn escaped(chunks: &[&[u8]]) -> String {
        let mut line = RequestLine::default();
        let chunks = chunks.iter().map(|chunk| line.escape(chunk).unwrap_or_else(|| chunk.to_vec()));
        String::from_utf8(chunks.collect::<Vec<_>>().concat()).unwrap()
    }

    #[test]
    fn only_the_target_is_escaped() {
        let head = b"PUT /a<b?prevValue={\"a\":1}#\xfc HTTP/1.1\r\nX: <{\"\r\n\r\n{\"b\"}";
        let expected = "PUT /a%3Cb?prevValue=%7B%22a%22:1%7D%23%FC HTTP/1.1\r\nX: <{\"\r\n\r\n{\"b\"}";
        assert_eq!(escaped(&[head]), expected);
        for cut in 0..head.len() {
            assert_eq!(escaped(&[&head[..cut], &head[cut..]]), expected, "cut at {cut}");
        }
    }

    #[test]
    fn heads_without_such_bytes_are_unchanged() {
        for head in [
            &b"GET /v2/keys/a%3C?wait=true HTTP/1.1\r\nX: <\r\n\r\n"[..],
            b"\r\n\r\nGET / HTTP/1.0\r\n",
            b"\0\xff\xff",
        ] {
            assert_eq!(RequestLine::default().escape(head), None);
        }
    }
}
