//! Faults that last: the cluster must serve, and its members must tell the truth about their health, although nothing
//! heals.
//!
//! | fault | promise |
//! | --- | --- |
//! | a minority keeps its cut links and its full or stalled disks; all disks are slow | the majority takes writes |
//! | the disks of a majority are nearly full | a large write blocks neither deletes nor small writes |
//! | the disks of a majority stall | no member claims to be healthy |

use std::collections::BTreeMap;

use spinney::internals::replica::Replica;

use super::network::Place;
use super::plan::{Fault, MS, SECOND, Time};
use super::workload::{Request, register};
use super::world::World;

/// The default timeout of a request.
const REQUEST_TIMEOUT: Time = 5 * SECOND;

/// The longest sync with which a majority must take writes.
const SYNC_MAX: Time = 1_500 * MS;

/// Times within which `docs/reference/guarantees.md` promises a write, with quick disks and with the slowest.
const GAP_MAX: Time = 10 * SECOND;
const SLOW_GAP_MAX: Time = 30 * SECOND;

/// A sync that takes this long ends only when the phase does.
const FOR_EVER: Time = 3_600 * SECOND;

/// The client of one member. It makes one write at a time.
#[derive(Clone, Copy, Default)]
struct Writer {
    /// Token and start of the write in progress.
    call: Option<(u64, Time)>,
    last_success: Time,
    last_failure: Time,
}

type Writers = BTreeMap<Place, Writer>;

impl World {
    /// Runs the phase that the plan has, on a cluster that has recovered. Returns whether there was one.
    pub(super) fn run_lasting_faults(&mut self) -> bool {
        let Some((leader, membership)) = self.settled() else { return false };
        let mut voters: Vec<Place> = membership.voters.iter().map(|member| self.places[member]).collect();
        if !voters.iter().all(|place| self.is_reliable(*place)) {
            return false;
        }

        // The leader is often among the others.
        let spares_leader = self.faults.one_in(2);
        voters.sort_by_cached_key(|place| (spares_leader && *place == leader, self.faults.next()));
        let majority = voters[..voters.len() / 2 + 1].to_vec();
        let members: Vec<Place> = membership.members().map(|member| self.places[&member]).collect();

        // Some plans send each entry alone, which no user can ask for. With one sync for each, the writers' entries
        // would arrive faster than slow disks can store them.
        let is_slow = self.plan.has(Fault::SlowDisks) && self.options.raft.message_bytes > 1;
        match self.faults.below(6) {
            _ if self.plan.is_young => self.check_deletes(&majority, &members),
            0 | 1 if self.plan.has(Fault::SickMinority) => self.check_majority_serves(&majority, &members, 0),
            2 if is_slow => {
                let sync = *self.faults.pick(&[350 * MS, 700 * MS, SYNC_MAX]);
                self.check_majority_serves(&majority, &members, sync);
            }
            3 if self.plan.has(Fault::SickMajority) && self.faults.one_in(4) => {
                self.check_stall(&majority, &members)
            }
            3 if self.plan.has(Fault::SickMajority) => self.check_deletes(&majority, &members),
            _ => return false,
        }
        self.end_lasting_faults();
        true
    }

    /// Checks that `majority` takes writes while each of its syncs takes up to `sync`, whatever the other `members` do.
    fn check_majority_serves(&mut self, majority: &[Place], members: &[Place], sync: Time) {
        let mut writers: Writers = members.iter().map(|place| (*place, Writer::default())).collect();
        let mut sick: Vec<Place> =
            members.iter().copied().filter(|place| !majority.contains(place)).collect();
        if !self.plan.has(Fault::SickMinority) {
            sick.clear();
        }

        // Full disks matter only when the log has used up its room, and slow disks would take long for that.
        let mut story = format!("the majority is {majority:?}, with syncs of {} ms", sync / MS);
        for &place in &sick {
            if self.faults.one_in(2) {
                self.fill(place, 0);
                story += &format!("; the disk of {place:?} is full");
            }
        }
        let large = self.options.wal.segment_bytes as usize / 16;
        let began = self.now + self.faults.below(3 * SECOND);
        while self.now < began {
            self.write_at_each(&mut writers, large);
        }

        for &place in members {
            // The disks of some clusters differ in their speed.
            self.machines[place.0].sync_time = if self.faults.one_in(5) { 0 } else { sync };
        }
        for _ in 0..self.faults.between(1, 2) {
            for &place in &sick {
                story += &self.make_sick(place, members);
            }
            let value_bytes = if sync == 0 { large } else { 0 };
            self.write_until_steady(majority, &mut writers, value_bytes, sync, &story);
        }
        self.coverage.reach(if sync == 0 {
            "a majority served beside sick members"
        } else {
            "slow disks took writes"
        });
    }

