//! Starts the network, the threads and the driver, once it is clear that the member may take part in its
//! cluster.

use std::sync::Arc;

use crossbeam_channel::{bounded, unbounded};
use parking_lot::Mutex;

use super::FirstRound;
use super::identity::own_addresses;
use crate::base::collections::SmallMap;
use crate::base::model::entry::MemberAddresses;
use crate::base::model::ids::MemberId;
use crate::base::options::LISTEN;
use crate::consensus::net::{self, LocalIdentity};
use crate::consensus::raft::BootstrapResponse;
use crate::consensus::wal::WalConfig;
use crate::engine::StoreConfig;
use crate::engine::clock::Clock;
use crate::engine::cluster::ClusterEngine;
use crate::engine::cluster::config::{ClusterConfig, without_scheme};
use crate::engine::cluster::discovery::{Discovery, Prober};
use crate::engine::cluster::driver::Driver;
use crate::engine::cluster::driver::threads::{
    DriverChannels, EventQueue, RunMember, StartedMember, WakeSignal,
};
use crate::engine::cluster::host::{Host, Listener};
use crate::engine::cluster::join::client::JoinClient;
use crate::engine::cluster::join::is_demoted;
use crate::engine::cluster::lifecycle::Lifecycle;
use crate::engine::cluster::local::LocalMember;
use crate::engine::cluster::local::close_timer::CloseTimer;
use crate::engine::cluster::rpc::RpcClient;
use crate::engine::cluster::status::{ClusterStatus, SharedStatus};
use crate::engine::ids::random;
use crate::engine::shared::Shared;
use crate::error::Error;
use crate::state::replica::{self, Replica, ReplicaInput, ReplicaOutput, UnopenedReplica};

/// The bound sockets of a member that is about to start, with its addresses and its network config.
pub(super) struct BoundListeners {
    listener: Box<dyn Listener>,
    rpc: RpcClient,
    pub(super) addresses: MemberAddresses,
}

impl BoundListeners {
    pub(super) fn bind(host: &Arc<dyn Host>, cluster: &ClusterConfig) -> Result<Self, Error> {
        let rpc = RpcClient::new(host, cluster)?;
        let wanted = cluster.listen.iter().chain(&cluster.also_listen);
        let wanted: Vec<_> = wanted.map(|address| without_scheme(address)).collect();
        let listener = host.listen(&wanted).map_err(|(address, source)| {
            Error::invalid_option(LISTEN, format!("cannot be {address}: {source}"))
        })?;
        let addresses = own_addresses(cluster, listener.addresses()[0])?;
        #[cfg(feature = "tls")]
        if let Some(tls) = &cluster.tls {
            tls.set_advertised_addresses(&addresses.peer_addresses);
        }

        // A listener that other machines can reach may be refused if peers are not authenticated. Check that
        // before joining, because a member that is added and then fails this check would remain in the
        // membership without ever running.
        for &address in listener.addresses() {
            net::check_address(address, rpc.config.may_listen_beyond_loopback(rpc.secret.as_ref()))?;
        }
        Ok(Self { listener, rpc, addresses })
    }

    pub(super) fn join_client(&self, cluster: &ClusterConfig) -> JoinClient {
        JoinClient::new(self.addresses.clone(), self.rpc.clone(), cluster.request_timeout)
    }
}

pub(super) fn replica_config(config: &StoreConfig, cluster: &ClusterConfig) -> replica::ReplicaConfig {
    let mut raft = cluster.raft();
    // The entries of one message are stored as one log record, which must fit into a segment. Limit it to a
    // quarter of a segment, so that little space is wasted at the segment's end.
    raft.message_bytes = raft.message_bytes.min(u64::from(config.segment_bytes) / 4);
    raft.uncommitted_bytes = raft.uncommitted_bytes.max(config.in_progress_bytes_max());
    let mut replica = replica::ReplicaConfig {
        raft,
        wal: WalConfig { segment_bytes: config.segment_bytes, salt_seed: random() },
        history: config.history,
        edits: config.edits,
        log_bytes: config.log_bytes,
        log_grows: config.log_grows,
        boot_id_base: Clock::first_boot_id(),
        ..replica::ReplicaConfig::default()
    };
    (cluster.adjust_limits)(&mut replica);
    replica
}

