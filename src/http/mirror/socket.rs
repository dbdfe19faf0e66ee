//! Sends and receives the frames of the mirror protocol over an upgraded HTTP connection. Buffers are freed
//! after use, so an idle connection holds none.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, timeout};

use crate::base::model::event::Change;
use crate::engine::mirror::protocol::{self, HELLO_BYTES_MAX, ToMember, ToMirror};
use crate::error::Error;
use crate::http::context::ApiContext;
use crate::http::transport::memory::{Reservation, SMALL_BYTES_MAX};
use crate::http::transport::upgrade::UpgradedStream;

/// After sending its last frame, the member reads and discards input for up to this long. Closing a socket
/// with unread input resets the connection, and the mirror could then lose that frame.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// Connection to a mirror.
pub(super) struct MirrorSocket<'a> {
    context: &'a ApiContext,
    stream: UpgradedStream,
    /// False for a mirror of 0.11.
    pub(super) reads_facts: bool,
    /// Maximum length of the next frame from the mirror.
    pub(super) frame_bytes_max: usize,
    /// Bytes received from the mirror. The first `decoded` of them have already been returned as frames.
    input: Vec<u8>,
    decoded: usize,
    /// While a large frame is arriving: the memory reserved for it, and when it outgrew `SMALL_BYTES_MAX`.
    large_input: Option<(Reservation, Instant)>,
    output: Vec<u8>,
}

/// Reason why no further frame can be received.
pub(super) enum InputError {
    /// The mirror has closed the connection, or reading from it failed.
    Closed,
    /// The next frame is malformed, too large or too slow, or there is no memory for it.
    Refused(Error),
}

impl<'a> MirrorSocket<'a> {
    pub(super) fn new(context: &'a ApiContext, stream: UpgradedStream, reads_facts: bool) -> Self {
        Self {
            context,
            stream,
            reads_facts,
            frame_bytes_max: HELLO_BYTES_MAX,
            input: Vec::new(),
            decoded: 0,
            large_input: None,
            output: Vec::new(),
        }
    }

    /// Polls for the next frame. Returns it with its size.
    pub(super) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<(ToMember, usize), InputError>> {
        loop {
            let decoded = protocol::decode(&self.input[self.decoded..], self.frame_bytes_max);
            if let Some((frame, bytes)) = decoded.map_err(|error| InputError::Refused(error.into()))? {
                self.decoded += bytes;
                self.large_input = None;
                return Poll::Ready(Ok((frame, bytes)));
            }

            // No complete frame is buffered. Free the bytes that are already decoded, and read more.
            if self.decoded > 0 {
                self.input = self.input.split_off(std::mem::take(&mut self.decoded));
            }
            self.reserve_input().map_err(InputError::Refused)?;
            if !ready!(self.poll_read(context)) {
                return Poll::Ready(Err(InputError::Closed));
            }
        }
    }

    /// Whether bytes have arrived that are not decoded yet, such as the start of a frame.
    pub(super) fn has_input(&self) -> bool {
        self.input.len() > self.decoded
    }

    /// Reserves memory for a large frame that is still arriving, under the same limits as an HTTP request
    /// body. Fails if there is no memory or the frame takes too long.
    fn reserve_input(&mut self) -> Result<(), Error> {
        if self.input.len() <= SMALL_BYTES_MAX {
            return Ok(());
        }
        let (memory, began) =
            self.large_input.get_or_insert_with(|| (Reservation::default(), Instant::now()));
        if began.elapsed() > self.context.limits().body_timeout {
            return Err(Error::TimedOut);
        }
        self.context.memory().grow_body(memory, self.input.len()).map_err(|_| Error::Busy)
    }

    /// Appends bytes from the connection to `input`. Returns false if the connection has closed or failed.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        let mut bytes = [std::mem::MaybeUninit::uninit(); SMALL_BYTES_MAX];
        let mut buffer = ReadBuf::uninit(&mut bytes);
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer));
        self.input.extend_from_slice(buffer.filled());
        Poll::Ready(result.is_ok() && !buffer.filled().is_empty())
    }

    /// Appends `frame` to the output buffer, and flushes the buffer if it has reached `SMALL_BYTES_MAX`.
    pub(super) async fn send(&mut self, frame: &ToMirror) -> io::Result<()> {
        let frame = if self.reads_facts { frame } else { &frame.clone().without_facts() };
        protocol::encode(frame, &mut self.output).map_err(io::Error::other)?;
        if self.output.len() >= SMALL_BYTES_MAX { self.flush().await } else { Ok(()) }
    }

    /// Writes the buffered output to the connection, followed by the already encoded `frame`.
    pub(super) async fn send_encoded(&mut self, frame: &[u8]) -> io::Result<()> {
        self.stream.write_all(&std::mem::take(&mut self.output)).await?;
        self.stream.write_all(frame).await?;
        self.stream.flush().await
    }

    /// Writes the buffered output to the connection.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.send_encoded(&[]).await
    }

    /// Sends the last frame, and gives the mirror time to read it.
    pub(super) async fn close_with(&mut self, frame: &ToMirror) -> io::Result<()> {
        self.send(frame).await?;
        self.flush().await?;
        self.stream.shutdown().await?;
        let discarding = poll_fn(|context| {
            while ready!(self.poll_read(context)) {
                self.input.clear();
            }
            Poll::Ready(())
        });
        Ok(timeout(LINGER_TIMEOUT, discarding).await?)
    }
}

/// Lets connections share the encoded frame of a large change while they are sending it. Otherwise the member
/// would hold a separate copy for each slow mirror.
#[derive(Default)]
pub(super) struct SharedFrames(Mutex<Vec<SharedFrame>>);

struct SharedFrame {
    change: Weak<Change>,
    bytes: Weak<Vec<u8>>,
}

impl SharedFrames {
    /// Encodes `frame`, which contains only `change`. If another connection is still sending the same change,
    /// returns the bytes of that connection's frame instead.
    pub(super) fn encode(&self, change: &Arc<Change>, frame: &ToMirror) -> io::Result<Arc<Vec<u8>>> {
        let mut frames = self.0.lock();
        frames.retain(|shared| shared.bytes.strong_count() > 0);
        if let Some(shared) = frames.iter().find(|shared| shared.change.as_ptr() == Arc::as_ptr(change))
            && let Some(bytes) = shared.bytes.upgrade()
        {
            return Ok(bytes);
        }

        let mut bytes = Vec::new();
        protocol::encode(frame, &mut bytes).map_err(io::Error::other)?;
        let bytes = Arc::new(bytes);
        frames.push(SharedFrame { change: Arc::downgrade(change), bytes: Arc::downgrade(&bytes) });
        Ok(bytes)
    }
}
