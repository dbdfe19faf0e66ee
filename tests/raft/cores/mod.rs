//! A cluster of bare Raft cores, with the smallest possible owner: the disk is a vector, and so is the
//! network. It is a plain value, so a search can branch from it. Scripts and random inputs use it, too.
//!
//! After each step it checks the safety of Raft: one leader a term, one entry at each committed position,
//! committed entries on a quorum of disks, entries applied once and in order, and linearizable reads.

#![allow(dead_code, reason = "each test uses what it needs")]

mod disk;
mod display;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use spinney::Timestamp;
use spinney::cluster::{LogIndex, MemberId, Term};
use spinney::internals::dedup::{AppliedProposals, DedupResult};
use spinney::internals::entry::{Entry, EntryId, LogAppend, MemberAddresses, Membership, Payload};
use spinney::internals::raft::{
    AppendOutcome, BootstrapResponse, Envelope, InitialState, Input, LeaderError, LeaderResponse, Message,
    Output, ProposalError, Raft, RaftConfig, Request, Role, StopCause,
};

pub(crate) use disk::{Disk, Snapshot};

/// Event for the output of scripts and for checks.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    Role(MemberId, Role, Term),
    Sent(Envelope),
    Lost(Envelope),
    Wrote(MemberId, LogAppend),
    Synced(MemberId, u64),
    Applied(MemberId, Entry, DedupResult),
    Refused(MemberId, usize, ProposalError),
    Ready(MemberId, u64, LogIndex),
    ReadRefused(MemberId, u64, ProposalError),
    Responded(MemberId, u64, Result<LeaderResponse, LeaderError>),
    Installed(MemberId, EntryId),
    Stopped(MemberId, StopCause),
    Fault(MemberId, MemberId, &'static str),
}

/// Members and the network between them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Cluster {
    pub(crate) options: RaftConfig,
    /// Shared with the clusters that branch from this one, until one of them changes.
    pub(crate) members: BTreeMap<MemberId, Arc<Machine>>,
    /// Messages in flight, oldest first.
    pub(crate) wire: Vec<Envelope>,
    /// Directions in which all messages are lost.
    pub(crate) cuts: BTreeSet<(MemberId, MemberId)>,
    /// Clock of all members, in milliseconds.
    pub(crate) now: u64,
    /// Leader of each term.
    leaders: BTreeMap<Term, MemberId>,
    /// Committed entries, each with the first term in which a member knew of the commit.
    committed: BTreeMap<LogIndex, (Entry, Term)>,
    /// Reads in progress, each with the last entry that was applied anywhere when it started.
    reads: BTreeMap<(MemberId, u64), LogIndex>,
    /// Number of reads so far.
    pub(crate) read_count: u64,
}

/// Member with its disk and its applied state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Machine {
    /// `None` while the member is down.
    pub(crate) raft: Option<Raft>,
    pub(crate) disk: Disk,
    /// Disk that the member had before, and lost.
    lost: Option<Disk>,
    /// Log appends that are written but not fsynced.
    pub(crate) pending: VecDeque<(u64, LogAppend)>,
    /// Messages that wait for the fsync of an append.
    held: Vec<(u64, Envelope)>,
    /// Whether appends are fsynced at once.
    pub(crate) syncs_at_once: bool,
    /// Applied commands, each with its position.
    pub(crate) tree: Vec<(LogIndex, Arc<[u8]>)>,
    pub(crate) applied_proposals: AppliedProposals,
    pub(crate) applied: LogIndex,
    /// Received chunks of a snapshot.
    chunks: Vec<u8>,
    starts: u64,
}

impl Machine {
    fn new(disk: Disk) -> Arc<Self> {
        Arc::new(Self {
            raft: None,
            disk,
            lost: None,
            pending: VecDeque::new(),
            held: Vec::new(),
            syncs_at_once: true,
            tree: Vec::new(),
            applied_proposals: AppliedProposals::default(),
            applied: LogIndex::default(),
            chunks: Vec::new(),
            starts: 0,
        })
    }

    /// Hashes everything but the core.
    pub(crate) fn hash_rest(&self, hasher: &mut impl Hasher) {
        let Self { raft: _, disk, lost, pending, held, .. } = self;
        (disk, lost, pending, held).hash(hasher);
        let Self { syncs_at_once, tree, applied_proposals, applied, chunks, .. } = self;
        (syncs_at_once, tree, applied_proposals, applied, chunks).hash(hasher);
    }

