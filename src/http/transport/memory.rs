//! Keeps the total memory of all requests and responses within [`Limits::buffer_bytes`].
//!
//! The limit is divided into four *pools*. A large request takes a *reservation* from a pool before it uses
//! the memory. Pools only count bytes, and allocate nothing. The `commands` pool covers what a body grows
//! into when it is parsed and executed.
//!
//! ```text
//!   pool        share   reserved                          released                     if the pool is empty
//!   heads       1/8     while a large head is read        with the connection          status 503
//!   bodies      2/8     before a large body is read       with the response            waits, then status 503
//!   commands    2/8     before that body is parsed        when the handler returns     waits, then status 503
//!   responses   3/8     before a large response is sent   with its last byte           waits, then status 503
//! ```
//! - Small requests and responses reserve nothing: they take no lock, and are served while the pools are
//!   empty. [`Limits::connections`] bounds their memory.
//! - The pools are separate, so clients that send slowly cannot block clients that read. No client can hold
//!   on to the `commands` pool, which is reserved only after the whole body has arrived.
//! - A request waits for the pools in the order of the table, so there is no deadlock.
//! - A reservation is capped at the size of its pool. So every permitted request can be served, alone if
//!   necessary.
//! - Two kinds of v3 output can be huge and slow to read, so each has a *quota* within `responses`: 5/8 for
//!   bulk responses, and 2/8 for the messages of streams. Ordinary responses therefore never wait for them.
//! - Paused streams can hold their quota indefinitely, so no response reserves more than the rest of
//!   `responses`.
//! - A pool is *under pressure* while more than half of it is reserved. A client then cannot keep a large
//!   reservation by idling or by reading slowly: a connection with a large head closes after its response,
//!   and a large response is marked [`Urgent`].

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::BoxError;
use axum::body::{Body, Bytes};
use axum::http::Method;
use http_body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::limits::Limits;
use super::response::ApiResponse;
use super::waiting::WaitsForEvents;
use crate::base::options::BUFFER_BYTES;

/// A request head or body of up to this size reserves no memory, because each connection has a buffer of this
/// size anyway.
pub(crate) const SMALL_BYTES_MAX: usize = 16 << 10;

/// A response with a known length of up to this size reserves no memory. The response to `/metrics` is
/// smaller, so it is served even when memory has run out.
const SMALL_RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// The memory to reserve for a response that is encoded and sent chunk by chunk. It covers two chunks,
/// including the spare capacity of their buffers.
const STREAM_BYTES: usize = 128 << 10;

/// Bytes of memory to reserve for each byte of a request head or a form. A value exists up to four times:
/// decoded, as a copy, in the command, and in the log entry.
pub(crate) const FORM_EXPANSION: usize = 4;

/// Bytes of memory to reserve for each byte of a JSON request body. In the worst case, every 14 bytes of JSON
/// become an operation, a tree node and a change event.
pub(crate) const JSON_EXPANSION: usize = 32;

/// Number of bytes that one semaphore permit stands for. A permit per byte would not do, because at most
/// `u32::MAX` permits can be acquired at a time.
const PERMIT_BYTES: usize = 1 << 10;

/// The quota of the messages of streams, in eighths of the pool for responses.
const STREAM_EIGHTHS: u32 = 2;

/// Error for a request that cannot reserve memory, because other requests have used up the pool.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BuffersFull;

impl fmt::Display for BuffersFull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "other large requests use all buffers: try again later, or raise {BUFFER_BYTES}")
    }
}

impl std::error::Error for BuffersFull {}

/// Response extension that marks a response that holds a lot of memory while more than half of the pool is
/// reserved. The client must read the whole response within one [`Limits::write_timeout`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Urgent;

/// Memory that a handler has reserved for a response before building it. If the response carries this as an
/// extension, [`MemoryBudget::admit`] uses it instead of reserving again.
#[derive(Clone, Debug, Default)]
pub(crate) struct ResponseReservation(Arc<Mutex<Option<Reservation>>>);

#[cfg(feature = "v3")]
impl ResponseReservation {
    pub(crate) fn is_reserved(&self) -> bool {
        self.0.lock().is_some()
    }
}

