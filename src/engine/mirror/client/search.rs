//! [`Search`]: which addresses a mirror tries, and when.
//!
//! The configured addresses come first, in random order, and then those that members have advertised. An attempt that
//! gets no answer does not hold up the others: after a short delay the next one starts beside it, and the first answer
//! wins. So a healthy cluster sees one connection, and a frozen member costs that delay instead of a timeout.
//!
//! The search is bounded, because thousands of mirrors may search at once. Few attempts run at a time, and an address
//! that has failed is tried again only after a random pause, whose limit doubles with each failure.

use std::time::Duration;

use super::Address;
use crate::base::model::random::Random;
use crate::engine::mirror::protocol::ConnectionId;
use crate::error::Error;

/// Limit of the pause before a search. For each address, it doubles with each failure, up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Limit of the pause after a transient failure, while a request waits or a lease runs.
const URGENT_PAUSE_MAX: Duration = Duration::from_millis(500);

/// Maximum number of attempts at a time, and the interval between their starts, while no request waits.
const PARALLEL_MAX: usize = 2;
const START_INTERVAL: Duration = Duration::from_secs(1);

/// The same while a request waits. A mirror gets past three addresses that do not answer before its member is overdue.
pub(super) const URGENT_PARALLEL_MAX: usize = 4;
const URGENT_START_INTERVAL: Duration = Duration::from_millis(100);

/// Timeout of each step of an attempt. It doubles with each failure, since the member may be overloaded.
const TIMEOUT_MIN: Duration = Duration::from_secs(2);
const TIMEOUT_MAX: Duration = Duration::from_secs(8);

/// Maximum number of addresses that are learned from members.
const LEARNED_MAX: usize = 64;

/// Maximum number of addresses that an error names.
const NAMED_MAX: usize = 5;

/// Reason why an attempt has failed, or a connection has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setback {
    /// The member refuses the credentials or a prefix.
    Unauthorized(String),
    /// The member does not know this protocol.
    TooOld,
    /// The server cannot serve this mirror, for another reason that time will not mend.
    Unfit(String),
    /// The server has the data of another store, or older data than the mirror.
    Foreign(String),
    /// The member has sent something impossible.
    Invalid(String),
    /// Anything else.
    Passing(String),
}

/// The most pressing reason why a mirror needs a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    /// The mirror only follows changes.
    Idle,
    /// A lease will need a renewal soon.
    LeaseRuns,
    RequestWaits,
}

/// An address, with the results of its attempts in the current search.
struct Endpoint {
    address: Address,
    is_configured: bool,
    failures: u32,
    setback: Option<Setback>,
    /// Start of the pause before the next attempt.
    paused_at: Duration,
    /// Length of that pause, as a share of its limit. The limit drops if a request arrives meanwhile.
    pause_share: f64,
}

impl Endpoint {
    fn new(address: Address, is_configured: bool) -> Self {
        Self {
            address,
            is_configured,
            failures: 0,
            setback: None,
            paused_at: Duration::ZERO,
            pause_share: 0.0,
        }
    }

    fn pause_ends_at(&self, urgency: Urgency) -> Duration {
        // A server that has refused the mirror will refuse it again, however urgent the request is.
        let is_transient = matches!(self.setback, None | Some(Setback::Passing(_)));
        let max = if is_transient && urgency != Urgency::Idle { URGENT_PAUSE_MAX } else { PAUSE_MAX };
        self.paused_at + self.doubled(PAUSE_MIN, max).mul_f64(self.pause_share)
    }

    fn doubled(&self, first: Duration, max: Duration) -> Duration {
        first.saturating_mul(2_u32.saturating_pow(self.failures)).min(max)
    }
}

/// An attempt whose result has not arrived yet.
#[derive(Clone)]
pub(super) struct RunningAttempt {
    pub(super) id: ConnectionId,
    pub(super) address: Address,
    pub(super) timeout: Duration,
    started_at: Duration,
}

/// The addresses of members, and the attempts to reach them.
pub(super) struct Search {
    /// In the order in which they are tried.
    endpoints: Vec<Endpoint>,
    /// Oldest first.
    running: Vec<RunningAttempt>,
    random: Random,
}

impl Search {
    /// `configured` must not be empty.
    pub(super) fn new(mut configured: Vec<Address>, seed: u64) -> Self {
        configured.sort();
        configured.dedup();
        let endpoints = configured.into_iter().map(|address| Endpoint::new(address, true)).collect();
        let mut search = Self { endpoints, running: Vec::new(), random: Random::new(seed) };
        search.shuffle();
        search
    }

