//! `/metrics`: metrics of the store and its cluster.
//!
//! Where a metric means the same as one of etcd's, it is also exported under etcd's name, so that existing
//! dashboards and alerts keep working.

use std::collections::BTreeMap;

use axum::http::request::Parts;

use super::queues;
use crate::http::ETCD_VERSION;
use crate::http::context::ApiContext;
use crate::http::metrics::{self, MetricsText, RequestCount};
use crate::http::transport::response::ApiResponse;
#[cfg(feature = "tls")]
use crate::http::transport::tls::Tls;
use crate::http::v2::members::{MemberEntry, MembersAndLeader, rejected_connections};
use crate::settings;
use crate::store::Status;

/// Handles a request to `/metrics`.
pub(crate) async fn handle(context: &ApiContext, parts: &Parts) -> ApiResponse {
    let status = context.status().await;
    let mut text = MetricsText::default();
    write_store(&mut text, context, &status);
    write_members(&mut text, &MembersAndLeader::of(context));
    write_settings(&mut text, context).await;
    queues::gauges::write(&mut text, context, parts).await;
    #[cfg(feature = "tls")]
    write_certificates(&mut text, context);

    if let Some((free, size)) = context.store().disk_space() {
        text.gauge("spinney_disk_free_bytes", "Free space of the disk with the data directory.", free);
        text.gauge("spinney_disk_bytes", "Size of the disk with the data directory.", size);
    }
    if let Some(log) = &status.log {
        text.gauge("spinney_log_bytes", "Size of the log on disk.", log.bytes);
        let help = "Limit of `spinney_log_bytes`. A write beyond it waits for a snapshot.";
        text.gauge("spinney_log_bytes_max", help, context.store().log_bytes_max());
        text.gauge(
            "spinney_saved_index",
            "Last log position that the newest snapshot contains.",
            log.saved.get(),
        );
    }

    if let Some((connections, bad_messages)) = rejected_connections(context.store()) {
        let help = "Rejected connections at the port for members.";
        text.counter("spinney_peer_rejected_connections_total", help, connections);
        let help = "Invalid messages at the port for members.";
        text.counter("spinney_peer_bad_messages_total", help, bad_messages);
    }

    let help = "Memory that large request bodies and responses have reserved.";
    text.gauge("spinney_http_buffer_bytes", help, context.memory().reserved_bytes());

    write_etcd_names(&mut text, context, &status);
    write_etcd_requests(&mut text, context.request_metrics().counts());
    metrics::response(context.request_metrics(), text)
}

fn write_store(text: &mut MetricsText, context: &ApiContext, status: &Status) {
    let (applied, term) = context.store().last_applied();
    let watches = &status.watches;
    let expired = context.store().expired();

    text.gauge("spinney_index", "Index of the newest change.", status.index);
    #[cfg(feature = "v3")]
    if let Some(view) = context.store().v3_view() {
        text.gauge("etcd_debugging_mvcc_current_revision", "Revision of the v3 API.", view.revision);
    }
    text.gauge("spinney_files", "Keys with a value.", status.files);
    text.gauge("spinney_ttl_keys", "Keys with a TTL.", status.timers);
    text.gauge("spinney_tree_bytes", "Approximate memory of all keys and values.", status.tree_bytes);
    let help = "Limit of `spinney_tree_bytes`. Beyond it, only deletes are accepted.";
    text.gauge("spinney_tree_bytes_max", help, context.store().tree_bytes_max());

    let help = "Keys that have expired since the store was opened.";
    text.counter("spinney_expired_keys_total", help, expired);

    text.gauge("spinney_watchers", "Open watches.", watches.watchers + context.v3_watches());
    text.gauge("spinney_watchers_max", "Maximum number of watches over HTTP.", context.limits().waits);
    text.gauge(
        "spinney_watchers_lagging",
        "Watches that are behind and read from the history.",
        watches.lagging,
    );
    text.gauge("spinney_resyncs", "Number of times that a watch has missed events.", watches.resyncs);

    text.gauge(
        "spinney_mirrors",
        "Mirrors that are connected to this server.",
        context.mirrors().connected(),
    );
    text.counter(
        "spinney_mirrors_refused_total",
        "Connections of mirrors that were refused for their credentials or rights.",
        context.mirrors().refused(),
    );

    text.gauge("spinney_writes_waiting", "Writes in the queue.", status.waiting);
    text.gauge("spinney_problems", "Number of current problems; the log names them.", status.problems.len());
    text.gauge(
        "spinney_warnings",
        "Problems despite which the store works, such as a failing job.",
        status.alerting_warnings,
    );
    text.gauge("spinney_applied_index", "Log position up to which entries are applied.", applied);
    text.gauge("spinney_term", "Raft term of the entry that was applied last.", term);
}

/// Writes which member is the leader, and how many log entries each member is behind. Only the leader knows
/// the lag of every member.
fn write_members(text: &mut MetricsText, MembersAndLeader { members, leader, .. }: &MembersAndLeader) {
    let label = |member: &MemberEntry| {
        let name = if member.name.is_empty() { &member.id.to_string() } else { &member.name };
        metrics::label("member", name)
    };
    let leads = members.iter().map(|member| (label(member), u8::from(*leader == Some(member.id))));
    text.gauges("spinney_member_is_leader", "Whether the member is the leader: 1 or 0.", leads);

    let lags = members.iter().filter_map(|member| Some((label(member), member.lag?)));
    let help = "Committed log entries that the member lacks. Only the leader knows all members.";
    text.gauges("spinney_member_lag_entries", help, lags);
}

