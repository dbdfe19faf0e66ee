//! The task that serves one mirror.
//!
//! [`serve`] performs the handshake. [`MirrorSession::run`] then alternates between two steps: it sends the
//! mirror the latest changes and responses, and it receives requests until there is something new to send.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::feed::{Feed, FeedOutcome};
use super::handshake::{self, InitialSync};
use super::login::MirrorLogin;
use super::requests::{FinishedRequest, MirrorRequests, TimeLimit};
use super::socket::{InputError, MirrorSocket};
use super::{authorization, record_refusal, redaction};
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, Timestamp, millis};
use crate::base::model::lineage::Lineage;
use crate::base::os::waiting;
use crate::engine::mirror::protocol::{
    ChangeId, Changes, HEARTBEAT_BUSY, HEARTBEAT_IDLE, Hello, Image, MemberResponse, Position, Request,
    SentError, ToMember, ToMirror,
};
use crate::error::Error;
use crate::http::context::ApiContext;
use crate::http::transport::memory::SMALL_BYTES_MAX;
use crate::http::transport::upgrade::{StopSignal, UpgradedStream};
use crate::settings::MirrorReporter;
use crate::state::tree::VERSION_WITH_ALL_COMMANDS;
use crate::store::Store;

/// After a random time between this and twice this, the member closes a mirror's connection so that the
/// mirror moves to another member. This spreads the mirrors evenly again after members have restarted.
const LIFETIME_MIN: Duration = Duration::from_secs(30 * 60);

/// Only a few mirrors may receive an image (a full copy) at a time. A transfer that takes longer than this
/// releases its permit and continues without it, so that a few slow mirrors cannot block all others.
const IMAGE_PERMIT_TIME_MAX: Duration = Duration::from_secs(10);

/// How often to check whether a lagging watch has caught up. Polling is necessary because changes to other
/// keys advance the position of a watch without producing an event.
const WATCH_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Maximum time to spend starting requests before sending the mirror a frame again. Without this limit, a
/// burst of writes on a busy machine would make the member look stalled to the mirror.
const RECEIVE_TIME_MAX: Duration = Duration::from_millis(20);

/// The reason why a mirror's session ends.
enum SessionEnd {
    /// The connection has failed, or must be dropped without a `Goodbye` frame.
    Broken,
    /// The member ends the session with a `Goodbye` frame. It carries an error if the mirror was refused, and
    /// none if, for example, the server is shutting down.
    Goodbye(Option<Error>),
}

impl From<io::Error> for SessionEnd {
    fn from(_: io::Error) -> Self {
        Self::Broken
    }
}

impl From<Error> for SessionEnd {
    fn from(error: Error) -> Self {
        Self::Goodbye(Some(error))
    }
}

/// Serves a mirror until its connection closes. `reads_facts` is false for a mirror of 0.11.
pub(super) async fn serve(
    context: &ApiContext,
    mut login: MirrorLogin,
    stream: UpgradedStream,
    reads_facts: bool,
    mut stop: StopSignal,
) {
    let mut socket = MirrorSocket::new(context, stream, reads_facts);
    let mut announcer = LineageAnnouncer::default();

    let handshake = async {
        let hello = receive_hello(context, &mut socket).await?;
        let (welcome, start) = handshake::handle_hello(context, &mut login, &hello).await?;
        socket.frame_bytes_max = welcome.frame_bytes_max as usize;
        announcer.announce(context.store(), &mut socket).await?;
        socket.send(&ToMirror::Welcome(welcome)).await?;
        socket.flush().await?;
        Ok((hello, start))
    };
    // Box the handshake future, so that its memory is freed when it completes. Otherwise it would be part of
    // this task for as long as the connection lasts.
    let handshake_result = tokio::select! {
        handshake_result = Box::pin(handshake) => handshake_result,
        () = &mut stop => Err(SessionEnd::Broken),
    };

    let end = match handshake_result {
        Ok((_, InitialSync::Nothing)) => SessionEnd::Goodbye(None),
        Ok((hello, start)) => {
            let _counted = Arc::clone(&context.mirrors().sessions);
            MirrorSession::new(context, &hello, &mut socket, &mut login, announcer, stop).serve(start).await
        }
        Err(end) => end,
    };

    if let SessionEnd::Goodbye(Some(Error::Unauthorized { reason })) = &end {
        record_refusal(context, &login.describe(context), reason);
    }
    if let SessionEnd::Goodbye(reason) = end {
        // If sending `Goodbye` fails, the mirror still notices that the connection has closed.
        let _ = socket.close_with(&ToMirror::Goodbye(reason.map(SentError::from))).await;
    }
}

