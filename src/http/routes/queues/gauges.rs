//! The gauges of queues in `/metrics`.
//!
//! Anyone may scrape, so a queue is named only to a client that may read it. All other queues are added up under one label,
//! which keeps alerts working without a login, and bounds the number of time series.

use std::sync::Arc;
use std::time::Duration;

use axum::http::request::Parts;
use parking_lot::Mutex;

use super::{find, may_read};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::http::auth::Requester;
use crate::http::context::ApiContext;
use crate::http::metrics::{MetricsText, MonitoringListener, label};
use crate::queue::{Counts, Listing};
use crate::store::Store;

/// Maximum number of queues with a label of their own. Each has five time series.
const NAMED_QUEUES_MAX: usize = 100;

/// The label of the remaining queues. It is no key, because a key begins with a slash.
const OTHER_QUEUES: &str = "other";

/// Only a walk of the tree finds new queues. The next walk waits a second for each this many nodes that the last one has
/// visited, so walks take about a thousandth of a core, and a small tree is walked for each scrape.
const NODES_PER_SECOND: u64 = 10_000;

/// What the scrapes of one server share.
#[derive(Default)]
pub(in crate::http) struct QueueCensus {
    /// The result of the last walk, which may include queues that have been removed since.
    dirs: Vec<Key>,
    walked_at: Timestamp,
    pause: Duration,
    counts: Arc<Vec<(Key, Counts)>>,
    counted_at: Option<(Index, Timestamp)>,
}

pub(in crate::http) type SharedCensus = Arc<Mutex<QueueCensus>>;

/// Writes the gauges, unless the store has no queue.
pub(in crate::http) async fn write(text: &mut MetricsText, context: &ApiContext, parts: &Parts) {
    let census = Arc::clone(&context.queue_census);
    let arrival = (context.store().index(), context.store().now());
    let all = context.read_state(move |store| census.lock().counts_since(store, arrival)).await;
    if all.is_empty() {
        return;
    }

    // A listener for monitoring bypasses whatever protects the others, such as client certificates or a firewall.
    let permissions = match parts.extensions.get::<MonitoringListener>() {
        Some(_) => None,
        None => Some(Requester::new(context, parts).local_permissions().await),
    };
    let mut queues = Vec::new();
    let mut other: Option<Counts> = None;
    for (dir, counts) in all.iter() {
        if queues.len() < NAMED_QUEUES_MAX && permissions.as_ref().is_some_and(|user| may_read(user, dir)) {
            queues.push((label("queue", dir), *counts));
        } else {
            add(other.get_or_insert_default(), counts);
        }
    }
    queues.extend(other.map(|counts| (label("queue", OTHER_QUEUES), counts)));

    let tasks = queues.iter().flat_map(|(queue, Counts { ready, delayed, running, failed, .. })| {
        [("ready", ready), ("delayed", delayed), ("running", running), ("failed", failed)]
            .map(|(state, count)| (format!("{queue},state=\"{state}\""), count))
    });
    text.gauges("spinney_queue_tasks", "Tasks in the queue, by state.", tasks);

    let ages = queues
        .into_iter()
        .map(|(queue, counts)| (queue, counts.oldest_ready_age.unwrap_or_default().as_secs_f64()));
    let help = "How long the oldest ready task has been ready, or 0 if none is.";
    text.gauges("spinney_queue_oldest_ready_age_seconds", help, ages);
}

fn add(sum: &mut Counts, counts: &Counts) {
    sum.ready += counts.ready;
    sum.delayed += counts.delayed;
    sum.running += counts.running;
    sum.failed += counts.failed;
    sum.oldest_ready_age = sum.oldest_ready_age.max(counts.oldest_ready_age);
}

impl QueueCensus {
    /// Returns counts that are no older than this index and time. Scrapes that have waited for the same lock thus share one
    /// count, and together use at most one core.
    fn counts_since(&mut self, store: &Store, (index, time): (Index, Timestamp)) -> Arc<Vec<(Key, Counts)>> {
        if self.counted_at.is_some_and(|counted_at| counted_at.0 >= index && counted_at.1 >= time) {
            return Arc::clone(&self.counts);
        }

        let (view, now) = (store.view(), store.now());
        if now.since(self.walked_at) >= self.pause {
            let (queues, visited) = find(view.root(), |_| true);
            self.dirs = queues.into_iter().map(|queue| queue.key().clone()).collect();
            self.walked_at = now;
            self.pause = Duration::from_secs(visited / NODES_PER_SECOND);
        }

        let queues =
            self.dirs.iter().filter_map(|dir| view.root().descendant(dir)).filter(|dir| dir.is_queue());
        let counts = queues.map(|queue| (queue.key().clone(), Listing::of(Some(queue), now).counts()));
        self.counts = Arc::new(counts.collect());
        self.counted_at = Some((view.index(), now));
        Arc::clone(&self.counts)
    }
}
