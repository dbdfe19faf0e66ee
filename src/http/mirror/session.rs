//! [`Session`]: the task that serves one mirror.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::announcer::LineageAnnouncer;
use super::deadlines::{Deadlines, Reading};
use super::feed::{Feed, Taken};
use super::greeting::{self, Start};
use super::login::Login;
use super::requests::{Finished, Requests, Timing};
use super::socket::{InputError, Socket};
use super::{refusals, rights};
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::engine::mirror::protocol::{
    Answer, Changes, Failure, HEARTBEAT_BUSY, HEARTBEAT_IDLE, Hello, Image, Position, Reply, Request,
    ToMember, ToMirror,
};
use crate::error::Error;
use crate::http::context::ApiContext;
use crate::http::transport::memory::SMALL_BYTES_MAX;
use crate::http::transport::upgrade::{Stop, UpgradedStream};
use crate::settings::MirrorReporter;

/// Minimum time until a mirror is sent to another member; the maximum is twice that. This restores the balance after
/// restarts.
const LIFETIME_MIN: Duration = Duration::from_secs(30 * 60);

/// Maximum time for which an image keeps others waiting. So a few slow mirrors cannot stop all others.
const IMAGE_TURN_MAX: Duration = Duration::from_secs(10);

/// Pause until a watch is checked again. Its position can advance without an event: by changes that do not match.
const WATCH_PAUSE: Duration = Duration::from_millis(1);

/// Maximum time for which requests are started before the mirror hears from its member again. On a busy machine, a
/// burst of writes would otherwise look like a member that makes no progress.
const RECEIVE_TIME_MAX: Duration = Duration::from_millis(20);

/// Reason why a session ends at once.
enum Abort {
    /// Nothing more can be sent.
    Broken,
    /// The mirror must not get more content, or the store has no more.
    Refused(Option<Error>),
}

impl From<io::Error> for Abort {
    fn from(_: io::Error) -> Self {
        Self::Broken
    }
}

impl From<Error> for Abort {
    fn from(error: Error) -> Self {
        Self::Refused(Some(error))
    }
}

/// Serves a mirror until its connection ends.
pub(super) async fn serve(
    context: &ApiContext,
    protocol: &str,
    mut login: Login,
    stream: UpgradedStream,
    mut stop: Stop,
) {
    let mut socket = Socket::new(context, stream);
    let mut announcer = LineageAnnouncer::new(protocol);
    let greeting = async {
        let hello = receive_hello(context, &mut socket).await?;
        let (welcome, start) = greeting::greet(context, &mut login, &hello).await?;
        socket.frame_bytes_max = welcome.frame_bytes_max as usize;
        announcer.announce(context.store(), &mut socket).await?;
        socket.send(&ToMirror::Welcome(welcome)).await?;
        socket.flush().await?;
        Ok((hello, start))
    };
    // The box frees the memory of the greeting, which would be a part of the task for good.
    let greeted = tokio::select! {
        greeted = Box::pin(greeting) => greeted,
        () = &mut stop => Err(Abort::Broken),
    };
    let end = match greeted {
        Ok((_, Start::Nothing)) => Abort::Refused(None),
        Ok((hello, start)) => {
            let _counted = Arc::clone(&context.mirrors().sessions);
            Session::new(context, &hello, &mut socket, &mut login, announcer, stop).serve(start).await
        }
        Err(abort) => abort,
    };
    if let Abort::Refused(Some(Error::Unauthorized { reason })) = &end {
        refusals::record(context, &login.describe(context), reason);
    }
    if let Abort::Refused(reason) = end {
        // After an error, the mirror notices the end of the connection.
        let _ = socket.close_with(&ToMirror::Goodbye(reason.map(Failure::from))).await;
    }
}

