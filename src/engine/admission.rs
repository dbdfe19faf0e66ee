//! Admission control: limits the memory that pending writes can use, both while they are queued and once they
//! are in the tree. A write reserves its memory in advance, and is refused if too little is left.
//!
//! ```text
//!   submit ─► queue_bytes: `Busy` ─► guards ─► tree_bytes: `NoSpace` ─► log ─► tree ─► result
//!             └─ the command is reserved ──────└─ its growth is reserved ──────────────┘
//! ```
//! A reservation is released when its write completes. By then the size of the tree includes the write, so
//! there is no moment at which the memory goes uncounted.
//!
//! A write that does not make the tree larger is always admitted, and the claims of queues have a reserve beyond the limit.
//! So a full store can be drained.
//!
//! TTL renewals need no space in the tree, and have a separate queue limit, so that a flood of other writes
//! cannot make a lease expire. A full disk or log is handled by the replica, in
//! `src/state/replica/backpressure.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::lost_writes::LostWrites;
use super::pipeline::LinkEnd;
use super::{QUEUED_WRITE_BYTES, StoreConfig};
use crate::base::model::codec;
use crate::base::node::Node;
use crate::base::node::meaning::{CLAIMS_NAME, WORKERS_NAME};
use crate::base::options::{TREE_BYTES, hint};
use crate::error::Error;
use crate::state::replica::StateMachine;
use crate::state::tree::v3::Action;
use crate::state::tree::{
    Command, OperationRef, Purpose, Transaction, freed_bytes, growth, growth_bound, v3_growth,
    v3_growth_bound,
};

/// The write that fills the tree may exceed the limit by `tree_bytes / EXCESS_DIVISOR`. Without this
/// allowance, the store would refuse writes just below its limit, and never report that it is full.
const EXCESS_DIVISOR: usize = 8;

/// Bounds for the amount by which the last write may exceed the tree's size limit. The minimum fits a small
/// write, and the maximum fits a value of the default maximum size.
const EXCESS_BYTES_MIN: usize = 4 << 10;
const EXCESS_BYTES_MAX: usize = 1 << 20;

/// Each pending write reserves the space that it will take in the tree. While all reservations together fit
/// into `free space / BOUNDS_DIVISOR`, a write reserves a cheap upper bound instead of its exact size. The
/// bound can be computed without reading the tree, and overestimating does little harm while so much space is
/// free.
const BOUNDS_DIVISOR: usize = 16;

/// Pushes leave `tree_bytes / DRAIN_DIVISOR` free, because the result of a task can be larger than the task.
const DRAIN_DIVISOR: usize = 16;

/// The space that only claims may use, beyond the write that fills the tree. It is enough for about 1,500 workers.
const CLAIM_RESERVE_BYTES: usize = 1 << 20;

/// Even without space in the reserve, a queue may have this many workers, and twice as many claim records of 0.11.
/// Ordinary data can fill the reserve, for example after `tree_bytes` was lowered.
const WORKERS_MIN: usize = 8;

/// Enough for the key of a worker with its directory, and for the state in a ticket, at the default limit for keys.
const CLAIM_BYTES_MAX: usize = 16 << 10;

/// The deletions of a write count up to this size, so that admission never walks a huge directory.
const FREED_BYTES_MAX: usize = 64 << 20;

/// Queued TTL renewals may always use this many bytes, so that several leases can be renewed at once even if
/// `queue_bytes` is small.
const RENEWAL_QUEUE_BYTES_MIN: usize = 4 << 20;

/// Tracks the memory that pending writes have reserved, and refuses writes that would exceed the store's
/// limits.
pub(super) struct Admission {
    state: Arc<StateMachine>,
    tree_bytes_max: AtomicUsize,
    queue_bytes_max: usize,
    /// The bytes that pending submitted writes occupy in the queue, not counting TTL renewals.
    writes: ReservedBytes,
    renewals: ReservedBytes,
    /// The bytes that pending writes are expected to add to the tree.
    growth: ReservedBytes,
    /// The bytes that pending writes add in place of nodes that they delete. Several of them may count on the same nodes.
    credited: ReservedBytes,
    /// The bytes that previews (dry runs of writes) add to their temporary copies of the tree. They are
    /// counted separately, so that previews take no space away from real writes.
    previews: ReservedBytes,
}

/// Holds the queue memory and the tree space that are reserved for one write. Dropping it releases both.
#[derive(Default)]
pub(super) struct WriteReservations {
    _queued: Reservation,
    _growth: Reservation,
    /// Set for a write that the application has submitted.
    lost_writes: Option<Arc<LostWrites>>,
    /// Set for a write to a contended key.
    link: Option<LinkEnd>,
}