    /// Gives the member at `place` some lasting faults. Returns their description.
    fn make_sick(&mut self, place: Place, members: &[Place]) -> String {
        let mut story = String::new();
        match self.faults.below(6) {
            0 | 1 => {
                // A disk of 3 s does not stall, but the tiny windows of some plans would overload it.
                let shortest = if self.plan.has(Fault::Degenerate) { 4 * SECOND } else { 3 * SECOND };
                let sync = *self.faults.pick(&[shortest, 10 * SECOND, FOR_EVER]);
                self.machines[place.0].sync_time = sync;
                story += &format!("; a sync of {place:?} takes {} s", sync / SECOND);
            }
            2 if self.machines[place.0].replica.is_some() => {
                self.machines[place.0].is_switched_off = true;
                let loses_power = self.faults.one_in(2);
                self.die(place, loses_power);
                story += &format!("; {place:?} is down");
            }
            _ => {}
        }

        for &other in members.iter().filter(|other| **other != place) {
            let cuts = match self.faults.below(8) {
                0 | 1 => vec![(place, other), (other, place)],
                2 => vec![(place, other)],
                3 => vec![(other, place)],
                _ => Vec::new(),
            };
            for (from, to) in cuts {
                self.network.cut(from, to);
                story += &format!("; {from:?} cannot send to {to:?}");
            }
        }
        story
    }

    /// Writes until one leader has served `majority` for longer than it takes to notice a stuck one. Then checks the
    /// health of all members.
    fn write_until_steady(
        &mut self,
        majority: &[Place],
        writers: &mut Writers,
        bytes: usize,
        sync: Time,
        story: &str,
    ) {
        let gap_max = if sync == 0 { GAP_MAX } else { SLOW_GAP_MAX } + self.extra_for_options();
        let window = self.commit_timeout() + 2 * SECOND + 4 * sync;
        let began = self.now;
        let mut elections = self.report.elections;
        // The first success since the last election. A write that began before this phase does not count.
        let mut steady_since = None;
        loop {
            self.write_at_each(writers, bytes);
            let last_success =
                majority.iter().map(|place| writers[place].last_success).fold(began, Time::max);
            let gap = self.now - last_success;
            self.require(gap <= gap_max, || {
                format!(
                    "a healthy majority took no write for {} s: {story}: {}",
                    gap / SECOND,
                    self.describe_members()
                )
            });
            self.require(self.now - began <= 3 * gap_max, || {
                format!("a healthy majority keeps losing its leader: {story}: {}", self.describe_members())
            });

            if elections != self.report.elections || gap > window {
                elections = self.report.elections;
                steady_since = None;
            } else if gap == 0 && self.now - *steady_since.get_or_insert(self.now) > window {
                break;
            }
        }

        let since = self.now - window;
        for (&place, writer) in writers.iter() {
            if writer.last_failure < since && writer.last_success > since && majority.contains(&place) {
                let complaint = self.complaint_of(place);
                self.require(complaint.is_none(), || {
                    format!("{place:?} takes writes, but says {complaint:?}: {story}")
                });
            }
        }
        let failing =
            writers.iter().filter(|(_, writer)| writer.last_success < since).map(|(place, _)| *place);
        for place in failing.collect::<Vec<_>>() {
            // The member may have recovered since its last write.
            let lies = self.is_healthy(place) && !self.write_once(place, bytes);
            self.require(!lies, || {
                format!("{place:?} is healthy, but takes no write: {story}: {}", self.describe_members())
            });
        }
    }

