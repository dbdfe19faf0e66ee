//! Choice of the member that a mirror tries next, and of the pause before.
//!
//! A round tries the configured addresses in random order, then the learned ones, and the member that was just lost
//! last. A random pause comes before each round, so that the mirrors of a lost member do not arrive together.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::Address;
use crate::error::Error;
use crate::model::random::Random;

/// Limit of the first pause. It doubles with each round that fails.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Limit of a pause while a request waits or a lease runs.
const URGENT_PAUSE_MAX: Duration = Duration::from_millis(500);

/// Timeout of each step of an attempt. It doubles with each round that fails, since members may be overloaded.
pub(super) const TIMEOUT_MIN: Duration = Duration::from_secs(2);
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
    /// The member has sent something impossible.
    Invalid(String),
    /// Anything else.
    Passing(String),
}

/// Addresses of members, and the results of the last attempts.
pub(super) struct Members {
    configured: Vec<Address>,
    learned: Vec<Address>,
    /// Addresses that are left in this round.
    round: VecDeque<Address>,
    /// Number of rounds that have failed since the last connection.
    failed_rounds: u32,
    /// Start of the pause before this round, and its share of the limit. `None` once the round has begun.
    pause: Option<(Duration, f64)>,
    setbacks: BTreeMap<Address, Setback>,
    pub(super) random: Random,
}

impl Members {
    /// `configured` must not be empty.
    pub(super) fn new(configured: Vec<Address>, seed: u64) -> Self {
        let mut members = Self {
            configured,
            learned: Vec::new(),
            round: VecDeque::new(),
            failed_rounds: 0,
            pause: None,
            setbacks: BTreeMap::new(),
            random: Random::new(seed),
        };
        members.shuffle();
        members
    }

    /// Returns the next address to try, or the time until which to pause.
    pub(super) fn next(&mut self, now: Duration, is_urgent: bool) -> Result<Address, Duration> {
        if let Some((start, share)) = self.pause {
            let limit = self.doubled(PAUSE_MIN, if is_urgent { URGENT_PAUSE_MAX } else { PAUSE_MAX });
            let end = start + limit.mul_f64(share);
            if now < end {
                return Err(end);
            }
        }
        self.pause = None;
        Ok(self.round.front().expect("a round ends with its last address").clone())
    }

    /// Returns the address of the probe with this `number`: in turn one of the others, and `current`. That may stand for
    /// several members, as that of a load balancer does, and be the only one that the mirror can reach.
    pub(super) fn for_probe(&self, current: &Address, number: usize) -> Address {
        let others = self.configured.iter().chain(&self.learned).filter(|address| *address != current);
        let other = others.clone().nth(number / 2 % others.count().max(1));
        other.filter(|_| number.is_multiple_of(2)).unwrap_or(current).clone()
    }

    pub(super) fn timeout(&self) -> Duration {
        self.doubled(TIMEOUT_MIN, TIMEOUT_MAX)
    }

    /// Whether all addresses were tried since the last connection.
    pub(super) fn has_tried_all(&self) -> bool {
        self.failed_rounds > 0
    }

    pub(super) fn is_configured(&self, address: &Address) -> bool {
        self.configured.contains(address)
    }

    /// Records that the address from [`Members::next`] has failed.
    pub(super) fn failed(&mut self, now: Duration, setback: Setback) {
        self.setbacks.extend(self.round.pop_front().map(|address| (address, setback)));
        if self.round.is_empty() {
            self.failed_rounds = self.failed_rounds.saturating_add(1);
            self.begin_round(now);
        }
    }

    /// Records that a connection to `lost` has worked and has ended. The next round begins with `preferred`.
    pub(super) fn lost(
        &mut self,
        now: Duration,
        lost: &Address,
        setback: Setback,
        preferred: Option<&Address>,
    ) {
        self.failed_rounds = 0;
        self.setbacks = BTreeMap::from([(lost.clone(), setback)]);
        self.begin_round(now);
        self.round.make_contiguous().sort_by_key(|address| (Some(address) != preferred, address == lost));
    }

    /// Replaces the learned addresses by those that the member at `source` has named.
    pub(super) fn learn(&mut self, source: &Address, urls: &[String]) {
        let addresses = urls.iter().filter_map(|url| url.parse().ok());
        let is_new = |address: &Address| source.may_refer_to(address) && !self.is_configured(address);
        self.learned = addresses.filter(is_new).take(LEARNED_MAX).collect();
        self.learned.sort_by_cached_key(|_| self.random.next());
        self.setbacks
            .retain(|address, _| self.configured.contains(address) || self.learned.contains(address));
    }

    /// Whether a whole round has shown that waiting will not help.
    pub(super) fn is_hopeless(&self) -> bool {
        let mut setbacks = self.setbacks.values();
        let is_refused = setbacks.clone().any(|setback| matches!(setback, Setback::Unauthorized(_)));
        self.has_tried_all()
            && (is_refused || !setbacks.any(|setback| matches!(setback, Setback::Passing(_))))
    }

    /// Returns the reason why there is no connection.
    pub(super) fn error(&self) -> Error {
        let mut texts = Vec::new();
        for (address, setback) in &self.setbacks {
            texts.push(match setback {
                Setback::Unauthorized(reason) => return Error::Unauthorized { reason: reason.clone() },
                Setback::TooOld if self.setbacks.values().all(|other| other == setback) => {
                    return Error::NotUpgraded { member: address.to_string() };
                }
                Setback::TooOld => format!("{address}: it runs an earlier version, which serves no mirrors"),
                Setback::Unfit(why) | Setback::Invalid(why) | Setback::Passing(why) => {
                    format!("{address}: {why}")
                }
            });
        }
        if texts.is_empty() {
            texts.extend(self.round.front().map(|address| format!("{address}: it has not answered yet")));
        }
        texts.truncate(NAMED_MAX);
        Error::NotConnected { why: texts.join("; ") }
    }

    fn begin_round(&mut self, now: Duration) {
        self.shuffle();
        self.pause = Some((now, f64::from(self.random.next() as u32) / f64::from(u32::MAX)));
    }

    fn shuffle(&mut self) {
        self.configured.sort_by_cached_key(|_| self.random.next());
        self.learned.sort_by_cached_key(|_| self.random.next());
        self.round = self.configured.iter().chain(&self.learned).cloned().collect();
    }

    fn doubled(&self, first: Duration, max: Duration) -> Duration {
        first.saturating_mul(2_u32.saturating_pow(self.failed_rounds)).min(max)
    }
}
