//! Admission control: the memory that writes in progress may take, in the queues and in the tree.
//!
//! ```text
//!   submit ─► queue_bytes: `Busy` ─► guards ─► tree_bytes: `NoSpace` ─► log ─► tree ─► result
//!             └─ the command is reserved ──────└─ its growth is reserved ──────────────┘
//! ```
//! A reservation ends with the result of its write. By then the size of the tree includes the write, so no growth
//! is missed in between.
//!
//! Renewals of TTLs need no space in the tree, and have a queue limit of their own: other writes cannot end a lease.
//! The replica decides about a full disk or log (`replica/admission.rs`).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::{QUEUED_WRITE_BYTES, StoreConfig};
use crate::base::model::codec;
use crate::base::node::Node;
use crate::error::Error;
use crate::state::replica::StateMachine;
use crate::state::tree::v3::Action;
use crate::state::tree::{
    Command, OperationRef, Transaction, growth, growth_bound, v3_growth, v3_growth_bound,
};

/// The last write may take the tree beyond its limit by one part in this number. So a store that fills up with
/// ordinary writes reaches the limit, and reports that it is full.
const EXCESS_DIVISOR: usize = 8;

/// Range of that excess: from a small write to a value of the default maximum size.
const EXCESS_BYTES_MIN: usize = 4 << 10;
const EXCESS_BYTES_MAX: usize = 1 << 20;

/// Upper bounds stand in for the growth of writes while all reservations take less than one part in this number of
/// the free space. They need no look at the tree, and they waste little of that space.
const BOUNDS_DIVISOR: usize = 16;

/// Minimum size of the renewals that may wait. With a small `queue_bytes`, leases still need several at once.
const RENEWAL_QUEUE_BYTES_MIN: usize = 4 << 20;

/// Limits of a store, and the reservations of its writes in progress.
pub(super) struct Admission {
    state: Arc<StateMachine>,
    tree_bytes_max: usize,
    queue_bytes_max: usize,
    /// Submitted writes without a result, other than renewals.
    writes: Counter,
    renewals: Counter,
    /// Growth of the tree by writes without a result.
    growth: Counter,
    /// Growth of the views on which previews run. It takes no space from writes.
    previews: Counter,
}

/// Reservations of a submitted write.
#[derive(Default)]
pub(super) struct Ticket {
    _queued: Reservation,
    _growth: Reservation,
}

impl Ticket {
    pub(super) fn new(queued: Reservation, growth: Reservation) -> Self {
        Self { _queued: queued, _growth: growth }
    }
}

