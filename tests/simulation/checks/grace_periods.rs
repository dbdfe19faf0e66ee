//! Invariants of the grace periods that registrations and v3 leases get after an outage. They are checked for
//! each committed command, from its events and its time alone.
//!
//! - No registration or lease expires unless the store was writing while its holder was overdue, or it has
//!   used up its grace periods.
//! - A grace period lasts for the TTL plus the time to reconnect. It is given only after a gap in the log,
//!   and at most three times between two renewals.
//! - No other key gets a grace period, and no key outlives its deadline.

use std::collections::BTreeMap;

use spinney::internals::tree::Effect;
use spinney::internals::tree::v3::LEASES_DIR;
use spinney::{Change, Key, Timestamp};

use crate::world::workload::SERVICES;

/// The figures that the manual promises.
const DELAY_MS_MAX: u64 = 500;
const RECONNECT_MS: u64 = 10_000;
const GRACE_PERIODS_MAX: u64 = 3;

/// The holders of all registrations and leases, as the committed log shows them.
#[derive(Debug, Default)]
pub(crate) struct GracePeriodChecker {
    is_enabled: bool,
    holders: BTreeMap<Key, Holder>,
    /// Log time of the previous command.
    previous_time: u64,
}

#[derive(Debug)]
struct Holder {
    ttl_ms: u64,
    /// Log time of the last renewal, or of the start of the last grace period.
    since: u64,
    deadline: u64,
    grace_periods: u64,
}

impl GracePeriodChecker {
    pub(crate) fn enable(&mut self) {
        self.is_enabled = true;
    }

    /// Checks the command at the log time `now`. `timed` are the changes that the passing of time has caused
    /// before it, and `own` are the command's own changes.
    pub(crate) fn check(&mut self, now: u64, timed: &[Effect], own: &[Effect]) {
        for effect in timed.iter().filter(|effect| effect.change.refresh) {
            self.check_grace_period(now, &effect.change);
        }
        self.check_no_outage_is_missed(now);

        for effect in timed.iter().filter(|effect| !effect.change.refresh) {
            let key = effect.change.key();
            check!(
                keys_expire_on_time,
                self.holders.remove(key).is_none_or(|holder| holder.deadline <= now),
                "{key} expires early"
            );
        }
        for effect in own {
            self.note_write(now, &effect.change);
        }
        self.previous_time = now;
    }

    fn check_grace_period(&mut self, now: u64, change: &Change) {
        let key = change.key();
        let Some(holder) = self.holders.get_mut(key) else {
            fail!(grace_periods_follow_outages, "the plain TTL of {key} is extended")
        };
        holder.since = now;
        holder.deadline = now + holder.ttl_ms + RECONNECT_MS;
        holder.grace_periods += 1;

        check!(
            grace_periods_follow_outages,
            now - self.previous_time > DELAY_MS_MAX,
            "{key} is extended without an outage"
        );
        check!(
            grace_periods_follow_outages,
            holder.grace_periods <= GRACE_PERIODS_MAX,
            "{key} is extended too often"
        );
        check_eq!(
            grace_periods_follow_outages,
            change.node.deadline(),
            Some(Timestamp::new(holder.deadline)),
            "{key}"
        );
    }

    /// Fails if the store was silent for a large part of the time in which a holder was overdue, or beyond its
    /// deadline, and has not made up for it.
    fn check_no_outage_is_missed(&self, now: u64) {
        for (path, holder) in &self.holders {
            let quarter = (holder.deadline - holder.since) / 4;
            let overdue_since = holder.deadline - 2 * quarter;
            let silence = now.saturating_sub(self.previous_time.max(overdue_since));
            let was_outage = silence > quarter + DELAY_MS_MAX || now > holder.deadline + DELAY_MS_MAX;
            check!(
                grace_periods_follow_outages,
                !was_outage || holder.grace_periods == GRACE_PERIODS_MAX,
                "{path} gets no time to be renewed after the outage until {now}: {holder:?}"
            );
        }
    }

    fn note_write(&mut self, now: u64, change: &Change) {
        let key = change.key();
        self.holders.remove(key);
        let is_kept_alive = key.starts_with(LEASES_DIR) || (key.starts_with(SERVICES) && change.refresh);
        if self.is_enabled
            && is_kept_alive
            && let Some(deadline) = change.node.deadline().map(Timestamp::get)
        {
            self.holders.insert(
                key.clone(),
                Holder { ttl_ms: deadline - now, since: now, deadline, grace_periods: 0 },
            );
        }
    }
}
