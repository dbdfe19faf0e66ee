//! Config of a cluster's member, besides that of every store.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::join::place::MEMBERS_MAX;
use crate::base::model::redact::Redacted;
use crate::consensus::net::{NetConfig, NetError, PeerTls, Resolver, Secret};
use crate::consensus::raft;
use crate::consensus::voters::VotersConfig;
use crate::engine::clock::{Clock, ClockFaults};
use crate::engine::ids::random;
use crate::error::Error;
use crate::lineage::WaitReason;

/// Resolution of all timeouts of the Raft core.
pub(super) const TICK: Duration = Duration::from_millis(10);

/// Clock assumptions of leases: two ticks are never closer than `TICK`.
const LEASE: raft::Lease = raft::Lease { tick_ms: TICK.as_millis() as u32, drift_percent: 10 };

/// Number of longest election timeouts after which an absent voter is replaced. A restart takes less time.
const TIMEOUTS_UNTIL_REPLACED: u32 = 5;

/// Default of the setting `forget_after`.
const FORGET_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Maximum of the setting `voters`. Each further voter slows writes down, and hardly makes them safer.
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
    /// Addresses at which peers reach the member. Default: see `own_addresses` in `open/listen.rs`.
    pub(crate) advertise: Vec<String>,
    /// URLs at which clients reach the member. The other members publish them.
    pub(crate) client_urls: Vec<String>,
    /// Names and addresses of the initial members, including this one. A name may have several addresses.
    pub(crate) peers: Vec<(String, String)>,
    /// Maximum wait for the peers of a member with an empty directory. `None`: a majority begins the cluster.
    pub(crate) peers_timeout: Option<Duration>,
    /// Names and addresses of members, besides those in `peers`. They are dialled if the stored addresses fail.
    pub(crate) known_peers: Vec<(String, String)>,
    /// Addresses of members of the cluster to join.
    pub(crate) join: Vec<String>,
    /// Part of the cluster id. It distinguishes clusters with the same initial members.
    pub(crate) token: String,
    pub(crate) secret: Option<Redacted<Vec<u8>>>,
    /// Secrets that are accepted besides `secret`, while the members change to it.
    pub(crate) previous_secrets: Vec<Redacted<Vec<u8>>>,
    /// TLS for the connections between members.
    pub(crate) tls: Option<PeerTls>,
    pub(crate) allow_insecure: bool,
    /// Whether a new member stays a learner.
    pub(crate) stays_learner: bool,
    /// Number of voters that the cluster keeps by itself.
    pub(crate) voters: Option<usize>,
    /// Time of absence after which such a cluster removes a member. Default: [`FORGET_AFTER`].
    pub(crate) forget_after: Option<Duration>,
    pub(crate) heartbeat: Duration,
    /// Minimum and maximum election timeout.
    pub(crate) election: (Duration, Duration),
    /// Whether this member grants leases to leaders, and uses those that it gets as a leader.
    pub(crate) leases: bool,
    /// Timeout of a write, a linearizable read and a membership change.
    pub(crate) request_timeout: Duration,
    pub(crate) clock_faults: ClockFaults,
    /// Resolver of a test, in place of the system's.
    pub(crate) resolver: Option<Resolver>,
    pub(crate) on_wait: Option<WaitListener>,
}

/// Learns what a member waits for while it is being opened, when it has no status yet.
#[derive(Clone)]
pub(crate) struct WaitListener(pub(crate) Arc<dyn Fn(&WaitReason) + Send + Sync>);

// `Builder` has always had these traits. The listener only reports, so a panic leaves nothing half changed.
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
            peers: Vec::new(),
            peers_timeout: None,
            known_peers: Vec::new(),
            join: Vec::new(),
            token: "spinney-cluster".to_owned(),
            secret: None,
            previous_secrets: Vec::new(),
            tls: None,
            allow_insecure: false,
            stays_learner: false,
            voters: None,
            forget_after: None,
            heartbeat: Duration::from_millis(50),
            election: (Duration::from_millis(300), Duration::from_millis(600)),
            leases: false,
            request_timeout: Duration::from_secs(5),
            clock_faults: ClockFaults::NONE,
            resolver: None,
            on_wait: None,
        }
    }
}

impl ClusterConfig {
    /// Whether any setting asks for a cluster.
    pub(crate) fn is_wanted(&self) -> bool {
        self.listen.is_some()
            || !self.peers.is_empty()
            || !self.join.is_empty()
            || self.voters.is_some()
            || self.forget_after.is_some()
    }

    /// Timeout of the setting `wait_for_peers`, if there are peers to wait for.
    pub(super) fn waits_for_peers(&self) -> Option<Duration> {
        self.peers_timeout.filter(|_| self.peers.iter().any(|(name, _)| *name != self.name))
    }