impl Admission {
    pub(super) fn new(state: &Arc<StateMachine>, config: &StoreConfig) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            tree_bytes_max: config.tree_bytes,
            queue_bytes_max: config.queue_bytes,
            writes: Counter::default(),
            renewals: Counter::default(),
            growth: Counter::default(),
            previews: Counter::default(),
        })
    }

    /// Reserves the memory of a submitted command. A command that blocks its caller needs no reservation: the
    /// number of threads limits those.
    ///
    /// Fails with [`Error::Busy`] if the submitted writes exceed the setting `queue_bytes` already.
    pub(super) fn reserve_queue(&self, command: &Command) -> Result<Reservation, Error> {
        let mut operations = command.operations().peekable();
        let is_renewal = operations.peek().is_some() && operations.all(OperationRef::is_renewal);
        let (counter, limit) = match is_renewal || matches!(command.v3_action(), Some(Action::Renew { .. })) {
            true => (&self.renewals, self.queue_bytes_max.max(RENEWAL_QUEUE_BYTES_MIN)),
            false => (&self.writes, self.queue_bytes_max),
        };
        let bytes = codec::encoded_len(command) + QUEUED_WRITE_BYTES;
        counter.reserve(bytes, |reserved| reserved <= limit).map_err(|_| Error::Busy)
    }

    /// Reserves the space in the tree that `command` needs.
    ///
    /// Fails with [`Error::NoSpace`] if the tree is full, or would exceed the setting `tree_bytes` with the writes in progress.
    pub(super) fn reserve_growth(&self, command: &Command) -> Result<Reservation, Error> {
        let bound = command.v3_action().map_or_else(|| growth_bound(command.operations()), v3_growth_bound);
        if bound == 0 {
            return Ok(Reservation::default());
        }
        let is_ample = |reserved: usize| {
            let free = self.tree_bytes_max.saturating_sub(self.state.tree_bytes());
            reserved.saturating_add(bound) <= free / BOUNDS_DIVISOR
        };
        if let Ok(reservation) = self.growth.reserve(bound, is_ample) {
            return Ok(reservation);
        }
        let root = self.state.tree().root().clone();
        let bytes = match command.v3_action() {
            Some(action) => self.needed_by_v3(&root, action)?,
            None => self.needed_bytes(&root, command.operations())?,
        };
        let fits = |reserved: usize| reserved.saturating_add(bytes) <= self.available_bytes();
        self.growth.reserve(bytes, fits).map_err(|reserved| self.no_space(bytes, reserved))
    }

    /// Reserves the memory for a preview of `transaction` on the view of `root`.
    ///
    /// Fails with [`Error::NoSpace`] if the tree has no space for the transaction, and with [`Error::Busy`] if it is
    /// large and other previews take that space.
    pub(super) fn reserve_preview(
        &self,
        root: &Node,
        transaction: &Transaction,
    ) -> Result<Reservation, Error> {
        self.reserve_view(self.needed_bytes(root, transaction.iter())?)
    }

    /// Does the same as [`Admission::reserve_preview`], for a write of etcd's v3 API.
    pub(super) fn reserve_v3_preview(&self, root: &Node, action: &Action) -> Result<Reservation, Error> {
        self.reserve_view(self.needed_by_v3(root, action)?)
    }

    fn reserve_view(&self, bytes: usize) -> Result<Reservation, Error> {
        let fits = |reserved: usize| {
            bytes <= self.excess_bytes() || reserved.saturating_add(bytes) <= self.available_bytes()
        };
        self.previews.reserve(bytes, fits).map_err(|_| Error::Busy)
    }

    /// Returns the growth by `operations`, if the tree has space for them alone.
    fn needed_bytes<'a>(
        &self,
        root: &'a Node,
        operations: impl Iterator<Item = OperationRef<'a>> + Clone,
    ) -> Result<usize, Error> {
        let keeps_size = operations.clone().all(|operation| operation.is_delete() || operation.is_renewal());
        self.fitting(keeps_size, |limit| growth(root, operations, limit))
    }

    /// Returns the growth by `action`, if the tree has space for it alone.
    fn needed_by_v3(&self, root: &Node, action: &Action) -> Result<usize, Error> {
        self.fitting(action.is_freeing(), |limit| v3_growth(root, action, limit))
    }

    /// Returns the result of `growth`, if it fits. That function need not count beyond its argument.
    fn fitting(&self, keeps_size: bool, growth: impl FnOnce(usize) -> usize) -> Result<usize, Error> {
        let (used, limit, available) = (self.state.tree_bytes(), self.tree_bytes_max, self.available_bytes());
        if used >= limit && !keeps_size {
            return Err(Error::NoSpace { what: self.usage() });
        }
        match growth(available.max(self.excess_bytes())) {
            // A node that is renewed twice is copied twice, but only until the command has run.
            bytes if keeps_size && bytes <= self.excess_bytes() => Ok(0),
            bytes if bytes <= available => Ok(bytes),
            bytes => Err(self.no_space(bytes, 0)),
        }
    }

    /// Size by which the tree can still grow.
    fn available_bytes(&self) -> usize {
        self.tree_bytes_max.saturating_add(self.excess_bytes()).saturating_sub(self.state.tree_bytes())
    }

    fn excess_bytes(&self) -> usize {
        (self.tree_bytes_max / EXCESS_DIVISOR).clamp(EXCESS_BYTES_MIN, EXCESS_BYTES_MAX)
    }

    fn no_space(&self, needed: usize, reserved: usize) -> Error {
        let others = if reserved > 0 { format!(", writes in progress {reserved}") } else { String::new() };
        Error::NoSpace {
            what: format!("the write needs at least {needed} bytes{others}, and {}", self.usage()),
        }
    }

    fn usage(&self) -> String {
        format!(
            "the tree takes {} bytes (setting `tree_bytes`: {})",
            self.state.tree_bytes(),
            self.tree_bytes_max
        )
    }
}

/// Sum of the reservations of one kind.
#[derive(Default)]
struct Counter(Arc<AtomicUsize>);

/// Bytes that count until this is dropped.
#[derive(Default)]
#[must_use = "dropping it ends the reservation"]
pub(super) struct Reservation(Option<(Arc<AtomicUsize>, usize)>);

impl Counter {
    /// Reserves `bytes` if `fits` holds for the sum of the other reservations. The error is that sum.
    ///
    /// `fits` sees all that the writes of ended reservations have done to the tree.
    fn reserve(&self, bytes: usize, fits: impl Fn(usize) -> bool) -> Result<Reservation, usize> {
        if bytes == 0 {
            return Ok(Reservation::default());
        }
        let add = |reserved: usize| reserved.checked_add(bytes).filter(|_| fits(reserved));
        self.0.fetch_update(Ordering::AcqRel, Ordering::Acquire, add)?;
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
