//! Clients of the v3 API that know all members.
//!
//! They behave like etcd's Go client with its default options. A stream stays with its member, however long
//! the member is silent. The client reopens it only if the connection breaks, the member ends the stream with
//! an error, or the member sheds its clients. The new stream goes to any member that accepts connections,
//! which may be the same one.

use std::collections::VecDeque;
use std::task::Waker;

use spinney::internals::replica::{Cursor, KeyEvent};
use spinney::internals::tree::v3::{self, Action, KeyRange, LeaseId, Revision};

use crate::world::oracle::CoveragePoint;
use crate::world::workload::v3_command;
use crate::world::{MACHINES, TICK_MS, World};

/// The figures that the manual promises.
pub(crate) const UNSERVED_TICKS_MAX: u64 = 1_000;
const TTL_SECONDS: u64 = 15;

/// The Go client renews after a third of the TTL.
const RENEWAL_TICKS: u64 = TTL_SECONDS * 1_000 / 3 / TICK_MS;

/// The Go client retries a renewal without a response at this interval, and waits as long before it reopens
/// that stream.
const RETRY_TICKS: u64 = 50;

/// A client that keeps one lease alive.
pub(crate) struct LeaseClient {
    id: LeaseId,
    stream: Option<Stream>,
    /// The numbers of the pending writes on the stream, oldest first.
    renewals: VecDeque<usize>,
    /// Number of renewals that wait in the socket while the member is blocked.
    queued: usize,
    due_at: u64,
    next_attempt_at: u64,
}

/// A client that watches one range.
pub(crate) struct WatchClient {
    stream: Option<(Stream, Cursor)>,
    /// The revision after that of the last event.
    next: Revision,
    /// The same watch on the reference log.
    reference: Cursor,
    /// The committed events that the client has yet to receive, with the ticks of their commits.
    expected: VecDeque<(u64, (Revision, KeyEvent))>,
}

/// A stream to one process.
#[derive(Clone, Copy)]
struct Stream {
    machine: usize,
    opened_at: u64,
}

impl LeaseClient {
    /// Grants a lease, and opens its stream at the machine `at`.
    pub(crate) fn new(world: &mut World, at: usize) -> Self {
        let id = 1 + world.writes.count() as LeaseId;
        assert!(world.submit_and_wait(at, v3_command(Action::Grant { id, ttl_s: TTL_SECONDS })));
        Self {
            id,
            stream: Some(Stream::to(world, at)),
            renewals: VecDeque::new(),
            queued: 0,
            due_at: world.oracle.now + world.random.below(RENEWAL_TICKS),
            next_attempt_at: 0,
        }
    }

    /// Returns for how many ticks a renewal has been due.
    pub(crate) fn tick(&mut self, world: &mut World) -> u64 {
        let now = world.oracle.now;
        if let Some(stream) = self.stream
            && !(stream.is_open(world) && self.receive(world, stream.machine))
        {
            self.stream = None;
            self.renewals.clear();
            self.queued = 0;
            self.next_attempt_at = now + RETRY_TICKS;
        }
        if now >= self.next_attempt_at {
            self.next_attempt_at = now + RETRY_TICKS;
            self.renew_if_due(world);
        }
        if let Some(stream) = self.stream
            && world.awake(stream.machine).is_some()
        {
            for _ in 0..std::mem::take(&mut self.queued) {
                self.renewals.extend(world.submit(stream.machine, v3_command(Action::Renew { id: self.id })));
            }
        }

        let waited = now.saturating_sub(self.due_at);
        check!(
            clients_survive_one_bad_disk,
            waited <= UNSERVED_TICKS_MAX,
            "lease {} is not renewed in time\n{}",
            self.id,
            world.describe_all()
        );
        check!(
            clients_survive_one_bad_disk,
            v3::lease(world.reference.tree.root(), self.id).is_some(),
            "lease {} is lost",
            self.id
        );
        waited
    }

