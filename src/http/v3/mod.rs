//! Serves etcd's v3 API, as gRPC and as JSON, from the same tree as the v2 API.
//!
//! A *call* is one invocation of a gRPC method, and its *handler* is the function that implements the method.
//! Each v3 key is stored as a *file* in the tree. A *revision* numbers the states of the v3 keys: it grows by
//! one with each transaction that changes them. Start reading at [`METHODS`] and [`handle`], then look at
//! `kv/`.
//!
//! ```text
//!   router ─► METHODS ─► call ─► handler ─► Store
//!                         └─► wire/
//! ```
//!
//! A handler works with decoded messages and a [`Call`], so the same handler serves both encodings.
//!
//! # Adding a method
//!
//! 1. Declare its messages in `wire/messages.rs`, with the field names and tags of etcd's `.proto` files.
//! 2. Write the handler. It must check the client's permissions, at the moment that `src/http/auth/access.rs`
//!    prescribes. Copy `lease::revoke` for a write, or `kv::range` for a read.
//! 3. Add a row to [`METHODS`]. [`IncomingCall`] explains the choice between `unary`, `waiting`, `stream` and
//!    `download`. If [`UNSUPPORTED_METHODS`] lists the method, remove it there. If its gRPC package is new,
//!    add the prefix to [`has_path`]. Update `tests/surface/v3_methods.txt` as its failing test says.
//! 4. Add a test to `tests/http/v3/`. Also list a write or a linearizable read in `lagging_permissions.rs` there.
//! 5. Update `docs/reference/etcd-differences.md`, and add a line to `CHANGELOG.md`.
//!
//! If the method needs a new kind of command in the log, read "Compatibility" in `CONTRIBUTING.md` first.

mod auth;
mod call;
mod cluster;
mod concurrency;
mod errors;
mod health;
mod kv;
mod lease;
mod maintenance;
mod watch;
pub(crate) mod wire;

use std::pin::pin;
use std::sync::Arc;

use axum::body::Body;
use axum::http::request::Parts;

use self::call::{Call, IncomingCall, ResponseFuture};
pub(super) use self::watch::SharedEvents;
use self::wire::{Code, Encoding, Status};
use super::auth::token::TokenAge;
use super::context::ApiContext;
use super::transport::busy_poll::Load;
use super::transport::response::{self, ApiResponse};

