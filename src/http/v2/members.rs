//! `/v2/members` lists and changes the members of the cluster, and `/spinney/v1/leader` transfers leadership.
//!
//! Anyone may list the members, but changes require the role `root`. [`MembersAndLeader`] and
//! [`change_members`] read and change the actual membership. The v3 API and the monitoring routes use them
//! too.
//!
//! A store without a cluster is presented as the only member and the leader of a cluster of its own.

use std::pin::pin;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, HeaderValue};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use serde::Deserialize;

use crate::base::model::ids::MemberId;
use crate::base::options::LISTEN;
use crate::compat::json_reader::{FromJson as _, JsonValue, TypeMismatch};
use crate::compat::json_writer;
use crate::compat::peer_urls::peer_urls;
#[cfg(feature = "cluster")]
use crate::consensus::net::{RejectedConnections, Rejection};
use crate::consensus::raft::LeaderError;
use crate::error::Error;
use crate::http::auth::Requester;
use crate::http::context::ApiContext;
use crate::http::transport::own_thread::SpawnError;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID, X_SPINNEY_NOT_APPLIED};
use crate::store::Store;

/// Returns the error message for a membership change in a store without a cluster.
pub(in crate::http) fn not_a_cluster() -> String {
    format!("this store is not a member of a cluster: start it with {LISTEN} to make it one")
}

/// Handles a request to `/v2/members`. `path` is the rest of its path.
pub(crate) async fn handle(context: &ApiContext, parts: &Parts, path: &[u8], body: &mut Body) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, "GET,POST,DELETE,PUT") {
        return response;
    }
    // Return early, because etcd sends a refusal without the `X-Etcd-Cluster-Id` header.
    if parts.method != Method::GET
        && let Some(refusal) = refuse_unless_root(context, parts).await
    {
        return refusal;
    }
    let mut response = match parts.method {
        Method::GET => list(context, path, parts.uri.query()),
        Method::POST => add(context, parts, body).await.unwrap_or_else(|error| error),
        _ => change(context, parts, path, body).await.unwrap_or_else(|error| error),
    };
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    response
}

/// Returns an error response unless the sender may change the members. Such a change cannot be conditional on
/// users and roles, so this member catches up before it checks them.
async fn refuse_unless_root(context: &ApiContext, parts: &Parts) -> Option<ApiResponse> {
    /// How long the request waits for an election. A client should learn that the cluster has no leader
    /// before its own timeout expires.
    const LEADER_WAIT: Duration = Duration::from_secs(1);

    let mut latest_permissions = pin!(Requester::new(context, parts).latest_permissions());
    let permissions = match tokio::time::timeout(LEADER_WAIT, &mut latest_permissions).await {
        Ok(permissions) => permissions,
        Err(_) if MembersAndLeader::of(context).leader.is_none() => Err(Error::NoLeader),
        Err(_) => latest_permissions.await,
    };
    match permissions {
        Ok(permissions) if permissions.check_root().is_ok() => None,
        Ok(_) => Some(response::message(StatusCode::UNAUTHORIZED, "Insufficient credentials")),
        Err(error) => Some(error_response(&error, context.member_id())),
    }
}

/// Whether `query` contains `roles=true`, which is Spinney's extension. Without it, the list of members is
/// identical to etcd's.
pub(in crate::http) fn requests_roles(query: Option<&str>) -> bool {
    query.is_some_and(|query| query.split('&').any(|pair| pair == "roles=true"))
}

fn list(context: &ApiContext, path: &[u8], query: Option<&str>) -> ApiResponse {
    let membership = MembersAndLeader::of(context);
    let mut out = Vec::new();
    match path {
        b"" | b"/" => {
            let with_roles = requests_roles(query);
            let members = if with_roles { all_members(context) } else { membership.members };
            out.extend_from_slice(b"{\"members\":[");
            for (position, member) in members.iter().enumerate() {
                if position > 0 {
                    out.push(b',');
                }
                if with_roles {
                    write_member_with_role(&mut out, member, membership.leader == Some(member.id));
                } else {
                    write_member(&mut out, member);
                }
            }
            out.extend_from_slice(b"]}\n");
        }
        b"/leader" => {
            let Some(leader) = membership.leader.and_then(|leader| membership.member(leader)) else {
                return response::message(StatusCode::SERVICE_UNAVAILABLE, "During election");
            };
            write_member(&mut out, leader);
            out.push(b'\n');
        }
        _ => return response::message(StatusCode::NOT_FOUND, "Not found"),
    }
    response::json(StatusCode::OK, out)
}

