//! The driver: steps the replica with events, and executes its outputs. One thread at a time runs it: see
//! [`combiner`](super::combiner).
//!
//! One call of [`Driver::turn`] handles the waiting events, lets one sync cover what they append to the log,
//! sends messages and results, and publishes the member's status.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender};

use super::super::clock::Clock;
use super::HandleRequest;
use super::catch_up::CATCH_UP;
use super::config::TICK;
use super::forwarded::ForwardedWrites;
use super::health::Health;
use super::join::JoinState;
use super::message_codec;
use super::pending_requests::{Kind, PendingRequest, PendingRequests, RequestError, Stage, read_confirmed};
use super::publish::PublishedState;
use super::replication_stats::StatsRecorder;
use super::status::SharedStatus;
use super::threads::{WakeSignal, Workers};
use crate::engine::result::latch::{NextLatch, Opener};
use crate::engine::result::pending::WriteResult;
use crate::engine::result::responder::Responder;
use crate::error::{Error, explain};
use crate::model::codec;
use crate::model::entry::EntryId;
use crate::model::ids::{LogIndex, MemberId};
use crate::net::{self, Endpoint, SessionId};
use crate::raft::{Envelope, InitialMemberReply, LeaderError, Message, ProposalError, Request, Role};
use crate::replica::wire::{Extras, SpaceReport, VERSION_WITH_EXTRAS, VERSION_WITH_SPACE_REPORT};
use crate::replica::{Answer, Input, JobResult, Output, Replica};
use crate::tree::Command;
use crate::wal::WalError;

/// Maximum number of events handled before the log is synced.
const EVENTS_PER_TURN_MAX: usize = 1024;

/// Number of writes, or reads, that the replica gets at once, without waiting for more.
const BATCH_REQUESTS: usize = 1024;

/// Minimum number of results in a turn, without a write among them, after which the driver waits for the next
/// requests.
const CONCURRENT_READS_MIN: usize = 2;

/// Maximum time that closing waits for another leader and for requests in progress.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(300);

/// Event from a thread of this process. Events of peers have a channel of their own.
pub(super) enum DriverEvent {
    Request(HandleRequest),
    Synced(Result<u64, WalError>),
    JobDone(JobResult),
    ProbeReplies(BTreeMap<MemberId, InitialMemberReply>),
}

/// State behind the combiner's lock.
pub(super) struct Driver {
    pub(super) replica: Replica,
    pub(super) clock: Clock,
    pub(super) events: Receiver<DriverEvent>,
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) peer_events: Receiver<net::Event>,
    pub(super) workers: Workers,
    /// Woken when the driver has ended.
    pub(super) tick_thread: WakeSignal,
    pub(super) requests: PendingRequests,
    pub(super) forwarded: ForwardedWrites,
    pub(super) status: Arc<SharedStatus>,
    pub(super) join: JoinState,
    /// Dropping this ends the thread of the bootstrap probe.
    pub(super) probe: Option<Sender<()>>,
    pub(super) health: Health,
    pub(super) stats: StatsRecorder,
    pub(super) outputs: Vec<Output>,
    /// Latch of the callers whose writes gather for the next batch.
    pub(super) next_latch: Arc<NextLatch>,
    /// Newest session with each connected peer.
    pub(super) sessions: BTreeMap<MemberId, SessionId>,
    /// Version of the protocol that each peer uses.
    pub(super) versions: BTreeMap<MemberId, u16>,
    /// Peers that have sent a report about space. They expect one in each message, also some with version 2.
    pub(super) space_reporters: BTreeSet<MemberId>,
    /// Callers that wait for a snapshot to be on disk.
    pub(super) snapshot_waiters: Vec<Responder<Result<(), String>>>,
    /// While the member is closing: the latest moment at which it ends.
    pub(super) close_deadline: Option<Instant>,
    /// Whether this member has asked another one to lead, because it is closing.
    pub(super) has_transferred_leadership: bool,
    /// State that was published last.
    pub(super) published: Option<PublishedState>,
    /// Problems that were reported to `tracing`.
    #[cfg(feature = "tracing")]
    pub(super) reported: crate::problem::ReportedProblems,
    /// Newest log index that a leader has sent, and size of a snapshot in transfer: see
    /// [`catch_up`](super::catch_up).
    pub(super) received: (LogIndex, u64),
}

