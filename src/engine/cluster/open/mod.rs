//! Opens a cluster's member: from its directory, as an initial member, or by joining.

mod identity;
mod listen;
mod wait_for_peers;

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;

use crossbeam_channel::{bounded, unbounded};
use parking_lot::Mutex;

use super::super::clock::Clock;
use super::super::{StoreConfig, SyncTimes};
use super::ClusterEngine;
use super::bootstrap_probe::{BootstrapProbe, RESPONSE_TIMEOUT};
use super::config::ClusterConfig;
use super::driver::Driver;
use super::events::{DriverEvent, WakeSignal};
use super::forwarded::ForwardedWrites;
use super::join::{Expected, JoinState, PeerCheck, Rejoin};
use super::join_request::{Applicant, JoinFailure};
use super::local::Local;
use super::place::MEMBERS_MAX;
use super::publish::Publisher;
use super::status::{ClusterStatus, PeerStatus, SharedStatus};
use super::threads::{EventQueue, run_ticks, serve_slow_watchers, start_workers};
use crate::engine::ids::{FIRST_MEMBER, random};
use crate::engine::shared::Shared;
use crate::error::Error;
use crate::model::entry::{LogPosition, MemberAddresses, Membership};
use crate::model::ids::MemberId;
use crate::net::{self, Endpoint, LocalIdentity, Secret};
use crate::os::threads::spawn;
use crate::raft::{InitialMemberReply, is_initial_member};
use crate::replica::{self, Input, OpenError, Output, Replica, StartMode};
use crate::wal::{Disk, Identity, WalConfig};
use identity::{Existing, check_name, existing_member, initial_members};
use listen::{listen, own_addresses};

/// Listeners, addresses and config of a member's network.
struct ListenConfig {
    /// At least one.
    listeners: Vec<TcpListener>,
    secret: Option<Secret>,
    config: net::NetConfig,
    addresses: MemberAddresses,
}

impl ListenConfig {
    fn bind(cluster: &ClusterConfig) -> Result<Self, Error> {
        let (secret, config) = (cluster.net_secret()?, net_config(cluster));
        let listeners = listen(cluster)?;
        let addresses = own_addresses(cluster, &listeners[0])?;
        // Before joining: a member that was added and then cannot listen would count towards the quorum.
        for listener in &listeners {
            net::check(listener, config.may_be_reached(secret.as_ref()))?;
        }
        Ok(Self { listeners, secret, config, addresses })
    }

    /// Joins the cluster of the members at the addresses `asked`.
    fn join(&self, asked: &[String], cluster: &ClusterConfig) -> Result<Identity, JoinFailure> {
        self.applicant(cluster).join(asked)
    }

    fn applicant(&self, cluster: &ClusterConfig) -> Applicant {
        let (addresses, secret, config) = (self.addresses.clone(), self.secret.clone(), self.config.clone());
        Applicant { addresses, secret, config, timeout: cluster.request_timeout }
    }
}

impl ClusterEngine {
    /// Starts the member whose data is on `disk`. The data may be old until [`ClusterEngine::catch_up`]
    /// returns.
    pub(crate) fn open_on(
        disk: Arc<dyn Disk>,
        config: StoreConfig,
        cluster: &ClusterConfig,
    ) -> Result<Arc<Self>, Error> {
        config.check()?;
        cluster.check()?;
        match cluster.waits_for_peers() {
            Some(timeout) => wait_for_peers::open(&disk, &config, cluster, timeout),
            None => open_once(disk, config, cluster),
        }
    }
}

