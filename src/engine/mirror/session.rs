//! [`Session`]: all decisions of a mirror, without threads, clock, sockets and tree.
//!
//! ```text
//!   attempt ─► Hello ─► Welcome ─► accepted ─► first position ─► ready
//!      ▲                   │           │                           │
//!      └── pause ◄─────────┴───────────┴── refusal, break, silence, Goodbye
//! ```
//! A mirror that has content sends its requests from the first heartbeat on: without one, the member may let its image
//! wait for longer than a lease lasts.
//!
//! Times of the type `Duration` count from the start of the mirror, by its monotonic clock.
//!
//! Invariants:
//! - The position never goes back.
//! - A write is sent at most once, unless a member has said that it did not run it.
//! - No write other than a renewal is sent while an earlier connection's write with an unknown outcome can still be
//!   applied.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Address;
use super::members::{Members, Setback, TIMEOUT_MIN};
use super::requests::{Channel, FENCE_MARGIN, Requests};
use crate::error::Error;
use crate::mirror::{
    self, Answer, Ask, Changes, ConnectionId, FRAME_BYTES_MAX, Failure, Fence, Followed, HEARTBEAT_BUSY,
    HEARTBEAT_IDLE, Hello, Position, Prefixes, REASON_CHARS_MAX, Reply, Report, ToMember, Welcome,
};
use crate::model::ids::{Index, Timestamp, millis};
use crate::model::key::Key;
use crate::tree::OperationRef;

/// Maximum silence of a member, while a request waits and otherwise: three heartbeats.
pub(super) const BUSY_SILENCE_MAX: Duration = HEARTBEAT_BUSY.saturating_mul(3);
const IDLE_SILENCE_MAX: Duration = HEARTBEAT_IDLE.saturating_mul(3);

/// Time without a leader after which a mirror moves to a member that has one, and the interval between its probes for
/// such a member. The first probe is a heartbeat earlier.
const LEADERLESS_MAX: Duration = Duration::from_secs(2);

/// Time after a probe has found a leader until the frames of the own member count. Earlier ones may be from before the
/// election.
const PROBE_GRACE: Duration = Duration::from_millis(100);

/// State of a mirror, whose callers have the type `T`.
pub struct Session<T> {
    name: String,
    prefixes: Prefixes,
    members: Members,
    requests: Requests<T>,
    link: Option<Link>,
    /// Position of the content; `None` before the first image.
    position: Option<Position>,
    /// Position of the cache, which a member without a leader must have reached.
    cached: Option<Position>,
    /// Whether the content cannot be continued by changes.
    needs_image: bool,
    /// Connection whose writes may still be applied.
    fence: Option<Fence>,
    /// Log time of the last frame, and when it came.
    log_time: (Timestamp, Duration),
    /// Last time at which the content was that of a member with a leader.
    current_at: Option<Duration>,
    /// End of the longest TTL that this mirror has set. Until then, it may have leases.
    leases_until: Duration,
    /// Version of the protocol between members that all of them know.
    version: Option<u16>,
    /// States of settings, by their id.
    reports: BTreeMap<String, (Key, Followed)>,
    end: Option<End>,
}

/// Connection that a member has accepted.
struct Link {
    id: ConnectionId,
    address: Address,
    welcome: Welcome,
    /// Whether the member knows only version 1 of the protocol.
    is_old_member: bool,
    outbox: Vec<u8>,
    /// Whether the member has sent its log time, which deadlines need.
    has_time: bool,
    /// Whether a position has come.
    is_ready: bool,
    /// Start of the silence; `None` while the mirror does not listen.
    quiet_since: Option<Duration>,
    is_silent: bool,
    has_leader: bool,
    search: Search,
}

/// Search for a member with a leader, while the own one has none.
#[derive(Default)]
struct Search {
    /// Time of the next probe, and its number.
    probe_at: Duration,
    probes: usize,
    /// Address at which a probe has found one, and the time from which a frame without a leader causes the move.
    found: Option<(Address, Duration)>,
}

/// Reason why a mirror connects no more.
enum End {
    Closed,
    Stopped(String),
}

/// Attempt to connect.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// Address to connect to.
    pub address: Address,
    /// Timeout of each step.
    pub timeout: Duration,
    /// First frame.
    pub hello: Hello,
}

