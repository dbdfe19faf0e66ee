//! A blocking client of the v3 API, by gRPC or JSON. Either way, a test writes and reads messages as etcd's JSON.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use http_body::Frame;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::{JoinHandle, JoinSet};

use super::messages::*;
use super::schema::Message;
use super::{json, protobuf};
use crate::support::grpc::{self, RequestBody, connect};

/// Maximum time for one step. A busy machine stays far below it.
const PATIENCE: Duration = Duration::from_secs(60);

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());

/// Runs `work` on the runtime of the clients. Panics if it hangs.
pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> T {
    RUNTIME.block_on(async { tokio::time::timeout(PATIENCE, work).await.expect("the server answers") })
}

/// Encodes a key or a value for a message.
pub(crate) fn b64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// Decodes a key or a value of a message. An omitted one is empty.
pub(crate) fn text(field: &Value) -> String {
    String::from_utf8_lossy(&STANDARD.decode(field.as_str().unwrap_or_default()).unwrap()).into_owned()
}

/// Decodes a number of a message. An omitted one is 0.
pub(crate) fn number(field: &Value) -> i64 {
    field.as_str().map_or(0, |digits| digits.parse().unwrap())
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
        let (sender, task) = block_on(grpc::handshake(stream))?;
        Ok(Self { grpc: Some((sender, Arc::new(task))), ..Self::json(address) })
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
        let (method, messages) = method(path);
        let (target, content_type) = match self.grpc {
            Some(_) => (format!("http://{}{method}", self.address), "application/grpc"),
            None if path.starts_with('/') => (path.to_owned(), "application/json"),
            None => (format!("/v3/{path}"), "application/json"),
        };
        let mut request = Request::post(target).header("content-type", content_type);
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let (sender, upload) = RequestBody::channel();
        let mut request = request.body(upload).unwrap();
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
        Stream { client, messages, sender, response, body: None, received, _connection: connection }
    }
}

/// A call in progress.
pub(crate) struct Stream {
    client: Client,
    messages: Messages,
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
        let ([mut message, _], mut encoded) = ((self.messages)(), Vec::new());
        json::decode(&mut *message, request.to_string().as_bytes()).unwrap();
        protobuf::encode(&*message, &mut encoded);
        self.send_bytes(grpc::with_prefix(&encoded));
    }

    pub(crate) fn send_bytes(&self, bytes: impl Into<Bytes>) {
        // The server may have ended the call.
        let _ = self.sender.as_ref().unwrap().send(bytes.into());
    }

    /// Closes the sending side.
    pub(crate) fn close(&mut self) {
        self.sender = None;
    }

    /// Whether the response has begun. That of a lock does not while it waits.
    pub(crate) fn has_answered(&self) -> bool {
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
                        return parse_json(&self.received.split()).map(Some);
                    }
                    None if self.client.is_grpc() => {
                        let (code, message) = grpc::status(response.headers());
                        return if code == 0 { Ok(None) } else { Err(Error { code, message }) };
                    }
                    None => return Ok(None),
                }
            }
        })
    }

    fn take_message(&mut self) -> Option<Result<Value, Error>> {
        if !self.client.is_grpc() {
            let end = self.received.iter().position(|byte| *byte == b'\n')?;
            return Some(parse_json(&self.received.split_to(end + 1)));
        }
        let encoded = grpc::take_message(&mut self.received)?;
        let ([_, mut message], mut out) = ((self.messages)(), Vec::new());
        protobuf::decode(&mut *message, encoded).unwrap();
        json::encode(&*message, &mut out);
        Some(parse_json(&out))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.response.abort();
    }
}

/// Parses a response, a line of a stream, or an error. An error without a code of gRPC gets 0.
fn parse_json(bytes: &[u8]) -> Result<Value, Error> {
    let plain = || Error { code: 0, message: String::from_utf8_lossy(bytes).into_owned() };
    let json: Value = serde_json::from_slice(bytes).map_err(|_| plain())?;
    let error = if json["error"].is_object() { &json["error"] } else { &json };
    match error["message"].as_str() {
        Some(message) => {
            let code = error["code"].as_u64().or(error["grpc_code"].as_u64()).unwrap_or_default();
            Err(Error { code, message: message.to_owned() })
        }
        None => Ok(json.get("result").unwrap_or(&json).clone()),
    }
}

/// Creates an empty request and an empty response of a method.
type Messages = fn() -> [Box<dyn Message>; 2];

fn of<Q: Message + Default + 'static, R: Message + Default + 'static>() -> [Box<dyn Message>; 2] {
    [Box::<Q>::default(), Box::<R>::default()]
}

