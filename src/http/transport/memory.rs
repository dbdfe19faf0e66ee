//! Memory of all requests and responses together, within [`Limits::buffer_bytes`].
//!
//! ```text
//!   pool        share   reserved                          released                     if the pool is empty
//!   heads       1/8     while a large head is read        with the connection          status 503
//!   bodies      2/8     before a large body is read       with the response            waits, then status 503
//!   commands    2/8     before that body is parsed        when the handler returns     waits, then status 503
//!   responses   3/8     before a large response is sent   with its last byte           waits, then status 503
//! ```
//! - Small requests and responses reserve nothing: they take no lock, and are served while the pools are empty.
//!   [`Limits::connections`] bounds their memory.
//! - The pools are separate, so slow senders cannot block readers. No client can hold the pool of commands.
//! - A request waits only for a pool below those of which it holds a part, so there is no deadlock.
//! - A reservation takes at most its whole pool. So each allowed request can be served, alone if it has to be.
//! - Beyond half of a pool, a client cannot keep a large part by idling or by reading slowly: a connection with a
//!   large head closes after its response, and a response is [`Urgent`].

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
use super::waiting::Waits;

/// Maximum size of a head or a body that needs no reservation. Connections have buffers of this size anyway.
pub(crate) const SMALL_BYTES_MAX: usize = 16 << 10;

/// Maximum size of a complete response that needs no reservation. `/metrics` is smaller, so it always works.
const SMALL_RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// Memory of a response that is encoded in pieces: two pieces, with the spare capacity of their buffers.
const STREAM_BYTES: usize = 128 << 10;

/// Memory per byte of a head or a form: the decoded value, its copy, the command, and its entry in the log.
pub(crate) const FORM_EXPANSION: usize = 4;

/// Memory per byte of JSON. In the worst case, each 14 bytes become an operation, a node and a change.
pub(crate) const JSON_EXPANSION: usize = 32;

/// Bytes per permit. A semaphore hands out at most `u32::MAX` permits at a time.
const PERMIT_BYTES: usize = 1 << 10;

/// Error for a request whose pool is empty.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BuffersFull;

impl fmt::Display for BuffersFull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("other large requests use all buffers: try again later, or raise setting `buffer_bytes`")
    }
}

impl std::error::Error for BuffersFull {}

/// Response extension for a response that keeps much of a tight pool. Its client has one [`Limits::write_timeout`] for
/// all of it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Urgent;

/// Memory of a response that is reserved before the response is built. As an extension of the response, it is the
/// reservation that [`MemoryBudget::admit`] would take.
#[derive(Clone, Debug, Default)]
pub(crate) struct Prepaid(Arc<Mutex<Option<Reservation>>>);

/// A share of [`Limits::buffer_bytes`]. Clones are handles of the same pool.
#[derive(Clone, Debug)]
pub(crate) struct Pool {
    free: Arc<Semaphore>,
    permits: u32,
}

/// Memory of a pool, until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Reservation(Option<OwnedSemaphorePermit>);

impl Pool {
    fn new(limits: &Limits, eighths: usize) -> Self {
        let permits = (limits.buffer_bytes / 8 * eighths / PERMIT_BYTES).clamp(1, Semaphore::MAX_PERMITS);
        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
        Self { free: Arc::new(Semaphore::new(permits as usize)), permits }
    }

    /// Creates the pool for the heads of all connections of a server.
    pub(crate) fn for_heads(limits: &Limits) -> Self {
        Self::new(limits, 1)
    }

    /// Enlarges `reservation` to `bytes`, without waiting.
    pub(crate) fn grow(&self, reservation: &mut Reservation, bytes: usize) -> Result<(), BuffersFull> {
        let held = reservation.0.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let missing = self.permits_for(bytes).saturating_sub(u32::try_from(held).unwrap_or(u32::MAX));
        let more = Arc::clone(&self.free).try_acquire_many_owned(missing).map_err(|_| BuffersFull)?;
        match &mut reservation.0 {
            Some(held) => held.merge(more),
            None => reservation.0 = Some(more),
        }
        Ok(())
    }

    /// Whether more than half of the pool is reserved.
    pub(crate) fn is_tight(&self) -> bool {
        self.free.available_permits() < (self.permits as usize).div_ceil(2)
    }

