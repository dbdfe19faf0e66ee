//! Commands of the tree. The Raft log replicates them.
//!
//! A command contains no point in time: the log entry supplies it. So a TTL is a duration here, and becomes a
//! deadline when the command is applied.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::v3;
use crate::base::model::edit::Signature;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;

/// Maximum index that [`AdvanceIndex`] sets: the largest one that every JSON parser reads exactly.
pub const ADVANCED_INDEX_MAX: Index = Index::new(1 << 53);

/// First version of the protocol between members with [`Command::Signed`].
pub const VERSION_WITH_SIGNATURES: u16 = 4;

/// First version of the protocol between members with [`Command::V3`].
pub const VERSION_WITH_V3: u16 = 5;

/// First version of the protocol between members with [`Command::BeginLineage`], in which members compare their data.
pub const VERSION_WITH_LINEAGE: u16 = 6;

/// Change of the tree that is applied completely or not at all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Writes a node.
    Put(Put),
    /// Deletes a node and everything below it.
    Delete(Delete),
    /// Creates a node whose name sorts after all nodes that were created in this way before.
    CreateInOrder(CreateInOrder),
    /// Runs several operations atomically, under conditions.
    Transaction(Transaction),
    /// Does nothing itself. As before every command, all nodes expire whose deadline is reached.
    Expire,
    /// Runs a transaction, then raises the index. Members with version 1 of the protocol do not know this
    /// command.
    AdvanceIndex(AdvanceIndex),
    /// Runs a transaction that has an author or a note.
    Signed(Box<Signed>),
    /// Runs a request of etcd's v3 API, or enables that API.
    V3(Box<v3::Command>),
    /// Runs [`Command::begin`], and gives the new store this lineage. It does nothing in a store that has had a change,
    /// so the lineage of existing data never changes.
    BeginLineage(Lineage),
}

/// Writes the node at `key`. When it creates the node, it also creates missing directories above it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// Key of the node.
    pub key: Key,
    /// Condition on the current node.
    pub mode: PutMode,
    /// New value of a file. Ignored for a directory.
    pub value: Value,
    /// Time to live in milliseconds; `None` for no limit.
    pub ttl_ms: Option<u64>,
    /// Whether to create a directory.
    pub dir: bool,
    /// Whether to keep the value and change only the TTL. Watchers get no event.
    pub refresh: bool,
}

/// Condition of a [`Put`] on the current node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PutMode {
    /// The node must not be a directory; it may be missing.
    Set,
    /// The node must be missing.
    Create,
    /// The node must exist.
    Update,
    /// The node must be a file that meets this condition.
    Swap(Condition),
}

/// Deletes the node at `key`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delete {
    /// Key of the node.
    pub key: Key,
    /// Whether to delete an empty directory.
    pub dir: bool,
    /// Whether to delete a directory with its content.
    pub recursive: bool,
    /// Condition on a file. If it is set, `dir` and `recursive` are ignored.
    pub condition: Option<Condition>,
}

/// Creates a node in `directory`. Its name is the index of the change, padded to 20 digits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateInOrder {
    /// Key of the directory. It is created if it is missing.
    pub directory: Key,
    /// Value of a file. Ignored for a directory.
    pub value: Value,
    /// Time to live in milliseconds; `None` for no limit.
    pub ttl_ms: Option<u64>,
    /// Whether to create a directory.
    pub dir: bool,
}

/// Condition on a file. A field that is `None` matches any file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// Required value, compared byte by byte.
    pub value: Option<Value>,
    /// Required `modified` index.
    pub index: Option<Index>,
}

/// Operations that are applied together, at consecutive indexes, or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// Conditions on the tree before the first operation.
    pub checks: Vec<Check>,
    /// Operations in the order in which they run. Each sees the effect of the previous ones.
    pub operations: Vec<Operation>,
}

/// Transaction with data of another store, so that clients of that store can continue with their indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceIndex {
    /// Changes. They take the next indexes, as in any transaction.
    pub transaction: Transaction,
    /// Minimum index after the changes: the index of the other store.
    pub to: Index,
}

/// Transaction with all options. Each command converts to it, and back to the oldest command with the same effect.
///
/// The exceptions are [`Command::V3`] and [`Command::BeginLineage`], which become empty transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signed {
    /// Conditions and operations.
    pub transaction: Transaction,
    /// See [`AdvanceIndex::to`].
    pub advance_to: Option<Index>,
    /// Author and note, for the edit log.
    pub signature: Signature,
}