/// Opens the member that the directory belongs to. With an empty directory, joins a cluster or starts an initial
/// member.
fn open_once(
    disk: Arc<dyn Disk>,
    config: StoreConfig,
    cluster: &ClusterConfig,
) -> Result<Arc<ClusterEngine>, Error> {
    let existing = existing_member(&disk, cluster)?;
    if existing.is_none() {
        cluster.check_addresses()?;
    }
    let mut probe = None;
    if existing.is_none_or(|existing| existing.is_bootstrapping) && cluster.join.is_empty() {
        probe = first_probe(&disk, &config, cluster)?;
    }
    let net = ListenConfig::bind(cluster)?;
    let (identity, start_mode) = match existing {
        Some(Existing { identity, .. }) if is_initial_member(identity.member) => {
            (identity, initial_members(cluster, &net.addresses).1)
        }
        Some(Existing { identity, .. }) => (identity, StartMode::Join),
        None if !cluster.join.is_empty() => (net.join(&cluster.join, cluster)?, StartMode::Join),
        None => initial_members(cluster, &net.addresses),
    };
    let replica = open_replica(disk, &config, cluster, identity, start_mode)?;
    start(replica, config, cluster, net, probe)
}

/// Asks the other initial members once, if there are any. That happens before this member listens: otherwise members
/// that start at the same time would wait for each other.
fn first_probe(
    disk: &Arc<dyn Disk>,
    config: &StoreConfig,
    cluster: &ClusterConfig,
) -> Result<Option<BootstrapProbe>, Error> {
    let Some((identity, members)) = configured_member(cluster) else { return Ok(None) };
    let (secret, net_config) = (cluster.net_secret()?, probe_config(&net_config(cluster)));
    let mut probe = BootstrapProbe::new(identity, members.clone(), secret, net_config);
    probe.needs_all = cluster.waits_for_peers().is_some();
    let Err(forgotten) = probe.ask_all() else { return Ok(Some(probe)) };
    // A member that needs the replies of all others never takes the cluster for a new one.
    if !probe.needs_all {
        let replica =
            open_replica(Arc::clone(disk), config, cluster, identity, StartMode::Bootstrap(members));
        // An error here is harmless: the next start asks again.
        let _ = replica.and_then(|replica| persist_rejection(replica, probe.first_replies()));
    }
    Err(forgotten)
}

/// The identity and the initial members that the setting `peers` describes, if it has other members.
fn configured_member(cluster: &ClusterConfig) -> Option<(Identity, Membership)> {
    match initial_members(cluster, &MemberAddresses::default()) {
        (identity, StartMode::Bootstrap(members)) => Some((identity, members)),
        _ => None,
    }
}

fn open_replica(
    disk: Arc<dyn Disk>,
    config: &StoreConfig,
    cluster: &ClusterConfig,
    identity: Identity,
    start_mode: StartMode,
) -> Result<Replica, Error> {
    let replica = Replica::open(disk, replica_config(config, cluster), identity, start_mode, random());
    let replica = replica.map_err(|error| match error {
        OpenError::Log(error) => Error::from(error),
        other @ OpenError::OtherMember { .. } => {
            Error::InvalidSetting { setting: "dir", reason: other.to_string() }
        }
    })?;
    check_name(&replica, &cluster.name)?;
    Ok(replica)
}

/// Whether an initial member has replied that the cluster has started.
fn has_found_running_cluster(probe: &BootstrapProbe) -> bool {
    probe.first_replies().values().any(|reply| match reply {
        InitialMemberReply::Position(position) => *position != LogPosition::default(),
        _ => false,
    })
}

fn probe_config(config: &net::NetConfig) -> net::NetConfig {
    net::NetConfig { handshake_timeout: RESPONSE_TIMEOUT, join_timeout: RESPONSE_TIMEOUT, ..config.clone() }
}

fn net_config(cluster: &ClusterConfig) -> net::NetConfig {
    net::NetConfig {
        seed: random(),
        tls: cluster.tls.clone(),
        allow_insecure: cluster.allow_insecure,
        // All members dial a new one before it knows any of them.
        unlisted_members_max: MEMBERS_MAX,
        resolver: cluster.resolver.clone().unwrap_or_default(),
        ..net::NetConfig::new(Clock::instant)
    }
}

fn replica_config(config: &StoreConfig, cluster: &ClusterConfig) -> replica::ReplicaConfig {
    let mut raft = cluster.raft();
    // The entries of one message are one log record. A quarter of a segment leaves little unused space at its
    // end.
    raft.message_bytes = raft.message_bytes.min(u64::from(config.segment_bytes) / 4);
    raft.uncommitted_bytes = raft.uncommitted_bytes.max(config.in_progress_bytes_max());
    replica::ReplicaConfig {
        raft,
        wal: WalConfig { segment_bytes: config.segment_bytes, salt_seed: random() },
        history: config.history,
        edits: config.edits,
        log_bytes: config.log_bytes,
        log_grows: config.log_grows,
        boot_id_base: Clock::first_boot_id(),
        ..replica::ReplicaConfig::default()
    }
}

