//! [`EndpointSearch`]: which addresses a mirror tries, and when.
//!
//! The configured addresses come first, in random order, and then those that members have advertised. An
//! attempt that gets no response does not block the others: after a short delay the next attempt starts in
//! parallel, and the first response wins. So a healthy cluster sees one connection, and a frozen member costs
//! that delay instead of a timeout.
//!
//! The search is bounded, because thousands of mirrors may search at once. Few attempts run at a time, and an
//! address that has failed is retried with exponential backoff and full jitter.

use std::time::Duration;

use super::Address;
use crate::base::collections::sort;
use crate::base::model::ids::ClusterId;
use crate::base::model::random::Random;
use crate::engine::mirror::protocol::{ConnectionId, Welcome};
use crate::error::Error;

/// The backoff before a connection attempt is random, up to a limit. The limit starts at `BACKOFF_MIN` and
/// doubles with each failure of the address, up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The longest backoff before an address is retried after a transient failure, if the mirror has a pending
/// request or a lease to renew.
const URGENT_BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Maximum number of parallel connection attempts while no request is pending.
const PARALLEL_DIALS_MAX: usize = 2;
/// The time between the starts of parallel connection attempts while no request is pending.
const START_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of parallel connection attempts while a request is pending. With four, a mirror whose
/// member has stalled finds a healthy member in time, even if the first three addresses do not respond.
pub(super) const URGENT_PARALLEL_DIALS_MAX: usize = 4;
/// The time between the starts of parallel connection attempts while a request is pending.
const URGENT_START_INTERVAL: Duration = Duration::from_millis(100);

/// The timeout for each step of a connection attempt. It doubles with each failure up to `TIMEOUT_MAX`,
/// because the member may just be overloaded.
const TIMEOUT_MIN: Duration = Duration::from_secs(2);
const TIMEOUT_MAX: Duration = Duration::from_secs(8);

/// How often each address must fail before a mirror follows a restored cluster. A member without a leader takes
/// seconds to fail twice, which is enough for an election.
const FAILURES_BEFORE_RESTORED: u32 = 2;

/// Maximum number of addresses that are learned from members.
const LEARNED_ADDRESSES_MAX: usize = 64;

/// Maximum number of addresses that an error message lists.
const LISTED_ADDRESSES_MAX: usize = 5;

/// Reason why an attempt has failed, or a connection has closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectError {
    /// The member refuses the credentials or a prefix.
    Unauthorized(String),
    /// The server cannot serve this mirror for some other reason that retrying will not fix.
    Permanent(String),
    /// The server has the data of another store, or older data than the mirror.
    Foreign(String),
    /// The member has sent data that violates the protocol, or that the mirror cannot apply.
    Invalid(String),
    /// A failure that may go away by itself, such as a timeout or a missing leader.
    Transient(String),
}

impl ConnectError {
    /// The error for an advertised address at which another cluster serves.
    pub(super) fn other_cluster() -> Self {
        Self::Foreign("it belongs to another cluster".to_owned())
    }
}

/// How urgently a mirror needs a connection. This determines how quickly it retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    /// Nobody is waiting. The mirror needs the connection only to receive changes.
    Idle,
    /// No request is pending, but the mirror has written a key with a TTL, and may soon need the connection
    /// to renew it.
    LeaseActive,
    /// A caller is waiting for the result of a request.
    RequestPending,
}

/// The address of a member, and how the attempts to connect to it have failed since the mirror began to look
/// for a connection.
struct Endpoint {
    address: Address,
    is_configured: bool,
    failures: u32,
    last_error: Option<ConnectError>,
    /// When the backoff before the next attempt to connect to this address began.
    backoff_started_at: Duration,
    /// The length of the backoff before the next attempt, as a random fraction of the longest allowed
    /// backoff. It is stored as a fraction so that the backoff shrinks if a request makes reconnecting
    /// urgent.
    jitter: f64,
}

impl Endpoint {
    fn new(address: Address, is_configured: bool) -> Self {
        Self {
            address,
            is_configured,
            failures: 0,
            last_error: None,
            backoff_started_at: Duration::ZERO,
            jitter: 0.0,
        }
    }