    /// Name of the setting that has the addresses of other members, if there is one.
    pub(super) fn peers_setting(&self) -> Option<&'static str> {
        if !self.join.is_empty() {
            Some("join")
        } else if !self.peers.is_empty() {
            Some("peers")
        } else {
            None
        }
    }

    /// Sets the function that [`report_wait`](Self::report_wait) calls.
    #[cfg(feature = "cli")]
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
        let refuse =
            |setting, reason: &str| Err(Error::InvalidSetting { setting, reason: reason.to_owned() });
        if self.name.is_empty() || self.name.len() > 256 {
            return refuse("member", "must have from 1 to 256 bytes");
        }
        if self.listen.is_none() {
            return refuse("listen", "is missing: set the address where peers reach this member");
        }
        if !self.peers.is_empty() && !self.join.is_empty() {
            return refuse("join", "excludes setting `peers`: a member creates a cluster, or joins one");
        }
        if !self.peers.is_empty() && !self.peers.iter().any(|(name, _)| *name == self.name) {
            return refuse("peers", "must include this member, with the name in setting `member`");
        }
        if self.peers_timeout.is_some() && self.peers.is_empty() {
            return refuse("wait_for_peers", "needs setting `peers`, with the members to wait for");
        }
        if self.secret.is_none() && !self.previous_secrets.is_empty() {
            return refuse("previous_secret", "needs setting `secret`, which replaces it");
        }
        if self.request_timeout.is_zero() {
            return refuse("request_timeout", "must be longer than zero");
        }
        self.raft().check().map_err(|bad| Error::InvalidSetting {
            setting: "election_timeout",
            reason: format!("or setting `heartbeat` is out of range: {bad}"),
        })?;
        match (self.voters, self.forget_after) {
            (Some(count), _) if count.is_multiple_of(2) || count > VOTERS_MAX => refuse(
                "voters",
                &format!(
                    "is {count}, but must be an odd number from 1 to {VOTERS_MAX}: 3 voters tolerate one failure, and 5 two"
                ),
            ),
            (None, Some(_)) => {
                refuse("forget_after", "needs setting `voters`: without it, no member is removed by itself")
            }
            (_, Some(absence)) if absence < self.replace_after() => refuse(
                "forget_after",
                &format!(
                    "is {} s, but must be at least {} s, after which a voter counts as absent",
                    absence.as_secs_f64(),
                    self.replace_after().as_secs_f64()
                ),
            ),
            _ => Ok(()),
        }
    }

    /// Time of absence after which a voter loses its vote to a standby.
    pub(super) fn replace_after(&self) -> Duration {
        self.election.1.saturating_mul(TIMEOUTS_UNTIL_REPLACED)
    }

    /// Settings of automatic voters, with times in ticks.
    pub(super) fn voters(&self) -> Option<VotersConfig> {
        let forget_ticks = ticks(self.forget_after.unwrap_or(FORGET_AFTER));
        Some(VotersConfig { count: self.voters?, replace_ticks: ticks(self.replace_after()), forget_ticks })
    }

    /// Checks the addresses for the first start. Later ones do not use them, so a member with an invalid one still
    /// starts.
    pub(super) fn check_addresses(&self) -> Result<(), Error> {
        let others = self.peers.iter().filter(|(name, _)| *name != self.name);
        let others = others.map(|(_, address)| ("peers", address));
        let joined = self.join.iter().map(|address| ("join", address));
        match others.chain(joined).find(|(_, address)| !has_port(address)) {
            Some((setting, address)) => {
                let reason = format!("has the address {address:?} without a port, such as HOST:2380");
                Err(Error::InvalidSetting { setting, reason })
            }
            None => Ok(()),
        }
    }

    /// The secret, with the previous ones.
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
            // All members dial a new one before it knows any of them.
            unlisted_members_max: MEMBERS_MAX,
            resolver: self.resolver.clone().unwrap_or_default(),
            ..NetConfig::new(Clock::instant)
        }
    }

    /// Config of the Raft core, with times in ticks.
    pub(super) fn raft(&self) -> raft::RaftConfig {
        let ticks = |time| u32::try_from(ticks(time)).unwrap_or(u32::MAX);
        raft::RaftConfig {
            heartbeat_ticks: ticks(self.heartbeat),
            election_ticks_min: ticks(self.election.0),
            election_ticks_max: ticks(self.election.1),
            retention_ticks: self.voters.map_or(u32::MAX, |_| ticks(self.replace_after())),
            lease: self.leases.then_some(LEASE),
            ..raft::RaftConfig::default()
        }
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
        assert!(!printed.contains("77") && !printed.contains("78"), "{printed}");
    }
}