/// Number of results sent in one turn.
#[derive(Default)]
struct AnswerCount {
    writes: usize,
    others: usize,
}

impl AnswerCount {
    /// Whether the callers are likely to send their next requests soon, so that these can share a sync or a
    /// heartbeat.
    fn expects_more(&self) -> bool {
        self.writes > 0 || self.others >= CONCURRENT_READS_MIN
    }
}

impl Driver {
    /// Handles the waiting events. Returns whether more are left.
    pub(super) fn turn(&mut self) -> bool {
        self.turn_with(false)
    }

    /// Handles the waiting events and one tick. If ticks were missed, they count as one.
    pub(super) fn turn_and_tick(&mut self) -> bool {
        self.turn_with(true)
    }

    fn turn_with(&mut self, is_tick: bool) -> bool {
        let is_new = self.replica.raft().last() == EntryId::default();
        let mut has_more = self.handle_events();
        if is_tick {
            // After the messages that came before it: a waiting heartbeat prevents an election.
            self.tick();
        }
        if is_new && self.replica.raft().role() == Role::Leader {
            // This member leads a new cluster. The result of its first command is not needed.
            self.step(Input::Propose { token: 0, command: codec::encode(&Command::begin()).into() });
        }
        if self.execute_outputs().expects_more() {
            // Most callers send their next request at once. Yielding lets all of them do so. Then their
            // writes share one log record, one sync and one message to each peer, and that message also has
            // the commit index.
            std::thread::yield_now();
            has_more |= self.handle_events();
        }
        self.begin_requests();
        self.execute_outputs();
        let now = self.clock.read();
        self.replica.flush(now, &mut self.outputs);
        self.execute_outputs();
        self.publish_status(is_tick);
        if self.has_ended() {
            self.tick_thread.wake();
        }
        has_more
    }

    /// Handles events in the order in which they came. Returns whether some are left for the next turn.
    fn handle_events(&mut self) -> bool {
        for _ in 0..EVENTS_PER_TURN_MAX {
            let had_event = self.events.try_recv().map(|event| self.handle_event(event)).is_ok();
            let had_peer_event =
                self.peer_events.try_recv().map(|event| self.handle_peer_event(event)).is_ok();
            if !had_event && !had_peer_event {
                return false;
            }
        }
        true
    }

    pub(super) fn step(&mut self, input: Input) {
        let now = self.clock.read();
        self.replica.step(now, input, &mut self.outputs);
    }

    fn tick(&mut self) {
        self.step(Input::Tick);
        if self.replica.raft().leader().is_some() || self.replica.raft().is_stopped() {
            self.resume_parked();
        }
        self.note_progress();
        self.join_tick();
        if self.close_deadline.is_some() {
            self.transfer_leadership();
        }
    }

    /// Transfers the leadership before this member closes. During a joint membership change it keeps the
    /// lead: without it, the others may lack the majority that completes the change.
    fn transfer_leadership(&mut self) {
        let raft = self.replica.raft();
        if !self.has_transferred_leadership && raft.role() == Role::Leader && !raft.membership().is_joint() {
            self.has_transferred_leadership = true;
            // The result is not needed: `has_ended` checks the role.
            self.step(Input::Ask { token: 0, request: Request::Transfer(None) });
        }
    }

