//! Opens a cluster's member: from its directory, as an initial member, or by joining.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use crossbeam_channel::{bounded, unbounded};
use parking_lot::Mutex;

use super::super::callbacks::Callbacks;
use super::super::clock::Clock;
use super::super::open::{FIRST_MEMBER, random, random_cluster};
use super::super::{Settings, SyncTimes};
use super::ClusterEngine;
use super::bootstrap_probe::{BootstrapProbe, RESPONSE_TIMEOUT};
use super::driver::Driver;
use super::health::Health;
use super::join::JoinState;
use super::join_request;
use super::pending_requests::PendingRequests;
use super::replication_stats::StatsRecorder;
use super::settings::ClusterSettings;
use super::status::{ClusterStatus, PeerStatus, SharedStatus};
use super::threads::{EventQueue, WakeSignal, Workers, run_ticks, serve_slow_watchers};
use crate::entry::{EntryId, HardState, LogPosition, MemberAddresses, Membership};
use crate::error::Error;
use crate::net::{self, Endpoint, LocalIdentity, Secret};
use crate::raft::{InitialMemberReply, is_initial_member};
use crate::replica::{self, Input, OpenError, Output, Replica, StartMode};
use crate::threads::spawn;
use crate::types::{ClusterId, MemberId, Term};
use crate::wal::{Disk, Identity, Recovery, WalSettings};

/// Key-derivation context of cluster ids. The rest of the input is the initial members and the cluster token.
const CLUSTER_ID_CONTEXT: &str = "spinney cluster id, version 1";

/// Maximum number of further attempts to listen at an address that is in use.
const BIND_RETRIES_MAX: u32 = 50;

/// Interval between these attempts.
const BIND_INTERVAL: Duration = Duration::from_millis(20);

/// Listeners, addresses and settings of a member's network.
struct ListenConfig {
    /// At least one.
    listeners: Vec<TcpListener>,
    secret: Option<Secret>,
    settings: net::Settings,
    addresses: MemberAddresses,
    /// See [`JoinState`].
    unused_identity: Option<Identity>,
}

/// Opens the member whose data is on `disk`, or creates it there.
pub(super) fn open(
    disk: Arc<dyn Disk>,
    settings: Settings,
    cluster: &ClusterSettings,
) -> Result<Arc<ClusterEngine>, Error> {
    let existing = existing_identity(&disk, cluster)?;
    if existing.is_none() {
        cluster.check_addresses()?;
    }
    let secret = cluster.net_secret()?;
    let net_settings = net_settings(cluster);
    let new_probe = |identity, initial_members| {
        BootstrapProbe::new(identity, initial_members, secret.clone(), probe_settings(&net_settings))
    };
    let mut probe = None;
    if existing.is_none()
        && cluster.join.is_empty()
        && let (identity, StartMode::Bootstrap(members)) =
            initial_members(cluster, &MemberAddresses::default())
    {
        // Before this member listens: otherwise members that start at the same time would wait for each
        // other.
        let probe = probe.insert(new_probe(identity, members.clone()));
        if let Err(forgotten) = probe.ask_all() {
            let replica = Replica::open(
                disk,
                replica_settings(&settings, cluster),
                identity,
                StartMode::Bootstrap(members),
                random(),
            );
            // An error here is harmless: the next start asks again.
            let _ = replica.map(|replica| persist_rejection(replica, probe.first_replies()));
            return Err(forgotten);
        }
    }
    let listeners = listen(cluster)?;
    let addresses = own_addresses(cluster, &listeners[0])?;
    // Before joining: a member that was added and then cannot listen would count towards the quorum.
    for listener in &listeners {
        net::check(listener, net_settings.may_be_reached(secret.as_ref()))?;
    }
    let mut unused_identity = None;
    let (identity, start_mode) = match existing {
        Some(identity) => {
            let (configured, start_mode) = initial_members(cluster, &addresses);
            let has_others = matches!(start_mode, StartMode::Bootstrap(_));
            unused_identity = (has_others && configured != identity).then_some(configured);
            (identity, start_mode)
        }
        None if !cluster.join.is_empty() => {
            (join_request::join(cluster, &addresses, secret.as_ref(), &net_settings)?, StartMode::Join)
        }
        None => initial_members(cluster, &addresses),
    };
    let replica = Replica::open(disk, replica_settings(&settings, cluster), identity, start_mode, random())
        .map_err(|error| match error {
        OpenError::Log(error) => Error::from(error),
        other @ OpenError::OtherMember { .. } => {
            Error::InvalidSetting { setting: "dir", reason: other.to_string() }
        }
    })?;
    check_name(&replica, &cluster.name)?;
    let cluster_existed =
        !replica.raft().is_bootstrapping() || probe.as_ref().is_some_and(has_found_running_cluster);
    let probe = replica
        .raft()
        .is_bootstrapping()
        .then(|| probe.unwrap_or_else(|| new_probe(replica.identity(), replica.raft().membership().clone())));
    let net = ListenConfig { listeners, secret, settings: net_settings, addresses, unused_identity };
    start(replica, settings, cluster, net, probe, cluster_existed)
}

