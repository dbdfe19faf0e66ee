//! Lets one thread reset all client connections of a server, so that the clients move to other members.
//!
//! A connection's task cannot reset its own socket, because a write to a stalled disk may be blocking its
//! worker thread. So each socket is behind a lock, which the task holds only during a non-blocking read or
//! write.

use std::collections::HashMap;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A TCP stream, with or without TLS.
pub(crate) trait Transport: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    fn is_tls(&self) -> bool;

    fn socket(&self) -> &TcpStream;
}

impl Transport for TcpStream {
    fn is_tls(&self) -> bool {
        false
    }

    fn socket(&self) -> &TcpStream {
        self
    }
}

#[cfg(feature = "tls")]
impl Transport for tokio_rustls::server::TlsStream<TcpStream> {
    fn is_tls(&self) -> bool {
        true
    }

    fn socket(&self) -> &TcpStream {
        self.get_ref().0
    }
}

/// The client sockets of one server, by the addresses of their slots.
#[derive(Clone, Default)]
pub(crate) struct OpenSockets(Arc<Mutex<HashMap<usize, Arc<SocketSlot>>>>);

impl OpenSockets {
    pub(super) fn register(&self, stream: Box<dyn Transport>) -> ClientSocket {
        let is_tls = stream.is_tls();
        let slot = Arc::new(SocketSlot(Mutex::new(Some((stream, Waker::noop().clone())))));
        self.0.lock().insert(Arc::as_ptr(&slot).addr(), Arc::clone(&slot));
        ClientSocket { slot, is_tls, registry: self.clone() }
    }

    pub(crate) fn reset_all(&self) {
        let slots = std::mem::take(&mut *self.0.lock());
        for slot in slots.values() {
            slot.reset();
        }
    }
}

/// A stream, and the waker of the task that serves its connection. `None` after a reset.
struct SocketSlot(Mutex<Option<(Box<dyn Transport>, Waker)>>);

impl SocketSlot {
    fn reset(&self) {
        let Some((stream, task)) = self.0.lock().take() else { return };
        // With a linger time of 0, closing sends RST. After FIN, a truncated response could look complete.
        let _ = SockRef::from(stream.socket()).set_linger(Some(Duration::ZERO));
        drop(stream);
        task.wake();
    }
}

/// The socket of one client. Reads and writes fail once it has been reset. Only one task at a time may poll
/// it.
pub(crate) struct ClientSocket {
    slot: Arc<SocketSlot>,
    is_tls: bool,
    registry: OpenSockets,
}

impl ClientSocket {
    pub(super) fn is_tls(&self) -> bool {
        self.is_tls
    }

    pub(super) fn reset(&self) {
        self.slot.reset();
    }

    fn poll<T>(
        &self,
        context: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut dyn Transport>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut slot = self.slot.0.lock();
        let Some((stream, task)) = &mut *slot else {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        };
        task.clone_from(context.waker());
        poll(Pin::new(&mut **stream), context)
    }
}

impl Drop for ClientSocket {
    fn drop(&mut self) {
        self.registry.0.lock().remove(&Arc::as_ptr(&self.slot).addr());
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll(context, |stream, context| stream.poll_read(context, buffer))
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll(context, |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(context, |stream, context| stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        // Both plain TCP and TLS support vectored writes.
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(context, |stream, context| stream.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(context, |stream, context| stream.poll_shutdown(context))
    }
}
