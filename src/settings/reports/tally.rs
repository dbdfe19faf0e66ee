//! [`Tally`] collects the reports of a member's mirrors about one directory, and decides when to write their
//! summary.
//!
//! It is a state machine without a thread, clock or store. The caller passes in reports with
//! [`Tally::report`], calls [`Tally::step`] when it is due, and performs the write that the step returns.
//! Times are durations since an arbitrary fixed moment.
//!
//! A mirror with several settings in one directory counts once: it has applied an edit when all of them have, and has a
//! guard if all of them do.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::fleet::ReplicaGroup;
use super::fleet::history::DirectoryHistory;
use super::summary::{MirrorCounts, MirrorNames, MirrorProblem, MirrorSummary, NamesByGroup};
use crate::base::collections::sort;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::model::settings_fallback::SettingsProgress;
use crate::base::model::settings_problem::Problem;

/// If a mirror has neither applied nor refused an edit after this long, its member leaves it out of the
/// published summary, so that nobody keeps waiting for it. An unresponsive member is given the same time.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// How often a member renews the TTL on the summary while nothing changes. This is short enough that several
/// renewals can fail before the summary expires.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

/// The backoff after a failed write of the summary. It is short, because a call to `Live::applied` may be
/// waiting for the write.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// After one mirror has reported on an edit, wait at most this long for the others before writing the
/// summary. Writes are rate-limited, so writing a partial summary at once would delay the complete summary.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(200);

/// The maximum number of groups of mirrors with the same status that a member reports. Each version of an
/// application typically accounts for one or two groups.
const GROUPS_MAX: usize = 32;

/// The maximum number of mirrors that are named in each group. The groups that need attention are usually small.
const NAMES_PER_GROUP_MAX: usize = 10;

/// The maximum number of problems in a summary. A few are enough, because mirrors of the same application
/// nearly always report the same problem.
const PROBLEMS_MAX: usize = 3;

/// Limits the size of one mirror's [key reports](super::keys), and also the total size of the key reports in
/// a summary. A summary that would exceed the limit keeps the most common reports.
pub(crate) const KEYS_BYTES_MAX: usize = 64 << 10;

/// The latest reports from a member's mirrors about one settings directory, and the schedule for writing
/// their summary.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    /// Each mirror's latest report, by the number of its connection.
    mirrors: BTreeMap<u64, TrackedMirror>,
    /// The distinct encoded key reports. Mirrors that sent identical reports share a single allocation.
    keys: BTreeSet<Arc<[u8]>>,
    /// The number of mirrors that have reported since the last [`Tally::step`]. Once all have reported, the
    /// summary is due at once.
    fresh_reports: usize,
    /// The newest index that a mirror has applied, until it is saved in the directory's high-water mark. The
    /// index is kept even if the mirror disconnects.
    pub(crate) unsaved_applied: Option<Index>,
    /// Whether the first attempt to write the summary has finished, successfully or not. Until then, readers
    /// of the store cannot know that these mirrors exist.
    pub(crate) is_announced: bool,
    /// What was last written to the store about the mirrors, which is kept to avoid rewriting it unchanged.
    /// `None` if the store contains no summary, or if its content is uncertain after a failed write.
    stored: Option<(MirrorSummary, MirrorCounts)>,
    /// Whether the last write deleted the summary, because no mirror was left.
    is_deleted: bool,
    /// When the TTL on the summary has to be renewed.
    renewal: Duration,
    /// When [`Tally::step`] last ran. The directory that has waited longest is served first.
    stepped: Duration,
    /// When the caller should next call [`Tally::step`].
    pub(crate) due: Duration,
}

/// What one mirror has reported about its settings.
#[derive(Clone, Debug)]
pub(crate) struct MirrorReport {
    pub(crate) name: Arc<str>,
    /// The store index at which the mirror read the settings that it runs with.
    pub(crate) index: Index,
    pub(crate) problem: Option<Problem>,
    pub(crate) has_guard: bool,
    /// The encoded key reports. A mirror leaves this field empty if they have not changed since it last sent
    /// them.
    pub(crate) keys: Arc<[u8]>,
}

