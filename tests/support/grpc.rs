//! The transport of gRPC for clients: connections, the body of a request, the prefix of a message, and the status.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use http_body::{Body, Frame};
use hyper::HeaderMap;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;

/// Size of the prefix of a message: a flag for compression, and the length.
const PREFIX_BYTES: usize = 5;

pub(crate) async fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

/// Begins HTTP/2 on `stream`. Dropping the task closes the connection.
pub(crate) async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> hyper::Result<(http2::SendRequest<RequestBody>, JoinSet<()>)> {
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    let mut task = JoinSet::new();
    task.spawn(async { _ = connection.await });
    Ok((sender, task))
}

/// Body of a request, which ends when its sender is dropped.
pub(crate) struct RequestBody(UnboundedReceiver<Bytes>);

impl RequestBody {
    pub(crate) fn channel() -> (UnboundedSender<Bytes>, Self) {
        let (sender, receiver) = unbounded_channel();
        (sender, Self(receiver))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(context).map(|bytes| bytes.map(Frame::data).map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_closed() && self.0.is_empty()
    }
}

/// Returns `message` with its prefix.
pub(crate) fn with_prefix(message: &[u8]) -> Bytes {
    let mut frame = vec![0];
    frame.put_u32(message.len().try_into().unwrap());
    frame.extend_from_slice(message);
    frame.into()
}

/// Removes the first message from `received`, if it is complete. Returns it without its prefix.
pub(crate) fn take_message(received: &mut BytesMut) -> Option<Bytes> {
    let end = PREFIX_BYTES + received.get(1..PREFIX_BYTES)?.get_u32() as usize;
    (end <= received.len()).then(|| received.split_to(end).freeze().slice(PREFIX_BYTES..))
}

/// Returns the code and the message in the trailers of a call.
pub(crate) fn status(trailers: &HeaderMap) -> (u64, String) {
    let text = |name| trailers.get(name).map_or("", |value| value.to_str().unwrap());
    let mut parts = text("grpc-message").split('%');
    let mut message = parts.next().unwrap().as_bytes().to_vec();
    for part in parts {
        message.push(u8::from_str_radix(&part[..2], 16).unwrap());
        message.extend(part[2..].bytes());
    }
    (text("grpc-status").parse().unwrap(), String::from_utf8_lossy(&message).into_owned())
}
