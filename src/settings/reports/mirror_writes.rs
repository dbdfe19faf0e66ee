//! Performs the writes that a member makes on behalf of the mirrors that follow one settings directory.
//!
//! These are the [`mark`] of the newest applied edit, [`copies`] of the last good settings, and the mirrors'
//! [`Summary`] and [`Counts`].

use std::sync::Arc;
use std::time::Duration;

use super::fleet::counts::Counts;
use super::fleet::timeline::Timeline;
use super::fleet::{copies, mark};
use super::keys::KeyReport;
use super::record::{self, EXPIRY};
use super::summary::Summary;
use super::tally::{self, SummaryWrite, Tally};
use crate::base::model::codec;
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, MemberId};
use crate::base::model::key::Key;
use crate::engine::Pending;
use crate::store::{Store, block_on};

/// The maximum number of tallies. The limit ensures that the TTLs of all summaries can be renewed in time.
/// Reports about further directories are ignored, which the member reports as a problem.
pub(crate) const DIRECTORIES_MAX: usize = 256;

/// The writes of one round for one directory. They are prepared while the [`Tally`] is locked, and performed
/// after unlocking, so that incoming reports never wait for a commit.
pub(crate) struct MirrorWrites {
    timeline: Timeline,
    /// The newest index that a mirror has applied, or `None` if the watermark already covers it.
    applied: Option<Index>,
    /// The indexes of the earlier states that mirrors still run with because they refuse an edit. A copy of
    /// each state is saved, so that a mirror that restarts can use it too.
    kept: Vec<Index>,
    summary: Option<SummaryWrite>,
}

/// [`MirrorWrites`] whose summary is still waiting to be committed.
pub(crate) struct SubmittedWrites {
    summary: Option<Pending<Vec<Arc<Change>>>>,
    outcome: WriteOutcome,
}

/// The outcome of [`MirrorWrites`], which determines what has to be retried.
pub(crate) struct WriteOutcome {
    /// The applied index, once the watermark covers it or the directory was found to get no watermark. `None`
    /// if there was no index to save, or if the write failed.
    marked: Option<Index>,
    /// False if the summary was deleted, because no mirror used the settings any more.
    had_mirrors: bool,
    has_failed: bool,
}

impl MirrorWrites {
    /// Returns the writes for `dir` that are due at `now`, and schedules the next writes in `tally`.
    pub(crate) fn prepare(store: &Store, dir: &Key, tally: &mut Tally, now: Duration) -> Self {
        let index = store.index();
        let timeline = Timeline::read(store, dir, tally.oldest_active().unwrap_or(index), index);
        let summary = tally.step(now, &timeline);
        Self { timeline, applied: tally.unmarked, kept: tally.kept_states(), summary }
    }

