//! A program that opens a member, makes calls, and exits when the member has stopped.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use spinney::internals::lineage::StopKind;
use spinney::internals::member::{self, SteppedMember, Task};
use spinney::internals::replica::Replica;
use spinney::internals::wal::Disk;
use spinney::{Builder, Error, MemberId, Store};

use super::sockets::Sockets;
use super::truth::Facts;
use super::wires::OpenCall;

/// How a call of the program has ended.
pub(super) enum Outcome {
    Opened(Result<Store, Error>),
    Closed,
    /// The write with this number was acknowledged.
    Written(u64),
    /// It has failed, and may have been applied only if `is_unknown`.
    NotWritten {
        number: u64,
        is_unknown: bool,
    },
    /// A linearizable read that began at this tick was answered.
    Read(u64),
    Changed(Result<Option<MemberId>, Error>),
    /// The result does not matter.
    Ignored,
}

pub(super) struct Process {
    member: Rc<RefCell<Option<SteppedMember>>>,
    pub(super) sockets: Sockets,
    pub(super) calls: Vec<OpenCall>,
    tasks: Vec<Task<'static, ()>>,
    requests: Vec<Pin<Box<dyn Future<Output = Outcome>>>>,
    /// `None` while the store is being opened.
    pub(super) store: Option<Store>,
    has_reported_wait: Arc<AtomicBool>,

    /// Whether the member has come as far as listening, and was judged for that.
    pub(super) has_started: bool,
    /// The tick at which the process began, and the number of writes that had been acknowledged by then. `None` if its
    /// directory was empty.
    pub(super) began: Option<(u64, usize)>,
    /// Number of ticks for which it has run.
    pub(super) ticks: u64,
    /// The values of `ticks` at which the open writes began, by their numbers.
    pub(super) open_writes: BTreeMap<u64, u64>,
    pub(super) stop: Option<StopKind>,
    /// The true states of those that have described themselves to this process.
    pub(super) heard: Vec<Facts>,
    /// The applied members at the last step.
    pub(super) members: Vec<MemberId>,
    /// Tick at which the newest linearizable read that was answered had begun.
    pub(super) answered_read: Option<u64>,
    pub(super) change: Option<Result<Option<MemberId>, Error>>,
}

impl Process {
    pub(super) fn new(builder: Builder, disk: Arc<dyn Disk>, facts: Facts) -> Self {
        let mut process = Self {
            member: Rc::default(),
            sockets: Sockets::default(),
            calls: Vec::new(),
            tasks: Vec::new(),
            requests: Vec::new(),
            store: None,
            has_reported_wait: Arc::default(),
            has_started: false,
            began: None,
            ticks: 0,
            open_writes: BTreeMap::new(),
            stop: None,
            heard: Vec::new(),
            members: Vec::new(),
            answered_read: None,
            change: None,
        };
        process.sockets.0.lock().facts = facts;

        let host = Arc::new(process.sockets.clone());
        let slot = Rc::clone(&process.member);
        let has_reported_wait = Arc::clone(&process.has_reported_wait);
        let open = async move {
            let run = |member| drop(slot.replace(Some(member)));
            let on_wait = move |_: &_| has_reported_wait.store(true, Ordering::Relaxed);
            let store = member::start(host, disk, builder, run, on_wait).await?;
            let cluster = store.cluster().unwrap();
            if let Err(error) = member::catch_up(&cluster).await {
                member::close(&cluster).await;
                return Err(error);
            }
            Ok(store)
        };
        process.request(async { Outcome::Opened(open.await) });
        process
    }

    pub(super) fn request(&mut self, request: impl Future<Output = Outcome> + 'static) {
        self.requests.push(Box::pin(request));
    }

    /// Lets the tasks and the calls continue. Returns the outcomes of the calls that have ended.
    pub(super) fn poll(&mut self) -> Vec<Outcome> {
        let context = &mut Context::from_waker(Waker::noop());
        self.tasks.append(&mut self.sockets.0.lock().new_tasks);
        self.tasks.retain_mut(|task| task.as_mut().poll(context).is_pending());

        let mut outcomes = Vec::new();
        self.requests.retain_mut(|request| {
            let Poll::Ready(outcome) = request.as_mut().poll(context) else { return true };
            outcomes.push(outcome);
            false
        });
        outcomes
    }

    pub(super) fn tick(&mut self) {
        self.ticks += 1;
        if self.member(SteppedMember::tick) == Some(false) {
            self.member.take();
        }
    }

    /// Works with the member, if it runs.
    pub(super) fn member<T>(&self, work: impl FnOnce(&SteppedMember) -> T) -> Option<T> {
        self.member.borrow().as_ref().map(work)
    }

    pub(super) fn replica<T>(&self, look: impl Fn(&Replica) -> T) -> Option<T> {
        self.member(|member| member.replica(look))
    }

    /// Whether the operator can see what this process waits for.
    pub(super) fn explains_wait(&self) -> bool {
        let is_opening = self.store.is_none();
        self.member(SteppedMember::wait_reason).flatten().is_some()
            || is_opening && self.has_reported_wait.load(Ordering::Relaxed)
            || self.reports(|text| text.contains("joins it anew") && text.contains("refuses"))
    }

    pub(super) fn reports_second_cluster(&self) -> bool {
        self.reports(|text| text.starts_with("two clusters serve"))
    }

    fn reports(&self, is_meant: impl Fn(&str) -> bool) -> bool {
        let Some(status) = self.store.as_ref().map(Store::status) else { return false };
        status.problems.iter().chain(&status.warnings).any(|text| is_meant(text))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.member.take();
        // These refer to the sockets that hold them.
        let state = std::mem::take(&mut *self.sockets.0.lock());
        drop(state);
    }
}
