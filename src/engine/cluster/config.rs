//! The options that only a member of a cluster needs, with their defaults and their validation.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::first_start::Start;
use super::join_place::MEMBERS_MAX;
use crate::base::model::redact::Redacted;
use crate::base::options::{
    ADVERTISE, ALLOW_INSECURE_PEERS, CLUSTER_TOKEN, ELECTION_TIMEOUT, FORGET_AFTER, HEARTBEAT, JOIN,
    LEADER_LEASES, LEARNER, LISTEN, NAME, OptionValue, PEERS, PREVIOUS_SECRET_FILE, REQUEST_TIMEOUT,
    SECRET_FILE, StoreOption, VOTERS,
};
use crate::consensus::net::{NetConfig, NetError, PeerTls, Resolver, Secret};
use crate::consensus::raft;
use crate::consensus::voters::VotersConfig;
use crate::engine::clock::{Clock, ClockFaults};
use crate::engine::ids::random;
use crate::error::Error;
use crate::lineage::WaitReason;
use crate::state::replica::ReplicaConfig;

/// The interval between two ticks of the Raft core, which measures all its timeouts in ticks.
pub(super) const TICK: Duration = Duration::from_millis(10);

/// What leader leases assume about clocks: two ticks are at least `TICK` apart, and clocks drift by at most
/// 10 %.
const LEASE: raft::Lease = raft::Lease { tick_ms: TICK.as_millis() as u32, drift_percent: 10 };

/// A disk stalls if it takes longer than this to make the log durable. Shared storage can need 1.5 s for an
/// fsync, and sometimes there are two files to fsync.
const DISK_STALL_MIN: Duration = Duration::from_millis(3_500);

/// When voters are chosen automatically, an unreachable voter is replaced by another member after this many
/// maximum election timeouts. That leaves it enough time to restart.
const TIMEOUTS_UNTIL_REPLACED: u32 = 5;

/// The largest allowed value of the option `voters`. More voters would slow writes down and add little
/// safety.
const VOTERS_MAX: usize = 9;

/// Identity, addresses and timeouts of a member.
#[derive(Clone, Debug)]
pub(crate) struct ClusterConfig {
    /// Name of the member, unique in the cluster.
    pub(crate) name: String,
    /// Address where the member listens for peers.
    pub(crate) listen: Option<String>,
    /// Further addresses where the member listens for peers.
    pub(crate) also_listen: Vec<String>,
    /// Addresses at which peers reach the member. Default: see `own_addresses` in `open/identity.rs`.
    pub(crate) advertise: Vec<String>,
    /// URLs at which clients reach the member. They are stored in the membership, so that every member can
    /// list them.
    pub(crate) client_urls: Vec<String>,
    pub(crate) start: Start,
    /// Names and addresses of further members, which are not among the initial ones. They are dialled if a
    /// member cannot be reached at the addresses stored in the Raft membership.
    pub(crate) known_peers: Vec<(String, String)>,
    /// Becomes true when the caller no longer waits for this member to open. It has no effect afterwards.
    pub(crate) is_open_cancelled: Arc<AtomicBool>,
    /// A string that is hashed into the cluster id, to distinguish clusters with the same initial members.
    pub(crate) token: String,
    pub(crate) secret: Option<Redacted<Vec<u8>>>,
    /// Old secrets that are still accepted while the members are being switched to `secret`.
    pub(crate) previous_secrets: Vec<Redacted<Vec<u8>>>,
    /// TLS for the connections between members.
    pub(crate) tls: Option<PeerTls>,
    pub(crate) allow_insecure: bool,
    /// If true, a member that joins stays a learner instead of becoming a voter.
    pub(crate) stays_learner: bool,
    /// Whether a new cluster needs all its initial members, even if opening does not wait for them. Only etcd's
    /// `--initial-cluster-state new` founds a cluster with a quorum.
    pub(crate) needs_all_peers: bool,
    /// The number of voters that the cluster maintains by promoting and demoting members. `None` turns that
    /// off.
    pub(crate) voters: Option<usize>,
    /// If the cluster manages its membership automatically (the option `voters`), how long a member may be
    /// absent before it is removed.
    pub(crate) forget_after: Option<Duration>,
    pub(crate) heartbeat: Duration,
    /// Minimum and maximum election timeout.
    pub(crate) election: (Duration, Duration),
    /// Whether this member grants leader leases as a follower, and uses them as the leader. A lease lets the
    /// leader serve linearizable reads without a round of heartbeats.
    pub(crate) leases: bool,
    /// Timeout of a write, a linearizable read and a membership change.
    pub(crate) request_timeout: Duration,
    pub(crate) clock_faults: ClockFaults,
    /// Replaces the system's resolver for host names. Tests use this.
    pub(crate) resolver: Option<Resolver>,
    /// Changes limits that have no option. A simulation lowers them, so that a short run reaches them.
    pub(crate) adjust_limits: fn(&mut ReplicaConfig),
    pub(crate) on_wait: Option<WaitListener>,
}