/// Starts the network, the threads and the event loop of a member whose data has been opened.
pub(super) fn start(
    mut replica: Replica,
    mut lifecycle: Lifecycle,
    first_round: FirstRound,
    net: BoundListeners,
    run: &RunMember<'_>,
    config: StoreConfig,
    cluster: &ClusterConfig,
) -> Result<Arc<ClusterEngine>, Error> {
    let has_automatic_voters = cluster.voters.is_some();
    let BoundListeners { listener, rpc, addresses } = net;
    let identity = replica.identity();
    let is_demoted = !has_automatic_voters && is_demoted(&*lifecycle.disk)?;
    let cluster = &ClusterConfig { stays_learner: cluster.stays_learner || is_demoted, ..cluster.clone() };
    let is_bootstrapping = replica.raft().is_bootstrapping();
    let cluster_existed =
        !is_bootstrapping || lifecycle.config.waits_for_peers || first_round.has_found_running_cluster();
    let discovery = Discovery::new(Prober::new(rpc.clone()), first_round.initial_members, cluster);
    lifecycle.addresses.clone_from(&addresses.peer_addresses);
    if is_bootstrapping {
        // A starting member normally serves no clients until it has checked that its data does not conflict
        // with its peers'. A member with an empty log has no such data, so skip that wait.
        lifecycle.phases.finish_starting();
    }

    let clock = Clock::start(replica.state().tree().time()).with_faults(cluster.clock_faults);
    let outputs = persist_boot(&mut replica, &clock)?;

    // Start the network. Its events queue up until the driver runs.
    let local =
        LocalIdentity { cluster: identity.cluster, member: identity.member, boot: replica.raft().boot() };
    let (event_sender, events) = unbounded();
    let (tick_thread, wake) = WakeSignal::new();
    let event_queue = EventQueue::new(event_sender, tick_thread.clone());
    let notified = Arc::clone(&event_queue);
    let address = listener.addresses()[0];
    let on_events = Box::new(move || notified.run_pending());
    let (endpoint, peer_events) = listener.start(local, rpc.secret.clone(), rpc.config.clone(), on_events)?;

    let (sync_sender, syncs) = unbounded();
    let (job_sender, jobs) = unbounded();
    let (is_running, driver_closed) = bounded(0);

    let mut status = ClusterStatus::new(&replica, cluster.stays_learner);
    status.is_checking_peers = lifecycle.phases.is_starting();
    let status = Arc::new(SharedStatus::new(status));
    status.set_applied(replica.applied());

    // Assemble the driver.
    let peer_addresses = addresses.peer_addresses.clone();
    let shared = Shared::new(identity, config, clock, replica.state());
    let next_latch = Arc::default();
    let mut local = LocalMember::new(replica, lifecycle, clock, &endpoint, &status, cluster);
    local.outputs = outputs;
    if is_bootstrapping {
        local.step(ReplicaInput::BootstrapResponses(first_round.bootstrap_responses));
    }
    status.update(|status| status.votes = local.votes.status(local.replica.raft()));
    let channels = DriverChannels {
        events,
        peer_events,
        syncs: sync_sender,
        jobs: job_sender,
        tick_thread,
        next_latch: Arc::clone(&next_latch),
        _is_running: is_running,
    };
    let (mut driver, keepalive_sender) =
        Driver::new(local, Arc::clone(&shared), channels, discovery, rpc, addresses, cluster);
    driver.start();
    event_queue.start(Box::new(driver));

    let member = StartedMember {
        event_queue: Arc::clone(&event_queue),
        network: Arc::clone(&endpoint),
        state: Arc::clone(&shared.state),
        wake,
        syncs,
        jobs,
        keepalive: keepalive_sender,
    };
    let threads = run(member).map_err(|source| {
        event_queue.close();
        shared.state.close();
        Error::NoThread { source }
    })?;

    Ok(Arc::new(ClusterEngine {
        has_facts: false.into(),
        shared,
        event_queue,
        next_latch,
        status,
        endpoint,
        address,
        driver_closed,
        request_timeout: cluster.request_timeout,
        close_timeout: Mutex::new(CloseTimer::write_timeout(cluster.election.1)),
        replace_after: if has_automatic_voters { Some(cluster.replace_after()) } else { None },
        peer_addresses,
        cluster_existed,
        missed_leader_at: Mutex::default(),
        peers_option: cluster.start.peers_option(),
        threads: Mutex::new(threads),
    }))
}

