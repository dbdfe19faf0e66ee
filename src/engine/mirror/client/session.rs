//! [`Session`]: all decisions of a mirror, without threads, clock, sockets and tree.
//!
//! ```text
//!   attempt ─► Hello ─► Welcome ─► accepted ─► first position ─► ready
//!      ▲                   │           │                           │
//!      └── pause ◄─────────┴───────────┴── refusal, break, no progress, Goodbye
//! ```
//! A mirror that has content sends its requests from the first heartbeat on: without one, the member may let its image
//! wait for longer than a lease lasts.
//!
//! [`Progress`] decides when the mirror doubts its member, and [`Search`] which addresses it tries. An attempt that is made
//! while there is still a connection only asks whether that member works. The mirror connects to it again after it has left,
//! because only then does it know the position and the fence for its `Hello`.
//!
//! Times of the type `Duration` count from the start of the mirror, by its monotonic clock.
//!
//! Invariants:
//! - The position never goes back, and the lineage changes only as [`Provenance`] allows.
//! - A write is sent at most once, unless a member has said that it did not run it.
//! - No write other than a renewal is sent while an earlier connection's write with an unknown outcome can still be
//!   applied.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Address;
use super::progress::Progress;
use super::provenance::Provenance;
use super::requests::{Channel, FENCE_MARGIN, Requests};
use super::search::{RunningAttempt, Search, Setback, Urgency};
use crate::base::model::ids::{Timestamp, millis};
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::engine::mirror::protocol::{
    self, Answer, Ask, Changes, ConnectionId, FRAME_BYTES_MAX, Failure, Fence, Followed, Hello, Position,
    Prefixes, REASON_CHARS_MAX, Reply, Report, ToMember, Welcome,
};
use crate::error::Error;
use crate::state::tree::OperationRef;

/// Time that the own member still gets after another one has answered. An election ends for all members at about the
/// same time, and is no reason to move.
const ELECTION_GRACE: Duration = Duration::from_millis(200);

/// Minimum age of a connection that the mirror replaces in order to ask for a fence again.
const FENCE_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// State of a mirror, whose callers have the type `T`.
pub struct Session<T> {
    name: String,
    prefixes: Prefixes,
    search: Search,
    requests: Requests<T>,
    link: Option<Link>,
    /// Position of the content; `None` before the first image.
    position: Option<Position>,
    /// Lineage of the content. Before the first image, that of the cache.
    lineage: Option<Lineage>,
    /// Position of the cache.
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
    is_closed: bool,
}

/// Connection that a member has accepted.
struct Link {
    id: ConnectionId,
    address: Address,
    welcome: Welcome,
    lineage: Option<Lineage>,
    /// Whether the member knows only version 1 of the protocol.
    is_old_member: bool,
    outbox: Vec<u8>,
    /// Whether the member has sent its log time, which deadlines need.
    has_time: bool,
    /// Whether a position has come.
    is_ready: bool,
    has_leader: bool,
    opened_at: Duration,
    /// Time that the member gets for each part of an image.
    timeout: Duration,
    progress: Progress,
    alternative: Alternative,
}