/// A callback that is told what a member is waiting for while it opens. There is no status to query at that
/// point.
#[derive(Clone)]
pub(crate) struct WaitListener(pub(crate) Arc<dyn Fn(&WaitReason) + Send + Sync>);

// The public `Builder` contains this type and must stay unwind safe for compatibility. That is sound because
// the listener only reports, so a panic in it leaves nothing half changed.
impl std::panic::UnwindSafe for WaitListener {}
impl std::panic::RefUnwindSafe for WaitListener {}

impl fmt::Debug for WaitListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WaitListener")
    }
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            name: "default".to_owned(),
            listen: None,
            also_listen: Vec::new(),
            advertise: Vec::new(),
            client_urls: Vec::new(),
            start: Start::Alone,
            known_peers: Vec::new(),
            is_open_cancelled: Arc::default(),
            token: CLUSTER_TOKEN.default.unwrap_or_default().to_owned(),
            secret: None,
            previous_secrets: Vec::new(),
            tls: None,
            allow_insecure: false,
            stays_learner: false,
            needs_all_peers: true,
            voters: None,
            forget_after: None,
            heartbeat: HEARTBEAT.default_time(),
            election: (ELECTION_TIMEOUT.default_time(), ELECTION_TIMEOUT.default_time() * 2),
            leases: false,
            request_timeout: REQUEST_TIMEOUT.default_time(),
            clock_faults: ClockFaults::NONE,
            resolver: None,
            adjust_limits: |_| {},
            on_wait: None,
        }
    }
}

impl ClusterConfig {
    /// Stores the value of an option from a URL or a flag. Ignores options that are not part of this config,
    /// and those whose meaning depends on others, such as `join`.
    pub(crate) fn set(&mut self, option: StoreOption, value: &OptionValue) {
        use OptionValue::{Number, Switch, Text, Time};

        match (option, value) {
            (LISTEN, Text(address)) => self.listen = Some(address.clone()),
            (ADVERTISE, Text(address)) => self.advertise.push(address.clone()),
            (CLUSTER_TOKEN, Text(token)) => self.token.clone_from(token),
            (VOTERS, &Number(count)) => self.voters = Some(usize::try_from(count).unwrap_or(usize::MAX)),
            (REQUEST_TIMEOUT, &Time(timeout)) => self.request_timeout = timeout,
            (FORGET_AFTER, &Time(absence)) => self.forget_after = Some(absence),
            (HEARTBEAT, &Time(interval)) => self.heartbeat = interval,
            (ELECTION_TIMEOUT, &Time(shortest)) => self.election = (shortest, 2 * shortest),
            (LEARNER, &Switch(is_on)) => self.stays_learner = is_on,
            (LEADER_LEASES, &Switch(is_on)) => self.leases = is_on,
            (ALLOW_INSECURE_PEERS, &Switch(is_on)) => self.allow_insecure = is_on,
            _ => {}
        }
    }

    /// Returns true if any option is set that makes the store a member of a cluster rather than standalone.
    pub(crate) fn is_wanted(&self) -> bool {
        self.listen.is_some()
            || self.start != Start::Alone
            || self.voters.is_some()
            || self.forget_after.is_some()
    }

