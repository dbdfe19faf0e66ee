//! [`EntryCodec`]: converts between the values of a table and the nodes that store them.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::refused;
use super::secret_marks::without_secret;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;
use crate::store::{IntoValue, WeakStore};
use crate::typed::convert::content::{self, Content};
use crate::typed::convert::{de, ser};
use crate::typed::entries::ReadEntry;
use crate::typed::secret;

/// The format of a table's values.
pub(super) struct EntryCodec<T> {
    read: Arc<ReadEntry<T>>,
    write: Box<WriteEntry<T>>,
    /// Whether the entries are tasks, about which errors give other advice.
    pub(super) is_of_queue: bool,
    /// Whether entries are usually directories, for which a lookup in the index of files is a wasted cache miss.
    pub(super) writes_directories: bool,
}

type WriteEntry<T> = dyn Fn(&Key, &T) -> Result<Content, Error> + Send + Sync;

impl<T> EntryCodec<T> {
    /// The format of [`Store::table`](crate::Store::table), with one key per field.
    pub(super) fn fields(store: WeakStore) -> Self
    where
        T: Serialize + DeserializeOwned,
    {
        Self {
            read: Arc::new(move |node| {
                de::read_entry(node).map_err(|error| without_secret(&store, node, error))
            }),
            write: Box::new(|key, value| {
                ser::content_with_marked_secrets(value).map_err(|error| error.refusal(key))
            }),
            is_of_queue: false,
            writes_directories: true,
        }
    }

    /// The format of [`Store::table_with`](crate::Store::table_with), with one value per entry.
    pub(super) fn custom<V: IntoValue, R: fmt::Display, W: fmt::Display>(
        store: WeakStore,
        read: impl Fn(&Node) -> Result<T, R> + Send + Sync + 'static,
        write: impl Fn(&T) -> Result<V, W> + Send + Sync + 'static,
    ) -> Self {
        let write = Arc::new(move |key: &Key, value: &T| {
            let (bytes, is_secret) = secret::watch_for_secrets(|| secret::exposed(|| write(value)));
            let mut content = Content::untyped(bytes.map_err(|error| refused(key, error))?.into_value());
            if let Content::Value(leaf) = &mut content {
                leaf.is_secret = is_secret;
            }
            Ok(content)
        });

        let write_back = Arc::clone(&write);
        let read_entry = move |node: &Node| {
            let value = read(node).map_err(|error| match node.is_dir() {
                true => unreadable(
                    node,
                    format_args!("{error}; the entry is a directory, as `Store::table` writes it"),
                ),
                false => unreadable(node, error),
            })?;
            // `T` need not be `PartialEq`, so results are compared by their encodings.
            let encoding_of = |other: &Node| write_back(node.key(), &read(other).ok()?).ok();
            if node.is_dir() && ignores_children(node, &encoding_of) {
                let reason = "this entry is a directory, but the table stores each entry as one value: \
                    replace it with `Table::insert`, or remove it";
                return Err(unreadable(node, reason));
            }
            Ok(value)
        };

        Self {
            read: Arc::new(move |node| read_entry(node).map_err(|error| without_secret(&store, node, error))),
            write: Box::new(move |key, value| write(key, value)),
            is_of_queue: false,
            writes_directories: false,
        }
    }

    pub(super) fn reader(&self) -> Arc<ReadEntry<T>> {
        Arc::clone(&self.read)
    }

    pub(super) fn decode(&self, entry: Option<&Node>) -> Result<Option<T>, Error> {
        entry.map(&*self.read).transpose()
    }
}

impl<T: PartialEq> EntryCodec<T> {
    pub(super) fn encode(&self, key: &Key, value: &T) -> Result<Content, Error> {
        (self.write)(key, value).map_err(|error| self.with_advice(error))
    }

    /// Fails unless `content`, which is the encoding of `value`, reads back as an equal value.
    pub(super) fn verify(&self, key: &Key, value: &T, content: &Content) -> Result<(), Error> {
        self.verify_node(value, content, &content.to_node(key))
    }

    /// Like [`EntryCodec::verify`], if `content` is stored as `node`.
    pub(super) fn verify_node(&self, value: &T, content: &Content, node: &Node) -> Result<(), Error> {
        let key = node.key();
        if content.existing().is_none() {
            let reason = match self.is_of_queue {
                true => "a task cannot be `None`: wrap it in a struct or an enum",
                false => "an entry cannot be `None`: use `Table::remove`",
            };
            return Err(refused(key, reason));
        }
        let read = (self.read)(node).map_err(|error| self.with_advice(error))?;
        if read == *value {
            return Ok(());
        }

        // Encode the other value, too, in order to name the field that differs.
        let reason = "this value would not be equal when it is read back";
        Err(match content.difference(&self.encode(key, &read)?) {
            Some(path) => self.with_advice(refused(&content::below(key, &path)?, reason)),
            None => refused(
                key,
                format!("{reason}; avoid NaN, `Some(None)`, and data in fields that serde skips"),
            ),
        })
    }

    /// Turns an error of `read` or `write` into the refusal of a write.
    fn with_advice(&self, error: Error) -> Error {
        let custom = if self.is_of_queue { "Store::queue_with" } else { "Store::table_with" };
        let advice = if self.writes_directories {
            format!("for values that do not fit one key per field, use `{custom}` and JSON")
        } else {
            format!(
                "change the value, or give `{custom}` a format that preserves it \
                (for fractions, serde_json needs its feature `float_roundtrip`)"
            )
        };
        match error {
            Error::Refused { key, reason } | Error::Unreadable { key, reason } => {
                Error::Refused { key, reason: format!("{reason}; {advice}") }
            }
            error => error,
        }
    }
}

/// Whether the application's reader has taken the directory `entry` for an empty value, which is what
/// [`Node::value`] returns for it. `result_of` returns what the reader makes of a node.
fn ignores_children(entry: &Node, result_of: &dyn Fn(&Node) -> Option<Content>) -> bool {
    let Some(result) = result_of(entry) else { return false };
    let has_same_result = |other: Content| result_of(&other.to_node(entry.key())).as_ref() == Some(&result);

    if !has_same_result(Content::untyped([])) {
        return false;
    }
    // A reader that understands directories gives that result, too, if the directory holds its defaults. But such a
    // reader notices other children, whether it expects numbers, bools or texts.
    ["0", "1", "true", "false"].into_iter().all(|value| has_same_result(altered(Content::of(entry), value)))
}

/// Returns `content` with `value` in each file, and with one more such file in each directory.
fn altered(content: Content, value: &str) -> Content {
    let Content::Directory(children) = content else { return Content::untyped(value) };
    let added = (children.len().to_string(), Content::untyped(value));
    Content::directory(children.into_iter().map(|(name, child)| (name, altered(child, value))).chain([added]))
}

fn unreadable(entry: &Node, reason: impl fmt::Display) -> Error {
    Error::Unreadable { key: entry.key().clone(), reason: reason.to_string() }
}
