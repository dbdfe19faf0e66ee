//! Steps of a process: its inputs, and the execution of its outputs.

use spinney::internals::raft::{Envelope, Message};
use spinney::internals::replica::wire::{self, Extras, SpaceReport};
use spinney::internals::replica::{BackgroundJob, CallerAnswer, Input, Output, SyncJob};

use super::network::{Frame, Place};
use super::plan::{Fault, MS, SECOND, Time};
use super::rare_events::InputKind;
use super::world::{Event, World};

impl World {
    pub(super) fn arrive(&mut self, frame: Frame) {
        let place = frame.to;
        if self.machines[place.0].replica.is_none() {
            return;
        }
        let Some(Event::Arrive(frame)) = self.unless_paused(place, Event::Arrive(frame)) else { return };
        let machine = &mut self.machines[place.0];
        if frame.connection <= machine.last_old_connection {
            return;
        }
        let newest = machine.newest.entry(frame.from).or_default();
        if (frame.process, frame.connection) < *newest {
            return self.coverage.reach("a frame of an older connection was dropped");
        }
        *newest = (frame.process, frame.connection);
        self.note(u64::from(crc32fast::hash(&frame.bytes)));
        let Some((envelope, extras)) = open_frame(&frame.bytes) else {
            // A damaged frame breaks its connection, so the other frames on it are lost.
            let newer = (frame.process, frame.connection + 1);
            self.machines[place.0].newest.insert(frame.from, newer);
            self.coverage.reach("a damaged frame was refused");
            return self.break_link(frame.from, place);
        };
        let (leader, term) = (frame.from, envelope.term);
        let is_from_leader = is_leader_message(&envelope);
        self.has_granted_lease = false;
        let machine = &mut self.machines[place.0];
        let reading = machine.clock_reading(self.now);
        let (log_time, space) = extras.map_or((None, None), |extras| (extras.log_time, extras.space));
        if let (Some(replica), Some(time)) = (&mut machine.replica, log_time) {
            replica.learn_log_time(reading, time);
        }
        let is_news = |report: &SpaceReport| {
            let replica = self.machines[place.0].replica.as_ref();
            replica.is_some_and(|replica| replica.is_new_report(envelope.from, report))
        };
        if let Some(report) = space.filter(is_news) {
            self.step(place, Input::Space { member: envelope.from, report });
        }
        self.step(place, Input::Receive(envelope));
        if is_from_leader {
            self.note_leader_message(place, leader, term);
        }
    }

    pub(super) fn end_sync(&mut self, place: Place, process: u64, job: SyncJob, began: u64) {
        if !self.is_running(place, process) {
            return;
        }
        let paused = self.unless_paused(place, Event::Sync { place, process, job, began });
        let Some(Event::Sync { job, .. }) = paused else { return };
        let mut messages = Vec::new();
        let result =
            self.machines[place.0].disk.end_sync(began, || job.run(|envelope| messages.push(envelope)));
        for envelope in messages {
            // The sync thread sends messages without log time.
            self.send(place, process, &envelope, None);
        }
        self.machines[place.0].sync_since = None;
        self.report.syncs += 1;
        self.step(place, Input::Synced(result));
    }

    pub(super) fn end_job(&mut self, place: Place, process: u64, job: BackgroundJob) {
        if !self.is_running(place, process) {
            return;
        }
        let Some(Event::Job { job, .. }) = self.unless_paused(place, Event::Job { place, process, job })
        else {
            return;
        };
        if job.name() == "save a snapshot" {
            self.coverage.reach("a snapshot was saved");
            self.report.snapshots_saved += 1;
        }
        let done = job.run();
        self.step(place, Input::Done(done));
    }

