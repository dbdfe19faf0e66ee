//! [`Transaction::write`], and the operations that turn the content of a directory into another one.

use std::collections::BTreeSet;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::round_trip::READS_DIFFERENTLY;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::node::leased::is_leased;
use crate::engine::VERSION_WITH_UNCHANGED;
use crate::error::Error;
use crate::settings::convert::content::{self, Content};
use crate::settings::convert::{de, ser};
use crate::settings::secret::{REDACTED, REDACTED_ERROR};
use crate::store::{Store, Transaction, View, parse};

impl Transaction<'_> {
    /// Replaces the content of the directory or file `dir` by `value`, and writes only the differences. So an
    /// unchanged key keeps its TTL. A [`Secret`](crate::Secret) is written with its value.
    ///
    /// Keys that `value` does not have are deleted: `None` deletes a key, and a new variant of an enum deletes the
    /// old one. Hidden keys stay, unless their directory is deleted. The keys of locks, leases and registrations stay,
    /// with their directories. A mirror cannot tell them from other files with a TTL, so there all of those stay.
    ///
    /// The transaction fails with [`Error::Refused`] if the keys cannot express `value`, such as `None` in a list.
    /// It does not know how a type reads them: see [`Transaction::write_checked`].
    ///
    /// It fails with [`Error::CompareFailed`] if another writer changes `dir` meanwhile. To edit
    /// settings that several programs change, use [`Live::update`](crate::Live::update), which tries again. A
    /// renewal in `dir` counts as a change, so on a mirror call [`Store::latest`] first.
    ///
    /// ```
    /// use serde::Serialize;
    ///
    /// #[derive(Serialize)]
    /// struct App {
    ///     greeting: &'static str,
    ///     port: Option<u16>,
    /// }
    ///
    /// let store = spinney::Store::in_memory();
    /// store.txn().write("/app", &App { greeting: "hello", port: Some(80) }).commit()?;
    /// assert_eq!(store.get("/app/port")?.text(), Some("80"));
    ///
    /// let txn = store.txn().write("/app", &App { greeting: "hello", port: None }).set("/edited", "by me");
    /// let keys: Vec<_> = txn.commit()?.iter().map(|change| change.key().to_string()).collect();
    /// assert_eq!(keys, ["/app/port", "/edited"]);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn write(self, dir: impl AsRef<str>, value: &impl Serialize) -> Self {
        self.write_content(dir.as_ref(), ser::content(value), |_, _| Ok(()))
    }

    /// Does the same as [`Transaction::write`], and reads the result as `T`. The transaction fails with
    /// [`Error::Refused`] and the key if that is another value than `value`.
    ///
    /// ```
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct App {
    ///     #[serde(default = "a_month")]
    ///     keep_days: Option<u32>,
    /// }
    /// # fn a_month() -> Option<u32> { Some(30) }
    ///
    /// let store = spinney::Store::in_memory();
    /// store.txn().write_checked("/app", &App { keep_days: Some(365) }).commit()?;
    /// // `None` deletes the key, and a missing key is read as 30.
    /// let refused = store.txn().write_checked("/app", &App { keep_days: None }).commit();
    /// assert!(matches!(refused, Err(spinney::Error::Refused { key, .. }) if key == "/app/keep_days"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn write_checked<T: Serialize + DeserializeOwned>(self, dir: impl AsRef<str>, value: &T) -> Self {
        self.write_content(dir.as_ref(), ser::content(value), |dir, content| {
            let read: T = de::read(&content.to_node(dir)).map_err(|error| match error {
                Error::Unreadable { key, reason } => Error::Refused { key, reason },
                error => error,
            })?;
            let read = ser::content(&read).map_err(|error| error.refusal(dir))?;
            refuse_at(dir, content.difference(&read), READS_DIFFERENTLY)
        })
    }

    /// Adds the operations that write `content` after those of the transaction, if it passes `check`.
    fn write_content(
        self,
        dir: &str,
        content: Result<Content, ser::WriteError>,
        check: impl FnOnce(&Key, &Content) -> Result<(), Error>,
    ) -> Self {
        let prepare = || {
            let dir = parse(dir)?;
            self.store().engine().check_mirrored(&dir)?;
            let content = content.map_err(|error| error.refusal(&dir))?;
            let lost = content.parts().find(|(_, part)| matches!(part, Content::Missing(1..)));
            refuse_at(&dir, lost.map(|(path, _)| path), "`Some(None)` would be read as `None`")?;
            let (view, root) = self.preview_operations()?;
            let changes = Changes::new(self.store(), &dir, &root, &content)?;
            check(&dir, &content).map(|()| (dir, view, changes))
        };
        match prepare() {
            Ok((dir, view, changes)) => changes.add_to(self, &dir, &view, Depends::OnAllKeys),
            Err(error) => self.fail(error),
        }
    }
}

/// Refuses the value at `path` below `dir`, if there is a path.
fn refuse_at(dir: &Key, path: Option<String>, reason: &str) -> Result<(), Error> {
    let Some(path) = path else { return Ok(()) };
    Err(Error::Refused { key: content::below(dir, &path)?, reason: reason.to_owned() })
}

/// Keys that must not change before a write, while members do not support a condition on the whole directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depends {
    OnChangedKeys,
    /// Also on those that have their value already: this member may be behind.
    OnAllKeys,
}

/// Operations that turn the content of a directory into another one.
#[derive(Default)]
pub(crate) struct Changes {
    is_mirror: bool,
    steps: Vec<Step>,
    /// Changed keys. A key can also stand for everything below it.
    keys: Vec<Key>,
    /// Files that have their value already.
    kept: Vec<Key>,
    /// For each node that stays although the content does not have it, a key of a lock or lease at or below it.
    spared: Vec<Key>,
}