    /// Returns how long to wait for the other initial members. Returns `None` if `wait_for_peers` is not set,
    /// or if `peers` lists no other member.
    pub(super) fn waits_for_peers(&self) -> Option<Duration> {
        let Start::InitialMembers { peers, wait } = &self.start else { return None };
        let has_other_peers = peers.iter().any(|(name, _)| *name != self.name);
        if has_other_peers { *wait } else { None }
    }

    pub(super) fn has_fixed_port(&self) -> bool {
        !self.advertise.is_empty() || self.listen.as_ref().is_some_and(|address| !address.ends_with(":0"))
    }

    /// Returns how long a new member keeps trying to form or join a cluster, or `None` if it makes only one
    /// attempt.
    pub(super) fn retries_for(&self) -> Option<Duration> {
        match self.start {
            Start::InitialMembers { .. } => self.waits_for_peers(),
            Start::Join { wait, .. } => wait,
            Start::FoundOrJoin { wait, .. } => Some(wait),
            Start::Alone => None,
        }
    }

    /// Sets the callback that is told what the member is waiting for, such as unreachable peers, while it is
    /// being opened.
    pub(crate) fn set_wait_listener(&mut self, listener: impl Fn(&WaitReason) + Send + Sync + 'static) {
        self.on_wait = Some(WaitListener(Arc::new(listener)));
    }

    /// Reports what the member waits for while it is being opened.
    pub(super) fn report_wait(&self, reason: &WaitReason) {
        if let Some(WaitListener(listener)) = &self.on_wait {
            listener(reason);
        }
    }

    /// Checks the range of each option, and the options that need or exclude each other.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let refuse = |option, reason: &str| Err(Error::invalid_option(option, reason));

        if self.name.is_empty() || self.name.len() > 256 {
            return refuse(NAME, "must have from 1 to 256 bytes");
        }
        if self.listen.is_none() {
            return refuse(LISTEN, "is missing: set the address where peers reach this member");
        }
        if let Start::InitialMembers { peers, .. } = &self.start
            && !peers.iter().any(|(name, _)| *name == self.name)
        {
            return refuse(PEERS, &format!("must include this member, with the name in {NAME}"));
        }
        if self.secret.is_none() && !self.previous_secrets.is_empty() {
            return refuse(PREVIOUS_SECRET_FILE, &format!("needs {SECRET_FILE}, which replaces it"));
        }
        if self.request_timeout.is_zero() {
            return refuse(REQUEST_TIMEOUT, "must be longer than zero");
        }

        if self.raft().check().is_err() {
            let reason = format!(
                "or {HEARTBEAT} is out of range: the heartbeat must be above zero, the shortest timeout at least 50 ms \
                 and two heartbeats, and the longest above the shortest and below three hours"
            );
            return refuse(ELECTION_TIMEOUT, &reason);
        }

