//! Invariants of the whole cluster, checked after each event.

use std::collections::BTreeMap;
use std::sync::Arc;

use spinney::internals::codec;
use spinney::internals::entry::{Entry, EntryId, Membership, Payload};
use spinney::internals::raft::Role;
use spinney::internals::replica::Replica;
use spinney::internals::wal::{Disk, Recovery, ReplayError, SimulatedDisk, WalError};
use spinney::{LogIndex, MemberId, Term};

use super::machine::{Condition, Kept, Machine};
use super::network::Place;
use super::plan::{Fault, MS};
use super::world::{Event, World};

/// Free bytes below which a disk has no space for another segment.
const FULL_BYTES: u64 = 16 << 10;

/// State of a process at its last event. None of it may go back.
#[derive(Clone, Copy, Debug, Default)]
pub struct Seen {
    /// Term.
    pub term: Term,
    /// Vote in that term.
    pub vote: Option<MemberId>,
    /// Commit index.
    pub committed: LogIndex,
    /// Last applied entry.
    pub applied: EntryId,
    /// Role.
    pub role: Option<Role>,
    /// Last entry of the log.
    pub last: EntryId,
    /// Log position of the newest membership.
    pub membership: LogIndex,
}

/// Content of the log on one disk.
#[derive(Debug, Default)]
pub struct Image {
    /// Last entry that the snapshot covers.
    pub covered: EntryId,
    /// Entries with their checksums.
    pub entries: BTreeMap<LogIndex, (EntryId, u32)>,
    /// Memberships in the log.
    pub memberships: Vec<(LogIndex, Membership)>,
}

impl Image {
    /// Reads `disk` as a new process would.
    ///
    /// # Errors
    ///
    /// If a process would refuse the disk.
    pub fn read(disk: &SimulatedDisk) -> Result<Self, String> {
        Self::read_from(disk, LogIndex::default())
    }

    /// Checks all of `disk`, but leaves out the entries before `first`, which take most of the time to collect.
    fn read_from(disk: &SimulatedDisk, first: LogIndex) -> Result<Self, String> {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let recovery = Recovery::scan(disk).map_err(|error| error.to_string())?;
        let covered = recovery.snapshot_mark().unwrap_or_default();
        let (mut entries, mut memberships) = (BTreeMap::new(), Vec::new());
        let replayed = recovery.replay(recovery.first_index().max(first), |entry: Entry| {
            entries.insert(entry.id.index, (entry.id, crc32fast::hash(&codec::encode(&entry))));
            if let Payload::Membership(membership) = entry.payload {
                memberships.push((entry.id.index, *membership));
            }
            Ok::<(), std::convert::Infallible>(())
        });
        match replayed {
            Ok(()) => Ok(Self { covered, entries, memberships }),
            Err(ReplayError::Log(error)) => Err(error.to_string()),
            Err(ReplayError::Receiver(never)) => match never {},
        }
    }

    /// Returns the last position of the log.
    #[must_use]
    pub fn last(&self) -> LogIndex {
        self.entries.last_key_value().map_or(self.covered.index, |(index, _)| *index)
    }

    /// Whether the log or its snapshot has the entry `id`.
    #[must_use]
    pub fn has(&self, id: EntryId) -> bool {
        self.covered.index >= id.index || self.entries.get(&id.index).is_some_and(|(found, _)| *found == id)
    }
}

