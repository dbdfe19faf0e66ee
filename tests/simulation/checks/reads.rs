//! Checks that linearizable reads, and `open`, return current data.
//!
//! A wrongly confirmed read is stale only if another leader commits at that very moment. So the value proves
//! little. Instead, each read needs proof that a leader still had its quorum after the read began. Moments
//! are counted in steps of the world.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use spinney::cluster::{LogIndex, MemberId, Term};
use spinney::internals::entry::Membership;
use spinney::internals::raft::{Envelope, Message, Raft, Role};
use spinney::{Index, Timestamp, View, Waiter};

use crate::world::World;

/// The linearizable reads of one process, and what the messages to that process have proved.
#[derive(Default)]
pub(crate) struct ReadChecker {
    open: Vec<Read>,
    /// The tick at which the newest successful read began.
    newest_success: Option<u64>,
    /// The process may serve the reads that began up to this step.
    confirmed_step: u64,
    leadership: Option<Leadership>,
}

pub(crate) struct Read {
    pub(crate) view: Waiter<View>,
    /// The time of the call, in ticks of the world and of its process.
    pub(crate) began: u64,
    pub(crate) process_ticks: u64,
    /// The step of the world that has made the call.
    pub(crate) step: u64,
    /// The greatest index that any member had then.
    pub(crate) committed: Index,
}

#[derive(Default)]
struct Leadership {
    term: Term,
    /// The membership after the previous step.
    membership: Membership,
    /// The step that has first sent each round of heartbeats.
    rounds: BTreeMap<u64, u64>,
    confirmations: BTreeMap<MemberId, Confirmation>,
    /// Voters ignore their leases in the election of a transfer.
    has_begun_transfer: bool,
}

/// The newest round and the longest lease that a peer has confirmed in one term.
#[derive(Default)]
struct Confirmation {
    round_step: u64,
    lease_until: Timestamp,
}

impl ReadChecker {
    pub(crate) fn begin(&mut self, read: Read) {
        self.open.push(read);
    }

    pub(crate) fn open_count(&self) -> usize {
        self.open.len()
    }

    pub(crate) fn oldest_open(&self) -> Option<&Read> {
        self.open.first()
    }

    /// Whether a read that began at `tick` or later has succeeded.
    pub(crate) fn has_read_since(&self, tick: u64) -> bool {
        self.newest_success >= Some(tick)
    }

    /// Checks the reads that a step has completed, before a later step can make their data current.
    pub(super) fn check_completed(&mut self, at: usize, is_in_scope: bool) {
        self.open.retain_mut(|Read { view, began, step, committed, .. }| {
            let Poll::Ready(result) = Pin::new(view).poll(&mut Context::from_waker(Waker::noop())) else {
                return true;
            };
            if let Ok(view) = result {
                check!(
                    calls_are_linearizable,
                    !is_in_scope || view.index() >= *committed,
                    "a read of tick {began} at m{at} is stale"
                );
                check!(
                    reads_are_confirmed_by_quorum,
                    self.confirmed_step >= *step,
                    "no quorum has confirmed the read of tick {began} at m{at}"
                );
                self.newest_success = self.newest_success.max(Some(*began));
            }
            false
        });
    }

    pub(crate) fn confirmed_step(&self) -> u64 {
        self.confirmed_step
    }

    pub(super) fn note_sent(&mut self, envelope: &Envelope, step: u64) {
        let Some(leadership) = self.leadership_in(envelope.term) else { return };
        match envelope.message {
            Message::Append { round, .. } => {
                leadership.rounds.entry(round).or_insert(step);
            }
            Message::TimeoutNow { .. } => leadership.has_begun_transfer = true,
            _ => {}
        }
    }

