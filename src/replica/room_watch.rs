//! Whether the logs of the members have room for data: measured here, reported to each other, and told to
//! callers as the reason of a refusal.

use super::log_room::LogSpace;
use super::wire::RoomReport;
use super::{Outputs, Replica};
use crate::model::ids::{MemberId, Timestamp};
use crate::raft::{self, LogRoom, Role};
use crate::wal::Reserve;

/// Size of a record with a small value. A log without room for it counts as full.
const DATA_BYTES: usize = 1 << 10;

/// Size of the records of a new term: its vote, and its first entry, which may be the membership.
const NEW_TERM_BYTES: usize = 512;

/// Number of election timeouts for which writes wait for room, such as until a snapshot is saved. After that
/// they are refused at once.
const TIMEOUTS_TO_WAIT: u32 = 10;

/// Number of ticks for which a full log must have room before it no longer counts as full. Disks that fill up
/// again and again must not move the leadership each time.
const ROOM_TICKS: u32 = 100;

/// Interval between two checks that the log was not removed from its directory, in ticks. Without writes, no
/// sync would find that.
const PRESENCE_TICKS: u32 = 100;

/// Room for data in the log of this member, as of the last tick.
#[derive(Debug, Default)]
pub(super) struct RoomWatch {
    /// Number of ticks since the log was last looked for in its directory.
    unchecked: u32,
    /// Size of the largest proposal that had no room, since the log last had room.
    refused_bytes: usize,
    /// Number of ticks for which writes have waited for room.
    blocked: u32,
    /// Number of ticks for which the log has had room.
    free: u32,
    /// Reason why the log has no room.
    why_full: Option<String>,
    /// Report to the other members.
    report: RoomReport,
}

impl Replica {
    /// Checks whether the log has room for data, and reports it to the core and to the other members.
    pub(super) fn watch_room(&mut self, now: Timestamp, outputs: &mut dyn Outputs) {
        if self.failure.is_some() || self.raft.is_stopped() {
            return;
        }
        self.room_watch.unchecked += 1;
        if self.room_watch.unchecked >= PRESENCE_TICKS
            && let Some(wal) = &self.wal
        {
            self.room_watch.unchecked = 0;
            if let Err(removed) = wal.check_present()
                && let Some(input) = self.fail(removed, outputs)
            {
                return self.step_raft(now, input, outputs);
            }
        }
        self.measure_room();
        let watch = &mut self.room_watch;
        if watch.why_full.is_some() || watch.free >= ROOM_TICKS {
            watch.report.full.clone_from(&watch.why_full);
        }
        watch.report.is_waiting = watch.blocked > 0;
        // Short waits are no reason to transfer leadership.
        let room = if watch.report.full.is_some() { LogRoom::Full } else { LogRoom::Enough };
        self.note_room(now, self.identity.member, room, outputs);
        self.room_watch.report.refusal = self.why_refused();
        self.drop_outdated_reports(now, outputs);
    }

    /// Notes that a proposal of `bytes` bytes had no room.
    pub(super) fn note_refusal(&mut self, bytes: usize) {
        self.room_watch.refused_bytes = self.room_watch.refused_bytes.max(bytes);
        if self.config.is_standalone {
            // Nothing but the next write would try again.
            self.snapshots.retry_segment();
        }
    }

    /// Reports to the other members that this leader refuses data because its log is full. The first reason
    /// since the last tick remains.
    pub(super) fn report_refusal(&mut self, why: &str) {
        let why = format!("the log of member {} is full: {why}", self.name_of(self.identity.member));
        self.room_watch.report.refusal.get_or_insert(why);
    }

    /// Checks whether the log has room for the largest proposal that had none.
    fn measure_room(&mut self) {
        let bytes = self.room_watch.refused_bytes.clamp(DATA_BYTES, self.record_bytes_max());
        let room = self.room(bytes, Reserve::Ordinary);
        let (election, log_bytes) = (self.config.raft.election_ticks_max, self.log_bytes());
        let watch = &mut self.room_watch;
        match room {
            LogSpace::Ready => {
                watch.free = watch.free.saturating_add(1);
                (watch.blocked, watch.refused_bytes, watch.why_full) = (0, 0, None);
            }
            LogSpace::NotYet => {
                watch.blocked = watch.blocked.saturating_add(1);
                if watch.blocked > election {
                    let why = format!("the log has {log_bytes} bytes and waits for the disk to make room");
                    (watch.free, watch.why_full) = (0, Some(why));
                }
            }
            LogSpace::None(why) => (watch.blocked, watch.free, watch.why_full) = (0, 0, Some(why)),
        }
    }

    /// Measures the room again after a refusal, in a store without a cluster, which has no ticks.
    pub(super) fn measure_room_without_ticks(&mut self) {
        let RoomWatch { refused_bytes, why_full, .. } = &self.room_watch;
        if self.config.is_standalone && (*refused_bytes > 0 || why_full.is_some()) {
            self.measure_room();
        }
    }

    /// Checks that there is room for a new term, before a store without a cluster starts to write.
    ///
    /// # Errors
    ///
    /// The reason why there is none.
    pub(crate) fn check_room_for_term(&mut self) -> Result<(), String> {
        match self.room(NEW_TERM_BYTES, Reserve::Freeing) {
            LogSpace::Ready | LogSpace::NotYet => Ok(()),
            LogSpace::None(why) => {
                self.note_refusal(NEW_TERM_BYTES);
                Err(why)
            }
        }
    }