impl<T> Session<T> {
    /// Creates a mirror without content. `addresses` must not be empty.
    pub fn new(
        name: String,
        prefixes: Prefixes,
        addresses: Vec<Address>,
        time: Timestamp,
        seed: u64,
    ) -> Self {
        Self {
            name,
            prefixes,
            members: Members::new(addresses, seed),
            requests: Requests::new(),
            link: None,
            position: None,
            cached: None,
            needs_image: false,
            fence: None,
            log_time: (time, Duration::ZERO),
            current_at: None,
            leases_until: Duration::ZERO,
            version: None,
            reports: BTreeMap::new(),
            end: None,
        }
    }

    /// Records that there is a cache at `position`. Only a member with a leader is preferred to newer content.
    pub fn has_cache(&mut self, position: Position) {
        self.cached = Some(position);
    }

    /// Queues a request. It has its result by `deadline`, or a moment later.
    ///
    /// # Errors
    ///
    /// If the mirror is closed or has stopped.
    pub fn submit(&mut self, now: Duration, ask: Ask, deadline: Duration, caller: T) -> Result<(), Error> {
        if let Some(end) = &self.end {
            return Err(end.error());
        }
        if let Ask::Write(command) = &ask {
            let ttls = command.operations().filter_map(OperationRef::ttl_ms).map(Duration::from_millis);
            self.leases_until =
                ttls.map(|ttl| now.saturating_add(ttl)).fold(self.leases_until, Duration::max);
        }
        self.requests.push(ask, deadline, caller);
        self.send(now);
        Ok(())
    }

    /// Sets the state of the settings `id` in `directory`. `None` ends them.
    pub fn report(&mut self, id: &str, directory: &Key, state: Option<Followed>) {
        let state = state.map(|state| (directory.clone(), state));
        if self.reports.get(id) != state.as_ref() {
            let has_new_keys =
                self.reports.get(id).map(|old| &old.1.keys) != state.as_ref().map(|new| &new.1.keys);
            match state {
                Some(state) => self.reports.insert(id.to_owned(), state),
                None => self.reports.remove(id),
            };
            self.send_report(directory.clone(), has_new_keys);
        }
    }

    /// Returns the next attempt to connect.
    ///
    /// # Errors
    ///
    /// The time until which to pause.
    pub fn attempt(&mut self, now: Duration) -> Result<Attempt, Duration> {
        let address = self.members.next(now, self.requests.len() > 0 || now < self.leases_until)?;
        let mut attempt = self.empty_attempt(address, self.members.timeout());
        attempt.hello.prefixes = self.prefixes.clone();
        attempt.hello.position = self.position.filter(|_| !self.needs_image);
        attempt.hello.fence = self.fence;
        Ok(attempt)
    }

    /// Returns an attempt that only asks another member whether it has a leader, if this one has long had none.
    pub fn probe(&mut self, now: Duration) -> Option<Attempt> {
        let link = self.link.as_ref().filter(|link| link.is_ready && !link.has_leader)?;
        let is_due = link.search.found.is_none() && now >= link.search.probe_at;
        let address = is_due.then(|| self.members.for_probe(&link.address, link.search.probes))?;
        // No frame is read during a probe, so its timeout never grows.
        Some(self.empty_attempt(address, TIMEOUT_MIN))
    }

    /// Takes the answer to a probe, if there is one.
    pub fn probed(&mut self, now: Duration, Attempt { address, .. }: Attempt, welcome: Option<Welcome>) {
        let Some(link) = &mut self.link else { return };
        let is_wanted = |cluster| cluster == link.welcome.cluster || self.members.is_configured(&address);
        let has_leader = welcome.is_some_and(|welcome| welcome.has_leader && is_wanted(welcome.cluster));
        let found = has_leader.then_some((address, now + PROBE_GRACE));
        link.search = Search { probe_at: now + LEADERLESS_MAX, probes: link.search.probes + 1, found };
    }

    /// Ends the connection if a probe has found a leader, and the member still has none. Returns whether it has. Call
    /// this after all frames that have arrived, because they may have answers.
    pub fn moves(&mut self, now: Duration) -> bool {
        let (_, heard_at) = self.log_time;
        let found =
            self.link.as_mut().and_then(|link| link.search.found.take_if(|(_, from)| *from <= heard_at));
        let Some((address, _)) = found else { return false };
        self.disconnect(now, Setback::Passing("it has no leader".to_owned()), false, Some(&address));
        true
    }

