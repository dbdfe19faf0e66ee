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

/// The maximum number of settings directories for which a member publishes its mirrors' status. Each status
/// is stored with a TTL, and the limit ensures that all can be renewed in time. Reports about further
/// directories are ignored, which the member reports as a problem.
pub(crate) const DIRECTORIES_MAX: usize = 256;

/// The writes with which a member publishes which settings its mirrors have applied or refused. They are
/// prepared while the mirrors' reports (the [`Tally`]) are locked, and performed after unlocking, so that
/// incoming reports never wait for a commit.
pub(crate) struct MirrorWrites {
    timeline: Timeline,
    /// The index of the newest settings that a mirror has applied, or `None` if it is already saved. It is
    /// saved in a permanent key, to limit how far back a process may go if it starts while the current
    /// settings are invalid.
    applied: Option<Index>,
    /// The indexes of the earlier settings that mirrors still run with because they refuse an edit. A copy of
    /// each version is saved, so that a mirror that restarts can use it too.
    kept: Vec<Index>,
    summary: Option<SummaryWrite>,
}

/// The writes that publish the status of a member's mirrors for one settings directory, while the last of
/// them is still waiting to be committed.
pub(crate) struct SubmittedWrites {
    summary: Option<Pending<Vec<Arc<Change>>>>,
    outcome: WriteOutcome,
}

/// Says whether a member succeeded in storing the status of its mirrors for one settings directory: the
/// summary of their reports, and the newest index that they have applied. It determines what has to be
/// retried.
pub(crate) struct WriteOutcome {
    /// The store index of the newest settings that a mirror has applied, once it has been saved in a
    /// permanent key or found not to need or fit one. `None` if there was no index to save, or if the write
    /// failed.
    marked: Option<Index>,
    /// False if no mirror used the settings any more, so that the member deleted its stored summary of their
    /// status.
    had_mirrors: bool,
    has_failed: bool,
}

impl MirrorWrites {
    /// Returns the writes that are due at `now` to publish the mirrors' reports about `dir`, which are
    /// collected in `tally`. Also schedules the next writes in `tally`.
    pub(crate) fn prepare(store: &Store, dir: &Key, tally: &mut Tally, now: Duration) -> Self {
        let index = store.index();
        let timeline = Timeline::read(store, dir, tally.oldest_active().unwrap_or(index), index);
        let summary = tally.step(now, &timeline);
        Self { timeline, applied: tally.unmarked, kept: tally.kept_states(), summary }
    }

    /// Submits the summary of the status of `member`'s mirrors without waiting for it, so that the summaries
    /// of several directories can share a commit.
    ///
    /// Before that, it occasionally blocks to store the newest index that a mirror has applied, and copies of
    /// the earlier settings that mirrors still run with. It also blocks if no mirror is left, to delete the
    /// summary.
    pub(crate) fn submit(self, store: &Store, dir: &Key, member: MemberId) -> SubmittedWrites {
        // Once a client has been told that mirrors have applied its edit, a process that starts during a
        // later, invalid edit must not fall back to before it. Clients are told through the summary of the
        // mirrors' status, which expires if this member crashes. So first save the applied index in a
        // permanent key. If that fails, the summary is still written, and both are retried.
        let mut marked = self.applied;
        if let Some(applied) = self.applied {
            let mut raise = std::pin::pin!(mark::raise(store, dir, applied));
            if block_on(|context| raise.as_mut().poll(context)).is_err() {
                marked = None;
            }
        }

        for kept in self.kept {
            // Save a copy of the earlier settings that these mirrors still run with. An error can be ignored,
            // because the next round of writes retries, and the edit log retains those settings for much
            // longer than that.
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
    /// Blocks until the write of the summary of the mirrors' status has succeeded or failed.
    pub(crate) fn wait(mut self) -> WriteOutcome {
        self.outcome.has_failed |= self.summary.is_some_and(|summary| summary.wait().is_err());
        self.outcome
    }
}

impl WriteOutcome {
    /// Tells `tally`, which collects the mirrors' reports, what has been written to the store, and schedules
    /// a retry if a write failed. Reports that arrived during the writes remain to be written.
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

/// Submits one transaction that stores the summary of `member`'s mirrors and the number of mirrors with each
/// status. Both keys get a TTL, so that they disappear if the member crashes. Details are dropped if a value
/// would be too large. A separate write permanently records which settings keys are secret.
fn put_summary(
    store: &Store,
    dir: &Key,
    member: MemberId,
    mut summary: Summary,
    counts: Counts,
) -> Pending<Vec<Arc<Change>>> {
    let key = Summary::key(dir, member);
    keep_secrets(store, dir, &format!("{key}-secrets"), &summary);

    // If the summary of the mirrors' status exceeds the size limit of a value, drop its lists of the keys
    // that the mirrors read and ignore.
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

/// Used when all of `member`'s mirrors are connected but have stopped reporting on edits. Deletes the summary
/// of their status, so that nobody waits for them. Writes or renews their `counts`, so that clients still see
/// how many did not answer.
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

/// Submits the deletion of the two keys in which `member` publishes its mirrors' status for the settings in
/// `dir`. If that fails, they expire.
pub(crate) fn delete_summary(store: &Store, dir: &Key, member: MemberId) -> Pending<Arc<Change>> {
    let key = Summary::key(dir, member);
    drop(store.remove(&key).submit());
    drop(store.remove(Counts::key(&key)).submit());
    // Also remove the directory that contained the deleted status keys. This fails harmlessly if it is not
    // empty.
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
