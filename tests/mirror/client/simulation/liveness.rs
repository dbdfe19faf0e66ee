//! Liveness: while a quorum works and the mirror can reach it, the mirror keeps its lock.
//!
//! A seed chooses a cluster and a series of faults. Each fault hits the mirror's member, and up to a minority of all. The
//! model also checks the converse: the mirror stays with a member that is as good as any, and it opens few
//! connections.

use std::sync::Arc;

use spinney::internals::mirror::{
    self, Attempt, CallOutput, Changes, ConnectError, FRAME_BYTES_MAX, MemberResponse, MirrorCall, Prefixes,
    Request, Session, ToMember,
};
use spinney::internals::tree::{Command, Facts, PutCommand, PutMode, Value};
use spinney::{Change, Error, Key, Store, Timestamp};

use super::{greeting, port_of, position, time};
use crate::support::{Random, quick_and_long, seeds};

/// All times are in milliseconds.
const STEP: u64 = 20;

/// The default TTL, and the time after a renewal at which `spinney lock` may stop its command.
const DEFAULT_LOCK: LockTimes = LockTimes { ttl: 10_000, lost_after: 6_500 };

/// The minimum TTL, and the time after a renewal at which the library gives up the lock.
const SHORTEST_LOCK: LockTimes = LockTimes { ttl: 4_800, lost_after: 4_320 };

/// Members refuse a fence that would last longer.
const FENCE_TTL_MAX: u64 = 600_000;

/// Time within which a write other than a renewal needs its result, whatever `request_timeout` is.
const WRITE_TIME_MAX: u64 = 9_000;

#[derive(Clone, Copy)]
struct LockTimes {
    ttl: u64,
    lost_after: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Killed,
    Frozen,
    /// The member is partitioned from the others, and knows that it has no leader.
    Partitioned,
    /// The member applies nothing, but still knows a leader.
    StalledDisk,
    /// The member gets the changes of its leader, but nothing that it sends arrives there.
    CannotSend,
    /// One direction of the mirror's current connection fails. New connections work.
    RequestsAreLost,
    FramesAreLost,
    /// All members take two seconds for a write.
    SlowWrites,
    /// No member has a leader for two seconds.
    Election,
}

const FAULTS: [Fault; 9] = [
    Fault::Killed,
    Fault::Frozen,
    Fault::Partitioned,
    Fault::StalledDisk,
    Fault::CannotSend,
    Fault::RequestsAreLost,
    Fault::FramesAreLost,
    Fault::SlowWrites,
    Fault::Election,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Renewal,
    Write,
}

#[derive(Clone, Default)]
struct Member {
    fault: Option<Fault>,
    index: u64,
    /// Time at which the member learns the result of the last election.
    leader_from: u64,
}

struct Connection {
    member: usize,
    fault: Option<Fault>,
    /// Requests, each with the earliest time of its response.
    running: Vec<(Request, u64)>,
    sent_index: u64,
    heartbeat_at: u64,
}

struct Dial {
    attempt: Attempt,
    member: usize,
    started_at: u64,
}

struct World {
    random: Random,
    now: u64,
    index: u64,
    members: Vec<Member>,
    /// The member that a load balancer chose last, if the mirror has only that one URL.
    balancer: Option<usize>,
    /// Whether other clients change the mirrored keys, so that frames arrive all the time.
    has_traffic: bool,
    write_time: u64,
    session: Session<Call>,
    request_timeout: u64,
    connection: Option<Connection>,
    dials: Vec<Dial>,
    attempts: usize,
    connections: usize,
    /// `None` for a mirror that only reads.
    lock: Option<LockTimes>,
    renewed_at: u64,
    renew_at: u64,
    renewing_since: Option<u64>,
    writing_since: Option<u64>,
    change: Arc<Change>,
}

impl World {
    fn new(seed: u64, change: &Arc<Change>) -> Self {
        let mut random = Random::new(seed);
        let (members, urls) = [(3, 3), (3, 6), (5, 5), (5, 10), (3, 1)][seed as usize % 5];
        let addresses = (1..=urls).map(|port| format!("member:{port}").parse().unwrap()).collect();
        Self {
            now: 0,
            index: 1,
            members: vec![Member::default(); members],
            balancer: (urls == 1).then_some(0),
            has_traffic: random.one_in(2),
            write_time: 0,
            session: Session::new(String::new(), Prefixes::all(), addresses, Timestamp::new(0), seed),
            request_timeout: if random.one_in(2) { 5_000 } else { 7_200_000 },
            connection: None,
            dials: Vec::new(),
            attempts: 0,
            connections: 0,
            lock: [Some(DEFAULT_LOCK), Some(SHORTEST_LOCK), None][seed as usize % 3],
            renewed_at: 0,
            renew_at: 0,
            renewing_since: None,
            writing_since: None,
            change: Arc::clone(change),
            random,
        }
    }

