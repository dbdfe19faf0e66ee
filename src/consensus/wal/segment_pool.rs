//! Prepares empty segments (spares) ahead of time, so that an append rarely has to wait for a new file. A
//! spare is either a new file, or is recycled from a segment that the log has released because it no longer
//! needs it.
//!
//! Without a cluster, each new file is twice as large as the one before, up to the configured size. So a
//! small store takes little space, and its reserve for deletes grows with the data that there is to delete.
//! If a record is too large for the spares, a larger spare is added, and the log passes through the smaller
//! spares. These spares are never removed first, because on a full disk they could not be replaced.
//!
//! Sequence numbers never have gaps, because old segments are removed from the front and new ones are added at the
//! end.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use parking_lot::Mutex;

use super::disk::Region;
use super::error::WalError;
use super::segment::{EmptySegment, RECORDS_START, SegmentHeader, name_of, rounded};
use super::segment_allocator::{SegmentAllocator, write_zeros};

/// Segments that the log no longer needs are recycled until this many spares are ready. Any others are
/// deleted.
const SPARES_MAX: usize = 2;

/// After a spare segment was deleted to free space on a full disk, this many calls of [`SegmentPool::job`]
/// skip creating a new one, which would take the freed space again.
const REQUESTS_TO_SKIP: u32 = 16;

/// A file operation that prepares a spare segment, or disposes of a segment that the log no longer needs.
#[derive(Clone, Copy, Debug)]
enum SpareTask {
    /// Create a spare in a new file.
    Create { sequence: u64, bytes: u32 },
    /// Create the spare `sequence` by reusing the file of `released`, the oldest segment that is no longer
    /// needed.
    Recycle { released: u64, sequence: u64 },
    /// Delete `released`, the oldest segment that is no longer needed.
    Remove { released: u64 },
}

impl SpareTask {
    /// Carries out the task. Returns the new spare segment, or `None` if the task only removes a file.
    fn run(self, allocator: &SegmentAllocator) -> Result<Option<EmptySegment>, WalError> {
        match self {
            Self::Create { sequence, bytes } => allocator.create(sequence, bytes).map(Some),
            Self::Recycle { released, sequence } => allocator.recycle(released, sequence).map(Some),
            // The file may be gone already, because a failed attempt to recycle it may have renamed it.
            Self::Remove { released } => {
                if allocator.files.names()?.contains(&name_of(released)) {
                    allocator.files.remove(&name_of(released))?;
                }
                allocator.files.sync_directory().map(|()| None)
            }
        }
    }
}

/// Slow file work that is meant to run on another thread: it prepares an empty (spare) segment, or removes an
/// old segment.
///
/// The log collects the result when it next needs a spare. If the job has not started by then, the log
/// cancels it and does the work itself, unless the previous attempt failed. Dropping a job without running it
/// is safe: the log hands out the work again.
pub struct SpareJob {
    allocator: SegmentAllocator,
    task: SpareTask,
    state: Arc<Mutex<SpareJobState>>,
}

impl SpareJob {
    /// Runs the job, unless the log has cancelled it. If the log needs a spare segment in the meantime, the
    /// log waits for the job to finish.
    ///
    /// Disk errors are returned only so that the caller can report them, because the log learns of the
    /// failure by itself. [`WalError::NoSpace`] is transient.
    pub fn run(self) -> Result<(), WalError> {
        let mut state = self.state.lock();
        if !matches!(*state, SpareJobState::Pending) {
            return Ok(());
        }
        match self.task.run(&self.allocator) {
            Ok(made) => {
                *state = SpareJobState::Done(made);
                Ok(())
            }
            Err(error) => {
                *state = SpareJobState::Failed(error.reason());
                Err(error)
            }
        }
    }
}

/// Progress of a [`SpareJob`], shared between the job and the log.
enum SpareJobState {
    Pending,
    /// The job succeeded. Contains the new spare segment, unless the job only removed a file.
    Done(Option<EmptySegment>),
    /// The job failed with this error message.
    Failed(String),
    /// The log has taken the job's result, or has cancelled the job before it started.
    Collected,
}

/// Segment that the log no longer needs.
struct ReleasedSegment {
    sequence: u64,
    bytes: u32,
    /// True if an attempt to recycle the file has failed.
    is_unusable: bool,
}

