//! Starts a cluster member: reads its directory, checks that it may take part, and starts its threads. Start
//! reading at [`ClusterEngine::open_on_blocking`].
//!
//! ```text
//!   stored stop reason ──────────────────────────────────────────────────► refuse
//!   empty directory, `Start::Join` ──────────────────────────────────────► join, then start
//!   empty directory, `Start::FoundOrJoin` ───────────────────────────────► join if a member responds, then start
//!   otherwise: read the directory ──► probe peers ────► decide ─┬─ Serve, Bootstrap ──► start
//!                       ▲                                       ├─ Join ──────────────► join, then start
//!                       │                                       ├─ Stop ──────────────► refuse
//!                       └──── with `wait_for_peers` ────────────┴─ Wait
//! ```
//! The member probes its peers before it listens and before it writes to its directory. So a directory that
//! was opened by mistake keeps its data, and a copy of a directory does not displace the member that is
//! running. The member probes again once it listens: see [`discovery`](super::discovery).

mod identity;
mod start;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::config::ClusterConfig;
use super::discovery::{InitialMemberTracker, Prober};
use super::driver::threads::RunMember;
use super::first_start::Start;
use super::host::Host;
use super::join::client::JoinFailure;
use super::lifecycle::Lifecycle;
use super::rpc::RpcClient;
use super::status::ClusterStatus;
use super::{ClusterEngine, blocking};
use crate::base::collections::SmallMap;
use crate::base::model::entry::{LogPosition, MemberAddresses};
use crate::base::model::ids::MemberId;
use crate::base::options::DIR;
use crate::consensus::raft::{BootstrapResponse, is_initial_member};
use crate::consensus::wal::{Disk, Identity, Recovery, saved_hard_state};
use crate::engine::StoreConfig;
use crate::engine::clock::Clock;
use crate::engine::ids::random;
use crate::error::Error;
use crate::lineage::{
    DataSummary, Decision, OwnState, Probe, StopKind, StopReason, Target, WaitReason, bootstrap_responses,
    decide, stop_file,
};
use crate::state::replica::{OpenError, Replica, StartMode, UnopenedReplica};
use identity::{check_name, existing_member, initial_members, join_config, start_for};
use start::{BoundListeners, persist_rejection, replica_config, start};

/// The backoff between attempts to start while a member waits for its peers.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// How long a starting member waits for its first probes. The wait is short because the cluster may need this
/// member's vote. Slower servers are probed again once the member runs.
const FIRST_ROUND_TIMEOUT: Duration = Duration::from_secs(1);

impl ClusterEngine {
    /// Starts the member whose data is on `disk`. The data may be stale until [`ClusterEngine::catch_up_blocking`]
    /// returns.
    pub(crate) async fn open_on_blocking(
        host: &Arc<dyn Host>,
        run: &RunMember<'_>,
        disk: Arc<dyn Disk>,
        config: StoreConfig,
        cluster: &ClusterConfig,
    ) -> Result<Arc<Self>, Error> {
        config.check()?;
        cluster.check()?;

        // All attempts share one resolver, so that a DNS lookup that is too slow for one attempt is ready for
        // the next.
        let cluster = &ClusterConfig {
            resolver: Some(cluster.resolver.clone().unwrap_or_default()),
            start: start_for(&disk, &cluster.start)?,
            ..cluster.clone()
        };

        let deadline = Clock::deadline(cluster.retries_for().unwrap_or_default());
        let mut opener = MemberOpener { host, run, disk, config, cluster, deadline, cluster_known_at: None };
        loop {
            let reason = match opener.attempt_blocking().await? {
                OpenAttempt::Started(engine) => return Ok(engine),
                OpenAttempt::Waiting(reason) => reason,
            };
            if opener.must_give_up() {
                return Err(Error::NotJoined { why: reason.to_string() });
            }
            cluster.report_wait(&reason);
            blocking::sleep(RETRY_BACKOFF).await;
        }
    }
}

/// The state that is kept between attempts to start a member.
struct MemberOpener<'a> {
    host: &'a Arc<dyn Host>,
    run: &'a RunMember<'a>,
    disk: Arc<dyn Disk>,
    config: StoreConfig,
    cluster: &'a ClusterConfig,
    /// When a member with an empty directory gives up waiting for its cluster.
    deadline: Instant,
    /// If an earlier attempt to form a new cluster was told that the cluster already exists, the address of
    /// the member that said so. The next attempt probes that member too, because the address may not be in
    /// the config.
    cluster_known_at: Option<String>,
}

enum OpenAttempt {
    Started(Arc<ClusterEngine>),
    /// The member cannot start yet and should try again. See [`ClusterConfig::retries_for`].
    Waiting(WaitReason),
}