    /// Checks that large writes block neither deletes nor small writes, when the disks of `majority` are nearly full.
    fn check_deletes(&mut self, majority: &[Place], members: &[Place]) {
        // Let the logs prepare their next segments.
        self.run_until(self.now.max(self.slow_jobs_until) + 2 * SECOND);
        let segment_bytes = u64::from(self.options.wal.segment_bytes);
        for &place in members {
            if majority.contains(&place) || self.faults.one_in(2) {
                let free_bytes = self.faults.below(segment_bytes / 2);
                self.fill(place, free_bytes);
            }
        }

        // Larger writes could use up the room for deletes, which is at least half a segment.
        let large = super::options::value_bytes_max(&self.options) / 3;
        let kills_leader_at = self.faults.below(4);
        for nth in 0..self.faults.between(1, 6) {
            if nth == kills_leader_at {
                self.kill_leader_during_writes(members, large);
            }
            let place = *self.faults.pick(members);
            self.write_once(place, large);
        }

        let place = *self.faults.pick(majority);
        let began = self.now;
        let mut deleter = place;
        while !self.call_once(deleter, super::workload::delete_filler()) {
            if self.has_minority_kept_entries() {
                return;
            }
            // A follower that could not store a large write cannot answer its callers either.
            let leader = self.machines[place.0].replica.as_ref().and_then(|it| it.raft().leader());
            deleter = leader.map_or(place, |leader| self.places[&leader]);
            self.require(self.now - began < GAP_MAX + self.extra_for_options(), || {
                format!("full disks take no delete: {}", self.describe_members())
            });
        }
        self.coverage.reach("full disks took a delete");

        self.run_until(self.now + 3 * SECOND);
        let Some((leader, _)) = self.settled().filter(|(leader, _)| *leader != place) else { return };
        let is_unfair =
            self.write_once(leader, 0) && !self.write_once(place, 0) && self.write_once(leader, 0);
        let has_space =
            self.machines[place.0].replica.as_ref().is_some_and(|it| it.why_refused() == it.why_read_only());
        self.require(!(is_unfair && has_space), || {
            format!("the leader takes small writes, but {place:?} does not: {}", self.describe_members())
        });
    }

    /// Whether the leader cannot commit entries that some follower has stored. It cannot truncate those, so they block
    /// deletes until there is space. `docs/reference/guarantees.md` names this exception.
    fn has_minority_kept_entries(&self) -> bool {
        let Some((leader, membership)) = self.settled() else { return false };
        let Some(raft) = self.machines[leader.0].replica.as_ref().map(Replica::raft) else { return false };
        let is_ahead =
            |member| self.places[&member] != leader && raft.matched(member) > Some(raft.committed());
        raft.is_commit_overdue() && membership.members().any(is_ahead)
    }

    /// Lets writes of `bytes` bytes wait at each member while it may win an election.
    fn kill_leader_during_writes(&mut self, members: &[Place], bytes: usize) {
        let Some((leader, _)) = self.settled() else { return };
        self.machines[leader.0].is_switched_off = true;
        self.die(leader, false);
        for &place in members {
            for _ in 0..10 {
                if self.machines[place.0].is_up() {
                    let request = self.next_filler(bytes);
                    self.call_within(None, place, request, 2 * REQUEST_TIMEOUT);
                }
            }
        }
        self.run_until(self.now + 2 * REQUEST_TIMEOUT);
        self.machines[leader.0].is_switched_off = false;
        self.start(leader);
    }

    /// Checks that all members name the cause while the disks of `majority` stall, and none does afterwards.
    fn check_stall(&mut self, majority: &[Place], members: &[Place]) {
        if self.options.defers_syncs {
            return;
        }
        for place in majority {
            self.machines[place.0].sync_time = FOR_EVER;
        }
        let place = *self.faults.pick(members);
        let began = self.now;
        while self.now < began + self.commit_timeout() + SECOND {
            self.write_once(place, 0);
        }
        for &place in members {
            let complaint = self.complaint_of(place);
            self.require(complaint.as_ref().is_some_and(|why| why.contains("stalls")), || {
                format!(
                    "the disks of {majority:?} stall, but {place:?} says {complaint:?}: {}",
                    self.describe_members()
                )
            });
        }

        self.end_lasting_faults();
        self.run_until(self.now + self.commit_timeout() + SECOND / 2 + self.extra_for_options());
        for &place in members {
            let is_healthy = self.is_healthy(place);
            self.require(is_healthy, || {
                format!("the disks work again, but {place:?} says {:?}", self.complaint_of(place))
            });
        }
        self.coverage.reach("stalled disks were reported");
    }