/// Starts the network, the threads and the driver.
fn start(
    mut replica: Replica,
    config: StoreConfig,
    cluster: &ClusterConfig,
    net: ListenConfig,
    probe: Option<BootstrapProbe>,
) -> Result<Arc<ClusterEngine>, Error> {
    let applicant = cluster.voters.map(|_| net.applicant(cluster));
    let ListenConfig { mut listeners, secret, config: net_config, addresses } = net;
    let identity = replica.identity();
    let probe = probe.filter(|_| replica.raft().is_bootstrapping());
    let cluster_existed =
        probe.as_ref().is_none_or(|probe| probe.needs_all || has_found_running_cluster(probe));
    let configured = configured_member(cluster);
    let unused_identity = configured.as_ref().map(|(own, _)| *own).filter(|own| *own != identity);
    let has_never_joined = !cluster.join.is_empty() && replica.raft().membership().is_alone(FIRST_MEMBER);
    let expected = match configured {
        // During bootstrap, the probe asks the peers.
        Some((own, peers)) => probe.is_none().then_some(Expected::Peers(own, peers)),
        None => (has_never_joined && identity.member == FIRST_MEMBER)
            .then(|| Expected::Join(cluster.join.clone())),
    };
    let peer_check = expected.map(|expected| PeerCheck {
        cluster: identity.cluster,
        index: replica.state().tree().index(),
        expected,
        secret: secret.clone(),
        config: net::NetConfig { join_timeout: net_config.handshake_timeout, ..net_config.clone() },
    });
    let clock = Clock::start(replica.state().tree().time()).with_faults(cluster.clock_faults);
    let outputs = persist_boot(&mut replica, &clock)?;
    let local =
        LocalIdentity { cluster: identity.cluster, member: identity.member, boot: replica.raft().boot() };
    let (event_sender, events) = unbounded();
    let (tick_thread, wake) = WakeSignal::new();
    let event_queue = EventQueue::new(event_sender, tick_thread.clone());
    let notified = Arc::clone(&event_queue);
    let first = listeners.remove(0);
    let (mut endpoint, peer_events) =
        Endpoint::start(first, local, secret, net_config, move || notified.run_pending())?;
    for listener in listeners {
        endpoint.also_listen(listener)?;
    }

    let endpoint = Arc::new(endpoint);
    let mut threads = Vec::new();
    let no_thread = |source| Error::NoThread { source };
    let workers = start_workers(&event_queue, &endpoint, &mut threads).map_err(no_thread)?;
    threads.push(serve_slow_watchers(replica.state()).map_err(no_thread)?);
    let mut probe_stop = None;
    if let Some(probe) = probe {
        let (sender, is_over) = bounded(0);
        probe_stop = Some(sender);
        let event_queue = Arc::clone(&event_queue);
        let report = move |replies| _ = event_queue.push(DriverEvent::ProbeReplies(replies));
        threads.push(spawn("spinney-probe", move || probe.run(report, &is_over)).map_err(no_thread)?);
    }
    let mut status = initial_status(&replica, cluster.stays_learner);
    status.is_checking_peers = peer_check.is_some();
    status.peers_setting = if cluster.join.is_empty() { "peers" } else { "join" };
    let status = Arc::new(SharedStatus::new(status));
    // After this member listens: of two members that start at the same time, at least one finds the other.
    let peer_check =
        peer_check.map(|check| check.start(&status, &mut threads)).transpose().map_err(no_thread)?;
    let peer_addresses = addresses.peer_addresses.clone();
    let shared = Shared::new(identity, config, clock, replica.state());
    let next_latch = Arc::default();
    let local = Local::new(replica, outputs, clock, &endpoint, &status, cluster);
    status.update(|status| status.votes = local.votes.status(local.replica.raft()));
    let mut driver = Box::new(Driver {
        rejoin: applicant.map(|applicant| Rejoin::new(applicant, cluster, &local)),
        local,
        shared: Arc::clone(&shared),
        events,
        peer_events,
        workers,
        tick_thread,
        forwarded: ForwardedWrites::new(&shared.admission),
        join: JoinState::new(addresses, cluster, unused_identity, peer_check),
        probe: probe_stop,
        publisher: Publisher::default(),
        next_latch: Arc::clone(&next_latch),
        snapshot_waiters: Vec::new(),
        has_transferred_leadership: false,
        received: Default::default(),
    });
    driver.start();
    let queue = Arc::clone(&event_queue);
    let run = move || run_ticks(driver, &queue, &wake);
    threads.insert(0, spawn("spinney-core", run).map_err(no_thread)?);
    Ok(Arc::new(ClusterEngine {
        shared,
        event_queue,
        next_latch,
        status,
        endpoint,
        request_timeout: cluster.request_timeout,
        replace_after: cluster.voters.map(|_| cluster.replace_after()),
        peer_addresses,
        cluster_existed,
        threads: Mutex::new(threads),
    }))
}