async fn receive_hello(context: &ApiContext, socket: &mut Socket<'_>) -> Result<Hello, Abort> {
    let frame = poll_fn(|task| socket.poll_frame(task));
    match timeout(context.limits().body_timeout, frame).await {
        Ok(Ok((ToMember::Hello(hello), _))) => Ok(hello),
        Ok(Ok(_)) => {
            Err(Error::InvalidRequest { reason: "the first frame of a mirror has to be `Hello`" }.into())
        }
        Ok(Err(InputError::Refused(error))) => Err(error.into()),
        Ok(Err(InputError::Ended)) | Err(_) => Err(Abort::Broken),
    }
}

/// State of a connection after `Welcome`.
struct Session<'a, 'b> {
    context: &'a ApiContext,
    hello: &'a Hello,
    socket: &'a mut Socket<'b>,
    login: &'a mut Login,
    announcer: LineageAnnouncer,
    /// `None` before the first content, and after a gap.
    feed: Option<Feed<'a>>,
    requests: Requests<'a>,
    reports: MirrorReporter<'a>,
    began: Instant,
    deadlines: Deadlines,
    heartbeat: Pin<Box<Sleep>>,
    /// Whether the last frame had a leader.
    has_leader: bool,
    stop: Stop,
    /// Set when the member reads no more requests, with the reason for `Goodbye`.
    leaving: Option<Option<Error>>,
}

impl<'a, 'b> Session<'a, 'b> {
    fn new(
        context: &'a ApiContext,
        hello: &'a Hello,
        socket: &'a mut Socket<'b>,
        login: &'a mut Login,
        announcer: LineageAnnouncer,
        stop: Stop,
    ) -> Self {
        Self {
            context,
            hello,
            socket,
            login,
            announcer,
            feed: None,
            requests: Requests::new(context, hello.connection, hello.name.clone()),
            reports: MirrorReporter::new(context.store(), hello),
            began: Instant::now(),
            deadlines: Deadlines::default(),
            heartbeat: Box::pin(sleep(HEARTBEAT_IDLE)),
            has_leader: false,
            stop,
            leaving: None,
        }
    }

    async fn serve(mut self, start: Start) -> Abort {
        if let Start::Resume(index) = start {
            self.feed = Some(Feed::after(index, self.context.store(), &self.hello.prefixes));
        }
        let Err(abort) = self.run().await;
        // A `Goodbye` would tell the mirror that these writes have changed nothing.
        if self.requests.has_writes() { Abort::Broken } else { abort }
    }

    async fn run(&mut self) -> Result<std::convert::Infallible, Abort> {
        // The id is random.
        let spread_ms = self.hello.connection.0 % LIFETIME_MIN.as_millis();
        let lifetime = LIFETIME_MIN + Duration::from_millis(spread_ms as u64);
        loop {
            self.send_news().await?;
            if self.began.elapsed() >= lifetime {
                self.leaving.get_or_insert(None);
            }
            poll_fn(|task| self.poll_news(task)).await?;
        }
    }