/// Keeps empty (spare) segments ready for the log, and recycles or removes the segments that it no longer
/// needs.
pub(super) struct SegmentPool {
    allocator: SegmentAllocator,
    spares: VecDeque<EmptySegment>,
    /// Sequence number that the next new spare segment will get.
    next_sequence: u64,
    /// Size of the next new file, unless a record needs a larger one.
    next_bytes: u32,
    /// The size of the spare that a record is waiting for, or 0 if any spare will do.
    wanted_bytes: u32,
    /// Segments that the log no longer needs, oldest first. They are recycled or removed in this order, so
    /// that the sequence numbers on disk never have a gap.
    released: VecDeque<ReleasedSegment>,
    /// The job that was handed out to run on another thread, until its result is collected.
    current_job: Option<(SpareTask, Arc<Mutex<SpareJobState>>)>,
    /// Reason why the last attempt to create a spare failed, if it did.
    failed: Option<String>,
    /// Reason why the last attempt to create a larger spare, to follow a spare that is ready, failed. Such a
    /// failure does not affect small records.
    failed_to_grow: Option<String>,
    /// Number of further calls of [`SegmentPool::job`] that skip creating a spare segment, because one was
    /// just deleted to free disk space.
    requests_to_skip: u32,
}

impl SegmentPool {
    /// Creates a pool with the existing `spares`, which follow the segment `active`.
    pub(super) fn new(
        allocator: SegmentAllocator,
        spares: VecDeque<EmptySegment>,
        active: SegmentHeader,
    ) -> Self {
        let newest = spares.back().map_or(active, |spare| spare.header);
        Self {
            next_sequence: newest.sequence + 1,
            next_bytes: allocator.segment_bytes.min(2 * newest.bytes),
            wanted_bytes: 0,
            allocator,
            spares,
            released: VecDeque::new(),
            current_job: None,
            failed: None,
            failed_to_grow: None,
            requests_to_skip: 0,
        }
    }

    /// Number of spares that are ready.
    pub(super) fn ready_count(&self) -> usize {
        self.spares.len()
    }

    /// Returns how many spares the log consumes up to and including the first spare of at least `bytes`
    /// bytes. If no spare is that large, the count includes a spare that has yet to be created.
    pub(super) fn spares_until(&self, bytes: u32) -> usize {
        1 + self.spares.iter().take_while(|spare| spare.header.bytes < bytes).count()
    }

    pub(super) fn has_spare_of(&self, bytes: u32) -> bool {
        self.spares.iter().any(|spare| spare.header.bytes >= bytes)
    }

    /// Makes the next jobs create a spare of at least `bytes` bytes, unless there is one.
    pub(super) fn request_spare(&mut self, bytes: u32) {
        if !self.has_spare_of(bytes) {
            self.wanted_bytes = self.wanted_bytes.max(bytes);
        }
    }

    /// Gives all new files the full size.
    pub(super) fn skip_small_sizes(&mut self) {
        self.next_bytes = self.full_bytes();
    }

    /// Returns why the last attempt to create a spare of any size has failed, if it has.
    pub(super) fn failure(&self) -> Option<&str> {
        self.failed.as_deref().or(self.failed_to_grow.as_deref())
    }

    /// The size of the segments of a log that has stopped growing.
    pub(super) fn full_bytes(&self) -> u32 {
        self.allocator.segment_bytes
    }

    /// Whether a spare of `bytes` bytes can be expected soon, because the last attempt to create one has not failed.
    pub(super) fn can_expect(&self, bytes: u32) -> bool {
        let needs_larger = !self.spares.is_empty() && !self.has_spare_of(bytes);
        self.failed.is_none() && !(needs_larger && self.failed_to_grow.is_some())
    }

    /// Whether the last attempt to create a spare failed.
    pub(super) fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// Adds a segment that the log no longer needs. Segments are added in order.
    pub(super) fn add_released(&mut self, sequence: u64, bytes: u32) {
        self.released.push_back(ReleasedSegment { sequence, bytes, is_unusable: false });
    }

    /// Returns the next job, or `None` if there is no work or the previous job is still outstanding. After a
    /// job has failed, the next call returns a retry without any delay.
    pub(super) fn job(&mut self) -> Option<SpareJob> {
        self.collect_job(WaitMode::NonBlocking);
        if self.current_job.is_some() {
            return None;
        }

        let task = self.task()?;
        if matches!(task, SpareTask::Create { .. }) && self.requests_to_skip > 0 {
            self.requests_to_skip -= 1;
            return None;
        }

        let state = Arc::new(Mutex::new(SpareJobState::Pending));
        self.current_job = Some((task, Arc::clone(&state)));
        Some(SpareJob { allocator: self.allocator.clone(), task, state })
    }