    fn try_reserve(&self, bytes: usize) -> Result<Reservation, BuffersFull> {
        let mut reservation = Reservation::default();
        self.grow(&mut reservation, bytes).map(|()| reservation)
    }

    /// Reserves `bytes` after the requests that wait already, within the time `limit`.
    async fn reserve(self, bytes: usize, limit: Duration) -> Result<Reservation, BuffersFull> {
        let permits = self.permits_for(bytes);
        let permit = timeout(limit, self.free.acquire_many_owned(permits)).await.map_err(|_| BuffersFull)?;
        Ok(Reservation(Some(permit.expect("the semaphore is never closed"))))
    }

    fn permits_for(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(PERMIT_BYTES)).unwrap_or(u32::MAX).min(self.permits)
    }

    fn reserved_bytes(&self) -> usize {
        (self.permits as usize - self.free.available_permits()).saturating_mul(PERMIT_BYTES)
    }
}

/// Pools for the bodies and the responses of one handler. Clones are handles of the same pools.
#[derive(Clone, Debug)]
pub(crate) struct MemoryBudget {
    bodies: Pool,
    commands: Pool,
    responses: Pool,
    /// Maximum time for which a request waits for a pool. A proxy takes a member that is silent for 10 s for
    /// failed, so the waits for all three pools together have to be shorter.
    wait: Duration,
}

/// Reservations of a request, from [`MemoryBudget::meter`]. They are empty until the body is read.
#[derive(Debug, Default)]
#[must_use = "pass it to `admit`"]
pub(crate) struct Account(Option<Arc<Mutex<Reserved>>>);

#[derive(Debug, Default)]
struct Reserved {
    body: Reservation,
    command: Reservation,
}

impl MemoryBudget {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            bodies: Pool::new(limits, 2),
            commands: Pool::new(limits, 2),
            responses: Pool::new(limits, 3),
            wait: limits.body_timeout / 10,
        }
    }

    /// Lets a large `body` reserve its size when it is first read, and `expansion` times that at its end. If either
    /// fails, its error is [`BuffersFull`].
    pub(crate) fn meter(&self, body: &mut Body, expansion: usize) -> Account {
        if is_small(body) {
            return Account(None);
        }
        let reserved = Arc::<Mutex<Reserved>>::default();
        *body = Body::new(MeteredBody {
            body: std::mem::take(body),
            budget: self.clone(),
            expansion,
            received: 0,
            waiting: None,
            has_ended: false,
            reserved: Arc::clone(&reserved),
        });
        Account(Some(reserved))
    }

    /// Reserves the memory of a large response. Such a response also keeps that of the request's body, because it
    /// holds the values that the request has written.
    ///
    /// Watches reserve nothing: they are idle most of the time, and [`Limits::waits`] bounds them. An empty pool
    /// never refuses the response to a write that may have been applied.
    pub(crate) async fn admit(
        &self,
        method: &Method,
        account: Account,
        mut response: ApiResponse,
    ) -> Result<ApiResponse, BuffersFull> {
        let request = account.0.map(|reserved| std::mem::take(&mut *reserved.lock()).body);
        let length = response.body().size_hint().exact();
        if length.is_some_and(|length| length <= SMALL_RESPONSE_BYTES_MAX)
            || response.extensions().get::<Waits>().is_some()
        {
            return Ok(response);
        }
        let bytes = length.map_or(STREAM_BYTES, |length| usize::try_from(length).unwrap_or(usize::MAX));
        let is_read = method == Method::GET || method == Method::HEAD;
        let prepaid = response.extensions().get().and_then(|Prepaid(prepaid)| prepaid.lock().take());
        let reservation = match prepaid.map_or_else(|| self.responses.try_reserve(bytes), Ok) {
            Ok(reservation) => reservation,
            Err(_) if !is_read && !response.status().is_client_error() => Reservation::default(),
            // A complete response has its memory already, and would keep it while it waits.
            Err(full) if length.is_some() => return Err(full),
            Err(_) => Box::pin(self.responses.clone().reserve(bytes, self.wait)).await?,
        };
        let request = request.unwrap_or_default();
        if request.0.is_some() && self.bodies.is_tight() || bytes > STREAM_BYTES && self.responses.is_tight()
        {
            response.extensions_mut().insert(Urgent);
        }
        let held = Arc::new([reservation, request]);
        Ok(response.map(|body| Body::new(ReservedBody { body, held })))
    }

    /// Reserves `bytes` for a response that is not built yet, and may wait for that. A small response needs nothing.
    #[cfg(feature = "v3")]
    pub(crate) async fn prepay(&self, prepaid: &Prepaid, bytes: usize) -> Result<(), BuffersFull> {
        if bytes as u64 > SMALL_RESPONSE_BYTES_MAX {
            let reservation = self.responses.clone().reserve(bytes, self.wait).await?;
            *prepaid.0.lock() = Some(reservation);
        }
        Ok(())
    }

    /// Enlarges the reservation of input that is not a request's body to `bytes`, without waiting.
    pub(crate) fn grow_body(&self, reservation: &mut Reservation, bytes: usize) -> Result<(), BuffersFull> {
        self.bodies.grow(reservation, bytes)
    }

    /// Reserves the memory of output that is not a response's body, without waiting. Small output needs none.
    pub(crate) fn reserve_response(&self, bytes: usize) -> Result<Reservation, BuffersFull> {
        if bytes <= SMALL_BYTES_MAX { Ok(Reservation::default()) } else { self.responses.try_reserve(bytes) }
    }

    /// Returns the bytes that are reserved for bodies and responses.
    pub(crate) fn reserved_bytes(&self) -> usize {
        [&self.bodies, &self.commands, &self.responses].into_iter().map(Pool::reserved_bytes).sum()
    }
}

