//! Replicas on simulated disks. The test decides when messages, fsyncs and jobs are done.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use spinney::cluster::{ClusterId, LogIndex, MemberId};
use spinney::internals::codec;
use spinney::internals::entry::{MemberAddresses, Membership};
use spinney::internals::raft::{Change, Envelope, Request};
use spinney::internals::replica::{
    BackgroundJob, CallerCommand, CallerResponse, ClockReading, Replica, ReplicaConfig, ReplicaInput,
    ReplicaOutput, StartMode, SyncJob,
};
use spinney::internals::tree::{Command, Facts, PutCommand, PutMode, Value};
use spinney::internals::wal::{Disk, Identity, SimulatedDisk, WalError};
use spinney::{Key, Timestamp};

const CLUSTER: ClusterId = ClusterId::new(7);

pub(crate) const FIRST: MemberId = MemberId::new(1);

/// Size of each value.
pub(crate) const VALUE_BYTES: usize = 4 << 10;

/// Member with its disk.
pub(crate) struct Member {
    pub(crate) replica: Replica,
    pub(crate) disk: SimulatedDisk,
    /// Responses by the token of the call.
    pub(crate) responses: BTreeMap<u64, CallerResponse>,
    /// Error after which the replica has stopped writing.
    pub(crate) failure: Option<Arc<WalError>>,
    /// Name of the jobs that wait until the test runs them.
    pub(crate) held: Option<&'static str>,
    pub(crate) jobs: VecDeque<BackgroundJob>,
    /// Whether fsyncs wait until the test runs them.
    pub(crate) stalls: bool,
    pub(crate) syncs: VecDeque<SyncJob>,
    /// Error of the member's wall clock.
    pub(crate) wall_ahead: Duration,
    /// Time for which the member's monotonic clock has stopped.
    stopped: Duration,
}

/// Members, and the messages between them.
pub(crate) struct Replicas {
    pub(crate) members: BTreeMap<MemberId, Member>,
    pub(crate) wire: VecDeque<Envelope>,
    options: ReplicaConfig,
    /// Clock in milliseconds.
    now: u64,
    next_token: u64,
}

/// Creates three voters. [`FIRST`] leads, and the other two are returned.
pub(crate) fn three_voters() -> (Replicas, [MemberId; 2]) {
    let mut replicas = Replicas::alone(ReplicaConfig::default());
    let followers = [(); 2].map(|()| replicas.add_voter(FIRST));
    (replicas, followers)
}

pub(crate) fn contact(name: &str) -> MemberAddresses {
    MemberAddresses {
        name: name.to_owned(),
        peer_addresses: vec![name.to_owned()],
        ..MemberAddresses::default()
    }
}

/// Returns the key that a call writes.
pub(crate) fn key_of(token: u64) -> Key {
    Key::parse(&format!("/{token}")).unwrap()
}

/// Returns the encoded command that writes [`VALUE_BYTES`] bytes under [`key_of`] this token.
fn put_of(token: u64) -> Arc<[u8]> {
    put_with_ttl(token, None)
}

fn put_with_ttl(token: u64, ttl_ms: Option<u64>) -> Arc<[u8]> {
    let (key, value) = (key_of(token), Value::new(vec![token as u8; VALUE_BYTES]));
    let put = PutCommand {
        key,
        mode: PutMode::Set,
        value,
        ttl_ms,
        dir: false,
        refresh: false,
        omits_value: false,
        facts: Facts::DATA,
    };
    codec::encode(&Command::Put(put)).into()
}

impl Replicas {
    /// Creates member 1 as the leader of a cluster of its own.
    pub(crate) fn alone(options: ReplicaConfig) -> Self {
        let first = MemberId::new(1);
        let mut replicas =
            Self { members: BTreeMap::new(), wire: VecDeque::new(), options, now: 1_000, next_token: 1 };
        replicas.open(first, StartMode::NewCluster(Membership::initial([(first, contact("first"))])));
        replicas.step(first, ReplicaInput::Campaign);
        replicas
    }

    fn open(&mut self, member: MemberId, start_mode: StartMode) {
        self.open_on(SimulatedDisk::new(), member, start_mode);
    }

