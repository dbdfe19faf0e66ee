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

/// The maximum number of directories for which a member summarizes its mirrors. It is low enough that every
/// summary is renewed long before it expires. Reports about further directories are ignored. A directory that
/// does not exist is accepted only while less than half of the limit is used.
pub(crate) const DIRECTORIES_MAX: usize = 256;

/// The writes that bring the store up to date with a [`Tally`] of mirror reports. They are performed without
/// holding the tally's lock, so that incoming reports never wait for a commit.
pub(crate) struct MirrorWrites {
    timeline: Timeline,
    /// The newest index that a mirror has applied, if it still has to be saved in the directory's mark.
    applied: Option<Index>,
    /// The indexes of the earlier states that mirrors still run with because they refuse an edit. A copy of
    /// each is saved.
    kept: Vec<Index>,
    summary: Option<SummaryWrite>,
}

/// [`MirrorWrites`] whose summary has been submitted, but may not be committed yet.
pub(crate) struct SubmittedWrites {
    summary: Option<Pending<Vec<Arc<Change>>>>,
    outcome: WriteOutcome,
}

/// The result of [`MirrorWrites`].
pub(crate) struct WriteOutcome {
    /// The applied index that the directory's mark now covers. `None` if there was nothing to save, or if the
    /// write failed.
    marked: Option<Index>,
    /// False if the writes deleted the summary because no mirrors were left.
    had_mirrors: bool,
    has_failed: bool,
}

impl MirrorWrites {
    /// Advances `tally` to the time `now`, and returns the writes that it requires.
    pub(crate) fn prepare(store: &Store, dir: &Key, tally: &mut Tally, now: Duration) -> Self {
        let index = store.index();
        let timeline = Timeline::read(store, dir, tally.oldest_active().unwrap_or(index), index);
        let summary = tally.step(now, &timeline);
        Self { timeline, applied: tally.unmarked, kept: tally.kept_states(), summary }
    }

    /// Writes the mark and the copies if necessary, which is rare, and then submits the summary of `member`
    /// without waiting for it. This lets the caller submit the summaries of several directories, so that they
    /// share a commit.
    pub(crate) fn submit(self, store: &Store, dir: &Key, member: MemberId) -> SubmittedWrites {
        // Write the mark before the summary. Once a client has been told that its edit is applied, no
        // replica may start with older values, even if this member crashes and its summary expires.
        let mut marked = self.applied;
        if let Some(applied) = self.applied {
            let mut raise = std::pin::pin!(mark::raise(store, dir, applied));
            if block_on(|context| raise.as_mut().poll(context)).is_err() {
                marked = None;
            }
        }

        for kept in self.kept {
            // An error can be ignored, because the next round retries, and the edit log keeps the state for
            // much longer than that.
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
    /// Updates `tally` with the outcome of the writes, allowing for reports that arrived while they were in
    /// progress.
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

/// Submits the summary and the counts in one transaction, both with a TTL.
fn put_summary(
    store: &Store,
    dir: &Key,
    member: MemberId,
    mut summary: Summary,
    counts: Counts,
) -> Pending<Vec<Arc<Change>>> {
    let key = Summary::key(dir, member);
    keep_secrets(store, dir, &format!("{key}-secrets"), &summary);

    // If the summary does not fit into one value, drop its key reports.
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

/// Deletes the summary, but writes or renews the counts. This is used when all mirrors are connected but have
/// stopped reporting.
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

/// Submits the deletion of the summary and the counts that `member` has written about `dir`. If that fails,
/// they expire.
pub(crate) fn delete_summary(store: &Store, dir: &Key, member: MemberId) -> Pending<Arc<Change>> {
    let key = Summary::key(dir, member);
    drop(store.remove(&key).submit());
    drop(store.remove(Counts::key(&key)).submit());
    // Remove the parent directory too. This fails harmlessly if it still contains other records or summaries.
    store.remove(record::directory_of(dir)).dir().submit()
}

/// Merges the patterns of secret keys in `summary` into the list stored at `key`, so that their values stay
/// masked even when no mirror is running. Because that list never expires, it is written only for directories
/// that exist, and only for a limited number of them.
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
