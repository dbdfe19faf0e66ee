//! Calls the v3 API of an in-memory store. A stream is independent of how its bytes are split, and no call
//! writes to the reserved directory, except for leases, users and roles.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, Request};
use http_body::Frame;
use http_body_util::BodyExt;
use spinney::Store;
use spinney::http::Server;
use tower_service::Service;

/// Methods whose calls end with their requests. The first method is a streaming RPC.
const METHODS: &[(&str, &str)] = &[
    ("/etcdserverpb.Lease/LeaseKeepAlive", "/v3/lease/keepalive"),
    ("/etcdserverpb.KV/Txn", "/v3/kv/txn"),
    ("/etcdserverpb.KV/Range", "/v3/kv/range"),
    ("/etcdserverpb.Maintenance/HashKV", "/v3/maintenance/hashkv"),
    ("/etcdserverpb.Maintenance/MoveLeader", "/v3/maintenance/transfer-leadership"),
    ("/etcdserverpb.Cluster/MemberAdd", "/v3/cluster/member/add"),
    ("/etcdserverpb.Cluster/MemberPromote", "/v3/cluster/member/promote"),
    ("/etcdserverpb.Cluster/MemberUpdate", "/v3/cluster/member/update"),
    ("/etcdserverpb.Cluster/MemberRemove", "/v3/cluster/member/remove"),
    ("/etcdserverpb.Maintenance/Alarm", "/v3/maintenance/alarm"),
];

/// Methods that manage users and roles, in an order in which later methods find what earlier methods have
/// stored. Methods that hash a password are left out, because they take tens of milliseconds.
const AUTH_METHODS: [(&str, &str); 9] = [
    ("/etcdserverpb.Auth/RoleAdd", "/v3/auth/role/add"),
    ("/etcdserverpb.Auth/RoleGrantPermission", "/v3/auth/role/grant"),
    ("/etcdserverpb.Auth/RoleGet", "/v3/auth/role/get"),
    ("/etcdserverpb.Auth/RoleRevokePermission", "/v3/auth/role/revoke"),
    ("/etcdserverpb.Auth/UserGrantRole", "/v3/auth/user/grant"),
    ("/etcdserverpb.Auth/UserGet", "/v3/auth/user/get"),
    ("/etcdserverpb.Auth/UserRevokeRole", "/v3/auth/user/revoke"),
    ("/etcdserverpb.Auth/RoleDelete", "/v3/auth/role/delete"),
    ("/etcdserverpb.Auth/UserDelete", "/v3/auth/user/delete"),
];

/// The first byte is the chunk size. An input without a brace after it is sent by gRPC.
pub(crate) fn run(bytes: &[u8]) {
    let Some((&first, input)) = bytes.split_first() else { return };
    let is_json = input.starts_with(b"{");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async {
        let store = Store::in_memory();
        store.enable_v3().unwrap();
        let mut router = Server::new(store.clone()).router();
        let mut call = async |(grpc, json), chunk_bytes: usize| {
            let (path, kind) = if is_json { (json, "application/json") } else { (grpc, "application/grpc") };
            let chunks = Chunks(input.chunks(chunk_bytes).rev().map(Bytes::copy_from_slice).collect());
            let request = Request::post(path).header("content-type", kind).body(Body::new(chunks)).unwrap();
            let (head, body) = router.call(request).await.unwrap().into_parts();
            let body = body.collect().await.unwrap();
            let (trailers, body) = (body.trailers().cloned(), body.to_bytes());
            assert_eq!(head.status.is_success(), !(is_json && body.starts_with(b"{\"error")));
            (trailers, body)
        };
        let (split, whole) =
            (call(METHODS[0], usize::from(first) + 1).await, call(METHODS[0], usize::MAX).await);
        // An error overtakes the keepalives that have no response yet.
        let error = |(trailers, body): &(Option<HeaderMap>, Bytes)| match trailers {
            Some(trailers) => trailers.get("grpc-message").map(|message| message.as_bytes().to_vec()),
            None => body.split(|byte| *byte == b'\n').find_map(|line| {
                // Before the first message, an error has the same form as in a unary call.
                let error = &serde_json::from_slice::<serde_json::Value>(line).ok()?["error"];
                error["message"].as_str().or(error.as_str()).map(Vec::from)
            }),
        };
        assert_eq!(error(&split), error(&whole));
        assert!(error(&whole).is_some() || split == whole);
        for &method in METHODS {
            let (_, body) = call(method, usize::MAX).await;
            for line in body.split(|byte| *byte == b'\n').filter(|line| is_json && !line.is_empty()) {
                serde_json::from_slice::<serde_json::Value>(line).expect("JSON is JSON");
            }
        }
        assert!(store.get("/_spinney").is_err(), "no lease was granted");

        store.set("/_spinney/auth/users/a", r#"{"user": "a"}"#).unwrap();
        for method in AUTH_METHODS {
            call(method, usize::MAX).await;
            for file in
                store.get("/_spinney").unwrap().descendants_with_hidden().filter(|node| !node.is_dir())
            {
                let (directory, _) = file.key().rsplit_once('/').unwrap();
                assert!(
                    ["/_spinney/auth/users", "/_spinney/auth/roles"].contains(&directory),
                    "a name has escaped"
                );
            }
        }
    });
}

/// Body with these frames, from the last to the first.
struct Chunks(Vec<Bytes>);

impl http_body::Body for Chunks {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.pop().map(Frame::data).map(Ok))
    }
}
