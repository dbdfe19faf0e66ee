//! Replication progress of one follower, as its leader sees it.
//!
//! ```text
//!             answer: matched                       answer: missing, disconnected
//!   Probe ────────────────────► Replicate ────────────────────────────────────────► Probe
//!     └──────── the log was cut before `next` ───────► Snapshot ── matched ─────────► Probe
//! ```

use std::collections::VecDeque;

use super::config::RaftConfig;
use super::log::Log;
use crate::base::model::entry::EntryId;
use crate::base::model::ids::{LogIndex, Timestamp};

/// Replication state of one member, and the messages in flight to it.
///
/// Invariants: `matched < next <= last + 1`. Messages are in flight only in [`Mode::Replicate`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Progress {
    /// Last entry up to which the member's log is durable and equal to the leader's.
    pub(super) matched: LogIndex,
    /// Next entry to send.
    pub(super) next: LogIndex,
    pub(super) mode: Mode,
    /// Messages with entries that are not answered: the last entry of each, and its bytes.
    inflight: VecDeque<(LogIndex, u64)>,
    inflight_bytes: u64,
    /// Bytes of entries that the member can take, by its last answer.
    pub(super) space: u64,
    /// First entry that is being read from the log for this member.
    pub(super) loading: Option<LogIndex>,
    /// Ticks since the member answered in this term, or since the term began.
    pub(super) ticks_since_reply: u32,
    /// Newest heartbeat round in which the member has confirmed this leader.
    pub(super) round: u64,
    /// End of the lease that the member has granted, by the leader's clock. It votes for no other candidate
    /// before.
    pub(super) lease_until: Timestamp,
    /// Newest commit index that was sent to the member.
    pub(super) commit_sent: LogIndex,
    /// Whether the member was removed. It is kept until it knows that.
    pub(super) is_removed: bool,
    pub(super) catch_up: CatchUp,
}

/// Kind of messages that a member is sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Mode {
    /// One message at a time, to find the last entry that both logs share.
    Probe {
        /// Whether a probe is in flight.
        is_waiting: bool,
    },
    /// Entries, without waiting for answers.
    Replicate,
    /// A snapshot, because the member's log ends before the leader's begins.
    Snapshot {
        snapshot: EntryId,
        /// Ticks since the member asked for a part.
        idle: u32,
    },
}

/// Progress of a learner in rounds, as in Raft's thesis. In each round it receives the entries that the
/// leader had when the round began.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct CatchUp {
    target: LogIndex,
    elapsed: u32,
    /// Whether the last round took no longer than an election timeout. As a voter, the learner would then
    /// delay commits by no more than that.
    is_done: bool,
}

impl Progress {
    /// Creates the progress of a member that has not answered yet. The leader's log ends at `last`.
    pub(super) fn new(last: LogIndex) -> Self {
        Self {
            matched: LogIndex::default(),
            next: last.next(),
            mode: Mode::Probe { is_waiting: false },
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            space: u64::MAX,
            loading: None,
            ticks_since_reply: 0,
            round: 0,
            lease_until: Timestamp::default(),
            commit_sent: LogIndex::default(),
            is_removed: false,
            catch_up: CatchUp { target: last, ..CatchUp::default() },
        }
    }

    /// Goes back to probing, from `next` on.
    pub(super) fn probe(&mut self, next: LogIndex) {
        self.mode = Mode::Probe { is_waiting: false };
        self.next = next.max(self.matched.next());
        self.inflight.clear();
        self.inflight_bytes = 0;
        self.loading = None;
    }

    /// Starts to send this snapshot.
    pub(super) fn begin_snapshot(&mut self, snapshot: EntryId) {
        self.probe(self.next);
        self.mode = Mode::Snapshot { snapshot, idle: 0 };
    }

    /// Whether entries may be sent now.
    pub(super) fn may_send(&self, config: &RaftConfig) -> bool {
        match self.mode {
            Mode::Probe { is_waiting } => !is_waiting,
            Mode::Replicate => {
                // One message may always be in flight, unless the member has no space at all.
                let bytes_max = config.inflight_bytes.min(self.space);
                let is_free = self.inflight.is_empty() && self.space > 0;
                let is_below =
                    self.inflight_bytes < bytes_max && self.inflight.len() < config.inflight_messages;
                self.loading.is_none() && (is_free || is_below)
            }
            Mode::Snapshot { .. } => false,
        }
    }

