//! Whether the logs of the members have space for data: measured here, reported to each other, and told to
//! callers as the reason of a refusal.

use super::log_space::Availability;
use super::wire::SpaceReport;
use super::{Outputs, Replica};
use crate::base::model::ids::{MemberId, Timestamp};
use crate::consensus::raft::{self, LogSpace, Role};
use crate::consensus::wal::Reserve;

/// Size of a record with a small value. A log without space for it counts as full.
const DATA_BYTES: usize = 1 << 10;

/// Size of the records of a new term: its vote, and its first entry, which may be the membership.
const NEW_TERM_BYTES: usize = 512;

/// Number of election timeouts for which writes wait for space, such as until a snapshot is written. After that
/// they are refused at once.
const TIMEOUTS_TO_WAIT: u32 = 10;

/// Number of ticks for which a full log must have space before it no longer counts as full. Disks that fill up
/// again and again must not move the leadership each time.
const SPACE_TICKS: u32 = 100;

/// Interval between two checks that the log was not removed from its directory, in ticks. Without writes, no
/// sync would find that.
const PRESENCE_TICKS: u32 = 100;

/// Space for data in the log of this member, as of the last tick.
#[derive(Debug, Default)]
pub(super) struct SpaceWatch {
    /// Number of ticks since the log was last looked for in its directory.
    unchecked: u32,
    /// Size of the largest proposal that had no space, since the log last had space.
    refused_bytes: usize,
    /// Number of ticks for which writes have waited for space.
    blocked: u32,
    /// Number of ticks for which the log has had space.
    free: u32,
    /// Reason why the log has no space.
    why_full: Option<String>,
    /// Report to the other members.
    report: SpaceReport,
}

impl Replica {
    /// Checks whether the log has space for data, and reports it to the core and to the other members.
    pub(super) fn watch_space(&mut self, now: Timestamp, outputs: &mut dyn Outputs) {
        if self.failure.is_some() || self.raft.is_stopped() {
            return;
        }
        self.space_watch.unchecked += 1;
        if self.space_watch.unchecked >= PRESENCE_TICKS
            && let Some(wal) = &self.wal
        {
            self.space_watch.unchecked = 0;
            if let Err(removed) = wal.check_present()
                && let Some(input) = self.fail(removed, outputs)
            {
                return self.step_raft(now, input, outputs);
            }
        }
        self.measure_space();
        let watch = &mut self.space_watch;
        if watch.why_full.is_some() || watch.free >= SPACE_TICKS {
            watch.report.full.clone_from(&watch.why_full);
        }
        watch.report.is_waiting = watch.blocked > 0;
        // Short waits are no reason to transfer leadership.
        let space = if watch.report.full.is_some() { LogSpace::Full } else { LogSpace::Enough };
        self.note_space(now, self.identity.member, space, outputs);
        self.space_watch.report.refusal = self.why_refused();
        self.drop_outdated_reports(now, outputs);
    }

    /// Notes that a proposal of `bytes` bytes had no space.
    pub(super) fn note_refusal(&mut self, bytes: usize) {
        self.space_watch.refused_bytes = self.space_watch.refused_bytes.max(bytes);
        if self.config.is_standalone {
            // Nothing but the next write would try again.
            self.snapshots.retry_segment();
        }
    }

    /// Reports to the other members that this leader refuses data because its log is full. The first reason
    /// since the last tick remains.
    pub(super) fn report_refusal(&mut self, why: &str) {
        let why = format!("the log of member {} is full: {why}", self.name_of(self.identity.member));
        self.space_watch.report.refusal.get_or_insert(why);
    }

    /// Checks whether the log has space for the largest proposal that had none.
    fn measure_space(&mut self) {
        let bytes = self.space_watch.refused_bytes.clamp(DATA_BYTES, self.record_bytes_max());
        let space = self.space(bytes, Reserve::Ordinary);
        let (election, log_bytes) = (self.config.raft.election_ticks_max, self.log_bytes());
        let watch = &mut self.space_watch;
        match space {
            Availability::Ready => {
                watch.free = watch.free.saturating_add(1);
                (watch.blocked, watch.refused_bytes, watch.why_full) = (0, 0, None);
            }
            Availability::NotYet => {
                watch.blocked = watch.blocked.saturating_add(1);
                if watch.blocked > election {
                    let why = format!("the log has {log_bytes} bytes and waits for the disk to free space");
                    (watch.free, watch.why_full) = (0, Some(why));
                }
            }
            Availability::None(why) => (watch.blocked, watch.free, watch.why_full) = (0, 0, Some(why)),
        }
    }

    /// Measures the space again after a refusal, in a store without a cluster, which has no ticks.
    pub(super) fn measure_space_without_ticks(&mut self) {
        let SpaceWatch { refused_bytes, why_full, .. } = &self.space_watch;
        if self.config.is_standalone && (*refused_bytes > 0 || why_full.is_some()) {
            self.measure_space();
        }
    }