    fn backoff_ends_at(&self, urgency: Urgency) -> Duration {
        // Shorten the backoff for an urgent request only after a transient failure. A server that has refused
        // the mirror would just refuse it again.
        let is_transient = matches!(self.last_error, None | Some(ConnectError::Transient(_)));
        let max = if is_transient && urgency != Urgency::Idle { URGENT_BACKOFF_MAX } else { BACKOFF_MAX };
        self.backoff_started_at + self.doubled(BACKOFF_MIN, max).mul_f64(self.jitter)
    }

    /// Returns `first`, doubled once for each failure of this address, but at most `max`.
    fn doubled(&self, first: Duration, max: Duration) -> Duration {
        first.saturating_mul(2_u32.saturating_pow(self.failures)).min(max)
    }
}

/// A connection attempt whose result has not arrived yet.
#[derive(Clone)]
pub(super) struct RunningAttempt {
    pub(super) id: ConnectionId,
    pub(super) address: Address,
    pub(super) timeout: Duration,
    started_at: Duration,
}

/// The addresses of members, and the attempts to reach them.
pub(super) struct EndpointSearch {
    /// All known addresses, in the order in which they will be tried.
    endpoints: Vec<Endpoint>,
    /// The cluster that has advertised those `endpoints` that are not configured.
    advertiser: Option<ClusterId>,
    /// The connection attempts in progress, oldest first.
    running: Vec<RunningAttempt>,
    /// Whether this search has seen a cluster that was restored or recovered from the mirror's own.
    has_seen_restored: bool,
    random: Random,
}

impl EndpointSearch {
    /// Creates a search over the `configured` addresses, of which there must be at least one.
    pub(super) fn new(mut configured: Vec<Address>, seed: u64) -> Self {
        sort::by(&mut configured, Ord::cmp);
        configured.dedup();
        let endpoints = configured.into_iter().map(|address| Endpoint::new(address, true)).collect();
        let mut search = Self {
            endpoints,
            advertiser: None,
            running: Vec::new(),
            has_seen_restored: false,
            random: Random::new(seed),
        };
        search.shuffle();
        search
    }

    /// Moves `address` to the front of the addresses to try, if it is among them.
    pub(super) fn prefer(&mut self, address: &Address) {
        sort::by_key(&mut self.endpoints, |endpoint| endpoint.address != *address);
    }

    /// Begins a search for an alternative to the member at `current`.
    ///
    /// The address `current` is tried as well, because it may be a load balancer with several members behind
    /// it, or only the existing connection may be broken.
    pub(super) fn restart_beside(&mut self, now: Duration, current: &Address) {
        self.restart(now);
        sort::by_key(&mut self.endpoints, |endpoint| (!endpoint.is_configured, endpoint.address == *current));
    }

    /// Begins a search after a working connection to `lost` has closed. It tries `preferred` first, and
    /// `lost` last.
    pub(super) fn restart_after(
        &mut self,
        now: Duration,
        lost: &Address,
        error: ConnectError,
        preferred: Option<&Address>,
    ) {
        self.restart(now);
        sort::by_key(&mut self.endpoints, |endpoint| {
            (Some(&endpoint.address) != preferred, endpoint.address == *lost)
        });
        if let Some(endpoint) = self.endpoint_mut(lost) {
            endpoint.last_error = Some(error);
        }
    }

    /// Returns when the next connection attempt may start, or `None` if a running attempt has to finish
    /// first.
    pub(super) fn next_start_at(&self, urgency: Urgency) -> Option<Duration> {
        self.start_times(urgency).map(|(_, time)| time).min()
    }

    /// If a connection attempt is due, picks its address, records it as running, and returns it for the
    /// caller to carry out.
    pub(super) fn start(&mut self, now: Duration, urgency: Urgency) -> Option<RunningAttempt> {
        let (position, _) = self.start_times(urgency).find(|(_, time)| *time <= now)?;
        let endpoint = self.endpoints.remove(position);
        let attempt = RunningAttempt {
            id: ConnectionId(u128::from(self.random.next_u64()) << 64 | u128::from(self.random.next_u64())),
            address: endpoint.address.clone(),
            timeout: endpoint.doubled(TIMEOUT_MIN, TIMEOUT_MAX),
            started_at: now,
        };
        self.endpoints.push(endpoint);
        self.running.push(attempt.clone());
        Some(attempt)
    }