/// State of the search for a better member than the connected one.
#[derive(PartialEq, Eq)]
enum Alternative {
    NotNeeded,
    Wanted,
    /// The member at `address` works. The mirror does not leave for it before `move_at`.
    Found {
        address: Address,
        move_at: Duration,
    },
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

/// A member's response to an [`Attempt`].
#[derive(Clone, Debug)]
pub struct Greeting {
    /// The member's introduction.
    pub welcome: Welcome,
    /// The lineage of the member's data, if it has one.
    pub lineage: Option<Lineage>,
    /// Whether the member knows only version 1 of the protocol.
    pub is_old_member: bool,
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
            search: Search::new(addresses, seed),
            requests: Requests::new(),
            link: None,
            position: None,
            lineage: None,
            cached: None,
            needs_image: false,
            fence: None,
            log_time: (time, Duration::ZERO),
            current_at: None,
            leases_until: Duration::ZERO,
            version: None,
            reports: BTreeMap::new(),
            is_closed: false,
        }
    }

    /// Records that there is a cache at `position`. The mirror prefers it to older data of a member without a leader.
    pub fn set_cache_position(&mut self, position: Position, lineage: Option<Lineage>) {
        self.lineage = lineage;
        self.cached = Some(position);
    }

    /// Queues a request. It has its result by `deadline`, or a moment later.
    ///
    /// # Errors
    ///
    /// If the mirror is closed, or while its cluster has lost data.
    pub fn submit(&mut self, now: Duration, ask: Ask, deadline: Duration, caller: T) -> Result<(), Error> {
        if self.is_closed {
            return Err(Error::Closed);
        }
        // This error would end a registration, which has to continue if the right cluster returns. That includes the
        // renewal that writes a missing key again.
        let keeps_lease =
            matches!(&ask, Ask::Write(command) if command.operations().any(OperationRef::is_renewal));
        if let Some(error) = self.lost_data_error()
            && !keeps_lease
        {
            return Err(error);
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

    /// Returns an attempt to connect if one is due. Several can run at a time.
    pub fn attempt(&mut self, now: Duration) -> Option<Attempt> {
        if !self.is_searching() {
            return None;
        }
        let RunningAttempt { id, address, timeout, .. } = self.search.start(now, self.urgency(now))?;
        let mut hello = Hello {
            connection: id,
            name: self.name.clone(),
            prefixes: Prefixes::default(),
            position: None,
            fence: None,
            timeout_ms: millis(timeout / 2),
        };
        if !self.needs_image {
            hello.position = self.position;
        }
        if self.link.is_none() {
            hello.prefixes = self.prefixes.clone();
            hello.fence = self.fence;
        }
        Some(Attempt { address, timeout, hello })
    }

    fn is_searching(&self) -> bool {
        !self.is_closed && self.link.as_ref().is_none_or(|link| link.alternative == Alternative::Wanted)
    }

    fn urgency(&self, now: Duration) -> Urgency {
        // With long pauses, a start could fall back to its cache although a server with other data would do.
        let is_about_to_use_cache = self.position.is_none() && self.cached.is_some();
        if self.requests.len() > 0 {
            Urgency::RequestWaits
        } else if now < self.leases_until || is_about_to_use_cache {
            Urgency::LeaseRuns
        } else {
            Urgency::Idle
        }
    }

    /// Takes the result of `attempt`. Returns whether the connection is to be used.
    pub fn attempted(&mut self, now: Duration, attempt: Attempt, result: Result<Greeting, Setback>) -> bool {
        let Attempt { address, hello, timeout } = attempt;
        if !self.awaits_attempt(hello.connection) {
            return false;
        }
        let checked = result.and_then(|greeting| self.check(&address, &hello, &greeting).map(|()| greeting));
        let Greeting { welcome, lineage, is_old_member } = match checked {
            Ok(greeting) => greeting,
            Err(setback) => {
                self.search.record_failure(now, hello.connection, &address, setback);
                return false;
            }
        };
        self.search.cancel();

        if let Some(link) = &mut self.link {
            link.alternative = Alternative::Found { address, move_at: now + ELECTION_GRACE };
            // The previous check may have timed out just before an election ended.
            self.send_check(now);
            return false;
        }

        self.search.learn(&address, &welcome.client_urls);
        self.link = Some(Link {
            id: hello.connection,
            address,
            is_old_member,
            outbox: Vec::new(),
            has_time: false,
            is_ready: false,
            has_leader: welcome.has_leader,
            opened_at: now,
            timeout,
            progress: Progress::new(now, timeout),
            alternative: Alternative::NotNeeded,
            welcome,
            lineage,
        });
        true
    }

    /// Checks that the mirror should follow the member at `address`, which has responded to `hello`.
    fn check(&self, address: &Address, hello: &Hello, greeting: &Greeting) -> Result<(), Setback> {
        let welcome = &greeting.welcome;
        // `hello` comes first, because the current connection may have delivered changes since the member responded.
        if let Some(own) = hello.position.or(self.position) {
            if own.cluster != welcome.cluster && !self.search.is_configured(address) {
                return Err(Setback::Foreign("it belongs to another cluster".to_owned()));
            }
            self.provenance_at(own).check_member(greeting)?;
        } else if let Some(cached) = self.cached {
            // A program that starts may take other data than its cache has, but only if no address has the same.
            let is_last_resort = welcome.has_leader && self.search.has_tried_all();
            if !is_last_resort && self.provenance_at(cached).check_member(greeting).is_err() {
                return Err(Setback::Passing("it has other or older data than the cache".to_owned()));
            }
        }

        // Stale content is better than none. A mirror that has some content looks for a leader first.
        let can_wait = self.link.is_some() || (self.position.is_some() && !self.search.has_tried_all());
        if !welcome.has_leader && can_wait {
            return Err(Setback::Passing("it has no leader".to_owned()));
        }
        Ok(())
    }

    fn provenance_at(&self, position: Position) -> Provenance {
        Provenance { lineage: self.lineage.clone(), position }
    }

    /// Records the lineage of the content that the member sends from now on.
    pub fn set_member_lineage(&mut self, lineage: Lineage) {
        if let Some(link) = &mut self.link {
            link.lineage = Some(lineage);
        }
    }

    /// Checks that the member's changes or image may take the content to `position`, and adopts the member's lineage.
    ///
    /// # Errors
    ///
    /// If they may not.
    pub fn accept_position(&mut self, position: Position, is_image: bool) -> Result<(), Setback> {
        let Some(link) = &self.link else { return Err(Setback::from(None)) };
        // Only an image can be the first content, or come from another cluster.
        let is_same_cluster = self.position.is_some_and(|own| own.cluster == position.cluster);
        let goes_back = self.position.is_some_and(|own| position.index < own.index);
        if link.welcome.cluster != position.cluster || goes_back || !(is_image || is_same_cluster) {
            let why = format!("it has sent content at the impossible index {}", position.index);
            return Err(Setback::Invalid(why));
        }
        if is_image && let Some(own) = self.position {
            self.provenance_at(own).check_image(link.lineage.as_ref(), position)?;
        }

        // A member of an earlier version names no lineage, which is no reason to forget that of its cluster.
        if self.lineage != link.lineage && (link.lineage.is_some() || !is_same_cluster) {
            self.lineage.clone_from(&link.lineage);
        }
        Ok(())
    }

    /// Records that the content is at `position` now.
    pub fn reached(&mut self, now: Duration, position: Position) {
        if self.position.is_some_and(|own| own.cluster != position.cluster) {
            self.fence = None;
        }
        // A mirror without requests only needs changes, so it checks no member whose index advances.
        if let Some(link) = &mut self.link
            && link.progress.is_idle()
            && self.position.is_some_and(|own| own.index < position.index)
        {
            link.progress.confirm(now);
        }
        self.position = Some(position);
        self.needs_image = false;
    }

    /// Takes the state of the member from `frame`, whose position was reached if it has one.
    pub fn heard(&mut self, now: Duration, frame: &Changes) {
        let Some(link) = &mut self.link else { return };
        self.log_time = (frame.time, now);
        self.version = Some(frame.version);
        link.has_time = true;
        link.has_leader = frame.has_leader;
        if link.welcome.is_fenced {
            self.fence = None;
        }

        let is_first_position = frame.position.is_some() && !link.is_ready;
        if is_first_position {
            link.is_ready = true;
            link.progress.confirm(now);
        }
        if frame.position.is_none() && !self.requests.awaits_answer() {
            // The mirror is queued for an image, and would be at any other member, too.
            link.progress.expect_within(now, link.timeout);
        } else if !frame.has_leader || (is_first_position && !link.welcome.has_leader) {
            link.progress.expect(now);
        } else if let Some(bytes) = self.requests.oldest_sent_write_bytes() {
            link.progress.allow_for_upload(now, bytes);
        }
        if frame.position.is_some() && frame.has_leader && !link.progress.is_doubted() {
            self.current_at = Some(now);
        }

        if is_first_position {
            for directory in self.followed().into_keys() {
                self.send_report(directory, true);
            }
        }
        self.send(now);
    }

    /// Records that a part of an image has arrived. That is progress, because all answers have to follow the image.
    pub fn mark_image_part(&mut self, now: Duration) {
        if let Some(link) = &mut self.link {
            link.progress.expect_within(now, link.timeout);
        }
    }

    /// Takes an answer.
    ///
    /// # Errors
    ///
    /// If it fits no request.
    pub fn answered(&mut self, now: Duration, answer: Answer) -> Result<(), Setback> {
        if let Some(link) = &mut self.link
            && self.requests.shows_progress(&answer)
        {
            link.progress.confirm(now);
            self.current_at = Some(now);
        }
        let fits = self.requests.answered(answer);
        self.send(now);
        fits.then_some(())
            .ok_or_else(|| Setback::Invalid("it has sent an answer that fits no request".to_owned()))
    }

    /// Records that bytes have arrived. `continues_transfer` tells whether the previous bytes ended in the middle of a
    /// frame or of a batch of changes. The session keeps the connection at least until [`Session::mark_listening`].
    pub fn mark_received(&mut self, now: Duration, continues_transfer: bool) {
        if let Some(link) = &mut self.link {
            link.progress.mark_received(now, continues_transfer);
        }
    }

    /// Records that all received frames are applied, and that the mirror waits for more.
    pub fn mark_listening(&mut self, now: Duration) {
        if let Some(link) = &mut self.link {
            link.progress.mark_listening(now);
        }
    }

    /// Ends the connection after the member's `Goodbye`.
    pub fn goodbye(&mut self, now: Duration, reason: Option<Failure>) {
        self.disconnect(now, reason.into(), true, None);
    }

    /// Ends the connection after a failure.
    pub fn broke(&mut self, now: Duration, setback: Setback) {
        self.disconnect(now, setback, false, None);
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
            self.search.restart_after(now, &link.address, setback, preferred);
        } else {
            self.search.cancel();
            self.search.record_failure(now, link.id, &link.address, setback);
        }
        if let Some(last) = self.requests.disconnect(has_run_none, || self.search.error()) {
            self.fence = Some(Fence { connection: link.id, until: last.after(FENCE_MARGIN) });
        }
    }

    /// Fails requests that have timed out, and judges the member, which can end the connection.
    ///
    /// Returns the time of the next tick or [attempt](Session::attempt). Any other call can make that time earlier.
    pub fn tick(&mut self, now: Duration) -> Option<Duration> {
        self.requests.expire(now, || match &self.link {
            Some(link) if link.is_ready && link.has_leader => Error::TimedOut,
            Some(link) if link.is_ready => Error::NoLeader,
            _ => self.search.error(),
        });
        self.judge_member(now);
        self.send(now);
        self.retry_fence(now);
        self.next_tick(now)
    }

    /// Takes the steps that [`Progress`] asks for: checks the member, asks the others, and leaves.
    fn judge_member(&mut self, now: Duration) {
        if self.link.as_mut().is_some_and(|link| link.progress.advance(now)) {
            self.send_check(now);
        }

        let Some(link) = &mut self.link else { return };
        if !link.progress.is_doubted() {
            link.alternative = Alternative::NotNeeded;
            self.search.cancel();
        } else if link.alternative == Alternative::NotNeeded {
            link.alternative = Alternative::Wanted;
            // Before the first content, the previous search goes on, so that its timeouts keep growing.
            if link.is_ready {
                self.search.restart_beside(now, &link.address);
            }
        }

        if !link.progress.is_overdue() || !link.progress.is_listening() {
            return;
        }
        let (found, may_move) = match &link.alternative {
            Alternative::Found { address, move_at } => (Some(address.clone()), *move_at <= now),
            Alternative::NotNeeded | Alternative::Wanted => (None, false),
        };
        let why = if link.progress.is_silent(now) {
            "it has fallen silent"
        } else if !may_move {
            return;
        } else if link.has_leader {
            "it completes no requests"
        } else {
            "it has no leader"
        };
        self.disconnect(now, Setback::Passing(why.to_owned()), false, found.as_ref());
    }

    fn send_check(&mut self, now: Duration) {
        let log_time = self.log_time(now);
        // Before the first content, a request would let this mirror jump the member's queue for images.
        if let Some(link) = &mut self.link
            && link.is_ready
        {
            self.requests.send_check(log_time, &mut link.outbox);
        }
    }

    /// Reconnects if writes wait for a fence that the member could not create, for example during an election. Only
    /// `Hello` can ask for one, and without it the writes would wait for a whole `request_timeout`.
    fn retry_fence(&mut self, now: Duration) {
        if let Some(link) = &self.link
            && self.requests.has_held()
            && now >= link.opened_at + FENCE_RETRY_INTERVAL
            && link.progress.is_idle()
            && link.progress.is_listening()
        {
            let setback =
                Setback::Passing("it could not cancel the writes of the previous connection".to_owned());
            let address = link.address.clone();
            self.disconnect(now, setback, false, Some(&address));
        }
    }

    fn next_tick(&self, now: Duration) -> Option<Duration> {
        let mut next = None;
        if self.is_searching() {
            next = self.search.next_start_at(self.urgency(now));
        }
        let mut wake_at = |time: Duration| {
            if time > now && next.is_none_or(|next| time < next) {
                next = Some(time);
            }
        };
        if let Some(expiry) = self.requests.next_expiry {
            wake_at(expiry);
        }
        if let Some(link) = &self.link {
            wake_at(link.progress.next_step_at());
            if let Alternative::Found { move_at, .. } = link.alternative {
                wake_at(move_at);
            }
            if let Some(fence) = self.fence {
                wake_at(now + fence.until.since(self.log_time(now)));
                wake_at(link.opened_at + FENCE_RETRY_INTERVAL);
            }
        }
        next
    }

    /// Fails all requests and refuses later ones.
    pub fn close(&mut self) {
        self.requests.end(|| Error::Closed);
        self.search.cancel();
        self.link = None;
        self.is_closed = true;
    }

    fn send(&mut self, now: Duration) {
        let (log_time, cluster) = (self.log_time(now), self.position.map(|own| own.cluster));
        let is_usable = |link: &Link| link.has_time && cluster == Some(link.welcome.cluster);
        let Some(link) = self.link.as_mut().filter(|link| is_usable(link)) else { return };
        self.fence = self.fence.filter(|fence| log_time < fence.until);
        let frame_bytes_max = FRAME_BYTES_MAX.min(link.welcome.frame_bytes_max as usize);
        let holds_writes = self.fence.is_some();
        let old_member = link.is_old_member.then_some(link.welcome.member.as_str());
        let outbox = &mut link.outbox;
        self.requests.send(now, Channel { outbox, frame_bytes_max, log_time, holds_writes, old_member });
        if self.requests.awaits_answer() {
            link.progress.expect(now);
        }
    }

    fn send_report(&mut self, directory: Key, with_keys: bool) {
        let mut state = self.followed().remove(&directory);
        if !with_keys && let Some(state) = &mut state {
            state.keys.clear();
        }
        if let Some(problem) = state.as_mut().and_then(|state| state.problem.as_mut()) {
            problem.reason = problem.reason.chars().take(REASON_CHARS_MAX).collect();
        }
        if let Some(link) = self.link.as_mut().filter(|link| link.is_ready) {
            let report = ToMember::Report(Report { directory, state });
            // Only a key of many megabytes does not fit.
            let _ = protocol::encode(&report, &mut link.outbox);
        }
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

    /// Whether the writer has work: bytes to send, or its own end.
    pub(super) fn needs_writer(&self) -> bool {
        self.has_ended() || self.link.as_ref().is_some_and(|link| !link.outbox.is_empty())
    }

    /// Id of the connection that the session uses. An earlier one is to be closed.
    pub fn connection(&self) -> Option<ConnectionId> {
        self.link.as_ref().map(|link| link.id)
    }

    /// Whether the session still wants the result of the attempt `id`. Otherwise its socket is to be closed.
    pub fn awaits_attempt(&self, id: ConnectionId) -> bool {
        self.search.is_running(id)
    }

    /// Whether the content has reached a position on the current connection.
    pub fn is_ready(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.is_ready)
    }

    /// Whether the mirror is closed.
    pub fn has_ended(&self) -> bool {
        self.is_closed
    }

    /// Position of the content.
    pub fn position(&self) -> Option<Position> {
        self.position
    }

    /// Lineage of the content.
    pub fn lineage(&self) -> Option<&Lineage> {
        self.lineage.as_ref()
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

    pub(super) fn search(&self) -> &Search {
        &self.search
    }

    /// Returns the reason why the content may be old.
    pub fn problem(&self) -> Option<Error> {
        if self.is_closed {
            return Some(Error::Closed);
        }
        if let Some(error) = self.lost_data_error() {
            return Some(error);
        }
        match &self.link {
            Some(link) if link.is_ready && !link.has_leader => Some(Error::NoLeader),
            Some(link) if link.progress.is_overdue() => {
                Some(Error::NotConnected { why: format!("{}: it completes no requests", link.address) })
            }
            Some(link) if link.is_ready => None,
            Some(link) => {
                Some(Error::NotConnected { why: format!("{} is sending its content", link.address) })
            }
            None => Some(self.search.error()),
        }
    }

    /// Returns an error if the cluster seems to have lost its data. The mirror keeps searching all the same.
    fn lost_data_error(&self) -> Option<Error> {
        if self.is_ready() || !self.search.has_found_cluster_replaced() {
            return None;
        }
        let (address, why) = self.search.foreign_servers().min()?;
        let why = format!(
            "the cluster has lost data: {why} ({address}). The mirror keeps its content, and continues when the data \
             is back or restored. To take the cluster's current content instead, restart the program"
        );
        Some(Error::Stopped { why })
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