/// A share of [`Limits::buffer_bytes`] from which requests reserve memory. Clones refer to the same pool.
#[derive(Clone, Debug)]
pub(crate) struct Pool {
    free: Arc<Semaphore>,
    permits: u32,
}

/// Memory reserved from a [`Pool`]. Dropping the reservation returns the memory.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    permit: Option<OwnedSemaphorePermit>,
    /// The same amount from a quota within the pool, if the reservation is subject to one.
    _quota: Option<OwnedSemaphorePermit>,
}

impl Pool {
    fn new(limits: &Limits, eighths: usize) -> Self {
        let permits = (limits.buffer_bytes / 8 * eighths / PERMIT_BYTES).clamp(1, Semaphore::MAX_PERMITS);
        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
        Self { free: Arc::new(Semaphore::new(permits as usize)), permits }
    }

    /// Creates the memory pool for large request heads, which all connections of a server share.
    pub(crate) fn for_heads(limits: &Limits) -> Self {
        Self::new(limits, 1)
    }

    /// Creates a quota that limits one kind of reservation to `eighths` of this pool.
    #[cfg(feature = "v3")]
    fn quota(&self, eighths: u32) -> Self {
        let permits = (self.permits / 8 * eighths).max(1);
        Self { free: Arc::new(Semaphore::new(permits as usize)), permits }
    }

    fn capacity_bytes(&self) -> usize {
        (self.permits as usize).saturating_mul(PERMIT_BYTES)
    }

    /// Enlarges `reservation` to `bytes`, without waiting.
    pub(crate) fn grow(&self, reservation: &mut Reservation, bytes: usize) -> Result<(), BuffersFull> {
        let held = reservation.permit.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let missing = self.permits_for(bytes).saturating_sub(u32::try_from(held).unwrap_or(u32::MAX));
        let more = Arc::clone(&self.free).try_acquire_many_owned(missing).map_err(|_| BuffersFull)?;
        match &mut reservation.permit {
            Some(held) => held.merge(more),
            None => reservation.permit = Some(more),
        }
        Ok(())
    }

    /// Whether more than half of the pool is reserved.
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.free.available_permits() < (self.permits as usize).div_ceil(2)
    }

    fn try_reserve(&self, bytes: usize) -> Result<Reservation, BuffersFull> {
        let mut reservation = Reservation::default();
        self.grow(&mut reservation, bytes)?;
        Ok(reservation)
    }

    /// Reserves `bytes`, queueing behind the requests that are already waiting. Fails if that takes longer
    /// than `limit`.
    async fn reserve(self, bytes: usize, limit: Duration) -> Result<Reservation, BuffersFull> {
        let permits = self.permits_for(bytes);
        let permit = timeout(limit, self.free.acquire_many_owned(permits)).await.map_err(|_| BuffersFull)?;
        Ok(Reservation { permit: Some(permit.expect("the semaphore is never closed")), _quota: None })
    }

    fn permits_for(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(PERMIT_BYTES)).unwrap_or(u32::MAX).min(self.permits)
    }

    fn reserved_bytes(&self) -> usize {
        (self.permits as usize - self.free.available_permits()).saturating_mul(PERMIT_BYTES)
    }
}

/// The memory pools for the request bodies and the responses of one handler. Clones refer to the same pools.
#[derive(Clone, Debug)]
pub(crate) struct MemoryBudget {
    bodies: Pool,
    commands: Pool,
    responses: Pool,
    /// The quota of the responses that each need more than a sixteenth of `responses`.
    #[cfg(feature = "v3")]
    bulk_quota: Pool,
    /// The quota of the large messages of streams.
    #[cfg(feature = "v3")]
    stream_quota: Pool,
    /// Maximum time for which a request waits for memory from one pool. A proxy treats a member as failed
    /// after 10 s without a response, so the waits for all three pools must add up to less than that.
    wait: Duration,
}

/// The memory that one request has reserved, returned by [`MemoryBudget::meter`]. Nothing is reserved until
/// the request body is read.
#[derive(Debug, Default)]
#[must_use = "pass it to `admit`"]
pub(crate) struct RequestMemory(Option<Arc<Mutex<RequestReservations>>>);

#[derive(Debug, Default)]
struct RequestReservations {
    body: Reservation,
    command: Reservation,
}

