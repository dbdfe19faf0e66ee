//! Implements [`Transaction::write`], and computes the operations that give a directory a desired content.

pub(crate) use crate::base::model::key::BINDING_NAME;
use crate::typed::convert::names;
use std::cell::LazyCell;
use std::collections::BTreeSet;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::convert::content::{self, Content};
use super::convert::{de, ser};
use super::secret::{REDACTED, REDACTED_ERROR};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::node::unrecorded::may_be_renewed;
use crate::error::Error;
use crate::store::{Store, Transaction, View, parse};

/// The error message for a value that would deserialize to something other than what was written.
pub(crate) const ROUND_TRIP_ERROR: &str = "this value would be read back differently from how it was written";

/// The value of [`BINDING_NAME`] in a list that replaces the list of the lower layers.
pub(crate) const WHOLE_LIST: &str = "1 whole";

/// The directory in which the replicas of settings report. Each child is named after a settings directory.
pub(crate) const RECORDS_DIR: &str = "/_spinney/settings";

impl Transaction<'_> {
    /// Replaces the content of the directory or file `dir` with `value`. Only the differences are written, so
    /// an unchanged key keeps its TTL. A [`Secret`](crate::settings::Secret) is written with its real value.
    ///
    /// Keys that `value` does not contain are deleted: `None` deletes a key, and a new variant of an enum
    /// deletes the old variant. Hidden keys are kept, unless their directory is deleted. The keys of locks,
    /// leases and registrations are also kept, along with their directories.
    ///
    /// `dir` must not end in a slash, so that `format!("/routes/{name}")` with an empty name replaces nothing. To store
    /// values under any name, use a [table](Store::table).
    ///
    /// The transaction fails with [`Error::Refused`] if `value` cannot be represented as keys, such as `None`
    /// in a list. Prefer [`Transaction::write_checked`] if your type implements `Deserialize`, because that
    /// call also verifies that the keys read back as the same value.
    ///
    /// The transaction fails with [`Error::CompareFailed`] if another writer changes `dir` in the meantime.
    /// To edit settings that several applications change, use [`Live::update`](crate::settings::Live::update), which
    /// retries. Renewing a TTL in `dir` also counts as a change, so on a mirror call [`Store::latest`] first.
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
        self.write_content(dir.as_ref(), ser::content_with_marked_secrets(value), |_, _| Ok(()))
    }

    /// Like [`Transaction::write`], but also verifies that the keys deserialize to `value` again. If they do
    /// not, the transaction fails with an [`Error::Refused`] that names the key which differs.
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
        self.write_content(dir.as_ref(), ser::content_with_marked_secrets(value), |dir, content| {
            let read: T = de::read(&content.to_node(dir)).map_err(|error| match error {
                Error::Unreadable { key, reason } => Error::Refused { key, reason },
                error => error,
            })?;
            let read = ser::content_with_marked_secrets(&read).map_err(|error| error.refusal(dir))?;
            refuse_at(dir, content.difference(&read), ROUND_TRIP_ERROR)
        })
    }

    /// Appends the operations that write `content` to `dir`. If serialization has failed or `check` rejects
    /// the content, the transaction fails with that error instead. It also fails for an invalid `dir`, for a
    /// `dir` that a mirror does not replicate, for a `Some(None)` in the content, and with any error of
    /// [`DirectoryDiff::new`].
    fn write_content(
        mut self,
        dir: &str,
        content: Result<Content, ser::WriteError>,
        check: impl FnOnce(&Key, &Content) -> Result<(), Error>,
    ) -> Self {
        let prepare = || {
            self.store().limits().last_name(dir)?;
            let dir = parse(dir)?;
            self.store().engine().check_mirrored(&dir)?;
            let content = content.map_err(|error| error.refusal(&dir))?;
            let lost = content.parts().find(|(_, part)| matches!(part, Content::Missing(1..)));
            refuse_at(&dir, lost.map(|(path, _)| path), "`Some(None)` would be read as `None`")?;

            // Compare with the tree as it will be after the transaction's earlier operations.
            let (view, root) = self.preview_operations(&dir)?;
            let mut changes = DirectoryDiff::new(self.store(), &dir, &root, &content)?;
            changes.mark_whole_lists(self.store(), &dir, &root, &content)?;
            check(&dir, &content)?;
            Ok((dir, view, changes))
        };
        match prepare() {
            Ok((dir, view, changes)) => changes.add_to(self, &dir, &view),
            Err(error) => self.fail(error),
        }
    }
}

