//! `GET /spinney/v1/cluster`: members, problems and counters, as this member sees them.

use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use axum::http::header::HOST;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};

use crate::base::model::ids::MemberId;
use crate::base::model::url::{UrlParts, split_port};
use crate::base::problem::HealthProblem;
use crate::dial;
use crate::http::context::ApiContext;
use crate::http::v2::members::{MemberEntry, MembersAndLeader};
use crate::store::Store;

/// Describes the cluster as JSON. A standalone store is presented as a cluster with a single member.
pub(super) async fn describe(context: &ApiContext) -> Value {
    let (counters, problems) = context.read_state(|store| (counters(store), store.engine().problems())).await;
    // A warning can name keys that this user may not read.
    let problems = problems.into_iter().filter(|problem| !problem.kind.is_warning());
    let problem = |HealthProblem { kind, text, .. }| json!({"text": text, "remedy": kind.remedy()});

    // Fetch from the other members what only they know: their progress, and their number of mirrors.
    let store = context.store();
    let MembersAndLeader { members, leader, .. } = MembersAndLeader::of(context);
    let others = members.iter().filter(|entry| entry.id != context.member_id());
    let urls = others.filter_map(|entry| entry.client_urls.iter().find(|url| url.starts_with("http://")));
    let cluster = store.identity().cluster.to_string();
    let PeerAnswers { statuses, silent_urls } = context.peers.fetch(urls.cloned().collect()).await;

    // Ignore responses from foreign clusters, because a URL such as `http://localhost:2379` can lead to any
    // server.
    let ours = || statuses.iter().filter(|status| status.cluster == cluster);
    let status_of = |id: MemberId| ours().find(|status| status.member == id.to_string());

    // The connections to a frozen member stay open for many seconds, so the store notices it much later.
    let standing = |entry: &MemberEntry| role_and_reachability(store, entry.id).unwrap_or(("voter", true));
    let is_silent = |entry: &MemberEntry| {
        entry.id != context.member_id() && entry.client_urls.iter().any(|url| silent_urls.contains(url))
    };
    let silence = members.iter().filter(|entry| is_silent(entry) && standing(entry).1).map(|entry| {
        let text = format!("member {} has not answered within {} ms", entry.name, STATUS_TIMEOUT.as_millis());
        json!({"text": text, "remedy": "Check whether its process is frozen, or its machine overloaded."})
    });

    let member = |entry: &MemberEntry| {
        let (role, is_connected) = standing(entry);
        let lag = || Some(status_of(leader?)?.applied.saturating_sub(status_of(entry.id)?.applied));
        let mirrors = if entry.id == context.member_id() {
            Some(context.mirrors().connected())
        } else {
            status_of(entry.id).and_then(|status| status.mirrors)
        };
        json!({
            "id": entry.id.to_string(),
            "name": entry.name,
            "role": role,
            "reachable": is_connected && !is_silent(entry),
            "serves": status_of(entry.id).map(|_| true),
            "lag": entry.lag.or_else(lag),
            "mirrors": mirrors,
            "client_urls": entry.client_urls,
            "peer_urls": entry.peer_urls,
        })
    };

    json!({
        "now": store.now().get(),
        "cluster": cluster,
        "member": context.member_id().to_string(),
        "leader": leader.map(|leader| leader.to_string()),
        "term": store.term().get(),
        "members": Vec::from_iter(members.iter().map(member)),
        "problems": Vec::from_iter(problems.map(problem).chain(silence)),
        "counters": counters,
    })
}

/// Returns the role of the member `id` (voter, standby or learner), and whether the local member can reach
/// it. Returns `None` for a store without a cluster.
#[cfg_attr(not(feature = "cluster"), allow(unused_variables))]
fn role_and_reachability(store: &Store, id: MemberId) -> Option<(&'static str, bool)> {
    #[cfg(feature = "cluster")]
    if let Some(engine) = store.engine().cluster() {
        let status = engine.status().get();
        let role = if status.membership.is_voter(id) {
            "voter"
        } else if status.votes.count.is_some() {
            "standby"
        } else {
            "learner"
        };
        let is_absent = status.peers.iter().any(|peer| peer.member == id && !peer.is_connected);
        return Some((role, !is_absent));
    }
    None
}

