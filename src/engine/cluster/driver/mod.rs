//! The driver: steps the replica with events, and executes its outputs. One thread at a time runs it: see
//! [`combiner`](combiner).
//!
//! One call of [`Driver::turn`] handles the waiting events, lets one sync cover what they append to the log,
//! sends messages and results, and publishes the member's status.

pub(super) mod combiner;
pub(super) mod events;
pub(super) mod forwarded;
pub(super) mod local;
pub(super) mod message_codec;
pub(super) mod pending_requests;
pub(super) mod sessions;
pub(super) mod sync_primitives;
pub(super) mod threads;
pub(super) mod votes;

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Receiver;

use super::config::TICK;
use super::discovery::Discovery;
use super::join::{JoinState, Rejoin};
use super::status::publish::Publisher;
use crate::base::model::codec;
use crate::base::model::entry::EntryId;
use crate::base::model::ids::{Index, LogIndex, MemberId};
use crate::base::model::lineage::Lineage;
use crate::consensus::net::{self, LocalIdentity};
use crate::consensus::raft::{LeaderError, Message, ProposalError, Request, Role, StopReason};
use crate::engine::clock::Clock;
use crate::engine::ids::random;
use crate::engine::result::latch::{NextLatch, Opener};
use crate::engine::result::pending::WriteResult;
use crate::engine::result::responder::Responder;
use crate::engine::shared::Shared;
use crate::error::{Error, explain};
use crate::lineage::{Reply, StopKind};
use crate::state::replica::wire::{Extras, SpaceReport};
use crate::state::replica::{Answer, Input, Output};
use crate::state::tree::{Command, VERSION_WITH_LINEAGE};
use events::{DriverEvent, HandleRequest, WakeSignal, Workers};
use forwarded::ForwardedWrites;
use local::{Local, NO_TOKEN};
use pending_requests::{Kind, PendingRequest, RequestError, Stage, read_confirmed};

/// Maximum number of events handled before the log is synced.
const EVENTS_PER_TURN_MAX: usize = 1024;

/// Number of writes, or reads, that the replica gets at once, without waiting for more.
const BATCH_REQUESTS: usize = 1024;

/// Minimum number of results in a turn, without a write among them, after which the driver waits for the next
/// requests.
const CONCURRENT_READS_MIN: usize = 2;

/// Maximum time that closing waits for another leader and for requests in progress.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(300);

/// Token of the catch-up's linearizable read. The tokens of callers count from 1.
const CATCH_UP: u64 = u64::MAX;

/// State behind the combiner's lock.
pub(super) struct Driver {
    pub(super) local: Local,
    pub(super) events: Receiver<DriverEvent>,
    pub(super) peer_events: Receiver<net::Event>,
    pub(super) workers: Workers,
    /// Woken when the driver has ended.
    pub(super) tick_thread: WakeSignal,
    pub(super) forwarded: ForwardedWrites,
    pub(super) join: JoinState,
    /// `None` without the setting `voters`.
    pub(super) rejoin: Option<Rejoin>,
    pub(super) shared: Arc<Shared>,
    pub(super) discovery: Discovery,
    pub(super) publisher: Publisher,
    /// Latch of the callers whose writes gather for the next batch.
    pub(super) next_latch: Arc<NextLatch>,
    /// Callers that wait for a snapshot to be on disk.
    pub(super) snapshot_waiters: Vec<Responder<Result<(), String>>>,
    /// Whether this member has asked another one to lead, because it is closing.
    pub(super) has_transferred_leadership: bool,
    /// Newest log index that a leader has sent, and size of a snapshot in transfer: see
    /// [`catch_up`](super::catch_up).
    pub(super) received: (LogIndex, u64),
    /// The commit index at the last tick, and whether the log has recorded it.
    pub(super) last_commit: (LogIndex, bool),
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
    /// Connects to the peers, and starts the linearizable read of the [`catch_up`](super::catch_up).
    pub(super) fn start(&mut self) {
        self.local.set_peers();
        let raft = self.local.replica.raft();
        if raft.membership().has_sole_voter(raft.id()) {
            self.local.step(Input::Campaign);
        }
        self.received = self.local.replica.received();
        self.local.step(Input::Read { token: CATCH_UP });
    }