    /// Takes the result of `attempt`. Returns whether the connection is to be used.
    pub fn attempted(&mut self, now: Duration, attempt: Attempt, result: Result<Welcome, Setback>) -> bool {
        let Attempt { address, hello, .. } = attempt;
        match result.and_then(|welcome| self.check(&address, &welcome).map(|()| welcome)) {
            Ok(welcome) if self.end.is_none() => {
                self.members.learn(&address, &welcome.client_urls);
                self.link = Some(Link {
                    id: hello.connection,
                    address,
                    is_old_member: false,
                    outbox: Vec::new(),
                    has_time: false,
                    is_ready: false,
                    quiet_since: Some(now),
                    is_silent: false,
                    has_leader: welcome.has_leader,
                    search: Search::default(),
                    welcome,
                });
            }
            Ok(_) => {}
            Err(setback) => self.members.failed(now, setback),
        }
        self.link.is_some()
    }

    /// Records that the member that has just accepted the connection knows only version 1 of the protocol.
    pub fn mark_member_as_old(&mut self) {
        if let Some(link) = &mut self.link {
            link.is_old_member = true;
        }
    }

    /// Checks that the member at `address` can continue the content.
    fn check(&mut self, address: &Address, welcome: &Welcome) -> Result<(), Setback> {
        let passing = |why: &str| Err(Setback::Passing(why.to_owned()));
        let own = self.position.unwrap_or(Position { cluster: welcome.cluster, ..Position::default() });
        let is_other = own.cluster != welcome.cluster;
        let is_behind = welcome.index < own.index || (is_other && welcome.index == own.index);
        if is_other && !self.members.is_configured(address) {
            return passing("it belongs to another cluster");
        }
        // Old content is better than none. A mirror that has some looks for a leader first.
        let can_wait = self.position.is_some() && !self.members.has_tried_all();
        let is_better = |cached: Position| cached.cluster != welcome.cluster || cached.index > welcome.index;
        let prefers_cache = self.position.is_none() && self.cached.is_some_and(is_better);
        if !welcome.has_leader && (is_other || is_behind || can_wait || prefers_cache) {
            return passing("it has no leader");
        }
        if is_behind {
            self.stop(welcome.index);
        }
        Ok(())
    }

    /// Checks that an image at `position` may replace the content. Nothing else may change the cluster.
    ///
    /// # Errors
    ///
    /// If it may not.
    pub fn check_position(&mut self, position: Position, is_image: bool) -> Result<(), Setback> {
        let is_expected = self.link.as_ref().is_some_and(|link| link.welcome.cluster == position.cluster);
        let follows = match self.position {
            Some(own) if is_image && own.index == position.index => {
                // Watchers could not be told of other content at the same index.
                if own.newest.zip(position.newest).is_some_and(|(own, other)| own != other) {
                    self.stop(position.index);
                }
                own.cluster == position.cluster && self.end.is_none()
            }
            Some(own) if is_image => own.index < position.index,
            Some(own) => own.cluster == position.cluster && own.index <= position.index,
            None => is_image,
        };
        let invalid =
            || Setback::Invalid(format!("it has sent content at the impossible index {}", position.index));
        (is_expected && follows).then_some(()).ok_or_else(invalid)
    }

    /// Records that the content is at `position` now.
    pub fn reached(&mut self, position: Position) {
        if self.position.is_some_and(|own| own.cluster != position.cluster) {
            self.fence = None;
        }
        (self.position, self.needs_image) = (Some(position), false);
    }

    /// Takes the state of the member from `frame`, whose position was reached if it has one.
    pub fn heard(&mut self, now: Duration, frame: &Changes) {
        let Some(link) = &mut self.link else { return };
        (self.log_time, self.version) = ((frame.time, now), Some(frame.version));
        if link.has_leader || frame.has_leader {
            link.search = Search { probe_at: now + LEADERLESS_MAX - HEARTBEAT_BUSY, ..Search::default() };
        }
        (link.has_time, link.has_leader) = (true, frame.has_leader);
        self.fence = self.fence.filter(|_| !link.welcome.is_fenced);
        if frame.position.is_some() {
            self.current_at = frame.has_leader.then_some(now).or(self.current_at);
            let is_first = !std::mem::replace(&mut link.is_ready, true);
            if is_first {
                self.followed().into_keys().for_each(|directory| self.send_report(directory, true));
            }
        }
        self.send(now);
    }

    /// Takes an answer.
    ///
    /// # Errors
    ///
    /// If it fits no request.
    pub fn answered(&mut self, now: Duration, answer: Answer) -> Result<(), Setback> {
        let fits = self.requests.answered(answer);
        self.send(now);
        fits.then_some(())
            .ok_or_else(|| Setback::Invalid("it has sent an answer that fits no request".to_owned()))
    }

    /// Begins a silence at `now`. `None` while the mirror is busy, which is not the member's fault.
    pub fn listen(&mut self, now: Option<Duration>) {
        if let Some(link) = &mut self.link {
            link.quiet_since = now;
        }
    }

