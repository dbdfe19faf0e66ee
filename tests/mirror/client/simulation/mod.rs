//! The session of a mirror against a model of a cluster, whose connections break and freeze, and whose members lag,
//! say goodbye, let images wait, and cannot always create a fence. A seed replays a run.
//!
//! No write is applied twice, late, or after a later one. No result is false or overdue, and no read goes back. No
//! renewal waits for an image, or for the write of another key.
//!
//! These invariants hold under any faults. [`liveness`] has those that need a working quorum, and [`operators`]
//! those about servers with other data.

mod liveness;
mod operators;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use spinney::cluster::ClusterId;
use spinney::internals::mirror::{
    self, Address, Attempt, CallOutput, Changes, ConnectError, ConnectionId, FRAME_BYTES_MAX, Greeting,
    MemberResponse, MirrorCall, Position, Prefixes, Request, SentError, Session, ToMember, ToMirror, Welcome,
};
use spinney::internals::tree::{Command, Facts, PutCommand, PutMode, Value};
use spinney::{Change, Error, Index, Key, Store, Timestamp};

use crate::support::{Random, quick_and_long, seeds};

/// All times are in milliseconds.
const STEP: u64 = 50;
const TIMEOUT: u64 = 5_000;
const FAULTS_END: u64 = 60_000;

/// Port that leads to any of the members.
const BALANCER: u16 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    /// Renewal of a key that no other call writes.
    Renewal,
    /// Renewal of the key of the writes.
    Refresh,
    Write,
}

/// Request of a caller. Its number is its position among all.
struct Call {
    deadline: u64,
    kind: Kind,
    is_sent: bool,
    /// Index that the mirror must have reached if the call succeeds.
    needs: Option<u64>,
    result: Option<Result<CallOutput, Error>>,
}

/// Connection, which lives on in its member after the mirror has left.
struct Connection {
    id: ConnectionId,
    member: usize,
    unread: VecDeque<Request>,
    running: VecDeque<Request>,
    to_mirror: VecDeque<ToMirror>,
    /// Time until which heartbeats have no position, unless a request comes.
    image_at: u64,
    frozen_until: u64,
    is_leaving: bool,
}

struct World {
    random: Random,
    now: u64,
    /// Log time less `now`. It shrinks while the whole cluster is down.
    offset: u64,
    index: u64,
    /// For each member that is partitioned from the others: until when, and its index.
    partitioned: [Option<(u64, u64)>; 3],
    fences: BTreeMap<u128, Timestamp>,
    connections: Vec<Connection>,
    /// Connection of the mirror.
    current: Option<ConnectionId>,
    /// Whether the current connection has had a heartbeat.
    has_heard: bool,
    /// Time of the first request after the last frame.
    waiting_since: Option<u64>,
    /// Attempts, each with the time of its result.
    dialing: Vec<(Attempt, u64)>,
    session: Session<usize>,
    calls: Vec<Call>,
    change: Arc<Change>,
}

