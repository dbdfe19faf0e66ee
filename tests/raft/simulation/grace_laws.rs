//! Laws about the extra time that registrations and v3 leases get after an outage. They are checked for each
//! committed command, from its events and its time alone.
//!
//! - No registration or lease expires unless the store was writing while its holder was overdue, or it has used up
//!   its grace periods.
//! - A grace period lasts for the TTL plus the time to reconnect. It is given only after a gap in the log, and at
//!   most three times between two renewals.
//! - No other key gets one, and no key outlives its deadline.

use std::collections::BTreeMap;

use spinney::internals::tree::v3::LEASES;

use crate::model::{Event, Model};

/// The directory in which the workload registers services.
pub(super) const SERVICES: &str = "/services";

/// The figures that the manual promises.
const DELAY_MS_MAX: u64 = 500;
const RECONNECT_MS: u64 = 10_000;
const GRACE_PERIODS_MAX: u64 = 3;

/// The holders of all registrations and leases, as the committed log shows them.
#[derive(Debug, Default)]
pub(super) struct GraceLaws {
    pub(super) is_enabled: bool,
    /// Number of grace periods in the whole run.
    pub(super) granted: u64,
    holders: BTreeMap<String, Holder>,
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

impl GraceLaws {
    /// Checks one command. `timed` are the changes that the passing of time has caused before it, `own` are the
    /// command's own changes, and `model` is the state afterwards.
    pub(super) fn check(&mut self, model: &Model, timed: &[Event], own: &[Event]) -> Result<(), String> {
        let now = model.time;
        for event in timed.iter().filter(|event| event.refresh) {
            self.check_grace_period(event)?;
        }
        self.check_no_outage_is_missed(now)?;

        for event in timed.iter().filter(|event| !event.refresh) {
            if self.holders.remove(&event.path).is_some_and(|holder| now < holder.deadline) {
                return Err(format!("{} has expired early, at {now}", event.path));
            }
        }
        for event in own {
            self.note_write(event);
        }
        self.previous_time = now;

        match model.first_deadline() {
            Some(deadline) if deadline < now => {
                Err(format!("a key that was due at {deadline} exists at {now}"))
            }
            _ => Ok(()),
        }
    }

    fn check_grace_period(&mut self, event: &Event) -> Result<(), String> {
        let Event { path, time, .. } = event;
        let Some(holder) = self.holders.get_mut(path) else {
            return Err(format!("the plain TTL of {path} was extended"));
        };
        holder.since = *time;
        holder.deadline = time + holder.ttl_ms + RECONNECT_MS;
        holder.grace_periods += 1;
        self.granted += 1;

        if time - self.previous_time <= DELAY_MS_MAX {
            return Err(format!("{path} was extended at {time}, without an outage"));
        }
        if holder.grace_periods > GRACE_PERIODS_MAX || event.entry.deadline != Some(holder.deadline) {
            return Err(format!("{path} was extended to {:?}: {holder:?}", event.entry.deadline));
        }
        Ok(())
    }

    /// Fails if the store was silent for a large part of the time in which a holder was overdue, or beyond its
    /// deadline, and has not made up for it.
    fn check_no_outage_is_missed(&self, now: u64) -> Result<(), String> {
        for (path, holder) in &self.holders {
            let quarter = (holder.deadline - holder.since) / 4;
            let overdue_since = holder.deadline - 2 * quarter;
            let silence = now.saturating_sub(self.previous_time.max(overdue_since));
            let was_outage = silence > quarter + DELAY_MS_MAX || now > holder.deadline + DELAY_MS_MAX;
            if was_outage && holder.grace_periods < GRACE_PERIODS_MAX {
                return Err(format!(
                    "{path} got no time to be renewed after the outage until {now}: {holder:?}"
                ));
            }
        }
        Ok(())
    }

    fn note_write(&mut self, event: &Event) {
        self.holders.remove(&event.path);
        let is_kept_alive =
            event.path.starts_with(LEASES) || (event.path.starts_with(SERVICES) && event.refresh);
        if self.is_enabled
            && is_kept_alive
            && let Some(deadline) = event.entry.deadline
        {
            let holder =
                Holder { ttl_ms: deadline - event.time, since: event.time, deadline, grace_periods: 0 };
            self.holders.insert(event.path.clone(), holder);
        }
    }
}