    /// Starts the requests that arrive, until there is something to send.
    fn poll_news(&mut self, task: &mut Context<'_>) -> Poll<Result<(), Abort>> {
        let is_interrupted = self.receive_frames(task)?;
        let has_answers = self.requests.poll_finished(task).is_ready();
        if !has_answers {
            self.leave_if_done()?;
        }
        if self.is_busy() {
            let due = self.heartbeat.deadline().min(Instant::now() + HEARTBEAT_BUSY);
            self.heartbeat.as_mut().reset(due);
        }
        let Some(feed) = &mut self.feed else { return Poll::Ready(Ok(())) };
        // An event that is no news still has to be followed by another poll.
        if !feed.has_news() && feed.poll_event(task).is_ready() && !feed.has_news() {
            task.waker().wake_by_ref();
        }
        let is_due = self.heartbeat.as_mut().poll(task).is_ready();
        if is_interrupted || has_answers || feed.has_news() || is_due {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    }

    /// Ends a session that reads no more requests, once all its writes are answered.
    fn leave_if_done(&mut self) -> Result<(), Abort> {
        self.leaving
            .take_if(|_| !self.requests.has_writes())
            .map_or(Ok(()), |reason| Err(Abort::Refused(reason)))
    }

    /// Handles the frames that have arrived, within the limits. Returns whether it was interrupted, by a change of the
    /// rights or by [`RECEIVE_TIME_MAX`].
    fn receive_frames(&mut self, task: &mut Context<'_>) -> Result<bool, Abort> {
        if self.leaving.is_none() && self.stop.as_mut().poll(task).is_ready() {
            self.leaving = Some(None);
        }
        let began = Instant::now();
        // No request starts by old rights.
        while self.login.poll_changed(task).is_pending() {
            if self.leaving.is_some() || self.requests.is_full() {
                return Ok(false);
            }
            let Poll::Ready(received) = self.socket.poll_frame(task) else {
                return Ok(false);
            };
            match received {
                Ok((ToMember::Request(request), bytes)) => self.start_request(request, bytes),
                Ok((ToMember::Report(report), _)) => self.reports.report(report),
                Ok((ToMember::Hello(_), _)) => {
                    self.leaving =
                        Some(Some(Error::InvalidRequest { reason: "a mirror sends `Hello` only once" }));
                }
                Err(InputError::Refused(error)) => self.leaving = Some(Some(error)),
                Err(InputError::Ended) => return Err(Abort::Broken),
            }
            if began.elapsed() >= RECEIVE_TIME_MAX {
                break;
            }
        }
        Ok(true)
    }

    fn start_request(&mut self, Request { number, deadline, ask }: Request, bytes: usize) {
        // The engine's clock comes first: a pause between the readings must not extend the deadline.
        let deadline_after = self.context.store().deadline_from_now();
        let reading = self.read_clocks();
        let Some(left) = self.deadlines.time_left(deadline, reading) else {
            self.leaving = Some(None);
            return;
        };
        let timing = Timing { left, deadline: deadline_after(left) };
        self.requests.start(number, ask, bytes, timing, self.login.rights());
    }

    fn read_clocks(&self) -> Reading {
        Reading { running: self.began.elapsed(), log_time: self.context.store().now() }
    }

    /// Brings the mirror to the current index of the store, and then answers the requests that have finished.
    async fn send_news(&mut self) -> Result<(), Abort> {
        let index = self.context.store().index();
        let (changes, position) = match self.take_changes(index).await? {
            Some(taken) => taken,
            None => (Vec::new(), Box::pin(self.send_image()).await?),
        };
        self.check_rights(position.index).await?;
        if self.announcer.is_pending() {
            self.announcer.announce(self.context.store(), self.socket).await?;
        }
        self.send_changes(changes, position).await?;
        for finished in self.requests.take_finished() {
            self.send_answer(finished).await?;
        }
        self.socket.flush().await?;
        let interval = if self.is_busy() { HEARTBEAT_BUSY } else { HEARTBEAT_IDLE };
        self.heartbeat.as_mut().reset(Instant::now() + interval);
        Ok(())
    }

    /// Whether the mirror needs frequent heartbeats: it waits for an answer, also to a request that is still on its
    /// way, or should soon move to a member with a leader.
    fn is_busy(&self) -> bool {
        !self.requests.is_empty() || self.socket.has_input() || !self.has_leader
    }

    /// Waits until the feed has all changes up to `index`. Returns `None` if the mirror needs an image.
    async fn take_changes(&mut self, index: Index) -> Result<Option<(Vec<Arc<Change>>, Position)>, Abort> {
        while let Some(feed) = &mut self.feed {
            match feed.take(index) {
                Taken::Changes(changes, position) => return Ok(Some((changes, position))),
                Taken::Behind => _ = timeout(WATCH_PAUSE, poll_fn(|task| feed.poll_event(task))).await,
                Taken::Gap => self.feed = None,
                Taken::Closed => return Err(Abort::Refused(None)),
            }
        }
        Ok(None)
    }

    /// Checks the prefixes again, if users or roles have changed up to `index`.
    async fn check_rights(&mut self, index: Index) -> Result<(), Abort> {
        if !self.login.is_stale(index) {
            return Ok(());
        }
        Box::pin(self.login.renew(self.context)).await?;
        if self.login.has_ended() {
            return Err(Abort::Refused(None));
        }
        Ok(rights::check_prefixes(self.login.rights(), &self.hello.prefixes)?)
    }

    /// Waits for the permit of an image. Meanwhile, sends heartbeats and starts requests.
    ///
    /// A mirror with a request continues without a permit: the answer has to follow the image, and a renewal that waits
    /// for the images of all other mirrors, or behind reads that do, would lose its lock.
    async fn wait_for_turn(&mut self) -> Result<Option<SemaphorePermit<'a>>, Abort> {
        let mut turn = pin!(self.context.mirrors().image_permits.acquire());
        loop {
            if let Ok(permit) = timeout(HEARTBEAT_BUSY, &mut turn).await {
                return Ok(permit.ok());
            }
            self.check_rights(Index::default()).await?;
            poll_fn(|task| Poll::Ready(self.receive_frames(task))).await?;
            self.leave_if_done()?;
            if !self.requests.is_empty() {
                return Ok(None);
            }
            let heartbeat = self.frame(Vec::new(), None);
            self.socket.send(&heartbeat).await?;
            self.socket.flush().await?;
        }
    }

