//! [`Tally`]: the reports of a member's mirrors about one directory, and when their summary is written. It has no
//! thread, clock or store: times are durations since any fixed moment.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::fleet::ReplicaGroup;
use super::fleet::counts::Counts;
use super::fleet::timeline::Timeline;
use super::summary::{MirrorProblem, Summary};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::model::settings_fallback::Standing;
use crate::settings::Problem;

/// Time after which a mirror that has not reported an edit is left out. A member's record expires as soon.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Interval between renewals of an unchanged summary. Several can fail before it expires.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

/// Interval between tries after a failed write, which `applied` may be waiting for.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum time that a summary waits for the other mirrors after one has reported on an edit. The number of writes is
/// limited, so writing after the first report would delay the complete verdict.
const GATHERING_MAX: Duration = Duration::from_millis(200);

/// Maximum number of groups in the counts. Each version of a program makes one or two.
const GROUPS_MAX: usize = 32;

/// Maximum number of problems in a summary. The mirrors of one program nearly always have the same.
const PROBLEMS_MAX: usize = 3;

/// Maximum size of the reports about keys from one mirror, and in a summary, which has the most frequent ones.
pub(crate) const KEYS_BYTES_MAX: usize = 64 << 10;

/// Reports about one directory.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    /// Last report of each mirror, by the number of its connection.
    mirrors: BTreeMap<u64, Mirror>,
    /// Distinct reports about keys, which the mirrors share.
    keys: BTreeSet<Arc<[u8]>>,
    /// Number of the mirrors that have reported since the last step.
    fresh_reports: usize,
    /// The greatest index that a mirror has reported since the mark was last raised. It stays when that mirror leaves.
    pub(crate) unmarked: Option<Index>,
    /// Whether the first summary has been written, or has failed. Until then, the store shows none of these mirrors.
    pub(crate) is_announced: bool,
    /// Summary and counts in the store. `None` if there are none, or if that is not known.
    stored: Option<(Summary, Counts)>,
    /// Whether the last write was the deletion.
    is_deleted: bool,
    /// Time from which `stored` needs a renewal.
    renewal: Duration,
    /// Time of the last [`Tally::step`].
    stepped: Duration,
    /// Time of the next one.
    pub(crate) due: Duration,
}

/// State of the settings on one mirror.
#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(crate) name: Arc<str>,
    pub(crate) index: Index,
    pub(crate) problem: Option<Problem>,
    pub(crate) has_guard: bool,
    /// Encoded reports about keys. A mirror sends an empty one if they have not changed.
    pub(crate) keys: Arc<[u8]>,
}

#[derive(Debug)]
struct Mirror {
    state: State,
    /// Time of the first step since its report at which an edit was newer than the report.
    behind_since: Option<Duration>,
    /// Whether the report has arrived since the last step.
    is_fresh: bool,
}

/// Write that brings the stored summary up to date.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Write {
    Put(Summary, Counts),
    Renew,
    /// All mirrors have long been silent. The summary goes, so that `applied` stops waiting, but the counts stay.
    OnlyCounts(Counts),
    Delete,
}

/// Returns up to `count` directories whose step is due, those that have waited longest first.
pub(crate) fn next_turns(tallies: &BTreeMap<Key, Tally>, now: Duration, count: usize) -> Vec<Key> {
    let mut due: Vec<_> = tallies.iter().filter(|(_, tally)| tally.due <= now).collect();
    due.sort_by_key(|(_, tally)| tally.stepped);
    due.into_iter().take(count).map(|(dir, _)| dir.clone()).collect()
}

impl Tally {
    /// Records the report of a mirror. `None` stands for one that has left, or no longer follows the settings.
    pub(crate) fn report(&mut self, now: Duration, connection: u64, state: Option<State>) {
        let joins_or_leaves = state.is_none() || !self.mirrors.contains_key(&connection);
        if state.is_some() && self.mirrors.is_empty() {
            self.is_announced = false;
        }
        let previous = match state {
            Some(mut state) => {
                let previous = self.mirrors.get(&connection).filter(|_| state.keys.is_empty());
                let keys = previous.map(|mirror| &mirror.state.keys).or_else(|| self.keys.get(&state.keys));
                state.keys = keys.cloned().unwrap_or(state.keys);
                self.keys.insert(Arc::clone(&state.keys));
                self.unmarked = self.unmarked.max(Some(state.index));
                self.fresh_reports += 1;
                self.mirrors.insert(connection, Mirror { state, behind_since: None, is_fresh: true })
            }
            None => self.mirrors.remove(&connection),
        };
        if previous.as_ref().is_some_and(|mirror| mirror.is_fresh) {
            self.fresh_reports -= 1;
        }
        // The set has the other reference.
        if let Some(unused) = previous.filter(|mirror| Arc::strong_count(&mirror.state.keys) == 2) {
            self.keys.remove(&unused.state.keys);
        }

        if joins_or_leaves || self.fresh_reports == self.mirrors.len() {
            self.due = Duration::ZERO;
        } else {
            self.due = self.due.min(now + GATHERING_MAX);
        }
    }