impl WriteReservations {
    pub(super) fn new(queued: Reservation, growth: Reservation, link: Option<LinkEnd>) -> Self {
        Self { _queued: queued, _growth: growth, lost_writes: None, link }
    }

    /// Makes [`WriteReservations::note_failure`] report to `lost_writes`.
    pub(super) fn reporting_to(self, lost_writes: &Arc<LostWrites>) -> Self {
        Self { lost_writes: Some(Arc::clone(lost_writes)), ..self }
    }

    pub(super) fn note_failure(&self, error: &Error) {
        if let Some(lost_writes) = &self.lost_writes {
            lost_writes.note(error);
        }
        if let Some(link) = &self.link {
            link.note_failure(error);
        }
    }
}

impl Admission {
    pub(super) fn new(state: &Arc<StateMachine>, config: &StoreConfig) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            tree_bytes_max: AtomicUsize::new(config.tree_bytes),
            queue_bytes_max: config.queue_bytes,
            writes: ReservedBytes::default(),
            renewals: ReservedBytes::default(),
            growth: ReservedBytes::default(),
            credited: ReservedBytes::default(),
            previews: ReservedBytes::default(),
        })
    }

    /// Returns the limit `tree_bytes`.
    pub(super) fn tree_bytes_max(&self) -> usize {
        self.tree_bytes_max.load(Ordering::Relaxed)
    }

    /// Returns the size that the tree can reach with the write that fills it.
    #[cfg(feature = "cli")]
    pub(super) fn tree_bytes_reachable(&self) -> usize {
        self.tree_bytes_max().saturating_add(self.excess_bytes())
    }

    #[cfg(feature = "cli")]
    pub(super) fn set_tree_bytes_max(&self, bytes: usize) {
        self.tree_bytes_max.store(bytes, Ordering::Relaxed);
    }

    /// Reserves queue memory for a command that is submitted asynchronously. Blocking writes need no
    /// reservation, because each thread can have only one of them pending.
    ///
    /// Fails with [`Error::Busy`] if the submitted writes exceed the option `queue_bytes` already.
    pub(super) fn reserve_queue(&self, command: &Command) -> Result<Reservation, Error> {
        let mut operations = command.operations().peekable();
        let is_renewal = operations.peek().is_some() && operations.all(OperationRef::is_renewal);
        let (counter, limit) = if is_renewal || matches!(command.v3_action(), Some(Action::Renew { .. })) {
            (&self.renewals, self.queue_bytes_max.max(RENEWAL_QUEUE_BYTES_MIN))
        } else {
            (&self.writes, self.queue_bytes_max)
        };

        let bytes = codec::encoded_len(command) + QUEUED_WRITE_BYTES;
        counter.reserve(bytes, |reserved| reserved <= limit).map_err(|_| Error::Busy)
    }

    /// Reserves the space in the tree that `command` needs.
    ///
    /// Fails with [`Error::NoSpace`] if the write makes the tree larger, and the tree is full, or this write and the other
    /// pending writes together would exceed the option `tree_bytes`.
    pub(super) fn reserve_growth(&self, command: &Command) -> Result<Reservation, Error> {
        let bound = command.v3_action().map_or_else(|| growth_bound(command.operations()), v3_growth_bound);
        if bound == 0 {
            return Ok(Reservation::default());
        }

        // `bound` is a cheap overestimate of what the write adds to the tree. While there is plenty of space,
        // reserve the bound, because computing the exact size requires reading the tree.
        let is_ample =
            |reserved: usize| reserved.saturating_add(bound) <= self.bytes_for_pushes() / BOUNDS_DIVISOR;
        if let Ok(reservation) = self.growth.reserve(bound, is_ample) {
            return Ok(reservation);
        }

        // Space is tight, so work out what the command really needs.
        let root = self.state.tree().root().clone();
        let purpose = command.purpose();
        let needed = match command.v3_action() {
            Some(action) => {
                self.needed_by_v3(&root, action).map(|bytes| NeededBytes { added: bytes, net: bytes })
            }
            None => self.needed_bytes(&root, purpose, command.operations()),
        };
        let reserve = |bytes: usize| {
            let fits = |reserved: usize| {
                reserved.saturating_add(bytes) <= self.room_for(purpose, command.operations())
            };
            self.growth.reserve(bytes, fits).map_err(|reserved| self.no_space(purpose, bytes, reserved))
        };

        // A write that fails if its keys have changed cannot count on nodes that an earlier write deletes.
        let is_conditional = command.checks().iter().any(|check| check.expect.is_recursive());
        let reserved = needed.and_then(|NeededBytes { added, net }| {
            if is_conditional || net == added {
                return reserve(net);
            }
            let fits = |credited: usize| credited == 0 || credited.saturating_add(added) <= EXCESS_BYTES_MAX;
            reserve(added).or_else(|_| self.credited.reserve(added, fits).map_err(|_| Error::Busy))
        });
        match reserved {
            Err(_) if purpose == Purpose::Claim && is_among_first_claims(&root, command) => {
                Ok(Reservation::default())
            }
            reserved => reserved,
        }
    }

    /// Reserves the memory for a preview (a dry run) of `transaction` on the tree `root`.
    ///
    /// Fails with [`Error::NoSpace`] if the tree has no space for the transaction. Fails with [`Error::Busy`]
    /// if the transaction is large, and other previews are currently using the space.
    pub(super) fn reserve_preview(
        &self,
        root: &Node,
        transaction: &Transaction,
    ) -> Result<Reservation, Error> {
        self.reserve_preview_bytes(self.needed_bytes(root, transaction.purpose, transaction.iter())?.net)
    }

    /// Reserves the memory for a dry run of `action`, a write of etcd's v3 API, on the tree `root`. Fails if
    /// the tree has no space for it, or if other dry runs are using that space.
    pub(super) fn reserve_v3_preview(&self, root: &Node, action: &Action) -> Result<Reservation, Error> {
        self.reserve_preview_bytes(self.needed_by_v3(root, action)?)
    }

    fn reserve_preview_bytes(&self, bytes: usize) -> Result<Reservation, Error> {
        let fits = |reserved: usize| {
            bytes <= self.excess_bytes() || reserved.saturating_add(bytes) <= self.bytes_with_excess(0)
        };
        self.previews.reserve(bytes, fits).map_err(|_| Error::Busy)
    }

    /// Measures `operations`. Fails if they would not fit, even without any other pending writes.
    fn needed_bytes<'a>(
        &self,
        root: &'a Node,
        purpose: Purpose,
        operations: impl Iterator<Item = OperationRef<'a>> + Clone,
    ) -> Result<NeededBytes, Error> {
        let room = self.room_for(purpose, operations.clone());
        let lasting = operations.clone().filter(|operation| !operation.is_renewal());
        let mut added = growth(root, lasting.clone(), room);
        let freed = if added > 0 { freed_bytes(root, lasting.clone(), FREED_BYTES_MAX) } else { 0 };
        let added_max = room.saturating_add(freed);
        if added > room && freed > 0 {
            added = growth(root, lasting, added_max);
        }
        if added > added_max {
            return Err(self.no_space(purpose, added - freed, 0));
        }

        // Renewing a key that the transaction has written already copies it, until the command has run.
        let peak_max = added_max.saturating_add(self.excess_bytes());
        if operations.clone().any(OperationRef::is_renewal)
            && let peak = growth(root, operations, peak_max)
            && peak > peak_max
        {
            return Err(self.no_space(purpose, peak, 0));
        }
        Ok(NeededBytes { added, net: added.saturating_sub(freed) })
    }

    /// Like [`Admission::needed_bytes`], for a write of etcd's v3 API.
    fn needed_by_v3(&self, root: &Node, action: &Action) -> Result<usize, Error> {
        let room = self.bytes_for_writes();
        let bytes = v3_growth(root, action, room);
        if bytes <= room { Ok(bytes) } else { Err(self.no_space(Purpose::Edit, bytes, 0)) }
    }

    /// Returns the size by which a write with this `purpose` may make the tree larger.
    fn room_for<'a>(
        &self,
        purpose: Purpose,
        mut operations: impl Iterator<Item = OperationRef<'a>>,
    ) -> usize {
        match purpose {
            Purpose::Push => self.bytes_for_pushes(),
            // The keys of workers, which have a TTL, leave half of the reserve to the writes that return their tasks.
            Purpose::Claim if operations.any(OperationRef::may_set_deadline) => {
                self.bytes_with_excess(CLAIM_RESERVE_BYTES / 2)
            }
            Purpose::Claim => self.bytes_with_excess(CLAIM_RESERVE_BYTES),
            Purpose::Unstated
            | Purpose::Edit
            | Purpose::Entries
            | Purpose::Registration
            | Purpose::Cleanup => self.bytes_for_writes(),
        }
    }

    fn bytes_for_pushes(&self) -> usize {
        let limit = self.tree_bytes_max();
        (limit - limit / DRAIN_DIVISOR).saturating_sub(self.state.tree_bytes())
    }

    fn bytes_for_writes(&self) -> usize {
        if self.is_full() { 0 } else { self.bytes_with_excess(0) }
    }

    fn is_full(&self) -> bool {
        self.state.tree_bytes() >= self.tree_bytes_max()
    }

    /// Returns the distance of the tree's size from its limit, plus the excess of the last write, plus `reserve`.
    fn bytes_with_excess(&self, reserve: usize) -> usize {
        self.tree_bytes_max()
            .saturating_add(self.excess_bytes() + reserve)
            .saturating_sub(self.state.tree_bytes())
    }

    /// Returns how far the write that fills the tree may exceed the limit `tree_bytes`.
    fn excess_bytes(&self) -> usize {
        (self.tree_bytes_max() / EXCESS_DIVISOR).clamp(EXCESS_BYTES_MIN, EXCESS_BYTES_MAX)
    }

    fn no_space(&self, purpose: Purpose, needed: usize, reserved: usize) -> Error {
        if purpose == Purpose::Push {
            return Error::NoSpace { what: format!("{}: finish tasks before you push more", self.usage()) };
        }
        if self.is_full() {
            return Error::NoSpace { what: self.usage() };
        }
        let others = if reserved > 0 { format!(", writes in progress {reserved}") } else { String::new() };
        Error::NoSpace {
            what: format!("the write needs at least {needed} bytes{others}, and {}", self.usage()),
        }
    }

    fn usage(&self) -> String {
        format!(
            "the tree takes {} of {} bytes{}",
            self.state.tree_bytes(),
            self.tree_bytes_max(),
            hint(&[TREE_BYTES])
        )
    }
}