enum Step {
    Remove(Key),
    Set(Key, Vec<u8>),
    MakeDirectory(Key),
}

impl Changes {
    /// Returns the operations that give the directory `dir` below `root` this `content`.
    /// Refuses the placeholder of a secret.
    pub(crate) fn new(store: &Store, dir: &Key, root: &Node, content: &Content) -> Result<Self, Error> {
        let mut changes = Self { is_mirror: store.engine().is_mirror(), ..Self::default() };
        changes.replace(dir, root.descendant(dir), content.existing())?;
        Ok(changes)
    }

    /// Refuses the operations if a lock or lease keeps them from leading to the content.
    pub(crate) fn refuse_if_spared(&self) -> Result<(), Error> {
        self.spared.first().map_or(Ok(()), |key| Err(held(key)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Adds the operations for `key`, where `node` is currently, so that its content becomes `content`.
    fn replace(&mut self, key: &Key, node: Option<&Node>, content: Option<&Content>) -> Result<(), Error> {
        let directory = node.filter(|node| node.is_dir());
        if let (Some(node), Some(children)) = (directory, content.and_then(Content::children)) {
            let current = node.children().map(|child| child.name().to_owned());
            let names: BTreeSet<String> = current.chain(children.keys().cloned()).collect();
            for name in &names {
                self.replace(&content::below(key, name)?, node.child(name), children.get(name).copied())?;
            }
            return Ok(());
        }
        match (node, content) {
            (None, None) | (Some(_), Some(Content::TooDeep)) => {}
            (Some(node), Some(Content::Value(leaf))) if !node.is_dir() && node.value() == leaf.bytes => {
                self.kept.push(key.clone());
            }
            _ => self.overwrite(key, node, content)?,
        }
        Ok(())
    }

    /// Adds the operations that remove `node` and write all of `content`.
    fn overwrite(&mut self, key: &Key, node: Option<&Node>, content: Option<&Content>) -> Result<(), Error> {
        let is_removed = |node: &&Node| node.is_dir() || !matches!(content, Some(Content::Value(_)));
        if let Some(node) = node.filter(is_removed)
            && let Some(leased) = self.first_leased(node)
        {
            if content.is_some() {
                return Err(held(leased.key()));
            }
            self.spared.push(leased.key().clone());
            self.remove_around_leases(node);
            return Ok(());
        }
        self.keys.push(key.clone());
        // A write replaces a file, but nothing else.
        if node.filter(is_removed).is_some() {
            self.steps.push(Step::Remove(key.clone()));
        }
        content.map_or(Ok(()), |content| self.write(key, content))
    }

    /// Adds the operations that remove all at and below `node`, except leased keys and their directories.
    fn remove_around_leases(&mut self, node: &Node) {
        let mut open = vec![node];
        while let Some(node) = open.pop() {
            match self.first_leased(node) {
                Some(_) => open.extend(node.children()),
                None => {
                    self.keys.push(node.key().clone());
                    self.steps.push(Step::Remove(node.key().clone()));
                }
            }
        }
    }

    /// Returns a leased key at or below `node`. A mirror sees no renewals, so any file with a TTL may be one.
    fn first_leased<'n>(&self, node: &'n Node) -> Option<&'n Node> {
        let may_be_renewed = |node: &Node| self.is_mirror && !node.is_dir() && node.deadline().is_some();
        std::iter::once(node)
            .chain(node.descendants_with_hidden())
            .find(|node| is_leased(node) || may_be_renewed(node))
    }

    /// Writes all of `content` at `key`, where no node is left.
    fn write(&mut self, key: &Key, content: &Content) -> Result<(), Error> {
        match (content, content.children()) {
            // An export without secrets must not overwrite them.
            (Content::Value(leaf), _) if leaf.bytes == REDACTED.as_bytes() => {
                return Err(Error::Refused { key: key.clone(), reason: REDACTED_ERROR.to_owned() });
            }
            (Content::Value(leaf), _) => self.steps.push(Step::Set(key.clone(), leaf.bytes.clone())),
            (_, Some(children)) if !children.is_empty() => {
                children
                    .iter()
                    .try_for_each(|(name, content)| self.write(&content::below(key, name)?, content))?;
            }
            _ => self.steps.push(Step::MakeDirectory(key.clone())),
        }
        Ok(())
    }

    /// Adds the operations to `transaction`, which then requires that nothing at or below `dir` has changed since `view`.
    pub(crate) fn add_to<'a>(
        &self,
        transaction: Transaction<'a>,
        dir: &Key,
        view: &View,
        depends: Depends,
    ) -> Transaction<'a> {
        let modified = |key: &Key| view.root().descendant(key).map_or(Index::default(), Node::modified);
        let transaction = if transaction.store().engine().knows_version(VERSION_WITH_UNCHANGED) {
            transaction.check_unchanged(dir, view)
        } else {
            let kept = self.kept.iter().filter(|_| depends == Depends::OnAllKeys);
            self.keys
                .iter()
                .chain(kept)
                .fold(transaction, |transaction, key| transaction.check(key).at(modified(key)))
        };
        self.steps.iter().fold(transaction, |transaction, step| match step {
            Step::Remove(key) => transaction.remove(key, |delete| delete.recursive()),
            Step::Set(key, value) => transaction.set(key, value),
            Step::MakeDirectory(key) => transaction.put(key, |put| put.dir()),
        })
    }
}

/// Returns the error for a write that would delete the leased `key`.
fn held(key: &Key) -> Error {
    let reason = "a lock or lease has this key, and the write would end it: release it first";
    Error::Refused { key: key.clone(), reason: reason.to_owned() }
}