    /// Whether this store without a cluster has not begun its term, because its disk had no room. A step of
    /// the core would write the new boot id.
    pub(super) fn is_waiting_for_term(&self) -> bool {
        self.config.is_standalone && self.raft.role() != Role::Leader
    }

    /// Whether the log of this member had no room for data at the last tick.
    pub(super) fn lacks_room(&self) -> bool {
        self.room_watch.why_full.is_some()
    }

    /// Whether writes have waited for room for so long that they are refused now.
    pub(super) fn has_waited_for_long(&self) -> bool {
        let election = self.config.raft.election_ticks_max;
        self.room_watch.blocked > election.saturating_mul(TIMEOUTS_TO_WAIT)
    }

    /// Reason why the log of this member has no room for data, if it had none when it was last measured.
    pub(crate) fn why_log_full(&self) -> Option<&str> {
        self.room_watch.why_full.as_deref()
    }

    /// Report about room that this member sends to the others.
    #[must_use]
    pub fn room_report(&self) -> &RoomReport {
        &self.room_watch.report
    }

    /// Whether a report differs from the last one of the same member. Only then the replica needs it, as
    /// [`Input::Room`](super::Input::Room).
    #[must_use]
    pub fn is_new_report(&self, member: MemberId, report: &RoomReport) -> bool {
        match self.reports.get(&member) {
            Some(known) => known != report,
            None => *report != RoomReport::default(),
        }
    }

    pub(super) fn handle_room_report(
        &mut self,
        now: Timestamp,
        member: MemberId,
        report: RoomReport,
        outputs: &mut dyn Outputs,
    ) {
        let room = match &report {
            RoomReport { full: Some(_), .. } => LogRoom::Full,
            RoomReport { is_waiting: true, .. } => LogRoom::Soon,
            _ => LogRoom::Enough,
        };
        if report == RoomReport::default() {
            self.reports.remove(&member);
        } else {
            self.reports.insert(member, report);
        }
        self.note_room(now, member, room, outputs);
    }

    /// Drops the reports of other followers. Only a leader gets messages from all members, so these reports
    /// are of a time when this member led.
    fn drop_outdated_reports(&mut self, now: Timestamp, outputs: &mut dyn Outputs) {
        let leader = self.raft.leader();
        if leader == Some(self.identity.member) {
            return;
        }
        let outdated = self.reports.keys().copied().filter(|member| Some(*member) != leader);
        for member in outdated.collect::<Vec<_>>() {
            self.handle_room_report(now, member, RoomReport::default(), outputs);
        }
    }

    fn note_room(&mut self, now: Timestamp, member: MemberId, room: LogRoom, outputs: &mut dyn Outputs) {
        if self.raft.room_of(member) != room {
            self.step_raft(now, raft::Input::Room { member, room }, outputs);
        }
    }

    /// Reason why the log of another member has no room, if it has reported one.
    #[must_use]
    pub fn why_full(&self, member: MemberId) -> Option<&str> {
        self.reports.get(&member)?.full.as_deref()
    }

    /// Reason why the leader refuses data at present. `None` if it accepts data, or if no leader is known.
    #[must_use]
    pub fn why_refused(&self) -> Option<String> {
        let (me, leader) = (self.identity.member, self.raft.leader()?);
        if leader != me {
            return self.reports.get(&leader)?.refusal.clone();
        }
        let is_waiting = self.room_watch.blocked > 0 && !self.has_waited_for_long();
        match &self.room_watch.why_full {
            Some(_) if is_waiting || self.raft.can_hand_over() => None,
            Some(why) => Some(format!("the log of member {} is full: {why}", self.name_of(me))),
            None => self.why_no_quorum(),
        }
    }

    /// Reason why data that is written through this member is refused: that of the leader, or that this
    /// member cannot follow the leader.
    #[must_use]
    pub fn why_read_only(&self) -> Option<String> {
        let own = || self.room_watch.why_full.clone().filter(|_| self.missing_bytes > 0);
        self.why_refused().or_else(own)
    }

    /// Reason why a write may have waited in vain.
    #[must_use]
    pub fn why_blocked(&self) -> Option<String> {
        self.why_refused().or_else(|| self.room_watch.why_full.clone())
    }

    /// Reason why data would not be committed although this leader has room: too few other members have.
    pub(super) fn why_no_quorum(&self) -> Option<String> {
        if !self.raft.lacks_room_quorum() {
            return None;
        }
        let reasons = self.raft.membership().members().filter_map(|member| {
            let why = self.reports.get(&member)?.full.as_ref()?;
            Some(format!("that of member {} is full: {why}", self.name_of(member)))
        });
        let reasons = reasons.collect::<Vec<_>>().join("; ");
        Some(format!("too few members have room in their logs; {reasons}"))
    }

    fn name_of(&self, member: MemberId) -> String {
        let contact = self.raft.membership().contacts.get(&member);
        let name = contact.map(|contact| contact.name.clone()).filter(|name| !name.is_empty());
        name.unwrap_or_else(|| member.to_string())
    }
}