/// Whether an initial member has replied that the cluster has started.
fn has_found_running_cluster(probe: &BootstrapProbe) -> bool {
    probe.first_replies().values().any(|reply| match reply {
        InitialMemberReply::Position(position) => *position != LogPosition::default(),
        _ => false,
    })
}

/// Identity of the member that the directory belongs to. `None` for a new or empty directory.
///
/// Without log entries, the directory does not hold the membership. Then the settings must name the same
/// initial members as before. If the cluster has not started, a directory with other settings counts as
/// empty. It does so for a cluster of one, too, which gets an id of its own.
fn existing_identity(disk: &Arc<dyn Disk>, cluster: &ClusterSettings) -> Result<Option<Identity>, Error> {
    let recovery = Recovery::scan(Arc::clone(disk))?;
    let Some(existing) = recovery.identity() else { return Ok(None) };
    let has_entries = recovery.last() != EntryId::default();
    if has_entries || !is_initial_member(existing.member) {
        return Ok(Some(existing));
    }
    let refuse = |reason: &str| Error::InvalidSetting { setting: "dir", reason: reason.to_owned() };
    if !cluster.join.is_empty() {
        // Its disk may have been lost, and the members that it would join count on what it has acknowledged.
        return Err(refuse(
            "belongs to an initial member without entries: empty the directory to join as a new member",
        ));
    }
    let (identity, start_mode) = initial_members(cluster, &MemberAddresses::default());
    let is_alone = matches!(start_mode, StartMode::Found(_));
    if !is_alone && identity == existing {
        return Ok(Some(existing));
    }
    let HardState { term, min_log_position, .. } = recovery.hard_state().unwrap_or_default();
    let has_started = term.max(min_log_position.term) > Term::default();
    if !recovery.is_empty() || has_started && !is_alone {
        return Err(refuse(
            "belongs to a cluster that has started with other initial members, or with another token",
        ));
    }
    recovery.discard_empty()?;
    Ok(None)
}

/// Refuses a directory whose member had another name, if `name` belongs to another member.
///
/// The directories were mixed up, or one was copied. The member would take the identity of the other one, which
/// may be running.
fn check_name(replica: &Replica, name: &str) -> Result<(), Error> {
    let (local, members) = (replica.identity().member, &replica.raft().membership().contacts);
    let has_name = |member: &MemberId| members.get(member).is_some_and(|known| known.name == name);
    let Some(own) = members.get(&local).filter(|own| !own.name.is_empty() && own.name != name) else {
        return Ok(());
    };
    if !members.keys().any(has_name) {
        return Ok(());
    }
    let reason = format!(
        "belongs to member {own}, and not to {name}, another member of its cluster: set the name {own}, or use the \
         directory of {name}",
        own = own.name
    );
    Err(Error::InvalidSetting { setting: "dir", reason })
}

fn listen(cluster: &ClusterSettings) -> Result<Vec<TcpListener>, Error> {
    let listen = |address: &String| {
        let address = without_scheme(address);
        bind(address).map_err(|source| Error::InvalidSetting {
            setting: "listen",
            reason: format!("cannot be {address}: {source}"),
        })
    };
    cluster.listen.iter().chain(&cluster.also_listen).map(listen).collect()
}