/// If `path` is `Some`, returns [`Error::Refused`] for that path below `dir`. Otherwise returns `Ok`.
fn refuse_at(dir: &Key, path: Option<String>, reason: &str) -> Result<(), Error> {
    let Some(path) = path else { return Ok(()) };
    Err(Error::Refused { key: content::below(dir, &path)?, reason: reason.to_owned() })
}

/// The operations that turn the current content of a directory into the desired content.
#[derive(Default)]
pub(crate) struct DirectoryDiff {
    is_mirror: bool,
    operations: Vec<WriteOperation>,
    /// A write of settings never deletes a key that belongs to a lock or lease. For each file or directory
    /// that had to stay for this reason, this lists one such key.
    spared: Vec<Key>,
}

enum WriteOperation {
    Remove(Key),
    Set { key: Key, value: Vec<u8>, is_secret: bool },
    MakeDirectory(Key),
}

impl DirectoryDiff {
    /// Computes the operations that make the directory `dir` in the tree `root` match `content`, except that
    /// the keys of locks and leases are never deleted. Fails if such a key is in the way of new content, or
    /// if it would write `[secret]`, the placeholder of a redacted secret.
    pub(crate) fn new(store: &Store, dir: &Key, root: &Node, content: &Content) -> Result<Self, Error> {
        let mut changes = Self { is_mirror: store.engine().is_mirror(), ..Self::default() };
        changes.replace(dir, root.descendant(dir), content.existing())?;
        Ok(changes)
    }

    /// Marks the lists in `content` that settings could mistake for edits of single items, or that were such edits.
    fn mark_whole_lists(
        &mut self,
        store: &Store,
        dir: &Key,
        root: &Node,
        content: &Content,
    ) -> Result<(), Error> {
        // A mirror cannot see which directories hold settings.
        let may_be_settings = LazyCell::new(|| {
            let is_nested = |records: &Node| {
                Key::parse(&names::decode(records.name())).is_ok_and(|key| key.is_nested_with(dir))
            };
            store.engine().is_mirror()
                || root.descendant(RECORDS_DIR).is_some_and(|all| all.children().any(is_nested))
        });
        for (path, part) in content.parts() {
            let Content::List(items) = part else { continue };
            let key = content::below(dir, &format!("{path}/{BINDING_NAME}"))?;
            let is_needed = match root.descendant(&key) {
                Some(binding) => binding.text() != Some(WHOLE_LIST),
                None => may_look_like_edits(items) && *may_be_settings,
            };
            if is_needed {
                self.operations.push(WriteOperation::Set { key, value: WHOLE_LIST.into(), is_secret: false });
            }
        }
        Ok(())
    }