/// A mirror's latest report, and since when a newer report has been outstanding.
#[derive(Debug)]
struct TrackedMirror {
    state: MirrorReport,
    /// When the member first noticed an edit that the mirror has not reported on. `None` if it has noticed
    /// none.
    behind_since: Option<Duration>,
    /// Whether the report arrived after the last [`Tally::step`].
    is_fresh: bool,
}

/// A write that brings the stored summary of a member's mirrors up to date.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SummaryWrite {
    /// The mirrors' status has changed, so store the new summary and counts.
    Put(MirrorSummary, MirrorCounts),
    /// The mirrors' status is unchanged, so only renew the TTLs of the keys that store it.
    Renew,
    /// All mirrors have stopped reporting for a long time. Delete the summary, so that `Live::applied` stops
    /// waiting for them, but keep the counts of mirrors, so that the author of an edit still sees how many
    /// did not respond.
    OnlyCounts(MirrorCounts),
    /// No mirror uses the settings any more, so delete the summary and the counts.
    Delete,
}

/// Returns up to `count` directories whose tallies are due, longest waiting first.
pub(crate) fn due_directories(tallies: &BTreeMap<Key, Tally>, now: Duration, count: usize) -> Vec<Key> {
    let mut due: Vec<_> = tallies.iter().filter(|(_, tally)| tally.due <= now).collect();
    sort::by_key(&mut due, |(_, tally)| tally.stepped);
    due.into_iter().take(count).map(|(dir, _)| dir.clone()).collect()
}

impl Tally {
    /// Records the report of the mirror on `connection`, and schedules a write of the summary. A `state` of
    /// `None` means that the mirror has disconnected, or no longer uses the settings.
    pub(crate) fn report(&mut self, now: Duration, connection: u64, state: Option<MirrorReport>) {
        let joins_or_leaves = state.is_none() || !self.mirrors.contains_key(&connection);
        if state.is_some() && self.mirrors.is_empty() {
            self.is_announced = false;
        }

        let previous = match state {
            Some(mut state) => {
                state.keys = self.intern_keys(connection, state.keys);
                self.unsaved_applied = self.unsaved_applied.max(Some(state.index));
                self.fresh_reports += 1;
                self.mirrors.insert(connection, TrackedMirror { state, behind_since: None, is_fresh: true })
            }
            None => self.mirrors.remove(&connection),
        };
        if let Some(previous) = previous {
            if previous.is_fresh {
                self.fresh_reports -= 1;
            }
            // If only `self.keys` and the replaced report still refer to this key report, no mirror uses it
            // any more.
            if Arc::strong_count(&previous.state.keys) == 2 {
                self.keys.remove(&previous.state.keys);
            }
        }

        // The summary is due at once if a mirror has joined or left, or if all mirrors have reported.
        // Otherwise, wait briefly for the others, so that one write covers them all.
        if joins_or_leaves || self.fresh_reports == self.mirrors.len() {
            self.due = Duration::ZERO;
        } else {
            self.due = self.due.min(now + BATCH_DELAY_MAX);
        }
    }

    /// Interns the encoded key report `sent`. An empty report means "unchanged", and resolves to the previous
    /// report on the same connection.
    fn intern_keys(&mut self, connection: u64, sent: Arc<[u8]>) -> Arc<[u8]> {
        let keys = if sent.is_empty()
            && let Some(mirror) = self.mirrors.get(&connection)
        {
            Arc::clone(&mirror.state.keys)
        } else if let Some(shared) = self.keys.get(&sent) {
            Arc::clone(shared)
        } else {
            sent
        };
        self.keys.insert(Arc::clone(&keys));
        keys
    }