    /// Submits the summary of `member`'s mirrors without waiting for it, so that the summaries of several
    /// directories can share a commit.
    ///
    /// The call occasionally blocks first, to raise the watermark and to save copies. It also blocks to
    /// delete the summary if no mirror is left.
    pub(crate) fn submit(self, store: &Store, dir: &Key, member: MemberId) -> SubmittedWrites {
        // Once a client has been told that mirrors have applied its edit, no starting replica may fall back
        // to before the edit. Clients are told through the summary, which expires if this member crashes. So
        // raise the watermark first. If raising fails, the summary is still written, and both writes are
        // retried.
        let mut marked = self.applied;
        if let Some(applied) = self.applied {
            let mut raise = std::pin::pin!(mark::raise(store, dir, applied));
            if block_on(|context| raise.as_mut().poll(context)).is_err() {
                marked = None;
            }
        }

        for kept in self.kept {
            // An error can be ignored, because the next round retries, and the edit log retains the state for
            // much longer than a round.
            let _ = copies::save(store, dir, &self.timeline, kept);
        }

        let had_mirrors = self.summary != Some(SummaryWrite::Delete);
        let summary = match self.summary {
            Some(SummaryWrite::Put(summary, counts)) => {
                Some(put_summary(store, dir, member, summary, counts))
            }
            Some(SummaryWrite::Renew) => Some(renew_summary(store, dir, member)),
            Some(SummaryWrite::OnlyCounts(counts)) => Some(put_only_counts(store, dir, member, counts)),
            Some(SummaryWrite::Delete) => {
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
    /// Blocks until the write of the summary has succeeded or failed.
    pub(crate) fn wait(mut self) -> WriteOutcome {
        self.outcome.has_failed |= self.summary.is_some_and(|summary| summary.wait().is_err());
        self.outcome
    }
}

impl WriteOutcome {
    /// Tells `tally` what has been written to the store, and schedules a retry if a write failed. Reports
    /// that arrived during the writes remain to be written.
    pub(crate) fn record_in(self, tally: &mut Tally, now: Duration) {
        if tally.unmarked <= self.marked {
            tally.unmarked = None;
        }
        if self.had_mirrors || tally.oldest_active().is_none() {
            tally.is_announced = true;
        }
        if self.has_failed {
            tally.mark_write_failed(now);
        }
    }
}

/// Submits one transaction that stores the summary and the counts of `member`'s mirrors, both with a TTL.
/// Details are dropped if a value would be too large. A separate write permanently records which settings
/// keys are secret.
fn put_summary(
    store: &Store,
    dir: &Key,
    member: MemberId,
    mut summary: Summary,
    counts: Counts,
) -> Pending<Vec<Arc<Change>>> {
    let key = Summary::key(dir, member);
    keep_secrets(store, dir, &format!("{key}-secrets"), &summary);

    // If the summary exceeds the size limit of a value, drop its key reports.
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

/// Performs [`SummaryWrite::OnlyCounts`]: deletes the summary, and writes or renews the `counts`.
fn put_only_counts(store: &Store, dir: &Key, member: MemberId, counts: Counts) -> Pending<Vec<Arc<Change>>> {
    let summary_key = Summary::key(dir, member);
    let mut transaction = store.txn();
    if store.get(&summary_key).is_ok() {
        transaction = transaction.delete(&summary_key);
    }

    let key = Counts::key(&summary_key);
    let value = counts.encode(store.engine().config().value_bytes);
    let is_unchanged = store.get(&key).is_ok_and(|stored| stored.value() == value);
    let transaction = transaction.put(key, |put| {
        let put = if is_unchanged { put.refresh() } else { put.value(value) };
        put.ttl(EXPIRY)
    });
    transaction.submit()
}

/// Submits the deletion of `member`'s summary and counts for `dir`. If the deletion fails, the keys expire.
pub(crate) fn delete_summary(store: &Store, dir: &Key, member: MemberId) -> Pending<Arc<Change>> {
    let key = Summary::key(dir, member);
    drop(store.remove(&key).submit());
    drop(store.remove(Counts::key(&key)).submit());
    // Also remove the parent directory. This fails harmlessly if the directory is not empty.
    store.remove(record::directory_of(dir)).dir().submit()
}

/// Merges the patterns of secret keys in `summary` into the list stored at `key`, so that their values stay
/// masked even when no mirror is running. Because that list never expires, it is written only for directories
/// that exist, and only for a limited number of them. It is left unchanged if the merged list would be too
/// large.
fn keep_secrets(store: &Store, dir: &Key, key: &str, summary: &Summary) {
    let kept = store.get(key).map(|node| KeyReport::secrets(node.value())).unwrap_or_default();
    let mut all = kept.clone();
    for (_, keys) in &summary.keys {
        all.extend(KeyReport::secrets(keys));
    }

    let directories = store.get(record::RECORDS).map_or(0, |records| records.children().count());
    if all != kept
        && directories <= DIRECTORIES_MAX
        && store.get(dir).is_ok()
        && codec::encoded_len(&all) <= tally::KEYS_BYTES_MAX
    {
        drop(store.put(key).value(KeyReport::of_secrets(all)).submit());
    }
}