async fn add(context: &ApiContext, parts: &Parts, body: &mut Body) -> Result<ApiResponse, ApiResponse> {
    let peer_urls = read_peer_urls(context, parts, body).await?;
    let members = MembersAndLeader::of(context).members;
    if members.iter().any(|member| member.peer_urls.iter().any(|url| peer_urls.contains(url))) {
        return Err(url_exists());
    }

    match change_members(context, MemberChange::Add { peer_urls: peer_urls.clone(), stays_learner: false })
        .await
        .map_err(spawn_error)?
    {
        Ok(Some(id)) => {
            let added = MemberEntry {
                id,
                name: String::new(),
                peer_urls,
                client_urls: Vec::new(),
                lag: None,
                is_voter: false,
                is_reachable: false,
            };
            let mut out = Vec::new();
            write_member(&mut out, &added);
            out.push(b'\n');
            Ok(response::json(StatusCode::CREATED, out))
        }
        Ok(None) => Err(response::message(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error")),
        Err(error) => Err(error_response(&error, MemberId::default())),
    }
}

/// Removes a member or changes its URLs.
async fn change(
    context: &ApiContext,
    parts: &Parts,
    path: &[u8],
    body: &mut Body,
) -> Result<ApiResponse, ApiResponse> {
    let name = path.strip_prefix(b"/").unwrap_or_default();
    if name.is_empty() {
        return Err(response::method_not_allowed());
    }
    let Some(member) = parse_member_id(name) else {
        return Err(response::message(StatusCode::NOT_FOUND, [b"No such member: ", name].concat()));
    };

    let change = if parts.method == Method::PUT {
        MemberChange::Update { member, peer_urls: read_peer_urls(context, parts, body).await? }
    } else {
        MemberChange::Remove(member)
    };
    if !is_member(context, member) {
        return Err(no_such_member(member));
    }

    match change_members(context, change).await.map_err(spawn_error)? {
        Ok(_) => Ok(no_content()),
        // The member already uses these URLs, which counts as success.
        Err(Error::Denied { reason: LeaderError::Pointless }) if parts.method == Method::PUT => {
            Ok(no_content())
        }
        Err(error) => Err(error_response(&error, member)),
    }
}

/// Parses a member id that is written in hexadecimal.
fn parse_member_id(text: &[u8]) -> Option<MemberId> {
    // `from_str_radix` would accept a leading plus sign.
    if text.starts_with(b"+") {
        return None;
    }
    let text = str::from_utf8(text).ok()?;
    u64::from_str_radix(text, 16).ok().map(MemberId::new)
}

/// Reads the peer URLs from the body of a request, and sorts them.
async fn read_peer_urls(
    context: &ApiContext,
    parts: &Parts,
    body: &mut Body,
) -> Result<Vec<String>, ApiResponse> {
    let content_type = parts.headers.get(CONTENT_TYPE).map_or(&b""[..], |value| value.as_bytes());
    check_content_type(content_type)
        .map_err(|message| response::message(StatusCode::UNSUPPORTED_MEDIA_TYPE, message))?;

    let body = context
        .read_body(body)
        .await
        .map_err(|error| response::message(error.status(), error.to_string()))?;
    let urls = parse_peer_urls(&body).and_then(peer_urls);
    urls.map_err(|message| response::message(StatusCode::BAD_REQUEST, message))
}

/// Parses `{"peerURLs": […]}`. The error messages imitate Go's JSON decoder, so that they match etcd's.
fn parse_peer_urls(body: &[u8]) -> Result<Vec<String>, String> {
    let value = JsonValue::parse(body)?;
    if !matches!(value, JsonValue::Object(_) | JsonValue::Null) {
        let shape = r#"struct { PeerURLs []string "json:\"peerURLs\"" }"#;
        return Err(format!("json: cannot unmarshal {} into Go value of type {shape}", value.kind()));
    }

    let mut urls: Option<Vec<String>> = None;
    let read =
        value.each_field(|name, value| if name == "peerurls" { urls.unmarshal(value) } else { Ok(()) });
    read.map_err(|TypeMismatch { found, expected }| {
        format!("json: cannot unmarshal {found} into Go struct field .peerURLs of type {expected}")
    })?;
    Ok(urls.unwrap_or_default())
}

fn write_member(out: &mut Vec<u8>, member: &MemberEntry) {
    out.push(b'{');
    write_etcd_fields(out, member);
    out.push(b'}');
}

fn write_member_with_role(out: &mut Vec<u8>, member: &MemberEntry, is_leader: bool) {
    let MemberEntry { is_voter, is_reachable, .. } = member;
    out.push(b'{');
    write_etcd_fields(out, member);
    let role = format!(r#","isLeader":{is_leader},"isVoter":{is_voter},"isReachable":{is_reachable}}}"#);
    out.extend_from_slice(role.as_bytes());
}

fn write_etcd_fields(out: &mut Vec<u8>, member: &MemberEntry) {
    out.extend_from_slice(format!("\"id\":\"{}\",\"name\":", member.id).as_bytes());
    json_writer::string(out, member.name.as_bytes());
    out.extend_from_slice(b",\"peerURLs\":");
    json_writer::strings(out, &member.peer_urls);
    out.extend_from_slice(b",\"clientURLs\":");
    json_writer::strings(out, &member.client_urls);
}

fn no_content() -> ApiResponse {
    let mut response = ApiResponse::default();
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

fn no_such_member(member: MemberId) -> ApiResponse {
    response::message(StatusCode::NOT_FOUND, format!("No such member: {member}"))
}

fn spawn_error(error: SpawnError) -> ApiResponse {
    response::message(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

fn url_exists() -> ApiResponse {
    response::message(StatusCode::CONFLICT, "membership: peerURL exists")
}

/// Creates the response to a failed membership change, with the same HTTP status as etcd. Unlike etcd, it
/// also states the reason when the status is 500.
fn error_response(error: &Error, member: MemberId) -> ApiResponse {
    match error {
        Error::Alone => response::message(StatusCode::NOT_IMPLEMENTED, not_a_cluster()),
        Error::Denied { reason: LeaderError::NoSuchMember } => no_such_member(member),
        Error::Denied { reason: LeaderError::Exists } => url_exists(),
        error => {
            // As in etcd, a refusal has the same status as a change whose outcome is unknown.
            let mut response = response::message(StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
            if matches!(error, Error::Denied { .. } | Error::NoLeader) {
                response.headers_mut().insert(X_SPINNEY_NOT_APPLIED, HeaderValue::from_static("true"));
            }
            response
        }
    }
}

/// Checks that the media type is JSON. As in etcd, it is case-sensitive unless parameters follow it.
fn check_content_type(content_type: &[u8]) -> Result<(), String> {
    let media_type = String::from_utf8_lossy(content_type);
    let media_type = match media_type.split_once(';') {
        Some((media_type, _)) => media_type.trim().to_ascii_lowercase(),
        None => media_type.into_owned(),
    };
    if media_type == "application/json" {
        return Ok(());
    }
    Err(format!("Bad Content-Type {media_type}, accept application/json"))
}

/// The JSON body of a request to transfer leadership.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct TransferRequest {
    /// The id or name of the new leader. With `None`, the current leader chooses.
    member: Option<String>,
}

/// Handles `PUT /spinney/v1/leader`, which transfers leadership. etcd's v2 API has no such route.
///
/// ```text
///   {"member": "2"}    id or name of a member; {} leaves the choice to the leader
///     ──► the new leader, as in `GET /v2/members/leader`
/// ```
pub(in crate::http) async fn handle_transfer(
    context: &ApiContext,
    parts: &Parts,
    body: &mut Body,
) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, Method::PUT.as_str()) {
        return response;
    }
    let mut response = match refuse_unless_root(context, parts).await {
        Some(refusal) => refusal,
        None => transfer(context, body).await.unwrap_or_else(|error| error),
    };
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    response
}

async fn transfer(context: &ApiContext, body: &mut Body) -> Result<ApiResponse, ApiResponse> {
    let body = context
        .read_body(body)
        .await
        .map_err(|error| response::message(error.status(), error.to_string()))?;
    let request = match &*body {
        b"" => TransferRequest::default(),
        body => serde_json::from_slice(body)
            .map_err(|error| response::message(StatusCode::BAD_REQUEST, error.to_string()))?,
    };

    let find = |name: String| {
        let member = find_member(&MembersAndLeader::of(context), &name);
        member.ok_or_else(|| response::message(StatusCode::NOT_FOUND, format!("No such member: {name}")))
    };
    let successor = request.member.map(find).transpose()?;

    match change_members(context, MemberChange::Transfer(successor)).await.map_err(spawn_error)? {
        // `Pointless` means that the requested member is already the leader, which counts as success.
        Ok(_) | Err(Error::Denied { reason: LeaderError::Pointless }) => Ok(list(context, b"/leader", None)),
        Err(error) => Err(error_response(&error, successor.unwrap_or_default())),
    }
}

/// Finds a member by its id, or else by its name.
fn find_member(MembersAndLeader { members, .. }: &MembersAndLeader, name: &str) -> Option<MemberId> {
    let by_id = members.iter().find(|member| member.id.to_string() == name);
    by_id.or_else(|| members.iter().find(|member| member.name == name)).map(|member| member.id)
}

/// A member of the cluster.
#[derive(Clone, Debug)]
pub(in crate::http) struct MemberEntry {
    pub(in crate::http) id: MemberId,
    /// Empty until the member has started for the first time.
    pub(in crate::http) name: String,
    pub(in crate::http) peer_urls: Vec<String>,
    pub(in crate::http) client_urls: Vec<String>,
    /// How many committed log entries the member is behind. `None` if the local member does not know.
    pub(in crate::http) lag: Option<u64>,
    pub(in crate::http) is_voter: bool,
    /// True if this entry describes the local member, or a member that is connected to it.
    is_reachable: bool,
}

/// The cluster's members and its leader, as the local member currently sees them.
#[derive(Clone, Debug)]
pub(in crate::http) struct MembersAndLeader {
    /// Sorted by id.
    pub(in crate::http) members: Vec<MemberEntry>,
    pub(in crate::http) leader: Option<MemberId>,
    /// Time since `leader` last changed. `None` for a store without a cluster, which is always its own
    /// leader.
    pub(in crate::http) time_since_election: Option<Duration>,
}

/// A requested change of the membership.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "cluster"), allow(dead_code, reason = "without clusters, every change is refused"))]
pub(in crate::http) enum MemberChange {
    Add {
        peer_urls: Vec<String>,
        /// Whether the member gets its vote only by a promotion, and not as soon as it has caught up.
        stays_learner: bool,
    },
    #[cfg(feature = "v3")]
    Promote(MemberId),
    Remove(MemberId),
    Update {
        member: MemberId,
        peer_urls: Vec<String>,
    },
    /// Transfers leadership to the given member. With `None`, the current leader chooses its successor.
    Transfer(Option<MemberId>),
}

impl MembersAndLeader {
    pub(in crate::http) fn of(context: &ApiContext) -> Self {
        #[cfg(feature = "cluster")]
        if let Some(cluster) = context.store().cluster() {
            return Self {
                members: cluster
                    .members_for_clients()
                    .into_iter()
                    .map(|member| cluster_member(context, cluster.peer_url_scheme(), member))
                    .collect(),
                leader: cluster.leader(),
                time_since_election: Some(cluster.time_since_election()),
            };
        }

        let id = context.member_id();
        let info = context.info();
        let member = MemberEntry {
            id,
            name: info.name.clone(),
            peer_urls: info.peer_urls.clone(),
            client_urls: info.client_urls.clone(),
            lag: Some(0),
            is_voter: true,
            is_reachable: true,
        };
        Self { members: vec![member], leader: Some(id), time_since_election: None }
    }

    pub(in crate::http) fn member(&self, id: MemberId) -> Option<&MemberEntry> {
        self.members.iter().find(|member| member.id == id)
    }
}

/// Returns all members. Unlike [`MembersAndLeader::of`], this includes standbys (non-voting spare members)
/// that are currently absent.
fn all_members(context: &ApiContext) -> Vec<MemberEntry> {
    #[cfg(feature = "cluster")]
    if let Some(cluster) = context.store().cluster() {
        let entry = |member| cluster_member(context, cluster.peer_url_scheme(), member);
        return cluster.members().into_iter().map(entry).collect();
    }
    MembersAndLeader::of(context).members
}

/// Whether the cluster has a member with this id, even an absent standby that is not listed to clients.
pub(in crate::http) fn is_member(context: &ApiContext, id: MemberId) -> bool {
    all_members(context).iter().any(|member| member.id == id)
}

#[cfg(feature = "cluster")]
fn cluster_member(context: &ApiContext, scheme: &str, member: crate::store::MemberInfo) -> MemberEntry {
    let mut client_urls = member.client_urls;
    if client_urls.is_empty() && member.id == context.member_id() {
        // This member has not yet told the cluster its URLs.
        client_urls.clone_from(&context.info().client_urls);
    }
    let peer_urls = member.peer_addresses.iter().map(|address| format!("{scheme}://{address}")).collect();
    MemberEntry {
        id: member.id,
        name: member.name,
        peer_urls,
        client_urls,
        lag: member.lag,
        is_voter: member.is_voter,
        is_reachable: member.is_reachable,
    }
}

/// The result of a membership change. On success, contains the new member's id if one was added.
type MemberChangeResult = Result<Option<MemberId>, Error>;

/// Changes the membership, and waits for the change to complete on a separate thread. The outer `Err` means
/// that the thread cannot be started. The inner result is the outcome of the change.
#[cfg(feature = "cluster")]
pub(in crate::http) async fn change_members(
    context: &ApiContext,
    change: MemberChange,
) -> Result<MemberChangeResult, SpawnError> {
    let Some(cluster) = context.store().cluster() else { return Ok(Err(Error::Alone)) };
    let cluster = cluster.failing_fast();
    let change = move || match change {
        MemberChange::Add { peer_urls, stays_learner } => {
            cluster.add_as(String::new(), addresses(&peer_urls), stays_learner).map(Some)
        }
        #[cfg(feature = "v3")]
        MemberChange::Promote(member) => cluster.promote(member).map(|()| None),
        MemberChange::Remove(member) => cluster.remove(member).map(|()| None),
        MemberChange::Update { member, peer_urls } => {
            cluster.set_addresses(member, addresses(&peer_urls)).map(|()| None)
        }
        MemberChange::Transfer(successor) => cluster.transfer(successor).map(|()| None),
    };

    // These calls block until the change is complete.
    context.threads().run(change).await
}

#[cfg(not(feature = "cluster"))]
#[allow(clippy::unused_async, reason = "the same signature as with the feature `cluster`")]
pub(in crate::http) async fn change_members(
    _: &ApiContext,
    _: MemberChange,
) -> Result<MemberChangeResult, SpawnError> {
    Ok(Err(Error::Alone))
}

/// Returns two counters of the peer port: the rejected connections, and the invalid messages. Returns `None`
/// for a store without a cluster.
#[cfg(feature = "cluster")]
pub(in crate::http) fn rejected_connections(store: &Store) -> Option<(u64, u64)> {
    let rejected = store.cluster()?.rejected_connections();
    let mut connections = 0;
    let mut bad_messages = 0;
    for RejectedConnections { rejection, count, .. } in rejected {
        if rejection == Rejection::Nonsense {
            bad_messages += count;
        } else {
            connections += count;
        }
    }
    Some((connections, bad_messages))
}

#[cfg(not(feature = "cluster"))]
pub(in crate::http) fn rejected_connections(_: &Store) -> Option<(u64, u64)> {
    None
}

/// Converts peer URLs to plain addresses such as `127.0.0.1:7001`. The scheme is dropped because members do
/// not use HTTP among themselves.
#[cfg(feature = "cluster")]
fn addresses(urls: &[String]) -> Vec<String> {
    urls.iter().map(|url| url.split_once("://").map_or(url.as_str(), |(_, rest)| rest).to_owned()).collect()
}