impl MemoryBudget {
    pub(crate) fn new(limits: &Limits) -> Self {
        let responses = Pool::new(limits, 3);
        Self {
            bodies: Pool::new(limits, 2),
            commands: Pool::new(limits, 2),
            #[cfg(feature = "v3")]
            bulk_quota: responses.quota(5),
            #[cfg(feature = "v3")]
            stream_quota: responses.quota(STREAM_EIGHTHS),
            responses,
            wait: limits.body_timeout / 10,
        }
    }

    /// Wraps a large request `body` so that reading it reserves memory. The first read reserves the size of
    /// the body. The last read reserves `expansion` times that size, for parsing and executing it. If either
    /// reservation fails, the read fails with [`BuffersFull`].
    pub(crate) fn meter(&self, body: &mut Body, expansion: usize) -> RequestMemory {
        if is_small(body) {
            return RequestMemory(None);
        }
        let reserved = Arc::<Mutex<RequestReservations>>::default();
        *body = Body::new(MeteredBody {
            body: std::mem::take(body),
            budget: self.clone(),
            expansion,
            received: 0,
            waiting: None,
            has_ended: false,
            reserved: Arc::clone(&reserved),
        });
        RequestMemory(Some(reserved))
    }

    /// Reserves memory for a large response until it has been sent. Such a response also keeps the
    /// reservation for the request body, because it refers to the values that the request wrote.
    ///
    /// Watches reserve nothing, because they are idle most of the time and [`Limits::waits`] bounds their
    /// number. The response to a write that may have been applied is never refused, even if the pool is
    /// exhausted.
    pub(crate) async fn admit(
        &self,
        method: &Method,
        request_memory: RequestMemory,
        mut response: ApiResponse,
    ) -> Result<ApiResponse, BuffersFull> {
        // The handler has returned, so release the command's reservation and keep only the body's.
        let request = request_memory.0.map(|reserved| std::mem::take(&mut *reserved.lock()).body);
        let length = response.body().size_hint().exact();
        if length.is_some_and(|length| length <= SMALL_RESPONSE_BYTES_MAX)
            || response.extensions().get::<WaitsForEvents>().is_some()
        {
            return Ok(response);
        }

        let bytes = length.map_or(STREAM_BYTES, |length| usize::try_from(length).unwrap_or(usize::MAX));
        let capped = self.cap_response(bytes);
        let is_read = method == Method::GET || method == Method::HEAD;
        let reserved_ahead = response
            .extensions()
            .get()
            .and_then(|ResponseReservation(reserved_ahead)| reserved_ahead.lock().take());
        let reservation = match reserved_ahead.map_or_else(|| self.responses.try_reserve(capped), Ok) {
            Ok(reservation) => reservation,
            // The write may have been applied, so the client must learn its result.
            Err(_) if !is_read && !response.status().is_client_error() => Reservation::default(),
            // A response of known length is already in memory, and would occupy that memory while it waits.
            Err(full) if length.is_some() => return Err(full),
            Err(_) => Box::pin(self.responses.clone().reserve(capped, self.wait)).await?,
        };

        let request = request.unwrap_or_default();
        let holds_scarce_body = request.permit.is_some() && self.bodies.is_under_pressure();
        if holds_scarce_body || (bytes > STREAM_BYTES && self.responses.is_under_pressure()) {
            response.extensions_mut().insert(Urgent);
        }
        let held = Arc::new([reservation, request]);
        Ok(response.map(|body| Body::new(ReservedBody { body, held })))
    }

    /// Reserves `bytes` for a response that has not been built yet, waiting if necessary, and stores the
    /// reservation in `reserved_ahead`. Does nothing for a small response.
    #[cfg(feature = "v3")]
    pub(crate) async fn reserve_ahead(
        &self,
        reserved_ahead: &ResponseReservation,
        bytes: usize,
    ) -> Result<(), BuffersFull> {
        if bytes as u64 <= SMALL_RESPONSE_BYTES_MAX {
            return Ok(());
        }

        // A bulk response first queues for its quota, where it does not block ordinary responses.
        let started = tokio::time::Instant::now();
        let mut quota = Reservation::default();
        if bytes > self.responses.capacity_bytes() / 16 {
            quota = self.bulk_quota.clone().reserve(bytes, self.wait).await?;
        }

        // The quota is part of the pool, so the two waits share one time limit.
        let time_left = self.wait.saturating_sub(started.elapsed());
        let bytes = bytes.min(self.bulk_quota.capacity_bytes());
        let reservation = self.responses.clone().reserve(bytes, time_left).await?;
        *reserved_ahead.0.lock() = Some(Reservation { _quota: quota.permit, ..reservation });
        Ok(())
    }

