//! Recognizes rare events from outside: by the input of a member, its outputs, and its new state.

use spinney::internals::entry::EntryId;
use spinney::internals::raft::{LogSpace, Message, Role};
use spinney::internals::replica::{CallerAnswer, Input, Output};
use spinney::{LogIndex, MemberId, Term};

use super::invariants::Seen;
use super::network::Place;
use super::plan::MS;
use super::world::{Event, World};

/// Kind of an input, as far as it matters here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum InputKind {
    /// Tick.
    Tick,
    /// Read with this token.
    Read(u64),
    /// Offer of a snapshot.
    Offer(EntryId),
    /// Message that the member was removed.
    Removed,
    /// Any other input.
    #[default]
    Other,
}

impl InputKind {
    /// Returns the kind of `input`.
    pub(super) fn of(input: &Input) -> Self {
        match input {
            Input::Tick => Self::Tick,
            Input::Read { token } => Self::Read(*token),
            Input::Receive(envelope) => match envelope.message {
                Message::SnapshotOffer { snapshot } => Self::Offer(snapshot),
                Message::Removed { .. } => Self::Removed,
                _ => Self::Other,
            },
            _ => Self::Other,
        }
    }
}

impl World {
    /// Looks for rare events in one step of a member.
    pub(super) fn note_rare_events(&mut self, place: Place, kind: InputKind, outputs: &[Output]) {
        let before = self.machines[place.0].seen;
        let Some(replica) = &self.machines[place.0].replica else { return };
        let raft = replica.raft();
        let leads = raft.role() == Role::Leader;
        match kind {
            InputKind::Tick if before.role == Some(Role::Leader) && !leads => {
                self.note_step_down(place, before)
            }
            InputKind::Tick
                if raft.leader().is_some()
                    && sent(outputs).any(|message| matches!(message, Message::PreVote { .. })) =>
            {
                self.coverage.reach("a follower of a stuck leader asked for pre-votes");
            }
            // The read was answered without asking other members, so the leader has a lease.
            InputKind::Read(token) if leads && raft.membership().voters.len() > 1 => {
                let is_answer = |output: &Output| matches!(output, Output::Answer { token: read, answer: CallerAnswer::Readable } if *read == token);
                if outputs.iter().any(is_answer) {
                    self.coverage.reach("a leader answered a read by lease");
                }
            }
            InputKind::Offer(snapshot)
                if snapshot.index <= before.committed
                    && sent(outputs).any(|message| matches!(message, Message::AppendAnswer { .. })) =>
            {
                self.coverage.reach("an old snapshot was refused");
            }
            InputKind::Removed if outputs.iter().any(|output| matches!(output, Output::Stopped(_))) => {
                self.coverage.reach("a removed member learned of its removal");
            }
            _ => {}
        }
        if leads {
            self.note_loaded(place, outputs);
        }
        let installed = outputs
            .iter()
            .find_map(|output| if let Output::Installed(id) = output { Some(*id) } else { None });
        if let Some(snapshot) = installed {
            self.note_installed(place, before, snapshot);
        }
    }

    /// Notes why a leader has stepped down at a tick: its disk is full or stalls, or no quorum answers.
    fn note_step_down(&mut self, place: Place, before: Seen) {
        let machine = &self.machines[place.0];
        let Some(replica) = &machine.replica else { return };
        if replica.raft().hard_state().term != before.term {
            return;
        }
        let raft = replica.raft();
        self.coverage.reach(match raft.is_disk_stalled() || raft.space_of(raft.id()) == LogSpace::Full {
            true => "a leader with a full or stalled disk stepped down",
            false => "a leader without a quorum stepped down",
        });
    }

    /// Notes entries in a message that are no longer in the leader's memory.
    fn note_loaded(&mut self, place: Place, outputs: &[Output]) {
        let machine = &self.machines[place.0];
        let Some(replica) = &machine.replica else { return };
        let (applied, kept) = (replica.applied().index.get(), machine.options.raft.cache_bytes);
        let firsts = sent(outputs).filter_map(|message| match message {
            Message::Append { entries, .. } => entries.first().map(|entry| entry.id.index.get()),
            _ => None,
        });
        let is_loaded = |first: u64| {
            let applied = (first..=applied).filter_map(|index| self.reference_log.slot(LogIndex::new(index)));
            // In memory, the entries take a little more.
            applied.map(|slot| slot.encoded.len() as u64).sum::<u64>() > kept
        };
        if firsts.into_iter().any(is_loaded) {
            self.coverage.reach("entries were read from the log for a member that was behind");
        }
    }

    fn note_installed(&mut self, place: Place, before: Seen, snapshot: EntryId) {
        let Some(replica) = &self.machines[place.0].replica else { return };
        let now = replica.raft().last();
        if before.last.index >= snapshot.index && now == snapshot && before.last != snapshot {
            self.coverage.reach("a snapshot replaced a log that did not match");
        }
    }

    /// Notes the start of a leadership transfer to `to`, and schedules the check of its result.
    pub(super) fn expect_transfer(&mut self, to: MemberId) {
        let Some((term, leader)) = self.leaders.last_key_value().map(|(term, leader)| (*term, *leader))
        else {
            return;
        };
        self.admin.transfer = Some((term, to));
        let Some(place) = self.places.get(&leader).copied() else { return };
        let ticks = u64::from(self.machines[place.0].options.raft.election_ticks_max);
        self.after(ticks * 11 * MS, Event::TransferDeadline { place, term });
    }

    /// Notes a failed leadership transfer, if the old leader still leads.
    pub(super) fn check_transfer(&mut self, place: Place, term: Term) {
        let machine = &self.machines[place.0];
        let leads = machine.replica.as_ref().is_some_and(|replica| {
            replica.raft().role() == Role::Leader && replica.raft().hard_state().term == term
        });
        if leads && self.admin.transfer.take_if(|(began, _)| *began == term).is_some() {
            self.coverage.reach("a leadership transfer failed");
        }
    }

    /// Notes a successful leadership transfer, if its successor was elected.
    pub(super) fn note_transfer(&mut self, member: MemberId, term: Term) {
        if let Some((_, to)) = self.admin.transfer.take_if(|(began, _)| *began < term)
            && to == member
        {
            self.report.transfers += 1;
            self.coverage.reach("a leadership transfer succeeded");
        }
    }
}

fn sent(outputs: &[Output]) -> impl Iterator<Item = &Message> {
    outputs
        .iter()
        .filter_map(|output| if let Output::Send(sent) = output { Some(&sent.message) } else { None })
}