/// Persists that another member knows this one from before. That member may be gone at the next start.
fn persist_rejection(
    mut replica: Replica,
    replies: BTreeMap<MemberId, InitialMemberReply>,
) -> Result<(), Error> {
    let clock = Clock::start(replica.state().tree().time());
    persist_boot(&mut replica, &clock)?;
    step_durably(&mut replica, &clock, Input::BootstrapReplies(replies))?;
    Ok(replica.close()?)
}

/// Persists the new boot id, before any peer sees it.
fn persist_boot(replica: &mut Replica, clock: &Clock) -> Result<Vec<Output>, Error> {
    step_durably(replica, clock, Input::Tick)
}

/// Steps the replica and runs its syncs on this thread. Returns the other outputs.
fn step_durably(replica: &mut Replica, clock: &Clock, input: Input) -> Result<Vec<Output>, Error> {
    let mut outputs = Vec::new();
    replica.step(clock.read(), input, &mut outputs);
    replica.flush(clock.read(), &mut outputs);
    let mut others = Vec::new();
    let mut next = 0;
    while next < outputs.len() {
        match std::mem::replace(&mut outputs[next], Output::Applied(Vec::new())) {
            Output::Sync(job) => {
                let mut messages = Vec::new();
                let synced = job.run(|envelope| messages.push(Output::Send(envelope)));
                others.append(&mut messages);
                replica.step(clock.read(), Input::Synced(synced), &mut outputs);
            }
            Output::Failed(error) => {
                let cause = Arc::new(Error::NoSpace { what: error.to_string() });
                return Err(Error::Unavailable { may_have_applied: false, cause });
            }
            other => others.push(other),
        }
        next += 1;
    }
    Ok(others)
}

fn initial_status(replica: &Replica, stays_learner: bool) -> ClusterStatus {
    let raft = replica.raft();
    let peers = raft.membership().members().filter(|member| *member != replica.identity().member);
    ClusterStatus {
        role: raft.role(),
        term: raft.hard_state().term,
        leader: raft.leader(),
        leader_since: Clock::instant(),
        published: Clock::instant(),
        membership: Arc::new(raft.membership().clone()),
        membership_index: raft.membership_index(),
        is_membership_committed: raft.committed() >= raft.membership_index(),
        is_caught_up: false,
        is_checking_peers: false,
        peers_setting: "peers",
        other_cluster: None,
        offered_client_urls: Vec::new(),
        stays_learner,
        has_published_addresses: false,
        votes: Default::default(),
        rejoining: None,
        stopped: None,
        failure: None,
        bootstrap_waiting_for: raft.bootstrap_waiting_for(),
        traffic: Arc::default(),
        leader_changes: 0,
        syncs: SyncTimes::default(),
        commits: SyncTimes::default(),
        peers: peers.map(PeerStatus::unconnected).collect(),
        problems: Vec::new(),
        why_full: None,
        refusal: None,
        snapshot_error: None,
    }
}