    fn handle_event(&mut self, event: DriverEvent) {
        match event {
            DriverEvent::Synced(result) => {
                self.health.sync_ended(self.clock.read().running);
                self.step(Input::Synced(result));
            }
            DriverEvent::JobDone(result) => self.step(Input::Done(result)),
            DriverEvent::ProbeReplies(replies) => self.handle_probe_replies(replies),
            DriverEvent::Request(HandleRequest::Close) => {
                self.close_deadline.get_or_insert_with(|| Clock::deadline(CLOSE_TIMEOUT));
                self.transfer_leadership();
            }
            DriverEvent::Request(HandleRequest::Submit { request, deadline }) => {
                self.begin(request, deadline)
            }
            DriverEvent::Request(HandleRequest::Capture { responder }) => {
                responder.send(Some(self.replica.capture()));
            }
            DriverEvent::Request(HandleRequest::TakeSnapshot { responder }) => {
                self.snapshot_waiters.push(responder);
                self.replica.snapshot_now(&mut self.outputs);
            }
        }
    }

    /// Adds a request whose timeout begins now.
    pub(super) fn begin_new(&mut self, request: PendingRequest) {
        self.begin(request, self.requests.deadline(self.clock.monotonic()));
    }

    /// Adds a request that has a deadline already. The replica gets it at the end of the turn, or later.
    pub(super) fn begin(&mut self, request: PendingRequest, deadline: Instant) {
        if self.close_deadline.is_some() {
            request.fail(false, Error::Closed);
        } else {
            self.requests.add(request, deadline);
        }
    }

    /// Fails the requests whose deadlines have passed, and gives the queued ones to the replica with the time that
    /// they have left. A batch of writes takes one log record, one sync, and one message to each peer. A batch of
    /// reads takes one heartbeat round.
    fn begin_requests(&mut self) {
        if self.requests.is_empty() {
            return;
        }
        // One reading for the time that is left and for the step. A pause between two would extend the deadlines.
        let reading = self.clock.read();
        let now = self.clock.monotonic_at(reading);
        let replica = &self.replica;
        self.requests.expire(now, |stage| match stage {
            Stage::Parked => Error::NoLeader,
            _ => replica.why_blocked().map_or(Error::TimedOut, |what| Error::NoSpace { what }),
        });
        // In the replica, reads would wait for the end of a heartbeat round, too. But then the next round would
        // begin at once, with few reads.
        let has_round = self.requests.reads() > 0;
        // Writes gather during a sync, because each message costs every member the work of several threads.
        let is_syncing = self.replica.is_syncing();
        for (kind, gathers) in [(Kind::Read, has_round), (Kind::Write, is_syncing), (Kind::ToLeader, false)] {
            if self.requests.ready(kind) < if gathers { BATCH_REQUESTS } else { 1 } {
                continue;
            }
            if kind == Kind::Write {
                self.next_latch.renew();
            }
            for input in self.requests.begin(kind, now) {
                self.replica.step(reading, input, &mut self.outputs);
            }
        }
    }

    /// Lets the requests begin that waited for a leader.
    pub(super) fn resume_parked(&mut self) {
        self.requests.resume();
    }

    fn handle_peer_event(&mut self, event: net::Event) {
        match event {
            net::Event::Connected { member, session, version, .. } => {
                self.versions.insert(member, version);
                self.space_reporters.remove(&member);
                // The new session ends the old one, whose last messages may be lost.
                if self.sessions.insert(member, session).is_some() {
                    self.step(Input::Disconnected(member));
                }
                self.step(Input::Connected(member));
            }
            net::Event::Disconnected { member, session } => {
                if self.sessions.get(&member) == Some(&session) {
                    self.sessions.remove(&member);
                }
                self.stats.disconnected(member);
                self.step(Input::Disconnected(member));
            }
            net::Event::Messages { from, frames, .. } => {
                let local = self.replica.identity().member;
                for (_, bytes) in frames.iter() {
                    let Some((mut envelope, extras)) = message_codec::decode(bytes, from, local) else {
                        let problem = "a message that this version does not understand";
                        self.endpoint.count_bad_message(from, problem);
                        continue;
                    };
                    let clock = self.clock;
                    self.stats.received(from, &envelope.message, bytes.len(), || clock.read().running);
                    let now = clock.read();
                    // Messages of a former leader may arrive late, even at its successor.
                    if let Message::Append { clock, .. } = &envelope.message
                        && self.replica.raft().leader() == Some(from)
                    {
                        let leader_clock = extras.as_ref().map_or(*clock, |extras| extras.wall);
                        self.health.note_clocks(leader_clock, now);
                    }
                    if let Some(Extras { log_time, space, .. }) = extras {
                        if let Some(time) = log_time {
                            self.replica.learn_log_time(now, time);
                        }
                        if let Some(space) = space {
                            self.space_reporters.insert(from);
                            self.handle_space_report(from, space);
                        }
                    }
                    let reservations = self.forwarded.admit(self.replica.raft(), &mut envelope.message);
                    self.step(Input::Receive(envelope));
                    self.forwarded.hold(self.replica.raft(), reservations);
                }
            }
            net::Event::Join(request) => self.handle_join_request(request),
            // The receiver asks again for snapshot chunks that it did not get.
            net::Event::BulkWritable { .. } => {}
        }
    }