async fn receive_hello(context: &ApiContext, socket: &mut MirrorSocket<'_>) -> Result<Hello, SessionEnd> {
    let frame = poll_fn(|task| socket.poll_frame(task));
    match timeout(context.limits().body_timeout, frame).await {
        Ok(Ok((ToMember::Hello(hello), _))) => Ok(hello),
        Ok(Ok(_)) => {
            Err(Error::InvalidRequest { reason: "the first frame of a mirror has to be `Hello`" }.into())
        }
        Ok(Err(InputError::Refused(error))) => Err(error.into()),
        Ok(Err(InputError::Closed)) | Err(_) => Err(SessionEnd::Broken),
    }
}

/// Whether a session still accepts requests from its mirror.
enum SessionPhase {
    Serving,
    /// The session reads no more requests. Once it has responded to all writes, it sends `Goodbye` with
    /// `reason`.
    Draining {
        reason: Option<Error>,
    },
}

/// The state of a mirror's connection after the handshake.
struct MirrorSession<'a, 'b> {
    context: &'a ApiContext,
    hello: &'a Hello,
    socket: &'a mut MirrorSocket<'b>,
    login: &'a mut MirrorLogin,
    announcer: LineageAnnouncer,
    /// The source of the changes to send. `None` while the mirror needs an image, either at the start or
    /// because changes were missed.
    feed: Option<Feed<'a>>,
    requests: MirrorRequests<'a>,
    reports: MirrorReporter<'a>,
    began: Instant,
    deadlines: ConnectionClock,
    heartbeat: Pin<Box<Sleep>>,
    /// Whether the last `Changes` frame told the mirror that this member has a leader.
    has_leader: bool,
    has_sent_position: bool,
    stop: StopSignal,
    phase: SessionPhase,
}

impl<'a, 'b> MirrorSession<'a, 'b> {
    fn new(
        context: &'a ApiContext,
        hello: &'a Hello,
        socket: &'a mut MirrorSocket<'b>,
        login: &'a mut MirrorLogin,
        announcer: LineageAnnouncer,
        stop: StopSignal,
    ) -> Self {
        Self {
            context,
            hello,
            socket,
            login,
            announcer,
            feed: None,
            requests: MirrorRequests::new(
                context,
                hello.connection,
                hello.name.clone(),
                hello.prefixes.clone(),
            ),
            reports: MirrorReporter::new(context.store(), hello),
            began: Instant::now(),
            deadlines: ConnectionClock::default(),
            heartbeat: Box::pin(sleep(HEARTBEAT_IDLE)),
            has_leader: false,
            has_sent_position: false,
            stop,
            phase: SessionPhase::Serving,
        }
    }

    async fn serve(mut self, start: InitialSync) -> SessionEnd {
        if let InitialSync::Resume(index) = start {
            self.feed = Some(Feed::after(index, self.context.store(), &self.hello.prefixes));
        }
        let Err(end) = self.run().await;
        self.requests.flush_writes();

        // A mirror takes `Goodbye` to mean that the writes without a response were not applied. A write that
        // is still in flight may be applied, so drop the connection instead.
        if self.requests.has_writes() { SessionEnd::Broken } else { end }
    }