/// Whether a request body is known to need no reservation.
pub(crate) fn is_small(body: &Body) -> bool {
    body.size_hint().upper().is_some_and(|length| length <= SMALL_BYTES_MAX as u64)
}

/// Future of [`Pool::reserve`].
type Waiting = Pin<Box<dyn Future<Output = Result<Reservation, BuffersFull>> + Send>>;

/// Request body that reserves its memory before it reads. Without a `Content-Length`, it reserves as it reads.
struct MeteredBody {
    body: Body,
    budget: MemoryBudget,
    expansion: usize,
    received: usize,
    has_ended: bool,
    waiting: Option<Waiting>,
    reserved: Arc<Mutex<Reserved>>,
}

impl MeteredBody {
    /// Reserves the memory for the body so far and its announced rest. After its end, reserves that for the command.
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
        if reservation.0.is_some() {
            return Poll::Ready(pool.grow(reservation, bytes));
        }
        let waiting =
            self.waiting.get_or_insert_with(|| Box::pin(pool.clone().reserve(bytes, self.budget.wait)));
        let granted = ready!(waiting.as_mut().poll(context));
        self.waiting = None;
        Poll::Ready(granted.map(|granted| *reservation = granted))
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

    /// Stays false after the last frame, so that the reader polls for the end.
    fn is_end_stream(&self) -> bool {
        self.has_ended
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Response body with its reservations.
struct ReservedBody {
    body: Body,
    held: Arc<[Reservation; 2]>,
}

/// Data that holds a value, such as its reservation, until it is sent. A body cannot do that: hyper drops it before it
/// has sent the last frame.
pub(crate) struct Holding<T> {
    pub(crate) data: Bytes,
    pub(crate) _held: T,
}

impl<T> AsRef<[u8]> for Holding<T> {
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
            frame.map_data(|data| Bytes::from_owner(Holding { data, _held: Arc::clone(&self.held) }))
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
            let (mut reservations, mut model) = (<[Reservation; 4]>::default(), [0; 4]);
            for (slot, bytes) in steps {
                if bytes % 3 == 0 {
                    (reservations[slot], model[slot]) = Default::default();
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

    #[test]
    fn any_limit_admits_one_request_of_any_size() {
        for buffer_bytes in [0, 1, usize::MAX] {
            let pool = Pool::for_heads(&Limits { buffer_bytes, ..Limits::default() });
            assert!(pool.try_reserve(usize::MAX).is_ok(), "{buffer_bytes}");
        }
    }
}
