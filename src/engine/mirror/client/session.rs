//! [`Session`]: the state machine that makes all decisions of a mirror. It uses no threads, clock, sockets or
//! tree, so tests can simulate it. A connection goes through these stages:
//!
//! ```text
//!   attempt ─► Hello ─► Welcome ─► accepted ─► first position ─► ready
//!      ▲                   │           │                           │
//!      └── backoff ◄───────┴───────────┴── refusal, break, no progress, Goodbye
//! ```
//! A mirror that reconnects sends its requests as soon as the first heartbeat arrives, before the connection
//! is ready. A member makes mirrors without requests queue for their images, and a lease could expire during
//! that wait.
//!
//! [`FailureDetector`] decides when the connected member seems to have failed, and [`EndpointSearch`] decides
//! which addresses to try. While the mirror is still connected, an attempt is only a probe that tests whether
//! another member works. After leaving the old member, the mirror connects to the new member a second time,
//! because only then does it know which position and fence to put in its `Hello`.
//!
//! Points in time are given as the `Duration` since the mirror started, measured by its monotonic clock.
//! [`Session::tick`] makes the decisions that become due as time passes.
//!
//! Invariants:
//! - The position never moves backwards, and the lineage changes only as [`Provenance`] allows.
//! - A write is sent at most once, unless a member has confirmed that it did not run the write.
//! - While an unanswered write of an earlier connection could still be applied, no new writes are sent,
//!   except for TTL renewals.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Address;
use super::failure_detector::FailureDetector;
use super::provenance::Provenance;
use super::requests::{FENCE_MARGIN, RequestTracker, SendContext};
use super::search::{ConnectError, EndpointSearch, RunningAttempt, Urgency};
use crate::base::model::ids::{ClusterId, Timestamp, millis};
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::engine::mirror::protocol::{
    self, CallOutput, Changes, ConnectionId, FRAME_BYTES_MAX, Fence, Hello, MemberResponse, MirrorCall,
    Position, Prefixes, REASON_CHARS_MAX, Report, ReportedSettings, SentError, ToMember, Welcome,
};
use crate::error::Error;
use crate::state::tree::OperationRef;
use crate::state::tree::VERSION_WITH_FACTS;

/// When its member has stalled and another member has responded to a probe, the mirror gives its current
/// member this much longer to recover. If an election caused the delay, all members recover at about the same
/// time, and there is no need to fail over.
const ELECTION_GRACE: Duration = Duration::from_millis(200);

/// If a member fails to create the requested [`Fence`], the mirror reconnects to retry, but only once the
/// current connection is this old.
const FENCE_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The state machine of a mirror. It decides where to connect, when to send requests, and when to leave a
/// member.
///
/// `T` identifies the caller of a request. The session hands it back together with the result.
pub struct Session<T> {
    name: String,
    prefixes: Prefixes,
    search: EndpointSearch,
    requests: RequestTracker<T>,
    link: Option<MemberLink>,
    /// The position that the mirror's data has reached. `None` until the first image is loaded.
    position: Option<Position>,
    /// Identifies the store that the mirror's data came from. Until the first image is loaded, it describes
    /// the data in the cache file.
    lineage: Option<Lineage>,
    /// The position that the cache file's data had reached at startup. `None` without a usable cache.
    cached: Option<Position>,
    /// True after a member has sent invalid data. The next connection then requests an image instead of only
    /// the missed changes.
    needs_image: bool,
    /// Set while writes that were sent on a broken connection could still be applied. New writes wait until
    /// it is cleared.
    fence: Option<Fence>,
    /// The log time according to the latest `Changes` frame, and the local time at which that frame arrived.
    log_time: (Timestamp, Duration),
    /// The last time at which a member with a leader confirmed that the mirror's data was current.
    current_at: Option<Duration>,
    /// The time at which the last of the TTLs that this mirror has written runs out. Until then it may have
    /// leases to renew, so it reconnects more eagerly.
    leases_until: Duration,
    /// The newest version of the member-to-member protocol that the member accepts. `None` until a member
    /// has reported it.
    version: Option<u16>,
    /// The directory and the state of each instance of live settings in this process, keyed by the id of the
    /// instance.
    reports: BTreeMap<String, (Key, ReportedSettings)>,
    is_closed: bool,
}