    /// Whether entries were sent that the member has not acknowledged.
    pub(super) fn has_unacknowledged(&self) -> bool {
        self.mode == Mode::Replicate && self.next.previous() > self.matched
    }

    /// Records a message with entries up to `last`.
    pub(super) fn sent(&mut self, last: LogIndex, bytes: u64) {
        match &mut self.mode {
            Mode::Probe { is_waiting } => *is_waiting = true,
            Mode::Replicate => {
                self.next = last.next();
                self.inflight.push_back((last, bytes));
                self.inflight_bytes += bytes;
            }
            Mode::Snapshot { .. } => {}
        }
    }

    /// Records that the member's log is equal to `log`, the leader's, up to `matched`. Returns whether that
    /// is further than before.
    pub(super) fn acknowledge(&mut self, matched: LogIndex, log: &Log) -> bool {
        let has_advanced = matched > self.matched;
        let answers_probe = matched >= self.next.previous();
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());
        while let Some((_, bytes)) = self.inflight.front().filter(|(last, _)| *last <= self.matched) {
            self.inflight_bytes -= bytes;
            self.inflight.pop_front();
        }
        match self.mode {
            // An older answer is none to this probe. If it counted as one, all entries would be sent again,
            // and each answer out of order would start the next probe.
            Mode::Probe { .. } if answers_probe => self.mode = Mode::Replicate,
            Mode::Probe { .. } => {}
            Mode::Replicate => {}
            // The leader's log has the next entry again, so the rest of the snapshot is not needed.
            Mode::Snapshot { .. } if has_advanced && log.term_at(self.matched).is_some() => {
                self.probe(self.matched.next());
            }
            Mode::Snapshot { .. } => {}
        }
        has_advanced
    }

    /// Records that the member has no entry at `prev`, or another one. The logs may share the entry `hint`.
    /// `log` is the leader's.
    pub(super) fn reject(&mut self, prev: LogIndex, hint: EntryId, log: &Log) {
        let is_stale = match self.mode {
            Mode::Probe { .. } => prev != self.next.previous(),
            Mode::Replicate => prev <= self.matched,
            Mode::Snapshot { .. } => true,
        };
        if !is_stale {
            let common = log.newest_common(hint).index;
            self.probe(common.min(prev.previous()).next());
        }
    }

    pub(super) fn tick(&mut self, last: LogIndex, config: &RaftConfig) {
        self.ticks_since_reply = self.ticks_since_reply.saturating_add(1);
        if let Mode::Snapshot { idle, .. } = &mut self.mode {
            *idle = idle.saturating_add(1);
        }
        let CatchUp { target, elapsed, is_done } = &mut self.catch_up;
        *elapsed = elapsed.saturating_add(1);
        let is_slow = *elapsed > config.election_ticks_min;
        if self.matched >= *target {
            (*is_done, *elapsed, *target) = (!is_slow, 0, last);
        } else if is_slow {
            *is_done = false;
        }
    }

    /// Whether the member has answered within an election timeout.
    pub(super) fn is_active(&self, config: &RaftConfig) -> bool {
        self.ticks_since_reply < config.election_ticks_min
    }

    /// Whether the leader is still looking for the last entry that both logs share.
    pub(super) fn is_probed(&self) -> bool {
        matches!(self.mode, Mode::Probe { .. })
    }

    /// Whether this learner keeps up well enough to become a voter.
    pub(super) fn has_caught_up(&self, config: &RaftConfig) -> bool {
        self.catch_up.is_done && self.is_active(config)
    }

    pub(super) fn check_invariants(&self, last: LogIndex) {
        assert!(self.matched < self.next && self.next <= last.next(), "{self:?} at {last}");
        debug_assert_eq!(self.inflight_bytes, self.inflight.iter().map(|(_, bytes)| bytes).sum::<u64>());
        debug_assert!(self.inflight.is_empty() || self.mode == Mode::Replicate);
        debug_assert!(self.inflight.iter().all(|(index, _)| *index > self.matched && *index < self.next));
    }
}