    /// Returns an index for each state that mirrors keep while they refuse an edit, as of the last step.
    pub(crate) fn kept_states(&self) -> Vec<Index> {
        let standings =
            self.stored.iter().flat_map(|(_, counts)| &counts.groups).map(|group| &group.standing);
        standings.filter(|standing| standing.refusal().is_some()).map(|standing| standing.active).collect()
    }

    /// Returns the smallest index that a mirror runs with.
    pub(crate) fn oldest_active(&self) -> Option<Index> {
        self.mirrors.values().map(|mirror| mirror.state.index).min()
    }

    /// Whether no mirror follows the settings, and nothing is left to write.
    pub(crate) fn is_done(&self) -> bool {
        self.mirrors.is_empty() && self.is_deleted && self.unmarked.is_none()
    }

    /// Returns the write that is needed at `now`. `timeline` must cover the indexes in all reports.
    pub(crate) fn step(&mut self, now: Duration, timeline: &Timeline) -> Option<Write> {
        self.stepped = now;
        self.fresh_reports = 0;
        let edit = timeline.last_change();
        for Mirror { state, behind_since, is_fresh } in self.mirrors.values_mut() {
            *is_fresh = false;
            let read = state.problem.as_ref().map_or(state.index, |problem| problem.index.max(state.index));
            if read < edit {
                behind_since.get_or_insert(now);
            }
        }
        let summary = self.summary(now).map(|summary| (summary, self.counts(timeline)));
        let write = match &summary {
            None if !self.mirrors.is_empty() => Write::OnlyCounts(self.counts(timeline)),
            None if self.is_deleted => {
                self.due = now + RENEWAL_INTERVAL;
                return None;
            }
            None => Write::Delete,
            Some((new, counts)) if summary != self.stored => Write::Put(new.clone(), counts.clone()),
            Some(_) if now < self.renewal => {
                self.due = self.renewal;
                return None;
            }
            Some(_) => Write::Renew,
        };
        (self.stored, self.renewal, self.due) = (summary, now + RENEWAL_INTERVAL, now + RENEWAL_INTERVAL);
        self.is_deleted = write == Write::Delete;
        Some(write)
    }

    /// Records that a put or renewal has failed, or has an unknown outcome.
    pub(crate) fn fail(&mut self, now: Duration) {
        (self.stored, self.due) = (None, self.due.min(now + RETRY_INTERVAL));
    }

    /// Groups all mirrors, also the silent ones, by their active state, their problem and their guard.
    fn counts(&self, timeline: &Timeline) -> Counts {
        // One mirror stands for each group. Their indexes differ, because they have read the same state at different times.
        let mut groups: BTreeMap<_, (u64, &State)> = BTreeMap::new();
        for Mirror { state, .. } in self.mirrors.values() {
            let problem = state.problem.as_ref();
            let problem =
                problem.map(|problem| (timeline.state_number(problem.index), &problem.key, &problem.reason));
            let situation = (timeline.state_number(state.index), problem, state.has_guard);
            let (count, example) = groups.entry(situation).or_insert((0, state));
            *count += 1;

            // States that are older than the timeline end up in one group, so choose the safe index. If the group refuses,
            // that is the greatest, because a start may go back to it. Otherwise it is the smallest, because a verdict
            // counts all edits up to it as applied.
            let is_safer =
                if problem.is_some() { state.index > example.index } else { state.index < example.index };
            if is_safer {
                *example = state;
            }
        }

        let mut groups = Vec::from_iter(groups.into_values());
        groups.sort_by_key(|(count, _)| Reverse(*count));
        let others = groups.iter().skip(GROUPS_MAX).map(|(count, _)| count).sum();
        let largest = groups.into_iter().take(GROUPS_MAX).map(|(count, state)| {
            let standing = Standing { active: state.index, problem: state.problem.clone() };
            ReplicaGroup { count, standing, has_guard: state.has_guard }
        });
        Counts { groups: largest.collect(), others }
    }