    /// Records that a long request is still on its way, so that the member cannot know of it yet.
    pub fn is_sending(&mut self, now: Duration) {
        self.listen(self.link.as_ref().and_then(|link| link.quiet_since).and(Some(now)));
    }

    /// Ends the connection after the member's `Goodbye`.
    pub fn goodbye(&mut self, now: Duration, reason: Option<Failure>) {
        self.disconnect(now, reason.into(), true, None);
    }

    /// Ends the connection after a failure.
    pub fn broke(&mut self, now: Duration, setback: Setback) {
        let silent = || Setback::Passing("it has fallen silent".to_owned());
        self.disconnect(now, if self.is_silent() { silent() } else { setback }, false, None);
    }

    fn disconnect(
        &mut self,
        now: Duration,
        setback: Setback,
        has_run_none: bool,
        preferred: Option<&Address>,
    ) {
        let Some(link) = self.link.take() else { return };
        let is_invalid = matches!(setback, Setback::Invalid(_));
        self.needs_image |= is_invalid;
        if link.is_ready && !is_invalid {
            self.members.lost(now, &link.address, setback, preferred);
        } else {
            self.members.failed(now, setback);
        }
        if let Some(last) = self.requests.disconnect(has_run_none, || self.members.error()) {
            self.fence = Some(Fence { connection: link.id, until: last.after(FENCE_MARGIN) });
        }
    }

    /// Fails requests that have timed out, and notices silence. Returns the time of the next tick. A call that adds
    /// to the outbox or queues a request can make it earlier.
    pub fn tick(&mut self, now: Duration) -> Option<Duration> {
        let (link, members) = (self.link.as_ref().filter(|link| link.is_ready), &self.members);
        self.requests.expire(now, || match link {
            Some(link) if link.has_leader => Error::TimedOut,
            Some(_) => Error::NoLeader,
            None => members.error(),
        });
        self.send(now);
        let fence = self.fence.filter(|_| self.requests.has_held() && self.is_ready());
        let fence = fence.map(|fence| now + fence.until.since(self.log_time(now)));
        let silence = self.link.as_mut().filter(|link| !link.is_silent).map(|link| {
            let limit = match link.is_ready {
                true if self.requests.awaits_answer() => BUSY_SILENCE_MAX,
                true => IDLE_SILENCE_MAX,
                false => self.members.timeout(),
            };
            let end = link.quiet_since.unwrap_or(now) + limit;
            link.is_silent = end <= now;
            end
        });
        [self.requests.next_expiry, fence, silence].into_iter().flatten().filter(|next| *next > now).min()
    }

    /// Fails all requests and refuses later ones.
    pub fn close(&mut self) {
        self.finish(End::Closed);
    }

    fn stop(&mut self, found: Index) {
        let own = self.position.unwrap_or_default().index;
        self.finish(End::Stopped(format!(
            "the cluster has lost data: it is at index {found}, and this mirror has seen other changes up to index \
             {own}. The mirror keeps its content: restart the program to take that of the cluster"
        )));
    }

    fn finish(&mut self, end: End) {
        self.requests.end(|| end.error());
        (self.link, self.end) = (None, Some(end));
    }

    fn send(&mut self, now: Duration) {
        let (log_time, cluster) = (self.log_time(now), self.position.map(|own| own.cluster));
        let is_usable =
            |link: &Link| link.has_time && !link.is_silent && cluster == Some(link.welcome.cluster);
        let Some(link) = self.link.as_mut().filter(|link| is_usable(link)) else { return };
        self.fence = self.fence.filter(|fence| log_time < fence.until);
        let was_idle = !self.requests.awaits_answer();
        let frame_bytes_max = FRAME_BYTES_MAX.min(link.welcome.frame_bytes_max as usize);
        let holds_writes = self.fence.is_some();
        let old_member = link.is_old_member.then_some(link.welcome.member.as_str());
        let outbox = &mut link.outbox;
        self.requests.send(now, Channel { outbox, frame_bytes_max, log_time, holds_writes, old_member });
        if was_idle && self.requests.awaits_answer() {
            link.quiet_since = link.quiet_since.and(Some(now));
        }
    }

