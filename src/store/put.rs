//! [`Put`]: a write with options.

use std::sync::Arc;
use std::time::Duration;

use super::value::{IntoValue, value};
use super::{Store, parse};
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, ttl_millis};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::engine::{FromWriteResult, Pending};
use crate::error::Error;
use crate::state::tree::{
    Command, Condition, CreateInOrder, Facts, Operation, PutCommand, PutMode, Role, Value,
};

/// Write of one node with options, from [`Store::put`]. Run it with [`send`](Put::send),
/// [`submit`](Put::submit) or `.await`.
///
/// ```
/// use std::time::Duration;
/// use spinney::Error;
///
/// let store = spinney::Store::in_memory();
/// // A lock: the client that creates the key holds it for 30 seconds, unless it renews it.
/// let ttl = Duration::from_secs(30);
/// store.put("/lock").value("me").ttl(ttl).if_absent().send()?;
/// let second = store.put("/lock").value("you").ttl(ttl).if_absent().send();
/// assert!(matches!(second, Err(Error::KeyExists { .. })));
/// store.put("/lock").ttl(ttl).refresh().if_value("me").send()?;
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Debug)]
#[must_use = "call `send` or `submit`, or await it"]
pub struct Put<'a> {
    store: &'a Store,
    key: Result<Key, Error>,
    options: Options,
}

#[derive(Debug, Default)]
struct Options {
    value: Option<Value>,
    ttl: Option<Duration>,
    dir: bool,
    refresh: bool,
    in_order: bool,
    /// The mode of a write without a condition, if it is not `Set`.
    mode: Option<PutMode>,
    role: Option<Role>,
    is_secret: bool,
    exists: Option<bool>,
    condition: Condition,
}

impl<'a> Put<'a> {
    pub(super) fn new(store: &'a Store, key: &str) -> Self {
        Self { store, key: parse(key), options: Options::default() }
    }

    pub(super) fn with_key(store: &'a Store, key: Key) -> Self {
        Self { store, key: Ok(key), options: Options::default() }
    }

    /// Sets the value to write. Without this call, the write makes an empty file, and fails with
    /// [`Error::Refused`] if that would erase a value. To keep the value and change only the TTL, use
    /// [`refresh`](Put::refresh).
    pub fn value(mut self, from: impl IntoValue) -> Self {
        self.options.value = Some(value(from));
        self
    }