/// A row in the table of methods: the gRPC path, the JSON paths below `/v3/` and `/v3beta/`, and a function
/// that runs the handler.
type Method = (&'static str, &'static [&'static str], fn(IncomingCall) -> ResponseFuture);

#[rustfmt::skip]
const METHODS: &[Method] = &[
    ("/etcdserverpb.KV/Range", &["kv/range"], |call| call.unary(kv::range)),
    ("/etcdserverpb.KV/Put", &["kv/put"], |call| call.unary(kv::put)),
    ("/etcdserverpb.KV/DeleteRange", &["kv/deleterange"], |call| call.unary(kv::delete_range)),
    ("/etcdserverpb.KV/Txn", &["kv/txn"], |call| call.unary(kv::txn)),
    ("/etcdserverpb.KV/Compact", &["kv/compaction"], |call| call.unary(kv::compact)),
    ("/etcdserverpb.Lease/LeaseGrant", &["lease/grant"], |call| call.unary(lease::grant)),
    ("/etcdserverpb.Lease/LeaseRevoke", &["lease/revoke", "kv/lease/revoke"], |call| call.unary(lease::revoke)),
    ("/etcdserverpb.Lease/LeaseKeepAlive", &["lease/keepalive"], |call| call.with_expired_tokens().stream(lease::keep_alive)),
    ("/etcdserverpb.Lease/LeaseTimeToLive", &["lease/timetolive", "kv/lease/timetolive"], |call| call.unary(lease::time_to_live)),
    ("/etcdserverpb.Lease/LeaseLeases", &["lease/leases", "kv/lease/leases"], |call| call.unary(lease::list)),
    ("/v3lockpb.Lock/Lock", &["lock/lock"], |call| call.waiting(concurrency::lock)),
    ("/v3lockpb.Lock/Unlock", &["lock/unlock"], |call| call.unary(concurrency::unlock)),
    ("/v3electionpb.Election/Campaign", &["election/campaign"], |call| call.waiting(concurrency::campaign)),
    ("/v3electionpb.Election/Proclaim", &["election/proclaim"], |call| call.unary(concurrency::proclaim)),
    ("/v3electionpb.Election/Leader", &["election/leader"], |call| call.unary(concurrency::leader)),
    ("/v3electionpb.Election/Observe", &["election/observe"], |call| call.stream(concurrency::observe)),
    ("/v3electionpb.Election/Resign", &["election/resign"], |call| call.unary(concurrency::resign)),
    ("/etcdserverpb.Maintenance/Status", &["maintenance/status"], |call| call.unary(maintenance::status)),
    ("/etcdserverpb.Maintenance/Alarm", &["maintenance/alarm"], |call| call.unary(maintenance::alarm)),
    ("/etcdserverpb.Maintenance/Defragment", &["maintenance/defragment"], |call| call.unary(maintenance::defragment)),
    ("/etcdserverpb.Maintenance/Snapshot", &["maintenance/snapshot"], |call| call.download(maintenance::snapshot)),
    ("/etcdserverpb.Maintenance/Hash", &["maintenance/hash"], |call| call.unary(maintenance::hash)),
    ("/etcdserverpb.Maintenance/HashKV", &["maintenance/hashkv"], |call| call.unary(maintenance::hash_kv)),
    ("/etcdserverpb.Maintenance/MoveLeader", &["maintenance/transfer-leadership"], |call| call.unary(cluster::move_leader)),
    ("/etcdserverpb.Cluster/MemberAdd", &["cluster/member/add"], |call| call.unary(cluster::add)),
    ("/etcdserverpb.Cluster/MemberPromote", &["cluster/member/promote"], |call| call.unary(cluster::promote)),
    ("/etcdserverpb.Cluster/MemberUpdate", &["cluster/member/update"], |call| call.unary(cluster::update)),
    ("/etcdserverpb.Cluster/MemberRemove", &["cluster/member/remove"], |call| call.unary(cluster::remove)),
    ("/etcdserverpb.Cluster/MemberList", &["cluster/member/list"], |call| call.unary(cluster::list)),
    ("/etcdserverpb.Auth/Authenticate", &["auth/authenticate"], |call| call.unary(auth::authenticate)),
    ("/etcdserverpb.Auth/AuthStatus", &["auth/status"], |call| call.unary(auth::status)),
    ("/etcdserverpb.Auth/AuthEnable", &["auth/enable"], |call| call.unary(auth::enable)),
    ("/etcdserverpb.Auth/AuthDisable", &["auth/disable"], |call| call.unary(auth::disable)),
    ("/etcdserverpb.Auth/UserAdd", &["auth/user/add"], |call| call.unary(auth::user_add)),
    ("/etcdserverpb.Auth/UserGet", &["auth/user/get"], |call| call.unary(auth::user_get)),
    ("/etcdserverpb.Auth/UserList", &["auth/user/list"], |call| call.unary(auth::user_list)),
    ("/etcdserverpb.Auth/UserDelete", &["auth/user/delete"], |call| call.unary(auth::user_delete)),
    ("/etcdserverpb.Auth/UserChangePassword", &["auth/user/changepw"], |call| call.unary(auth::user_change_password)),
    ("/etcdserverpb.Auth/UserGrantRole", &["auth/user/grant"], |call| call.unary(auth::user_grant_role)),
    ("/etcdserverpb.Auth/UserRevokeRole", &["auth/user/revoke"], |call| call.unary(auth::user_revoke_role)),
    ("/etcdserverpb.Auth/RoleAdd", &["auth/role/add"], |call| call.unary(auth::role_add)),
    ("/etcdserverpb.Auth/RoleGet", &["auth/role/get"], |call| call.unary(auth::role_get)),
    ("/etcdserverpb.Auth/RoleList", &["auth/role/list"], |call| call.unary(auth::role_list)),
    ("/etcdserverpb.Auth/RoleDelete", &["auth/role/delete"], |call| call.unary(auth::role_delete)),
    ("/etcdserverpb.Auth/RoleGrantPermission", &["auth/role/grant"], |call| call.unary(auth::role_grant_permission)),
    ("/etcdserverpb.Auth/RoleRevokePermission", &["auth/role/revoke"], |call| call.unary(auth::role_revoke_permission)),
    ("/etcdserverpb.Watch/Watch", &["watch"], |call| call.stream(watch::watch)),
    ("/grpc.health.v1.Health/Check", &[], |call| call.unary(health::check)),
    ("/grpc.health.v1.Health/Watch", &[], health::watch),
];

/// Whether `path` belongs to etcd's v3 API, even if Spinney does not implement that method.
pub(super) fn has_path(path: &[u8]) -> bool {
    let prefixes =
        ["/v3/", "/v3beta/", "/etcdserverpb.", "/v3lockpb.", "/v3electionpb.", health::PATH_PREFIX];
    prefixes.iter().any(|prefix| path.starts_with(prefix.as_bytes()))
}

/// Returns an `Unimplemented` error with `reason`, for a server that does not offer the v3 API.
#[cfg(feature = "cli")]
pub(super) fn refuse(parts: &Parts, reason: &str) -> ApiResponse {
    Encoding::of(&parts.headers).refusal(&Status::new(Code::Unimplemented, reason))
}

/// Returns an `Unavailable` error with `reason`, after which clients try another member.
pub(super) fn unavailable(parts: &Parts, reason: &str) -> ApiResponse {
    Encoding::of(&parts.headers).refusal(&Status::new(Code::Unavailable, reason))
}

/// Handles a v3 request: looks up the method by its path, and runs the method's handler.
pub(super) async fn handle(
    context: &Arc<ApiContext>,
    parts: &Arc<Parts>,
    body: &mut Body,
    load: Load,
) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, "POST") {
        return response;
    }

    let path = parts.uri.path();
    let encoding = Encoding::of(&parts.headers);
    if encoding == Encoding::Json && !context.limits().v3_allows_json {
        return response::not_found();
    }

    let json_path = path.strip_prefix("/v3/").or(path.strip_prefix("/v3beta/"));
    let is_called = |(grpc, json, _): &&Method| match encoding {
        Encoding::Grpc => path == *grpc,
        Encoding::Json => json_path.is_some_and(|path| json.contains(&path)),
    };
    let Some((_, _, serve)) = METHODS.iter().find(is_called) else {
        return match (unsupported_method(path), encoding) {
            (Some(status), _) => encoding.refusal(&status),
            (None, Encoding::Grpc) => encoding.refusal(&Status::new(Code::Unimplemented, "unknown method")),
            (None, Encoding::Json) => response::not_found(),
        };
    };

    let call = Call {
        context: Arc::clone(context),
        parts: Arc::clone(parts),
        load,
        token_age: TokenAge::WithinLifetime,
        response_reservation: Default::default(),
    };
    let response = pin!(async {
        if call.requires_leader() && !call.store().works_with_leader() {
            return Err(Status::NO_LEADER);
        }
        // Before refusing, catch up with the leader, because another member may have just enabled the v3 API.
        if !call.store().is_v3_enabled()
            && !path.starts_with(health::PATH_PREFIX)
            && call.store().latest_v3_view().await.or(Err(Status::NO_LEADER))?.is_none()
        {
            return Err(Status::NOT_ENABLED);
        }
        serve(IncomingCall { call, encoding, body: std::mem::take(body), waits: false }).await
    });
    call::with_timeout(wire::timeout(&parts.headers), response)
        .await
        .unwrap_or_else(|status| encoding.refusal(&status))
}

