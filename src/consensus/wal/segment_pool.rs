//! Spare segments: created ahead of time, or recycled from released segments.
//!
//! ```text
//!   nothing ── zeros, header ──► .wal.tmp ── rename ──► spare      each arrow is durable before the next one
//!   released segment ── rename ──► .wal.tmp ── header ── rename ──► spare
//! ```
//! So a file with a segment's name always has its full length and a durable header. The sequences of all
//! segments are always consecutive: old segments are removed from the front, and new ones are added at the
//! end.

use std::collections::VecDeque;
use std::io;
use std::mem;
use std::sync::Arc;

use parking_lot::Mutex;

use super::UNFINISHED_SUFFIX;
use super::disk::{Files, Region};
use super::error::WalError;
use super::opening::Opening;
use super::record::{self, RecordFormat};
use super::segment::{EmptySegment, Header, Identity, Position, RECORDS_START, name_of};

/// Maximum number of spares that are made from released segments. Further released segments are removed.
const SPARES_MAX: usize = 2;

/// Number of requests for a job that do not create a spare, after one was removed to free its space.
const REQUESTS_TO_SKIP: u32 = 16;

/// Size of one write of zeros. Larger writes create large folios in the page cache, and each sync of a record
/// would write a whole folio.
pub(super) const ZEROS: [u8; 4096] = [0; 4096];

/// Writes zeros from `start` to `end`.
pub(super) fn write_zeros(region: &mut dyn Region, start: u32, end: u32) -> io::Result<()> {
    let offsets = (start..end).step_by(ZEROS.len());
    offsets
        .map(|from| (from, ZEROS.len().min((end - from) as usize)))
        .try_for_each(|(from, length)| region.write(from as usize, &ZEROS[..length]))
}

/// Creates segment files.
#[derive(Clone, Debug)]
pub(super) struct SegmentAllocator {
    pub(super) files: Files,
    pub(super) identity: Identity,
    pub(super) segment_bytes: u32,
    pub(super) salt_seed: u64,
}

impl SegmentAllocator {
    /// Creates a segment in a new file.
    pub(super) fn create(&self, sequence: u64) -> Result<EmptySegment, WalError> {
        let unfinished = name_of(sequence) + UNFINISHED_SUFFIX;
        let made = self.fill(&unfinished).and_then(|()| self.finish(&unfinished, sequence));
        if made.is_err() {
            self.files.discard(&unfinished);
        }
        made
    }

    /// Creates a segment that has its opening record before it gets its name. Returns the segment and the end
    /// of that record.
    pub(super) fn create_first(
        &self,
        sequence: u64,
        opening: &Opening,
    ) -> Result<(EmptySegment, u32), WalError> {
        let unfinished = name_of(sequence) + UNFINISHED_SUFFIX;
        let start = Position::start_of(sequence);
        let mut end = start.offset;
        let made = self.fill(&unfinished).and_then(|()| {
            self.finish_with(&unfinished, sequence, |header, region| {
                let mut record = Vec::new();
                record::encode(&mut record, opening);
                RecordFormat::new(header.salt).finish(&mut record, start.offset, start);
                end += record.len() as u32;
                region.write(start.offset as usize, &record)
            })
        });
        if made.is_err() {
            self.files.discard(&unfinished);
        }
        made.map(|segment| (segment, end))
    }

    /// Creates a file of zeros. Every byte is written: a full disk could refuse a record in a hole, and in
    /// blocks that are allocated but unwritten, each sync would commit the file system's journal.
    fn fill(&self, name: &str) -> Result<(), WalError> {
        let mut file = self.files.create(name)?;
        for _ in 0..self.segment_bytes as usize / ZEROS.len() {
            file.write_all(&ZEROS).map_err(self.files.io_error("write", name))?;
        }
        file.sync().map_err(self.files.io_error("sync", name))
    }

    /// Creates a segment in the file of the released segment `from`. Its old bytes stay, and are invalid
    /// under the new salt.
    fn recycle(&self, from: u64, sequence: u64) -> Result<EmptySegment, WalError> {
        let unfinished = name_of(sequence) + UNFINISHED_SUFFIX;
        let moved = self.files.rename(&name_of(from), &unfinished);
        let made = moved.and_then(|()| self.finish(&unfinished, sequence));
        if made.is_err() {
            self.files.discard(&unfinished);
        }
        made
    }

    /// Writes the header to a file of the right length, then renames it to the segment's name.
    fn finish(&self, unfinished: &str, sequence: u64) -> Result<EmptySegment, WalError> {
        self.finish_with(unfinished, sequence, |_, _| Ok(()))
    }

    /// Does the same as [`Self::finish`]. `write` adds data after the header.
    fn finish_with(
        &self,
        unfinished: &str,
        sequence: u64,
        write: impl FnOnce(&Header, &mut dyn Region) -> io::Result<()>,
    ) -> Result<EmptySegment, WalError> {
        let header = Header::new(self.identity, sequence, self.segment_bytes, self.salt_seed);
        let mut region = self.files.map(unfinished)?;
        let written = region.write(0, &header.encode_block()).and_then(|()| write(&header, &mut *region));
        written.map_err(self.files.io_error("write", unfinished))?;
        region.syncer().sync().map_err(self.files.io_error("sync", unfinished))?;
        self.files.rename(unfinished, &name_of(sequence))?;
        Ok(EmptySegment { header, region })
    }