    /// Gives the replica the report of a peer about space in its log, if it is a new one.
    fn handle_space_report(&mut self, member: MemberId, report: SpaceReport) {
        if self.replica.is_new_report(member, &report) {
            self.step(Input::Space { member, report });
        }
    }

    /// Executes the replica's outputs in order. Returns the number of results that it sent.
    fn execute_outputs(&mut self) -> AnswerCount {
        self.forwarded.release(self.replica.raft());
        let mut answered = AnswerCount::default();
        // Dropped after the last output, so that callers at a latch wake together.
        let mut openers = Vec::new();
        let mut outputs = std::mem::take(&mut self.outputs);
        for output in outputs.drain(..) {
            match output {
                Output::Send(envelope) => self.send(&envelope),
                Output::Sync(job) => {
                    self.health.sync_started(self.clock.read().running);
                    let _ = self.workers.syncs.send(job);
                }
                Output::Run(job) => {
                    let _ = self.workers.jobs.send(job);
                }
                Output::Answer { token, answer } => {
                    let is_write = matches!(answer, Answer::Written { .. });
                    *(if is_write { &mut answered.writes } else { &mut answered.others }) += 1;
                    self.answer(token, answer, &mut openers);
                }
                Output::Applied(_) => self.status.set_applied(self.replica.applied()),
                Output::Installed(snapshot) => self.status.set_applied(snapshot),
                Output::SnapshotWritten(result) => {
                    for responder in self.snapshot_waiters.drain(..) {
                        responder.send(result.clone());
                    }
                }
                Output::Stopped(reason) => self.status.update(|status| status.stopped = Some(reason)),
                Output::Failed(error) => {
                    self.status.update(|status| status.failure = Some(explain(&error)));
                }
                // The handshake has authenticated the member. So this is a bug of the member, or another
                // version.
                Output::Fault { member, what } => self.endpoint.count_bad_message(member, what),
            }
        }
        debug_assert!(self.outputs.is_empty(), "executing an output does not step the replica");
        self.outputs = outputs;
        answered
    }

    fn send(&mut self, envelope: &Envelope) {
        let clock = self.clock;
        let version = self.versions.get(&envelope.to).copied().unwrap_or_default();
        let extras = (version >= VERSION_WITH_EXTRAS).then(|| {
            let now = clock.read();
            let expects_space =
                version >= VERSION_WITH_SPACE_REPORT || self.space_reporters.contains(&envelope.to);
            let space = expects_space.then(|| self.replica.space_report().clone());
            Extras::new(now, self.replica.known_log_time(now), space)
        });
        let bytes = message_codec::send(&self.endpoint, envelope, extras);
        self.stats.sent(envelope.to, &envelope.message, bytes, || clock.read().running);
    }