/// The state of the mirror's current connection to a member.
struct MemberLink {
    id: ConnectionId,
    address: Address,
    welcome: Welcome,
    lineage: Option<Lineage>,
    /// Encoded frames that are waiting to be written to the socket.
    outbox: Vec<u8>,
    /// True once the member has sent the log time. Requests cannot be sent earlier, because their deadlines
    /// are expressed in log time.
    has_time: bool,
    /// True once the mirror has caught up with the member, which is when the first `Changes` frame with a
    /// position arrives.
    is_ready: bool,
    has_leader: bool,
    opened_at: Duration,
    /// How long the mirror waits for each part of the initial image before it considers leaving the member.
    timeout: Duration,
    detector: FailureDetector,
    failover: Failover,
}

/// Whether a connected mirror is looking for a member to fail over to, and whether it has found one.
#[derive(PartialEq, Eq)]
enum Failover {
    NotNeeded,
    Searching,
    /// The member at `address` has responded to a probe. The mirror waits until `move_at` before it fails
    /// over, in case its current member recovers.
    Found {
        address: Address,
        move_at: Duration,
    },
}

/// A connection attempt that the mirror's state machine, which does no I/O itself, asks its caller to make.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// Address to connect to.
    pub address: Address,
    /// The timeout for each step of the attempt, such as connecting or waiting for the HTTP response.
    pub timeout: Duration,
    /// The first frame to send once the connection is open.
    pub hello: Hello,
    /// The cluster that has advertised the address. `None` if the application has configured the address.
    pub advertised_by: Option<ClusterId>,
}

/// A member's response to an [`Attempt`].
#[derive(Clone, Debug)]
pub struct Greeting {
    /// The frame with which the member has accepted the mirror.
    pub welcome: Welcome,
    /// Identifies the store that the member's data comes from. `None` if that store has never been written.
    pub lineage: Option<Lineage>,
}

impl<T> Session<T> {
    /// Creates the session of a mirror that has no data and no connection yet. `addresses` must not be empty.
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
            search: EndpointSearch::new(addresses, seed),
            requests: RequestTracker::new(),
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

    /// Makes the first connection attempt go to `address`, if that is one of the configured addresses.
    pub(super) fn prefer(&mut self, address: &Address) {
        self.search.prefer(address);
    }

    /// Records that the cache file contains data up to `position`. The mirror then accepts only members
    /// that continue this data, as if it had never stopped.
    pub fn set_cache_position(&mut self, position: Position, lineage: Option<Lineage>) {
        self.lineage = lineage;
        self.cached = Some(position);
    }

    /// Whether the last member that has served this mirror runs 0.11.
    pub(super) fn has_member_without_facts(&self) -> bool {
        self.version.is_some_and(|version| version < VERSION_WITH_FACTS)
    }

    /// Queues a request. Its result is available from [`Session::take_done`] by `deadline`, or shortly
    /// afterwards.
    ///
    /// # Errors
    ///
    /// Fails if the mirror is closed, or while the cluster appears to have lost its data.
    pub fn submit(
        &mut self,
        now: Duration,
        call: MirrorCall,
        deadline: Duration,
        caller: T,
    ) -> Result<(), Error> {
        if self.is_closed {
            return Err(Error::Closed);
        }

        // While the cluster appears to have lost its data, fail requests at once, except writes that contain
        // a TTL renewal. Renewals keep service registrations alive. This error would end a registration
        // permanently, although it should continue if the right cluster returns.
        let keeps_lease =
            matches!(&call, MirrorCall::Write(command) if command.operations().any(OperationRef::is_renewal));
        if let Some(error) = self.lost_data_error()
            && !keeps_lease
        {
            return Err(error);
        }

        // A key with a TTL may need renewals, which makes reconnecting urgent until it expires.
        if let MirrorCall::Write(command) = &call {
            for ttl_ms in command.operations().filter_map(OperationRef::ttl_ms) {
                let expires_at = now.saturating_add(Duration::from_millis(ttl_ms));
                self.leases_until = self.leases_until.max(expires_at);
            }
        }

        self.requests.push(call, deadline, caller);
        self.send(now);
        Ok(())
    }