    /// Returns the indexes of the earlier settings that mirrors still run with because they refuse an edit,
    /// as of the last [`Tally::step`]. The list is empty if that step produced no summary, or a write has
    /// failed since.
    pub(crate) fn kept_states(&self) -> Vec<Index> {
        let Some((_, counts)) = &self.stored else { return Vec::new() };
        let reports = counts.groups.iter().map(|group| &group.progress);
        reports.filter(|progress| progress.refusal().is_some()).map(|progress| progress.active).collect()
    }

    /// Returns the store index of the oldest settings that any mirror still runs with, or `None` if there are
    /// no mirrors.
    pub(crate) fn oldest_active(&self) -> Option<Index> {
        self.mirrors.values().map(|mirror| mirror.state.index).min()
    }

    /// Returns true if the member can stop tracking this settings directory: no mirror uses it any more, and
    /// all writes about those mirrors have been made.
    pub(crate) fn is_done(&self) -> bool {
        self.mirrors.is_empty() && self.is_deleted && self.unsaved_applied.is_none()
    }

    /// Decides whether the stored summary has to be rewritten, renewed or deleted at the time `now`, and sets
    /// `self.due` to the time of the next call. Returns `None` if no write is needed.
    ///
    /// The caller performs the write, and calls [`Tally::mark_write_failed`] if it fails. `history` must
    /// cover the indexes in all reports.
    pub(crate) fn step(&mut self, now: Duration, history: &DirectoryHistory) -> Option<SummaryWrite> {
        self.stepped = now;
        self.fresh_reports = 0;

        // Note since when each mirror has been behind the newest edit, for `SILENCE_MAX`.
        let edit = history.last_change();
        for TrackedMirror { state, behind_since, is_fresh } in self.mirrors.values_mut() {
            *is_fresh = false;
            let read = state.problem.as_ref().map_or(state.index, |problem| problem.index.max(state.index));
            if read < edit {
                behind_since.get_or_insert(now);
            }
        }

        let summary = self.summary(now).map(|(summary, names_by_keys)| {
            let mut counts = self.counts(history);
            counts.names.by_keys = names_by_keys;
            (summary, counts)
        });
        let write = match &summary {
            None if !self.mirrors.is_empty() => SummaryWrite::OnlyCounts(self.counts(history)),
            None if self.is_deleted => {
                self.due = now + RENEWAL_INTERVAL;
                return None;
            }
            None => SummaryWrite::Delete,
            Some((new, counts)) if summary != self.stored => SummaryWrite::Put(new.clone(), counts.clone()),
            Some(_) if now < self.renewal => {
                self.due = self.renewal;
                return None;
            }
            Some(_) => SummaryWrite::Renew,
        };

        self.stored = summary;
        self.renewal = now + RENEWAL_INTERVAL;
        self.due = self.renewal;
        self.is_deleted = write == SummaryWrite::Delete;
        Some(write)
    }

    /// Records that writing the summary failed or that its outcome is unknown, and schedules a retry that
    /// writes the whole summary again.
    pub(crate) fn mark_write_failed(&mut self, now: Duration) {
        self.stored = None;
        self.due = self.due.min(now + RETRY_INTERVAL);
    }