impl World {
    /// Checks everything that the last event can have broken at `place`.
    ///
    /// # Panics
    ///
    /// If an invariant is violated.
    pub(super) fn check(&mut self, place: Place) {
        let machine = &self.machines[place.0];
        let Some(replica) = &machine.replica else { return };
        let (raft, member) = (replica.raft(), machine.member());
        let before = machine.seen;
        let now = Seen {
            term: raft.hard_state().term,
            vote: raft.hard_state().vote,
            committed: raft.committed(),
            applied: replica.applied(),
            role: Some(raft.role()),
            last: raft.last(),
            membership: raft.membership_index(),
        };
        if now.last.index < before.last.index
            || now.last.term > before.last.term && now.last.index == before.last.index
        {
            self.coverage.reach("an uncommitted tail was truncated");
        }
        if now.membership < before.membership && now.last.index < before.membership {
            self.coverage.reach("an uncommitted membership was truncated");
        }
        self.require(now.term >= before.term, || {
            format!("{member}: the term went back, {before:?} to {now:?}")
        });
        let has_changed = now.term == before.term && before.vote.is_some() && now.vote != before.vote;
        self.require(!has_changed, || {
            format!("{member}: the vote changed within a term, {before:?} to {now:?}")
        });
        self.require(now.committed >= before.committed, || {
            format!("{member}: the commit index went back, {before:?} to {now:?}")
        });
        self.require(now.applied.index >= before.applied.index, || {
            format!("{member}: the applied index went back, {before:?} to {now:?}")
        });
        self.update_condition(place);
        let machine = &mut self.machines[place.0];
        machine.seen = now;
        machine.highest = machine.highest.max(now.last.index);
        if now.applied != before.applied {
            self.check_tree(place);
        }
        if now.role == Some(Role::Leader) {
            if before.role != Some(Role::Leader) || before.term != now.term {
                self.note_membership(place);
                self.elected(place, now.term);
                self.hit_leader(place);
            } else if now.membership > before.membership {
                self.hit_leader(place);
            }
            if now.committed > before.committed
                && !self.plan.defers_syncs
                && self.checks.one_in(self.check_every)
            {
                self.check_quorum(place, now.committed);
            }
            if now.membership > before.membership {
                self.note_membership(place);
            }
        } else if before.role == Some(Role::Leader) {
            self.coverage.reach("a leader stepped down");
        }
        let campaigned = matches!(before.role, Some(Role::Candidate | Role::PreCandidate));
        if campaigned && now.role == Some(Role::Follower) {
            self.coverage.reach("a member lost an election");
        }
    }

    /// Notes the membership by which the leader at `place` must count in its next step.
    fn note_membership(&mut self, place: Place) {
        let machine = &mut self.machines[place.0];
        if let Some(replica) = &machine.replica {
            machine.leads_with = replica.raft().membership().clone();
        }
    }

    /// Checks that a new process has all the state that the last one had made durable.
    pub(super) fn check_kept(&mut self, place: Place) {
        let machine = &self.machines[place.0];
        let Some(replica) = &machine.replica else { return };
        if machine.condition != Condition::Sound {
            return;
        }
        let raft = replica.raft();
        let now = Kept { hard_state: raft.hard_state(), committed: raft.committed() };
        self.require(machine.kept.is_kept_by(&now), || {
            format!("{} had {:?} on its disk, but starts with {now:?}", machine.member(), machine.kept)
        });
        if machine.capacity.is_some_and(|bytes| machine.disk.bytes() + FULL_BYTES > bytes) {
            self.coverage.reach("a process was started on a full disk");
        }
    }

    /// Checks that a fault explains why the log at `place` has failed.
    pub(super) fn check_failure(&self, place: Place, error: &WalError) {
        let machine = &self.machines[place.0];
        let Some(raft) = machine.replica.as_ref().map(Replica::raft) else { return };
        let is_explained = match error {
            _ if machine.condition == Condition::Damaged => true,
            // Elections can use up the last room of a full log. But commands must be refused before they are appended.
            WalError::NoSpace { .. } => {
                let stored = Image::read(&machine.disk).map(|image| image.last()).unwrap_or_default();
                let unstored = (stored.get() + 1..=raft.last().index.get()).map(LogIndex::new);
                let mut unstored = unstored.filter_map(|index| raft.entry_in_memory(index));
                !unstored.any(|entry| matches!(entry.payload, Payload::Command(_)))
            }
            _ => machine.has_bad_sync && !error.is_damage(),
        };
        self.require(is_explained, || {
            format!("no fault explains why {} has failed: {error}", machine.member())
        });
    }

    /// Compares the tree of a member with the reference tree at the same entry.
    fn check_tree(&mut self, place: Place) {
        let wholly = self.is_healed || self.checks.one_in(self.check_every);
        let Some(replica) = &self.machines[place.0].replica else { return };
        let applied = replica.applied().index;
        let compared = {
            let tree = replica.state().tree();
            let compared =
                self.reference_log.compare(applied, tree.index().get(), wholly.then(|| tree.root()));
            let edits = wholly.then(|| replica.state().edits());
            compared.and_then(|()| {
                edits.map_or(Ok(()), |log| self.reference_log.compare_edits(tree.index(), &log))
            })
        };
        let member = self.machines[place.0].member();
        self.require_ok(compared.map_err(|what| format!("{member}: {what}")));
    }