    fn open_on(&mut self, disk: SimulatedDisk, member: MemberId, start_mode: StartMode) {
        let identity = Identity { cluster: CLUSTER, member };
        let opened: Arc<dyn Disk> = Arc::new(disk.clone());
        let replica =
            Replica::open(opened, self.options.clone(), identity, start_mode, member.get()).unwrap();
        let it = Member {
            replica,
            disk,
            responses: BTreeMap::new(),
            failure: None,
            held: None,
            jobs: VecDeque::new(),
            stalls: false,
            syncs: VecDeque::new(),
            wall_ahead: Duration::ZERO,
            stopped: Duration::ZERO,
        };
        self.members.insert(member, it);
    }

    /// Closes a member and opens it again. Its messages in flight are lost.
    pub(crate) fn reopen(&mut self, member: MemberId) {
        let it = self.members.remove(&member).unwrap();
        it.replica.close().unwrap();
        self.wire.retain(|envelope| envelope.from != member && envelope.to != member);
        self.open_on(it.disk, member, StartMode::Join);
    }

    pub(crate) fn member(&mut self, member: MemberId) -> &mut Member {
        self.members.get_mut(&member).unwrap()
    }

    /// Adds a learner through `leader`, and starts it. No message has been delivered to it yet.
    pub(crate) fn add_learner(&mut self, leader: MemberId) -> MemberId {
        let last = self.member(leader).replica.raft().last().index;
        let learner = MemberId::new((1 << 32) + last.next().get());
        self.open(learner, StartMode::Join);
        let changes = vec![Change::Add(contact(&format!("learner {learner}")))];
        let token = self.token();
        self.step(
            leader,
            ReplicaInput::LeaderRequest { token, request: Request::Change { changes, expected: None } },
        );
        assert!(self.member(leader).replica.raft().membership().learners.contains(&learner));
        learner
    }

    /// Adds a learner through `leader`, and promotes it.
    pub(crate) fn add_voter(&mut self, leader: MemberId) -> MemberId {
        let voter = self.add_learner(leader);
        self.pass(100);
        let (token, changes) = (self.token(), vec![Change::Promote(voter)]);
        self.step(
            leader,
            ReplicaInput::LeaderRequest { token, request: Request::Change { changes, expected: None } },
        );
        self.pass(100);
        voter
    }

    pub(crate) fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    /// Writes `count` values at `leader`, each under the key [`key_of`] its token. Returns the tokens.
    pub(crate) fn write(&mut self, leader: MemberId, count: usize) -> Vec<u64> {
        let mut tokens = Vec::new();
        for _ in 0..count {
            let token = self.token();
            self.step(leader, ReplicaInput::Propose { token, command: put_of(token) });
            tokens.push(token);
        }
        tokens
    }

    /// Writes a key with a TTL at `leader`. Returns the key.
    pub(crate) fn write_with_ttl(&mut self, leader: MemberId, ttl_ms: u64) -> Key {
        let token = self.token();
        self.step(leader, ReplicaInput::Propose { token, command: put_with_ttl(token, Some(ttl_ms)) });
        key_of(token)
    }

    /// Writes `count` values like [`Replicas::write`], in one batch.
    pub(crate) fn write_together(&mut self, member: MemberId, count: usize) -> Vec<u64> {
        self.write_within(member, count, Duration::from_secs(60))
    }

    pub(crate) fn write_within(&mut self, member: MemberId, count: usize, timeout: Duration) -> Vec<u64> {
        let tokens: Vec<u64> = (0..count).map(|_| self.token()).collect();
        let proposal = |&token| CallerCommand { token, command: put_of(token), timeout };
        self.step(member, ReplicaInput::ProposeAll(tokens.iter().map(proposal).collect()));
        tokens
    }

    /// Runs the fsyncs that have waited, and everything that follows.
    pub(crate) fn resume_syncs(&mut self, member: MemberId) {
        self.member(member).stalls = false;
        while let Some(job) = self.member(member).syncs.pop_front() {
            let synced = job.run(|_| {});
            self.step(member, ReplicaInput::Synced(synced));
        }
    }

    /// Saves a snapshot, and drops the log that it replaces.
    pub(crate) fn save(&mut self, member: MemberId) {
        let mut outputs = Vec::new();
        self.member(member).replica.snapshot_now(&mut outputs);
        self.execute(member, outputs);
        self.run(member);
    }