/// Reads the counters for the web page's charts. This may block until an fsync completes.
fn counters(store: &Store) -> Value {
    let status = store.status();
    let disk = store.disk_space();
    let commits = store.log_times().map(|(_, commits)| commits);
    json!({
        "index": status.index.get(),
        "files": status.files,
        "commits": commits.as_ref().map(|commits| commits.count),
        "commit_seconds": commits.as_ref().map(|commits| commits.sum.as_secs_f64()),
        "tree_bytes": status.tree_bytes,
        "tree_bytes_max": store.tree_bytes_max(),
        "log_bytes": status.log.as_ref().map(|log| log.bytes),
        "log_bytes_max": status.log.as_ref().map(|_| store.log_bytes_max()),
        "disk_free_bytes": disk.map(|(free, _)| free),
        "disk_bytes": disk.map(|(_, size)| size),
    })
}

/// How long to wait for another member's status. After that, the cluster is shown without that member's
/// details.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the other members' statuses are cached, so that many open browser tabs cause no more requests
/// than one.
const CACHE_LIFETIME: Duration = Duration::from_secs(1);

/// Maximum size of a member's status response. It is far larger than a status that lists every possible
/// problem.
const STATUS_BYTES_MAX: usize = 64 << 10;

/// The fields of another member's `/spinney/v1/status` response that the web page needs.
#[derive(Clone, Deserialize)]
struct PeerProgress {
    cluster: String,
    member: String,
    applied: u64,
    mirrors: Option<usize>,
}

/// Fetches `/spinney/v1/status` from the other members, and caches the responses briefly.
///
/// The requests go to the members' plain `http://` client URLs, without credentials. There is no background
/// polling: the statuses are fetched only when a client requests the overview of the cluster.
#[derive(Default)]
pub(crate) struct PeerStatuses(Mutex<StatusCache>);

#[derive(Default)]
struct StatusCache {
    /// When the statuses were last fetched. `None` before the first request.
    fetched_at: Option<Instant>,
    answers: PeerAnswers,
}

#[derive(Clone, Default)]
struct PeerAnswers {
    statuses: Vec<PeerProgress>,
    /// The URLs that have accepted a connection, but have not responded in time. A URL that cannot be reached at
    /// all proves nothing, because it may be meant for clients in another network.
    silent_urls: Vec<String>,
}

impl PeerStatuses {
    /// Returns the answers of the members at `urls` in any order, from the cache if it is fresh.
    async fn fetch(&self, urls: Vec<String>) -> PeerAnswers {
        let StatusCache { fetched_at, answers } = &mut *self.0.lock().await;
        if fetched_at.is_none_or(|fetched_at| fetched_at.elapsed() >= CACHE_LIFETIME) {
            *fetched_at = Some(Instant::now());
            let requests: JoinSet<_> =
                urls.into_iter().map(|url| async { (fetch_status(&url).await, url) }).collect();

            let mut fresh = PeerAnswers::default();
            for (answer, url) in requests.join_all().await {
                match answer {
                    Some(Ok(status)) => fresh.statuses.extend(status),
                    Some(Err(Elapsed { .. })) => fresh.silent_urls.push(url),
                    None => {}
                }
            }
            *answers = fresh;
        }
        answers.clone()
    }
}

/// Returns `None` if there is no connection, and `Some(Ok(None))` for a response that is no status.
async fn fetch_status(url: &str) -> Option<Result<Option<PeerProgress>, Elapsed>> {
    let address = UrlParts::of(url).address;
    let (host, port) = split_port(address);
    let connecting = dial::connect(host, port?.parse().ok()?, STATUS_TIMEOUT);
    let stream = timeout(STATUS_TIMEOUT, connecting).await.ok()?.ok()?;

    let status = async {
        let request = Request::get("/spinney/v1/status").header(HOST, address).body(Body::empty()).ok()?;
        let response = dial::http_handshake(stream).await.ok()?.send_request(request).await.ok()?;
        let body = axum::body::to_bytes(Body::new(response.into_body()), STATUS_BYTES_MAX).await.ok()?;
        serde_json::from_slice(&body).ok()
    };
    Some(timeout(STATUS_TIMEOUT, status).await)
}