    /// Checks a new leader: it is the only one of its term, and has all entries that were committed in
    /// earlier terms.
    fn elected(&mut self, place: Place, term: Term) {
        let member = self.machines[place.0].member();
        let first = *self.leaders.entry(term).or_insert(member);
        self.require(first == member, || format!("{first} and {member} both lead in term {term}"));
        self.coverage.reach("a leader was elected");
        self.note_transfer(member, term);
        self.report.elections += 1;
        if self.plan.has(Fault::Membership) && !self.is_healed && self.faults.one_in(2) {
            let soon = self.faults.exponential(5 * MS);
            self.after(soon, Event::AskLeader(place));
        }
        let down = self.machines.iter().any(|machine| machine.replica.is_none());
        if down {
            self.coverage.reach("a member was down when leadership changed");
        }
        if self.machines[place.0]
            .replica
            .as_ref()
            .is_some_and(|replica| replica.raft().membership().is_joint())
        {
            self.coverage.reach("a membership was joint during an election");
        }
        let image = Image::read(&self.machines[place.0].disk);
        let image = match image {
            Ok(image) => image,
            // The process has everything in memory, and has not noticed the damage.
            Err(_) if self.machines[place.0].condition == Condition::Damaged => return,
            Err(error) => {
                return self.require(false, || format!("{member} leads with a damaged log: {error}"));
            }
        };
        for index in image.covered.index.get() + 1..=self.reference_log.last().get() {
            let Some(slot) = self.reference_log.slot(LogIndex::new(index)) else { continue };
            // A later leader may have committed entries before this election was decided.
            self.require(slot.known_in >= term || image.has(slot.id), || {
                format!("{member} leads in term {term} without {:?}, committed in {}", slot.id, slot.known_in)
            });
        }
    }

    /// Checks that an entry which a leader has committed would survive a loss of power on a majority of
    /// disks.
    ///
    /// The voters are those from before the step, because the leader may have appended a membership after the
    /// commit. Its new voters decide nothing without the old ones until a majority of them has that membership,
    /// and so all entries before it.
    fn check_quorum(&mut self, place: Place, committed: LogIndex) {
        let Some(replica) = &self.machines[place.0].replica else { return };
        let membership = &self.machines[place.0].leads_with;
        let Ok(own) = Image::read_from(&self.machines[place.0].disk, committed) else { return };
        let Some(&(id, _)) = own.entries.get(&committed) else { return };
        let has = |member: &&MemberId| {
            self.machines.iter().filter(|machine| machine.member() == **member).any(|machine| {
                // Lost disks count, because they had the entry when it was committed.
                is_out(machine)
                    || Image::read_from(&machine.disk.durable(), committed).is_ok_and(|image| image.has(id))
            })
        };
        let majority = |members: &std::collections::BTreeSet<MemberId>| {
            members.is_empty() || members.iter().filter(has).nth(members.len() / 2).is_some()
        };
        let held = majority(&membership.voters) && majority(&membership.outgoing);
        let term = replica.raft().hard_state().term;
        self.require(id.term == term, || format!("{id:?} was committed by counting in term {term}"));
        self.require(held, || {
            format!("{id:?} was committed, but is not on a majority of the disks of {}", show(membership))
        });
        self.report.quorums_checked += 1;
    }

    /// Checks that two logs are equal up to the last entry that they share.
    pub(super) fn check_matching(&mut self) {
        let images: Vec<(MemberId, Image)> = self
            .machines
            .iter()
            .filter(|machine| machine.condition == Condition::Sound)
            .filter_map(|machine| Some((machine.member(), Image::read(&machine.disk).ok()?)))
            .collect();
        for (at, (one, first)) in images.iter().enumerate() {
            for (other, second) in &images[at + 1..] {
                let mut common = first.entries.iter().rev().filter_map(|(index, mine)| {
                    second.entries.get(index).map(|theirs| (index, mine, theirs))
                });
                // Compared from the end: before the first equal id, all entries must be equal.
                let mut agreed = false;
                let differ = common.find(|(_, mine, theirs)| {
                    agreed |= mine.0 == theirs.0;
                    agreed && mine != theirs
                });
                self.require(differ.is_none(), || {
                    format!("the logs of {one} and {other} differ: {differ:?}")
                });
            }
        }
    }
}

fn is_out(machine: &Machine) -> bool {
    machine.condition != Condition::Sound
}

/// Formats a membership.
#[must_use]
pub fn show(membership: &Membership) -> String {
    format!(
        "voters {:?}, outgoing {:?}, learners {:?}",
        membership.voters, membership.outgoing, membership.learners
    )
}