    /// Reserves `bytes` for a message of a stream, without waiting. Unlike other reservations, this one fails
    /// if it exceeds the whole quota, because the stream can send the message in chunks instead.
    #[cfg(feature = "v3")]
    pub(crate) fn reserve_for_stream(&self, bytes: usize) -> Result<Reservation, BuffersFull> {
        if bytes > self.stream_quota.capacity_bytes() {
            return Err(BuffersFull);
        }
        let quota = self.stream_quota.try_reserve(bytes)?;
        Ok(Reservation { _quota: quota.permit, ..self.responses.try_reserve(bytes)? })
    }

    /// Grows `reservation` to `bytes` from the pool for request bodies, without waiting. This is for input
    /// that is not read through [`Self::meter`].
    pub(crate) fn grow_body(&self, reservation: &mut Reservation, bytes: usize) -> Result<(), BuffersFull> {
        self.bodies.grow(reservation, bytes)
    }

    /// Reserves `bytes` from the pool for responses, without waiting. This is for output that does not pass
    /// through [`Self::admit`]. Small output gets an empty reservation.
    pub(crate) fn reserve_response(&self, bytes: usize) -> Result<Reservation, BuffersFull> {
        if bytes <= SMALL_BYTES_MAX {
            return Ok(Reservation::default());
        }
        self.responses.try_reserve(self.cap_response(bytes))
    }

    /// Limits the reservation for a response of `bytes` to the part of the pool that streams cannot hold.
    fn cap_response(&self, bytes: usize) -> usize {
        bytes.min(self.responses.capacity_bytes() / 8 * (8 - STREAM_EIGHTHS as usize))
    }

    /// Returns the bytes that are reserved for bodies and responses.
    pub(crate) fn reserved_bytes(&self) -> usize {
        [&self.bodies, &self.commands, &self.responses].into_iter().map(Pool::reserved_bytes).sum()
    }
}

/// Whether a request body is known to be so small that no memory has to be reserved for it.
pub(crate) fn is_small(body: &Body) -> bool {
    body.size_hint().upper().is_some_and(|length| length <= SMALL_BYTES_MAX as u64)
}

/// Future of [`Pool::reserve`].
type PendingReservation = Pin<Box<dyn Future<Output = Result<Reservation, BuffersFull>> + Send>>;

/// Request body that reserves its memory before it reads. Without a `Content-Length`, it reserves as it
/// reads.
struct MeteredBody {
    body: Body,
    budget: MemoryBudget,
    expansion: usize,
    received: usize,
    has_ended: bool,
    waiting: Option<PendingReservation>,
    reserved: Arc<Mutex<RequestReservations>>,
}

