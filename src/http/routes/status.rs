//! The monitoring endpoints: `/version`, `/health`, `/v2/machines`, `/v2/stats` and `/spinney/v1/status`.
//! None of them requires authentication.

use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use serde::Serialize;
use tokio::time::timeout;

use crate::base::model::ids::{Timestamp, millis};
use crate::compat::{json_writer, url};
use crate::http::ETCD_VERSION;
use crate::http::context::ApiContext;
use crate::http::route::StatusRoute;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};
use crate::http::v2::members::MembersAndLeader;
use crate::http::v2::stats::ClusterStats;
use crate::store::Store;
use crate::store::readiness::ProbeRead;

/// Handles a request to the monitoring endpoint that `report` selects.
pub(crate) async fn handle(context: &ApiContext, parts: &Parts, report: StatusRoute) -> ApiResponse {
    let allowed = if report == StatusRoute::Machines { "GET,HEAD" } else { "GET" };
    if let Some(response) = response::unless_allowed(&parts.method, allowed) {
        return response;
    }
    match report {
        StatusRoute::Machines => machines(context),
        StatusRoute::OwnStats => own_stats(context),
        StatusRoute::StoreStats => response::json(StatusCode::OK, context.stats().body(context.store())),
        StatusRoute::LeaderStats => leader_stats(context),
        StatusRoute::Version => {
            let versions = format!(r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"{ETCD_VERSION}"}}"#);
            response::json(StatusCode::OK, versions)
        }
        StatusRoute::MemberStatus => member_status(context).await,
        StatusRoute::Health => health(context, &parts.uri).await,
    }
}

/// Reports whether a write through this member would succeed. If not, the JSON field `reason` explains why,
/// as in etcd 3.5.
async fn health(context: &ApiContext, uri: &Uri) -> ApiResponse {
    let Some(reason) = why_unhealthy(context, uri).await else {
        return healthy();
    };
    #[cfg(feature = "cluster")]
    let reason = match context.store().cluster().and_then(|cluster| cluster.wait_reason()) {
        Some(waiting) => format!("{reason}; {waiting}"),
        None => reason,
    };
    unhealthy(&reason)
}