    /// Gives a member an input, and executes the outputs.
    pub(crate) fn step(&mut self, member: MemberId, input: ReplicaInput) {
        let reading = self.reading(member);
        let mut outputs = Vec::new();
        self.member(member).replica.step(reading, input, &mut outputs);
        self.execute(member, outputs);
        self.run(member);
    }

    /// Returns the true time.
    pub(crate) fn now(&self) -> Timestamp {
        Timestamp::new(self.now)
    }

    /// Returns the present reading of a member's clocks.
    pub(crate) fn reading(&self, member: MemberId) -> ClockReading {
        let wall = self.now().after(self.members[&member].wall_ahead);
        ClockReading { wall, running: Duration::from_millis(self.now) - self.members[&member].stopped }
    }

    /// Lets time pass without ticks.
    pub(crate) fn skip(&mut self, pause_ms: u64) {
        self.now += pause_ms;
    }

    /// Lets time pass without ticks, while the monotonic clock of `member` stops.
    pub(crate) fn suspend(&mut self, member: MemberId, pause_ms: u64) {
        self.skip(pause_ms);
        self.member(member).stopped += Duration::from_millis(pause_ms);
    }

    fn run(&mut self, member: MemberId) {
        let mut outputs = Vec::new();
        let reading = self.reading(member);
        self.member(member).replica.flush(reading, &mut outputs);
        self.execute(member, outputs);
    }

    fn execute(&mut self, member: MemberId, outputs: Vec<ReplicaOutput>) {
        for output in outputs {
            let it = self.members.get_mut(&member).unwrap();
            match output {
                ReplicaOutput::Send(envelope) => self.wire.push_back(envelope),
                ReplicaOutput::Sync(job) if it.stalls => it.syncs.push_back(job),
                ReplicaOutput::Sync(job) => {
                    let wire = &mut self.wire;
                    let synced = job.run(|envelope| wire.push_back(envelope));
                    self.step(member, ReplicaInput::Synced(synced));
                }
                ReplicaOutput::Run(job) if it.held == Some(job.name()) => it.jobs.push_back(job),
                ReplicaOutput::Run(job) => self.step(member, ReplicaInput::JobDone(job.run())),
                ReplicaOutput::Response { token, response } => drop(it.responses.insert(token, response)),
                ReplicaOutput::Failed(error) => it.failure = Some(error),
                ReplicaOutput::Fault { member: peer, what } => panic!("{peer}: {what}"),
                _ => {}
            }
        }
    }

    /// Delivers messages until there are none, or `until` is true for the next one, which stays.
    pub(crate) fn deliver(&mut self, until: impl Fn(&Envelope) -> bool) {
        for _ in 0..10_000 {
            let Some(envelope) = self.wire.front() else { return };
            if until(envelope) {
                return;
            }
            if let Some(envelope) = self.wire.pop_front().filter(|it| self.members.contains_key(&it.to)) {
                self.step(envelope.to, ReplicaInput::Receive(envelope));
            }
        }
        panic!("there are always more messages");
    }

    /// Delivers messages until there are none. Returns those that `is_held` selects, without delivering them.
    pub(crate) fn deliver_except(&mut self, is_held: impl Fn(&Envelope) -> bool) -> Vec<Envelope> {
        let next_held = || {
            self.deliver(&is_held);
            self.wire.pop_front()
        };
        std::iter::from_fn(next_held).collect()
    }

    /// Gives each member ticks, and delivers all messages after each.
    pub(crate) fn pass(&mut self, ticks: usize) {
        self.tick(ticks, |replicas| replicas.deliver(|_| false));
    }

    /// Gives each member ticks, and loses all messages.
    pub(crate) fn pass_without_network(&mut self, ticks: usize) {
        self.tick(ticks, |replicas| replicas.wire.clear());
    }

    fn tick(&mut self, ticks: usize, after_each: impl Fn(&mut Self)) {
        let members: Vec<MemberId> = self.members.keys().copied().collect();
        for _ in 0..ticks {
            self.now += 10;
            for &member in &members {
                self.step(member, ReplicaInput::Tick);
            }
            after_each(self);
        }
    }

    /// Returns the last entry that a member has applied.
    pub(crate) fn applied(&self, member: MemberId) -> LogIndex {
        self.members[&member].replica.applied().index
    }
}