    fn send_report(&mut self, directory: Key, with_keys: bool) {
        let mut state = self.followed().remove(&directory);
        state.iter_mut().filter(|_| !with_keys).for_each(|state| state.keys.clear());
        if let Some(problem) = state.as_mut().and_then(|state| state.problem.as_mut()) {
            problem.reason = problem.reason.chars().take(REASON_CHARS_MAX).collect();
        }
        if let Some(link) = self.link.as_mut().filter(|link| link.is_ready) {
            let report = ToMember::Report(Report { directory, state });
            // Only a key of many megabytes does not fit.
            let _ = mirror::encode(&report, &mut link.outbox);
        }
    }

    fn empty_attempt(&mut self, address: Address, timeout: Duration) -> Attempt {
        let random = &mut self.members.random;
        let connection = ConnectionId(u128::from(random.next()) << 64 | u128::from(random.next()));
        let (name, timeout_ms) = (self.name.clone(), millis(timeout / 2));
        let hello = Hello {
            connection,
            name,
            prefixes: Prefixes::default(),
            position: None,
            fence: None,
            timeout_ms,
        };
        Attempt { address, timeout, hello }
    }
}

/// Outputs and state.
impl<T> Session<T> {
    /// Takes the bytes for the current connection.
    pub fn take_outbox(&mut self) -> Vec<u8> {
        self.link.as_mut().map(|link| std::mem::take(&mut link.outbox)).unwrap_or_default()
    }

    /// Takes the results of requests.
    pub fn take_done(&mut self) -> Vec<(T, Result<Reply, Error>)> {
        std::mem::take(&mut self.requests.done)
    }

    /// Whether the writer has work: bytes to send, a connection to close, or its own end.
    pub(super) fn needs_writer(&self) -> bool {
        self.has_ended() || self.link.as_ref().is_some_and(|link| link.is_silent || !link.outbox.is_empty())
    }

    /// Whether the member has missed its heartbeats. The connection is to be closed then.
    pub fn is_silent(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.is_silent)
    }

    /// Whether the content has reached a position on the current connection.
    pub fn is_ready(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.is_ready)
    }

    /// Whether the mirror is closed or has stopped.
    pub fn has_ended(&self) -> bool {
        self.end.is_some()
    }

    /// Position of the content.
    pub fn position(&self) -> Option<Position> {
        self.position
    }

    /// Log time: that of the last frame, plus the time since then. An earlier, greater estimate does not count.
    pub fn log_time(&self, now: Duration) -> Timestamp {
        self.log_time.0.after(now.saturating_sub(self.log_time.1))
    }

    /// Introduction of the current member.
    pub(super) fn welcome(&self) -> Option<&Welcome> {
        self.link.as_ref().map(|link| &link.welcome)
    }

    /// Time since the content was that of a member with a leader.
    pub(super) fn age(&self, now: Duration) -> Option<Duration> {
        self.current_at.map(|at| now.saturating_sub(at))
    }

    pub(super) fn version(&self) -> Option<u16> {
        self.version
    }

    pub(super) fn requests(&self) -> &Requests<T> {
        &self.requests
    }

    pub(super) fn members(&self) -> &Members {
        &self.members
    }

    /// Returns the reason why the content may be old.
    pub(super) fn problem(&self) -> Option<Error> {
        match (&self.end, &self.link) {
            (Some(end), _) => Some(end.error()),
            (None, Some(link)) if link.is_ready => (!link.has_leader).then_some(Error::NoLeader),
            (None, Some(link)) => {
                Some(Error::NotConnected { why: format!("{} is sending its content", link.address) })
            }
            (None, None) => Some(self.members.error()),
        }
    }

    /// Returns the states of settings by directory. If a program follows one twice, an edit is active when both have
    /// it.
    fn followed(&self) -> BTreeMap<Key, Followed> {
        let mut merged = BTreeMap::new();
        for (directory, state) in self.reports.values() {
            let first = || Followed { keys: Vec::new(), ..state.clone() };
            let all = merged.entry(directory.clone()).or_insert_with(first);
            all.keys.extend(&state.keys);
            all.index = all.index.min(state.index);
            all.problem = all.problem.take().or_else(|| state.problem.clone());
            all.has_guard &= state.has_guard;
        }
        merged
    }
}

impl End {
    fn error(&self) -> Error {
        match self {
            Self::Closed => Error::Closed,
            Self::Stopped(why) => Error::Stopped { why: why.clone() },
        }
    }
}

/// The reason of a `Goodbye`.
impl From<Option<Failure>> for Setback {
    fn from(reason: Option<Failure>) -> Self {
        match reason.map(Error::from) {
            Some(Error::Unauthorized { reason }) => Self::Unauthorized(reason),
            Some(error) => Self::Passing(error.to_string()),
            None => Self::Passing("it has said goodbye".to_owned()),
        }
    }
}