    /// Returns the endpoints that may be tried next. Each item is an index into `endpoints`, and the earliest
    /// time at which the attempt may start.
    fn start_times(&self, urgency: Urgency) -> impl Iterator<Item = (usize, Duration)> {
        let (parallel_max, interval) = match urgency {
            Urgency::RequestPending => (URGENT_PARALLEL_DIALS_MAX, URGENT_START_INTERVAL),
            Urgency::Idle | Urgency::LeaseActive => (PARALLEL_DIALS_MAX, START_INTERVAL),
        };
        let has_free_slot = self.running.len() < parallel_max;
        let earliest = self.running.last().map_or(Duration::ZERO, |newest| newest.started_at + interval);

        // An address normally gets one attempt at a time. But if only one URL is configured, it may be a load
        // balancer, where a second connection can reach another member.
        let is_busy =
            |endpoint: &Endpoint| self.running.iter().any(|attempt| attempt.address == endpoint.address);
        let may_dial_twice = urgency == Urgency::RequestPending
            && self.endpoints.iter().filter(|endpoint| endpoint.is_configured).count() == 1
            && self.endpoints.iter().all(is_busy);

        self.endpoints.iter().enumerate().filter_map(move |(position, endpoint)| {
            let may_start =
                has_free_slot && (!is_busy(endpoint) || (may_dial_twice && endpoint.is_configured));
            if !may_start {
                return None;
            }
            Some((position, endpoint.backoff_ends_at(urgency).max(earliest)))
        })
    }

    /// Whether the result of the attempt `id` is still wanted.
    pub(super) fn is_running(&self, id: ConnectionId) -> bool {
        self.running.iter().any(|attempt| attempt.id == id)
    }

    /// Gives up all running connection attempts.
    pub(super) fn cancel(&mut self) {
        self.running.clear();
    }

    /// Records that the connection `id` to `address` has failed before it delivered any content.
    pub(super) fn record_failure(
        &mut self,
        now: Duration,
        id: ConnectionId,
        address: &Address,
        error: ConnectError,
    ) {
        self.running.retain(|attempt| attempt.id != id);
        let jitter = self.random_jitter();
        if let Some(endpoint) = self.endpoint_mut(address) {
            endpoint.failures = endpoint.failures.saturating_add(1);
            endpoint.last_error = Some(error);
            endpoint.backoff_started_at = now;
            endpoint.jitter = jitter;
        }
    }

    /// Stores the URLs that the member at `source` has advertised in its `welcome`, in place of those that were
    /// advertised earlier. The configured addresses are always kept.
    pub(super) fn learn(&mut self, source: &Address, welcome: &Welcome) {
        self.advertiser = Some(welcome.cluster);
        let addresses = welcome.client_urls.iter().filter_map(|url| url.parse().ok());
        let is_new = |address: &Address| source.may_refer_to(address) && !self.is_configured(address);
        let learned: Vec<Address> = addresses.filter(is_new).take(LEARNED_ADDRESSES_MAX).collect();

        self.endpoints.retain(|endpoint| endpoint.is_configured || learned.contains(&endpoint.address));
        for address in learned {
            if self.endpoint_mut(&address).is_none() {
                self.endpoints.push(Endpoint::new(address, false));
            }
        }
    }

    /// Returns true if connecting has failed at least once at every known address since the mirror began to
    /// look for a member.
    pub(super) fn has_tried_all(&self) -> bool {
        self.endpoints.iter().all(|endpoint| endpoint.failures > 0)
    }

    /// Records that a server offers a restored or recovered cluster, and returns whether the mirror may follow it.
    ///
    /// The restore may be a drill or a mistake, and the mirror cannot return to its former cluster. So all
    /// addresses must fail first. Earlier failures do not count, because the mirror itself may have been
    /// partitioned then.
    pub(super) fn may_follow_restored(&mut self, now: Duration) -> bool {
        if !self.has_seen_restored {
            self.restart(now);
            self.has_seen_restored = true;
        }
        self.endpoints.iter().all(|endpoint| endpoint.failures >= FAILURES_BEFORE_RESTORED)
    }