    /// Records the state of the settings instance `id`, which reads `directory`, and tells the member if the
    /// state has changed. `None` means that the application has stopped using the instance.
    pub fn report(&mut self, id: &str, directory: &Key, state: Option<ReportedSettings>) {
        let new = state.map(|state| (directory.clone(), state));
        let old = self.reports.get(id);
        if old == new.as_ref() {
            return;
        }

        let old_keys = old.map(|(_, state)| &state.keys);
        let new_keys = new.as_ref().map(|(_, state)| &state.keys);
        let has_new_keys = old_keys != new_keys;
        match new {
            Some(report) => self.reports.insert(id.to_owned(), report),
            None => self.reports.remove(id),
        };
        self.send_report(directory.clone(), has_new_keys);
    }

    /// Returns the next connection attempt to make, or `None` if none is due now. Several attempts can run in
    /// parallel.
    pub fn next_attempt(&mut self, now: Duration) -> Option<Attempt> {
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

        // If the mirror is still connected, this attempt only tests whether another member works. Only a real
        // connection requests data and a fence.
        if self.link.is_none() {
            hello.prefixes = self.prefixes.clone();
            hello.fence = self.fence;
        }
        let advertised_by = self.search.advertiser_of(&address);
        Some(Attempt { address, timeout, hello, advertised_by })
    }

    fn is_searching(&self) -> bool {
        !self.is_closed && self.link.as_ref().is_none_or(|link| link.failover == Failover::Searching)
    }

    fn urgency(&self, now: Duration) -> Urgency {
        // At startup, go through the addresses quickly. Otherwise the start could time out and use the cache
        // although a member is available.
        let is_about_to_use_cache = self.position.is_none() && self.cached.is_some();
        if self.requests.len() > 0 {
            Urgency::RequestPending
        } else if now < self.leases_until || is_about_to_use_cache {
            Urgency::LeaseActive
        } else {
            Urgency::Idle
        }
    }

    /// Handles the result of a connection attempt. Returns true if the new connection becomes the current
    /// one, and false if the caller should close it.
    pub fn finish_attempt(
        &mut self,
        now: Duration,
        attempt: Attempt,
        result: Result<Greeting, ConnectError>,
    ) -> bool {
        let Attempt { address, hello, timeout, .. } = attempt;
        if !self.awaits_attempt(hello.connection) {
            return false;
        }
        let checked =
            result.and_then(|greeting| self.check(now, &address, &hello, &greeting).map(|()| greeting));
        let Greeting { welcome, lineage } = match checked {
            Ok(greeting) => greeting,
            Err(error) => {
                self.search.record_failure(now, hello.connection, &address, error);
                return false;
            }
        };
        self.search.cancel();

        // If the mirror is still connected, this attempt only tested whether another member works. Remember
        // that it does, in case the current member does not recover.
        if let Some(link) = &mut self.link {
            link.failover = Failover::Found { address, move_at: now + ELECTION_GRACE };
            // Give the current member another health check before leaving it. The previous check may have
            // failed only because of an election that has just ended.
            self.send_health_check(now);
            return false;
        }

        self.search.learn(&address, &welcome);
        self.link = Some(MemberLink {
            id: hello.connection,
            address,
            outbox: Vec::new(),
            has_time: false,
            is_ready: false,
            has_leader: welcome.has_leader,
            opened_at: now,
            timeout,
            detector: FailureDetector::new(now, timeout),
            failover: Failover::NotNeeded,
            welcome,
            lineage,
        });
        true
    }

    /// Checks that the mirror should follow the member at `address`, which has responded to `hello`.
    fn check(
        &mut self,
        now: Duration,
        address: &Address,
        hello: &Hello,
        greeting: &Greeting,
    ) -> Result<(), ConnectError> {
        let welcome = &greeting.welcome;
        // Check that the member is not behind the mirror. Use the mirror's position from when `hello` was
        // sent, if it has one. The current connection may have delivered more changes since then, which would
        // make the other member seem to be behind.
        if let Some(own) = hello.position.or(self.position) {
            if own.cluster != welcome.cluster && !self.search.is_configured(address) {
                return Err(ConnectError::other_cluster());
            }
            self.provenance_at(own).check_member(greeting)?;
        } else if let Some(cached) = self.cached {
            self.provenance_at(cached).check_member(greeting)?;
        }

        // Another cluster that has passed these checks was restored or recovered.
        let is_restored = self.position.or(self.cached).is_some_and(|own| own.cluster != welcome.cluster);
        if is_restored && self.link.is_none() && !self.search.may_follow_restored(now) {
            let why = "it was restored or recovered, and the former cluster may still serve";
            return Err(ConnectError::Transient(why.to_owned()));
        }

        // A member without a leader may have stale data. That is better than no data at all, but a mirror
        // that already has data first looks for a member with a leader.
        let can_wait =
            self.link.is_some() || (self.position.is_some() && !self.search.has_no_better_choice());
        if !welcome.has_leader && can_wait {
            return Err(ConnectError::Transient("it has no leader".to_owned()));
        }
        Ok(())
    }