/// What a write does to the size of the tree.
struct NeededBytes {
    added: usize,
    /// `added`, less the nodes that the write deletes.
    net: usize,
}

/// Whether `command` is a small write of claims that adds no worker to a queue with many: see [`WORKERS_MIN`]. The state in a
/// ticket needs no such limit, because it is small, and goes with its task.
fn is_among_first_claims(root: &Node, command: &Command) -> bool {
    let has_room = |operation: OperationRef<'_>| {
        let Some(queue) = root.queue_above(operation.key()) else { return false };
        let count = |part| queue.child(part).and_then(Node::entries).map_or(0, |children| children.len());
        match operation {
            OperationRef::CreateInOrder(_) => count(WORKERS_NAME) < WORKERS_MIN,
            OperationRef::Put(put) if root.queue_of_entry(&put.key, CLAIMS_NAME).is_some() => {
                count(CLAIMS_NAME) < 2 * WORKERS_MIN
            }
            OperationRef::Put(_) | OperationRef::Delete(_) => true,
        }
    };
    command.transaction().is_some_and(|transaction| transaction.changes_only_claims(root))
        && command.operations().all(has_room)
        && growth(root, command.operations(), CLAIM_BYTES_MAX) <= CLAIM_BYTES_MAX
}

/// The total number of bytes that are currently reserved for one purpose.
#[derive(Default)]
struct ReservedBytes(Arc<AtomicUsize>);

/// A number of bytes that is reserved in a [`ReservedBytes`]. Dropping the reservation releases them.
#[derive(Default)]
#[must_use = "dropping it ends the reservation"]
pub(super) struct Reservation(Option<(Arc<AtomicUsize>, usize)>);

impl ReservedBytes {
    /// Reserves `bytes` if `fits` returns true for the number of bytes that are already reserved. Otherwise
    /// returns that number as the error.
    ///
    /// A write releases its reservation only after it has been added to the tree. The memory ordering
    /// guarantees that `fits` sees either the reservation or the larger tree, so the bytes never go
    /// uncounted.
    fn reserve(&self, bytes: usize, fits: impl Fn(usize) -> bool) -> Result<Reservation, usize> {
        if bytes == 0 {
            return Ok(Reservation::default());
        }
        let add = |reserved: usize| {
            let total = reserved.checked_add(bytes)?;
            if fits(reserved) { Some(total) } else { None }
        };
        self.0.try_update(Ordering::AcqRel, Ordering::Acquire, add)?;
        Ok(Reservation(Some((Arc::clone(&self.0), bytes))))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some((counter, bytes)) = &self.0 {
            counter.fetch_sub(*bytes, Ordering::Release);
        }
    }
}
