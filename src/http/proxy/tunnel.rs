//! Tunnels for mirrors: the proxy passes the upgrade to a member, and then copies bytes in both directions.
//!
//! The proxy reads no frame, so it serves each version of the protocol. But it cannot tell a write from a read, and so a
//! read-only proxy has no tunnels.

use std::io;

use axum::http::header::{CONNECTION, UPGRADE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};

use crate::engine::mirror::protocol;
use crate::http::transport::limits::Limits;
use crate::http::transport::response::{self, ApiResponse};
use crate::http::transport::upgrade::Upgrade;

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
        let upgrade = Upgrade::of(parts).filter(|_| parts.uri.path() == protocol::PATH)?;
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
            let ((from_mirror, to_mirror), (from_member, to_member)) =
                (split(mirror), split(TokioIo::new(member)));
            tokio::select! {
                // If the member reads no more, its last frames may still be on their way. They tell the mirror which
                // writes were made.
                Ok(()) = copy(from_mirror, to_member) => {}
                _ = copy(from_member, to_mirror) => {}
                () = stop => {}
            }
        })
    }
}

/// Copies until `from` ends or fails. An error is one of `to`, which `tokio::io::copy` would not tell apart.
async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        to.write_all(&buffer[..count]).await?;
        to.flush().await?;
    }
    Ok(())
}
