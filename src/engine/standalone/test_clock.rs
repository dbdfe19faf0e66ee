//! Lets a test advance the time of a store in memory.
//!
//! Only log time jumps. The monotonic clock and the wall clock do not, so requests keep their deadlines, and the holder of a
//! lease goes on renewing it in real time. For the holder's keys to last until the next renewal, their deadlines move along
//! with the jump. That takes one write per key, however long the jump is.

use std::slice;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::StandaloneEngine;
use super::writer::Writer;
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, millis, ttl_millis};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::engine::clock::TIMEOUT_MAX;
use crate::error::Error;
use crate::state::replica::WriteResult;
use crate::state::tree::{Command, PutCommand, PutMode, Role, Tree, Value};

/// The list of held files is not pruned while it is shorter than this.
const PRUNED_FILES_MIN: usize = 64;

/// What a standalone engine needs in order to advance its time.
#[derive(Default)]
pub(super) struct TestClock {
    /// The sum of all jumps. It changes only under the writer lock.
    skipped_ms: AtomicU64,
    /// Locked only under the writer lock.
    held: Mutex<HeldFiles>,
}

/// The files that locks, leases, registrations and jobs have written.
///
/// The tree cannot tell them apart, because a session that the application has refreshed once also counts as kept alive
/// there. A test expects that session to expire.
#[derive(Default)]
struct HeldFiles {
    /// The key and the creation index of each file. Some of the files may be gone.
    files: Vec<(Key, Index)>,
    /// The length at which `files` is pruned next.
    prune_at: usize,
}

impl TestClock {
    pub(super) fn skipped(&self) -> Duration {
        Duration::from_millis(self.skipped_ms.load(Ordering::Acquire))
    }
}

impl HeldFiles {
    /// Forgets the files that are gone.
    fn prune(&mut self, tree: &Tree) {
        self.files.retain(|(key, created)| tree.get(key).is_ok_and(|file| file.created() == *created));
        self.prune_at = PRUNED_FILES_MIN.max(2 * self.files.len());
    }
}

/// Whether `change` has created a file for a holder that renews it. Any other file becomes kept alive only by an update or
/// a refresh.
fn creates_held_file(Change { node, refresh, .. }: &Change) -> bool {
    node.facts().role() == Some(Role::KeptAlive) && !refresh && node.created() == node.modified()
}

impl StandaloneEngine {
    /// Remembers the held files that a write has created.
    #[inline]
    pub(super) fn note_held_files(&self, result: &WriteResult) {
        let changes = match result {
            _ if self.has_log => return,
            WriteResult::One(change) => slice::from_ref(change),
            WriteResult::Many(changes) => changes,
            WriteResult::V3(_) => return,
        };
        for change in changes.iter().filter(|change| creates_held_file(change)) {
            let mut held = self.test_clock.held.lock();
            if held.files.len() >= held.prune_at {
                held.prune(&self.tree());
            }
            held.files.push((change.node.key().clone(), change.node.created()));
        }
    }

    /// Moves log time forward by `duration`, and expires the keys that are due. The store must have no log.
    pub(in crate::engine) fn advance_time(&self, duration: Duration) -> Result<(), Error> {
        let duration = Duration::from_millis(ttl_millis(duration));
        let mut writer = self.queue.lock_writer();
        self.queue.is_empty(&mut writer)?;
        if writer.failure.is_some() {
            return Err(Error::InvalidRequest {
                reason: "the time of a read-only store cannot be advanced: use `Store::in_memory`",
            });
        }
        let skipped = self.test_clock.skipped().saturating_add(duration);
        if skipped > TIMEOUT_MAX {
            return Err(Error::InvalidRequest {
                reason: "the time of a store can be advanced by at most 1,000 years in all",
            });
        }

        // The TTL of a write that was submitted before this call starts before the jump.
        for _ in 0..self.queue.len() {
            if !self.write_next_batch(&mut writer, &mut Vec::new()) {
                break;
            }
        }
        for file in self.held_files() {
            self.extend(&mut writer, &file, duration);
        }

        // Stop at each timer. The tree would take a timer that fires late for an outage, and grant grace periods.
        while let Some(left) = self.time_to_next_wake()
            && let step = self.test_clock.skipped().saturating_add(left)
            && step < skipped
        {
            self.skip(&mut writer, step);
        }
        self.skip(&mut writer, skipped);

        if let Some(timer) = self.next_timer() {
            self.queue.set_timer(timer);
        }
        MutexGuard::unlock_fair(writer);
        Ok(())
    }

    fn held_files(&self) -> Vec<Node> {
        let mut held = self.test_clock.held.lock();
        let tree = self.tree();
        held.prune(&tree);
        held.files.iter().filter_map(|(key, _)| tree.get(key).ok().cloned()).collect()
    }

    /// Adds `duration` to the TTL of `file`. Its holder copes with that as with a renewal whose response was lost.
    fn extend(&self, writer: &mut Writer, file: &Node, duration: Duration) {
        let Some(ttl) = file.ttl_at(self.now()) else { return };
        let renewal = PutCommand {
            mode: PutMode::Update,
            ttl_ms: Some(millis(ttl.saturating_add(duration))),
            refresh: true,
            facts: file.facts(),
            ..PutCommand::set(file.key().clone(), Value::default())
        };
        // The write fails only if the file has just expired.
        self.write_without_caller(writer, Command::Put(renewal));
    }

    fn time_to_next_wake(&self) -> Option<Duration> {
        let wake = self.tree().next_wake()?;
        Some(wake.since(self.now()))
    }

    /// Sets the sum of all jumps to `skipped`, and expires the keys that are due then.
    fn skip(&self, writer: &mut Writer, skipped: Duration) {
        self.test_clock.skipped_ms.store(millis(skipped), Ordering::Release);
        writer.replica.start_log_time(self.log_clock().base());
        if self.shared.state.is_anything_due(self.now()) {
            self.write_without_caller(writer, Command::Expire);
        }
    }
}
