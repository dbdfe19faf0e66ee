//! A blocking client of the v3 API, by gRPC or JSON. Either way, a test writes and reads messages as etcd's JSON.
//!
//! The client shares no code with the server, so a wrong field number cannot cancel out.

mod protobuf;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use http_body::{Body, Frame};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{JoinHandle, JoinSet};

use super::http_client::HANG_TIMEOUT;
use protobuf::Method;

/// Size of the prefix of a gRPC message: a compression flag, and the length.
const PREFIX_BYTES: usize = 5;

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());

/// Runs `work` on the runtime of the clients. Panics if it hangs.
pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> T {
    RUNTIME.block_on(async { tokio::time::timeout(HANG_TIMEOUT, work).await.expect("the server responds") })
}

pub(crate) async fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

/// Encodes a key or a value for a message.
pub(crate) fn b64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// Decodes a key or a value of a message. An omitted field is empty.
pub(crate) fn bytes(field: &Value) -> Vec<u8> {
    STANDARD.decode(field.as_str().unwrap_or_default()).unwrap()
}

/// Like [`bytes`], but returns text.
pub(crate) fn text(field: &Value) -> String {
    String::from_utf8_lossy(&bytes(field)).into_owned()
}

/// Decodes a number of a message, with or without quotes. An omitted field is 0.
pub(crate) fn number(field: &Value) -> i64 {
    field.as_str().map(|digits| digits.parse().unwrap()).or(field.as_i64()).unwrap_or(0)
}

/// Returns the items of a repeated field, which is omitted if it is empty.
pub(crate) fn items(field: &Value) -> &[Value] {
    field.as_array().map_or(&[], Vec::as_slice)
}

/// Error of a call: gRPC's code, and the text. A broken connection has code 14, as in gRPC's clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Error {
    pub(crate) code: u64,
    pub(crate) message: String,
}

impl From<hyper::Error> for Error {
    fn from(error: hyper::Error) -> Self {
        Self { code: 14, message: format!("{error:?}") }
    }
}

/// A client. With gRPC, its clones and their calls share one connection. With JSON, each call has its own.
#[derive(Clone)]
pub(crate) struct Client {
    address: SocketAddr,
    grpc: Option<(http2::SendRequest<RequestBody>, Arc<JoinSet<()>>)>,
    headers: Vec<(&'static str, String)>,
}

impl Client {
    pub(crate) fn json(address: SocketAddr) -> Self {
        Self { address, grpc: None, headers: Vec::new() }
    }

    pub(crate) fn grpc(address: SocketAddr) -> Self {
        Self::grpc_over(address, block_on(connect(address))).unwrap()
    }

    /// Returns a client that calls by gRPC on `stream`, which is connected to `address`.
    pub(crate) fn grpc_over(
        address: SocketAddr,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> Result<Self, Error> {
        let (sender, connection) = block_on(http2::handshake(TokioExecutor::new(), TokioIo::new(stream)))?;
        // Dropping the task closes the connection.
        let mut task = JoinSet::new();
        task.spawn_on(async { _ = connection.await }, RUNTIME.handle());
        Ok(Self { grpc: Some((sender, Arc::new(task))), ..Self::json(address).with("te", "trailers") })
    }

    pub(crate) fn both(address: SocketAddr) -> [Self; 2] {
        [Self::grpc(address), Self::json(address)]
    }

    pub(crate) fn is_grpc(&self) -> bool {
        self.grpc.is_some()
    }

    /// Returns a client that also sends this header, such as `authorization` with a token.
    pub(crate) fn with(&self, name: &'static str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.push((name, value.to_owned()));
        client
    }

    /// Calls the method at `/v3/{path}`. A path that begins with a slash is sent as it is, with an empty message.
    pub(crate) fn call(&self, path: &str, request: Value) -> Result<Value, Error> {
        let mut stream = self.stream(path);
        stream.send(request);
        stream.close();
        let response = stream.next()?.expect("a call has a response");
        assert_eq!(stream.next()?, None);
        Ok(response)
    }

    /// Begins a call without waiting for it. Dropping the stream cancels the call.
    pub(crate) fn stream(&self, path: &str) -> Stream {
        let method = Method::at(path);
        let (target, content_type) = match self.grpc {
            Some(_) => (format!("http://{}{}", self.address, method.grpc_path), "application/grpc"),
            None if path.starts_with('/') => (path.to_owned(), "application/json"),
            None => (format!("/v3/{path}"), "application/json"),
        };
        let mut request = Request::post(target).header("content-type", content_type);
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let (sender, upload) = unbounded_channel();
        let mut request = request.body(RequestBody(upload)).unwrap();
        let (_context, mut connection) = (RUNTIME.enter(), JoinSet::new());
        let response = match self.grpc.clone() {
            Some((mut grpc, _)) => tokio::spawn(grpc.send_request(request)),
            None => {
                request.headers_mut().entry("host").or_insert(self.address.to_string().try_into().unwrap());
                let (mut http, task) = block_on(async {
                    http1::handshake(TokioIo::new(connect(self.address).await)).await.unwrap()
                });
                connection.spawn(async { _ = task.await });
                tokio::spawn(http.send_request(request))
            }
        };
        let (client, sender, received) = (self.clone(), Some(sender), BytesMut::new());
        Stream { client, method, sender, response, body: None, received, _connection: connection }
    }
}

/// A call in progress.
pub(crate) struct Stream {
    client: Client,
    method: Method,
    sender: Option<UnboundedSender<Bytes>>,
    response: JoinHandle<hyper::Result<Response<Incoming>>>,
    body: Option<Response<Incoming>>,
    received: BytesMut,
    _connection: JoinSet<()>,
}

impl Stream {
    pub(crate) fn send(&self, request: Value) {
        if !self.client.is_grpc() {
            return self.send_bytes(request.to_string());
        }
        self.send_bytes(with_prefix(&protobuf::encode(self.method.request, &request)));
    }

