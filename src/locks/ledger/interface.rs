//! Inputs and outputs of the [`Ledger`](super::Ledger).

use std::sync::Arc;
use std::time::Duration;

use super::Time;
use crate::base::model::event::Change;
use crate::base::model::ids::{ClusterId, Index};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;
use crate::locks::Loss;
use crate::state::tree::Transaction;

/// Number of a lease. The driver counts them up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseId(pub u64);

/// Number of a call that waits for [`Output::Done`]. The driver counts them up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// Number of a write that waits for [`Input::Answer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId(pub(super) u64);

/// Use of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Keys of the caller. If another client takes one, the others stay.
    Keys,
    /// One contender for a lock. The directories that were created for it are deleted with it, if they are empty.
    Contender,
    /// One key that is written again if it is missing. It ends when another client writes the key.
    Registration,
}

/// Place of a new key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// This key.
    Key(Key),
    /// The next key in this directory. Its value must be unique there.
    InOrder(Key),
}

/// Clocks and content at the time of an input.
#[derive(Clone, Debug)]
pub struct Now {
    /// Reading of the clocks, from before the writes of this step are submitted.
    pub time: Time,
    /// Root of the local tree. It may be behind the store, but has all changes up to the last answer. That of a
    /// mirror lacks the renewals.
    pub root: Node,
    /// Index of `root`.
    pub index: Index,
    /// Cluster that `root` comes from. That of a mirror changes after a restore.
    pub cluster: ClusterId,
}

/// Result of a write: its changes, in the order of its operations.
pub type Answer = Result<Vec<Arc<Change>>, Error>;

/// Result of a call. A put has a change, a release has none.
pub type CallResult = Result<Option<Arc<Change>>, Error>;

/// Event that the driver reports.
#[derive(Debug)]
pub enum Input {
    /// Starts a lease without keys, with this TTL.
    Open(LeaseId, Kind, Duration),
    /// Writes a key with this value, after the earlier puts of the lease.
    Put(LeaseId, CallId, Target, Vec<u8>),
    /// The caller of a put has stopped waiting. A put that was not sent yet is dropped.
    Cancel(LeaseId, CallId),
    /// Compares the lease with the clocks and the tree, before its [`Status`] is read.
    Check(LeaseId),
    /// Ends the lease because its member has stopped.
    Stop(LeaseId),
    /// Ends the lease and deletes its keys. The call is done when the deletions are.
    Release(LeaseId, Option<CallId>),
    /// Releases the lease. The driver does not name it again.
    Forget(LeaseId),
    /// Releases all leases, also later ones, because the store is closing.
    Close,
    /// Result of a write. Each write needs one, in any order.
    Answer(WriteId, Answer),
    /// The time from [`Ledger::time_left`](super::Ledger::time_left) is over.
    Tick,
}

/// Request to the driver.
#[derive(Debug)]
pub enum Output {
    /// Submit this write, after those before it.
    Write(WriteId, Transaction),
    /// The call has this result.
    Done(CallId, CallResult),
    /// The lease has a loss or a new key: wake the tasks that wait for its loss.
    Changed(LeaseId),
}

/// State of a lease, as its holder sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// First loss. It never changes.
    pub loss: Option<Loss>,
    /// Duration for which the keys are certain to last. Zero if the lease has ended.
    pub remaining: Duration,
}

impl Target {
    /// Key that errors name.
    pub(in crate::locks) fn key(&self) -> &Key {
        let (Self::Key(key) | Self::InOrder(key)) = self;
        key
    }
}
