//! Checker: checks the records against docs/reference/guarantees.md.
//!
//! Each invariant compares only moments whose order is certain, so a slow machine can hide a violation,
//! but not cause one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use spinney::{Action, Change, Index};

use super::clients::{FENCED, LOCK, NOTES, PERMITS, SEMAPHORE};
use super::records::{Hold, Outcome, Records, Span, Write};

/// Members count whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(10);

/// Maximum number of violations in a report.
const VIOLATIONS_MAX: usize = 10;

struct Checker<'a> {
    records: &'a Records,
    history: &'a [Arc<Change>],
    /// Numbers that each key has had, in order, with the index of their write.
    values: BTreeMap<&'a str, Vec<(Index, u64)>>,
    /// Writes of unique values that took effect, with their index.
    applied: Vec<(&'a Write, Index)>,
    violations: Vec<String>,
}

/// Returns the first promises that were broken. `history` has all changes of the store.
pub(super) fn check(records: &Records, history: &[Arc<Change>]) -> Vec<String> {
    let mut values: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for change in history {
        values
            .entry(change.key())
            .or_default()
            .extend(change.node.parse::<u64>().map(|value| (change.index(), value)));
    }
    let mut checker = Checker { records, history, values, applied: Vec::new(), violations: Vec::new() };
    checker.writes_take_effect_as_reported();
    checker.no_write_undoes_a_later_one();
    checker.reads_are_linearizable();
    checker.updates_take_effect();
    checker.guards_hold();
    checker.locks_have_their_number_of_holders();
    checker.tokens_rise();
    checker.no_key_expires_early();
    checker.reverts_restore_only_plain_keys();
    checker.violations.truncate(VIOLATIONS_MAX);
    checker.violations
}