    /// Begins a search for an alternative to the member at `current`.
    ///
    /// That address is tried, too. It may stand for several members, or only the connection may be at fault.
    pub(super) fn restart_beside(&mut self, now: Duration, current: &Address) {
        self.restart(now);
        self.endpoints.sort_by_key(|endpoint| (!endpoint.is_configured, endpoint.address == *current));
    }

    /// Begins a search after a working connection to `lost` has ended. It tries `preferred` first, and `lost` last.
    pub(super) fn restart_after(
        &mut self,
        now: Duration,
        lost: &Address,
        setback: Setback,
        preferred: Option<&Address>,
    ) {
        self.restart(now);
        self.endpoints
            .sort_by_key(|endpoint| (Some(&endpoint.address) != preferred, endpoint.address == *lost));
        if let Some(endpoint) = self.endpoint_mut(lost) {
            endpoint.setback = Some(setback);
        }
    }

    /// Returns the time of the next attempt, or `None` if a running one has to end first.
    pub(super) fn next_start_at(&self, urgency: Urgency) -> Option<Duration> {
        self.start_times(urgency).map(|(_, time)| time).min()
    }

    /// Starts an attempt if one is due.
    pub(super) fn start(&mut self, now: Duration, urgency: Urgency) -> Option<RunningAttempt> {
        let (position, _) = self.start_times(urgency).find(|(_, time)| *time <= now)?;
        let endpoint = self.endpoints.remove(position);
        let attempt = RunningAttempt {
            id: ConnectionId(u128::from(self.random.next()) << 64 | u128::from(self.random.next())),
            address: endpoint.address.clone(),
            timeout: endpoint.doubled(TIMEOUT_MIN, TIMEOUT_MAX),
            started_at: now,
        };
        self.endpoints.push(endpoint);
        self.running.push(attempt.clone());
        Some(attempt)
    }

    /// Iterates over the positions of the endpoints that may be tried next, each with the earliest time for that.
    fn start_times(&self, urgency: Urgency) -> impl Iterator<Item = (usize, Duration)> {
        let (parallel_max, interval) = match urgency {
            Urgency::RequestWaits => (URGENT_PARALLEL_MAX, URGENT_START_INTERVAL),
            Urgency::Idle | Urgency::LeaseRuns => (PARALLEL_MAX, START_INTERVAL),
        };
        let has_free_slot = self.running.len() < parallel_max;
        let earliest = self.running.last().map_or(Duration::ZERO, |newest| newest.started_at + interval);

        // A single URL may be that of a load balancer, where a second connection reaches another member.
        let is_busy =
            |endpoint: &Endpoint| self.running.iter().any(|attempt| attempt.address == endpoint.address);
        let may_repeat = urgency == Urgency::RequestWaits
            && self.endpoints.iter().filter(|endpoint| endpoint.is_configured).count() == 1
            && self.endpoints.iter().all(is_busy);

        self.endpoints.iter().enumerate().filter_map(move |(position, endpoint)| {
            let may_start = has_free_slot && (!is_busy(endpoint) || (may_repeat && endpoint.is_configured));
            may_start.then(|| (position, endpoint.pause_ends_at(urgency).max(earliest)))
        })
    }

    /// Whether the result of the attempt `id` is still wanted.
    pub(super) fn is_running(&self, id: ConnectionId) -> bool {
        self.running.iter().any(|attempt| attempt.id == id)
    }

    /// Gives up all running attempts.
    pub(super) fn cancel(&mut self) {
        self.running.clear();
    }

    /// Records that the connection `id` to `address` has failed before it delivered any content.
    pub(super) fn record_failure(
        &mut self,
        now: Duration,
        id: ConnectionId,
        address: &Address,
        setback: Setback,
    ) {
        self.running.retain(|attempt| attempt.id != id);
        let pause_share = self.random_share();
        if let Some(endpoint) = self.endpoint_mut(address) {
            endpoint.failures = endpoint.failures.saturating_add(1);
            endpoint.setback = Some(setback);
            endpoint.paused_at = now;
            endpoint.pause_share = pause_share;
        }
    }