    async fn run(&mut self) -> Result<!, SessionEnd> {
        // The connection id is random, so it serves as jitter that keeps mirrors from reconnecting together.
        let jitter_ms = self.hello.connection.0 % LIFETIME_MIN.as_millis();
        let lifetime = LIFETIME_MIN + Duration::from_millis(jitter_ms as u64);
        loop {
            self.send_updates().await?;
            if self.is_serving() && self.began.elapsed() >= lifetime {
                self.start_draining(None);
            }
            poll_fn(|task| self.poll_updates(task)).await?;
        }
    }

    /// Starts incoming requests. Returns `Ready` when changes, responses or a heartbeat should be sent.
    fn poll_updates(&mut self, task: &mut Context<'_>) -> Poll<Result<(), SessionEnd>> {
        let is_interrupted = self.receive_frames(task)?;
        let has_responses = self.requests.poll_finished(task, self.login.permissions()).is_ready();
        if !has_responses {
            self.end_if_drained()?;
        }

        if self.is_busy() {
            let due = self.heartbeat.deadline().min(Instant::now() + HEARTBEAT_BUSY);
            self.heartbeat.as_mut().reset(due);
        }

        let Some(feed) = &mut self.feed else { return Poll::Ready(Ok(())) };
        // If the feed discards the event that it receives, its watch has registered no waker. Wake the task,
        // so that the feed is polled again.
        if !feed.has_updates() && feed.poll_event(task).is_ready() && !feed.has_updates() {
            task.waker().wake_by_ref();
        }

        let is_due = self.heartbeat.as_mut().poll(task).is_ready();
        if !(is_interrupted || has_responses || feed.has_updates() || is_due) {
            return Poll::Pending;
        }

        // This thread is woken by the first write of a batch, and often preempts the thread that is still
        // applying the rest. Yield the CPU once, so that the mirror receives all results together, and its
        // callers' next writes form one batch again.
        if self.requests.take_incomplete_batch() {
            waiting::yield_if_cheap();
            let _ = self.requests.poll_finished(task, self.login.permissions());
        }
        Poll::Ready(Ok(()))
    }

    fn is_serving(&self) -> bool {
        matches!(self.phase, SessionPhase::Serving)
    }

    fn start_draining(&mut self, reason: Option<Error>) {
        self.phase = SessionPhase::Draining { reason };
    }

    /// Ends the session by returning `Err`, if it has stopped reading requests and has responded to all
    /// writes.
    fn end_if_drained(&mut self) -> Result<(), SessionEnd> {
        if let SessionPhase::Draining { reason } = &mut self.phase
            && !self.requests.has_writes()
        {
            return Err(SessionEnd::Goodbye(reason.take()));
        }
        Ok(())
    }

    /// Handles the frames that the mirror has sent. Returns true if it stopped early because users or roles
    /// changed or [`RECEIVE_TIME_MAX`] passed. Returns false if no more frames are available or accepted.
    fn receive_frames(&mut self, task: &mut Context<'_>) -> Result<bool, SessionEnd> {
        if self.is_serving() && self.stop.as_mut().poll(task).is_ready() {
            self.start_draining(None);
        }

        let began = Instant::now();
        // Stop as soon as users or roles change, so that no request is authorized with stale permissions.
        while self.login.poll_changed(task).is_pending() {
            if !self.is_serving() || self.requests.is_full() {
                return Ok(false);
            }
            let Poll::Ready(received) = self.socket.poll_frame(task) else {
                return Ok(false);
            };
            match received {
                Ok((ToMember::Request(request), bytes)) => self.start_request(request, bytes),
                Ok((ToMember::Report(report), _)) => self.reports.report(report),
                Ok((ToMember::Hello(_), _)) => {
                    let error = Error::InvalidRequest { reason: "a mirror sends `Hello` only once" };
                    self.start_draining(Some(error));
                }
                Err(InputError::Refused(error)) => self.start_draining(Some(error)),
                Err(InputError::Closed) => return Err(SessionEnd::Broken),
            }
            if began.elapsed() >= RECEIVE_TIME_MAX {
                break;
            }
        }
        Ok(true)
    }