    /// Whether a member without a leader is the best that this search can expect.
    pub(super) fn has_no_better_choice(&self) -> bool {
        self.has_tried_all() && !self.has_seen_restored
    }

    /// Returns the cluster that has advertised `address`, unless the address is configured.
    pub(super) fn advertiser_of(&self, address: &Address) -> Option<ClusterId> {
        self.advertiser.filter(|_| !self.is_configured(address))
    }

    pub(super) fn is_configured(&self, address: &Address) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.is_configured && endpoint.address == *address)
    }

    /// Returns true if retrying is pointless: every address has failed, and either a member has refused the
    /// mirror as unauthorized, or none of the failures is transient.
    pub(super) fn has_failed_permanently(&self) -> bool {
        let is_refused = self.errors().any(|(_, error)| matches!(error, ConnectError::Unauthorized(_)));
        let has_transient_error = self.errors().any(|(_, error)| matches!(error, ConnectError::Transient(_)));
        self.has_tried_all() && (is_refused || !has_transient_error)
    }

    /// Returns the servers that this search has rejected because their data is unrelated to the mirror's, or
    /// older. Each address comes with an explanation.
    pub(super) fn foreign_servers(&self) -> impl Iterator<Item = (&Address, &str)> {
        self.errors().filter_map(|(address, error)| match error {
            ConnectError::Foreign(why) => Some((address, why.as_str())),
            _ => None,
        })
    }

    /// Returns true if the cluster appears to have lost its data: no address works, and most of the
    /// configured ones serve unrelated or older data. Requiring a majority keeps one stray server from
    /// triggering this.
    pub(super) fn has_found_cluster_replaced(&self) -> bool {
        let configured = self.endpoints.iter().filter(|endpoint| endpoint.is_configured).count();
        let foreign = self.foreign_servers().filter(|(address, _)| self.is_configured(address)).count();
        self.has_tried_all() && foreign > configured / 2
    }

    /// Returns the reason why there is no connection.
    pub(super) fn error(&self) -> Error {
        // Sort by address, so that the text does not depend on the order of the attempts. Applications print
        // the error again whenever its text changes.
        let mut errors: Vec<_> = self.errors().collect();
        sort::by_key(&mut errors, |(address, _)| *address);

        let mut texts = Vec::new();
        for (address, error) in errors {
            texts.push(match error {
                ConnectError::Unauthorized(reason) => return Error::Unauthorized { reason: reason.clone() },
                ConnectError::Permanent(why)
                | ConnectError::Foreign(why)
                | ConnectError::Invalid(why)
                | ConnectError::Transient(why) => {
                    format!("{address}: {why}")
                }
            });
        }
        if texts.is_empty() {
            let address = self.running.first().map_or(&self.endpoints[0].address, |attempt| &attempt.address);
            texts.push(format!("{address}: it has not answered yet"));
        }
        texts.truncate(LISTED_ADDRESSES_MAX);
        Error::NotConnected { why: texts.join("; ") }
    }

    fn errors(&self) -> impl Iterator<Item = (&Address, &ConnectError)> {
        self.endpoints.iter().filter_map(|endpoint| Some((&endpoint.address, endpoint.last_error.as_ref()?)))
    }

    fn endpoint_mut(&mut self, address: &Address) -> Option<&mut Endpoint> {
        self.endpoints.iter_mut().find(|endpoint| endpoint.address == *address)
    }

    /// Starts a new search and forgets all failures. The search begins with a random delay, so that the
    /// mirrors of a failed member do not all reconnect at once.
    fn restart(&mut self, now: Duration) {
        self.cancel();
        self.shuffle();
        self.has_seen_restored = false;
        let jitter = self.random_jitter();
        for endpoint in &mut self.endpoints {
            endpoint.failures = 0;
            endpoint.last_error = None;
            endpoint.backoff_started_at = now;
            endpoint.jitter = jitter;
        }
    }

    fn shuffle(&mut self) {
        self.endpoints.sort_by_cached_key(|endpoint| (!endpoint.is_configured, self.random.next_u64()));
    }

    /// Returns a random number between 0 and 1.
    fn random_jitter(&mut self) -> f64 {
        f64::from(self.random.next_u64() as u32) / f64::from(u32::MAX)
    }
}
