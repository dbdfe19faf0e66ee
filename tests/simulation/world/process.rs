//! An application that opens a member, makes calls, and exits when the member has stopped.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use spinney::cluster::MemberId;
use spinney::internals::ProblemKind;
use spinney::internals::entry::{EntryId, Membership};
use spinney::internals::lineage::{StopKind, WaitReason};
use spinney::internals::member::{self, SteppedMember, Task};
use spinney::internals::replica::Replica;
use spinney::internals::wal::Disk;
use spinney::{Builder, Error, Store};

use super::disk_work::DiskWork;
use super::oracle::MemberFacts;
use super::rpc::PendingRpc;
use super::sockets::Sockets;
use crate::checks::lineage::KnownPeers;
use crate::checks::log_time::TimeSource;
use crate::checks::messages::MessageChecker;
use crate::checks::raft::RaftState;
use crate::checks::reads::{CatchUpChecker, ReadChecker};
use crate::checks::reference_log::CommandResult;
use crate::checks::shedding::SheddingChecker;
use crate::checks::watchers::WatchChecker;

/// How a call of the application has ended.
pub(crate) enum Outcome {
    Opened(Result<Store, Error>),
    Closed,
    /// The write with this number has returned.
    Written(usize, Result<CommandResult, Error>),
    Changed(Result<Option<MemberId>, Error>),
    /// The result does not matter.
    Ignored,
}

#[derive(Default)]
pub(crate) struct Process {
    member: Rc<RefCell<Option<SteppedMember>>>,
    pub(crate) sockets: Sockets,
    pub(super) rpcs: Vec<PendingRpc>,
    pub(super) disk_work: Vec<DiskWork>,
    pub(crate) last_sync_ticks: u64,
    tasks: Vec<Task<'static, ()>>,
    requests: Vec<Pin<Box<dyn Future<Output = Outcome>>>>,
    /// The outcomes of the calls that have ended, until the world handles them.
    outcomes: Vec<Outcome>,
    /// `None` while the store is being opened.
    pub(crate) store: Option<Store>,
    has_reported_wait: Arc<AtomicBool>,
    /// Whether the process was killed during its last step.
    pub(super) is_dead: bool,
    /// The entry that has caused the last of its repeated pauses.
    pub(super) paused_at: Option<EntryId>,

    /// The true state of its member after its last step.
    pub(crate) facts: MemberFacts,
    pub(crate) raft: RaftState,
    /// Its membership after its last step as a leader.
    pub(crate) leads_with: Membership,
    /// Where the application serves clients.
    pub(crate) client_urls: Vec<String>,
    /// Whether the member has come as far as listening, and its start was checked.
    pub(crate) has_started: bool,
    /// Number of ticks for which the process has run.
    pub(crate) ticks: u64,
    /// The values of `ticks` at which the open writes began, by their numbers.
    pub(crate) open_writes: BTreeMap<usize, u64>,
    pub(crate) stop: Option<StopKind>,
    /// The applied members at the last step.
    pub(crate) members: Vec<MemberId>,
    pub(crate) change: Option<Result<Option<MemberId>, Error>>,

    pub(crate) messages: MessageChecker,
    pub(crate) reads: ReadChecker,
    pub(crate) catch_up: CatchUpChecker,
    pub(crate) watches: WatchChecker,
    pub(crate) shedding: SheddingChecker,
    pub(crate) time_source: TimeSource,
    pub(crate) known_peers: KnownPeers,
}