    /// Returns false if a renewal has failed, which ends the stream.
    fn receive(&mut self, world: &World, at: usize) -> bool {
        while let Some(&number) = self.renewals.front()
            && !world.process(at).open_writes.contains_key(&number)
        {
            if !world.writes.is_acknowledged(number) {
                return false;
            }
            self.renewals.pop_front();
            self.due_at = world.oracle.now + RENEWAL_TICKS;
        }
        true
    }

    fn renew_if_due(&mut self, world: &mut World) {
        if self.stream.is_none()
            && let Some(stream) = Stream::to_any_member(world)
        {
            world.oracle.log(format!("lease {} moves to m{}", self.id, stream.machine));
            world.oracle.reach(CoveragePoint::MovedRenewals);
            self.stream = Some(stream);
        }
        if self.stream.is_some() && world.oracle.now >= self.due_at {
            self.queued += 1;
        }
    }
}

impl WatchClient {
    /// Watches all later changes of `range` at the machine `at`.
    pub(crate) fn new(world: &World, at: usize, range: KeyRange) -> Self {
        let next = world.reference.tree.revision() + 1;
        let reference = Cursor::new(world.reference.state.revisions(), range, next);
        let mut client = Self { stream: None, next, reference, expected: VecDeque::new() };
        client.resume(world, Stream::to(world, at));
        client
    }

    /// Returns for how many ticks the oldest missing event has been committed.
    pub(crate) fn tick(&mut self, world: &mut World) -> u64 {
        let now = world.oracle.now;
        self.expected.extend(read_events(&mut self.reference).into_iter().map(|event| (now, event)));

        self.stream.take_if(|(stream, _)| !stream.is_open(world));
        if let Some((stream, cursor)) = &mut self.stream {
            for (revision, event) in read_events(cursor) {
                let expected = self.expected.pop_front().map(|(_, event)| event);
                check_eq!(
                    clients_survive_one_bad_disk,
                    Some((revision, event)),
                    expected,
                    "wrong event at m{}",
                    stream.machine
                );
                self.next = revision + 1;
            }
        } else if let Some(stream) = Stream::to_any_member(world) {
            world.oracle.log(format!("a watch moves to m{}", stream.machine));
            world.oracle.reach(CoveragePoint::MovedWatch);
            self.resume(world, stream);
        }

        let waited = self.expected.front().map_or(0, |(committed_at, _)| now - committed_at);
        check!(
            clients_survive_one_bad_disk,
            waited <= UNSERVED_TICKS_MAX,
            "a watch is silent\n{}",
            world.describe_all()
        );
        waited
    }

    fn resume(&mut self, world: &World, stream: Stream) {
        let range = self.reference.range().clone();
        let cursor =
            world.process(stream.machine).replica(|it| Cursor::new(it.state().revisions(), range, self.next));
        self.stream = Some((stream, cursor.unwrap()));
    }
}

impl Stream {
    fn to(world: &World, machine: usize) -> Self {
        Self { machine, opened_at: world.oracle.now }
    }

    fn to_any_member(world: &mut World) -> Option<Self> {
        let streams = (0..MACHINES).map(|at| Self::to(world, at));
        let accepted: Vec<_> = streams.filter(|stream| stream.is_open(world)).collect();
        if accepted.is_empty() { None } else { Some(*world.random.pick(&accepted)) }
    }

    fn is_open(self, world: &World) -> bool {
        let machine = &world.machines[self.machine];
        let Some(process) = &machine.process else { return false };
        machine.identity_since <= self.opened_at && process.store.is_some() && !process.shedding.is_on()
    }
}

fn read_events(cursor: &mut Cursor) -> Vec<(Revision, KeyEvent)> {
    let batch = cursor
        .read(Revision::MAX, Waker::noop())
        .unwrap_or_else(|error| fail!(clients_survive_one_bad_disk, "a watch cannot resume: {error:?}"));
    batch.events().map(|(revision, event)| (revision, event.clone())).collect()
}