    fn start_request(&mut self, Request { number, deadline, call }: Request, bytes: usize) {
        // Read the engine's clock first. If the process is paused between the two readings, the deadline then
        // moves earlier and never later.
        let deadline_after = self.context.store().engine().deadline_from_now();
        // The clocks always differ a little. This tolerates at most half of the mirror's `request_timeout`.
        let tolerance = Duration::from_millis(self.hello.timeout_ms);
        let reading = self.read_clocks();
        // If a test has advanced the store's time, the mirror may not know that yet.
        let (_, skipped) = self.context.store().engine().now_and_skipped();
        let Some(left) = self.deadlines.time_left(deadline + skipped, reading, tolerance) else {
            // The member's log time has jumped far back. A new connection starts with a new clock.
            self.start_draining(None);
            return;
        };
        let timing = TimeLimit { left, deadline: deadline_after(left) };
        self.requests.start(number, call, bytes, timing, self.login.permissions());
    }

    fn read_clocks(&self) -> ClockReading {
        ClockReading { running: self.began.elapsed(), log_time: self.context.store().now() }
    }

    /// Brings the mirror to the current index of the store, and then responds to the requests that have
    /// finished.
    async fn send_updates(&mut self) -> Result<(), SessionEnd> {
        let index = self.context.store().index();
        let (changes, position) = match self.take_changes(index).await? {
            Some(taken) => taken,
            None => (Vec::new(), Box::pin(self.send_image()).await?),
        };
        self.check_permissions().await?;
        if self.announcer.is_pending() {
            self.announcer.announce(self.context.store(), self.socket).await?;
        }

        // Changes go before responses, so that the mirror has applied a write by the time it sees the result.
        self.send_commands(&redaction::changes(self.login.permissions(), changes), position).await?;
        for finished in self.requests.take_finished(self.login.permissions()) {
            self.send_response(finished).await?;
        }

        self.socket.flush().await?;
        let interval = if self.is_busy() { HEARTBEAT_BUSY } else { HEARTBEAT_IDLE };
        self.heartbeat.as_mut().reset(Instant::now() + interval);
        Ok(())
    }

    /// Returns true if the mirror needs frequent heartbeats. It does while it waits for a response (even if
    /// its request has only partly arrived), and while this member has no leader, because the mirror should
    /// then move to another member soon.
    fn is_busy(&self) -> bool {
        !self.requests.is_empty() || self.socket.has_input() || !self.has_leader
    }

    /// Waits for all changes up to `index`, and returns them with the position to which they bring the
    /// mirror. Returns `None` if the mirror needs an image instead.
    async fn take_changes(
        &mut self,
        index: Index,
    ) -> Result<Option<(Vec<Arc<Change>>, Position)>, SessionEnd> {
        while let Some(feed) = &mut self.feed {
            match feed.take(index) {
                FeedOutcome::Changes(changes, position) => return Ok(Some((changes, position))),
                FeedOutcome::Behind => {
                    _ = timeout(WATCH_POLL_INTERVAL, poll_fn(|task| feed.poll_event(task))).await
                }
                FeedOutcome::Gap => self.feed = None,
                FeedOutcome::Closed => return Err(SessionEnd::Goodbye(None)),
            }
        }
        Ok(None)
    }

