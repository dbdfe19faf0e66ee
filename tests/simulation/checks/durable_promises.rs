//! The promises that outlast a process.
//!
//! A broken promise rarely leads to visible harm. A forgotten vote, for example, matters only if a second
//! candidate of the same term requests a vote right after the restart. So the member's state is compared with
//! its promises after each step.

use spinney::Timestamp;
use spinney::cluster::{LogIndex, MemberId, Term};
use spinney::internals::BootId;
use spinney::internals::entry::EntryId;
use spinney::internals::member::SteppedMember;
use spinney::internals::raft::{AppendOutcome, Envelope, Message, Raft, is_initial_member};
use spinney::internals::replica::Replica;
use spinney::internals::wal::{Disk, Identity};

use super::log_time::JUMP_MS_MAX;

/// What the member of one directory has promised. A copy of the directory inherits the promises up to that
/// moment.
#[derive(Clone, Default)]
pub(crate) struct DurablePromises {
    identity: Option<Identity>,
    /// The newest term in which the member has voted or responded to a leader.
    term: Term,
    vote: Option<(Term, MemberId)>,
    /// The newest term in which it has acknowledged entries, and the last of these.
    acknowledged: (Term, LogIndex),
    /// The last entry that it has acknowledged, and that no later leader may replace.
    committed: LogIndex,
    /// The newest boot id in its requests.
    boot: BootId,
    lag: PromisedLag,
}

/// How far log time is behind the wall clock, in milliseconds. An entry may become durable only with the lag
/// that explains its time.
#[derive(Clone, Default)]
struct PromisedLag {
    /// The lag, the last entry and that entry's time after the previous step.
    previous: u64,
    last: EntryId,
    last_time: Timestamp,
    /// An entry that is not durable yet, and the least lag since just before it was appended.
    unsynced: Option<(EntryId, u64)>,
    /// The least lag since just before a durable entry was appended.
    durable: u64,
}

impl DurablePromises {
    /// Checks a member after a step. `is_new` says whether that was the first step of its process, or of its
    /// id.
    pub(super) fn check_step(
        &mut self,
        at: usize,
        member: &SteppedMember,
        is_new: bool,
        wall: Timestamp,
        disk: &dyn Disk,
    ) {
        let log_time = member.log_time();
        member.replica(|replica| {
            if self.identity != Some(replica.identity()) {
                // After an unfinished join, a member may wait as an initial member, and then get its id again.
                let has_joined = self.identity.is_some_and(|it| !is_initial_member(it.member));
                if has_joined && replica.raft().is_bootstrapping() {
                    return;
                }
                *self = Self { identity: Some(replica.identity()), ..Self::default() };
            }
            self.check_raft(at, replica.raft());
            if is_new {
                check!(promises_are_durable, replica.raft().boot() > self.boot, "m{at} reuses a boot id");
                self.lag.check_start(at, replica, wall, log_time);
            }
            self.lag.note_step(replica.raft(), wall.get().saturating_sub(log_time.get()), disk);
        });
    }

    /// Call this after a step of a process that has no member. A start that fails within that step may already
    /// have recorded that the wall clock was set back.
    pub(super) fn note_step_without_member(&mut self, wall: Timestamp) {
        let lag = &mut self.lag;
        lag.durable = lag.durable.min(wall.get().saturating_sub(lag.last_time.get()));
    }

    /// Records what a message promises. The log was `committed` up to that index in the term of the message.
    pub(super) fn note_sent(&mut self, envelope: &Envelope, committed: LogIndex) {
        let Envelope { from, to, term, .. } = *envelope;
        if self.identity.is_none_or(|identity| identity.member != from) {
            return;
        }
        match envelope.message {
            Message::Vote { boot, .. } => {
                self.note_vote(term, from);
                self.boot = boot;
            }
            Message::VoteResponse { granted: true, .. } => self.note_vote(term, to),
            Message::AppendResponse { outcome: AppendOutcome::Matched(index), .. } => {
                self.term = self.term.max(term);
                self.acknowledged = self.acknowledged.max((term, index));
                self.committed = self.committed.max(index.min(committed));
            }
            Message::Forward { boot, .. } | Message::ReadIndex { boot, .. } => self.boot = boot,
            _ => {}
        }
    }

    fn note_vote(&mut self, term: Term, candidate: MemberId) {
        self.term = self.term.max(term);
        self.vote = self.vote.max(Some((term, candidate)));
    }

    fn check_raft(&self, at: usize, raft: &Raft) {
        let state = raft.hard_state();
        check!(promises_are_durable, state.term >= self.term, "m{at} has forgotten term {}", self.term);
        if let Some((term, candidate)) = self.vote
            && term == state.term
        {
            check!(
                promises_are_durable,
                state.vote == Some(candidate),
                "m{at} has forgotten its vote in term {term}"
            );
        }

        let (term, acknowledged) = self.acknowledged;
        let needed = if term == state.term { acknowledged.max(self.committed) } else { self.committed };
        check!(
            promises_are_durable,
            raft.last().index >= needed,
            "m{at} has lost entry {needed}, which it has acknowledged"
        );
    }
}

impl PromisedLag {
    fn check_start(&mut self, at: usize, replica: &Replica, wall: Timestamp, log_time: Timestamp) {
        // Without a deadline, a start may drop the lag.
        if replica.state().tree().timer_count() > 0 {
            let expected = replica.raft().log_time(Timestamp::new(wall.get() - self.durable));
            let jump_ms = log_time.get().saturating_sub(expected.get());
            check!(
                log_time_tracks_true_time,
                jump_ms <= JUMP_MS_MAX,
                "m{at} starts with a log time that is {jump_ms} ms ahead"
            );
        }
        self.last = replica.raft().last();
        self.unsynced = None;
    }

    fn note_step(&mut self, raft: &Raft, lag: u64, disk: &dyn Disk) {
        if raft.last() != self.last && self.unsynced.is_none() {
            self.unsynced = Some((raft.last(), self.previous));
        }
        self.previous = lag;
        self.last = raft.last();
        self.last_time = raft.log_time(Timestamp::default());
        self.durable = self.durable.min(lag);

        let Some((entry, least)) = self.unsynced.take() else { return };
        if raft.term_at(entry.index) != Some(entry.term) {
            return;
        }
        let least = least.min(lag);
        if raft.durable() < entry.index {
            self.unsynced = Some((entry, least));
        } else if least > self.durable && has_lag_file(disk) {
            self.durable = least;
        }
    }
}

/// A member whose disk was full at its first start runs without the file.
fn has_lag_file(disk: &dyn Disk) -> bool {
    disk.open("clock-lag").is_ok()
}
