//! Tunnels for mirrors: the proxy passes the upgrade to a member, and then copies bytes in both directions.
//!
//! The proxy does not parse the bytes, so it works with every version of the mirror protocol. But this also
//! means that it cannot tell a write from a read, so a read-only proxy refuses tunnels.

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

/// Size of the copy buffer for each direction of a tunnel. It is small because every open tunnel keeps its
/// buffers, and most messages are much smaller still.
const BUFFER_BYTES: usize = 4 << 10;

/// A mirror's request to upgrade its connection, which the proxy serves by relaying bytes to and from a
/// member.
pub(super) struct Tunnel {
    upgrade: Upgrade,
    /// The protocol versions that the mirror offers in its `Upgrade` headers. The member chooses one.
    offers: Vec<HeaderValue>,
}

impl Tunnel {
    /// Recognises a mirror's upgrade request, and returns `None` for any other request. Call this before the
    /// hop-by-hop headers are removed, because `Upgrade` is one of them.
    pub(super) fn of(parts: &Parts) -> Option<Self> {
        let upgrade = Upgrade::of(parts)?;
        if parts.uri.path() != protocol::PATH {
            return None;
        }
        Some(Self { upgrade, offers: parts.headers.get_all(UPGRADE).iter().cloned().collect() })
    }

    /// Adds the mirror's upgrade headers to the `headers` of the request that is sent to a member.
    pub(super) fn offer(&self, headers: &mut HeaderMap) {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.extend(self.offers.iter().map(|offer| (UPGRADE, offer.clone())));
    }

    /// Connects the mirror to a member. `accepted` is the member's response with status 101, and the result
    /// is the response for the mirror. The tunnel lasts until either side closes its connection, or the proxy
    /// stops.
    pub(super) async fn open(self, accepted: Response<Incoming>, limits: &Limits) -> ApiResponse {
        let protocol = accepted.headers().get(UPGRADE).cloned();
        let (Some(protocol), Ok(member)) = (protocol, hyper::upgrade::on(accepted).await) else {
            return response::message(
                StatusCode::BAD_GATEWAY,
                "httpproxy: the connection to the member could not be upgraded",
            );
        };

        self.upgrade.accept(protocol, limits, |mirror, stop| async move {
            let (from_mirror, to_mirror) = split(mirror);
            let (from_member, to_member) = split(TokioIo::new(member));
            tokio::select! {
                // A failed write to the member does not end the tunnel. The member's last messages may still
                // be on their way, and they tell the mirror which writes were applied.
                Ok(()) = copy(from_mirror, to_member) => {}
                _ = copy(from_member, to_mirror) => {}
                () = stop => {}
            }
        })
    }
}

/// Copies bytes until `from` ends or fails, both of which return `Ok`. An error always means that writing to
/// `to` failed. `tokio::io::copy` would not tell read errors from write errors.
async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        to.write_all(&buffer[..count]).await?;
        to.flush().await?;
    }
    Ok(())
}