/// Listens at `address`, and waits a moment if it is in use. A child process that another thread starts has
/// a copy of each socket until it runs its own program. That copy can outlive a member that was just closed.
fn bind(address: &str) -> io::Result<TcpListener> {
    for _ in 0..BIND_RETRIES_MAX {
        match TcpListener::bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => std::thread::sleep(BIND_INTERVAL),
            bound => return bound,
        }
    }
    TcpListener::bind(address)
}

/// Returns `127.0.0.1:7001` for `http://127.0.0.1:7001/`.
pub(super) fn without_scheme(address: &str) -> &str {
    let after = address.split_once("://").map_or(address, |(_, after)| after);
    after.trim_end_matches('/')
}

/// The addresses that this member publishes: those of the setting `advertise`, else those in `peers`, else
/// the one where it listens.
fn own_addresses(cluster: &ClusterSettings, listener: &TcpListener) -> Result<MemberAddresses, Error> {
    let mut peer_addresses: Vec<String> =
        cluster.advertise.iter().map(|address| without_scheme(address).to_owned()).collect();
    if peer_addresses.is_empty() {
        peer_addresses = configured_addresses(cluster, &cluster.name);
    }
    if peer_addresses.is_empty() {
        let reason = |source| Error::InvalidSetting { setting: "listen", reason: format!("{source}") };
        let address = listener.local_addr().map_err(reason)?;
        if address.ip().is_unspecified() {
            let reason =
                format!("is missing: peers cannot connect to {address}, which stands for all addresses");
            return Err(Error::InvalidSetting { setting: "advertise", reason });
        }
        peer_addresses.push(address.to_string());
    }
    Ok(MemberAddresses {
        name: cluster.name.clone(),
        peer_addresses,
        client_addresses: cluster.client_urls.clone(),
    })
}

fn configured_addresses(cluster: &ClusterSettings, name: &str) -> Vec<String> {
    let of_member = cluster.peers.iter().filter(|(member, _)| member == name);
    of_member.map(|(_, address)| without_scheme(address).to_owned()).collect()
}

/// This member's identity as an initial member, and the initial membership. All initial members derive the
/// same from the same settings.
fn initial_members(cluster: &ClusterSettings, addresses: &MemberAddresses) -> (Identity, StartMode) {
    let mut names: Vec<&str> = cluster.peers.iter().map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    if names.len() <= 1 {
        // No other member has to derive this id. A random one is safer: if the disk is lost, the next start
        // creates another cluster, which members that have joined the first one do not mistake for theirs.
        let identity = Identity { cluster: random_cluster(), member: FIRST_MEMBER };
        let members = Membership::initial([(FIRST_MEMBER, addresses.clone())]);
        return (identity, StartMode::Found(members));
    }
    let mut hash = blake3::Hasher::new_derive_key(CLUSTER_ID_CONTEXT);
    let mut add = |text: &str| {
        // With its length, so that different lists have different input.
        hash.update(&(text.len() as u64).to_le_bytes()).update(text.as_bytes());
    };
    add(&cluster.token);
    let mut members = Vec::new();
    let mut local = FIRST_MEMBER;
    for (id, name) in (FIRST_MEMBER.get()..).zip(names) {
        let peer_addresses = configured_addresses(cluster, name);
        add(name);
        peer_addresses.iter().for_each(|address| add(address));
        if name == cluster.name {
            local = MemberId::new(id);
        }
        // Each member publishes its client addresses later, because the initial membership must be the same
        // for all.
        let addresses =
            MemberAddresses { name: name.to_owned(), peer_addresses, client_addresses: Vec::new() };
        members.push((MemberId::new(id), addresses));
    }
    let mut id = [0; 16];
    id.copy_from_slice(&hash.finalize().as_bytes()[..16]);
    let identity = Identity { cluster: ClusterId::new(u128::from_le_bytes(id)), member: local };
    (identity, StartMode::Bootstrap(Membership::initial(members)))
}

fn probe_settings(settings: &net::Settings) -> net::Settings {
    net::Settings { handshake_timeout: RESPONSE_TIMEOUT, join_timeout: RESPONSE_TIMEOUT, ..settings.clone() }
}