    /// Lets `fault` happen, and checks how the mirror gets through it.
    fn endure(&mut self, fault: Fault) {
        let connection = self.connection.as_mut().expect("the mirror is connected between two faults");
        let own = connection.member;
        match fault {
            Fault::RequestsAreLost | Fault::FramesAreLost => connection.fault = Some(fault),
            Fault::SlowWrites => self.write_time = 2_000,
            Fault::Election => self.elect(2_000),
            _ => {
                let count = self.members.len();
                for offset in 0..count / 2 {
                    self.members[(own + offset) % count].fault = Some(fault);
                }
                // One of these members may have been the leader.
                if self.random.one_in(3) {
                    self.elect(1_200);
                }
            }
        }
        self.attempts = 0;
        self.connections = 0;

        self.run_for(2_000);
        self.index += 1;
        let written = self.index;
        self.run_for(22_000);
        assert!(self.session.position().unwrap().index.get() >= written, "the content is stale");
        assert!(self.attempts <= 20, "the mirror has made {} attempts", self.attempts);
        if matches!(fault, Fault::SlowWrites | Fault::Election) {
            assert_eq!(self.connections, 0, "the mirror has left a member that is as good as any");
        }

        self.write_time = 0;
        self.members.iter_mut().for_each(|member| member.fault = None);
        if let Some(connection) = &mut self.connection {
            connection.fault = None;
        }
    }

    fn elect(&mut self, duration: u64) {
        for member in &mut self.members {
            member.leader_from = self.now + duration + self.random.below(100);
        }
    }

    fn works(&self, member: usize) -> bool {
        self.members[member].fault.is_none() && self.now >= self.members[member].leader_from
    }

    fn run_for(&mut self, duration: u64) {
        for _ in 0..duration / STEP {
            self.now += STEP;
            if self.has_traffic && self.random.one_in(10) {
                self.index += 1;
            }
            for member in &mut self.members {
                if matches!(member.fault, None | Some(Fault::CannotSend)) {
                    member.index = self.index;
                }
            }
            self.serve();
            self.session.tick(time(self.now));
            if self.session.connection().is_none() {
                self.connection = None;
            }
            self.run_program();
            self.dial();
            self.pass_requests();
        }
    }

    /// Renews the lock by the schedule of a real lease, and writes now and then.
    fn run_program(&mut self) {
        let Some(lock) = self.lock else { return };
        assert!(self.now < self.renewed_at + lock.lost_after, "the lock is lost at {}", self.now);
        assert!(
            self.writing_since.is_none_or(|since| self.now < since + WRITE_TIME_MAX),
            "a write is blocked"
        );

        for (call, result) in self.session.take_done() {
            if call == Call::Write {
                self.writing_since = None;
            } else if let (Some(since), Ok(_)) = (self.renewing_since.take(), result) {
                self.renewed_at = since;
                self.renew_at = since + lock.ttl / 3;
            }
        }
        if self.renewing_since.is_none() && self.now >= self.renew_at {
            self.renewing_since = Some(self.now);
            self.renew_at = self.now + lock.ttl / 10;
            self.submit(Call::Renewal, "/lock", Some(lock.ttl));
        }
        if self.writing_since.is_none() && self.random.one_in(200) {
            self.writing_since = Some(self.now);
            self.submit(Call::Write, "/result", None);
        }
    }

    fn submit(&mut self, call: Call, key: &str, ttl_ms: Option<u64>) {
        let key = Key::parse(key).unwrap();
        let refresh = call == Call::Renewal;
        let put = PutCommand {
            key,
            mode: PutMode::Set,
            value: Value::default(),
            ttl_ms,
            dir: false,
            refresh,
            omits_value: false,
            facts: Facts::DATA,
        };
        let deadline = time(self.now + self.request_timeout);
        self.session.submit(time(self.now), MirrorCall::Write(Command::Put(put)), deadline, call).unwrap();
    }

    /// Ends the attempts that have a result, and starts those that are due.
    fn dial(&mut self) {
        for dial in std::mem::take(&mut self.dials) {
            if self.session.awaits_attempt(dial.attempt.hello.connection) {
                self.continue_dial(dial);
            }
        }
        while let Some(attempt) = self.session.next_attempt(time(self.now)) {
            self.balancer = self.balancer.map(|last| last + 1);
            let member = self.balancer.unwrap_or(port_of(&attempt).into()) % self.members.len();
            self.dials.push(Dial { attempt, member, started_at: self.now });
            self.attempts += 1;
        }
        let limit = if self.lock.is_some() { 4 } else { 2 };
        assert!(self.dials.len() <= limit, "the mirror floods the cluster");
    }