impl Checker<'_> {
    fn require(&mut self, holds: bool, violation: impl FnOnce() -> String) {
        self.violations.extend((!holds).then(violation));
    }

    fn values_of(&self, key: &str) -> Vec<(Index, u64)> {
        self.values.get(key).cloned().unwrap_or_default()
    }

    /// Returns the values that `key` had from the change `first` to the change `last`.
    fn values_between(&self, key: &str, first: Index, last: Index) -> Vec<u64> {
        let values = &self.values[key];
        let count_upto = |index| values.partition_point(|(written, _)| *written <= index);
        values[count_upto(first).saturating_sub(1)..count_upto(last.max(first))]
            .iter()
            .map(|(_, value)| *value)
            .collect()
    }

    /// Returns the greatest index that a client knew to be committed before `moment`.
    fn acknowledged_before(&self, moment: Instant) -> Index {
        let is_acknowledged = |write: &Write| matches!(write.outcome, Outcome::Applied);
        let writes = self.applied.iter().filter(|(write, _)| is_acknowledged(write));
        let writes = writes.map(|(write, index)| (write.span, *index));
        let choices = self.records.choices.iter().map(|choice| (choice.span, choice.index));
        let earlier = writes.chain(choices).filter(|(span, _)| span.ended < moment);
        earlier.map(|(_, index)| index).max().unwrap_or_default()
    }

    fn writes_take_effect_as_reported(&mut self) {
        for write in &self.records.writes {
            let values = self.values[write.key.as_str()].iter();
            let indexes: Vec<Index> =
                values.filter(|(_, value)| *value == write.value).map(|(index, _)| *index).collect();
            let allowed = match write.outcome {
                Outcome::Applied => 1..=1,
                Outcome::Refused => 0..=0,
                Outcome::Unknown { .. } => 0..=1,
            };
            self.require(allowed.contains(&indexes.len()), || {
                format!("{write:?} took effect at {indexes:?}")
            });
            self.applied.extend(indexes.first().map(|index| (write, *index)));
        }
    }

    fn no_write_undoes_a_later_one(&mut self) {
        for (write, index) in self.applied.clone() {
            let over = match write.outcome {
                // A leader whose clocks stop does not know that the time is over.
                Outcome::Unknown { deadline } => deadline + self.suspended() + ROUNDING,
                _ => write.span.ended,
            };
            let undone =
                self.applied.iter().find(|(later, at)| later.span.began > over && *at < index).copied();
            self.require(undone.is_none(), || format!("{write:?} took effect at {index}, after {undone:?}"));
        }
    }

    /// Returns the time for which clocks have stopped in the whole run.
    fn suspended(&self) -> Duration {
        self.records.suspensions.iter().map(|suspension| suspension.span.duration()).sum()
    }

    fn reads_are_linearizable(&mut self) {
        for read in &self.records.reads {
            let floor = self.acknowledged_before(read.span.began);
            let is_current =
                self.values_between(&read.key, floor, Index::new(u64::MAX)).contains(&read.value);
            self.require(is_current, || format!("{read:?} is older than {floor}, which was acknowledged"));
        }
    }

    fn updates_take_effect(&mut self) {
        for choice in &self.records.choices {
            let floor = self.acknowledged_before(choice.span.began);
            let modes = self.values_between("/app/mode", floor, choice.index);
            self.require(modes.contains(&choice.mode), || {
                format!("{choice:?} is lost: from {floor} on, {modes:?}")
            });
        }
        let counts = self.values_of("/app/count");
        let skip = counts.windows(2).find(|pair| pair[0].1 > 0 && pair[1].1 != pair[0].1 + 1);
        self.require(skip.is_none(), || format!("an increment is lost: {skip:?}"));
    }

    fn guards_hold(&mut self) {
        // A member that has not reached all others since its start cannot make its check a condition.
        if self.records.has_restarts {
            return;
        }
        let edits = self.values_of("/app/low").into_iter().chain(self.values_of("/app/high"));
        for (index, _) in edits {
            let [low, high] = ["/app/low", "/app/high"].map(|key| self.values_between(key, index, index));
            self.require(high.is_empty() || low <= high, || {
                format!("at {index}, low is {low:?} and high is {high:?}")
            });
        }
    }

    fn locks_have_their_number_of_holders(&mut self) {
        for (directory, permits) in [(LOCK, 1), (SEMAPHORE, PERMITS)] {
            let holds = self.records.holds.iter().filter(|hold| hold.directory == directory);
            let holds: Vec<(&Hold, Span)> =
                holds.filter_map(|hold| Some((hold, self.promised(hold)?))).collect();
            for (_, span) in &holds {
                let moment = Span { ended: span.began, ..*span };
                let holders: Vec<_> = holds.iter().filter(|(_, held)| held.overlaps(moment)).collect();
                self.require(holders.len() <= permits, || format!("too many holders at once: {holders:?}"));
            }
        }
    }

    /// Returns the time in which a holder had to learn of a loss before its successor starts. It cannot if its
    /// clocks stop, or if its key is deleted.
    fn promised(&self, hold: &Hold) -> Option<Span> {
        let held = hold.held?;
        let whole = Span { began: hold.acquiring.began, ended: held.ended };
        let mut suspensions = self.records.suspensions.iter();
        let was_suspended =
            suspensions.any(|pause| pause.member == hold.member && pause.span.overlaps(whole));
        (!was_suspended && !self.records.taken_away.contains(&hold.key)).then_some(held)
    }

    fn tokens_rise(&mut self) {
        for hold in &self.records.holds {
            let mut holds = self.records.holds.iter();
            let earlier =
                holds.find(|other| other.acquiring.ended < hold.acquiring.began && other.token >= hold.token);
            self.require(earlier.is_none(), || format!("{hold:?} came after {earlier:?}"));
        }
        let tokens = self.values_of(FENCED);
        let late = tokens.windows(2).find(|pair| pair[1].1 < pair[0].1);
        self.require(late.is_none(), || format!("a former holder has written: {late:?}"));

        let mut ended = BTreeSet::new();
        for change in
            self.history.iter().filter(|change| change.key().starts_with(LOCK) && !change.node.is_dir())
        {
            self.require(!ended.contains(change.key()), || format!("a contender has returned: {change:?}"));
            if matches!(change.action, Action::Delete | Action::CompareAndDelete | Action::Expire) {
                ended.insert(change.key());
            }
        }
    }

    fn no_key_expires_early(&mut self) {
        for life in &self.records.lives {
            let lived = life.span.duration();
            self.require(lived + ROUNDING >= life.ttl, || {
                format!("a key with a TTL of {:?} lived {lived:?}", life.ttl)
            });
        }
    }

    fn reverts_restore_only_plain_keys(&mut self) {
        for revert in &self.records.reverts {
            for change in revert.changes.iter().filter(|change| !change.node.is_dir()) {
                let (key, target) = (change.key(), revert.target);
                let is_restored = key.starts_with(NOTES)
                    && self.values_between(key, target, target).first() == change.node.parse().as_ref();
                self.require(is_restored, || format!("a revert to {target} has made {change:?}"));
            }
        }
    }
}
