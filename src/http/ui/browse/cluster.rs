//! `GET /spinney/v1/cluster`: members, problems and counters, as this member sees them.

use serde_json::{Value, json};

use crate::base::model::ids::MemberId;
use crate::base::problem::HealthProblem;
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
    let statuses = context.peers.fetch(urls.cloned().collect()).await;

    // Ignore responses from foreign clusters, because a URL such as `http://localhost:2379` can lead to any
    // server.
    let ours = || statuses.iter().filter(|status| status.cluster == cluster);
    let status_of = |id: MemberId| ours().find(|status| status.member == id.to_string());

    let member = |entry: &MemberEntry| {
        let (role, is_reachable) = role_and_reachability(store, entry.id).unwrap_or(("voter", true));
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
            "reachable": is_reachable,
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
        "problems": Vec::from_iter(problems.map(problem)),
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