    fn provenance_at(&self, position: Position) -> Provenance {
        Provenance { lineage: self.lineage.clone(), position }
    }

    /// Handles a `Lineage` frame, in which the member says which store all its following data comes from.
    pub fn set_member_lineage(&mut self, lineage: Lineage) {
        if let Some(link) = &mut self.link {
            link.lineage = Some(lineage);
        }
    }

    /// Checks that the mirror may advance to `position`, before it applies the member's changes, or an image
    /// if `is_image` is true. On success, records which store the mirror's data now comes from.
    ///
    /// # Errors
    ///
    /// Fails if there is no connection, or if the received data is not a valid successor of the mirror's
    /// data.
    pub fn accept_position(&mut self, position: Position, is_image: bool) -> Result<(), ConnectError> {
        let Some(link) = &self.link else { return Err(ConnectError::from(None)) };
        // Individual changes can only continue data from the same cluster. Anything else requires an image.
        let is_same_cluster = self.position.is_some_and(|own| own.cluster == position.cluster);
        let goes_back = self.position.is_some_and(|own| position.index < own.index);
        if link.welcome.cluster != position.cluster || goes_back || !(is_image || is_same_cluster) {
            let why = format!("it has sent content at the impossible index {}", position.index);
            return Err(ConnectError::Invalid(why));
        }
        if is_image && let Some(own) = self.position.or(self.cached) {
            self.provenance_at(own).check_image(link.lineage.as_ref(), position)?;
        }

        // Adopt the member's lineage. A member that has applied nothing yet sends none, so keep the known lineage
        // if that member belongs to the same cluster.
        if self.lineage != link.lineage && (link.lineage.is_some() || !is_same_cluster) {
            self.lineage.clone_from(&link.lineage);
        }
        Ok(())
    }

    /// Records that the mirror has applied all data up to `position`.
    pub fn set_position(&mut self, now: Duration, position: Position) {
        if self.position.is_some_and(|own| own.cluster != position.cluster) {
            self.fence = None;
        }

        // A mirror without pending requests only needs to receive changes. An advancing index is therefore
        // enough proof that the member works.
        if let Some(link) = &mut self.link
            && link.detector.is_idle()
            && self.position.is_some_and(|own| own.index < position.index)
        {
            link.detector.confirm(now);
        }

        self.position = Some(position);
        self.needs_image = false;
    }

    /// Handles the status that the member reports in every `Changes` frame, such as its time and whether it
    /// has a leader. If the frame contains a position, the caller must have applied the changes first.
    pub fn handle_status(&mut self, now: Duration, frame: &Changes) {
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
            link.detector.confirm(now);
        }

        // Adjust the timeout after which the mirror gives up on this member and fails over.
        if frame.position.is_none() && !self.requests.awaits_response() {
            // This heartbeat means that the mirror is waiting in the member's queue for an image. Extend the
            // timeout, because it would have to queue at any other member, too.
            link.detector.expect_within(now, link.timeout);
        } else if !frame.has_leader || (is_first_position && !link.welcome.has_leader) {
            link.detector.expect(now);
        } else if let Some(bytes) = self.requests.oldest_sent_write_bytes() {
            link.detector.allow_for_upload(now, bytes);
        }
        if frame.position.is_some() && frame.has_leader && !link.detector.is_suspected() {
            self.current_at = Some(now);
        }

