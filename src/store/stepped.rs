//! The calls of a member, for a simulation. The `async` functions expose the futures on which the public
//! calls block. Under a simulated clock they yield instead: see `engine/cluster/blocking.rs`.

use std::sync::Arc;
use std::time::Duration;

use super::builder::start_member_blocking;
use super::{Builder, Cluster, ClusterRecovery, Store};
use crate::base::model::ids::MemberId;
use crate::base::problem::ProblemKind;
use crate::consensus::raft::Change;
use crate::consensus::wal::Disk;
use crate::engine::host::Host;
use crate::engine::{Clock, Outcome, Pending, RecoverableDirectory, Start, SteppedMember, SubmitMode};
use crate::error::Error;
use crate::lineage::WaitReason;
use crate::state::replica::ReplicaConfig;
use crate::state::tree::Command;

/// Starts a member like [`Builder::open`], but does not wait until it has caught up. `run` receives the
/// member, for which no threads are started, once for each attempt that gets that far. `on_wait` is told what
/// the opening waits for.
pub async fn start(
    host: Arc<dyn Host>,
    disk: Arc<dyn Disk>,
    builder: Builder,
    run: impl Fn(SteppedMember),
    on_wait: impl Fn(&WaitReason) + Send + Sync + 'static,
) -> Result<Store, Error> {
    let run = |member| {
        run(SteppedMember::new(member));
        Ok(Vec::new())
    };
    start_member_blocking(&host, &run, disk, builder.on_wait(on_wait)).await
}

/// The rest of [`Builder::open`].
pub async fn catch_up(cluster: &Cluster) -> Result<(), Error> {
    cluster.engine.catch_up_blocking().await
}

/// Like [`Cluster::add`] and its siblings. Returns the id of an added member.
pub async fn change(cluster: &Cluster, change: Change) -> Result<Option<MemberId>, Error> {
    cluster.change_blocking(change).await
}

/// Like [`Cluster::leave`].
pub async fn leave(cluster: &Cluster) -> Result<(), Error> {
    cluster.leave_blocking().await
}

/// Like [`Cluster::transfer`].
pub async fn transfer(cluster: &Cluster, to: Option<MemberId>) -> Result<(), Error> {
    cluster.transfer_blocking(to).await
}

/// Submits any command of the tree, as all writes do once they have checked their sizes.
pub fn submit<T: Outcome>(store: &Store, command: Command) -> Pending<T> {
    store.engine().submit(command)
}

/// Like [`submit`], for a caller that has a shorter timeout than the store, as a mirror can.
pub fn submit_within(store: &Store, command: Command, timeout: Duration) -> Pending<()> {
    let deadline = Some(Clock::deadline(timeout));
    store.engine().submit_with(command, deadline, SubmitMode::Background)
}

/// Advertises client URLs, as an HTTP server does when it starts.
pub fn offer_client_urls(cluster: &Cluster, urls: &[String]) {
    cluster.offer_client_urls(urls);
}

/// Lets `adjust` change the limits that have no option.
pub fn adjust_limits(mut builder: Builder, adjust: fn(&mut ReplicaConfig)) -> Builder {
    builder.cluster.adjust_limits = adjust;
    builder
}

/// Sets the way to start, as a store URL or the flags of `serve` do.
pub fn with_start(builder: Builder, start: Start) -> Builder {
    builder.first_start(start)
}

/// Runs the checks that `/health` makes before it tries a linearizable read.
#[must_use]
pub fn why_writes_fail(store: &Store) -> Option<String> {
    store.engine().why_read_only().or_else(|| store.engine().why_stalled())
}

/// Returns the problems and warnings of [`Store::status`], each with its kind.
#[must_use]
pub fn problems(store: &Store) -> Vec<(ProblemKind, String)> {
    let (_, problems) = store.engine().log_status();
    problems.into_iter().map(|problem| (problem.kind, problem.text)).collect()
}

/// Like [`Store::recover_cluster`].
pub fn read_for_recovery(disk: Arc<dyn Disk>) -> Result<ClusterRecovery, Error> {
    Ok(ClusterRecovery::new(RecoverableDirectory::read_from(disk)?))
}

/// Like [`Store::close`].
pub async fn close(cluster: &Cluster) {
    cluster.engine.close_blocking().await;
}

/// Lets a quorum of the `peers` found the cluster, as `--initial-cluster-state new` does.
pub fn founded_by_quorum(mut builder: Builder) -> Builder {
    builder.cluster.needs_all_peers = false;
    builder
}