    /// Gives a process an input, and executes the outputs.
    pub(super) fn step(&mut self, place: Place, input: Input) {
        let now = self.now;
        let machine = &mut self.machines[place.0];
        let reading = machine.clock_reading(now);
        let Some(replica) = &mut machine.replica else { return };
        let kind = InputKind::of(&input);
        let more_waits = is_answer(&input) && now.is_multiple_of(2);
        let mut outputs = Vec::new();
        let membership_before = self.fresh_answers.begin_step(replica.raft());
        replica.step(reading, input, &mut outputs);
        let change_of_voters = self.fresh_answers.check_step(replica.raft(), membership_before);
        if !more_waits {
            replica.flush(reading, &mut outputs);
        }
        // Checked before the process can die, because its entries and messages may pass its log time on.
        self.check_log_time(place);
        if self.machines[place.0].disk.has_stopped() {
            // The process has died during the step, so its outputs are lost.
            return self.die(place, false);
        }
        self.require_ok(change_of_voters);
        self.note_rare_events(place, kind, &outputs);
        self.lose_power_after_sending(place, &outputs);
        if self.plan.defers_syncs {
            // A write may follow a read within one step. The reader sees it, so the reference log must have it first.
            outputs.sort_by_key(|output| {
                matches!(output, Output::Answer { answer: CallerAnswer::Readable, .. })
            });
        }
        for output in outputs {
            if let Some(left) = &mut self.machines[place.0].dies_after {
                if *left == 0 {
                    let power = self.faults.one_in(2) && self.plan.has(Fault::PowerLoss);
                    return self.die(place, power);
                }
                *left -= 1;
            }
            self.carry_out(place, kind, output);
            if self.machines[place.0].replica.is_none() {
                return;
            }
        }
        self.check(place);
        self.give_up_old_copies(place);
    }

    /// Sometimes ends a process right after it has sent messages during a sync, because then the most can be
    /// lost. This happens most often after a vote.
    fn lose_power_after_sending(&mut self, place: Place, outputs: &[Output]) {
        if !self.plan.has(Fault::PowerLoss) || self.is_healed || self.machines[place.0].sync_since.is_none() {
            return;
        }
        let sent = || {
            outputs
                .iter()
                .filter_map(|output| if let Output::Send(sent) = output { Some(sent) } else { None })
        };
        let vote = sent().find(|sent| matches!(sent.message, Message::VoteAnswer { granted: true, .. }));
        let vote = vote.filter(|_| self.plan.has(Fault::Upheaval));
        let odds = if vote.is_some() { 2 } else { self.power_loss_odds };
        if sent().next().is_none() || !self.faults.one_in(odds) {
            return;
        }
        let count = outputs.len() as u64;
        self.machines[place.0].dies_after =
            Some(if vote.is_some() { count } else { self.faults.below(count + 2) });
        if let Some(candidate) = vote.and_then(|vote| self.places.get(&vote.to)) {
            self.isolate_candidate(*candidate);
        }
    }

