//! Checks of log time against true time: neither a change of the leader nor a restart makes a key expire early,
//! and no leader appends a write after its timeout.

use std::collections::BTreeMap;

use spinney::internals::entry::{Entry, EntryId};
use spinney::internals::raft::Role;
use spinney::{LogIndex, Term};

use super::network::Place;
use super::plan::{Fault, MS, SECOND, Time};
use super::world::World;

/// Maximum jump of log time that the clocks' speeds do not explain. Both clocks are read in whole
/// milliseconds.
const JUMP_MS_MAX: u64 = 5;

/// Log time of all leaders so far.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// Newest term with a leader.
    term: Term,
    /// Greatest difference of log time to true time.
    ahead_ms: u64,
    /// True time at which a leader has appended the entries up to this one.
    appended: BTreeMap<(Term, LogIndex), Time>,
    /// Newest term whose leader had followed no other, and may have started from its wall clock.
    restarted: Term,
    /// Whether a wall clock was set ahead. One that is always wrong by the same time is no excuse for a jump.
    pub(super) was_clock_set_ahead: bool,
    /// Last entry whose time was checked.
    checked: EntryId,
    /// Committed entry whose log time was least ahead of true time, since log time was last allowed to jump.
    least: Option<Stamp>,
}

/// Log time of an entry, and the true time at which it was appended.
#[derive(Clone, Copy, Debug)]
struct Stamp {
    log_ms: u64,
    at: Time,
}

impl World {
    /// Checks that log time does not jump ahead with a new leader, and notes when entries are appended.
    pub(super) fn check_log_time(&mut self, place: Place) {
        let machine = &self.machines[place.0];
        let Some(replica) = &machine.replica else { return };
        let term = replica.raft().hard_state().term;
        if replica.raft().role() != Role::Leader {
            return;
        }
        self.log_time.appended.entry((term, replica.raft().last().index)).or_insert(self.now);
        if term < self.log_time.term {
            return;
        }
        if term > self.log_time.term && !machine.has_followed {
            self.log_time.restarted = term;
        }
        let is_first = self.log_time.term == Term::default();
        let log_ms = replica.log_time(machine.clock_reading(self.now)).get();
        let ahead_ms = log_ms - self.now / MS;
        let jump = ahead_ms.saturating_sub(self.log_time.ahead_ms);
        (self.log_time.term, self.log_time.ahead_ms) = (term, self.log_time.ahead_ms.max(ahead_ms));
        // A new leader may have heard its predecessor some time ago, and its own clock has drifted since.
        if is_first || jump <= self.drift_ms(self.now - SECOND) + JUMP_MS_MAX {
            return;
        }
        self.require(!self.is_log_time_known(place), || {
            format!("log time jumps by {jump} ms in term {term}, although a majority knew it")
        });
        self.coverage.reach("log time restarted from a wall clock");
    }

    /// Checks that no more log time than true time passes between two committed entries. Otherwise a key that the
    /// first one writes could expire early. Call this before the reference log applies `entry`.
    pub(super) fn check_entry_time(&mut self, entry: &Entry) {
        if entry.id.index <= self.log_time.checked.index {
            return;
        }
        let before = std::mem::replace(&mut self.log_time.checked, entry.id);
        let follows_restart = before.term < entry.id.term && before.term < self.log_time.restarted;
        let may_jump = self.log_time.was_clock_set_ahead || self.reference_log.first_deadline().is_none();
        if follows_restart && may_jump {
            self.log_time.least = None;
        }

        let Some(at) = self.appended_at(entry) else { return };
        let stamp = Stamp { log_ms: entry.time.get(), at };
        let least = *self.log_time.least.get_or_insert(stamp);
        let (passed_ms, true_time) = (stamp.log_ms - least.log_ms, stamp.at - least.at);
        // A member whose wall clock is behind log time records no lag. After a restart it may take the time of a peer
        // that was cut off, which is wrong by at most as much as the clocks are.
        let error_ms = if follows_restart {
            self.drift_ms(self.now - SECOND) + self.wall_clock_spread_ms()
        } else {
            self.drift_ms(true_time)
        };
        let allowed_ms = true_time / MS + error_ms;
        self.require(passed_ms <= allowed_ms + JUMP_MS_MAX, || {
            format!(
                "{:?} is {passed_ms} ms after an earlier entry, but {} ms have passed",
                entry.id,
                true_time / MS
            )
        });
        if passed_ms < allowed_ms {
            self.log_time.least = Some(stamp);
        }
    }

    /// Checks that `entry` was appended before `limit`, by a clock that may have drifted or stopped.
    pub(super) fn check_appended_by(&self, entry: &Entry, limit: Time) {
        let Some(at) = self.appended_at(entry) else { return };
        let stopped: Time = self.machines.iter().map(|machine| machine.suspended).sum();
        let late_ms = at.saturating_sub(limit + stopped) / MS;
        self.require(late_ms <= self.drift_ms(at - SECOND) + JUMP_MS_MAX, || {
            format!("a write took effect at {:?}, {late_ms} ms after its time", entry.id)
        });
    }

    /// Returns the true time at which `entry` was appended, unless its leader stepped down in that step.
    fn appended_at(&self, entry: &Entry) -> Option<Time> {
        let (&(term, _), &at) = self.log_time.appended.range((entry.id.term, entry.id.index)..).next()?;
        (term == entry.id.term).then_some(at)
    }

    /// Returns the greatest difference between two wall clocks.
    fn wall_clock_spread_ms(&self) -> u64 {
        let walls = self.machines.iter().map(|machine| machine.clock_reading(self.now).wall.get());
        walls.clone().max().unwrap_or(0) - walls.min().unwrap_or(0)
    }

    /// Returns how far two clocks can drift apart within `time`.
    fn drift_ms(&self, time: Time) -> u64 {
        if self.plan.has(Fault::Drift) { time / MS * 2 * self.plan.drift / 1_000 } else { 0 }
    }

    /// Whether the new leader, or a majority of the voters, has followed or led since its start.
    fn is_log_time_known(&self, place: Place) -> bool {
        let Some(replica) = &self.machines[place.0].replica else { return false };
        let voters = &replica.raft().membership().voters;
        let know = voters
            .iter()
            .filter(|voter| self.places.get(voter).is_some_and(|place| self.machines[place.0].has_followed));
        self.machines[place.0].has_followed || know.count() * 2 > voters.len()
    }
}