    /// Sends the result of a request to its caller. A request that failed for lack of a leader is parked
    /// instead. A caller at a latch wakes when `openers` is dropped.
    fn answer(&mut self, token: u64, answer: Answer, openers: &mut Vec<Opener>) {
        if token == CATCH_UP {
            return self.finish_catch_up(&answer);
        }
        let Some((request, deadline)) = self.requests.take(token) else { return };
        match (request, answer) {
            (request, Answer::Refused(ProposalError::NoLeader)) if self.close_deadline.is_none() => {
                self.requests.park(token, request, deadline);
            }
            // Before its deadline, only the leader withdraws a write: see `forwarded`.
            (PendingRequest::Write { responder, .. }, Answer::Refused(ProposalError::Late))
                if deadline > self.clock.monotonic() + TICK =>
            {
                let what = "the tree of the leader cannot take the write (setting `tree_bytes`)".to_owned();
                responder.send(Err(Error::NoSpace { what }));
            }
            (request, Answer::Refused(ProposalError::Late)) => request.fail(false, Error::TimedOut),
            (request, Answer::Refused(ProposalError::Busy)) => request.fail(false, Error::Busy),
            (request, Answer::Refused(ProposalError::NoLeader)) => request.fail(false, Error::NoLeader),
            (request, Answer::Refused(ProposalError::Stopped)) => request.fail(false, self.stop_error()),
            (request, Answer::Unknown) => request.fail(true, self.stop_error()),
            (PendingRequest::Write { responder, .. }, Answer::Written { result, .. }) => {
                self.health.commits.add(self.waited(deadline));
                let result = result.map(|changes| WriteResult::new(changes.into_iter())).map_err(Error::from);
                openers.extend(responder.send_in_batch(result));
            }
            (PendingRequest::Write { responder, .. }, Answer::NoSpace(what)) => {
                responder.send(Err(Error::NoSpace { what }));
            }
            (PendingRequest::Read { responder }, Answer::Readable) => responder.send(read_confirmed()),
            (PendingRequest::CheckJoin { addresses, joiner }, Answer::Readable) => {
                self.join.checked.push((addresses, joiner, deadline));
            }
            (request @ PendingRequest::AskLeader { .. }, Answer::FromLeader(Err(LeaderError::NoLeader)))
                if self.replica.raft().is_stopped() =>
            {
                request.fail(false, self.stop_error());
            }
            (request @ PendingRequest::AskLeader { .. }, Answer::FromLeader(Err(LeaderError::NoLeader)))
                if self.close_deadline.is_none() =>
            {
                self.requests.park(token, request, deadline);
            }
            (
                request @ PendingRequest::AskLeader { .. },
                Answer::FromLeader(Err(LeaderError::Unanswered)),
            ) => {
                request.fail(true, Error::NoLeader);
            }
            (PendingRequest::AskLeader { responder, .. }, Answer::FromLeader(result)) => {
                responder.send(result.map_err(RequestError::Denied));
            }
            (PendingRequest::Join { change, joiner }, Answer::FromLeader(result)) => {
                self.handle_join_response(change, joiner, result, deadline);
            }
            (request, _) => request.fail(true, Error::NoLeader),
        }
    }

    /// Error for a request that this member did not complete: it has stopped, or it has lost the leader.
    fn stop_error(&self) -> Error {
        let mut status = self.status.get();
        status.failure = self.replica.failure().map(|failure| explain(failure));
        status.why_stopped().map_or(Error::NoLeader, |why| Error::Stopped { why })
    }

    /// Time since the arrival of the request with this deadline.
    pub(super) fn waited(&self, deadline: Instant) -> Duration {
        self.requests.waited(deadline, self.clock.monotonic())
    }

    /// Whether the member is closing and need not wait any longer.
    pub(super) fn has_ended(&self) -> bool {
        let Some(deadline) = self.close_deadline else { return false };
        let leads_others =
            self.replica.raft().role() == Role::Leader && self.replica.raft().membership().voters.len() > 1;
        self.requests.is_empty() && !leads_others || Clock::until(deadline).is_zero()
    }

    pub(super) fn close(mut self) {
        self.requests.close();
        // Before the log is closed: after that, this member could not persist what it acknowledges.
        self.endpoint.stop();
        let _ = self.replica.close();
    }
}