    /// Handles the waiting events. Returns whether more are left.
    pub(super) fn turn(&mut self) -> bool {
        self.turn_with(false)
    }

    /// Handles the waiting events and one tick. If ticks were missed, they count as one.
    pub(super) fn turn_and_tick(&mut self) -> bool {
        self.turn_with(true)
    }

    fn turn_with(&mut self, is_tick: bool) -> bool {
        let is_new = self.local.replica.raft().last() == EntryId::default();
        let mut has_more = self.handle_events();
        if is_tick {
            // After the messages that came before it: a waiting heartbeat prevents an election.
            self.tick();
        }
        if is_new && self.local.replica.raft().role() == Role::Leader {
            self.begin_cluster();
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
        let now = self.local.clock.read();
        self.local.replica.flush(now, &mut self.local.outputs);
        self.execute_outputs();
        self.publisher.publish(&mut self.local, is_tick);
        if self.has_ended() {
            self.tick_thread.wake();
        }
        has_more
    }

    /// Proposes the first command of a new cluster, which this member leads.
    fn begin_cluster(&mut self) {
        let Local { replica, versions, clock, .. } = &self.local;
        let identity = replica.identity();
        // A member that begins alone has drawn a random cluster id, which needs no stamp.
        let is_alone = replica.raft().membership().is_alone(identity.member);
        // An absent member is assumed to be current only if it cannot have taken part yet.
        let may_be_older = |member| match versions.get(&member) {
            Some(version) => *version < VERSION_WITH_LINEAGE,
            None => member != identity.member && replica.has_seen(member),
        };
        let command = if is_alone || replica.raft().membership().members().any(may_be_older) {
            Command::begin()
        } else {
            Command::BeginLineage(Lineage::stamped(identity.cluster, random(), clock.now()))
        };
        self.local.step(Input::Propose { token: NO_TOKEN, command: codec::encode(&command).into() });
    }

    /// Whether this member leads a cluster whose first leader failed before its first command was committed.
    fn has_first_command_been_lost(&self) -> bool {
        let replica = &self.local.replica;
        let is_idle_leader = replica.raft().role() == Role::Leader
            && replica.applied() == replica.raft().last()
            && replica.waiting() == 0;
        is_idle_leader && replica.state().tree().index() == Index::default()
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

    fn tick(&mut self) {
        self.local.step(Input::Tick);
        if self.local.replica.raft().leader().is_some() || self.local.has_stopped() {
            self.local.requests.resume();
        }
        self.note_progress();
        self.local.endpoint.require_version(self.local.required_version());
        if self.has_first_command_been_lost() {
            self.begin_cluster();
        }
        self.record_commit_index();
        self.local.standing.phases.tick(&self.local.replica);
        self.local.gate.tick();
        self.local.greet_peers();
        self.discovery.tick(&mut self.local);
        self.join.tick(&mut self.local);
        let found = self.discovery.take_rejoin_addresses();
        if let Some(member) = self.rejoin.as_mut().and_then(|rejoin| rejoin.tick(&mut self.local, found)) {
            self.go_on_as(member);
        }
        if self.local.close_deadline.is_some() {
            self.transfer_leadership();
        } else if let Some(request) =
            self.local.votes.tick(&self.local.endpoint, self.local.replica.raft(), &self.local.clock)
        {
            self.local.step(Input::Ask { token: NO_TOKEN, request });
        }
    }

    /// Records the commit index once it has not moved for a tick. While writes flow, their entries record it.
    fn record_commit_index(&mut self) {
        let committed = self.local.replica.raft().committed();
        let (before, is_recorded) = self.last_commit;
        if committed != before {
            self.last_commit = (committed, false);
        } else if !is_recorded {
            self.local.replica.record_commit_index();
            self.last_commit = (committed, true);
        }
    }

    /// Starts again as `member`, which the cluster has added in place of this one.
    fn go_on_as(&mut self, member: MemberId) {
        let Local { replica, outputs, endpoint, status, .. } = &mut self.local;
        replica.rejoin(member, random(), outputs);
        if replica.failure().is_some() {
            return;
        }
        self.shared.set_identity(replica.identity());
        endpoint.set_identity(LocalIdentity {
            cluster: replica.identity().cluster,
            member,
            boot: replica.raft().boot(),
        });
        status.update(|status| (status.rejoining, status.is_caught_up) = (None, false));
        self.join.publish_again();
        self.publisher.publish_all_again();
        self.start();
    }

    /// Notes whether this member has received entries or a snapshot since the last tick.
    fn note_progress(&mut self) {
        let received = self.local.replica.received();
        // A snapshot that restarts, as on a full disk, does not count as progress.
        if received > self.received || self.local.replica.is_checking_snapshot() {
            self.received = received.max(self.received);
            self.local.status.note_progress();
        }
    }

    /// Transfers the leadership before this member closes. During a joint membership change it keeps the
    /// lead: without it, the others may lack the majority that completes the change.
    fn transfer_leadership(&mut self) {
        let raft = self.local.replica.raft();
        if !self.has_transferred_leadership && raft.role() == Role::Leader && !raft.membership().is_joint() {
            self.has_transferred_leadership = true;
            // `has_ended` checks the role.
            self.local.step(Input::Ask { token: NO_TOKEN, request: Request::Transfer(None) });
        }
    }

    fn handle_event(&mut self, event: DriverEvent) {
        match event {
            DriverEvent::Synced(result) => {
                self.local.health.sync_ended(self.local.clock.read().running);
                self.local.step(Input::Synced(result));
            }
            DriverEvent::JobDone(result) => self.local.step(Input::Done(result)),
            DriverEvent::Request(HandleRequest::Close) => {
                self.local.close_deadline.get_or_insert_with(|| Clock::deadline(CLOSE_TIMEOUT));
                self.transfer_leadership();
            }
            DriverEvent::Request(HandleRequest::SetIntent(intent)) => {
                self.local.votes.set_intent(&self.local.endpoint, self.local.replica.raft(), intent);
            }
            DriverEvent::Request(HandleRequest::Submit { request, deadline }) => {
                self.local.begin(request, deadline)
            }
            DriverEvent::Request(HandleRequest::Capture { responder }) => {
                responder.send(Some(self.local.replica.capture()));
            }
            DriverEvent::Request(HandleRequest::TakeSnapshot { responder }) => {
                self.snapshot_waiters.push(responder);
                self.local.replica.snapshot_now(&mut self.local.outputs);
            }
        }
    }

    /// Fails the requests whose deadlines have passed, and gives the queued ones to the replica with the time that
    /// they have left. A batch of writes takes one log record, one sync, and one message to each peer. A batch of
    /// reads takes one heartbeat round.
    fn begin_requests(&mut self) {
        if self.local.requests.is_empty() {
            return;
        }
        // One reading for the time that is left and for the step. A pause between two would extend the deadlines.
        let reading = self.local.clock.read();
        let now = self.local.clock.monotonic_at(reading);
        let replica = &self.local.replica;
        self.local.requests.expire(now, |stage| match stage {
            Stage::Parked => Error::NoLeader,
            _ => replica.why_blocked().map_or(Error::TimedOut, |what| Error::NoSpace { what }),
        });
        if self.local.standing.phases.is_contested() && !self.local.has_stopped() {
            // A member with other data claims to serve. The requests wait until it is clear whether this one has to stop.
            return;
        }
        // In the replica, reads would wait for the end of a heartbeat round, too. But then the next round would
        // begin at once, with few reads.
        let has_round = self.local.requests.reads() > 0;
        // Writes gather during a sync, because each message costs every member the work of several threads.
        let is_syncing = self.local.replica.is_syncing();
        for (kind, gathers) in [(Kind::Read, has_round), (Kind::Write, is_syncing), (Kind::ToLeader, false)] {
            if self.local.requests.ready(kind) < if gathers { BATCH_REQUESTS } else { 1 } {
                continue;
            }
            if kind == Kind::Write {
                self.next_latch.renew();
            }
            for input in self.local.requests.begin(kind, now) {
                self.local.step_at(reading, input);
            }
        }
    }

    fn handle_peer_event(&mut self, event: net::Event) {
        match event {
            net::Event::Connected { member, session, version, .. } => {
                self.local.connection_opened(member, session, version);
            }
            net::Event::Disconnected { member, session } => self.local.connection_closed(member, session),
            net::Event::Messages { from, frames, .. } => {
                let id = self.local.replica.identity().member;
                for (_, bytes) in frames.iter() {
                    if let Some(greeting) = message_codec::decode_greeting(bytes) {
                        if let Some(profile) = self.local.receive_greeting(from, greeting) {
                            self.discovery.consider(&mut self.local, &Reply::told(profile));
                        }
                        continue;
                    }
                    if let Some(report) = message_codec::decode_report(bytes) {
                        if self.local.gate.is_admitted(from) {
                            self.local.votes.receive(&self.local.endpoint, from, report);
                        }
                        continue;
                    }
                    let Some((mut envelope, extras)) = message_codec::decode(bytes, from, id) else {
                        let problem = "a message that this version does not understand";
                        self.local.endpoint.count_bad_message(from, problem);
                        continue;
                    };
                    if !self.local.lets_pass(&envelope) {
                        continue;
                    }
                    let clock = self.local.clock;
                    self.local.stats.received(from, &envelope.message, bytes.len(), || clock.read().running);
                    let now = clock.read();
                    // Messages of a former leader may arrive late, even at its successor.
                    if let Message::Append { clock, .. } = &envelope.message
                        && self.local.replica.raft().leader() == Some(from)
                    {
                        let leader_clock = extras.as_ref().map_or(*clock, |extras| extras.wall);
                        self.local.health.note_clocks(leader_clock, now);
                    }
                    if let Some(Extras { log_time, space, .. }) = extras {
                        if let Some(time) = log_time {
                            self.local.replica.learn_log_time(now, time);
                        }
                        if let Some(space) = space {
                            self.local.space_reporters.insert(from);
                            self.handle_space_report(from, space);
                        }
                    }
                    let reservations = self.forwarded.admit(self.local.replica.raft(), &mut envelope.message);
                    self.local.step(Input::Receive(envelope));
                    self.forwarded.hold(self.local.replica.raft(), reservations);
                }
            }
            net::Event::Join(request) => {
                self.join.handle_request(&mut self.local, &mut self.discovery, request)
            }
            // The receiver asks again for snapshot chunks that it did not get.
            net::Event::BulkWritable { .. } => {}
        }
    }

    /// Gives the replica the report of a peer about space in its log, if it is a new one.
    fn handle_space_report(&mut self, member: MemberId, report: SpaceReport) {
        if self.local.replica.is_new_report(member, &report) {
            self.local.step(Input::Space { member, report });
        }
    }

    /// Executes the replica's outputs in order. Returns the number of results that it sent.
    fn execute_outputs(&mut self) -> AnswerCount {
        self.forwarded.release(self.local.replica.raft());
        let mut answered = AnswerCount::default();
        // Dropped after the last output, so that callers at a latch wake together.
        let mut openers = Vec::new();
        let mut outputs = std::mem::take(&mut self.local.outputs);
        for output in outputs.drain(..) {
            match output {
                Output::Send(envelope) => self.local.send(&envelope),
                Output::Sync(job) => {
                    self.local.health.sync_started(self.local.clock.read().running);
                    let _ = self.workers.syncs.send(job);
                }
                Output::Run(job) => {
                    let _ = self.workers.jobs.send(job);
                }
                Output::Answer { token, answer } => {
                    let is_write = matches!(answer, Answer::Written { .. } | Answer::WrittenV3 { .. });
                    *(if is_write { &mut answered.writes } else { &mut answered.others }) += 1;
                    self.answer(token, answer, &mut openers);
                }
                Output::Applied(_) => self.local.status.set_applied(self.local.replica.applied()),
                Output::Installed(snapshot) => self.local.status.set_applied(snapshot),
                Output::SnapshotWritten(result) => {
                    for responder in self.snapshot_waiters.drain(..) {
                        responder.send(result.clone());
                    }
                }
                Output::Stopped(reason) => self.handle_stop(reason),
                Output::Failed(error) => {
                    self.local.status.update(|status| status.failure = Some(explain(&error)));
                }
                // The handshake has authenticated the member. So this is a bug of the member, or another
                // version.
                Output::Fault { member, what } => self.local.endpoint.count_bad_message(member, what),
            }
        }
        debug_assert!(self.local.outputs.is_empty(), "executing an output does not step the replica");
        self.local.outputs = outputs;
        answered
    }

    fn handle_stop(&mut self, reason: StopReason) {
        let kind = match reason {
            StopReason::Removed
                if self.rejoin.as_ref().is_some_and(|rejoin| rejoin.handle_removal(&mut self.local)) =>
            {
                return self.discovery.ask_soon();
            }
            StopReason::Removed => StopKind::Removed,
            StopReason::LostData => StopKind::LostData,
            StopReason::MustRejoin => StopKind::MustRejoin,
            // `Local::retire` has recorded the reason.
            StopReason::Retired => return,
        };
        self.local.record_stop(self.local.stop_reason_of_kind(kind));
    }

    /// Sends the result of a request to its caller. A request that failed for lack of a leader is parked
    /// instead. A caller at a latch wakes when `openers` is dropped.
    fn answer(&mut self, token: u64, answer: Answer, openers: &mut Vec<Opener>) {
        if token == CATCH_UP {
            // A member whose disk turned out to be an old copy is stopped. Its data stays old.
            if matches!(answer, Answer::Readable) && !self.local.replica.raft().is_stopped() {
                self.local.status.update(|status| status.is_caught_up = true);
            }
            return;
        }
        let Some((request, deadline)) = self.local.requests.take(token) else { return };
        let answer = match answer {
            Answer::Refused(ProposalError::Stopped) if !self.local.has_stopped() => {
                Answer::Refused(ProposalError::NoLeader)
            }
            answer => answer,
        };
        match (request, answer) {
            (request, Answer::Refused(ProposalError::NoLeader)) if self.local.close_deadline.is_none() => {
                self.local.requests.park(token, request, deadline);
            }
            // Before its deadline, only the leader withdraws a write: see `forwarded`.
            (PendingRequest::Write { responder, .. }, Answer::Refused(ProposalError::Late))
                if deadline > self.local.clock.monotonic() + TICK =>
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
                self.local.health.commits.add(self.local.waited(deadline));
                let result = result.map(|changes| WriteResult::new(changes.into_iter())).map_err(Error::from);
                openers.extend(responder.send_in_batch(result));
            }
            (PendingRequest::Write { responder, .. }, Answer::WrittenV3 { result, .. }) => {
                self.local.health.commits.add(self.local.waited(deadline));
                openers.extend(responder.send_in_batch(Ok(WriteResult::V3(result))));
            }
            (PendingRequest::Write { responder, .. }, Answer::NoSpace(what)) => {
                responder.send(Err(Error::NoSpace { what }));
            }
            (PendingRequest::Read { responder }, Answer::Readable) => responder.send(read_confirmed()),
            (PendingRequest::CheckJoin { addresses, joiner }, Answer::Readable) => {
                self.join.checked.push((addresses, joiner, deadline));
            }
            (request @ PendingRequest::AskLeader { .. }, Answer::FromLeader(Err(LeaderError::NoLeader)))
                if self.local.has_stopped() =>
            {
                request.fail(false, self.stop_error());
            }
            (request @ PendingRequest::AskLeader { .. }, Answer::FromLeader(Err(LeaderError::NoLeader)))
                if self.local.close_deadline.is_none() =>
            {
                self.local.requests.park(token, request, deadline);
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
                self.join.handle_response(&self.local, change, joiner, result, deadline);
            }
            (request, _) => request.fail(true, Error::NoLeader),
        }
    }

    /// Error for a request that this member did not complete: it has stopped, or it has lost the leader.
    fn stop_error(&self) -> Error {
        let mut status = self.local.status.get();
        status.failure = self.local.replica.failure().map(|failure| explain(failure));
        status.why_stopped().map_or(Error::NoLeader, |why| Error::Stopped { why })
    }

    /// Whether the member is closing and need not wait any longer.
    pub(super) fn has_ended(&self) -> bool {
        let Some(deadline) = self.local.close_deadline else { return false };
        let leads_others = self.local.replica.raft().role() == Role::Leader
            && self.local.replica.raft().membership().voters.len() > 1;
        self.local.requests.is_empty() && !leads_others || Clock::until(deadline).is_zero()
    }

    pub(super) fn close(mut self) {
        self.local.requests.close();
        // Before the log is closed: after that, this member could not persist what it acknowledges.
        self.local.endpoint.stop();
        let _ = self.local.replica.close();
    }
}