    fn run(&self, task: Task) -> Result<Option<EmptySegment>, WalError> {
        match task {
            Task::Create { sequence } => self.create(sequence).map(Some),
            Task::Recycle { released, sequence } => self.recycle(released, sequence).map(Some),
            // A failed attempt to recycle the segment may have renamed it.
            Task::Remove { released } => {
                if self.files.names()?.contains(&name_of(released)) {
                    self.files.remove(&name_of(released))?;
                }
                self.files.sync_directory().map(|()| None)
            }
        }
    }
}

/// Next task of the pool.
#[derive(Clone, Copy, Debug)]
enum Task {
    /// Create a spare in a new file.
    Create { sequence: u64 },
    /// Create a spare in the file of the oldest released segment.
    Recycle { released: u64, sequence: u64 },
    /// Remove the oldest released segment.
    Remove { released: u64 },
}

/// Slow work on spare segments, to run on another thread.
///
/// The log collects the result when it next needs a spare. If it needs a spare before the job runs, it does
/// the work itself, unless the last attempt has failed. A job that is dropped counts as not done.
pub struct SpareJob {
    allocator: SegmentAllocator,
    task: Task,
    state: Arc<Mutex<JobState>>,
}

impl SpareJob {
    /// Runs the job. If the log needs a spare meanwhile, it waits.
    ///
    /// Returns the errors of the disk, for the caller to report; the log knows them already.
    /// [`WalError::NoSpace`] is temporary.
    pub fn run(self) -> Result<(), WalError> {
        let mut state = self.state.lock();
        if !matches!(*state, JobState::Pending) {
            return Ok(());
        }
        match self.allocator.run(self.task) {
            Ok(made) => {
                *state = JobState::Done(made);
                Ok(())
            }
            Err(error) => {
                *state = JobState::Failed(error.reason());
                Err(error)
            }
        }
    }
}

/// State of a job.
enum JobState {
    Pending,
    Done(Option<EmptySegment>),
    /// Contains the reason.
    Failed(String),
    /// The log no longer waits for this job.
    Collected,
}

/// Segment that the log no longer needs.
struct Released {
    sequence: u64,
    /// The file has the size of new segments, and no attempt to recycle it has failed.
    reusable: bool,
}

/// Spare segments, and released segments to make more from.
pub(super) struct SegmentPool {
    allocator: SegmentAllocator,
    spares: VecDeque<EmptySegment>,
    /// Sequence of the next spare.
    next_sequence: u64,
    /// Released segments, oldest first. They are recycled or removed in this order, so that no gap appears.
    released: VecDeque<Released>,
    /// The job that another thread has.
    current_job: Option<(Task, Arc<Mutex<JobState>>)>,
    /// Reason why the last attempt to create a spare failed, if it did.
    failed: Option<String>,
    /// Number of requests that will not create a spare: see [`REQUESTS_TO_SKIP`].
    requests_to_skip: u32,
}

impl SegmentPool {
    /// Creates the pool of a log. `next_sequence` is the sequence after the active segment.
    pub(super) fn new(
        allocator: SegmentAllocator,
        spares: VecDeque<EmptySegment>,
        next_sequence: u64,
    ) -> Self {
        let next_sequence = next_sequence + spares.len() as u64;
        Self {
            allocator,
            spares,
            next_sequence,
            released: VecDeque::new(),
            current_job: None,
            failed: None,
            requests_to_skip: 0,
        }
    }

    /// Number of spares that are ready.
    pub(super) fn ready(&self) -> usize {
        self.spares.len()
    }

    /// Whether the last attempt to create a spare failed.
    pub(super) fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// Adds a segment that the log no longer needs. Segments are added in order.
    pub(super) fn add_released(&mut self, sequence: u64, bytes: u32) {
        self.released.push_back(Released { sequence, reusable: bytes == self.allocator.segment_bytes });
    }

    /// Returns the next job, if there is one. After a failure, each call returns another attempt.
    pub(super) fn job(&mut self) -> Option<SpareJob> {
        self.collect_job(WaitMode::NonBlocking);
        if self.current_job.is_some() {
            return None;
        }
        let task = self.task()?;
        if matches!(task, Task::Create { .. }) && self.requests_to_skip > 0 {
            self.requests_to_skip -= 1;
            return None;
        }
        let state = Arc::new(Mutex::new(JobState::Pending));
        self.current_job = Some((task, Arc::clone(&state)));
        Some(SpareJob { allocator: self.allocator.clone(), task, state })
    }

    /// Returns the next spare. Creates one if none is ready.
    pub(super) fn take(&mut self) -> Result<EmptySegment, WalError> {
        self.ensure_spare()?;
        self.spares.pop_front().ok_or_else(|| self.no_space())
    }