    /// Groups the mirrors by their active state, their problem, and whether they have a guard. Unlike the
    /// summary, the counts include mirrors that have stopped reporting. Only the [`GROUPS_MAX`] largest
    /// groups are listed, and the remaining mirrors are just counted.
    fn counts(&self, history: &DirectoryHistory) -> MirrorCounts {
        // Mirrors that read the same content at different times report different indexes, so group them by
        // `state_number`, which changes only when the directory is edited. Each group stores its size, one
        // representative report and some names.
        let mut groups: BTreeMap<_, (u64, &MirrorReport, Vec<String>)> = BTreeMap::new();
        for TrackedMirror { state, .. } in self.mirrors.values() {
            let problem = state.problem.as_ref();
            let problem =
                problem.map(|problem| (history.state_number(problem.index), &problem.key, &problem.reason));
            let situation = (history.state_number(state.index), problem, state.has_guard);
            let (count, example, names) = groups.entry(situation).or_insert((0, state, Vec::new()));
            *count += 1;
            add_name(names, state);

            // The member publishes one applied index for each group of mirrors. Mirrors whose settings
            // predate the known history share a group even if their settings differ, so choose cautiously. If
            // the group refuses an edit, take the highest index, because a starting replica that refuses it
            // too may use settings that old. Otherwise take the lowest, because clients are told that all
            // edits up to it are applied.
            let is_safer =
                if problem.is_some() { state.index > example.index } else { state.index < example.index };
            if is_safer {
                *example = state;
            }
        }

        let mut groups = Vec::from_iter(groups.into_values());
        sort::by_key(&mut groups, |(count, ..)| Reverse(*count));
        let others = groups.iter().skip(GROUPS_MAX).map(|(count, ..)| count).sum();
        let largest = groups.into_iter().take(GROUPS_MAX).map(|(count, state, names)| {
            let progress = SettingsProgress { active: state.index, problem: state.problem.clone() };
            (ReplicaGroup { count, progress, has_guard: state.has_guard }, names)
        });
        let (groups, by_status) = largest.unzip();
        MirrorCounts { groups, others, names: MirrorNames { by_status, by_keys: Vec::new() } }
    }

    /// Combines the reports into a summary. A mirror is left out if it has neither applied nor refused an
    /// edit within [`SILENCE_MAX`]. Returns `None` if no mirror remains, and otherwise also [`MirrorNames::by_keys`].
    fn summary(&self, now: Duration) -> Option<(MirrorSummary, NamesByGroup)> {
        let is_responsive =
            |mirror: &&TrackedMirror| mirror.behind_since.is_none_or(|since| now < since + SILENCE_MAX);
        let reports = || self.mirrors.values().filter(is_responsive).map(|mirror| &mirror.state);

        let oldest_active = reports().map(|report| report.index).min()?;
        let (keys, names) = count_key_reports(reports());
        let summary = MirrorSummary {
            mirrors: reports().count() as u64,
            index: oldest_active,
            has_guard: reports().all(|report| report.has_guard),
            problems: newest_problems(reports()),
            keys,
        };
        Some((summary, names))
    }
}

/// Adds the mirror of `report` to the sorted `names` of its group, unless there are enough.
fn add_name(names: &mut Vec<String>, report: &MirrorReport) {
    if names.len() < NAMES_PER_GROUP_MAX {
        let position = names.partition_point(|name| **name < *report.name);
        names.insert(position, report.name.to_string());
    }
}

/// Returns the problems of up to [`PROBLEMS_MAX`] mirrors that refuse an edit, newest first.
fn newest_problems<'a>(reports: impl Iterator<Item = &'a MirrorReport>) -> Vec<MirrorProblem> {
    let mut problems = Vec::new();
    for report in reports {
        if let Some(problem) = &report.problem {
            problems.push((problem, report));
        }
    }
    sort::by_key(&mut problems, |(problem, report)| (Reverse(problem.index), report.index));

    let newest = problems.into_iter().take(PROBLEMS_MAX).map(|(problem, report)| MirrorProblem {
        mirror: report.name.to_string(),
        active: report.index,
        problem: problem.clone(),
    });
    newest.collect()
}