    /// Sums up the mirrors that are not silent. `None` if there are none.
    fn summary(&self, now: Duration) -> Option<Summary> {
        let counts = |mirror: &&Mirror| mirror.behind_since.is_none_or(|since| now < since + SILENCE_MAX);
        let states = || self.mirrors.values().filter(counts).map(|mirror| &mirror.state);
        let mut problems: Vec<_> =
            states().filter_map(|state| Some((state.problem.as_ref()?, state))).collect();
        problems.sort_by_key(|(problem, state)| (Reverse(problem.index), state.index));
        let problems = problems.into_iter().take(PROBLEMS_MAX).map(|(problem, state)| MirrorProblem {
            mirror: state.name.to_string(),
            active: state.index,
            problem: problem.clone(),
        });
        let mut counts = BTreeMap::new();
        states().for_each(|state| counts.entry(state.keys.as_ptr()).or_insert((0, &state.keys)).0 += 1);
        let (mut counts, mut bytes) = (Vec::from_iter(counts.into_values()), 0);
        counts.sort_by(|a, b| b.cmp(a));
        let keys = counts.into_iter().map(|(count, keys)| {
            bytes += keys.len();
            (count, if bytes <= KEYS_BYTES_MAX { keys.to_vec() } else { Vec::new() })
        });
        Some(Summary {
            keys: keys.collect(),
            mirrors: states().count() as u64,
            index: states().map(|state| state.index).min()?,
            has_guard: states().all(|state| state.has_guard),
            problems: problems.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn state(connection: u64, index: u64, refused: Option<u64>) -> Option<State> {
        let problem =
            refused.map(|index| Problem { key: Key::root(), index: index.into(), reason: "bad".into() });
        Some(State {
            name: format!("web-{connection}").into(),
            index: index.into(),
            problem,
            has_guard: true,
            keys: Arc::default(),
        })
    }

    fn last_edit(index: u64) -> Timeline {
        Timeline { known_since: index.into(), last_earlier_write: index.into(), edits: Vec::new() }
    }

    fn put(tally: &mut Tally, seconds: u64, edit: u64) -> Summary {
        match tally.step(Duration::from_secs(seconds), &last_edit(edit)) {
            Some(Write::Put(summary, _)) => summary,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_summary_names_three_mirrors_that_refuse_the_edit() {
        let mut tally = Tally::default();
        tally.report(Duration::ZERO, 0, state(0, 20, None));
        (1..100)
            .for_each(|connection| tally.report(Duration::ZERO, connection, state(connection, 10, Some(20))));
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
        assert_eq!(tally.step(Duration::from_secs(129), &last_edit(20)), Some(Write::Renew));
        let summary = put(&mut tally, 130, 20);
        assert_eq!((summary.mirrors, summary.index.get()), (2, 15), "a refusal is no silence");
        tally.report(Duration::ZERO, 1, state(1, 20, None));
        assert_eq!(put(&mut tally, 131, 20).mirrors, 3);
    }

    proptest! {
        /// Mirrors come, report and go while writes fail. After each step whose write succeeds, the store has a summary
        /// that claims no edit which a mirror lacks, unless that mirror has been silent for long.
        #[test]
        fn the_stored_summary_follows_the_reports(actions in prop::collection::vec((0..8_u8, 0..4_u64), 0..200)) {
            let (mut tally, mut now, mut edit) = (Tally::default(), Duration::ZERO, 1);
            let (mut mirrors, mut stored) = (BTreeMap::<u64, (u64, Duration)>::new(), None::<(Summary, Duration)>);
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
                if matches!(write, Some(Write::Put(..) | Write::Renew)) && action % 3 == 1 && n < 2 {
                    tally.fail(now);
                    continue;
                }
                match write {
                    Some(Write::Put(summary, _)) => stored = Some((summary, now)),
                    Some(Write::Renew) => stored.as_mut().unwrap().1 = now,
                    Some(Write::Delete | Write::OnlyCounts(_)) => stored = None,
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