    /// Returns the next spare. Creates one if none is ready.
    pub(super) fn take(&mut self) -> Result<EmptySegment, WalError> {
        self.ensure_spare(0)?;
        self.spares.pop_front().ok_or_else(|| self.no_space())
    }

    /// Makes sure that a spare segment of at least `bytes` bytes is ready, and creates one on this thread if
    /// necessary. If the last attempt to create one failed, this returns [`WalError::NoSpace`] and leaves the retry
    /// to a background job.
    pub(super) fn ensure_spare(&mut self, bytes: u32) -> Result<(), WalError> {
        if self.has_spare_of(bytes) {
            return Ok(());
        }
        self.request_spare(bytes);

        // Normally a job that has not started is cancelled, and its work is done below. After a failure, only
        // jobs retry, so a pending job must be kept.
        let wait = if self.can_expect(bytes) { WaitMode::Blocking } else { WaitMode::WhileRunning };
        self.collect_job(wait);

        // This may take several iterations, because a task that removes a file produces no spare.
        while !self.has_spare_of(bytes) {
            if !self.can_expect(bytes) {
                return Err(self.no_space());
            }
            let Some(task) = self.task() else { break };
            match task.run(&self.allocator) {
                Ok(made) => self.on_success(task, made),
                Err(error) => {
                    self.on_failure(task, error.reason());
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Reserves disk space up to the offset `end` in the first spare that is large enough, and in the spares
    /// before it.
    pub(super) fn reserve_in_spares(&mut self, end: u32) -> Result<(), WalError> {
        self.ensure_spare(end)?;

        let needed = self.spares_until(end);
        for EmptySegment { header, region } in self.spares.iter_mut().take(needed) {
            // The file is preallocated, so only a copy-on-write file system needs more space to overwrite it.
            if region.is_copy_on_write() {
                let reserved = write_zeros(&mut **region, RECORDS_START, header.bytes.min(end));
                reserved.map_err(self.allocator.files.io_error("write", &name_of(header.sequence)))?;
            }
        }
        Ok(())
    }

    /// Puts an unused spare back.
    pub(super) fn put_back(&mut self, header: SegmentHeader, region: Box<dyn Region>) {
        self.spares.push_front(EmptySegment { header, region });
    }

    /// Deletes the newest spare segment to free space on a full disk. Later [`WalError::NoSpace`] errors give
    /// `why` as their reason.
    pub(super) fn remove_last(&mut self, why: String) -> Result<(), WalError> {
        self.collect_job(WaitMode::Blocking);
        if let Some(EmptySegment { header, region }) = self.spares.pop_back() {
            // The file system frees the space when the file is closed.
            drop(region);
            self.next_sequence = header.sequence;
            self.next_bytes = header.bytes;
            self.wanted_bytes = 0;
            self.failed = Some(why);
            self.requests_to_skip = REQUESTS_TO_SKIP;
            self.allocator.files.remove(&name_of(header.sequence))?;
        }
        Ok(())
    }

    /// Deletes a second spare if the first one has the full size, and thus is the whole reserve for a full disk.
    pub(super) fn remove_surplus(&mut self) -> Result<(), WalError> {
        self.collect_job(WaitMode::Blocking);
        let has_reserve = self.spares.front().is_some_and(|spare| spare.header.bytes == self.full_bytes());
        if has_reserve && self.spares.len() > 1 {
            self.remove_last("the log is being closed".to_owned())?;
        }
        Ok(())
    }

    /// Deletes the segments that the log no longer needs, on this thread. Stops at the first error, so that the
    /// sequence numbers on disk have no gap.
    pub(super) fn remove_released(&mut self) -> Result<(), WalError> {
        self.collect_job(WaitMode::Blocking);

        // Without a spare, keep one file to recycle. If the disk fills up, the next start could not create one.
        let kept = if self.spares.is_empty() { 1 } else { 0 };
        while self.released.len() > kept
            && let Some(oldest) = self.released.front()
        {
            SpareTask::Remove { released: oldest.sequence }.run(&self.allocator)?;
            self.released.pop_front();
        }
        Ok(())
    }

    /// Builds the error to return when a spare segment is needed but none is available.
    pub(super) fn no_space(&self) -> WalError {
        let why = self.failure().unwrap_or("no spare segment is ready").to_owned();
        WalError::NoSpace { path: self.allocator.files.path(&name_of(self.next_sequence)), why }
    }

    /// Chooses what to do next. Old segments are recycled or removed before any new file is created.
    fn task(&self) -> Option<SpareTask> {
        let sequence = self.next_sequence;
        match self.released.front() {
            Some(oldest) if self.should_recycle(oldest) => {
                Some(SpareTask::Recycle { released: oldest.sequence, sequence })
            }
            Some(oldest) => Some(SpareTask::Remove { released: oldest.sequence }),
            None if self.spares.is_empty() => Some(SpareTask::Create { sequence, bytes: self.next_bytes }),
            None if self.has_spare_of(self.wanted_bytes) => None,
            None => {
                let bytes = rounded(self.wanted_bytes).max(self.next_bytes).min(self.full_bytes());
                Some(SpareTask::Create { sequence, bytes })
            }
        }
    }

    /// Whether to recycle `released` instead of removing it. A file from the time when the log was small is
    /// normally removed. It is kept if the log has no other spare or the disk is full, because the space that
    /// it frees may not be enough for a new file.
    fn should_recycle(&self, released: &ReleasedSegment) -> bool {
        if released.is_unusable || released.bytes > self.full_bytes() || self.spares.len() >= SPARES_MAX {
            return false;
        }
        released.bytes == self.full_bytes() || self.spares.is_empty() || self.has_failed()
    }

    /// Takes the result of the outstanding background job, if it has finished. `wait` says what to do if it
    /// has not.
    pub(super) fn collect_job(&mut self, wait: WaitMode) {
        let Some((task, shared)) = &self.current_job else { return };
        let task = *task;
        let outcome = {
            // A job holds this lock for as long as it runs.
            let state = match wait {
                WaitMode::WhileRunning | WaitMode::Blocking => Some(shared.lock()),
                WaitMode::NonBlocking => shared.try_lock(),
            };
            let Some(mut state) = state else { return };

            // If the pool holds the only reference, the job was dropped and will never run.
            let may_be_run = wait != WaitMode::Blocking && Arc::strong_count(shared) > 1;
            if matches!(*state, SpareJobState::Pending) && may_be_run {
                return;
            }
            mem::replace(&mut *state, SpareJobState::Collected)
        };

        self.current_job = None;
        match outcome {
            SpareJobState::Done(made) => self.on_success(task, made),
            SpareJobState::Failed(why) => self.on_failure(task, why),
            SpareJobState::Pending | SpareJobState::Collected => {}
        }
    }

    fn on_success(&mut self, task: SpareTask, made: Option<EmptySegment>) {
        if matches!(task, SpareTask::Recycle { .. } | SpareTask::Remove { .. }) {
            self.released.pop_front();
        }
        if let Some(spare) = made {
            assert_eq!(spare.header.sequence, self.next_sequence, "spares come in order");
            if spare.header.bytes >= self.wanted_bytes {
                self.wanted_bytes = 0;
            }
            self.next_bytes = self.next_bytes.max(2 * spare.header.bytes).min(self.full_bytes());
            self.spares.push_back(spare);
            self.next_sequence += 1;
        }
        self.failed = None;
        self.failed_to_grow = None;
    }

    fn on_failure(&mut self, task: SpareTask, why: String) {
        if let (SpareTask::Recycle { .. }, Some(oldest)) = (task, self.released.front_mut()) {
            oldest.is_unusable = true;
        }

        if matches!(task, SpareTask::Create { .. }) && !self.spares.is_empty() {
            self.failed_to_grow = Some(why);
        } else {
            self.failed = Some(why);
        }
    }
}

/// Behaviour of [`SegmentPool::collect_job`] while the job is not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitMode {
    /// Returns at once, and lets the job run later or continue.
    NonBlocking,
    /// Waits for the job if it is running. If it has not started, it may still run later.
    WhileRunning,
    /// Waits for the job if it is running. If it has not started, it is cancelled.
    Blocking,
}

impl Drop for SegmentPool {
    /// Waits for a running job and cancels a pending one, so that no job changes the directory after the log
    /// is gone.
    fn drop(&mut self) {
        self.collect_job(WaitMode::Blocking);
    }
}