    /// If users or roles have changed, reloads the permissions and checks that the mirror may still read its
    /// prefixes. Call this between reading data and sending it.
    async fn check_permissions(&mut self) -> Result<(), SessionEnd> {
        if !self.login.is_stale(self.context.store()) {
            return Ok(());
        }
        let was_readable = redaction::readable_prefix_keys(self.login.permissions(), &self.hello.prefixes);
        Box::pin(self.login.renew(self.context)).await?;
        if redaction::readable_prefix_keys(self.login.permissions(), &self.hello.prefixes) != was_readable {
            // The mirror's copy was redacted for other permissions, so it needs a new image.
            self.feed = None;
        }
        if self.login.is_store_closed() {
            return Err(SessionEnd::Goodbye(None));
        }
        Ok(authorization::check_prefixes(self.login.permissions(), &self.hello.prefixes)?)
    }

    /// Waits for a permit to send an image. Meanwhile, sends heartbeats and starts requests.
    ///
    /// If the mirror has a pending request, returns `None`, and the image is sent without a permit. Responses
    /// can only be sent after the image, so a lock could expire if its renewal had to wait for the images of
    /// all other mirrors. Reads count too, because a renewal may be queued behind them.
    async fn wait_for_image_permit(&mut self) -> Result<Option<SemaphorePermit<'a>>, SessionEnd> {
        let mut acquire = pin!(self.context.mirrors().image_permits.acquire());
        loop {
            if let Ok(permit) = timeout(HEARTBEAT_BUSY, &mut acquire).await {
                return Ok(permit.ok());
            }
            self.check_permissions().await?;
            poll_fn(|task| Poll::Ready(self.receive_frames(task))).await?;
            self.requests.flush_writes();
            self.end_if_drained()?;
            if !self.requests.is_empty() {
                return Ok(None);
            }
            let heartbeat = self.frame(Vec::new(), None);
            self.socket.send(&heartbeat).await?;
            self.socket.flush().await?;
        }
    }

    /// Waits for a permit, sends the mirror an image, and starts a feed of the changes that follow. Returns
    /// the position at which the image was taken.
    async fn send_image(&mut self) -> Result<Position, SessionEnd> {
        let store = self.context.store();
        let prefixes = &self.hello.prefixes;
        let permit = self.wait_for_image_permit().await?;

        // Take a view and start a feed right after it. Retry if that feed has already missed a change.
        let (view, position) = loop {
            let view = store.view();
            self.feed = Some(Feed::after(view.index(), store, prefixes));
            if let Some((_, position)) = self.take_changes(view.index()).await? {
                break (view, position);
            }
        };

        self.check_permissions().await?;
        // The lineage (the origin of the data) may have changed, if this member has installed a snapshot.
        self.announcer.announce(store, self.socket).await?;

        let past = store.history_from(Index::default(), usize::MAX);
        let reading = self.read_clocks();
        self.deadlines.observe(reading);
        let root = redaction::tree(self.login.permissions(), prefixes, view.root());
        let history = redaction::changes(self.login.permissions(), past.changes);
        let image = Image::new(prefixes, &root, history, past.first, position, reading.log_time);
        drop(view);

        let mut sending = pin!(async {
            for part in image.parts() {
                self.socket.send(&ToMirror::Image(part)).await?;
                // Yield, because a mirror that reads quickly would otherwise starve this thread's other
                // connections.
                tokio::task::yield_now().await;
            }
            Ok(position)
        });

        // If the mirror reads slowly, pass the permit on to the next mirror and finish without it.
        if let Ok(sent) = timeout(IMAGE_PERMIT_TIME_MAX, &mut sending).await {
            return sent;
        }
        drop(permit);
        sending.await
    }

    /// Sends `changes` with a position after each command, so that the mirror's subscribers see each transaction. The
    /// first changes of a connection stay together, because the mirror counts as up to date after its first position.
    async fn send_commands(&mut self, mut changes: &[Arc<Change>], position: Position) -> io::Result<()> {
        if std::mem::replace(&mut self.has_sent_position, true) {
            while let Some(last) =
                changes.array_windows().position(|[change, next]| next.is_of_later_command(change))
            {
                let newest = ChangeId::from(&*changes[last]);
                // The command may end with changes outside the prefixes, so its own last index is not known.
                let index = changes[last + 1].index_before_command().unwrap_or(newest.index);
                let between = Position { index, newest: Some(newest), ..position };
                self.send_changes(&changes[..=last], between).await?;
                changes = &changes[last + 1..];
            }
        }
        self.send_changes(changes, position).await
    }

    /// Sends `changes`, split into frames of limited size. Only the last frame carries `position`.
    async fn send_changes(&mut self, changes: &[Arc<Change>], position: Position) -> io::Result<()> {
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        for change in changes.iter().cloned() {
            let bytes = change.bytes();
            batch_bytes += bytes;
            if batch_bytes > SMALL_BYTES_MAX && !batch.is_empty() {
                let frame = self.frame(std::mem::take(&mut batch), None);
                self.socket.send(&frame).await?;
                batch_bytes = bytes;
            }
            if bytes <= SMALL_BYTES_MAX {
                batch.push(change);
                continue;
            }

            // A large change travels in its own frame, whose bytes are shared with other connections.
            let frame = self.frame(vec![Arc::clone(&change)], None);
            if self.socket.reads_facts {
                self.socket.send_encoded(&self.context.mirrors().frames.encode(&change, &frame)?).await?;
            } else {
                self.socket.send(&frame).await?;
            }
            batch_bytes = 0;
        }

        let frame = self.frame(batch, Some(position));
        self.socket.send(&frame).await
    }

    /// Builds a `Changes` frame, which also reports the member's log time and whether it has a leader.
    fn frame(&mut self, changes: Vec<Arc<Change>>, position: Option<Position>) -> ToMirror {
        let reading = self.read_clocks();
        let has_leader = self.context.store().works_with_leader();
        // The member rewrites a command for older peers itself.
        let version = VERSION_WITH_ALL_COMMANDS;
        self.deadlines.observe(reading);
        self.has_leader = has_leader;
        ToMirror::Changes(Changes { changes, position, time: reading.log_time, has_leader, version })
    }

    async fn send_response(&mut self, mut finished: FinishedRequest) -> io::Result<()> {
        let memory = self.context.memory().reserve_response(finished.limit_size());
        let result = match finished.result {
            // When memory is short, only reads are refused. The result of a write must be sent,
            // because the mirror could not otherwise tell that the write was applied.
            Ok(_) if memory.is_err() && !finished.is_write => Err(Error::Busy),
            result => result,
        };
        let response = MemberResponse { number: finished.number, result: result.map_err(SentError::from) };
        self.socket.send(&ToMirror::Response(response)).await
    }
}