impl MemberOpener<'_> {
    /// Whether the time to wait for other members is up, or the caller has cancelled the opening.
    fn must_give_up(&self) -> bool {
        Clock::until(self.deadline).is_zero() || self.cluster.is_open_cancelled.load(Ordering::Relaxed)
    }

    async fn attempt_blocking(&mut self) -> Result<OpenAttempt, Error> {
        let cluster = self.cluster;
        let existing = existing_member(&self.disk, cluster)?;
        if existing.is_some() {
            self.check_stop_reason()?;
        } else {
            cluster.check_addresses()?;
            // A member that stops permanently leaves a file that prevents it from starting again. There is no
            // log, so the operator has since removed the data that the file was about, and the file can go
            // too.
            stop_file::clear(&*self.disk)?;
        }

        let (configured, configured_mode) = initial_members(cluster, &MemberAddresses::default());
        match (existing, &cluster.start) {
            (Some(identity), _) if is_initial_member(identity.member) => {
                self.probe_and_start_blocking(identity, configured_mode).await
            }
            (Some(identity), _) => self.probe_and_start_blocking(identity, StartMode::Join).await,
            (None, Start::Join { addresses, .. }) => self.join_blocking(addresses).await,
            (None, Start::FoundOrJoin { addresses, .. }) => self.found_or_join_blocking(addresses).await,
            (None, Start::InitialMembers { .. }) if matches!(configured_mode, StartMode::Bootstrap(_)) => {
                self.probe_and_start_blocking(configured, configured_mode).await
            }
            (None, Start::InitialMembers { .. } | Start::Alone) => {
                self.start_alone(BoundListeners::bind(self.host, cluster)?)
            }
        }
    }

    /// Fails if the data directory contains a file which says that its member has stopped permanently, for
    /// example because it was removed from the cluster.
    fn check_stop_reason(&self) -> Result<(), Error> {
        match stop_file::read(&*self.disk)? {
            None => Ok(()),
            // This member stopped because it was removed from the cluster. The operator has since set the
            // option `voters`, with which a removed member rejoins by itself, so delete the file that
            // prevents its start.
            Some(reason) if reason.kind() == StopKind::Removed && self.cluster.voters.is_some() => {
                Ok(stop_file::clear(&*self.disk)?)
            }
            Some(reason) => Err(self.error_for(&reason)),
        }
    }

    /// Reads the directory and compares its data with the peers. Then starts the member, joins the cluster as
    /// a new member, waits, or fails.
    async fn probe_and_start_blocking(
        &mut self,
        identity: Identity,
        mode: StartMode,
    ) -> Result<OpenAttempt, Error> {
        let (unopened, mut lifecycle) = self.read(identity, mode)?;
        let is_bootstrapping = unopened.replica().raft().is_bootstrapping();
        let known_at = self.cluster_known_at.as_slice();
        let rpc = RpcClient::new(self.host, self.cluster)?;
        let (decision, first_round) =
            FirstRound::probe_blocking(unopened.replica(), &mut lifecycle, rpc, known_at).await;

        match decision {
            Decision::Stop(reason) => {
                // The peers' responses show that this member must not start. Record that on disk, but ignore
                // a failure to do so: the reason for not starting is the more useful error, and the next
                // start probes the peers again.
                if is_bootstrapping {
                    let _ = persist_rejection(unopened, first_round.bootstrap_responses);
                } else {
                    let _ = lifecycle.stop(&reason);
                }
                Err(self.error_for(&reason))
            }
            Decision::Join(addresses) => self.join_blocking(&addresses).await,
            Decision::Wait(reason) if is_bootstrapping => Ok(OpenAttempt::Waiting(reason)),
            Decision::Bootstrap(_) | Decision::Serve | Decision::Wait(_) => {
                let net = BoundListeners::bind(self.host, self.cluster)?;
                let engine = start(
                    self.open_log(unopened)?,
                    lifecycle,
                    first_round,
                    net,
                    self.run,
                    self.config.clone(),
                    self.cluster,
                )?;
                if is_bootstrapping && self.cluster.waits_for_peers().is_some() {
                    return Ok(self.wait_for_initial_members_blocking(engine).await);
                }
                Ok(OpenAttempt::Started(engine))
            }
        }
    }

    /// Asks the members at `addresses` to add this member, and starts it with the identity that it gets.
    async fn join_blocking(&self, addresses: &[String]) -> Result<OpenAttempt, Error> {
        let net = BoundListeners::bind(self.host, self.cluster)?;
        let identity = match net.join_client(self.cluster).join_blocking(addresses).await {
            Ok(identity) => identity,
            Err(JoinFailure { why, is_final: false }) if self.cluster.retries_for().is_some() => {
                return Ok(OpenAttempt::Waiting(WaitReason::NotAdded(why)));
            }
            Err(failure) => return Err(failure.into()),
        };
        self.start_joined(identity, net)
    }

    /// Joins the members at `addresses`, or creates a cluster if none of them responds. A refusal is an error,
    /// because it shows that a cluster exists.
    async fn found_or_join_blocking(&self, addresses: &[String]) -> Result<OpenAttempt, Error> {
        let net = BoundListeners::bind(self.host, self.cluster)?;
        if addresses.iter().all(|address| net.addresses.peer_addresses.contains(address)) {
            return self.start_alone(net);
        }
        let client = net.join_client(self.cluster);
        match client.join_blocking(addresses).await {
            Ok(identity) => self.start_joined(identity, net),
            // A member without a leader cannot add this one, but has the data.
            Err(JoinFailure { why, is_final: false }) if client.reaches_member_blocking(addresses).await => {
                Ok(OpenAttempt::Waiting(WaitReason::NotAdded(why)))
            }
            Err(JoinFailure { is_final: false, .. }) => self.start_alone(net),
            Err(refusal) => Err(refusal.into()),
        }
    }

    /// Creates a cluster of one. Its membership must contain the actual port, so `net` is already bound.
    fn start_alone(&self, net: BoundListeners) -> Result<OpenAttempt, Error> {
        let (identity, mode) = initial_members(self.cluster, &net.addresses);
        self.start_new(identity, mode, net)
    }

    fn start_joined(&self, identity: Identity, net: BoundListeners) -> Result<OpenAttempt, Error> {
        // An earlier attempt may have left a log without entries. Keep the log if it has this identity,
        // because it stores the term and the boot id, which must not decrease.
        let recovery = Recovery::scan(Arc::clone(&self.disk))?;
        if recovery.identity() != Some(identity) {
            recovery.discard_replaced()?;
        }
        let started = self.start_new(identity, StartMode::Join, net)?;

        // The start has made the hard state durable in the log.
        saved_hard_state::remove(&*self.disk);
        Ok(started)
    }

    fn start_new(
        &self,
        identity: Identity,
        mode: StartMode,
        net: BoundListeners,
    ) -> Result<OpenAttempt, Error> {
        // Former peers can only know a port that was not chosen at random.
        let is_founding = matches!(mode, StartMode::NewCluster(_)) && self.cluster.has_fixed_port();
        let (unopened, mut lifecycle) = self.read(identity, mode)?;
        lifecycle.is_founding = is_founding;
        // A new member has no data that could conflict with its peers, so clients need not wait for that
        // check.
        lifecycle.phases.finish_starting();
        let engine = start(
            self.open_log(unopened)?,
            lifecycle,
            FirstRound::default(),
            net,
            self.run,
            self.config.clone(),
            self.cluster,
        )?;
        Ok(OpenAttempt::Started(engine))
    }

    /// Reads the directory without changing it.
    fn read(&self, identity: Identity, mode: StartMode) -> Result<(UnopenedReplica, Lifecycle), Error> {
        let config = replica_config(&self.config, self.cluster);
        let unopened = UnopenedReplica::read(Arc::clone(&self.disk), config, identity, mode, random());
        let unopened = unopened.map_err(|error| match error {
            OpenError::Log(error) => Error::from(error),
            other @ OpenError::OtherMember { .. } => Error::invalid_option(DIR, other.to_string()),
        })?;
        check_name(unopened.replica(), &self.cluster.name)?;

        let config = join_config(&*self.disk, self.cluster);
        let is_unused = DataSummary::of(unopened.replica()).is_unused_restore();
        let lifecycle =
            Lifecycle::new(Arc::clone(&self.disk), config, self.cluster, unopened.stored_boot(), is_unused);
        Ok((unopened, lifecycle))
    }

    /// Opens the member's log for writing, and creates one if there is none.
    fn open_log(&self, unopened: UnopenedReplica) -> Result<Replica, Error> {
        #[cfg(feature = "tracing")]
        let is_new = !unopened.has_log();
        let replica = unopened.open()?;
        #[cfg(feature = "tracing")]
        if is_new {
            crate::engine::trace_new_store(&*self.disk);
        }
        Ok(replica)
    }

    /// Waits until all other initial members have responded. The member runs meanwhile, so that it can
    /// respond to them.
    async fn wait_for_initial_members_blocking(&mut self, engine: Arc<ClusterEngine>) -> OpenAttempt {
        let reason = loop {
            let has_all_responses = |status: &ClusterStatus| status.bootstrap_waiting_for.is_empty();
            let _ = engine
                .wait_for_blocking(RETRY_BACKOFF.min(Clock::until(self.deadline)), has_all_responses)
                .await;
            let status = engine.status().get();
            if let Some(stop) = &status.stopped
                && stop.kind() == StopKind::MustRejoin
            {
                self.cluster_known_at = stop.known_at().map(str::to_owned);
                break WaitReason::NotAdded(
                    "the peers have a cluster, but none of its members has responded".to_owned(),
                );
            }
            let Some(reason) = status.awaited_initial_members() else { return OpenAttempt::Started(engine) };
            if self.must_give_up() {
                break reason;
            }
            self.cluster.report_wait(&reason);
        };
        engine.close_blocking().await;
        OpenAttempt::Waiting(reason)
    }

    fn error_for(&self, reason: &StopReason) -> Error {
        self.host.note_refused_start(reason);
        if reason.kind() == StopKind::MustRejoin {
            let known_at = reason.known_at().unwrap_or("another member").to_owned();
            return Error::Forgotten { member: self.cluster.name.clone(), known_at };
        }
        super::open_error(reason, self.cluster.start.peers_option())
    }
}