    pub(super) fn carry_out(&mut self, place: Place, kind: InputKind, output: Output) {
        let process = self.machines[place.0].process;
        match output {
            Output::Send(envelope) => {
                self.check_answer(place, &envelope.message);
                let is_request = matches!(envelope.message, Message::SnapshotRequest { offset: 1.., .. });
                if is_request && matches!(kind, InputKind::Offer(_)) {
                    self.coverage.reach("a snapshot transfer continued from its offset");
                }
                let machine = &self.machines[place.0];
                let reading = machine.clock_reading(self.now);
                let extras = machine.replica.as_ref().map(|replica| {
                    let space = Some(replica.space_report().clone());
                    Extras::new(reading, replica.known_log_time(reading), space)
                });
                self.send(place, process, &envelope, extras);
            }
            Output::Sync(job) => {
                let began = self.machines[place.0].disk.writes();
                self.machines[place.0].sync_since = Some(self.machines[place.0].ticks);
                let is_slow = !self.is_healed
                    && self.plan.has(Fault::SlowSync)
                    && self.disks.chance(self.plan.slow_sync);
                let usual = if self.is_healed { self.plan.sync.min(2 * MS) } else { self.plan.sync };
                let takes = if is_slow { 2 * SECOND } else { usual };
                let delay = 10 + self.disks.exponential(takes);
                // Sometimes there are two files to sync.
                let files = if self.disks.one_in(16) { 2 } else { 1 };
                let delay = delay.max(files * self.slow_sync_of(place));
                self.after(delay, Event::Sync { place, process, job, began });
            }
            Output::Run(job) => {
                let takes = if self.is_healed { self.plan.job.min(20 * MS) } else { self.plan.job };
                // A job syncs up to three times: a file twice, and the directory.
                let delay = 10 + self.disks.exponential(takes) + 3 * self.slow_sync_of(place);
                if !self.is_healed {
                    self.slow_jobs_until = self.slow_jobs_until.max(self.now + delay);
                }
                self.after(delay, Event::Job { place, process, job });
            }
            Output::Answer { token, answer } => self.answered(place, token, answer),
            Output::Applied(entries) => {
                let replica = self.machines[place.0].replica.as_ref();
                let term = replica.map(|replica| replica.raft().hard_state().term).unwrap_or_default();
                for entry in &entries {
                    self.check_entry_time(entry);
                    let noted = self.reference_log.applied(entry, term);
                    let member = self.machines[place.0].member();
                    self.require_ok(noted.map_err(|what| format!("{member}: {what}")));
                }
                self.applied(&entries);
            }
            Output::Installed(_) => {
                self.report.snapshots_installed += 1;
                self.coverage.reach("a snapshot was installed");
            }
            Output::SnapshotWritten(_) => {}
            Output::Stopped(stop) => self.stopped(place, stop),
            Output::Failed(error) => {
                self.check_failure(place, &error);
                if error.is_damage() {
                    self.coverage.reach("a running process found damage");
                }
                self.coverage.reach("a disk failed and its member was restarted");
                let delay = self.disks.below(MS);
                self.after(delay, Event::Die { place, process, power: false });
            }
            Output::Fault { member, what } => {
                let by = self.machines[place.0].member();
                self.require(false, || format!("{by} reports an impossible message of {member}: {what}"));
            }
        }
    }

    /// Returns the duration of a sync on a disk that is slow for good, and otherwise 0.
    fn slow_sync_of(&mut self, place: Place) -> Time {
        let longest = self.machines[place.0].sync_time;
        if longest == 0 || self.disks.one_in(2) {
            longest
        } else {
            self.disks.between(longest * 3 / 4, longest)
        }
    }

    pub(super) fn send(&mut self, from: Place, process: u64, envelope: &Envelope, extras: Option<Extras>) {
        let Some(&to) = self.places.get(&envelope.to) else { return };
        self.report.messages += 1;
        // A removed replica calls its former peers for ever if all of them have ended. A whole member finds their successors.
        if self.machines[to.0].is_up() {
            self.message_counts.note(&envelope.message);
        }
        self.fresh_answers.note_sent(envelope);
        self.check_statement(from, envelope);
        for (time, frame) in self.network.send(self.now, from, to, process, frame_of(envelope, extras)) {
            let delay = time - self.now;
            self.after(delay, Event::Arrive(frame));
        }
    }
}

/// Encodes a message with a checksum.
fn frame_of(envelope: &Envelope, extras: Option<Extras>) -> Vec<u8> {
    let mut bytes = wire::encode(envelope, extras);
    let crc = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes
}

/// Decodes a frame. Returns `None` if it is damaged.
pub(super) fn open_frame(bytes: &[u8]) -> Option<(Envelope, Option<Extras>)> {
    let (content, crc) = bytes.split_last_chunk::<4>()?;
    (crc32fast::hash(content) == u32::from_le_bytes(*crc)).then(|| wire::decode(content).ok()).flatten()
}

/// Whether more inputs may follow at once, so that the flush is delayed. Ticks flush in any case.
fn is_answer(input: &Input) -> bool {
    matches!(input, Input::Receive(Envelope { message: Message::AppendAnswer { .. }, .. }))
}

/// Whether only a leader sends this message.
fn is_leader_message(envelope: &Envelope) -> bool {
    matches!(
        envelope.message,
        Message::Append { .. } | Message::SnapshotOffer { .. } | Message::Committed { .. }
    )
}