impl Process {
    pub(crate) fn new(builder: Builder, disk: Arc<dyn Disk>, facts: MemberFacts) -> Self {
        let mut process = Self::default();
        process.facts = facts;

        let host = Arc::new(process.sockets.clone());
        let slot = Rc::clone(&process.member);
        let has_reported_wait = Arc::clone(&process.has_reported_wait);
        let open = async move {
            let run = |member| drop(slot.replace(Some(member)));
            let on_wait = move |reason: &WaitReason| {
                let has_reason = *reason != WaitReason::NotAdded(String::new());
                check!(waiting_member_says_why, has_reason, "a member waits without a reason");
                has_reported_wait.store(true, Ordering::Relaxed);
            };
            let store = member::start(host.clone(), disk, builder, run, on_wait).await?;
            let cluster = store.cluster().unwrap();
            if let Err(error) = member::catch_up(&cluster).await {
                if matches!(error, Error::Stopped { .. } | Error::InvalidSetting { .. }) {
                    host.0.lock().refused_start = cluster.stop_reason();
                }
                member::close(&cluster).await;
                return Err(error);
            }
            Ok(store)
        };
        process.requests.push(Box::pin(async { Outcome::Opened(open.await) }));
        process
    }

    /// Makes a call.
    pub(crate) fn request(&mut self, request: impl Future<Output = Outcome> + 'static) {
        let mut request = Box::pin(request);
        match request.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(outcome) => self.outcomes.push(outcome),
            Poll::Pending => self.requests.push(request),
        }
    }

    pub(crate) fn has_requests(&self) -> bool {
        !self.requests.is_empty() || !self.outcomes.is_empty()
    }

    /// Whether there is anything to poll.
    pub(super) fn has_work(&self) -> bool {
        self.has_requests() || !self.tasks.is_empty() || !self.sockets.0.lock().new_tasks.is_empty()
    }

    /// Lets the tasks and the calls continue.
    pub(crate) fn poll(&mut self) {
        self.poll_tasks();

        let context = &mut Context::from_waker(Waker::noop());
        self.requests.retain_mut(|request| {
            let Poll::Ready(outcome) = request.as_mut().poll(context) else { return true };
            self.outcomes.push(outcome);
            false
        });
    }

    pub(super) fn take_outcomes(&mut self) -> Vec<Outcome> {
        std::mem::take(&mut self.outcomes)
    }

    pub(super) fn poll_tasks(&mut self) {
        let context = &mut Context::from_waker(Waker::noop());
        self.tasks.append(&mut self.sockets.0.lock().new_tasks);
        self.tasks.retain_mut(|task| task.as_mut().poll(context).is_pending());
    }

    /// Returns false if the member is ready to close.
    pub(super) fn tick(&mut self) -> bool {
        self.ticks += 1;
        self.member(SteppedMember::tick) != Some(false)
    }

    pub(super) fn close_member(&mut self) {
        self.member.take().unwrap().close();
        self.disk_work.clear();
        self.raft = RaftState::default();
    }

    /// Works with the member, if it runs.
    pub(crate) fn member<T>(&self, work: impl FnOnce(&SteppedMember) -> T) -> Option<T> {
        self.member.borrow().as_ref().map(work)
    }

    pub(crate) fn replica<T>(&self, inspect: impl FnOnce(&Replica) -> T) -> Option<T> {
        self.member(|member| member.replica(inspect))
    }

    /// Whether the operator can see what this process waits for.
    pub(crate) fn explains_wait(&self) -> bool {
        let is_opening = self.store.is_none();
        self.wait_reason().is_some()
            || is_opening && self.has_reported_wait.load(Ordering::Relaxed)
            || self.reports(|kind, text| kind == ProblemKind::Rejoining && text.contains("refuses"))
    }

    pub(crate) fn wait_reason(&self) -> Option<WaitReason> {
        self.member(SteppedMember::wait_reason).flatten()
    }

    pub(crate) fn reports_split_brain(&self) -> bool {
        self.reports(|kind, _| kind == ProblemKind::SecondCluster)
    }

    fn reports(&self, is_meant: impl Fn(ProblemKind, &str) -> bool) -> bool {
        self.store.iter().flat_map(member::problems).any(|(kind, text)| is_meant(kind, &text))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.member.take();
        // The tasks and callbacks refer to the sockets that hold them.
        let state = std::mem::take(&mut *self.sockets.0.lock());
        drop(state);
    }
}