    /// Whether the entry is on the member's disk, or was on the lost one.
    fn has_held(&self, id: EntryId) -> bool {
        self.disk.holds(id) || self.lost.as_ref().is_some_and(|lost| lost.holds(id))
    }

    fn load(&mut self, snapshot: &Snapshot) {
        self.tree.clone_from(&snapshot.tree);
        self.applied_proposals.clone_from(&snapshot.applied_proposals);
        self.applied = snapshot.last.index;
    }
}

pub(crate) fn contact(member: MemberId) -> MemberAddresses {
    MemberAddresses { name: format!("m{member}"), ..MemberAddresses::default() }
}

impl Cluster {
    /// Starts a cluster of initial members 1 to `count`.
    pub(crate) fn initial(count: u64, options: RaftConfig) -> Self {
        let members: Vec<_> = (1..=count).map(MemberId::new).collect();
        let membership = Membership::initial(members.iter().map(|&member| (member, contact(member))));
        let mut cluster = Self::empty(options);
        for member in members {
            cluster
                .members
                .insert(member, Machine::new(Disk::new(InitialState::new_cluster(membership.clone()))));
            cluster.start(member);
        }
        cluster
    }

    fn empty(options: RaftConfig) -> Self {
        Self {
            options,
            members: BTreeMap::new(),
            wire: Vec::new(),
            cuts: BTreeSet::new(),
            now: 1_000,
            leaders: BTreeMap::new(),
            committed: BTreeMap::new(),
            reads: BTreeMap::new(),
            read_count: 0,
        }
    }

    /// Starts a member with an empty disk that joins the cluster.
    pub(crate) fn join(&mut self, member: MemberId) {
        self.members.insert(member, Machine::new(Disk::new(InitialState::join())));
        self.start(member);
    }

    /// Starts a member from its disk.
    pub(crate) fn start(&mut self, member: MemberId) {
        let options = self.options.clone();
        let machine = self.machine(member);
        machine.starts += 1;
        let known = machine.disk.known();
        machine.applied_proposals = AppliedProposals::default();
        machine.applied_proposals.set_membership(&known.membership());
        machine.tree.clear();
        machine.applied = LogIndex::default();
        if let Some(snapshot) = machine.disk.snapshot.clone() {
            machine.load(&snapshot);
        }
        // Each start of each member has its own seed. Ids of added members begin at 1 << 32.
        let seed = (member.get() << 32 | machine.starts) + (member.get() >> 32 << 20);
        machine.raft = Some(Raft::new(member, options, known, seed));
    }

    /// Stops a member. Of its unsynced appends, the first `kept` survive.
    pub(crate) fn crash(&mut self, member: MemberId, kept: usize) {
        self.reads.retain(|(reader, _), _| *reader != member);
        let machine = self.machine(member);
        machine.raft = None;
        machine.held.clear();
        for (_, write) in machine.pending.drain(..).take(kept) {
            machine.disk.write(&write);
        }
        self.wire.retain(|envelope| envelope.to != member);
    }

    /// Stops a member, and replaces its disk by an empty one.
    pub(crate) fn lose_disk(&mut self, member: MemberId) {
        self.crash(member, 0);
        let machine = self.machine(member);
        let empty = machine.disk.lost();
        machine.lost = Some(std::mem::replace(&mut machine.disk, empty));
    }

    /// Returns the members that are up and whose positions `member` still needs for its bootstrap check.
    pub(crate) fn bootstrap_peers(&self, member: MemberId) -> Vec<MemberId> {
        self.raft(member).bootstrap_waiting_for().into_iter().filter(|other| self.is_up(*other)).collect()
    }

    /// Runs one round of the bootstrap check of `member`: these peers respond, or are unreachable.
    pub(crate) fn bootstrap_round(&mut self, member: MemberId, peers: &[MemberId], events: &mut Vec<Event>) {
        let response_of = |&peer: &MemberId| {
            let response = self.is_up(peer).then(|| self.raft(peer).bootstrap_response());
            (peer, response.unwrap_or(BootstrapResponse::Unreachable))
        };
        let responses = peers.iter().map(response_of).collect();
        self.step(member, Input::BootstrapResponses(responses), events);
    }

    pub(crate) fn raft(&self, member: MemberId) -> &Raft {
        self.members[&member].raft.as_ref().expect("it is up")
    }

    pub(crate) fn machine(&mut self, member: MemberId) -> &mut Machine {
        self.find_machine(member).expect("there is such a member")
    }

    pub(crate) fn find_machine(&mut self, member: MemberId) -> Option<&mut Machine> {
        self.members.get_mut(&member).map(Arc::make_mut)
    }