impl From<Command> for Signed {
    fn from(command: Command) -> Self {
        let one = |operation| Transaction { checks: Vec::new(), operations: vec![operation] };
        let (transaction, advance_to) = match command {
            Command::Put(put) => (one(Operation::Put(put)), None),
            Command::Delete(delete) => (one(Operation::Delete(delete)), None),
            Command::CreateInOrder(create) => (one(Operation::CreateInOrder(create)), None),
            Command::Transaction(transaction) => (transaction, None),
            Command::Expire | Command::V3(_) | Command::BeginLineage(_) => (Transaction::default(), None),
            Command::AdvanceIndex(AdvanceIndex { transaction, to }) => (transaction, Some(to)),
            Command::Signed(signed) => return *signed,
        };
        Self { transaction, advance_to, signature: Signature::default() }
    }
}

impl From<Signed> for Command {
    fn from(signed: Signed) -> Self {
        match signed.advance_to {
            _ if signed.signature != Signature::default() => Self::Signed(Box::new(signed)),
            Some(to) => Self::AdvanceIndex(AdvanceIndex { transaction: signed.transaction, to }),
            None => Self::Transaction(signed.transaction),
        }
    }
}

/// Condition on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// Key of the node.
    pub key: Key,
    /// Expected state.
    pub expect: Expect,
}

/// Expected state of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expect {
    /// A file or directory exists.
    Present,
    /// No node exists.
    Absent,
    /// A file with this value exists.
    Value(Value),
    /// The node's `modified` index is this one. It is 0 for a missing node and for the root.
    Index(Index),
    /// Nothing at or below the key has changed since the index `since`. Only members with version 3 of the
    /// protocol know this condition.
    ///
    /// It holds if no node there has a greater `modified` index, and there are as many nodes as then: so a
    /// deletion is noticed, too. A new TTL of a directory does not count.
    Unchanged {
        /// Index of the view that the caller has seen.
        since: Index,
        /// Number of nodes at and below the key in that view, including hidden ones.
        nodes: u64,
    },
}

/// Operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// See [`Put`].
    Put(Put),
    /// See [`Delete`].
    Delete(Delete),
    /// See [`CreateInOrder`].
    CreateInOrder(CreateInOrder),
}

/// Operation of any command, borrowed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OperationRef<'a> {
    Put(&'a Put),
    Delete(&'a Delete),
    CreateInOrder(&'a CreateInOrder),
}

impl<'a> OperationRef<'a> {
    fn of(operation: &'a Operation) -> Self {
        match operation {
            Operation::Put(put) => Self::Put(put),
            Operation::Delete(delete) => Self::Delete(delete),
            Operation::CreateInOrder(create) => Self::CreateInOrder(create),
        }
    }

    /// Key of the node, or of the directory in which it is created.
    pub(crate) fn key(self) -> &'a Key {
        match self {
            Self::Put(Put { key, .. }) | Self::Delete(Delete { key, .. }) => key,
            Self::CreateInOrder(create) => &create.directory,
        }
    }

    pub(crate) fn is_delete(self) -> bool {
        matches!(self, Self::Delete(_))
    }

    /// TTL that the operation sets.
    #[cfg(any(feature = "connect", feature = "http"))]
    pub(crate) fn ttl_ms(self) -> Option<u64> {
        match self {
            Self::Put(Put { ttl_ms, .. }) | Self::CreateInOrder(CreateInOrder { ttl_ms, .. }) => *ttl_ms,
            Self::Delete(_) => None,
        }
    }

    /// Whether the operation only sets the TTL of an existing node.
    pub(crate) fn is_renewal(self) -> bool {
        let Self::Put(Put { mode, ttl_ms: Some(_), dir, refresh: true, .. }) = self else { return false };
        match mode {
            PutMode::Update | PutMode::Swap(_) => true,
            // With `dir`, a directory replaces the file.
            PutMode::Set => !dir,
            PutMode::Create => false,
        }
    }
}

impl Transaction {
    /// Iterates over the operations.
    pub(crate) fn iter(&self) -> impl Iterator<Item = OperationRef<'_>> + Clone {
        self.operations.iter().map(OperationRef::of)
    }
}

/// Value of a file.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Value(#[serde(with = "crate::base::model::codec::bytes")] pub Box<[u8]>);

impl Value {
    /// Creates a value from bytes.
    #[must_use]
    pub fn new(bytes: impl Into<Box<[u8]>>) -> Self {
        Self(bytes.into())
    }
}

impl std::fmt::Debug for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", String::from_utf8_lossy(&self.0))
    }
}

