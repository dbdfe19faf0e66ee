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

/// Identifies a lease. The ledger's caller assigns these ids in increasing order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u64);

/// Identifies a put or release whose result will be reported by [`Output::Done`]. The ledger's caller assigns
/// these ids in increasing order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u64);

/// Identifies a write that was sent to the store, so that [`Input::Response`] can refer to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId(pub(super) u64);

/// What a lease is used for. This determines what happens when one of its keys disappears.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseKind {
    /// Any number of keys chosen by the user. If another client deletes or overwrites one of them, the lease
    /// keeps renewing the rest.
    Keys,
    /// The single key of a process that holds or waits for a lock. On release, the directories that were
    /// created for the lock are deleted too, if they are empty.
    Contender,
    /// The single key of a claim in a queue. It may use the space that a full store reserves for claims. Its directory stays,
    /// because deleting that would cost each task another write.
    Worker,
    /// A single key that is written again if it expires or is deleted. If another client overwrites the key,
    /// the lease waits until that client's key is gone.
    Registration,
}

/// Where a put writes its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// Write to exactly this key.
    Key(Key),
    /// Create a sequentially named key in this directory. The value must be unique within the directory,
    /// because the key is found by its value if the store's response is lost.
    InOrder(Key),
}

/// The current time and the store's current content, passed to the ledger with each input.
#[derive(Clone, Debug)]
pub struct Now {
    /// The current time. It must be read before the writes of this step are submitted.
    pub time: Time,
    /// The root of this process's copy of the keys. It may be stale, but includes all changes up to the last
    /// write that got a response. On a mirror, it does not reflect TTL renewals.
    pub root: Node,
    /// The index of the latest change that `root` includes.
    pub index: Index,
    /// The id of the cluster that `root` comes from. A mirror sees it change when the cluster is restored.
    pub cluster: ClusterId,
    /// True if the store is a mirror, which resumes after [`Error::Stopped`] when its servers get their data back.
    pub is_mirror: bool,
}

/// The store's result for a write. On success, it lists one change per operation, in the same order.
pub type WriteResult = Result<Vec<Arc<Change>>, Error>;

/// The result of a put or a release. A successful put returns its change, and a release returns `None`.
pub type CallResult = Result<Option<Arc<Change>>, Error>;

/// A request or event that is fed into the ledger.
#[derive(Debug)]
pub enum Input {
    /// Starts a lease without keys, with this TTL.
    Open(LeaseId, LeaseKind, Duration),
    /// Writes a key with this value, once the earlier puts of the lease are done.
    Put(LeaseId, CallId, Target, Vec<u8>),
    /// The only put of a worker. It has the conditions of the transaction, whose operations follow the put's own.
    Join(LeaseId, CallId, Target, Vec<u8>, Transaction),
    /// Writes the key of a registration that was just opened, and retries until the store accepts it.
    Announce(LeaseId, Key, Vec<u8>),
    /// The caller of a put has stopped waiting. A put that was not sent yet is dropped.
    Cancel(LeaseId, CallId),
    /// Checks whether the lease has expired or lost a key. Send this before reading its [`LeaseStatus`].
    Check(LeaseId),
    /// Work begins under this lock, and will release the lock when it returns. Until then, [`Input::Close`]
    /// only reports the lock as lost.
    Work(LeaseId),
    /// Ends the lease because the local store has stopped.
    Stop(LeaseId),
    /// Ends the lease and deletes its keys. If a call is given, it completes when all deletions have a
    /// response.
    Release(LeaseId, Option<CallId>),
    /// Releases the lease, and lets the ledger discard its state afterwards. The id must not be used again.
    Forget(LeaseId),
    /// Releases all leases without running work, because the store is closing. Leases that are opened
    /// afterwards end immediately.
    Close,
    /// Reports the store's result for a write. Each write must get exactly one response, in any order.
    Response(WriteId, WriteResult),
    /// The delay returned by [`Ledger::time_left`](super::Ledger::time_left) has elapsed.
    Tick,
}

/// An action that the ledger's caller must carry out.
#[derive(Debug)]
pub enum Output {
    /// Submit this transaction to the store. Writes must be submitted in the order in which they are output.
    Write(WriteId, Transaction),
    /// A put or release has finished. Pass this result to the caller that waits for it.
    Done(CallId, CallResult),
    /// The lease was lost, or has lost or gained a key. Wake the tasks that wait for its loss, so that they
    /// can report the loss or start watching the new key.
    Changed(LeaseId),
    /// Tell the operator that a registration cannot get its key, or that it has the key again.
    Notice(String),
    /// A registration has a problem that may need an operator. `None` means that the problem has ended.
    Warning(LeaseId, Option<String>),
}

/// State of a lease, as its holder sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseStatus {
    /// Why the lease or one of its keys was first lost, or `None` if nothing was lost. Once set, it never
    /// changes, except that a registration reports [`Loss::Deleted`] only while another client has its key.
    pub loss: Option<Loss>,
    /// Duration for which the keys are certain to last. Zero if the lease has ended.
    pub remaining: Duration,
}

impl Target {
    /// Returns the key to write or, for a sequentially named key, its directory. Errors refer to this key.
    pub(in crate::locks) fn key(&self) -> &Key {
        let (Self::Key(key) | Self::InOrder(key)) = self;
        key
    }
}