/// Sends the store's lineage (the origin of its data) to one mirror, and remembers what was last sent.
#[derive(Default)]
struct LineageAnnouncer {
    announced: Option<Lineage>,
}

impl LineageAnnouncer {
    /// Returns true if the mirror has not been sent a lineage yet. This happens with a new
    /// store, whose lineage is only created together with its first change.
    fn is_pending(&self) -> bool {
        self.announced.is_none()
    }

    /// Sends the lineage of `store`, unless it was already sent.
    async fn announce(&mut self, store: &Store, socket: &mut MirrorSocket<'_>) -> io::Result<()> {
        if let Some(lineage) = store.served_lineage()
            && self.announced.as_ref() != Some(&lineage)
        {
            self.announced = Some(lineage.clone());
            socket.send(&ToMirror::Lineage(lineage)).await?;
        }
        Ok(())
    }
}

/// Upper limit on the time that a request is given, so that adding it to an `Instant` cannot overflow.
const TIME_LEFT_MAX: Duration = Duration::from_secs(24 * 3600);

/// The member's monotonic clock and the cluster's clock (log time), read at the same moment.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    /// Monotonic clock: the time since the connection began.
    running: Duration,
    log_time: Timestamp,
}

/// A connection's own estimate of log time, which never moves backwards.
///
/// A mirror states deadlines in *log time*, the cluster-wide clock that members learn from their leader. On a
/// member, that clock can jump backwards: after a pause, the member processes stale heartbeats. A write from
/// a mirror that disconnected long ago would then appear to have time left, and could be applied after the
/// fence that should block it has expired.
///
/// To prevent this, each connection remembers the log times it has seen, and advances them with the monotonic
/// clock.
#[derive(Debug, Default)]
struct ConnectionClock {
    /// The log time at which the connection began. Each clock reading gives an estimate of that moment, and
    /// the highest estimate is kept.
    began: Timestamp,
}