    /// Sends an image when it is this mirror's turn, and starts a feed after it. Returns its position.
    async fn send_image(&mut self) -> Result<Position, Abort> {
        let (store, prefixes) = (self.context.store(), &self.hello.prefixes);
        let permit = self.wait_for_turn().await?;
        let (view, position) = loop {
            let view = store.view();
            self.feed = Some(Feed::after(view.index(), store, prefixes));
            if let Some((_, position)) = self.take_changes(view.index()).await? {
                break (view, position);
            }
        };
        self.check_rights(position.index).await?;
        // The member itself may have replaced its data by a snapshot.
        self.announcer.announce(store, self.socket).await?;
        let (past, reading) = (store.past(Index::default(), usize::MAX), self.read_clocks());
        self.deadlines.observe(reading);
        let image = Image::new(prefixes, view.root(), past.changes, past.first, position, reading.log_time);
        drop(view);
        let mut sending = pin!(async {
            for part in image.parts() {
                self.socket.send(&ToMirror::Image(part)).await?;
                // A fast mirror would keep the thread from all other connections.
                tokio::task::yield_now().await;
            }
            Ok(position)
        });
        if let Ok(sent) = timeout(IMAGE_TURN_MAX, &mut sending).await {
            return sent;
        }
        drop(permit);
        sending.await
    }

    /// Sends changes in frames of a limited size. The last frame has the position.
    async fn send_changes(&mut self, changes: Vec<Arc<Change>>, position: Position) -> io::Result<()> {
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        for change in changes {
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
            let frame = self.frame(vec![Arc::clone(&change)], None);
            self.socket.send_encoded(&self.context.mirrors().frames.encode(&change, &frame)?).await?;
            batch_bytes = 0;
        }
        let frame = self.frame(batch, Some(position));
        self.socket.send(&frame).await
    }

    /// Creates a frame with the current state of the member.
    fn frame(&mut self, changes: Vec<Arc<Change>>, position: Option<Position>) -> ToMirror {
        let (reading, (has_leader, version)) =
            (self.read_clocks(), self.context.store().leader_and_version());
        self.deadlines.observe(reading);
        self.has_leader = has_leader;
        ToMirror::Changes(Changes { changes, position, time: reading.log_time, has_leader, version })
    }

    async fn send_answer(&mut self, mut finished: Finished) -> io::Result<()> {
        let memory = self.context.memory().reserve_response(finished.limit_size());
        let result = match finished.result {
            // The answer to a write is never refused: the mirror could not tell that it was applied.
            Ok(Reply::Node(_)) if memory.is_err() => Err(Error::Busy),
            result => result,
        };
        let answer = Answer { number: finished.number, result: result.map_err(Failure::from) };
        self.socket.send(&ToMirror::Answer(answer)).await
    }
}