    /// Fails if the key of a lock or lease had to be kept, although the desired content omits it.
    pub(crate) fn refuse_if_spared(&self) -> Result<(), Error> {
        match self.spared.first() {
            Some(key) => Err(leased_key_error(key)),
            None => Ok(()),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Adds the operations that change `key` from its current `node` to the desired `content`, skipping
    /// whatever is already equal. For both, `None` means that the key does not exist. Fails if the key of a
    /// lock or lease is in the way of new content.
    fn replace(&mut self, key: &Key, node: Option<&Node>, content: Option<&Content>) -> Result<(), Error> {
        if let Some(node) = node
            && node.is_dir()
            && let Some(children) = content.and_then(Content::children)
        {
            let current = node.children().map(|child| child.name().to_owned());
            let names: BTreeSet<String> = current.chain(children.keys().cloned()).collect();
            for name in &names {
                self.replace(&content::below(key, name)?, node.child(name), children.get(name).copied())?;
            }
            return Ok(());
        }

        match (node, content) {
            (None, None) | (Some(_), Some(Content::TooDeep)) => {}
            (Some(node), Some(Content::Value(leaf))) if !node.is_dir() && node.value() == leaf.bytes => {}
            _ => self.overwrite(key, node, content)?,
        }
        Ok(())
    }

    /// Adds the operations that replace `node`, which is stored at `key`, with `content`, or delete it if
    /// `content` is `None`.
    ///
    /// The keys of locks and leases are never removed. A deletion leaves them in place, and a replacement
    /// that would have to remove one fails.
    fn overwrite(&mut self, key: &Key, node: Option<&Node>, content: Option<&Content>) -> Result<(), Error> {
        // A file can be overwritten with a new value directly. In all other cases, the old node must be
        // removed.
        let to_remove = node.filter(|node| node.is_dir() || !matches!(content, Some(Content::Value(_))));
        if let Some(node) = to_remove
            && let Some(leased) = self.first_leased(node)
        {
            if content.is_some() {
                return Err(leased_key_error(leased.key()));
            }
            self.spared.push(leased.key().clone());
            self.remove_around_leases(node);
            return Ok(());
        }

        if to_remove.is_some() {
            self.operations.push(WriteOperation::Remove(key.clone()));
        }
        if let Some(content) = content {
            self.write(key, content)?;
        }
        Ok(())
    }

    /// Adds the operations that remove `node` and everything below it, except the keys of locks and leases.
    /// The directories that lead to such keys also stay, along with their hidden children (names starting
    /// with `_`).
    fn remove_around_leases(&mut self, node: &Node) {
        let mut open = vec![node];
        while let Some(node) = open.pop() {
            match self.first_leased(node) {
                Some(_) => open.extend(node.children()),
                None => self.operations.push(WriteOperation::Remove(node.key().clone())),
            }
        }
    }

    /// Returns the first key at or below `node` that belongs to a lock or lease.
    fn first_leased<'n>(&self, node: &'n Node) -> Option<&'n Node> {
        std::iter::once(node)
            .chain(node.descendants_with_hidden())
            .find(|node| node.is_kept_alive() || self.is_mirror && may_be_renewed(node))
    }

    /// Adds the operations that write all of `content` at `key`. The caller has removed any node that is in
    /// the way. Fails if a value is `[secret]`, the placeholder of a redacted secret.
    fn write(&mut self, key: &Key, content: &Content) -> Result<(), Error> {
        match (content, content.children()) {
            // Refuse to store the placeholder `[secret]`. It probably comes from an export with redacted
            // secrets, and would overwrite the real secret.
            (Content::Value(leaf), _) if leaf.bytes == REDACTED.as_bytes() => {
                return Err(Error::Refused { key: key.clone(), reason: REDACTED_ERROR.to_owned() });
            }
            (Content::Value(leaf), _) => self.operations.push(WriteOperation::Set {
                key: key.clone(),
                value: leaf.bytes.clone(),
                is_secret: leaf.is_secret,
            }),
            (_, Some(children)) if !children.is_empty() => {
                for (name, child) in &children {
                    self.write(&content::below(key, name)?, child)?;
                }
            }
            _ => self.operations.push(WriteOperation::MakeDirectory(key.clone())),
        }
        Ok(())
    }

    /// Adds the operations to `transaction`, with the condition that nothing at or below `dir` has changed
    /// since `view`.
    pub(crate) fn add_to<'a>(&self, transaction: Transaction<'a>, dir: &Key, view: &View) -> Transaction<'a> {
        let mut transaction = transaction.check_unchanged(dir, view);

        for operation in &self.operations {
            transaction = match operation {
                WriteOperation::Remove(key) => transaction.remove(key, |delete| delete.recursive()),
                WriteOperation::Set { key, value, is_secret } => {
                    transaction.put(key, |put| put.value(value).secret_if(*is_secret))
                }
                WriteOperation::MakeDirectory(key) => transaction.put(key, |put| put.dir()),
            };
        }
        transaction
    }
}

/// Whether a list with these `items` has the same keys as some edits of single values would leave.
fn may_look_like_edits(items: &[Content]) -> bool {
    let is_one_value = |item: &Content| item.leaves().take(2).count() == 1;
    !items.is_empty()
        && items.iter().all(|item| is_one_value(item) && (items.len() == 1 || item.as_directory().is_some()))
}

/// Returns the error for a write that would delete the leased `key`.
fn leased_key_error(key: &Key) -> Error {
    let reason = "a lock or lease has this key, and the write would end it: release it first";
    Error::Refused { key: key.clone(), reason: reason.to_owned() }
}