    pub(crate) fn send_bytes(&self, bytes: impl Into<Bytes>) {
        // The server may have ended the call.
        let _ = self.sender.as_ref().unwrap().send(bytes.into());
    }

    /// Closes the sending side.
    pub(crate) fn close(&mut self) {
        self.sender = None;
    }

    /// Whether the response has begun. The response to a lock request begins when the lock is acquired.
    pub(crate) fn has_responded(&self) -> bool {
        self.response.is_finished()
    }

    /// Waits for the next message. Returns `None` at the regular end of the call.
    pub(crate) fn next(&mut self) -> Result<Option<Value>, Error> {
        block_on(async {
            if self.body.is_none() {
                self.body = Some((&mut self.response).await.unwrap()?);
            }
            loop {
                if let Some(message) = self.take_message() {
                    return message.map(Some);
                }
                let response = self.body.as_mut().unwrap();
                match response.frame().await.transpose()?.map(Frame::into_data) {
                    Some(Ok(data)) => self.received.extend_from_slice(&data),
                    Some(Err(trailers)) => response.headers_mut().extend(trailers.into_trailers().unwrap()),
                    None if !self.received.trim_ascii().is_empty() || !response.status().is_success() => {
                        return parse_json(&self.received.split(), &self.method).map(Some);
                    }
                    None if self.client.is_grpc() => {
                        return grpc_status(response).map(|()| None);
                    }
                    None => return Ok(None),
                }
            }
        })
    }

    fn take_message(&mut self) -> Option<Result<Value, Error>> {
        if !self.client.is_grpc() {
            let end = self.received.iter().position(|byte| *byte == b'\n')?;
            return Some(parse_json(&self.received.split_to(end + 1), &self.method));
        }
        let end = PREFIX_BYTES + self.received.get(1..PREFIX_BYTES)?.get_u32() as usize;
        let message = protobuf::decode(self.method.response, self.received.get(PREFIX_BYTES..end)?);
        self.received.advance(end);
        assert_is_grpc(self.body.as_ref()?);
        Some(Ok(message))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.response.abort();
    }
}

/// Parses a response, a line of a stream, or an error. An error without a gRPC code gets 0.
fn parse_json(bytes: &[u8], method: &Method) -> Result<Value, Error> {
    let plain = || Error { code: 0, message: String::from_utf8_lossy(bytes).into_owned() };
    let json: Value = serde_json::from_slice(bytes).map_err(|_| plain())?;
    let error = if json["error"].is_object() { &json["error"] } else { &json };
    match error["message"].as_str() {
        Some(message) => {
            let code = error["code"].as_u64().or(error["grpc_code"].as_u64()).unwrap_or_default();
            Err(Error { code, message: message.to_owned() })
        }
        None if method.is_streaming => Ok(json.get("result").expect("a stream wraps its messages").clone()),
        None => Ok(json),
    }
}

/// Returns `message` with gRPC's prefix.
pub(crate) fn with_prefix(message: &[u8]) -> Bytes {
    let mut frame = vec![0];
    frame.put_u32(message.len().try_into().unwrap());
    frame.extend_from_slice(message);
    frame.into()
}

fn assert_is_grpc(response: &Response<Incoming>) {
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["content-type"], "application/grpc");
}

/// Returns the status of a finished call, whose trailers were added to its headers.
fn grpc_status(response: &Response<Incoming>) -> Result<(), Error> {
    assert_is_grpc(response);
    let text = |name| response.headers().get(name).map_or("", |value| value.to_str().unwrap());
    let mut parts = text("grpc-message").split('%');
    let mut message = parts.next().unwrap().as_bytes().to_vec();
    for part in parts {
        message.push(u8::from_str_radix(&part[..2], 16).unwrap());
        message.extend(part[2..].bytes());
    }
    match text("grpc-status").parse().unwrap() {
        0 => Ok(()),
        code => Err(Error { code, message: String::from_utf8_lossy(&message).into_owned() }),
    }
}

/// Body of a request, which ends when its sender is dropped.
struct RequestBody(UnboundedReceiver<Bytes>);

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