fn net_settings(cluster: &ClusterSettings) -> net::Settings {
    net::Settings {
        seed: random(),
        tls: cluster.tls.clone(),
        allow_insecure: cluster.allow_insecure,
        #[cfg(feature = "testing")]
        resolver: net::Resolver::fixed(&cluster.proxies, Clock::deadline(Duration::MAX)),
        ..net::Settings::new(Clock::instant)
    }
}

fn replica_settings(settings: &Settings, cluster: &ClusterSettings) -> replica::Settings {
    let mut raft = cluster.raft();
    // The entries of one message are one log record. A quarter of a segment leaves little unused space at its
    // end.
    raft.message_bytes = raft.message_bytes.min(u64::from(settings.segment_bytes) / 4);
    replica::Settings {
        raft,
        wal: WalSettings { segment_bytes: settings.segment_bytes, salt_seed: random() },
        history: settings.history,
        log_bytes: settings.log_bytes,
        log_grows: settings.log_grows,
        boot_id_base: Clock::first_boot_id(),
        ..replica::Settings::default()
    }
}

/// Starts the network, the threads and the driver.
fn start(
    mut replica: Replica,
    settings: Settings,
    cluster: &ClusterSettings,
    ListenConfig { mut listeners, secret, settings: net_settings, addresses, unused_identity }: ListenConfig,
    probe: Option<BootstrapProbe>,
    cluster_existed: bool,
) -> Result<Arc<ClusterEngine>, Error> {
    let identity = replica.identity();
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
        Endpoint::start(first, local, secret, net_settings, move || notified.run_pending())?;
    for listener in listeners {
        endpoint.also_listen(listener)?;
    }

    let endpoint = Arc::new(endpoint);
    let mut threads = Vec::new();
    let no_thread = |source| Error::NoThread { source };
    let workers = Workers::start(&event_queue, &endpoint, &mut threads).map_err(no_thread)?;
    threads.push(serve_slow_watchers(replica.state()).map_err(no_thread)?);
    let mut probe_stop = None;
    if let Some(probe) = probe {
        let (sender, is_over) = bounded(0);
        probe_stop = Some(sender);
        let event_queue = Arc::clone(&event_queue);
        threads.push(spawn("spinney-probe", move || probe.run(&event_queue, &is_over)).map_err(no_thread)?);
    }
    let status = Arc::new(SharedStatus::new(initial_status(&replica, cluster.stays_learner)));
    let peer_addresses = addresses.peer_addresses.clone();
    let (state, queued_bytes) = (Arc::clone(replica.state()), Arc::new(AtomicUsize::new(0)));
    let next_latch = Arc::default();
    let mut driver = Box::new(Driver {
        replica,
        clock,
        events,
        endpoint: Arc::clone(&endpoint),
        peer_events,
        workers,
        tick_thread,
        requests: PendingRequests::new(cluster.request_timeout),
        queued_bytes: Arc::clone(&queued_bytes),
        status: Arc::clone(&status),
        join: JoinState::new(addresses, cluster.stays_learner, unused_identity),
        probe: probe_stop,
        health: Health::default(),
        stats: StatsRecorder::default(),
        outputs,
        writes: Vec::new(),
        next_latch: Arc::clone(&next_latch),
        reads: Vec::new(),
        sessions: BTreeMap::new(),
        versions: BTreeMap::new(),
        room_reporters: BTreeSet::new(),
        snapshot_waiters: Vec::new(),
        close_deadline: None,
        has_transferred_leadership: false,
        published: None,
        #[cfg(feature = "tracing")]
        reported: crate::problems::ReportedProblems::default(),
        received: Default::default(),
    });
    driver.connect();
    if driver.replica.raft().membership().has_sole_voter(identity.member) {
        driver.step(Input::Campaign);
    }
    driver.start_catch_up();
    let queue = Arc::clone(&event_queue);
    let run = move || run_ticks(driver, &queue, &wake);
    threads.insert(0, spawn("spinney-core", run).map_err(no_thread)?);
    Ok(Arc::new(ClusterEngine {
        identity,
        settings,
        clock,
        state,
        event_queue,
        queued_bytes,
        next_latch,
        status,
        callbacks: Arc::new(Callbacks::default()),
        endpoint,
        request_timeout: cluster.request_timeout,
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
        stays_learner,
        has_published_addresses: false,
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
        unsaved: None,
    }
}