    fn continue_dial(&mut self, dial: Dial) {
        let Dial { ref attempt, member, started_at } = dial;
        let waited = self.now - started_at;
        let works = self.works(member);
        let result = match self.members[member].fault {
            Some(Fault::Frozen) if time(waited) < attempt.timeout => return self.dials.push(dial),
            Some(Fault::Frozen | Fault::Killed) => Err(ConnectError::Transient(String::new())),
            _ if !works && waited < attempt.hello.timeout_ms => return self.dials.push(dial),
            _ => {
                let mut greeting = greeting(self.members[member].index, works);
                // The first member that gets a fence request may run out of time.
                greeting.welcome.is_fenced = works
                    && attempt.hello.fence.is_some_and(|fence| fence.until.get() <= self.now + FENCE_TTL_MAX)
                    && (self.connections > 0 || self.random.one_in(2));
                Ok(greeting)
            }
        };
        if self.session.finish_attempt(time(self.now), dial.attempt, result) {
            self.session.mark_listening(time(self.now));
            self.connection =
                Some(Connection { member, fault: None, running: Vec::new(), sent_index: 0, heartbeat_at: 0 });
            self.connections += 1;
        }
    }

    fn pass_requests(&mut self) {
        let bytes = self.session.take_outbox();
        let mut rest = &bytes[..];
        while let Some((ToMember::Request(request), length)) = mirror::decode(rest, FRAME_BYTES_MAX).unwrap()
        {
            rest = &rest[length..];
            let connection = self.connection.as_mut().unwrap();
            let takes = if request.call == MirrorCall::Latest { 0 } else { self.write_time };
            if connection.fault != Some(Fault::RequestsAreLost) {
                connection.running.push((request, self.now + takes));
                connection.heartbeat_at = connection.heartbeat_at.min(self.now + 500);
            }
        }
    }

    /// Lets the mirror's member send its changes, heartbeats and responses.
    fn serve(&mut self) {
        let Some(mut connection) = self.connection.take() else { return };
        let Member { fault, index, leader_from } = self.members[connection.member];
        match fault.or(connection.fault) {
            Some(Fault::Killed) => {
                return self
                    .session
                    .handle_disconnect(time(self.now), ConnectError::Transient(String::new()));
            }
            Some(Fault::Frozen | Fault::FramesAreLost) => {}
            _ => {
                let responses = self.finish_requests(&mut connection);
                let has_leader = fault != Some(Fault::Partitioned) && self.now >= leader_from;
                if !responses.is_empty()
                    || index > connection.sent_index
                    || self.now >= connection.heartbeat_at
                {
                    let is_idle = has_leader && connection.running.is_empty();
                    connection.heartbeat_at = self.now + if is_idle { 5_000 } else { 500 };
                    connection.sent_index = index;
                    self.deliver(index, has_leader, responses);
                }
            }
        }
        self.connection = Some(connection);
    }

    fn finish_requests(&self, connection: &mut Connection) -> Vec<MemberResponse> {
        let mut responses = Vec::new();
        let works = self.works(connection.member);
        connection.running.retain(|(request, ready_at)| {
            let result = if request.deadline.get() <= self.now {
                Err(Error::Unavailable { may_have_applied: true, cause: Arc::new(Error::TimedOut) }.into())
            } else if !works || self.now < *ready_at {
                return true;
            } else if request.call == MirrorCall::Latest {
                Ok(CallOutput::Done)
            } else {
                Ok(CallOutput::Changes(vec![Arc::clone(&self.change)]))
            };
            responses.push(MemberResponse { number: request.number, result });
            false
        });
        responses
    }

    fn deliver(&mut self, index: u64, has_leader: bool, responses: Vec<MemberResponse>) {
        let now = time(self.now);
        let frame = Changes {
            changes: Vec::new(),
            position: Some(position(index)),
            time: Timestamp::new(self.now),
            has_leader,
            version: 3,
        };
        self.session.mark_received(now, false);
        self.session.set_position(now, position(index));
        self.session.handle_status(now, &frame);
        for response in responses {
            self.session.handle_response(now, response).unwrap();
        }
        self.session.mark_listening(now);
    }
}

fn no_lock_is_lost_while_a_quorum_works(count: u64) {
    let change = Store::in_memory().set("/a", "").unwrap();
    for seed in seeds(0..count) {
        let mut world = World::new(seed, &change);
        for fault in FAULTS {
            let calm = 8_000 + world.random.below(4_000);
            world.run_for(calm);
            println!("seed {seed}: {fault:?} at {}", world.now);
            world.endure(fault);
        }
    }
}

quick_and_long!(no_lock_is_lost_while_a_quorum_works, 30, 1_000);