    pub(crate) fn is_up(&self, member: MemberId) -> bool {
        self.members.get(&member).is_some_and(|machine| machine.raft.is_some())
    }

    /// Gives a member an input, and executes the outputs.
    pub(crate) fn step(&mut self, member: MemberId, input: Input, events: &mut Vec<Event>) {
        if let Input::Read { token } = input {
            let newest = self.committed.last_key_value().map(|(index, _)| *index).unwrap_or_default();
            self.reads.insert((member, token), newest);
            self.read_count += 1;
        }
        let mut inputs = VecDeque::from([input]);
        let mut is_flushed = false;
        while let Some(input) = inputs.pop_front().or_else(|| (!is_flushed).then_some(Input::Flush)) {
            is_flushed = matches!(input, Input::Flush);
            let now = Timestamp::new(self.now);
            let Some(machine) = self.find_machine(member) else { return };
            let Some(raft) = &mut machine.raft else { return };
            let role = (raft.role(), raft.hard_state().term);
            let applied = raft.applied().index;
            let mut outputs = Vec::new();
            raft.step(now, input, &mut outputs);
            if (raft.role(), raft.hard_state().term) != role {
                events.push(Event::Role(member, raft.role(), raft.hard_state().term));
            }
            for output in outputs {
                self.execute(member, output, &mut inputs, events);
            }
            self.check(member, applied);
        }
    }

    /// Gives `member` a request. If it sends heartbeats to check the voters, all voters respond at once,
    /// as if the
    /// current cuts and crashes had come a moment later. This shortcut is for tests of what follows that check.
    pub(crate) fn request_with_instant_check(
        &mut self,
        member: MemberId,
        token: u64,
        request: Request,
        events: &mut Vec<Event>,
    ) {
        let in_flight = self.wire.len();
        let mut caused = Vec::new();
        self.step(member, Input::LeaderRequest { token, request }, &mut caused);
        if !self.is_up(member) || !self.raft(member).is_checking_voters() {
            return events.extend(caused);
        }

        self.wire.truncate(in_flight);
        for event in caused {
            match event {
                Event::Sent(sent) | Event::Lost(sent) => self.respond_to_heartbeat(&sent, events),
                other => events.push(other),
            }
        }
    }

    /// Confirms the round of a heartbeat, without acknowledging an entry or granting a lease.
    fn respond_to_heartbeat(&mut self, heartbeat: &Envelope, events: &mut Vec<Event>) {
        let Message::Append { round, .. } = heartbeat.message else { return };
        let message = Message::AppendResponse {
            outcome: AppendOutcome::Matched(LogIndex::default()),
            round,
            lease_until: Timestamp::default(),
            space: self.options.uncommitted_bytes,
        };
        let response = Envelope { from: heartbeat.to, to: heartbeat.from, term: heartbeat.term, message };
        self.step(heartbeat.from, Input::Receive(response), events);
    }