    /// Replaces the learned addresses by those that the member at `source` has named.
    pub(super) fn learn(&mut self, source: &Address, urls: &[String]) {
        let addresses = urls.iter().filter_map(|url| url.parse().ok());
        let is_new = |address: &Address| source.may_refer_to(address) && !self.is_configured(address);
        let learned: Vec<Address> = addresses.filter(is_new).take(LEARNED_MAX).collect();

        self.endpoints.retain(|endpoint| endpoint.is_configured || learned.contains(&endpoint.address));
        for address in learned {
            if self.endpoint_mut(&address).is_none() {
                self.endpoints.push(Endpoint::new(address, false));
            }
        }
    }

    /// Whether each address has failed in this search.
    pub(super) fn has_tried_all(&self) -> bool {
        self.endpoints.iter().all(|endpoint| endpoint.failures > 0)
    }

    pub(super) fn is_configured(&self, address: &Address) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.is_configured && endpoint.address == *address)
    }

    /// Whether all addresses have failed, in a way that waiting will not mend.
    pub(super) fn is_hopeless(&self) -> bool {
        let is_refused = self.setbacks().any(|(_, setback)| matches!(setback, Setback::Unauthorized(_)));
        let may_pass = self.setbacks().any(|(_, setback)| matches!(setback, Setback::Passing(_)));
        self.has_tried_all() && (is_refused || !may_pass)
    }

    /// Iterates over the servers that were skipped in this search because of their data, with the reasons.
    pub(super) fn foreign_servers(&self) -> impl Iterator<Item = (&Address, &str)> {
        self.setbacks().filter_map(|(address, setback)| match setback {
            Setback::Foreign(why) => Some((address, why.as_str())),
            _ => None,
        })
    }

    /// Whether no address works, and most of the configured ones have other data. One stray server is not enough.
    pub(super) fn has_found_cluster_replaced(&self) -> bool {
        let configured = self.endpoints.iter().filter(|endpoint| endpoint.is_configured).count();
        let foreign = self.foreign_servers().filter(|(address, _)| self.is_configured(address)).count();
        self.has_tried_all() && foreign > configured / 2
    }

    /// Returns the reason why there is no connection.
    pub(super) fn error(&self) -> Error {
        // The text must not change with the order of the attempts, because programs print each new one.
        let mut setbacks: Vec<_> = self.setbacks().collect();
        setbacks.sort_by_key(|(address, _)| *address);

        let mut texts = Vec::new();
        for (address, setback) in setbacks {
            texts.push(match setback {
                Setback::Unauthorized(reason) => return Error::Unauthorized { reason: reason.clone() },
                Setback::TooOld if self.setbacks().all(|(_, other)| other == setback) => {
                    return Error::NotUpgraded { member: address.to_string() };
                }
                Setback::TooOld => format!("{address}: it runs an earlier version, which serves no mirrors"),
                Setback::Unfit(why)
                | Setback::Foreign(why)
                | Setback::Invalid(why)
                | Setback::Passing(why) => {
                    format!("{address}: {why}")
                }
            });
        }
        if texts.is_empty() {
            let address = self.running.first().map_or(&self.endpoints[0].address, |attempt| &attempt.address);
            texts.push(format!("{address}: it has not answered yet"));
        }
        texts.truncate(NAMED_MAX);
        Error::NotConnected { why: texts.join("; ") }
    }

    fn setbacks(&self) -> impl Iterator<Item = (&Address, &Setback)> {
        self.endpoints.iter().filter_map(|endpoint| Some((&endpoint.address, endpoint.setback.as_ref()?)))
    }

    fn endpoint_mut(&mut self, address: &Address) -> Option<&mut Endpoint> {
        self.endpoints.iter_mut().find(|endpoint| endpoint.address == *address)
    }

    /// Forgets all failures. A random pause comes first, so that the mirrors of one member do not arrive together.
    fn restart(&mut self, now: Duration) {
        self.cancel();
        self.shuffle();
        let pause_share = self.random_share();
        for endpoint in &mut self.endpoints {
            endpoint.failures = 0;
            endpoint.setback = None;
            endpoint.paused_at = now;
            endpoint.pause_share = pause_share;
        }
    }

    fn shuffle(&mut self) {
        self.endpoints.sort_by_cached_key(|endpoint| (!endpoint.is_configured, self.random.next()));
    }

    /// Returns a number from 0 to 1.
    fn random_share(&mut self) -> f64 {
        f64::from(self.random.next() as u32) / f64::from(u32::MAX)
    }
}