        match (self.voters, self.forget_after) {
            (Some(count), _) if count.is_multiple_of(2) || count > VOTERS_MAX => refuse(
                VOTERS,
                &format!(
                    "is {count}, but must be an odd number from 1 to {VOTERS_MAX}: 3 voters tolerate one failure, and 5 two"
                ),
            ),
            (None, Some(_)) => refuse(
                FORGET_AFTER,
                &format!("needs {VOTERS}: without it, no member is removed automatically"),
            ),
            (_, Some(absence)) if absence < self.replace_after() => refuse(
                FORGET_AFTER,
                &format!(
                    "is {} s, but must be at least {} s, after which a voter counts as absent",
                    absence.as_secs_f64(),
                    self.replace_after().as_secs_f64()
                ),
            ),
            _ => Ok(()),
        }
    }

    /// Returns how long a voter may be unreachable before a standby is promoted in its place.
    pub(super) fn replace_after(&self) -> Duration {
        self.election.1.saturating_mul(TIMEOUTS_UNTIL_REPLACED)
    }

    /// Returns the config for choosing voters automatically, or `None` if `voters` is not set.
    pub(super) fn voters(&self) -> Option<VotersConfig> {
        let forget_ticks = ticks(self.forget_after.unwrap_or_else(|| FORGET_AFTER.default_time()));
        Some(VotersConfig { count: self.voters?, replace_ticks: ticks(self.replace_after()), forget_ticks })
    }

    /// Checks that the addresses of other members in `peers` and `join` include a port. This is checked only
    /// at the first start. Later starts do not depend on these addresses, so an invalid one must not prevent
    /// them.
    pub(super) fn check_addresses(&self) -> Result<(), Error> {
        let others = self.start.peers().iter().filter(|(name, _)| *name != self.name);
        let others = others.map(|(_, address)| (PEERS, address));
        let joined = self.start.join_addresses().iter().map(|address| (JOIN, address));
        match others.chain(joined).find(|(_, address)| !has_port(address)) {
            Some((option, address)) => {
                let reason = format!("has the address {address:?} without a port, such as HOST:2380");
                Err(Error::invalid_option(option, reason))
            }
            None => Ok(()),
        }
    }

    /// Returns the secret that authenticates members, together with the old secrets that are still accepted.
    /// Returns `None` if no secret is configured.
    pub(super) fn net_secret(&self) -> Result<Option<Secret>, NetError> {
        let Some(secret) = &self.secret else { return Ok(None) };
        let mut secret = Secret::new(secret)?;
        for previous in &self.previous_secrets {
            secret = secret.with_previous(Secret::new(previous)?);
        }
        Ok(Some(secret))
    }

    /// Config of the connections to other members.
    pub(super) fn net(&self) -> NetConfig {
        NetConfig {
            seed: random(),
            tls: self.tls.clone(),
            allow_insecure: self.allow_insecure,
            // All existing members connect to a new member before it has learned the membership, so it must
            // accept that many unknown peers.
            unlisted_members_max: MEMBERS_MAX,
            resolver: self.resolver.clone().unwrap_or_default(),
            ..NetConfig::new(Clock::instant)
        }
    }

    /// Config of the Raft core, with times in ticks.
    pub(super) fn raft(&self) -> raft::RaftConfig {
        let ticks = |time| u32::try_from(ticks(time)).unwrap_or(u32::MAX);
        let config = raft::RaftConfig {
            heartbeat_ticks: ticks(self.heartbeat),
            election_ticks_min: ticks(self.election.0),
            election_ticks_max: ticks(self.election.1),
            stall_ticks: ticks(self.election.1.max(DISK_STALL_MIN)),
            retention_ticks: self.voters.map_or(u32::MAX, |_| ticks(self.replace_after())),
            lease: self.leases.then_some(LEASE),
            ..raft::RaftConfig::default()
        };
        // If the user allows writes more time, for example on slow links, slow commits must not count as a
        // stalled leader.
        raft::RaftConfig { commit_ticks: config.store_ticks().max(ticks(self.request_timeout)), ..config }
    }
}

/// Returns `127.0.0.1:7001` for `http://127.0.0.1:7001/`.
pub(super) fn without_scheme(address: &str) -> &str {
    let after = address.split_once("://").map_or(address, |(_, after)| after);
    after.trim_end_matches('/')
}

fn ticks(time: Duration) -> u64 {
    u64::try_from(time.as_millis().div_ceil(TICK.as_millis())).unwrap_or(u64::MAX)
}

/// Whether `address` is complete, such as `host:2380` or `http://[::1]:2380`.
fn has_port(address: &str) -> bool {
    let address = without_scheme(address).rsplit_once(':');
    address.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secret_is_not_printed() {
        let config = ClusterConfig {
            secret: Some(Redacted(vec![77; 16])),
            previous_secrets: vec![Redacted(vec![78; 16])],
            ..ClusterConfig::default()
        };
        let printed = format!("{config:?} {config:#?} {:?}", config.net_secret().unwrap());
        assert!(printed.contains("secret: Some(***), previous_secrets: [***]"), "{printed}");
        // The digits alone can also be in the address of `adjust_limits`.
        assert!(!printed.contains(" 77,") && !printed.contains(" 78,"), "{printed}");
    }
}