/// Returns the values of all query parameters called `name`. A parameter without `=` has an empty value.
pub(super) fn query_values(uri: &Uri, name: &str) -> Vec<String> {
    let mut values = Vec::new();
    for parameter in uri.query().unwrap_or_default().split('&') {
        let (given, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        if given == name
            && let Ok(value) = url::unescape(value.as_bytes(), true)
        {
            values.push(String::from_utf8_lossy(&value).into_owned());
        }
    }
    values
}

/// Whether a request to `/health` concerns this member alone, regardless of its cluster. Liveness probes that
/// were written for etcd 3.5 send such requests.
pub(crate) fn is_serializable(uri: &Uri) -> bool {
    query_values(uri, "serializable").first().is_some_and(|value| value == "true")
}

/// Creates the response to `/health` of a healthy member.
pub(crate) fn healthy() -> ApiResponse {
    response::text(StatusCode::OK, r#"{"health":"true"}"#)
}

/// Creates the response to `/health` of a member that is not healthy.
pub(crate) fn unhealthy(reason: &str) -> ApiResponse {
    let mut out = br#"{"health":"false","reason":"#.to_vec();
    json_writer::string(&mut out, reason.as_bytes());
    out.extend_from_slice(b"}\n");
    response::error_text(StatusCode::SERVICE_UNAVAILABLE, out)
}

/// Returns why a write through this member would fail, or `None` if the member is healthy. In a cluster, a
/// linearizable read must succeed, and the leader must accept and commit new data.
async fn why_unhealthy(context: &ApiContext, uri: &Uri) -> Option<String> {
    let reason = known_write_failure(context, uri).await;
    if reason.is_some() || is_serializable(uri) {
        return reason;
    }
    if let Some(why) = why_no_linearizable_read(context).await {
        return Some(why);
    }

    // The member may have found its leader only during the read, and that leader may refuse writes.
    known_write_failure(context, uri).await
}

/// Returns why writes fail, as far as this member knows without contacting the leader.
async fn known_write_failure(context: &ApiContext, uri: &Uri) -> Option<String> {
    let excludes_space = query_values(uri, "exclude").iter().any(|alarm| alarm == "NOSPACE");
    let reason =
        context.read_state(if excludes_space { Store::log_failure } else { Store::why_read_only }).await;
    if reason.is_some() || is_serializable(uri) {
        return reason;
    }
    context.store().engine().why_stalled()
}

/// Tries a linearizable read, and returns the reason if it does not succeed in time.
pub(super) async fn why_no_linearizable_read(context: &ApiContext) -> Option<String> {
    match context.store().start_probe_read() {
        ProbeRead::Decided(why) => why,
        ProbeRead::Started { read, limit } => match timeout(limit, read).await {
            Ok(Ok(why)) => why,
            _ => Some(context.read_state(move |store| store.why_read_is_late(limit)).await),
        },
    }
}

/// The response to `/spinney/v1/status`. The command `spinney cluster-health` fetches it from each member and
/// compares the results.
#[derive(Serialize)]
struct MemberStatus<'a> {
    cluster: String,
    member: String,
    name: &'a str,
    /// The version of Spinney.
    version: &'static str,
    /// The time at which the server started. It distinguishes two servers that run on copies of one member's
    /// data.
    started: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    leader: Option<String>,
    term: u64,
    /// Index of the last change.
    index: u64,
    /// Position of the last applied log entry.
    applied: u64,
    /// Why the log cannot store any more data. `None` while there is space.
    #[serde(skip_serializing_if = "Option::is_none")]
    full: Option<String>,
    /// True if the member has recently joined, and will become a voter once it has caught up.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    awaits_vote: bool,
    /// The subset of `problems` that concerns the number of voters, or a member whose data has diverged from
    /// the cluster's. `spinney cluster-health` prints these.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    voter_problems: Vec<String>,
    /// Number of connected mirrors.
    mirrors: usize,
    problems: Vec<String>,
}

/// Reports which member of which cluster this is, its progress and its problems.
async fn member_status(context: &ApiContext) -> ApiResponse {
    let status = context.status().await;
    let membership = MembersAndLeader::of(context);
    let store = context.store();
    let body = MemberStatus {
        cluster: status.cluster.to_string(),
        member: status.member.to_string(),
        name: membership.member(status.member).map_or("", |member| &member.name),
        version: env!("CARGO_PKG_VERSION"),
        started: context.started().to_string(),
        leader: membership.leader.map(|leader| leader.to_string()),
        term: store.term().get(),
        index: status.index.get(),
        applied: store.last_applied().0.get(),
        full: store.why_full(),
        awaits_vote: store.awaits_vote(),
        voter_problems: store.voter_problems(),
        mirrors: context.mirrors().connected(),
        problems: status.problems,
    };

    let body = serde_json::to_vec(&body).expect("strings and numbers can be encoded");
    let mut response = response::json(StatusCode::OK, body);
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    response
}

/// Lists the client URLs of all members.
fn machines(context: &ApiContext) -> ApiResponse {
    let members = MembersAndLeader::of(context).members;
    let mut urls: Vec<_> = members.into_iter().flat_map(|member| member.client_urls).collect();
    urls.sort_unstable();
    response::text(StatusCode::OK, urls.join(", "))
}

/// Responds to `/v2/stats/self` with this member's Raft role, its leader, and its counts of append messages.
fn own_stats(context: &ApiContext) -> ApiResponse {
    let id = context.member_id();
    let MembersAndLeader { members, leader, time_since_election } = MembersAndLeader::of(context);
    let name = members.iter().find(|member| member.id == id).map_or("", |member| member.name.as_str());
    let state = if leader == Some(id) { "StateLeader" } else { "StateFollower" };
    let leader = leader.map_or_else(|| "0".to_owned(), |leader| leader.to_string());

    let mut out = b"{\"name\":".to_vec();
    json_writer::string(&mut out, name.as_bytes());
    out.extend_from_slice(format!(",\"id\":\"{id}\",\"state\":\"{state}\",\"startTime\":\"").as_bytes());
    out.extend_from_slice(context.started().to_string().as_bytes());
    out.extend_from_slice(format!("\",\"leaderInfo\":{{\"leader\":\"{leader}\"").as_bytes());

    let now = context.store().now();
    let time_since_election = time_since_election.unwrap_or_else(|| now.since(context.started()));
    let leader_for_ms = millis(time_since_election);
    let leader_since = Timestamp::new(now.get().saturating_sub(leader_for_ms));
    let uptime = go_duration(time_since_election);
    out.extend_from_slice(format!(",\"uptime\":\"{uptime}\",\"startTime\":\"").as_bytes());
    out.extend_from_slice(format!("{leader_since}\"}},").as_bytes());

    ClusterStats::of(context.store()).write_messages(&mut out);
    out.push(b'}');
    response::json(StatusCode::OK, out)
}

/// Responds to `/v2/stats/leader` with the replication latency of each follower. Only the leader knows the
/// latencies, so other members respond with status 403.
fn leader_stats(context: &ApiContext) -> ApiResponse {
    let id = context.member_id();
    let MembersAndLeader { members, leader, .. } = MembersAndLeader::of(context);
    if leader != Some(id) {
        return response::message(StatusCode::FORBIDDEN, "not current leader");
    }

    let stats = ClusterStats::of(context.store());
    let followers = members.iter().filter(|member| member.id != id);
    let followers = followers.map(|member| format!("\"{}\":{}", member.id, stats.follower(member.id)));
    let followers = followers.collect::<Vec<_>>().join(",");
    response::json(StatusCode::OK, format!("{{\"leader\":\"{id}\",\"followers\":{{{followers}}}}}"))
}

/// Formats a duration like Go's `time.Duration`, as in `1m2.3s`.
fn go_duration(duration: Duration) -> String {
    let millis = duration.as_millis();
    let seconds = millis / 1000;
    let fraction = millis % 1000;
    if seconds == 0 {
        return if fraction == 0 { "0s".to_owned() } else { format!("{fraction}ms") };
    }

    let fraction = if fraction == 0 { String::new() } else { format!(".{fraction:03}") };
    let rest = format!("{}{}s", seconds % 60, fraction.trim_end_matches('0'));
    match (seconds / 3600, seconds / 60 % 60) {
        (0, 0) => rest,
        (0, minutes) => format!("{minutes}m{rest}"),
        (hours, minutes) => format!("{hours}h{minutes}m{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_durations_like_go() {
        for (millis, text) in [
            (0, "0s"),
            (7, "7ms"),
            (1000, "1s"),
            (2300, "2.3s"),
            (62_345, "1m2.345s"),
            (3_600_000, "1h0m0s"),
            (90_061_010, "25h1m1.01s"),
        ] {
            assert_eq!(go_duration(Duration::from_millis(millis)), text);
        }
    }
}
