//! A blocking client of etcd's v3 API, by gRPC and by JSON. Messages are JSON values in both cases.

use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper::{HeaderMap, Request};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinSet;

use super::protobuf::{decode, encode};
use crate::support::grpc::{self, RequestBody};
use crate::support::http_client::{self, HANG_TIMEOUT};

/// Name of a method's messages without `Request` or `Response`, its path in gRPC, and its path in JSON.
const METHODS: [(&str, &str, &str); 17] = [
    ("Range", "etcdserverpb.KV/Range", "kv/range"),
    ("Put", "etcdserverpb.KV/Put", "kv/put"),
    ("DeleteRange", "etcdserverpb.KV/DeleteRange", "kv/deleterange"),
    ("Txn", "etcdserverpb.KV/Txn", "kv/txn"),
    ("Compaction", "etcdserverpb.KV/Compact", "kv/compaction"),
    ("Watch", "etcdserverpb.Watch/Watch", "watch"),
    ("LeaseGrant", "etcdserverpb.Lease/LeaseGrant", "lease/grant"),
    ("LeaseRevoke", "etcdserverpb.Lease/LeaseRevoke", "kv/lease/revoke"),
    ("LeaseKeepAlive", "etcdserverpb.Lease/LeaseKeepAlive", "lease/keepalive"),
    ("LeaseTimeToLive", "etcdserverpb.Lease/LeaseTimeToLive", "lease/timetolive"),
    ("LeaseLeases", "etcdserverpb.Lease/LeaseLeases", "lease/leases"),
    ("Lock", "v3lockpb.Lock/Lock", "lock/lock"),
    ("Unlock", "v3lockpb.Lock/Unlock", "lock/unlock"),
    ("Campaign", "v3electionpb.Election/Campaign", "election/campaign"),
    ("Proclaim", "v3electionpb.Election/Proclaim", "election/proclaim"),
    ("Leader", "v3electionpb.Election/Leader", "election/leader"),
    ("Resign", "v3electionpb.Election/Resign", "election/resign"),
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Wire {
    Grpc,
    Json,
}

/// Connections to one server.
pub(super) struct Client {
    address: SocketAddr,
    json: http_client::Client,
    grpc: http2::SendRequest<RequestBody>,
    _connection: JoinSet<()>,
    runtime: Runtime,
}

/// A call whose responses are read one by one. Dropping it ends the call.
pub(super) enum Stream {
    Grpc { method: &'static str, requests: Option<UnboundedSender<Bytes>>, body: Incoming, buffer: BytesMut },
    Json { connection: http_client::Client, buffer: Vec<u8> },
}

impl Client {
    pub(super) fn connect(url: &str) -> Self {
        let address = url.strip_prefix("http://").unwrap().parse().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (grpc, _connection) =
            wait(&runtime, async { grpc::handshake(grpc::connect(address).await).await.unwrap() });
        Self { address, json: http_client::Client::new(address).unwrap(), grpc, _connection, runtime }
    }

    /// Returns the response to one request. An error has `code` and `message`, and in JSON the HTTP `status`.
    pub(super) fn call(&mut self, wire: Wire, method: &'static str, request: &Value) -> Value {
        if wire == Wire::Grpc {
            return match self.open_grpc(method, std::slice::from_ref(request), true) {
                Ok(mut stream) => {
                    let response = self.receive(&mut stream);
                    if response.get("code").is_none() {
                        assert_eq!(self.receive(&mut stream)["code"], 0, "{method} ends with an error");
                    }
                    response
                }
                Err(status) => status,
            };
        }
        send_json(&mut self.json, method, std::slice::from_ref(request));
        let reply = self.json.reply("POST").unwrap();
        let mut response: Value =
            serde_json::from_slice(&reply.body).unwrap_or_else(|_| panic!("{method}: {}", reply.text()));
        if reply.head.status != 200 {
            response["status"] = json!(reply.head.status);
        }
        if method == "LeaseKeepAlive" { unwrapped(response) } else { response }
    }

    /// Starts a call with `requests`. With gRPC, [`Stream::send`] adds further ones.
    pub(super) fn open(&mut self, wire: Wire, method: &'static str, requests: &[Value]) -> Stream {
        if wire == Wire::Grpc {
            return self.open_grpc(method, requests, false).unwrap();
        }
        let mut connection = http_client::Client::new(self.address).unwrap();
        send_json(&mut connection, method, requests);
        assert_eq!(connection.head().unwrap().status, 200);
        Stream::Json { connection, buffer: Vec::new() }
    }

    fn open_grpc(&mut self, method: &'static str, requests: &[Value], is_all: bool) -> Result<Stream, Value> {
        let (sender, upload) = RequestBody::channel();
        requests.iter().for_each(|request| sender.send(framed(method, request)).unwrap());
        let requests = (!is_all).then_some(sender);
        let request = Request::post(format!("http://{}/{}", self.address, paths(method).0));
        let request = request.header("content-type", "application/grpc").header("te", "trailers");
        let response = wait(&self.runtime, self.grpc.send_request(request.body(upload).unwrap()));
        let (head, body) = response.unwrap().into_parts();
        assert_eq!(
            (head.status.as_u16(), head.headers["content-type"].as_bytes()),
            (200, &b"application/grpc"[..])
        );
        if head.headers.contains_key("grpc-status") {
            return Err(status(&head.headers));
        }
        Ok(Stream::Grpc { method, requests, body, buffer: BytesMut::new() })
    }

    /// Waits for the next response of `stream`. At the end of a gRPC call, returns its status.
    pub(super) fn receive(&self, stream: &mut Stream) -> Value {
        loop {
            match stream {
                Stream::Grpc { method, body, buffer, .. } => {
                    if let Some(message) = grpc::take_message(buffer) {
                        return decode(&format!("{method}Response"), &message);
                    }
                    match wait(&self.runtime, body.frame()).expect("no status").unwrap().into_data() {
                        Ok(data) => buffer.extend_from_slice(&data),
                        Err(frame) => return status(frame.trailers_ref().unwrap()),
                    }
                }
                Stream::Json { connection, buffer } => {
                    if let Some(end) = buffer.iter().position(|&byte| byte == b'\n') {
                        return unwrapped(serde_json::from_slice(buffer.drain(..=end).as_slice()).unwrap());
                    }
                    buffer.extend(connection.chunk().unwrap().expect("the stream has ended"));
                }
            }
        }
    }
}

impl Stream {
    /// Sends a further request. Returns false for JSON, where the body of the request has ended.
    pub(super) fn send(&self, request: &Value) -> bool {
        let Self::Grpc { method, requests: Some(requests), .. } = self else { return false };
        requests.send(framed(method, request)).unwrap();
        true
    }
}

fn wait<T>(runtime: &Runtime, future: impl Future<Output = T>) -> T {
    runtime
        .block_on(async { tokio::time::timeout(HANG_TIMEOUT, future).await })
        .expect("the server does not respond")
}

fn paths(method: &str) -> (&'static str, &'static str) {
    METHODS.into_iter().find_map(|(name, grpc, json)| (name == method).then_some((grpc, json))).unwrap()
}

fn send_json(connection: &mut http_client::Client, method: &str, requests: &[Value]) {
    let body: String = requests.iter().map(|request| format!("{request}\n")).collect();
    connection.send("POST", &format!("/v3/{}", paths(method).1), &[], Some(body.as_bytes())).unwrap();
}

/// Returns the message in a line of a JSON stream.
fn unwrapped(mut line: Value) -> Value {
    assert!(line.get("result").is_some(), "{line}");
    line["result"].take()
}

fn framed(method: &str, request: &Value) -> Bytes {
    grpc::with_prefix(&encode(&format!("{method}Request"), request))
}

fn status(trailers: &HeaderMap) -> Value {
    let (code, message) = grpc::status(trailers);
    json!({"code": code, "message": message})
}