impl Command {
    /// Returns the first command of a new store. It uses the indexes up to 3 and leaves no node.
    ///
    /// For etcd's clients, index 0 means "from now on". A client that reads a missing key at index 0, and
    /// then waits for changes after that index, would miss the first write. A new etcd starts with writes of
    /// its own, too.
    #[must_use]
    pub fn begin() -> Self {
        // This key is reserved for Spinney. If the directory exists, the store is not new, and the command
        // fails.
        let key = Key::parse("/_spinney").expect("a valid key");
        let put = |mode| {
            let (key, value) = (key.clone(), Value::default());
            Operation::Put(Put { key, mode, value, ttl_ms: None, dir: true, refresh: false })
        };
        let delete = Delete { key: key.clone(), dir: true, recursive: false, condition: None };
        let operations = vec![put(PutMode::Create), put(PutMode::Update), Operation::Delete(delete)];
        Self::Transaction(Transaction { checks: Vec::new(), operations })
    }

    /// Transaction in the command, if it has one.
    #[must_use]
    pub fn transaction(&self) -> Option<&Transaction> {
        match self {
            Self::Transaction(transaction) | Self::AdvanceIndex(AdvanceIndex { transaction, .. }) => {
                Some(transaction)
            }
            Self::Signed(signed) => Some(&signed.transaction),
            Self::Put(_)
            | Self::Delete(_)
            | Self::CreateInOrder(_)
            | Self::Expire
            | Self::V3(_)
            | Self::BeginLineage(_) => None,
        }
    }

    /// Request of etcd's v3 API in the command, if it is one.
    #[must_use]
    pub fn v3_action(&self) -> Option<&v3::Action> {
        if let Self::V3(command) = self { Some(&command.action) } else { None }
    }

    /// Whether the command raises the index, and so ends the history of watchers.
    #[must_use]
    pub fn advances_index(&self) -> bool {
        matches!(self, Self::AdvanceIndex(_))
            || matches!(self, Self::Signed(signed) if signed.advance_to.is_some())
    }

    /// Takes the signature for the edit log. It has the author of `member`, unless the command names one.
    ///
    /// Returns `None` for the command with which a lock deletes its empty directory, which is no edit.
    pub fn take_signature(&mut self, member: Arc<Signature>) -> Option<Arc<Signature>> {
        if let Some(Transaction { checks, operations }) = self.transaction()
            && let [Operation::Delete(Delete { key, dir: true, recursive: false, .. })] = &operations[..]
            && checks.iter().any(|check| check.key == *key && matches!(check.expect, Expect::Index(_)))
            && !matches!(self, Self::Signed(signed) if signed.signature.note.is_some())
        {
            return None;
        }
        let Signature { author, note } = match self {
            Self::Signed(signed) => std::mem::take(&mut signed.signature),
            Self::V3(command) if command.author.is_some() => {
                Signature { author: command.author.take(), note: None }
            }
            _ => return Some(member),
        };
        Some(Arc::new(Signature { author: author.or_else(|| member.author.clone()), note }))
    }

    /// Iterates over the operations: the only one, or those of the transaction. [`Command::V3`] has none.
    pub(crate) fn operations(&self) -> impl Iterator<Item = OperationRef<'_>> + Clone {
        let only = match self {
            Self::Put(put) => Some(OperationRef::Put(put)),
            Self::Delete(delete) => Some(OperationRef::Delete(delete)),
            Self::CreateInOrder(create) => Some(OperationRef::CreateInOrder(create)),
            Self::Transaction(_)
            | Self::AdvanceIndex(_)
            | Self::Signed(_)
            | Self::Expire
            | Self::V3(_)
            | Self::BeginLineage(_) => None,
        };
        let several = self.transaction().map_or(&[][..], |transaction| &transaction.operations);
        only.into_iter().chain(several.iter().map(OperationRef::of))
    }

    /// Oldest version of the protocol between members that knows the command.
    #[must_use]
    pub fn protocol_version(&self) -> u16 {
        let is_new = |check: &Check| matches!(check.expect, Expect::Unchanged { .. });
        match self {
            Self::BeginLineage(_) => VERSION_WITH_LINEAGE,
            Self::V3(_) => VERSION_WITH_V3,
            Self::Signed(_) => VERSION_WITH_SIGNATURES,
            _ if self.transaction().is_some_and(|transaction| transaction.checks.iter().any(is_new)) => 3,
            Self::AdvanceIndex(_) => 2,
            _ => 1,
        }
    }

    /// Whether the command can only free space. A full disk still accepts such commands.
    #[must_use]
    pub fn is_freeing(&self) -> bool {
        match self {
            Self::V3(command) => command.action.is_freeing(),
            _ => self.operations().all(OperationRef::is_delete),
        }
    }
}
