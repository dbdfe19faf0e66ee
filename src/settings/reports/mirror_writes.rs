//! [`MirrorWrites`]: what a member writes about its mirrors of one directory: the mark, copies, the summary and the counts.

use std::sync::Arc;
use std::time::Duration;

use super::fleet::counts::Counts;
use super::fleet::timeline::Timeline;
use super::fleet::{copies, mark};
use super::keys::KeyReport;
use super::record::{self, EXPIRY};
use super::summary::Summary;
use super::tally::{self, Tally, Write};
use crate::base::model::codec;
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, MemberId};
use crate::base::model::key::Key;
use crate::engine::Pending;
use crate::store::{Store, block_on};

/// Maximum number of directories with a summary: each still gets its turn long before its summary expires. Reports
/// about further directories are ignored. One that does not exist gets a summary only while half of them are free.
pub(crate) const DIRECTORIES_MAX: usize = 256;

/// The writes that bring the store up to date with a [`Tally`]. They run without its lock, so that no report waits for a commit.
pub(crate) struct MirrorWrites {
    timeline: Timeline,
    /// The index to which the mark has to rise.
    applied: Option<Index>,
    /// The states that need a copy.
    kept: Vec<Index>,
    summary: Option<Write>,
}

/// [`MirrorWrites`] whose summary is on its way.
pub(crate) struct SubmittedWrites {
    summary: Option<Pending<Vec<Arc<Change>>>>,
    outcome: WriteOutcome,
}

/// The result of [`MirrorWrites`].
pub(crate) struct WriteOutcome {
    /// The index to which the mark was raised. `None` if there was none, or if that has failed.
    marked: Option<Index>,
    /// Whether the writes have described any mirrors.
    had_mirrors: bool,
    has_failed: bool,
}

impl MirrorWrites {
    /// Makes a step of `tally`, and returns the writes that follow from it.
    pub(crate) fn prepare(store: &Store, dir: &Key, tally: &mut Tally, now: Duration) -> Self {
        let index = store.index();
        let timeline = Timeline::read(store, dir, tally.oldest_active().unwrap_or(index), index);
        let summary = tally.step(now, &timeline);
        Self { timeline, applied: tally.unmarked, kept: tally.kept_states(), summary }
    }

    /// Writes the mark and the copies, which is rarely needed, and submits the summary of `member`. The caller can submit
    /// those of other directories before it waits, so that they share a commit.
    pub(crate) fn submit(self, store: &Store, dir: &Key, member: MemberId) -> SubmittedWrites {
        // The mark comes first. Once a verdict says that an edit is applied, no start may go behind it, even if this
        // member crashes and its summary expires.
        let mut marked = self.applied;
        if let Some(applied) = self.applied {
            let mut raise = std::pin::pin!(mark::raise(store, dir, applied));
            if block_on(|context| raise.as_mut().poll(context)).is_err() {
                marked = None;
            }
        }

        for kept in self.kept {
            // The edit log has the state for a long time yet, and the next step tries again.
            let _ = copies::save(store, dir, &self.timeline, kept);
        }

        let had_mirrors = self.summary != Some(Write::Delete);
        let summary = match self.summary {
            Some(Write::Put(summary, counts)) => Some(put_summary(store, dir, member, summary, counts)),
            Some(Write::Renew) => Some(renew_summary(store, dir, member)),
            Some(Write::OnlyCounts(counts)) => Some(put_only_counts(store, dir, member, counts)),
            Some(Write::Delete) => {
                let _ = delete_summary(store, dir, member).wait();
                None
            }
            None => None,
        };
        SubmittedWrites {
            summary,
            outcome: WriteOutcome { marked, had_mirrors, has_failed: marked != self.applied },
        }
    }
}

impl SubmittedWrites {
    pub(crate) fn wait(mut self) -> WriteOutcome {
        self.outcome.has_failed |= self.summary.is_some_and(|summary| summary.wait().is_err());
        self.outcome
    }
}

impl WriteOutcome {
    /// Tells `tally` what is written now. Further reports may have arrived meanwhile.
    pub(crate) fn record_in(self, tally: &mut Tally, now: Duration) {
        if tally.unmarked <= self.marked {
            tally.unmarked = None;
        }
        if self.had_mirrors || tally.oldest_active().is_none() {
            tally.is_announced = true;
        }
        if self.has_failed {
            tally.fail(now);
        }
    }
}

fn put_summary(
    store: &Store,
    dir: &Key,
    member: MemberId,
    mut summary: Summary,
    counts: Counts,
) -> Pending<Vec<Arc<Change>>> {
    let key = Summary::key(dir, member);
    keep_secrets(store, dir, &format!("{key}-secrets"), &summary);

    let bytes_max = store.engine().config().value_bytes;
    if summary.encode().len() > bytes_max {
        summary.keys = vec![(summary.mirrors, Vec::new())];
    }
    let transaction = store
        .txn()
        .put(&key, |put| put.value(summary.encode()).ttl(EXPIRY))
        .put(Counts::key(&key), |put| put.value(counts.encode(bytes_max)).ttl(EXPIRY));
    transaction.submit()
}

fn renew_summary(store: &Store, dir: &Key, member: MemberId) -> Pending<Vec<Arc<Change>>> {
    let key = Summary::key(dir, member);
    let transaction = store
        .txn()
        .put(&key, |put| put.refresh().ttl(EXPIRY))
        .put(Counts::key(&key), |put| put.refresh().ttl(EXPIRY));
    transaction.submit()
}

fn put_only_counts(store: &Store, dir: &Key, member: MemberId, counts: Counts) -> Pending<Vec<Arc<Change>>> {
    let summary_key = Summary::key(dir, member);
    let mut transaction = store.txn();
    if store.get(&summary_key).is_ok() {
        transaction = transaction.delete(&summary_key);
    }

    let key = Counts::key(&summary_key);
    let value = counts.encode(store.engine().config().value_bytes);
    let is_unchanged = store.get(&key).is_ok_and(|stored| stored.value() == value);
    transaction
        .put(key, |put| if is_unchanged { put.refresh() } else { put.value(value) }.ttl(EXPIRY))
        .submit()
}

/// Submits the deletion of the summary and the counts that `member` has written about `dir`. If that fails, they expire.
pub(crate) fn delete_summary(store: &Store, dir: &Key, member: MemberId) -> Pending<Arc<Change>> {
    let key = Summary::key(dir, member);
    drop(store.remove(&key).submit());
    drop(store.remove(Counts::key(&key)).submit());
    // This fails if other members have records or summaries there.
    store.remove(record::directory_of(dir)).dir().submit()
}

/// Adds the secrets of `summary` to those at `key`, so that they stay masked while no mirror runs. That key has no TTL,
/// so only few directories get one, and only those that exist.
fn keep_secrets(store: &Store, dir: &Key, key: &str, summary: &Summary) {
    let kept = store.get(key).map(|node| KeyReport::secrets(node.value())).unwrap_or_default();
    let all = &kept | &summary.keys.iter().flat_map(|(_, keys)| KeyReport::secrets(keys)).collect();
    let are_few = store.get(record::RECORDS).map_or(0, |all| all.children().count()) <= DIRECTORIES_MAX;
    if all != kept && are_few && store.get(dir).is_ok() && codec::encoded_len(&all) <= tally::KEYS_BYTES_MAX {
        drop(store.put(key).value(KeyReport::of_secrets(all)).submit());
    }
}