    /// Ends the faults of this phase.
    fn end_lasting_faults(&mut self) {
        self.network.join();
        for at in 0..self.machines.len() {
            let machine = &mut self.machines[at];
            machine.set_capacity(None);
            machine.sync_time = 0;
            machine.is_switched_off = false;
            self.start(Place(at));
        }
        self.finish_disk_work_now();
    }

    fn fill(&mut self, place: Place, free_bytes: u64) {
        let machine = &mut self.machines[place.0];
        machine.set_capacity(Some(machine.disk.bytes() + free_bytes));
    }

    /// Starts a write for each writer that has none in progress, lets some time pass, and notes the results.
    fn write_at_each(&mut self, writers: &mut Writers, value_bytes: usize) {
        for (&place, writer) in writers.iter_mut() {
            if writer.call.is_none() && self.machines[place.0].is_up() {
                let request = self.next_filler(value_bytes);
                writer.call = Some((self.call_within(None, place, request, REQUEST_TIMEOUT), self.now));
            }
        }
        self.run_until(self.now + 200 * MS);

        for writer in writers.values_mut() {
            let Some((token, began)) = writer.call else { continue };
            if self.is_done(token) {
                writer.last_success = self.now;
                writer.call = None;
            } else if !self.is_waiting(token) || self.now - began >= REQUEST_TIMEOUT {
                writer.last_failure = self.now;
                writer.call = None;
            }
        }
    }

    /// Makes one write, and returns whether it has succeeded.
    fn write_once(&mut self, place: Place, value_bytes: usize) -> bool {
        let request = self.next_filler(value_bytes);
        self.call_once(place, request)
    }

    fn call_once(&mut self, place: Place, request: Request) -> bool {
        if !self.machines[place.0].is_up() {
            self.run_until(self.now + 100 * MS);
            return false;
        }
        let token = self.call_within(None, place, request, REQUEST_TIMEOUT);
        let deadline = self.now + REQUEST_TIMEOUT;
        self.run_until(self.now + 100 * MS);
        while self.is_waiting(token) && self.now < deadline {
            self.run_until(self.now + 100 * MS);
        }
        self.is_done(token)
    }

    /// Whether the member has no complaint, and answers a linearizable read. `/health` asks the same.
    fn is_healthy(&mut self, place: Place) -> bool {
        let read = Request::Read { key: register(0), register: None };
        self.complaint_of(place).is_none() && self.call_once(place, read)
    }

    fn complaint_of(&self, place: Place) -> Option<String> {
        let complaint = |replica: &Replica| replica.why_read_only().or_else(|| replica.why_stalled());
        self.machines[place.0].replica.as_ref().and_then(complaint)
    }

    /// Returns the longest time that any member needs to notice a stuck leader.
    fn commit_timeout(&self) -> Time {
        let ticks =
            self.machines.iter().map(|machine| u64::from(machine.options.raft.commit_ticks) * machine.tick());
        ticks.max().unwrap_or(0)
    }

    /// The promised times hold for the default options. Returns how much longer this plan may take.
    fn extra_for_options(&self) -> Time {
        let ticks = self.machines.iter().map(|machine| machine.options.raft.election_ticks_max).max();
        let for_elections = u64::from(ticks.unwrap_or(0).saturating_sub(60)) * 10 * 10 * MS;
        // A member of the majority may first need a snapshot.
        for_elections + if self.has_tiny_chunks() { 30 * SECOND } else { 0 }
    }

    pub(super) fn has_tiny_chunks(&self) -> bool {
        self.options.raft.chunk_bytes < u64::from(self.options.wal.segment_bytes) / 100
    }
}