/// For each unsupported method: its gRPC name, its JSON path below `/v3/`, and advice on what to do instead.
#[rustfmt::skip]
const UNSUPPORTED_METHODS: &[(&str, &str, &str)] = &[
    ("Maintenance/Downgrade", "maintenance/downgrade", "`spinney export` writes the keys for another version"),
    ("KV/RangeStream", "kv/rangestream", "use Range with a limit"),
];

/// If `path` (gRPC or JSON) names an etcd method that Spinney does not support, returns an error that
/// suggests an alternative.
fn unsupported_method(path: &str) -> Option<Status> {
    let path =
        ["/etcdserverpb.", "/v3/", "/v3beta/"].into_iter().find_map(|prefix| path.strip_prefix(prefix))?;
    let (method, _, instead) =
        UNSUPPORTED_METHODS.iter().find(|(grpc, json, _)| path == *grpc || path == *json)?;
    Some(Status::new(Code::Unimplemented, format_args!("Spinney does not serve {method}: {instead}")))
}

#[cfg(test)]
mod tests {

    use super::METHODS;

    #[test]
    fn the_surface_of_methods_is_as_listed() {
        let lines = METHODS.iter().map(|(grpc, json, _)| [&[*grpc], *json].concat().join(" "));
        let heading = "The methods of the v3 API: the gRPC path, and the JSON paths below /v3/ and /v3beta/.";
        crate::test_surface::compare("v3_methods.txt", heading, lines.collect());
    }
}