    fn execute(
        &mut self,
        member: MemberId,
        output: Output,
        inputs: &mut VecDeque<Input>,
        events: &mut Vec<Event>,
    ) {
        let machine = self.machine(member);
        match output {
            Output::Persist { sequence, write } => {
                events.push(Event::Wrote(member, write.clone()));
                machine.pending.push_back((sequence, write));
                if machine.syncs_at_once {
                    inputs.extend(self.synced(member, sequence, events));
                }
            }
            Output::Send { envelope, .. } if envelope.to == member => {
                inputs.push_back(Input::Receive(envelope))
            }
            Output::Send { envelope, after } => {
                let pending = machine.pending.iter().any(|(sequence, _)| Some(*sequence) <= after);
                match after {
                    Some(after) if pending => machine.held.push((after, envelope)),
                    _ => self.send(envelope, events),
                }
            }
            Output::Apply(entries) => {
                for entry in entries {
                    self.apply(member, entry, events);
                }
            }
            Output::ApplyStored { first, last } => {
                for entry in machine.disk.entries(first, last) {
                    self.apply(member, entry, events);
                }
            }
            Output::Refuse { commands, reason } => {
                events.push(Event::Refused(member, commands.len(), reason))
            }
            Output::ReadReady { token } => {
                let applied = machine.applied;
                let newest = self.reads.remove(&(member, token)).expect("each read is served once");
                assert!(
                    applied >= newest,
                    "m{member} reads at {applied}, but {newest} was applied before the read"
                );
                events.push(Event::Ready(member, token, applied));
            }
            Output::ReadRefused { token, reason } => {
                self.reads.remove(&(member, token));
                events.push(Event::ReadRefused(member, token, reason));
            }
            Output::LeaderResponse { token, result } => events.push(Event::Responded(member, token, result)),
            Output::Load { member: reader, first, last, bytes } => {
                let mut entries = machine.disk.entries(first, last);
                // Unsynced entries are not on this disk yet. In a real log they could be read.
                entries.truncate(1.max((bytes / 100) as usize));
                inputs.push_back(Input::Loaded { member: reader, entries });
            }
            Output::SendChunk { member: to, term, snapshot, offset, bytes } => {
                let stored = machine.disk.snapshot.as_ref().filter(|stored| stored.last == snapshot);
                let Some(stored) = stored.map(Snapshot::encoded).filter(|all| offset <= all.len() as u64)
                else {
                    return inputs.push_back(Input::ChunkFailed { member: to });
                };
                let rest = &stored[offset as usize..];
                let chunk = &rest[..rest.len().min(bytes as usize)];
                let is_last = chunk.len() == rest.len();
                let message = Message::SnapshotChunk { snapshot, offset, bytes: chunk.into(), is_last };
                self.send(Envelope { from: member, to, term, message }, events);
            }
            Output::StoreChunk { snapshot, offset, bytes, is_last } => {
                machine.chunks.truncate(offset as usize);
                machine.chunks.extend_from_slice(&bytes);
                let boot = machine.raft.as_ref().map(Raft::boot).unwrap_or_default();
                inputs.push_back(match Snapshot::decoded(&machine.chunks).filter(|_| is_last) {
                    None if is_last => Input::ChunkStored { snapshot, offset: 0 },
                    None => Input::ChunkStored { snapshot, offset: machine.chunks.len() as u64 },
                    Some(Snapshot { membership, time, applied_proposals, .. }) => {
                        let applied_sequence = applied_proposals.applied(member, boot);
                        Input::SnapshotStored { snapshot, membership, time, applied_sequence }
                    }
                });
            }
            Output::Install { snapshot } => {
                let stored =
                    Snapshot::decoded(&machine.chunks).filter(|stored| stored.last == snapshot).unwrap();
                machine.load(&stored);
                machine.disk.received.push(stored);
                events.push(Event::Installed(member, snapshot));
            }
            Output::Stopped(stop) => events.push(Event::Stopped(member, stop)),
            Output::Fault { member: peer, what } => events.push(Event::Fault(member, peer, what)),
        }
    }

    /// Makes the appends of a member durable up to `sequence`, and sends the messages that waited for them.
    pub(crate) fn synced(
        &mut self,
        member: MemberId,
        sequence: u64,
        events: &mut Vec<Event>,
    ) -> Option<Input> {
        let machine = self.machine(member);
        while machine.pending.front().is_some_and(|(number, _)| *number <= sequence)
            && let Some((_, write)) = machine.pending.pop_front()
        {
            machine.disk.write(&write);
        }
        events.push(Event::Synced(member, sequence));
        let (free, held) =
            std::mem::take(&mut machine.held).into_iter().partition(|(after, _)| *after <= sequence);
        machine.held = held;
        let free: Vec<(u64, Envelope)> = free;
        for (_, envelope) in free {
            self.send(envelope, events);
        }
        Some(Input::Persisted(sequence))
    }

    /// Fsyncs the oldest `count` appends of a member.
    pub(crate) fn sync(&mut self, member: MemberId, count: usize, events: &mut Vec<Event>) {
        if let Some(&(sequence, _)) = self.members[&member].pending.iter().take(count).next_back()
            && let Some(input) = self.synced(member, sequence, events)
        {
            self.step(member, input, events);
        }
    }

    fn send(&mut self, envelope: Envelope, events: &mut Vec<Event>) {
        let is_cut = self.cuts.contains(&(envelope.from, envelope.to));
        if is_cut || !self.is_up(envelope.to) {
            events.push(Event::Lost(envelope));
        } else {
            events.push(Event::Sent(envelope.clone()));
            self.wire.push(envelope);
        }
    }

    /// Delivers the message at this position of `wire`.
    pub(crate) fn deliver(&mut self, position: usize, events: &mut Vec<Event>) {
        let envelope = self.wire.remove(position);
        self.step(envelope.to, Input::Receive(envelope), events);
    }

    /// Delivers all messages, until there are none.
    pub(crate) fn settle(&mut self, events: &mut Vec<Event>) {
        for _ in 0..100_000 {
            if self.wire.is_empty() {
                return;
            }
            self.deliver(0, events);
        }
        panic!("there are always more messages: {:?}", self.wire);
    }