/// Returns the path in gRPC and the messages of the method at `/v3/{path}`.
fn method(path: &str) -> (&str, Messages) {
    match path {
        "kv/range" => ("/etcdserverpb.KV/Range", of::<RangeRequest, RangeResponse>),
        "kv/put" => ("/etcdserverpb.KV/Put", of::<PutRequest, PutResponse>),
        "kv/deleterange" => ("/etcdserverpb.KV/DeleteRange", of::<DeleteRangeRequest, DeleteRangeResponse>),
        "kv/txn" => ("/etcdserverpb.KV/Txn", of::<TxnRequest, TxnResponse>),
        "kv/compaction" => ("/etcdserverpb.KV/Compact", of::<CompactionRequest, HeaderResponse>),
        "/grpc.health.v1.Health/Check" | "/grpc.health.v1.Health/Watch" => {
            (path, of::<HealthCheckRequest, HealthCheckResponse>)
        }
        "watch" => ("/etcdserverpb.Watch/Watch", of::<WatchRequest, WatchResponse>),
        "lease/grant" => ("/etcdserverpb.Lease/LeaseGrant", of::<LeaseGrantRequest, LeaseGrantResponse>),
        "lease/revoke" => ("/etcdserverpb.Lease/LeaseRevoke", of::<LeaseId, HeaderResponse>),
        "lease/keepalive" => ("/etcdserverpb.Lease/LeaseKeepAlive", of::<LeaseId, LeaseKeepAliveResponse>),
        "lease/timetolive" => {
            ("/etcdserverpb.Lease/LeaseTimeToLive", of::<LeaseTimeToLiveRequest, LeaseTimeToLiveResponse>)
        }
        "lease/leases" => ("/etcdserverpb.Lease/LeaseLeases", of::<Empty, LeaseLeasesResponse>),
        "lock/lock" => ("/v3lockpb.Lock/Lock", of::<LockRequest, LockResponse>),
        "lock/unlock" => ("/v3lockpb.Lock/Unlock", of::<UnlockRequest, HeaderResponse>),
        "election/campaign" => ("/v3electionpb.Election/Campaign", of::<CampaignRequest, CampaignResponse>),
        "election/proclaim" => ("/v3electionpb.Election/Proclaim", of::<ProclaimRequest, HeaderResponse>),
        "election/leader" => ("/v3electionpb.Election/Leader", of::<LeaderRequest, LeaderResponse>),
        "election/observe" => ("/v3electionpb.Election/Observe", of::<LeaderRequest, LeaderResponse>),
        "election/resign" => ("/v3electionpb.Election/Resign", of::<ResignRequest, HeaderResponse>),
        "maintenance/status" => ("/etcdserverpb.Maintenance/Status", of::<Empty, StatusResponse>),
        "maintenance/alarm" => ("/etcdserverpb.Maintenance/Alarm", of::<AlarmRequest, AlarmResponse>),
        "maintenance/defragment" => ("/etcdserverpb.Maintenance/Defragment", of::<Empty, HeaderResponse>),
        "maintenance/snapshot" => ("/etcdserverpb.Maintenance/Snapshot", of::<Empty, SnapshotResponse>),
        "maintenance/hash" => ("/etcdserverpb.Maintenance/Hash", of::<Empty, HashResponse>),
        "maintenance/hashkv" => ("/etcdserverpb.Maintenance/HashKV", of::<HashKvRequest, HashKvResponse>),
        "maintenance/transfer-leadership" => {
            ("/etcdserverpb.Maintenance/MoveLeader", of::<MoveLeaderRequest, HeaderResponse>)
        }
        "cluster/member/add" => {
            ("/etcdserverpb.Cluster/MemberAdd", of::<MemberAddRequest, MemberAddResponse>)
        }
        "cluster/member/promote" => {
            ("/etcdserverpb.Cluster/MemberPromote", of::<MemberIdRequest, MemberListResponse>)
        }
        "cluster/member/update" => {
            ("/etcdserverpb.Cluster/MemberUpdate", of::<MemberUpdateRequest, MemberListResponse>)
        }
        "cluster/member/remove" => {
            ("/etcdserverpb.Cluster/MemberRemove", of::<MemberIdRequest, MemberListResponse>)
        }
        "cluster/member/list" => {
            ("/etcdserverpb.Cluster/MemberList", of::<MemberListRequest, MemberListResponse>)
        }
        "auth/authenticate" => {
            ("/etcdserverpb.Auth/Authenticate", of::<AuthenticateRequest, AuthenticateResponse>)
        }
        "auth/enable" => ("/etcdserverpb.Auth/AuthEnable", of::<Empty, HeaderResponse>),
        "auth/disable" => ("/etcdserverpb.Auth/AuthDisable", of::<Empty, HeaderResponse>),
        "auth/user/add" => ("/etcdserverpb.Auth/UserAdd", of::<UserAddRequest, HeaderResponse>),
        "auth/user/get" => ("/etcdserverpb.Auth/UserGet", of::<NameRequest, RolesResponse>),
        "auth/user/list" => ("/etcdserverpb.Auth/UserList", of::<Empty, UserListResponse>),
        "auth/user/delete" => ("/etcdserverpb.Auth/UserDelete", of::<NameRequest, HeaderResponse>),
        "auth/user/changepw" => {
            ("/etcdserverpb.Auth/UserChangePassword", of::<UserChangePasswordRequest, HeaderResponse>)
        }
        "auth/user/grant" => ("/etcdserverpb.Auth/UserGrantRole", of::<UserGrantRoleRequest, HeaderResponse>),
        "auth/user/revoke" => {
            ("/etcdserverpb.Auth/UserRevokeRole", of::<UserRevokeRoleRequest, HeaderResponse>)
        }
        "auth/role/add" => ("/etcdserverpb.Auth/RoleAdd", of::<NameRequest, HeaderResponse>),
        "auth/role/get" => ("/etcdserverpb.Auth/RoleGet", of::<RoleRequest, RoleGetResponse>),
        "auth/role/list" => ("/etcdserverpb.Auth/RoleList", of::<Empty, RolesResponse>),
        "auth/role/delete" => ("/etcdserverpb.Auth/RoleDelete", of::<RoleRequest, HeaderResponse>),
        "auth/role/grant" => {
            ("/etcdserverpb.Auth/RoleGrantPermission", of::<RoleGrantPermissionRequest, HeaderResponse>)
        }
        "auth/role/revoke" => {
            ("/etcdserverpb.Auth/RoleRevokePermission", of::<RoleRevokePermissionRequest, HeaderResponse>)
        }
        "auth/status" => ("/etcdserverpb.Auth/AuthStatus", of::<Empty, AuthStatusResponse>),
        _ => (path, of::<Empty, Empty>),
    }
}