/// Stores that this member may not start with an empty log, because a peer knows that it has taken part
/// before. This has to be on disk because that peer may be down at the next start.
pub(super) fn persist_rejection(
    unopened: UnopenedReplica,
    responses: SmallMap<MemberId, BootstrapResponse>,
) -> Result<(), Error> {
    let mut replica = unopened.open()?;
    let clock = Clock::start(replica.state().tree().time());
    persist_boot(&mut replica, &clock)?;
    step_durably(&mut replica, &clock, ReplicaInput::BootstrapResponses(responses))?;
    Ok(replica.close()?)
}

/// Writes the boot id, which identifies this start of the member, to disk before any peer can see it. Returns
/// the replica's other outputs, which the driver has to execute.
fn persist_boot(replica: &mut Replica, clock: &Clock) -> Result<Vec<ReplicaOutput>, Error> {
    step_durably(replica, clock, ReplicaInput::Tick)
}

/// Passes `input` to the replica, and runs the resulting fsyncs on this thread. Returns the other outputs,
/// such as messages to send.
fn step_durably(
    replica: &mut Replica,
    clock: &Clock,
    input: ReplicaInput,
) -> Result<Vec<ReplicaOutput>, Error> {
    let mut outputs = Vec::new();
    replica.step(clock.read(), input, &mut outputs);
    replica.flush(clock.read(), &mut outputs);

    // Finishing an fsync can append further outputs, so walk the list by index, and leave a placeholder for
    // each output that is taken out.
    let mut others = Vec::new();
    let mut next = 0;
    while next < outputs.len() {
        match std::mem::replace(&mut outputs[next], ReplicaOutput::Applied(Vec::new())) {
            ReplicaOutput::Sync(job) => {
                let mut messages = Vec::new();
                let synced = job.run(|envelope| messages.push(ReplicaOutput::Send(envelope)));
                others.append(&mut messages);
                replica.step(clock.read(), ReplicaInput::Synced(synced), &mut outputs);
            }
            ReplicaOutput::Failed(error) => {
                let cause = Arc::new(Error::from(error.copy()));
                return Err(Error::Unavailable { may_have_applied: false, cause });
            }
            other => others.push(other),
        }
        next += 1;
    }
    Ok(others)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::ids::{ClusterId, Timestamp};
    use crate::consensus::wal::{Identity, SimulatedDisk, WalError};
    use crate::state::replica::{ReplicaConfig, StartMode};

    #[test]
    fn a_failed_sync_at_the_start_is_not_reported_as_a_full_disk() {
        let disk = SimulatedDisk::new();
        let identity = Identity { cluster: ClusterId::new(1), member: MemberId::new(1) };
        let wal = WalConfig { segment_bytes: 16 << 10, salt_seed: 1 };
        let config = ReplicaConfig { wal, ..ReplicaConfig::default() };
        let mut replica =
            Replica::open(Arc::new(disk.clone()), config, identity, StartMode::Join, 1).unwrap();

        disk.fail_sync(0);
        let error = persist_boot(&mut replica, &Clock::start(Timestamp::default())).err().unwrap();
        assert!(matches!(error.root_cause(), Error::Log(WalError::Io { .. })), "{error:?}");
    }
}