    /// Sets the time to live: the node is deleted this long after the write. The time is rounded up to
    /// milliseconds. Without this call, the node becomes permanent, even if it had a TTL before.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl = Some(ttl);
        self
    }

    /// Creates a directory instead of a file. It has no value. As in etcd, it replaces an existing file.
    ///
    /// Together with [`if_exists`](Put::if_exists), the write sets the TTL of an existing directory instead.
    /// A file that has a value refuses that with [`Error::Refused`].
    pub fn dir(mut self) -> Self {
        self.options.dir = true;
        self
    }

    /// Renews the TTL of an existing file or directory. [`ttl`](Put::ttl) is required. The value and
    /// `created` stay the same, and watchers get no event. If the node does not exist, the write fails with
    /// [`Error::KeyNotFound`].
    pub fn refresh(mut self) -> Self {
        self.options.refresh = true;
        self
    }

    /// Treats the key as a directory, and creates the node inside it with a generated, ascending name. See
    /// [`Store::create_in_order`].
    pub fn in_order(mut self) -> Self {
        self.options.in_order = true;
        self
    }

    /// Overwrites an existing file without detaching it from its lease of the v3 API. Do not combine this with
    /// a condition.
    pub(crate) fn keep_lease(mut self) -> Self {
        self.options.mode = Some(PutMode::KeepLease);
        self
    }

    /// Gives the node the deadline that its key had before the transaction.
    pub(crate) fn keep_deadline(mut self) -> Self {
        self.options.mode = Some(PutMode::KeepDeadline);
        self
    }

    /// Also replaces a directory, with everything below it.
    pub(crate) fn replace(mut self) -> Self {
        self.options.mode = Some(PutMode::Replace);
        self
    }

    /// States what the node is used for. The default is [`Role::Data`].
    pub(crate) fn role(mut self, role: Role) -> Self {
        self.options.role = Some(role);
        self
    }

    /// States that the value is secret, if `is_secret` is set.
    pub(crate) fn secret_if(mut self, is_secret: bool) -> Self {
        self.options.is_secret |= is_secret;
        self
    }

    /// States the facts of `node`, for a write that brings this node back.
    pub(crate) fn facts_of(mut self, node: &Node) -> Self {
        self.options.role = node.facts().role();
        self.secret_if(node.is_secret())
    }

    /// Writes only if the node does not exist. Otherwise the write fails with [`Error::KeyExists`].
    pub fn if_absent(mut self) -> Self {
        self.options.exists = Some(false);
        self
    }

    /// Writes only if the node exists. Otherwise the write fails with [`Error::KeyNotFound`]. The node keeps
    /// its `created` index.
    pub fn if_exists(mut self) -> Self {
        self.options.exists = Some(true);
        self
    }

    /// Writes only if the file has this value. Otherwise the write fails with [`Error::CompareFailed`]. The
    /// node keeps its `created` index.
    pub fn if_value(mut self, expected: impl IntoValue) -> Self {
        self.options.condition.value = Some(value(expected));
        self
    }

    /// Writes only if the file's `modified` index is `expected`. Otherwise the write fails with
    /// [`Error::CompareFailed`]. The node keeps its `created` index.
    pub fn if_index(mut self, expected: impl Into<Index>) -> Self {
        self.options.condition.index = Some(expected.into());
        self
    }

    /// Writes the node, and blocks until the change is durable and has been sent to all watchers.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::set`] and of the conditions. [`Error::InvalidRequest`] if options contradict
    /// each other.
    pub fn send(self) -> Result<Arc<Change>, Error> {
        let store = self.store;
        store.write_plain(self.operation()?.into()).map(FromWriteResult::from_write_result)
    }

    /// Submits the write and returns at once, so that one thread can keep hundreds of durable writes in
    /// flight. The writes through one store are applied in the order in which they were submitted, by whichever thread.
    /// But a write that waits for [a guard](crate::Store::guard) does not hold up writes to keys outside that directory.
    ///
    /// If a closure of [`Store::transact`](crate::Store::transact) keeps losing against writes of this key, the call can wait for that
    /// closure, usually for a millisecond, and for 25 ms at most.
    ///
    /// [`Pending::wait`] returns all errors, including [`Error::Busy`] if too many writes are waiting.
    pub fn submit(self) -> Pending<Arc<Change>> {
        let store = self.store;
        match self.operation() {
            Ok(operation) => store.submit_plain(operation.into()),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    /// Validates the key, the sizes and the options, and converts the request to an operation on the tree.
    pub(super) fn operation(self) -> Result<Operation, Error> {
        let Self { store, key, options } = self;
        let key = key?;
        let limits = store.limits();
        limits.key(&key)?;
        limits.values(options.value.as_ref().map_or(&[], |value| &value.0), Some(&options.condition))?;
        if let Some(reason) = options.contradiction() {
            return Err(Error::InvalidRequest { reason });
        }

        let Options { value, ttl, dir, refresh, in_order, mode, role, is_secret, exists, condition } =
            options;
        let creates_node = exists == Some(false) || (dir && exists.is_none());
        let omits_value = value.is_none() && !refresh && !creates_node;
        let value = value.unwrap_or_default();
        let ttl_ms = ttl.map(ttl_millis);
        let facts = Facts::of(role.unwrap_or(Role::Data)).secret_if(is_secret);
        if in_order {
            limits.key_in_order(&key)?;
            return Ok(Operation::CreateInOrder(CreateInOrder { directory: key, value, ttl_ms, dir, facts }));
        }

        let mode = match exists {
            _ if condition != Condition::default() => PutMode::Swap(condition),
            // A refresh requires an existing node. Unlike `Set`, `Update` also works on a directory, and
            // keeps the node's `created` index.
            None if refresh => PutMode::Update,
            None => mode.unwrap_or(PutMode::Set),
            Some(true) => PutMode::Update,
            Some(false) => PutMode::Create,
        };
        Ok(Operation::Put(PutCommand { key, mode, value, ttl_ms, dir, refresh, omits_value, facts }))
    }
}

/// Awaiting calls [`submit`](Put::submit). From then on, dropping the future does not cancel the write.
///
/// ```
/// async fn announce(store: &spinney::Store) -> Result<(), spinney::Error> {
///     store.put("/services/web").value("10.0.0.1:80").await?;
///     Ok(())
/// }
/// ```
impl IntoFuture for Put<'_> {
    type Output = Result<Arc<Change>, Error>;
    type IntoFuture = Pending<Arc<Change>>;

    fn into_future(self) -> Self::IntoFuture {
        self.submit()
    }
}

impl Options {
    /// Returns the reason if options contradict each other.
    fn contradiction(&self) -> Option<&'static str> {
        let compares = self.condition != Condition::default();
        if self.refresh && self.ttl.is_none() {
            Some("a refresh needs a TTL")
        } else if self.refresh && self.value.is_some() {
            Some("a refresh keeps the value: do not set one")
        } else if self.refresh && (self.in_order || self.exists == Some(false)) {
            Some("a refresh needs an existing node: do not create one")
        } else if self.dir && self.value.is_some() {
            Some("a directory has no value")
        } else if self.dir && compares {
            Some("only files can have conditions on value or index")
        } else if compares && self.exists == Some(false) {
            Some("a condition on a value or index needs an existing node")
        } else if self.in_order && (compares || self.exists.is_some()) {
            Some("a node that is created in order cannot have conditions")
        } else {
            None
        }
    }
}

impl From<Operation> for Command {
    fn from(operation: Operation) -> Self {
        match operation {
            Operation::Put(put) => Self::Put(put),
            Operation::Delete(delete) => Self::Delete(delete),
            Operation::CreateInOrder(create) => Self::CreateInOrder(create),
        }
    }
}