    fn apply(&mut self, member: MemberId, entry: Entry, events: &mut Vec<Event>) {
        let index = entry.id.index;
        let term = self.raft(member).hard_state().term;
        let (agreed, known_in) = self.committed.entry(index).or_insert_with(|| (entry.clone(), term));
        *known_in = term.min(*known_in);
        assert_eq!(*agreed, entry, "{member} has another entry at a committed position");
        let machine = self.machine(member);
        assert_eq!(index, machine.applied.next(), "{member} applies out of order");
        machine.applied = index;
        let result = machine.applied_proposals.admit(entry.proposal_id);
        match &entry.payload {
            Payload::Command(text) if result == DedupResult::Fresh => {
                machine.tree.push((index, Arc::clone(text)))
            }
            Payload::Membership(membership) => machine.applied_proposals.set_membership(membership),
            _ => {}
        }
        if let (DedupResult::Refused, Some(proposal_id)) = (result, entry.proposal_id) {
            let origin = self.members.get(&proposal_id.member).and_then(|machine| machine.raft.as_ref());
            let starts = origin.is_some_and(|raft| raft.boot() == proposal_id.boot && !raft.is_stopped());
            let is_member = self.members[&member].applied_proposals.knows(proposal_id.member);
            assert!(!(starts && is_member), "m{member} skips {proposal_id:?}, whose caller waits");
        }
        events.push(Event::Applied(member, entry, result));
    }

    /// Saves a snapshot of a member, and drops the log that it does not need. Returns the last dropped
    /// position.
    pub(crate) fn snapshot(&mut self, member: MemberId, is_full: bool, events: &mut Vec<Event>) -> LogIndex {
        let machine = self.machine(member);
        let Some(raft) = &machine.raft else { return LogIndex::default() };
        let snapshot = Snapshot {
            last: raft.applied(),
            membership: raft.committed_membership().clone(),
            time: raft.log_time(Timestamp::default()),
            tree: machine.tree.clone(),
            applied_proposals: machine.applied_proposals.clone(),
        };
        let last = snapshot.last;
        machine.disk.received.push(snapshot);
        self.step(member, Input::SnapshotWritten(last), events);
        self.sync(member, usize::MAX, events);
        let upto = self.raft(member).releasable(is_full);
        self.machine(member).disk.release(upto);
        self.step(member, Input::Released(upto), events);
        upto
    }

    /// Returns the number of terms with a leader.
    pub(crate) fn count_leaders(&self) -> usize {
        self.leaders.len()
    }

    /// Hashes the history that the checks use.
    pub(crate) fn hash_history(&self, hasher: &mut impl Hasher) {
        (&self.leaders, &self.committed).hash(hasher);
    }

    /// Checks that logs which share an entry are equal before it.
    pub(crate) fn check_logs(&self) {
        let disks: Vec<&Disk> = self.members.values().map(|machine| &machine.disk).collect();
        for (position, one) in disks.iter().enumerate() {
            for other in &disks[..position] {
                assert!(
                    one.agrees_with(other),
                    "logs that share an entry differ before it: {one:?} {other:?}"
                );
            }
        }
    }

    /// Checks the safety of Raft for this member. `before` is what it had applied before the step.
    fn check(&mut self, member: MemberId, before: LogIndex) {
        let Some(raft) = &self.members[&member].raft else { return };
        if raft.role() != Role::Leader {
            return;
        }
        let term = raft.hard_state().term;
        let leader = *self.leaders.entry(term).or_insert(member);
        assert_eq!(leader, member, "two members lead in term {term}");
        let (membership, applied) = (raft.membership(), raft.applied());
        // The old voters may have committed an entry just before the change began: see the script e29.
        let precedes_change = membership.is_joint() && applied.index < raft.membership_index();
        let voter_sets: &[_] = if precedes_change {
            &[&membership.outgoing]
        } else {
            &[&membership.voters, &membership.outgoing]
        };
        for voters in voter_sets.iter().filter(|voters| !voters.is_empty()) {
            let holders = voters
                .iter()
                .filter(|voter| self.members.get(voter).is_some_and(|machine| machine.has_held(applied)));
            let count = holders.count();
            let is_held = applied.index == before || count * 2 > voters.len();
            assert!(
                is_held,
                "m{member} has committed {applied:?}, which only {count} of {voters:?} had on disk"
            );
        }
        // An old leader may lack entries that a newer one has committed.
        let newer = self.committed.range(raft.last().index.next()..).next();
        assert!(newer.is_none_or(|(_, (_, known))| *known > term), "m{member} leads without {newer:?}");
    }
}