        // On a new connection, the member does not know which version of its typed settings this mirror runs
        // with, so report that for every settings directory.
        if is_first_position {
            for directory in self.merged_reports().into_keys() {
                self.send_report(directory, true);
            }
        }
        self.send(now);
    }

    /// Records that a part of an image has arrived. This restarts the member's timeout, because the member
    /// cannot respond to any request before it has sent the whole image.
    pub fn mark_image_part(&mut self, now: Duration) {
        if let Some(link) = &mut self.link {
            link.detector.expect_within(now, link.timeout);
        }
    }

    /// Handles the member's response to a request.
    ///
    /// # Errors
    ///
    /// Fails if the response does not match any pending request.
    pub fn handle_response(&mut self, now: Duration, response: MemberResponse) -> Result<(), ConnectError> {
        if let Some(link) = &mut self.link
            && self.requests.shows_progress(&response)
        {
            link.detector.confirm(now);
            self.current_at = Some(now);
        }

        let matches_request = self.requests.handle_response(response);
        self.send(now);
        if !matches_request {
            return Err(ConnectError::Invalid("it has sent an answer that matches no request".to_owned()));
        }
        Ok(())
    }

    /// Records that bytes have arrived from the member. The session will not leave the member until the
    /// caller has processed them and called [`Session::mark_listening`].
    ///
    /// `continues_transfer` is true if the previous bytes ended in the middle of a frame or of a batch of
    /// changes.
    pub fn mark_received(&mut self, now: Duration, continues_transfer: bool) {
        if let Some(link) = &mut self.link {
            link.detector.mark_received(now, continues_transfer);
        }
    }

    /// Records that all received frames are applied, and that the mirror waits for more.
    pub fn mark_listening(&mut self, now: Duration) {
        if let Some(link) = &mut self.link {
            link.detector.mark_listening(now);
        }
    }

    /// Closes the connection after the member's `Goodbye`.
    pub fn handle_goodbye(&mut self, now: Duration, reason: Option<SentError>) {
        self.disconnect(now, reason.into(), true, None);
    }

    /// Closes the connection after a failure.
    pub fn handle_disconnect(&mut self, now: Duration, error: ConnectError) {
        self.disconnect(now, error, false, None);
    }

    /// Closes the current connection and starts to search for a new one, trying `preferred` first.
    ///
    /// `can_resend_writes` is true if the member has confirmed that it ran none of the unanswered writes.
    fn disconnect(
        &mut self,
        now: Duration,
        error: ConnectError,
        can_resend_writes: bool,
        preferred: Option<&Address>,
    ) {
        let Some(link) = self.link.take() else { return };
        let is_invalid = matches!(error, ConnectError::Invalid(_));
        self.needs_image |= is_invalid;

        // After a connection that worked, start a fresh search. Otherwise count a failed attempt, so that the
        // mirror backs off from this address.
        if link.is_ready && !is_invalid {
            self.search.restart_after(now, &link.address, error, preferred);
        } else {
            self.search.cancel();
            self.search.record_failure(now, link.id, &link.address, error);
        }

        // If some writes were unanswered, they could still be applied after newer ones. Request a fence for
        // them from the next member.
        if let Some(last) = self.requests.disconnect(can_resend_writes, || self.search.error()) {
            self.fence = Some(Fence { connection: link.id, until: last.after(FENCE_MARGIN) });
        }
    }

    /// Does the work that depends on time: fails requests that have timed out, and leaves the member if it
    /// has stopped making progress.
    ///
    /// Returns when this method or [`Session::next_attempt`] should be called next, or `None` if nothing is
    /// scheduled. Any other call to the session can move that time earlier.
    pub fn tick(&mut self, now: Duration) -> Option<Duration> {
        self.requests.expire(now, || match &self.link {
            Some(link) if link.is_ready && link.has_leader => Error::TimedOut,
            Some(link) if link.is_ready => Error::NoLeader,
            _ => self.search.error(),
        });
        self.detect_member_failure(now);
        self.send(now);
        self.retry_fence(now);
        self.next_tick(now)
    }

    /// Escalates while the connected member makes no progress: first sends it a health check, then probes the
    /// other members, and finally disconnects. [`FailureDetector`] decides when each step is due.
    fn detect_member_failure(&mut self, now: Duration) {
        if self.link.as_mut().is_some_and(|link| link.detector.advance(now)) {
            self.send_health_check(now);
        }

        // Search for another member for as long as the current one seems to have stalled.
        let Some(link) = &mut self.link else { return };
        if !link.detector.is_suspected() {
            link.failover = Failover::NotNeeded;
            self.search.cancel();
        } else if link.failover == Failover::NotNeeded {
            link.failover = Failover::Searching;
            // Start trying the other addresses afresh. But if this connection never delivered the initial
            // data, keep the earlier failure counts, so that the connection timeouts keep growing.
            if link.is_ready {
                self.search.restart_beside(now, &link.address);
            }
        }

        // Once the member has completed no request for too long, leave it if it does not even send
        // heartbeats, or if another member is known to work.
        if !link.detector.is_overdue() || !link.detector.is_listening() {
            return;
        }
        let (found, may_move) = match &link.failover {
            Failover::Found { address, move_at } => (Some(address.clone()), *move_at <= now),
            Failover::NotNeeded | Failover::Searching => (None, false),
        };
        let why = if link.detector.is_silent(now) {
            "it has fallen silent"
        } else if !may_move {
            return;
        } else if link.has_leader {
            "it completes no requests"
        } else {
            "it has no leader"
        };
        self.disconnect(now, ConnectError::Transient(why.to_owned()), false, found.as_ref());
    }

    /// Requests a linearizable read from the connected member, to test whether it still works.
    fn send_health_check(&mut self, now: Duration) {
        let log_time = self.log_time(now);
        // Send no health check while waiting for the initial image. A member sends images to mirrors with
        // pending requests first, so the read would let this mirror jump the queue.
        if let Some(link) = &mut self.link
            && link.is_ready
        {
            self.requests.send_health_check(log_time, &mut link.outbox);
        }
    }

    /// New writes are held back while unanswered writes of the previous connection could still be applied.
    /// The member normally ends that wait by making the cluster reject the old writes (a [`Fence`]). If it
    /// could not, for example during an election, this reconnects to retry.
    ///
    /// Reconnecting is necessary because a fence can only be requested in `Hello`. Without a fence, the new
    /// writes would have to wait for a whole `request_timeout`.
    fn retry_fence(&mut self, now: Duration) {
        if let Some(link) = &self.link
            && self.requests.has_held()
            && now >= link.opened_at + FENCE_RETRY_INTERVAL
            && link.detector.is_idle()
            && link.detector.is_listening()
        {
            let error = ConnectError::Transient(
                "it could not cancel the writes of the previous connection".to_owned(),
            );
            let address = link.address.clone();
            self.disconnect(now, error, false, Some(&address));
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
            wake_at(link.detector.next_step_at());
            if let Failover::Found { move_at, .. } = link.failover {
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
        self.requests.fail_all(|| Error::Closed);
        self.search.cancel();
        self.link = None;
        self.is_closed = true;
    }

    /// Encodes the queued requests into the connection's outbox, if they can be sent now.
    fn send(&mut self, now: Duration) {
        let log_time = self.log_time(now);
        let cluster = self.position.map(|own| own.cluster);
        let Some(link) = &mut self.link else { return };
        let is_usable = link.has_time && cluster == Some(link.welcome.cluster);
        if !is_usable {
            return;
        }

        // New writes are held back while unanswered writes of a broken connection could still be applied.
        // Once their deadlines have passed, the old writes can no longer be applied, so release the new
        // writes.
        if self.fence.is_some_and(|fence| log_time >= fence.until) {
            self.fence = None;
        }

        let frame_bytes_max = FRAME_BYTES_MAX.min(link.welcome.frame_bytes_max as usize);
        let holds_writes = self.fence.is_some();
        let member_version = self.version.unwrap_or_default();
        let outbox = &mut link.outbox;
        self.requests
            .send(now, SendContext { outbox, frame_bytes_max, log_time, holds_writes, member_version });
        if self.requests.awaits_response() {
            link.detector.expect(now);
        }
    }

    fn send_report(&mut self, directory: Key, with_keys: bool) {
        let mut state = self.merged_reports().remove(&directory);
        if !with_keys && let Some(state) = &mut state {
            state.keys.clear();
        }
        if let Some(problem) = state.as_mut().and_then(|state| state.problem.as_mut()) {
            problem.reason = problem.reason.chars().take(REASON_CHARS_MAX).collect();
        }

        if let Some(link) = &mut self.link
            && link.is_ready
        {
            let report = ToMember::Report(Report { directory, state });
            // Skip a report that is too large for a frame. That would take a key of many megabytes.
            let _ = protocol::encode(&report, &mut link.outbox);
        }
    }
}

/// Methods with which the engine collects the session's output and inspects its state.
impl<T> Session<T> {
    /// Removes and returns the bytes that are waiting to be sent on the current connection.
    pub fn take_outbox(&mut self) -> Vec<u8> {
        self.link.as_mut().map(|link| std::mem::take(&mut link.outbox)).unwrap_or_default()
    }

    /// Removes and returns the results of the finished requests, each with its caller.
    pub fn take_done(&mut self) -> Vec<(T, Result<CallOutput, Error>)> {
        std::mem::take(&mut self.requests.done)
    }

    /// Returns true if the writer thread must wake up, either to send bytes or to exit because the mirror is
    /// closed.
    pub(super) fn needs_writer(&self) -> bool {
        self.is_closed() || self.link.as_ref().is_some_and(|link| !link.outbox.is_empty())
    }

    /// Returns the id of the current connection, or `None` while disconnected. The caller should close any
    /// earlier connection.
    pub fn connection(&self) -> Option<ConnectionId> {
        self.link.as_ref().map(|link| link.id)
    }

    /// Returns true if the session still wants the result of the connection attempt `id`. If not, the caller
    /// should close the attempt's socket.
    pub fn awaits_attempt(&self, id: ConnectionId) -> bool {
        self.search.is_running(id)
    }

    /// Returns true if the mirror is connected, and has caught up with the member since it connected.
    pub fn is_ready(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.is_ready)
    }

    /// Whether the mirror is closed.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Returns the position that the mirror's data has reached, or `None` if it has no data yet.
    pub fn position(&self) -> Option<Position> {
        self.position
    }

    /// Returns the lineage of the mirror's data, which identifies the store that it came from.
    pub fn lineage(&self) -> Option<&Lineage> {
        self.lineage.as_ref()
    }

    /// Estimates the current log time as the time in the latest frame, plus the time since that frame
    /// arrived. The estimate can move backwards when a new frame arrives.
    pub fn log_time(&self, now: Duration) -> Timestamp {
        self.log_time.0.after(now.saturating_sub(self.log_time.1))
    }

    #[cfg(feature = "client")]
    pub(super) fn connected_address(&self) -> Option<&Address> {
        self.link.as_ref().map(|link| &link.address)
    }

    /// Returns the `Welcome` frame of the connected member, or `None` while disconnected.
    pub(super) fn welcome(&self) -> Option<&Welcome> {
        self.link.as_ref().map(|link| &link.welcome)
    }

    /// Returns the time since a member with a leader last confirmed that the mirror's data was current, or
    /// `None` if none ever has.
    pub(super) fn age(&self, now: Duration) -> Option<Duration> {
        self.current_at.map(|at| now.saturating_sub(at))
    }

    pub(super) fn requests(&self) -> &RequestTracker<T> {
        &self.requests
    }

    pub(super) fn search(&self) -> &EndpointSearch {
        &self.search
    }

    /// Returns the reason why the mirror's data may be stale, or `None` if it is following a healthy member.
    pub fn problem(&self) -> Option<Error> {
        if self.is_closed {
            return Some(Error::Closed);
        }
        if let Some(error) = self.lost_data_error() {
            return Some(error);
        }
        match &self.link {
            Some(link) if link.is_ready && !link.has_leader => Some(Error::NoLeader),
            Some(link) if link.detector.is_overdue() => {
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
             is back or restored. To take the cluster's current content instead, delete the mirror's cache file if it \
             has one, and restart the program"
        );
        Some(Error::Stopped { why })
    }

    /// Returns the state to report for each directory of settings. If the application has several instances
    /// of the same settings, their states are merged, so that an edit counts as active only when all
    /// instances use it.
    fn merged_reports(&self) -> BTreeMap<Key, ReportedSettings> {
        let mut merged = BTreeMap::new();
        for (directory, state) in self.reports.values() {
            let first = || ReportedSettings { keys: Vec::new(), ..state.clone() };
            let all = merged.entry(directory.clone()).or_insert_with(first);
            all.keys.extend(&state.keys);
            all.index = all.index.min(state.index);
            all.problem = all.problem.take().or_else(|| state.problem.clone());
            all.has_guard &= state.has_guard;
        }
        merged
    }
}

/// Converts the reason that a member gave in its `Goodbye` frame.
impl From<Option<SentError>> for ConnectError {
    fn from(reason: Option<SentError>) -> Self {
        match reason.map(Error::from) {
            Some(Error::Unauthorized { reason }) => Self::Unauthorized(reason),
            Some(error) => Self::Transient(error.to_string()),
            None => Self::Transient("it has said goodbye".to_owned()),
        }
    }
}