/// Writes how many service replicas (running instances of an application) follow settings in this cluster,
/// and how many of them reject the current values.
///
/// There is no label for the directory. `/metrics` requires no permission, so it must not reveal the names of
/// keys, and any client that follows many directories could otherwise create as many time series.
async fn write_settings(text: &mut MetricsText, context: &ApiContext) {
    let replicas = context.read_state(settings::replica_counts).await;

    let help = "Replicas in the cluster that follow settings, counted once per directory.";
    text.gauge("spinney_settings_replicas", help, replicas.following);

    let help = "Replicas in the cluster that refuse their current settings, and keep earlier values.";
    text.gauge("spinney_settings_replicas_refusing", help, replicas.refusing);
}

/// Writes the expiry times of the TLS certificates, both for client listeners and for connections between
/// members.
#[cfg(feature = "tls")]
fn write_certificates(text: &mut MetricsText, context: &ApiContext) {
    let ends = context.info().tls.iter().flat_map(Tls::certificate_expiries);
    #[cfg(feature = "cluster")]
    let ends = {
        let cluster = context.store().cluster();
        ends.chain(
            cluster.and_then(|cluster| Some(cluster.peer_tls()?.certificate_expiries())).unwrap_or_default(),
        )
    };
    text.certificate_expiries(ends);
}

/// Writes the metrics that use etcd's names, and two closely related metrics of Spinney's own.
fn write_etcd_names(text: &mut MetricsText, context: &ApiContext, status: &Status) {
    let store = context.store();
    let stats = context.stats();
    let MembersAndLeader { leader, .. } = MembersAndLeader::of(context);
    let has_leader = leader.is_some();
    let is_leader = leader == Some(context.member_id());
    let (applied, _) = store.last_applied();

    text.gauge("etcd_server_has_leader", "Whether a leader is known: 1 or 0.", u8::from(has_leader));
    text.gauge("etcd_server_is_leader", "Whether this member leads: 1 or 0.", u8::from(is_leader));
    let changes = store.leader_changes();
    text.counter("etcd_server_leader_changes_seen_total", "New leaders that this member has seen.", changes);

    text.gauge("etcd_server_proposals_pending", "Writes in the queue.", status.waiting);
    text.gauge(
        "etcd_server_proposals_applied_total",
        "Log position up to which entries are applied.",
        applied,
    );
    let help = "Log position up to which entries are committed and applied.";
    text.gauge("etcd_server_proposals_committed_total", help, applied);
    let failed: u64 = stats.failed_proposals().map(|(_, count)| count).sum();
    text.counter("etcd_server_proposals_failed_total", "Writes that failed in the store.", failed);
    let refused = stats.failed_proposals().map(|(reason, count)| (format!("reason=\"{reason}\""), count));
    text.counters("spinney_writes_refused_total", "Writes that failed in the store, by reason.", refused);

    let help = "Limit of `etcd_mvcc_db_total_size_in_bytes`.";
    text.gauge("etcd_server_quota_backend_bytes", help, store.tree_bytes_max());
    let help = "Approximate memory of all keys and values.";
    text.gauge("etcd_mvcc_db_total_size_in_bytes", help, status.tree_bytes);
    if let Some((syncs, commits)) = store.log_times() {
        text.sync_times("etcd_disk_wal_fsync_duration_seconds", "Durations of syncs of the log.", &syncs);
        let help = "Durations from the arrival of a write at this member until it is committed and applied.";
        text.sync_times("spinney_commit_duration_seconds", help, &commits);
    }

    text.gauge(
        "etcd_debugging_store_watchers",
        "Open watches, except those of the v3 API.",
        status.watches.watchers,
    );
    text.gauge("etcd_debugging_mvcc_watcher_total", "Open watches of the v3 API.", context.v3_watches());
    text.counter(
        "etcd_debugging_store_expires_total",
        "Keys that have expired since the store was opened.",
        store.expired(),
    );

    let mut reads = Vec::new();
    let mut writes = Vec::new();
    for (name, successes, _) in stats.all() {
        let sample = (format!("action=\"{}\"", action(name)), successes);
        if name == "gets" {
            reads.push(sample);
        } else {
            writes.push(sample);
        }
    }
    text.counters("etcd_debugging_store_reads_total", "Successful reads.", reads);
    text.counters("etcd_debugging_store_writes_total", "Successful writes, by kind.", writes);

    let version = [(format!("server_version=\"{ETCD_VERSION}\""), 1)];
    text.gauges("etcd_server_version", "Version of etcd whose API is served.", version);
}

/// Writes etcd's counters of all requests by method, and of failed ones by method and status.
fn write_etcd_requests(text: &mut MetricsText, counts: impl Iterator<Item = RequestCount>) {
    let mut received = BTreeMap::new();
    let mut failed = Vec::new();
    for RequestCount { method, status, count } in counts {
        *received.entry(format!("method=\"{method}\"")).or_insert(0) += count;
        if (400..600).contains(&status) {
            failed.push((format!("code=\"{status}\",method=\"{method}\""), count));
        }
    }
    text.counters("etcd_http_received_total", "Requests received, by method.", received);
    text.counters("etcd_http_failed_total", "Requests that failed, by method and status.", failed);
}

/// Returns etcd's label for a request kind that is called `name` in `/v2/stats/store`.
fn action(name: &str) -> &str {
    match name {
        "gets" => "get",
        "sets" => "set",
        other => other,
    }
}