/// The result of the probes that a member sends before it listens: what an initial member with an empty
/// directory learned about the other initial members. For any other member, the result is empty.
#[derive(Default)]
struct FirstRound {
    initial_members: InitialMemberTracker,
    bootstrap_responses: SmallMap<MemberId, BootstrapResponse>,
}

impl FirstRound {
    /// Probes the members listed in the config and in the stored membership, and the servers at
    /// `further_addresses`. Returns what this member should do next, and what it learned about the other
    /// initial members.
    async fn probe_blocking(
        replica: &Replica,
        lifecycle: &mut Lifecycle,
        rpc: RpcClient,
        further_addresses: &[String],
    ) -> (Decision, Self) {
        let prober = Prober::new(rpc);
        let own = lifecycle.own_state(replica, lifecycle.profile(replica, |_| false));
        let member = own.profile.member;

        let mut targets = lifecycle.config.targets(member, replica.raft().membership());
        Target::add_all(&mut targets, further_addresses);
        if !own.is_bootstrapping
            && let Some(stored) = own.profile.members.get(&member)
        {
            // Probe our own stored address too. We are not listening yet, so if this member responds there,
            // our directory is a copy of a running member's.
            Target::add_all(&mut targets, &stored.addresses);
        }
        let mut probes = run_round_blocking(&prober, &own, targets.clone()).await;

        let mut round = Self::default();
        if own.is_bootstrapping {
            for probe in &mut probes {
                round.initial_members.observe(own.profile.data.cluster, probe, Clock::instant());
            }
            round.bootstrap_responses = bootstrap_responses(&own.profile, &lifecycle.config, &probes);
        } else {
            // If our directory is a copy, the original member may have moved since. So also probe the
            // addresses at which peers say that this member is running.
            let probed = targets.len();
            for peer in probes.iter().filter_map(Probe::profile) {
                if peer.data.cluster == own.profile.data.cluster
                    && let Some(addresses) = peer.running_members().get(&member)
                {
                    Target::add_all(&mut targets, addresses);
                }
            }
            probes.extend(run_round_blocking(&prober, &own, targets.split_off(probed)).await);
        }

        for probe in &probes {
            lifecycle.phases.note_probe(&own.profile, probe);
        }
        let own = lifecycle.own_state(replica, lifecycle.profile(replica, |_| false));
        (decide(&own, &lifecycle.config, &probes), round)
    }

    /// Whether an initial member has responded that the cluster has started.
    fn has_found_running_cluster(&self) -> bool {
        self.bootstrap_responses.values().any(|response| match response {
            BootstrapResponse::Position(position) => *position != LogPosition::default(),
            _ => false,
        })
    }
}

/// Probes `targets`. Usually returns only the probes that finish within [`FIRST_ROUND_TIMEOUT`].
async fn run_round_blocking(prober: &Prober, own: &OwnState, targets: Vec<Target>) -> Vec<Probe> {
    let receiver = prober.start_round(own.clone(), targets);
    let deadline = Clock::deadline(FIRST_ROUND_TIMEOUT);
    let mut probes = Vec::new();
    while let Some(probe) = blocking::receive(&receiver, Clock::until(deadline)).await {
        probes.push(probe);
    }

    // If the start depends on whether some cluster has a leader, wait for the slow probes too.
    let has_conflict =
        probes.iter().filter_map(Probe::profile).any(|peer| peer.conflict_for(&own.profile.data).is_some());
    if own.is_unused_restore || (has_conflict && !own.is_bootstrapping) {
        while let Some(probe) = blocking::receive(&receiver, Duration::MAX).await {
            probes.push(probe);
        }
    }
    probes
}
