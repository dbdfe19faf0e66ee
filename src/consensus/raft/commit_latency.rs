//! [`CommitLatency`]: notices that a leader commits its entries only after their callers have given up.
//!
//! A leader behind a saturated link does so, and another leader may have better links. But a load that no member can carry
//! looks the same, and elections do not help there. So a member that has been late is not judged again in its next terms,
//! until a cool-down has passed.

use std::collections::VecDeque;

use crate::base::model::ids::LogIndex;

/// The cool-down lasts this many times the limit, which is about nine minutes by default.
const COOL_DOWN_FACTOR: u32 = 100;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct CommitLatency {
    /// The last index of the log at each recent tick, unless it is committed. So the length is the age of the oldest
    /// uncommitted entry. It stops growing beyond the limit.
    last_index_per_tick: VecDeque<LogIndex>,
    cool_down_ticks: u32,
}

impl CommitLatency {
    /// Whether an uncommitted entry is older than `limit` ticks.
    pub(super) fn is_late(&self, limit: u32) -> bool {
        self.last_index_per_tick.len() > limit as usize
    }

    /// Counts a tick of a leader whose log ends at `uncommitted`. That is `None` if no entry waits.
    pub(super) fn tick_leader(&mut self, uncommitted: Option<LogIndex>, limit: u32) {
        if self.cool_down_ticks > 0 {
            self.cool_down_ticks -= 1;
            return;
        }
        if self.is_late(limit) {
            self.last_index_per_tick.pop_front();
        }
        self.last_index_per_tick.extend(uncommitted);
    }

    /// Counts a tick of a member that does not lead.
    pub(super) fn tick_follower(&mut self) {
        self.cool_down_ticks = self.cool_down_ticks.saturating_sub(1);
    }

    pub(super) fn note_commit(&mut self, index: LogIndex) {
        while self.last_index_per_tick.pop_front_if(|last| *last <= index).is_some() {}
    }

    /// Call this when the member no longer leads.
    pub(super) fn step_down(&mut self, limit: u32) {
        // If the leader has caught up, something else has ended its term.
        if self.is_late(limit) {
            self.cool_down_ticks = limit.saturating_mul(COOL_DOWN_FACTOR);
        }
        self.last_index_per_tick.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u32 = 10;

    /// Appends an entry in each tick, and commits one in every `commit_interval`. Returns the first tick that is late.
    fn lead(latency: &mut CommitLatency, commit_interval: u64) -> Option<u64> {
        let late = (1..100).find(|tick| {
            latency.note_commit(LogIndex::new((tick - 1) / commit_interval));
            latency.tick_leader(Some(LogIndex::new(*tick)), LIMIT);
            latency.is_late(LIMIT)
        });
        latency.step_down(LIMIT);
        late
    }

    #[test]
    fn a_leader_is_late_once_its_backlog_is_old_although_it_commits() {
        assert_eq!(lead(&mut CommitLatency::default(), 1), None);
        assert_eq!(lead(&mut CommitLatency::default(), 2), Some(20));
    }

    #[test]
    fn a_member_that_was_replaced_is_not_late_again_during_its_cool_down() {
        let mut latency = CommitLatency::default();
        assert_eq!([lead(&mut latency, 2), lead(&mut latency, 2)], [Some(20), None]);
        (0..LIMIT * COOL_DOWN_FACTOR).for_each(|_| latency.tick_follower());
        assert_eq!(lead(&mut latency, 2), Some(20));
    }
}