impl ConnectionClock {
    /// Advances this clock if `reading` is ahead of it. Call this for every log time that is sent to the
    /// mirror, because the mirror computes its deadlines from those times.
    fn observe(&mut self, reading: ClockReading) {
        let began_ms = reading.log_time.get().saturating_sub(millis(reading.running));
        self.began = self.began.max(Timestamp::new(began_ms));
    }

    /// Returns the time until the `deadline` of a mirror's request by this clock, or zero if it has passed.
    ///
    /// Returns `None` if the member's estimate, `reading.log_time`, lags behind by more than that time, and
    /// by more than `tolerance`. The caller must then close the connection, because if the member is right,
    /// every later request would be cut short too.
    fn time_left(
        &mut self,
        deadline: Timestamp,
        reading: ClockReading,
        tolerance: Duration,
    ) -> Option<Duration> {
        self.observe(reading);
        let now = self.began.after(reading.running);
        let left = deadline.since(now);
        if now.since(reading.log_time) > left.max(tolerance) {
            return None;
        }
        Some(left.min(TIME_LEFT_MAX))
    }
}

#[cfg(test)]
mod tests {

    use proptest::prelude::*;

    use super::*;

    fn reading(running_ms: u64, log_time: u64) -> ClockReading {
        ClockReading { running: Duration::from_millis(running_ms), log_time: Timestamp::new(log_time) }
    }

    #[test]
    fn stale_heartbeats_do_not_extend_a_deadline() {
        let mut deadlines = ConnectionClock::default();
        deadlines.observe(reading(0, 50_000));
        let (deadline, tolerance) = (Timestamp::new(55_000), Duration::from_secs(1));
        let mut left = |reading| Some(deadlines.time_left(deadline, reading, tolerance)?.as_millis());
        assert_eq!(left(reading(1_000, 51_000)), Some(4_000));
        assert_eq!(left(reading(1_000, 49_000)), Some(4_000));
        assert_eq!(left(reading(5_000, 54_999)), Some(0), "a late request is no jump of the clock");
        assert_eq!(left(reading(60_000, 51_000)), None);
        assert_eq!(left(reading(60_000, 110_000)), Some(0));
    }

    proptest! {
        /// A mirror computes a deadline from a log time that it received. However the log time moves
        /// afterwards, the member must not give the request more time than the mirror's own clock does.
        #[test]
        fn a_request_never_outlasts_the_timeout_of_its_mirror(
            steps in prop::collection::vec((0_u64..3_000, 90_000_u64..110_000), 2..8),
            timeout in 0_u64..10_000,
        ) {
            let mut deadlines = ConnectionClock::default();
            let mut running = steps[0].0;
            let deadline = Timestamp::new(steps[0].1 + timeout);
            let end = running + timeout;
            deadlines.observe(reading(running, steps[0].1));
            for &(pause, log_time) in &steps[1..] {
                running += pause;
                let left = deadlines.time_left(deadline, reading(running, log_time), Duration::MAX).unwrap();
                prop_assert!(left <= Duration::from_millis(end.saturating_sub(running)));
                prop_assert!(left <= deadline.since(Timestamp::new(log_time)));
            }
        }
    }
}