    /// Checks that there is space for a new term, before a store without a cluster starts to write.
    pub(crate) fn check_space_for_term(&mut self) -> Result<(), String> {
        match self.space(NEW_TERM_BYTES, Reserve::Freeing) {
            Availability::Ready | Availability::NotYet => Ok(()),
            Availability::None(why) => {
                self.note_refusal(NEW_TERM_BYTES);
                Err(why)
            }
        }
    }

    /// Whether this store without a cluster has not begun its term, because its disk had no space. A step of
    /// the core would write the new boot id.
    pub(super) fn is_waiting_for_term(&self) -> bool {
        self.config.is_standalone && self.raft.role() != Role::Leader
    }

    /// Whether the log of this member had no space for data at the last tick.
    pub(super) fn lacks_space(&self) -> bool {
        self.space_watch.why_full.is_some()
    }

    /// Whether writes have waited for space for so long that they are refused now.
    pub(super) fn has_waited_for_long(&self) -> bool {
        let election = self.config.raft.election_ticks_max;
        self.space_watch.blocked > election.saturating_mul(TIMEOUTS_TO_WAIT)
    }

    /// Reason why the log of this member has no space for data, if it had none when it was last measured.
    pub(crate) fn why_log_full(&self) -> Option<&str> {
        self.space_watch.why_full.as_deref()
    }

    /// Report about space that this member sends to the others.
    #[must_use]
    pub fn space_report(&self) -> &SpaceReport {
        &self.space_watch.report
    }

    /// Whether a report differs from the last one of the same member. Only then the replica needs it, as
    /// [`Input::Space`](super::Input::Space).
    #[must_use]
    pub fn is_new_report(&self, member: MemberId, report: &SpaceReport) -> bool {
        match self.reports.get(&member) {
            Some(known) => known != report,
            None => *report != SpaceReport::default(),
        }
    }

    pub(super) fn handle_space_report(
        &mut self,
        now: Timestamp,
        member: MemberId,
        report: SpaceReport,
        outputs: &mut dyn Outputs,
    ) {
        let space = match &report {
            SpaceReport { full: Some(_), .. } => LogSpace::Full,
            SpaceReport { is_waiting: true, .. } => LogSpace::Soon,
            _ => LogSpace::Enough,
        };
        if report == SpaceReport::default() {
            self.reports.remove(&member);
        } else {
            self.reports.insert(member, report);
        }
        self.note_space(now, member, space, outputs);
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
            self.handle_space_report(now, member, SpaceReport::default(), outputs);
        }
    }

    fn note_space(&mut self, now: Timestamp, member: MemberId, space: LogSpace, outputs: &mut dyn Outputs) {
        if self.raft.space_of(member) != space {
            self.step_raft(now, raft::Input::Space { member, space }, outputs);
        }
    }

    /// Reason why the log of another member has no space, if it has reported one.
    #[must_use]
    pub fn why_full(&self, member: MemberId) -> Option<&str> {
        self.reports.get(&member)?.full.as_deref()
    }

    /// Reason why the leader refuses data now. `None` if it accepts data, or if no leader is known.
    #[must_use]
    pub fn why_refused(&self) -> Option<String> {
        let (me, leader) = (self.identity.member, self.raft.leader()?);
        if leader != me {
            return self.reports.get(&leader)?.refusal.clone();
        }
        let is_waiting = self.space_watch.blocked > 0 && !self.has_waited_for_long();
        match &self.space_watch.why_full {
            Some(_) if is_waiting || self.raft.can_hand_over() => None,
            Some(why) => Some(format!("the log of member {} is full: {why}", self.name_of(me))),
            None => self.why_no_quorum(),
        }
    }

    /// Reason why data that is written through this member is refused: that of the leader, or that this
    /// member cannot follow the leader.
    #[must_use]
    pub fn why_read_only(&self) -> Option<String> {
        let own = || self.space_watch.why_full.clone().filter(|_| self.missing_bytes > 0);
        self.why_refused().or_else(own)
    }

    /// Reason why a write may have waited in vain.
    #[must_use]
    pub fn why_blocked(&self) -> Option<String> {
        self.why_refused().or_else(|| self.space_watch.why_full.clone())
    }

    /// Reason why data would not be committed although this leader has space: too few other members have.
    pub(super) fn why_no_quorum(&self) -> Option<String> {
        if !self.raft.lacks_space_quorum() {
            return None;
        }
        let reasons = self.raft.membership().members().filter_map(|member| {
            let why = self.reports.get(&member)?.full.as_ref()?;
            Some(format!("that of member {} is full: {why}", self.name_of(member)))
        });
        let reasons = reasons.collect::<Vec<_>>().join("; ");
        Some(format!("too few members have space in their logs; {reasons}"))
    }

    fn name_of(&self, member: MemberId) -> String {
        let contact = self.raft.membership().contacts.get(&member);
        let name = contact.map(|contact| contact.name.clone()).filter(|name| !name.is_empty());
        name.unwrap_or_else(|| member.to_string())
    }
}
