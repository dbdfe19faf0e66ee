//! [`Socket`]: frames over an upgraded connection. An idle one has no buffers.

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

/// Maximum time for which a connection discards input after its last frame. Unread input would reset the connection,
/// and the mirror could lose that frame.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// Connection to a mirror.
pub(super) struct Socket<'a> {
    context: &'a ApiContext,
    stream: UpgradedStream,
    /// Maximum length of the next frame from the mirror.
    pub(super) frame_bytes_max: usize,
    /// Input, of which the first `decoded` bytes are done.
    input: Vec<u8>,
    decoded: usize,
    /// Memory of a large frame that is being received, and the time at which it became large.
    large_input: Option<(Reservation, Instant)>,
    output: Vec<u8>,
}

/// Reason why no further frame can be received.
pub(super) enum InputError {
    /// The mirror has left.
    Ended,
    /// The member refuses the next frame.
    Refused(Error),
}

impl<'a> Socket<'a> {
    pub(super) fn new(context: &'a ApiContext, stream: UpgradedStream) -> Self {
        let (input, output) = Default::default();
        Self {
            context,
            stream,
            frame_bytes_max: HELLO_BYTES_MAX,
            input,
            decoded: 0,
            large_input: None,
            output,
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
            if self.decoded > 0 {
                self.input = self.input.split_off(std::mem::take(&mut self.decoded));
            }
            self.reserve_input().map_err(InputError::Refused)?;
            if !ready!(self.poll_read(context)) {
                return Poll::Ready(Err(InputError::Ended));
            }
        }
    }

    /// Whether bytes have arrived that are not decoded yet, such as the start of a frame.
    pub(super) fn has_input(&self) -> bool {
        self.input.len() > self.decoded
    }

    /// Applies the limits of a request's body to a large frame: those of memory and of time.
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

    /// Reads more input. Returns false at its end.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        let mut bytes = [std::mem::MaybeUninit::uninit(); SMALL_BYTES_MAX];
        let mut buffer = ReadBuf::uninit(&mut bytes);
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer));
        self.input.extend_from_slice(buffer.filled());
        Poll::Ready(result.is_ok() && !buffer.filled().is_empty())
    }

    /// Adds a frame to the output, and writes the output unless it is small.
    pub(super) async fn send(&mut self, frame: &ToMirror) -> io::Result<()> {
        protocol::encode(frame, &mut self.output).map_err(io::Error::other)?;
        if self.output.len() >= SMALL_BYTES_MAX { self.flush().await } else { Ok(()) }
    }

    /// Writes the output, and then a frame that is encoded already.
    pub(super) async fn send_encoded(&mut self, frame: &[u8]) -> io::Result<()> {
        self.stream.write_all(&std::mem::take(&mut self.output)).await?;
        self.stream.write_all(frame).await?;
        self.stream.flush().await
    }

    /// Writes the output.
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

/// Frames with one large change each, while connections send them. Without it, each slow mirror would keep a copy.
#[derive(Default)]
pub(super) struct SharedFrames(Mutex<Vec<SharedFrame>>);

type SharedFrame = (Weak<Change>, Weak<Vec<u8>>);

impl SharedFrames {
    /// Returns the encoded frame of `change`. Encodes `frame` for it, unless another connection sends one already.
    pub(super) fn encode(&self, change: &Arc<Change>, frame: &ToMirror) -> io::Result<Arc<Vec<u8>>> {
        let mut frames = self.0.lock();
        frames.retain(|(_, bytes)| bytes.strong_count() > 0);
        let known = frames.iter().find(|(known, _)| known.as_ptr() == Arc::as_ptr(change));
        if let Some(bytes) = known.and_then(|(_, bytes)| bytes.upgrade()) {
            return Ok(bytes);
        }
        let mut bytes = Vec::new();
        protocol::encode(frame, &mut bytes).map_err(io::Error::other)?;
        let bytes = Arc::new(bytes);
        frames.push((Arc::downgrade(change), Arc::downgrade(&bytes)));
        Ok(bytes)
    }
}