const fn time(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

fn position(index: u64) -> Position {
    Position { cluster: ClusterId::new(1), index: Index::new(index), newest: None }
}

fn greeting(index: u64, has_leader: bool) -> Greeting {
    let welcome = Welcome {
        cluster: ClusterId::new(1),
        member: String::new(),
        index: Index::new(index),
        has_leader,
        is_fenced: false,
        client_urls: Vec::new(),
        frame_bytes_max: 1_000,
        election_timeout_ms: 600,
    };
    Greeting { welcome, lineage: None }
}

fn port_of(attempt: &Attempt) -> u16 {
    let Address::Tcp { port, .. } = attempt.address else { panic!("{attempt:?}") };
    port
}

fn number_of(put: &PutCommand) -> usize {
    usize::from_le_bytes(put.value.0[..].try_into().unwrap())
}

impl World {
    fn new(seed: u64, change: &Arc<Change>) -> Self {
        let ports = if seed % 4 == 3 { BALANCER..=BALANCER } else { 1..=3 };
        let addresses = ports.map(|port| format!("member:{port}").parse().unwrap()).collect();
        Self {
            random: Random::new(seed),
            now: 0,
            offset: 1_000_000,
            index: 3,
            partitioned: [None; 3],
            fences: BTreeMap::new(),
            connections: Vec::new(),
            current: None,
            has_heard: false,
            waiting_since: None,
            dialing: Vec::new(),
            // The mirror's own wall clock is far ahead.
            session: Session::new(String::new(), Prefixes::all(), addresses, Timestamp::new(9_000_000), seed),
            calls: Vec::new(),
            change: Arc::clone(change),
        }
    }

    fn fault(&mut self, one_in: u64) -> bool {
        self.now < FAULTS_END && self.random.one_in(one_in)
    }

    fn log_time(&self) -> Timestamp {
        Timestamp::new(self.now + self.offset)
    }

    /// Returns the index of a member, and whether it has a leader.
    fn state_of(&self, member: usize) -> (u64, bool) {
        let partitioned = self.partitioned[member].filter(|(until, _)| self.now < *until);
        partitioned.map_or((self.index, true), |(_, index)| (index, false))
    }

    fn step(&mut self) {
        self.now += STEP;
        if self.fault(200) {
            let member = self.random.below(3) as usize;
            self.partitioned[member] = Some((self.now + self.random.below(15_000), self.state_of(member).0));
        }
        // An election ends for all members at once.
        if self.fault(300) {
            let end = self.now + self.random.below(4_000);
            self.partitioned = [0, 1, 2].map(|member| Some((end, self.state_of(member).0)));
        }
        if self.fault(600) {
            self.offset -= 3_000;
            self.connections.clear();
            self.leave(|session, now| session.handle_disconnect(now, ConnectError::Transient(String::new())));
        }
        self.index += u64::from(self.random.one_in(10));
        let mut connections = std::mem::take(&mut self.connections);
        connections.iter_mut().for_each(|connection| self.serve(connection));
        connections.retain(|one| Some(one.id) == self.current || one.unread.len() + one.running.len() > 0);
        self.connections = connections;
        if self.current.is_some() {
            self.read();
        }
        self.dial();
        self.session.tick(time(self.now));
        if self.session.connection().is_none() || self.fault(150) {
            self.leave(|session, now| session.handle_disconnect(now, ConnectError::Transient(String::new())));
        }
        assert!(self.waiting_since.is_none_or(|since| self.now <= since + 2_000), "the mirror bears silence");
        self.write();
        self.check_results();
    }

    fn submit(&mut self, kind: Kind) {
        let key = Key::parse(if kind == Kind::Renewal { "/lease" } else { "/a" }).unwrap();
        let value = Value::new(self.calls.len().to_le_bytes());
        let put = PutCommand {
            key,
            mode: PutMode::Set,
            value,
            ttl_ms: None,
            dir: false,
            refresh: false,
            omits_value: false,
            facts: Facts::DATA,
        };
        let request = match kind {
            Kind::Read => MirrorCall::Latest,
            Kind::Renewal | Kind::Refresh => {
                MirrorCall::Write(Command::Put(PutCommand { ttl_ms: Some(1), refresh: true, ..put }))
            }
            Kind::Write => MirrorCall::Write(Command::Put(put)),
        };
        let deadline = self.now + TIMEOUT;
        self.session.submit(time(self.now), request, time(deadline), self.calls.len()).unwrap();
        let needs = (kind == Kind::Read).then_some(self.index);
        self.calls.push(Call { deadline, kind, is_sent: false, needs, result: None });
    }

    fn leave(&mut self, how: impl FnOnce(&mut Session<usize>, Duration)) {
        self.waiting_since = None;
        self.has_heard = false;
        if self.current.take().is_some() {
            how(&mut self.session, time(self.now));
        }
    }

    fn dial(&mut self) {
        let ended: Vec<_> = self.dialing.extract_if(.., |(_, end)| *end <= self.now).collect();
        for (attempt, _) in ended {
            self.end_attempt(attempt);
        }
        while let Some(attempt) = self.session.next_attempt(time(self.now)) {
            // The result of a slow attempt can arrive after the session has used and left another connection.
            let takes_max = if self.fault(4) { 3_000 } else { 200 };
            self.dialing.push((attempt, self.now + self.random.below(takes_max)));
        }
    }

    fn end_attempt(&mut self, attempt: Attempt) {
        let id = attempt.hello.connection;
        let member = match port_of(&attempt) {
            BALANCER => (id.0 % 3) as usize,
            port => usize::from(port - 1),
        };
        let (index, has_leader) = self.state_of(member);
        let mut greeting = greeting(index, has_leader);
        if let Some(fence) = attempt.hello.fence
            && has_leader
            && !self.random.one_in(3)
        {
            self.fences.insert(fence.connection.0, fence.until);
            greeting.welcome.is_fenced = true;
        }
        let result = if self.fault(4) { Err(ConnectError::Transient(String::new())) } else { Ok(greeting) };
        if self.session.finish_attempt(time(self.now), attempt, result) {
            self.session.mark_listening(time(self.now));
            let (unread, running, to_mirror) = Default::default();
            let (frozen_until, is_leaving) = (0, false);
            let image_at = if self.fault(3) { self.now + self.random.below(4_000) } else { 0 };
            self.connections.push(Connection {
                id,
                member,
                unread,
                running,
                to_mirror,
                image_at,
                frozen_until,
                is_leaving,
            });
            self.current = Some(id);
        }
    }

    /// Lets the member read, run and respond to requests.
    fn serve(&mut self, connection: &mut Connection) {
        if self.fault(80) {
            connection.frozen_until = self.now + self.random.below(10_000);
        }
        connection.is_leaving |= self.fault(100);
        if self.now < connection.frozen_until {
            return;
        }
        match connection.is_leaving {
            true => connection.unread.clear(),
            false => connection.running.append(&mut connection.unread),
        }
        let (mut responses, has_leader) = (Vec::new(), self.state_of(connection.member).1);
        if !connection.running.is_empty() {
            connection.image_at = 0;
        }
        let has_position = self.now >= connection.image_at;
        while let Some(request) = connection.running.front()
            && has_position
            && (has_leader || request.deadline <= self.log_time())
            && !self.fault(2)
        {
            let result = self.run(connection.id, request).map_err(SentError::from);
            responses.push(ToMirror::Response(MemberResponse { number: request.number, result }));
            connection.running.pop_front();
        }
        let (position, time) =
            (has_position.then(|| position(self.state_of(connection.member).0)), self.log_time());
        let heartbeat = Changes { changes: Vec::new(), position, time, has_leader, version: 3 };
        connection.to_mirror.push_back(ToMirror::Changes(heartbeat));
        connection.to_mirror.extend(responses);
        // A member that closes gives up on writes that are still on their way to the leader.
        if connection.is_leaving && (connection.running.is_empty() || self.fault(3)) {
            let unknown = || Error::Unavailable { may_have_applied: true, cause: Arc::new(Error::Closed) };
            let response =
                |request: &Request| MemberResponse { number: request.number, result: Err(unknown().into()) };
            connection.to_mirror.extend(connection.running.iter().map(response).map(ToMirror::Response));
            connection.frozen_until = self.now + self.random.below(3_000);
            connection.to_mirror.push_back(ToMirror::Goodbye(None));
        }
    }

    fn run(&mut self, connection: ConnectionId, request: &Request) -> Result<CallOutput, Error> {
        let is_fenced = self.fences.get(&connection.0).is_some_and(|until| self.log_time() < *until);
        if is_fenced || request.deadline <= self.log_time() {
            return Err(Error::Unavailable { may_have_applied: false, cause: Arc::new(Error::TimedOut) });
        }
        let MirrorCall::Write(Command::Put(put)) = &request.call else { return Ok(CallOutput::Done) };
        let number = number_of(put);
        let is_overtaken = |call: &Call| call.kind == Kind::Write && call.needs.is_some();
        assert!(
            put.refresh || !self.calls[number..].iter().any(is_overtaken),
            "write {number} is applied after a later one"
        );
        assert!(self.calls[number].needs.is_none(), "write {number} is applied twice");
        assert!(self.now <= self.calls[number].deadline, "write {number} is applied late");
        self.index += 1;
        self.calls[number].needs = Some(self.index);
        Ok(CallOutput::Changes(vec![Arc::clone(&self.change)]))
    }

    /// Does the work of the mirror's reader thread.
    fn read(&mut self) {
        let now = time(self.now);
        let connection = self.connections.iter_mut().find(|one| Some(one.id) == self.current).unwrap();
        for frame in std::mem::take(&mut connection.to_mirror) {
            self.waiting_since = None;
            self.session.mark_received(now, false);
            match frame {
                ToMirror::Changes(changes) => {
                    if let Some(position) = changes.position {
                        let own = self.session.position();
                        assert!(own.is_none_or(|own| own.index <= position.index), "the mirror goes back");
                        self.session.accept_position(position, own.is_none()).unwrap();
                        self.session.set_position(now, position);
                    }
                    self.has_heard = true;
                    self.session.handle_status(now, &changes);
                }
                ToMirror::Response(response) => self.session.handle_response(now, response).unwrap(),
                _ => return self.leave(|session, now| session.handle_goodbye(now, None)),
            }
            self.session.mark_listening(now);
        }
    }

    fn write(&mut self) {
        let bytes = self.session.take_outbox();
        let mut rest = &bytes[..];
        while let Some((ToMember::Request(request), length)) = mirror::decode(rest, FRAME_BYTES_MAX).unwrap()
        {
            let connection = self.connections.iter_mut().find(|one| Some(one.id) == self.current).unwrap();
            if let MirrorCall::Write(Command::Put(put)) = &request.call {
                let (earlier, own) = self.calls.split_at_mut(number_of(put));
                let is_unsent = |call: &Call| {
                    call.kind == Kind::Write
                        && !call.is_sent
                        && call.result.is_none()
                        && self.now < call.deadline
                };
                assert!(
                    own[0].kind == Kind::Renewal || !earlier.iter().rev().take(20).any(is_unsent),
                    "a write is overtaken"
                );
                own[0].is_sent = true;
            }
            connection.unread.push_back(request);
            self.waiting_since = self.waiting_since.or(self.session.is_ready().then_some(self.now));
            rest = &rest[length..];
        }
    }

    fn check_results(&mut self) {
        for (number, result) in self.session.take_done() {
            let (call, reached) =
                (&mut self.calls[number], self.session.position().unwrap_or_default().index.get());
            assert!(self.now <= call.deadline + 500, "the result of call {number} is overdue");
            assert!(
                result.is_err() || call.needs.is_some_and(|needs| needs <= reached),
                "call {number} is not seen"
            );
            assert!(call.result.replace(result).is_none());
        }
        let is_waiting = |call: &Call| call.kind == Kind::Renewal && !call.is_sent && call.result.is_none();
        let can_send = self.has_heard && self.session.position().is_some();
        assert!(!(can_send && self.calls.iter().rev().take(20).any(is_waiting)), "a renewal waits");
    }
}

/// Returns the numbers of the writes that succeeded, of those with an unknown outcome, and of the other failures.
fn run(seed: u64, change: &Arc<Change>) -> [usize; 3] {
    let mut world = World::new(seed, change);
    while world.now < FAULTS_END + 25_000 {
        if world.random.one_in(4) {
            let kind = [Kind::Read, Kind::Renewal, Kind::Refresh, Kind::Write, Kind::Write]
                [world.random.below(5) as usize];
            world.submit(kind);
        }
        world.step();
    }
    world.submit(Kind::Write);
    (0..=TIMEOUT / STEP).for_each(|_| world.step());
    assert!(matches!(world.calls.last().unwrap().result, Some(Ok(_))), "the mirror has not recovered");
    let mut counts = [0; 3];
    for call in world.calls.iter().filter(|call| call.kind != Kind::Read) {
        match call.result.as_ref().expect("each call has a result") {
            Ok(_) => counts[0] += 1,
            Err(Error::Unavailable { may_have_applied: true, .. }) => counts[1] += 1,
            Err(error) => {
                assert!(call.needs.is_none(), "a write was applied in spite of: {error}");
                counts[2] += 1;
            }
        }
    }
    counts
}

fn faults_break_no_invariant(count: u64) {
    let (change, mut seen) = (Store::in_memory().set("/a", "").unwrap(), [0; 3]);
    for seed in seeds(0..count) {
        println!("seed {seed}");
        seen.iter_mut().zip(run(seed, &change)).for_each(|(sum, count)| *sum += count);
    }
    assert!(seen[0] > seen[1] + seen[2] && seen.iter().all(|&sum| sum > 0), "{seen:?}");
}

quick_and_long!(faults_break_no_invariant, 30, 3_000);

#[test]
fn backoffs_are_random_and_double_up_to_a_limit_that_a_request_lowers() {
    let pauses = |seed, is_waiting, error: &ConnectError| {
        let addresses = vec!["member:1".parse().unwrap()];
        let mut session = Session::new(String::new(), Prefixes::all(), addresses, Timestamp::new(0), seed);
        if is_waiting {
            session.submit(Duration::ZERO, MirrorCall::Latest, Duration::MAX, ()).unwrap();
        }
        let mut now = Duration::ZERO;
        [(); 10].map(|()| {
            let pause = session.tick(now).unwrap().saturating_sub(now);
            now += pause;
            let attempt = session.next_attempt(now).unwrap();
            session.finish_attempt(now, attempt, Err(error.clone()));
            pause.as_millis()
        })
    };
    let down = ConnectError::Transient(String::new());
    let refused = ConnectError::Unauthorized(String::new());
    for (is_waiting, error, round, limit) in [
        (false, &down, 1, 100),
        (false, &down, 3, 400),
        (false, &down, 9, 5_000),
        (true, &down, 9, 500),
        (true, &refused, 9, 5_000),
    ] {
        let mut quarters = [0; 5];
        (0..200)
            .for_each(|seed| quarters[(pauses(seed, is_waiting, error)[round] * 4 / limit) as usize] += 1);
        assert!(quarters[..4].iter().all(|&count| count > 25) && quarters[4] == 0, "{limit}: {quarters:?}");
    }
}

#[test]
fn no_member_is_preferred_to_a_newer_cache() {
    let change = Store::in_memory().set("/a", "").unwrap();
    for (cached, has_leader, is_taken) in [(3, false, true), (4, false, false), (4, true, false)] {
        let mut world = World::new(0, &change);
        world.session.set_cache_position(position(cached), None);
        let has_connected = (0..4).any(|second| {
            let now = Duration::from_secs(10 * second);
            let attempt = world.session.next_attempt(now).unwrap();
            world.session.finish_attempt(now, attempt, Ok(greeting(3, has_leader)))
        });
        assert_eq!(has_connected, is_taken);
    }
}
