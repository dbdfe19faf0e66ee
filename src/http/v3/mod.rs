//! etcd's v3 API, by gRPC and JSON, over the same tree as the v2 API.
//!
//! ```text
//!   router ─► METHODS ─► call ─► handler ─► Store
//!                         └─► wire/
//! ```
//! A handler sees messages and a [`Call`], and is the same for both encodings. A new method needs its messages in
//! `wire/messages.rs`, a handler that checks the client's rights, and a row in [`METHODS`].

mod auth;
mod call;
mod concurrency;
mod failure;
mod header;
mod kv;
mod lease;
mod refused;
mod status;
mod watch;
pub(crate) mod wire;

use std::sync::Arc;

use axum::body::Body;
use axum::http::request::Parts;

use self::call::{Answer, Call, Exchange};
use self::concurrency::{election, lock};
use self::wire::{Code, Encoding, Status};
use super::context::ApiContext;
use super::transport::busy_poll::Load;
use super::transport::response::{self, ApiResponse};

/// A method: its path in gRPC, its paths below `/v3/` and `/v3beta/`, and the call of its handler.
type Method = (&'static str, &'static [&'static str], fn(Exchange) -> Answer);

#[rustfmt::skip]
const METHODS: &[Method] = &[
    ("/etcdserverpb.KV/Range", &["kv/range"], |call| call.unary(kv::range)),
    ("/etcdserverpb.KV/Put", &["kv/put"], |call| call.unary(kv::put)),
    ("/etcdserverpb.KV/DeleteRange", &["kv/deleterange"], |call| call.unary(kv::delete_range)),
    ("/etcdserverpb.KV/Txn", &["kv/txn"], |call| call.unary(kv::txn)),
    ("/etcdserverpb.KV/Compact", &["kv/compaction"], |call| call.unary(kv::compact)),
    ("/etcdserverpb.Lease/LeaseGrant", &["lease/grant"], |call| call.unary(lease::grant)),
    ("/etcdserverpb.Lease/LeaseRevoke", &["lease/revoke", "kv/lease/revoke"], |call| call.unary(lease::revoke)),
    ("/etcdserverpb.Lease/LeaseKeepAlive", &["lease/keepalive"], |call| call.stream(lease::keep_alive)),
    ("/etcdserverpb.Lease/LeaseTimeToLive", &["lease/timetolive", "kv/lease/timetolive"], |call| call.unary(lease::time_to_live)),
    ("/etcdserverpb.Lease/LeaseLeases", &["lease/leases", "kv/lease/leases"], |call| call.unary(lease::list)),
    ("/v3lockpb.Lock/Lock", &["lock/lock"], |call| call.waiting(lock::lock)),
    ("/v3lockpb.Lock/Unlock", &["lock/unlock"], |call| call.unary(lock::unlock)),
    ("/v3electionpb.Election/Campaign", &["election/campaign"], |call| call.waiting(election::campaign)),
    ("/v3electionpb.Election/Proclaim", &["election/proclaim"], |call| call.unary(election::proclaim)),
    ("/v3electionpb.Election/Leader", &["election/leader"], |call| call.unary(election::leader)),
    ("/v3electionpb.Election/Observe", &["election/observe"], |call| call.stream(election::observe)),
    ("/v3electionpb.Election/Resign", &["election/resign"], |call| call.unary(election::resign)),
    ("/etcdserverpb.Maintenance/Status", &["maintenance/status"], |call| call.unary(status::status)),
    ("/etcdserverpb.Maintenance/Alarm", &["maintenance/alarm"], |call| call.unary(status::alarm)),
    ("/etcdserverpb.Maintenance/Defragment", &["maintenance/defragment"], |call| call.unary(status::defragment)),
    ("/etcdserverpb.Cluster/MemberList", &["cluster/member/list"], |call| call.unary(status::members)),
    ("/etcdserverpb.Auth/Authenticate", &["auth/authenticate"], |call| call.unary(auth::authenticate)),
    ("/etcdserverpb.Auth/AuthStatus", &["auth/status"], |call| call.unary(auth::status)),
    ("/etcdserverpb.Watch/Watch", &["watch"], |call| call.stream(watch::watch)),
];

/// Whether `path` belongs to this API, served or not.
pub(super) fn has_path(path: &[u8]) -> bool {
    let prefixes = ["/v3/", "/v3beta/", "/etcdserverpb.", "/v3lockpb.", "/v3electionpb."];
    prefixes.iter().any(|prefix| path.starts_with(prefix.as_bytes()))
}

/// Returns the response of a server that does not have this API.
#[cfg(feature = "cli")]
pub(super) fn refuse(parts: &Parts, reason: &str) -> ApiResponse {
    Encoding::of(&parts.headers).refusal(&Status::new(Code::Unimplemented, reason))
}

/// Handles a request whose path belongs to this API.
pub(super) async fn handle(
    context: &Arc<ApiContext>,
    parts: &Parts,
    body: &mut Body,
    load: Load,
) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, "POST") {
        return response;
    }
    let (path, encoding) = (parts.uri.path(), Encoding::of(&parts.headers));
    let json_path = path.strip_prefix("/v3/").or(path.strip_prefix("/v3beta/"));
    let is_called = |(grpc, json, _): &&Method| match encoding {
        Encoding::Grpc => path == *grpc,
        Encoding::Json => json_path.is_some_and(|path| json.contains(&path)),
    };
    let Some((_, _, serve)) = METHODS.iter().find(is_called) else {
        return match (refused::refusal(path), encoding) {
            (Some(status), _) => encoding.refusal(&status),
            (None, Encoding::Grpc) => encoding.refusal(&Status::new(Code::Unimplemented, "unknown method")),
            (None, Encoding::Json) => response::not_found(),
        };
    };
    let call = Call { context: Arc::clone(context), parts: parts.clone(), load, prepaid: Default::default() };
    let answer = call::within(wire::timeout(&parts.headers), async {
        if call.requires_leader() && !call.store().leader_and_version().0 {
            return Err(Status::NO_LEADER);
        }
        // Another member may have enabled it a moment ago.
        if !call.store().is_v3_enabled()
            && call.store().latest_v3_view().await.or(Err(Status::NO_LEADER))?.is_none()
        {
            return Err(Status::NOT_ENABLED);
        }
        serve(Exchange { call, encoding, body: std::mem::take(body), waits: false }).await
    });
    answer.await.unwrap_or_else(|mut status| {
        status.message = context.name_settings(&status.message).into();
        encoding.refusal(&status)
    })
}