    /// Creates a spare if none is ready, unless the last attempt failed.
    pub(super) fn ensure_spare(&mut self) -> Result<(), WalError> {
        if !self.spares.is_empty() {
            return Ok(());
        }
        // After a failure only a job tries again, so it must not be cancelled.
        self.collect_job(if self.has_failed() { WaitMode::WhileRunning } else { WaitMode::Blocking });
        while self.spares.is_empty() {
            if self.failed.is_some() {
                return Err(self.no_space());
            }
            let Some(task) = self.task() else { break };
            match self.allocator.run(task) {
                Ok(made) => self.on_success(task, made),
                Err(error) => {
                    self.on_failure(task, error.reason());
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Reserves disk space for `bytes` bytes of records in the next spare.
    pub(super) fn reserve_in_next(&mut self, bytes: usize) -> Result<(), WalError> {
        self.ensure_spare()?;
        let Some(EmptySegment { header, region }) = self.spares.front_mut() else {
            return Err(self.no_space());
        };
        if !region.moves_pages() {
            return Ok(());
        }
        let end = RECORDS_START as usize + bytes;
        let reserved = write_zeros(&mut **region, RECORDS_START, header.bytes.min(end as u32));
        reserved.map_err(self.allocator.files.io_error("write", &name_of(header.sequence)))
    }

    /// Puts an unused spare back.
    pub(super) fn put_back(&mut self, header: Header, region: Box<dyn Region>) {
        self.spares.push_front(EmptySegment { header, region });
    }

    /// Removes the last spare to free its space on a full disk. `why` is the reason that later errors give.
    pub(super) fn remove_last(&mut self, why: String) -> Result<(), WalError> {
        self.collect_job(WaitMode::Blocking);
        if let Some(EmptySegment { header, region }) = self.spares.pop_back() {
            // The file system frees the space when the file is closed.
            drop(region);
            self.next_sequence = header.sequence;
            self.failed = Some(why);
            self.requests_to_skip = REQUESTS_TO_SKIP;
            self.allocator.files.remove(&name_of(header.sequence))?;
        }
        Ok(())
    }

    /// Returns the error for a missing spare.
    pub(super) fn no_space(&self) -> WalError {
        let why = self.failed.clone().unwrap_or_else(|| "no spare segment is ready".to_owned());
        WalError::NoSpace { path: self.allocator.files.path(&name_of(self.next_sequence)), why }
    }

    fn task(&self) -> Option<Task> {
        let sequence = self.next_sequence;
        match self.released.front() {
            Some(Released { sequence: released, reusable: true }) if self.spares.len() < SPARES_MAX => {
                Some(Task::Recycle { released: *released, sequence })
            }
            Some(Released { sequence: released, .. }) => Some(Task::Remove { released: *released }),
            None if self.spares.is_empty() => Some(Task::Create { sequence }),
            None => None,
        }
    }

    /// Collects the result of the job that another thread has, if it is finished.
    pub(super) fn collect_job(&mut self, wait: WaitMode) {
        let Some((task, shared)) = &self.current_job else { return };
        let task = *task;
        let outcome = {
            let state = match wait {
                WaitMode::WhileRunning | WaitMode::Blocking => Some(shared.lock()),
                WaitMode::NonBlocking => shared.try_lock(),
            };
            let Some(mut state) = state else { return };
            let may_be_run = wait != WaitMode::Blocking && Arc::strong_count(shared) > 1;
            if matches!(*state, JobState::Pending) && may_be_run {
                return;
            }
            mem::replace(&mut *state, JobState::Collected)
        };
        self.current_job = None;
        match outcome {
            JobState::Done(made) => self.on_success(task, made),
            JobState::Failed(why) => self.on_failure(task, why),
            JobState::Pending | JobState::Collected => {}
        }
    }

    fn on_success(&mut self, task: Task, made: Option<EmptySegment>) {
        if matches!(task, Task::Recycle { .. } | Task::Remove { .. }) {
            self.released.pop_front();
        }
        if let Some(spare) = made {
            assert_eq!(spare.header.sequence, self.next_sequence, "spares come in order");
            self.spares.push_back(spare);
            self.next_sequence += 1;
        }
        self.failed = None;
    }

    fn on_failure(&mut self, task: Task, why: String) {
        if let (Task::Recycle { .. }, Some(oldest)) = (task, self.released.front_mut()) {
            oldest.reusable = false;
        }
        self.failed = Some(why);
    }
}

/// Behaviour of [`SegmentPool::collect_job`] while the job is not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitMode {
    /// Leaves the job alone.
    NonBlocking,
    /// Waits for a job that has started, and leaves another one alone.
    WhileRunning,
    /// Waits for a job that has started, and cancels another one.
    Blocking,
}

impl Drop for SegmentPool {
    /// Waits for a running job. After that, no thread changes the directory.
    fn drop(&mut self) {
        self.collect_job(WaitMode::Blocking);
    }
}