    /// `sender_step` is the sender's [confirmed step](Self::confirmed_step) when it sent the message.
    pub(crate) fn note_received(&mut self, envelope: &Envelope, sender_step: u64) {
        match envelope.message {
            Message::ReadIndexResponse { .. } => self.confirmed_step = self.confirmed_step.max(sender_step),
            Message::AppendResponse { round, lease_until, .. } => {
                let Some(leadership) = self.leadership_in(envelope.term) else { return };
                let round_step = leadership.rounds.get(&round).copied().unwrap_or_default();
                let confirmation = leadership.confirmations.entry(envelope.from).or_default();
                confirmation.round_step = confirmation.round_step.max(round_step);
                confirmation.lease_until = confirmation.lease_until.max(lease_until);
            }
            _ => {}
        }
    }

    fn leadership_in(&mut self, term: Term) -> Option<&mut Leadership> {
        self.leadership.as_mut().filter(|leadership| leadership.term == term)
    }

    /// Call this after each step, before its reads and messages are checked.
    /// `lease_clock` is the log time, if the member may use leases.
    pub(super) fn note_step(&mut self, raft: &Raft, step: u64, lease_clock: Option<Timestamp>) {
        let term = raft.hard_state().term;
        let is_leader = raft.role() == Role::Leader;
        if is_leader && self.leadership_in(term).is_none() {
            self.leadership =
                Some(Leadership { term, membership: raft.membership().clone(), ..Default::default() });
        }
        let Some(leadership) = &mut self.leadership else { return };

        // The step may have confirmed reads before it changed the membership, or before the leader stepped
        // down.
        self.confirmed_step = self.confirmed_step.max(leadership.quorum_step(raft.id(), step, lease_clock));
        if leadership.membership != *raft.membership() {
            leadership.membership = raft.membership().clone();
            self.confirmed_step =
                self.confirmed_step.max(leadership.quorum_step(raft.id(), step, lease_clock));
        }
        if !is_leader {
            self.leadership = None;
        }
    }
}

impl Leadership {
    /// Returns the last step at which a quorum is known to have followed the leader.
    fn quorum_step(&self, leader: MemberId, step: u64, lease_clock: Option<Timestamp>) -> u64 {
        let is_valid = |until| !self.has_begun_transfer && lease_clock.is_some_and(|now| now < until);
        let followed_at = |voter: &MemberId| match self.confirmations.get(voter) {
            _ if *voter == leader => step,
            Some(confirmation) if is_valid(confirmation.lease_until) => step,
            Some(confirmation) => confirmation.round_step,
            None => 0,
        };
        let majority_step = |voters: &BTreeSet<MemberId>| {
            let mut steps: Vec<_> = voters.iter().map(followed_at).collect();
            steps.sort_unstable();
            if steps.is_empty() { step } else { steps[(steps.len() - 1) / 2] }
        };
        majority_step(&self.membership.voters).min(majority_step(&self.membership.outgoing))
    }
}

/// Checks that `open` waits for the writes that the member has missed. It may give up only after a timeout in
/// which the member has received nothing.
#[derive(Default)]
pub(crate) struct CatchUpChecker {
    /// The tick at which the process began, and the greatest index that any member had then. `None` for an
    /// initial member without data.
    target: Option<(u64, Index)>,
    /// The greatest log index so far, and the tick of the process at which a leader sent that entry.
    furthest: LogIndex,
    received_at: Option<u64>,
}

impl CatchUpChecker {
    pub(crate) fn new(now: u64, committed: Index) -> Self {
        Self { target: Some((now, committed)), ..Self::default() }
    }

    pub(super) fn note_log(&mut self, last: LogIndex, is_from_leader: bool, process_ticks: u64) {
        if last > self.furthest {
            self.furthest = last;
            self.received_at = is_from_leader.then_some(process_ticks);
        }
    }

    pub(crate) fn check_opened(&self, world: &World, at: usize) {
        let process = world.process(at);
        let Some((began, committed)) = self.target else { return };
        if !world.scope.contains(at) || process.stop.is_some() || process.facts.index >= committed {
            return;
        }
        let is_receiving = self.received_at.is_some_and(|tick| (1..10).contains(&(process.ticks - tick)));
        check!(
            open_returns_current_data,
            world.oracle.now - began >= world.request_ticks() && !is_receiving,
            "m{at} has opened with stale data"
        );
    }
}