impl MeteredBody {
    /// Reserves memory for the bytes received so far, plus the remaining bytes that `Content-Length`
    /// announces. Once the body has ended, reserves the memory for parsing and executing it instead.
    fn poll_reserve(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BuffersFull>> {
        let announced = usize::try_from(self.body.size_hint().lower()).unwrap_or(usize::MAX);
        let length = self.received.saturating_add(announced);
        if length <= SMALL_BYTES_MAX {
            return Poll::Ready(Ok(()));
        }

        let mut reserved = self.reserved.lock();
        let (pool, reservation, bytes) = if self.has_ended {
            (&self.budget.commands, &mut reserved.command, length.saturating_mul(self.expansion))
        } else {
            (&self.budget.bodies, &mut reserved.body, length)
        };

        // A request that already holds part of this pool must not wait for more, because two such requests
        // could block each other.
        if reservation.permit.is_some() {
            return Poll::Ready(pool.grow(reservation, bytes));
        }
        let waiting =
            self.waiting.get_or_insert_with(|| Box::pin(pool.clone().reserve(bytes, self.budget.wait)));
        let granted = ready!(waiting.as_mut().poll(context));
        self.waiting = None;
        *reservation = granted?;
        Poll::Ready(Ok(()))
    }
}

impl HttpBody for MeteredBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if !self.has_ended {
            ready!(self.poll_reserve(context))?;
            if let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)?) {
                self.received += frame.data_ref().map_or(0, Bytes::len);
                return Poll::Ready(Some(Ok(frame)));
            }
            self.has_ended = true;
        }
        ready!(self.poll_reserve(context))?;
        Poll::Ready(None)
    }

    /// Stays false after the last frame, so that the reader polls once more. That poll reserves the memory
    /// for parsing the body.
    fn is_end_stream(&self) -> bool {
        self.has_ended
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A response body that keeps its memory reserved until all of its data has been sent.
struct ReservedBody {
    body: Body,
    held: Arc<[Reservation; 2]>,
}

/// Bytes that keep another value alive, such as a memory reservation, until they have been sent. Storing the
/// value in the response body is not enough, because hyper drops the body before it has sent the last frame.
pub(crate) struct GuardedBytes<T> {
    pub(crate) data: Bytes,
    pub(crate) _guard: T,
}

impl<T> AsRef<[u8]> for GuardedBytes<T> {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl HttpBody for ReservedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context).map_ok(|frame| {
            frame.map_data(|data| Bytes::from_owner(GuardedBytes { data, _guard: Arc::clone(&self.held) }))
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The model is a list of sizes. Growth succeeds exactly if the sum stays within the pool.
        #[test]
        fn reservations_never_exceed_the_pool(steps in prop::collection::vec((0..4_usize, 0..80_000_usize), 0..60)) {
            const POOL_BYTES: usize = 64 << 10;
            let pool = Pool::new(&Limits { buffer_bytes: POOL_BYTES, ..Limits::default() }, 8);
            let mut reservations = <[Reservation; 4]>::default();
            let mut model = [0; 4];
            for (slot, bytes) in steps {
                if bytes % 3 == 0 {
                    reservations[slot] = Reservation::default();
                    model[slot] = 0;
                } else {
                    let mut grown = model;
                    grown[slot] = bytes.next_multiple_of(PERMIT_BYTES).clamp(model[slot], POOL_BYTES);
                    let fits = grown.iter().sum::<usize>() <= POOL_BYTES;
                    prop_assert_eq!(pool.grow(&mut reservations[slot], bytes).is_ok(), fits);
                    model = if fits { grown } else { model };
                }
                prop_assert_eq!(pool.reserved_bytes(), model.iter().sum::<usize>());
            }
        }
    }

    #[test]
    fn a_request_is_refused_before_a_proxy_gives_up_on_its_member() {
        assert!(3 * MemoryBudget::new(&Limits::default()).wait < Duration::from_secs(10));
    }

    #[cfg(feature = "v3")]
    #[tokio::test]
    async fn bulk_responses_and_streams_leave_memory_for_ordinary_responses() {
        let budget = MemoryBudget::new(&Limits::default());
        let [unread, queued, ordinary] = <[ResponseReservation; 3]>::default();
        budget.reserve_ahead(&unread, usize::MAX).await.unwrap();
        let messages: Vec<_> = (0..100).filter_map(|_| budget.reserve_for_stream(1 << 20).ok()).collect();
        assert_eq!(messages.len(), 24);

        tokio::select! {
            biased;
            _ = budget.reserve_ahead(&queued, usize::MAX) => panic!("the ordinary response must come first"),
            result = budget.reserve_ahead(&ordinary, 6 << 20) => result.unwrap(),
        }
    }

    #[cfg(feature = "v3")]
    #[test]
    fn paused_streams_leave_memory_for_a_response_of_any_size() {
        let budget = MemoryBudget::new(&Limits::default());
        let _paused = budget.reserve_for_stream(budget.stream_quota.capacity_bytes()).unwrap();
        assert!(budget.reserve_response(usize::MAX).is_ok());
    }

    #[test]
    fn any_limit_admits_one_request_of_any_size() {
        for buffer_bytes in [0, 1, usize::MAX] {
            let pool = Pool::for_heads(&Limits { buffer_bytes, ..Limits::default() });
            assert!(pool.try_reserve(usize::MAX).is_ok(), "{buffer_bytes}");
        }
    }
}