/// Returns each distinct key report with the number of mirrors that sent it, most common first. Once their
/// total size exceeds [`KEYS_BYTES_MAX`], the remaining reports are replaced by empty ones. Also returns
/// some names of those mirrors, for the first [`GROUPS_MAX`] reports.
fn count_key_reports<'a>(
    reports: impl Iterator<Item = &'a MirrorReport>,
) -> (Vec<(u64, Vec<u8>)>, NamesByGroup) {
    // Key reports are interned, so comparing their addresses is enough.
    let mut by_address = BTreeMap::new();
    for report in reports {
        let (count, _, names) =
            by_address.entry(report.keys.as_ptr()).or_insert((0, &report.keys, Vec::new()));
        *count += 1;
        add_name(names, report);
    }
    let mut distinct = Vec::from_iter(by_address.into_values());
    sort::by(&mut distinct, |a, b| b.cmp(a));

    let mut counted = Vec::new();
    let mut total_bytes = 0;
    for &(count, keys, _) in &distinct {
        total_bytes += keys.len();
        let keys = if total_bytes <= KEYS_BYTES_MAX { keys.to_vec() } else { Vec::new() };
        counted.push((count, keys));
    }
    (counted, distinct.into_iter().take(GROUPS_MAX).map(|(.., names)| names).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn state(connection: u64, index: u64, refused: Option<u64>) -> Option<MirrorReport> {
        let problem =
            refused.map(|index| Problem { key: Key::root(), index: index.into(), reason: "bad".into() });
        Some(MirrorReport {
            name: format!("web-{connection}").into(),
            index: index.into(),
            problem,
            has_guard: true,
            keys: Arc::default(),
        })
    }

    fn last_edit(index: u64) -> DirectoryHistory {
        DirectoryHistory {
            known_since: index.into(),
            last_earlier_write: index.into(),
            ..DirectoryHistory::default()
        }
    }

    fn put(tally: &mut Tally, seconds: u64, edit: u64) -> MirrorSummary {
        match tally.step(Duration::from_secs(seconds), &last_edit(edit)) {
            Some(SummaryWrite::Put(summary, _)) => summary,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_summary_names_three_mirrors_that_refuse_the_edit() {
        let mut tally = Tally::default();
        tally.report(Duration::ZERO, 0, state(0, 20, None));
        for connection in 1..100 {
            tally.report(Duration::ZERO, connection, state(connection, 10, Some(20)));
        }
        let summary = put(&mut tally, 0, 20);
        assert_eq!((summary.mirrors, summary.index.get()), (100, 10));
        assert_eq!(summary.refusal(20.into()).unwrap().reason, "mirrors web-1, web-2, web-3: bad");
        assert_eq!((summary.refusal(10.into()), summary.refusal(21.into())), (None, None));
    }

    #[test]
    fn a_silent_mirror_is_left_out_until_it_reports() {
        let mut tally = Tally::default();
        tally.report(Duration::ZERO, 1, state(1, 10, None));
        tally.report(Duration::ZERO, 2, state(2, 20, None));
        tally.report(Duration::ZERO, 3, state(3, 15, Some(20)));
        assert_eq!(put(&mut tally, 100, 20).index.get(), 10);
        assert_eq!(tally.step(Duration::from_secs(101), &last_edit(20)), None);
        assert_eq!(tally.step(Duration::from_secs(129), &last_edit(20)), Some(SummaryWrite::Renew));
        let summary = put(&mut tally, 130, 20);
        assert_eq!((summary.mirrors, summary.index.get()), (2, 15), "a refusal is no silence");
        tally.report(Duration::ZERO, 1, state(1, 20, None));
        assert_eq!(put(&mut tally, 131, 20).mirrors, 3);
    }

    /// Tells `tally` that the mirror on `connection` reads the settings keys encoded in `keys`. Returns a
    /// weak reference to the bytes that were passed in, so that a test can see whether `tally` retains them.
    fn report_keys(tally: &mut Tally, connection: u64, keys: &[u8]) -> std::sync::Weak<[u8]> {
        let state = MirrorReport {
            name: "web".into(),
            index: 1.into(),
            problem: None,
            has_guard: false,
            keys: keys.into(),
        };
        let copy = Arc::downgrade(&state.keys);
        tally.report(Duration::ZERO, connection, Some(state));
        copy
    }

    fn summed_keys(tally: &mut Tally) -> Vec<(u64, Vec<u8>)> {
        match tally.step(Duration::ZERO, &DirectoryHistory::default()) {
            Some(SummaryWrite::Put(summary, _)) => summary.keys,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn key_reports_are_interned_and_freed_with_their_last_mirror() {
        let mut tally = Tally::default();
        let copies: Vec<_> = (0..10_000)
            .map(|n| report_keys(&mut tally, n, if n < 9_000 { b"old" } else { b"new" }))
            .collect();
        let kept = || copies.iter().filter(|copy| copy.strong_count() > 0).count();
        // Each mirror now sends an empty list of keys, which means that its previous list still applies.
        for connection in 0..10_000 {
            report_keys(&mut tally, connection, b"");
        }
        assert_eq!(summed_keys(&mut tally), [(9_000, b"old".to_vec()), (1_000, b"new".to_vec())]);
        assert_eq!(kept(), 2);

        for connection in 0..9_000 {
            report_keys(&mut tally, connection, b"new");
        }
        assert_eq!(summed_keys(&mut tally), [(10_000, b"new".to_vec())]);
        assert_eq!(kept(), 1);

        for connection in 0..10_000 {
            tally.report(Duration::ZERO, connection, None);
        }
        assert_eq!(kept(), 0);
    }

    #[test]
    fn a_summary_leaves_out_the_rarest_key_reports() {
        let mut tally = Tally::default();
        for (connection, byte) in (0..).zip([1, 2, 2, 3, 3, 3]) {
            report_keys(&mut tally, connection, &vec![byte; KEYS_BYTES_MAX / 2]);
        }
        let firsts: Vec<_> =
            summed_keys(&mut tally).iter().map(|(count, keys)| (*count, keys.first().copied())).collect();
        assert_eq!(firsts, [(3, Some(3)), (2, Some(2)), (1, None)]);
    }

    proptest! {
        /// Mirrors connect, report and disconnect at random, and some writes fail. After each successful
        /// write, the stored summary must not claim an edit that some mirror has yet to apply, unless that
        /// mirror has been silent for a long time.
        #[test]
        fn the_stored_summary_follows_the_reports(actions in prop::collection::vec((0..8_u8, 0..4_u64), 0..200)) {
            let mut tally = Tally::default();
            let mut now = Duration::ZERO;
            let mut edit = 1;
            // The index that each mirror last reported, and when it did so.
            let mut mirrors = BTreeMap::<u64, (u64, Duration)>::new();
            // The summary in the simulated store, and when it was last written or renewed.
            let mut stored: Option<(MirrorSummary, Duration)> = None;

            for (action, n) in actions {
                match action {
                    0 | 1 => {
                        mirrors.insert(n, (edit, now));
                        tally.report(now, n, state(n, edit, None));
                    }
                    2 => {
                        mirrors.remove(&n);
                        tally.report(now, n, None);
                    }
                    3 => edit += 1,
                    _ => now += Duration::from_secs(n * n),
                }
                if now < tally.due {
                    continue;
                }

                let write = tally.step(now, &last_edit(edit));
                prop_assert!(now < tally.due && tally.due <= now + RENEWAL_INTERVAL);
                if matches!(write, Some(SummaryWrite::Put(..) | SummaryWrite::Renew)) && action % 3 == 1 && n < 2 {
                    tally.mark_write_failed(now);
                    continue;
                }
                match write {
                    Some(SummaryWrite::Put(summary, _)) => stored = Some((summary, now)),
                    Some(SummaryWrite::Renew) => stored.as_mut().unwrap().1 = now,
                    Some(SummaryWrite::Delete | SummaryWrite::OnlyCounts(_)) => stored = None,
                    None => prop_assert!(stored.as_ref().is_none_or(|(_, time)| now < *time + RENEWAL_INTERVAL)),
                }

                let counted = mirrors.values().filter(|(index, time)| *index == edit || now < *time + SILENCE_MAX);
                let count = stored.as_ref().map_or(0, |(summary, _)| summary.mirrors as usize);
                prop_assert!((counted.clone().count()..=mirrors.len()).contains(&count));
                for (index, _) in counted {
                    prop_assert!(stored.as_ref().unwrap().0.index.get() <= *index);
                }
            }
        }
    }
}
