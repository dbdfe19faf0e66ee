//! Tunnels for mirrors: the proxy passes the upgrade to a member, and then copies bytes in both directions.
//!
//! The proxy reads no frame, so it serves each version of the protocol. But it cannot tell a write from a read, and so a
//! read-only proxy has no tunnels.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::http::header::{CONNECTION, UPGRADE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::http::transport::limits::Limits;
use crate::http::transport::response::{self, ApiResponse};
use crate::http::transport::upgrade::Upgrade;
use crate::mirror;

/// Size of the buffer of each direction. All tunnels keep theirs, and most frames are much smaller.
const BUFFER_BYTES: usize = 4 << 10;

/// Request of a mirror for a tunnel.
pub(super) struct Tunnel {
    upgrade: Upgrade,
    /// Versions of the protocol, of which the member chooses one.
    offers: Vec<HeaderValue>,
}

impl Tunnel {
    /// Returns `None` for other requests. Call this before the hop-by-hop headers are removed.
    pub(super) fn of(parts: &Parts) -> Option<Self> {
        let upgrade = Upgrade::of(parts).filter(|_| parts.uri.path() == mirror::PATH)?;
        Some(Self { upgrade, offers: parts.headers.get_all(UPGRADE).iter().cloned().collect() })
    }

    /// Asks for the same upgrade in the request to a member.
    pub(super) fn offer(&self, headers: &mut HeaderMap) {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.extend(self.offers.iter().map(|offer| (UPGRADE, offer.clone())));
    }

    /// Connects the mirror to the member that has sent `accepted`, with status 101. The tunnel lasts until one of them
    /// closes its connection, or the proxy stops.
    pub(super) async fn open(self, accepted: Response<Incoming>, limits: &Limits) -> ApiResponse {
        let protocol = accepted.headers().get(UPGRADE).cloned();
        let (Some(protocol), Ok(member)) = (protocol, hyper::upgrade::on(accepted).await) else {
            return response::message(
                StatusCode::BAD_GATEWAY,
                "httpproxy: the upgrade of the member has failed",
            );
        };
        self.upgrade.accept(protocol, limits, |mirror, stop| async move {
            tokio::select! {
                () = copy_both_ways(mirror, TokioIo::new(member)) => {}
                () = stop => {}
            }
        })
    }
}

async fn copy_both_ways(
    mut mirror: impl AsyncRead + AsyncWrite + Unpin,
    mut member: impl AsyncRead + AsyncWrite + Unpin,
) {
    let (mut requests, mut answers) = (Pipe::new(), Pipe::new());
    let mut is_member_reading = true;
    poll_fn(|context| {
        if is_member_reading {
            match requests.poll_copy(context, &mut mirror, &mut member) {
                Poll::Ready(Ok(())) => return Poll::Ready(()),
                // The member's last frames may still be on their way. They tell the mirror which writes were made.
                Poll::Ready(Err(_)) => is_member_reading = false,
                Poll::Pending => {}
            }
        }
        answers.poll_copy(context, &mut member, &mut mirror).map(drop)
    })
    .await;
}

/// One direction of a tunnel. It reads only when it has sent everything, so a slow receiver slows the sender.
struct Pipe {
    buffer: Box<[u8]>,
    /// `written <= filled <= buffer.len()`
    written: usize,
    filled: usize,
}

impl Pipe {
    fn new() -> Self {
        Self { buffer: vec![0; BUFFER_BYTES].into(), written: 0, filled: 0 }
    }

    /// Copies until `from` ends or fails. An error is one of `to`.
    fn poll_copy(
        &mut self,
        context: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        loop {
            while self.written < self.filled {
                match ready!(Pin::new(&mut *to).poll_write(context, &self.buffer[self.written..self.filled]))?
                {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    count => self.written += count,
                }
            }
            ready!(Pin::new(&mut *to).poll_flush(context))?;
            let mut buffer = ReadBuf::new(&mut self.buffer);
            if ready!(Pin::new(&mut *from).poll_read(context, &mut buffer)).is_err()
                || buffer.filled().is_empty()
            {
                return Poll::Ready(Ok(()));
            }
            (self.written, self.filled) = (0, buffer.filled().len());
        }
    }
}
