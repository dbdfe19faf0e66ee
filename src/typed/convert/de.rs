//! Deserializes Rust values from the store's files and directories.
//!
//! A directory is read as a map, a struct, a list, or an enum variant with data. A file is read as a single
//! value: see [`Scalar`]. If the target type does not say which of these it expects, [`Hints`] finds out in
//! several *passes*, some of which offer a placeholder, a [`Probe`], instead of a value.

use std::borrow::Cow;
use std::cmp::Reverse;

use foldhash::HashSet;
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error as _, Expected, MapAccess, SeqAccess, Unexpected,
    Visitor,
};

use super::forward::{forward_scalars, forward_similar_types};
use super::hints::{Choice, Experiment, Hints, POISON, content, identity};
use super::probe::{self, Probe};
use super::read_error::{MISSING, Name, Names, ReadError, Result};
use super::rejection::{EXPECTED_ENUM, ExpectedKind};
use super::scalar::Scalar;
use super::shape::{identifier_id, may_be_tagged};
use super::source::{Layer, Layers, Source};
use super::trial::Marker;
use super::value_types::ValueType;
use super::{json, names};
use crate::base::collections::sort;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;
use crate::store::{Store, View};
use crate::typed::directory;
use crate::typed::secret;

/// Maximum depth of directories, so that no content of the store can overflow the stack.
pub(crate) const DEPTH_MAX: usize = 100;

const PREFETCHED_FIELDS: usize = 16;

impl Node {
    /// Deserializes this node as `T`. A directory becomes a struct, map or list, and a value is parsed as the
    /// type that `T` expects.
    ///
    /// | type | node |
    /// | --- | --- |
    /// | number, `bool`, unit variant of an enum | value; surrounding whitespace is ignored |
    /// | `bool` | `true`, `yes`, `on` or `1`, and `false`, `no`, `off` or `0`, in any case; in an untagged enum only `true` and `false` |
    /// | `String`, `char`, address, path | value, unchanged |
    /// | `Duration` | value with units, such as `30s`, `250ms` or `1h30m` |
    /// | `Option` | `None` if the node does not exist; an empty value is `Some` |
    /// | struct, map | directory; nodes that a struct does not know are ignored |
    /// | list | directory, sorted by name, or by number if all names are numbers; or a value in JSON, such as `["a", "b"]` |
    /// | other variants of an enum | directory with one child: the name is the variant, the node its content |
    ///
    /// Hidden nodes are ignored. A map key that is not a valid node name is percent-encoded: `a/b` is
    /// `a%2Fb`, `_x` is `%5Fx`, and the empty key is `%`.
    ///
    /// A few types need care:
    ///
    /// - Tuples and arrays are lists. Extra items are an error, except that settings report extra items in
    ///   the store as [unknown](crate::settings::Live::unknown).
    /// - `serde_json::Value` is read as text and maps only. So [`write_checked`](crate::Transaction::write_checked)
    ///   refuses numbers, bools and lists in it.
    ///   Settings [keep the types](crate::settings#types) instead.
    /// - With `flatten`, `tag` or `untagged`, the items of a list must be named `0`, `1`, `2` and so on. Each
    ///   number or list costs one more pass over the type, so the time is quadratic: 1,000 numbers in one
    ///   such value take seconds. Give a large map a field of its own.
    /// - Under `flatten` or `tag`, a `bool` inside a [`Secret`](crate::settings::Secret) or a JSON list must be `true`
    ///   or `false`.
    /// - A flattened `Option` is `None` if one of its required keys is missing. An invalid value is an error.
    /// - An untagged enum becomes the first variant that matches. In a flattened untagged enum, a value is an
    ///   error if one variant rejects it and no other variant reads it.
    ///
    /// # Errors
    ///
    /// [`Error::Unreadable`] with the key that cannot be deserialized, and the reason.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// #[derive(serde::Deserialize)]
    /// struct App {
    ///     port: u16,
    ///     timeout: Duration,
    /// }
    ///
    /// let store = spinney::Store::in_memory();
    /// store.txn().set("/app/port", 8080).set("/app/timeout", "1.5s").commit()?;
    /// let app: App = store.get("/app")?.deserialize()?;
    /// assert_eq!((app.port, app.timeout), (8080, Duration::from_millis(1500)));
    ///
    /// store.set("/app/port", "http")?;
    /// let error = store.get("/app")?.deserialize::<App>().err().expect("`http` is no port");
    /// assert_eq!(
    ///     error.to_string(),
    ///     "cannot read /app/port: \"http\" is not a whole number from 0 to 65535",
    /// );
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn deserialize<'de, T: Deserialize<'de>>(&'de self) -> Result<T, Error> {
        read(self)
    }
}

/// # Read a key as a type
impl Store {
    /// Deserializes the file or directory at `key` as `T`, by the rules of [`Node::deserialize`]. Returns
    /// `None` only if the key does not exist, so that a default never hides a bad value. Like [`Store::get`],
    /// it reads from local memory.
    ///
    /// This call **does not see the layers of [settings](Store::settings)**, such as defaults, files and
    /// environment variables. It also returns a stored value that the settings have rejected. For the values
    /// in effect, use [`Live::load`](crate::settings::Live::load).
    ///
    /// # Errors
    ///
    /// - [`Error::Unreadable`] if the content cannot be deserialized as `T`.
    /// - The errors of [`Store::get`], except for [`Error::KeyNotFound`].
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let threads: u32 = store.get_as("/app/threads")?.unwrap_or(4);
    /// assert_eq!(threads, 4);
    ///
    /// store.set("/app/threads", 8)?;
    /// assert_eq!(store.get_as::<u32>("/app/threads")?, Some(8));
    ///
    /// store.set("/app/threads", "eight")?;
    /// assert!(store.get_as::<u32>("/app/threads").is_err());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn get_as<T: DeserializeOwned>(&self, key: impl AsRef<str>) -> Result<Option<T>, Error> {
        deserialize_if_found(self.get(key))
    }
}

impl View {
    /// Deserializes the file or directory at `key` as `T`. Returns `None` only if the key does not exist in
    /// this view. Like [`Store::get_as`], it does not see the layers of settings.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::get_as`].
    pub fn get_as<T: DeserializeOwned>(&self, key: impl AsRef<str>) -> Result<Option<T>, Error> {
        deserialize_if_found(self.get(key))
    }
}

fn deserialize_if_found<T: DeserializeOwned>(found: Result<Node, Error>) -> Result<Option<T>, Error> {
    match found {
        Ok(node) => read_entry(&node).map(Some),
        Err(Error::KeyNotFound { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Like [`read`], but also reads the file of [`Table::announce`](crate::Table::announce), which expires and holds a
/// directory as JSON.
pub(crate) fn read_entry<T: DeserializeOwned>(node: &Node) -> Result<T, Error> {
    // Most of the time goes to cache misses. Here they overlap.
    node.entries()
        .into_iter()
        .flat_map(|fields| fields.iter().take(PREFETCHED_FIELDS))
        .for_each(Node::prefetch);
    read(node).or_else(|error| match node.deadline().and(node.text()).and_then(json::object_in) {
        Some(content) => read(&content.to_node(node.key())),
        None => Err(error),
    })
}

pub(crate) fn read<'de, T: Deserialize<'de>>(node: &'de Node) -> Result<T, Error> {
    let layers = Layers::single(node);
    Ok(read_with(layers, &Hints::new(layers))?)
}

fn read_with<'de, T: Deserialize<'de>>(layers: Layers<'de>, hints: &Hints<'de>) -> Result<T> {
    let top = NodeDeserializer { source: Source::new(layers), hints, depth: 0 };
    let result = hints.search(false, || {
        hints.secrets.take();
        top.pass()
    });
    result.map_err(|error| error.at(layers.content.key()))
}

/// A deserialized settings value, along with the keys that its type ignored, read as ordinary values, or read
/// as secrets.
pub(crate) struct Deserialized<T> {
    pub(crate) value: T,
    /// The keys that the type has ignored, whether they came from the store, the file or the environment.
    pub(crate) unknown: Vec<Key>,
    /// The keys whose values are safe to publish in a settings record, because they were read as a single
    /// value outside any [`Secret`](crate::settings::Secret), and from the store. The set is empty
    /// if a secret was read whose exact key is unknown.
    pub(crate) plain: HashSet<Key>,
    /// The keys that were deserialized as a `Secret`. For a flattened or untagged type, serde first copies
    /// the values into a buffer, so we cannot see which key a secret came from. The key of the enclosing
    /// value is listed instead.
    pub(crate) secrets: HashSet<Key>,
}

/// Deserializes the merged `layers` as `T`. The names of environment variables match fields regardless of
/// case, and `_` matches `-`.
pub(crate) fn read_layers<'de, T: Deserialize<'de>>(layers: Layers<'de>) -> Result<Deserialized<T>> {
    let mut hints = Hints::new(layers);
    hints.lists_plain = true;
    let value = read_with(layers, &hints)?;
    hints.save_choices(true);

    // A secret whose key is unknown may have been parsed out of any ordinary string, such as embedded JSON.
    // In that case no value is safe to publish.
    let secrets = hints.secrets.take();
    let plain = if secrets.values().any(|is_unlocated| *is_unlocated) {
        HashSet::default()
    } else {
        hints.plain.take().into_iter().collect()
    };
    Ok(Deserialized { value, unknown: hints.unknown.take(), plain, secrets: secrets.into_keys().collect() })
}

#[derive(Clone, Copy)]
struct NodeDeserializer<'de, 'h> {
    source: Source<'de>,
    hints: &'h Hints<'de>,
    /// How many directories this node lies below the node at which deserialization started.
    depth: usize,
}

impl<'de, 'h> NodeDeserializer<'de, 'h> {
    /// Returns the node being read. If it is being deserialized into a `Secret`, also records its key, so
    /// that reports about the settings can hide its value.
    fn node(self) -> &'de Node {
        if secret::locate() {
            self.hints.secrets.borrow_mut().entry(self.source.node.key().clone()).or_default();
        }
        self.source.node
    }

    /// Returns the marker that a trial has put at this node, if any.
    fn marker(self) -> Option<Marker> {
        self.hints.trial.and_then(|_| Marker::in_node(self.source.node))
    }

    fn note_buffer(self) {
        if let Some(trial) = self.hints.trial {
            trial.note_buffer();
        }
    }

    fn note_tag<T>(self, variant: &T) {
        if let Some(trial) = self.hints.trial {
            trial.note_tag(self.source.node.key(), identifier_id(variant));
        }
    }

    /// Rejects a marker in the same way as serde does if it finds one in its buffer.
    fn reject_marker(self, expected: &dyn Expected) -> Result<()> {
        match self.marker() {
            Some(_) => Err(ReadError::invalid_type(Unexpected::NewtypeStruct, expected)),
            None => Ok(()),
        }
    }

    /// Makes one pass over the node, with the choices that earlier passes have recorded in `self.hints`.
    fn pass<V: Deserialize<'de>>(self) -> Result<V> {
        let (result, has_unlocated) = secret::with_unlocated(|| V::deserialize(self));
        if has_unlocated {
            self.hints.secrets.borrow_mut().insert(self.source.node.key().clone(), true);
        }
        result
    }

    /// Deserializes the node as `V`, a field or element of a larger value, in as many passes as necessary.
    fn read<V: Deserialize<'de>>(self) -> Result<V> {
        self.hints.search(true, || self.pass()).map_err(|error| error.at(self.node().key()))
    }

    /// Returns a deserializer for this node's value, or fails if it has no UTF-8 value. Also marks the value
    /// as safe to publish in a settings record, unless it is part of a secret or does not come from the store.
    fn scalar(self) -> Result<Scalar<'de>> {
        let scalar = self.file()?;
        let is_stored = self.source.stored.is_some() && !self.source.is_above_store();
        if is_stored && !secret::locate() && self.hints.lists_plain {
            self.hints.plain.borrow_mut().push(self.node().key().clone());
        }
        Ok(scalar)
    }

    /// Returns a deserializer for the text stored in this node. Fails if the node is missing, a directory, or
    /// not UTF-8.
    fn file(self) -> Result<Scalar<'de>> {
        let node = self.node();
        match node.text() {
            Some("") => Ok(self.text(content(node))),
            Some(text) => Ok(self.text(text)),
            None if directory::is_missing(node) => Err(ReadError::custom(MISSING)),
            None if node.is_dir() => Err(ReadError::custom("expected a value, but found a directory")),
            None => Err(ReadError::custom("the value is not UTF-8")),
        }
    }

    /// Returns a deserializer for `text`, which is a node's value or name. If an earlier pass showed that the
    /// target type rejects this text as a string, the deserializer presents it as a bool, number or similar
    /// instead.
    fn text(self, text: &'de str) -> Scalar<'de> {
        match self.hints.choice(text) {
            Some(Choice::Bool(boolean)) => Scalar { text: boolean.to_string().into(), is_typed: true },
            choice => Scalar { text: Cow::Borrowed(text), is_typed: choice == Some(Choice::Typed) },
        }
    }

    /// Wraps `children` so that serde can read them as a map or list. Fails if directories are nested too
    /// deeply.
    fn access(self, children: Vec<(&'de str, Source<'de>)>) -> Result<ChildAccess<'de, 'h>> {
        if self.depth == DEPTH_MAX {
            return Err(ReadError::custom(format_args!("more than {DEPTH_MAX} directories are nested")));
        }

        Ok(ChildAccess {
            parent: self,
            prepared: Default::default(),
            rest: children.into_iter(),
            value: None,
        })
    }

    fn entry(self, (name, source): (&'de str, Source<'de>)) -> ChildEntry<'de, 'h> {
        let name = match (names::decode(name), self.hints.choice(name)) {
            (_, Some(Choice::Named(text))) => Scalar { text, is_typed: false },
            (Cow::Borrowed(name), _) => self.text(name),
            (text, _) => Scalar { text, is_typed: false },
        };
        ChildEntry { name, child: Self { source, depth: self.depth + 1, ..self }, probe: None }
    }

    /// Wraps `children` so that serde can read them as a map. This is for a target type that may be a struct
    /// but does not list its fields, such as one with `#[serde(flatten)]`.
    ///
    /// If a key is set only by an environment variable, we do not know how the type spells the field. So we
    /// offer every possible spelling, each with a probe as its value. The type ignores the wrong spellings
    /// and rejects the probe under the right spelling, which the next pass then uses.
    fn access_fields(self, children: Vec<(&'de str, Source<'de>)>) -> Result<ChildAccess<'de, 'h>> {
        let mut children = self.with_duplicate(children);
        if self.hints.trial.is_some() {
            sort::by_key(&mut children, |(_, child)| {
                Marker::in_node(child.node) == Some(Marker::InvalidAndLast)
            });
        }
        if !self.source.has_variables() {
            return self.access(children);
        }

        let mut entries = Vec::with_capacity(children.len());
        for (name, source) in children {
            let entry = self.entry((name, source));
            let ChildEntry { child, .. } = entry;
            let is_variable = child.source.is_variable && std::ptr::eq(name, child.source.node.name());
            let is_undecided = is_variable && self.hints.choice(name).is_none();
            let spellings = if is_undecided { probe::spellings(name) } else { Vec::new() };
            let probe = if spellings.is_empty() { None } else { self.hints.probe(name, Some(Choice::Plain)) };
            entries.push(ChildEntry { probe, ..entry });

            for spelling in spellings {
                let choice = Choice::Named(spelling.clone().into());
                let Some(probe) = self.hints.probe(name, Some(choice)) else { break };
                let name = Scalar { text: spelling.into(), is_typed: false };
                entries.push(ChildEntry { name, child, probe: Some(probe) });
            }
        }
        Ok(ChildAccess { prepared: entries.into_iter(), ..self.access(Vec::new())? })
    }

    /// Repeats the child that the current [`Experiment`] offers twice, if there is one.
    fn with_duplicate(self, mut children: Vec<(&'de str, Source<'de>)>) -> Vec<(&'de str, Source<'de>)> {
        if let Some(Experiment::Duplicate(nodes)) = self.hints.experiment.get()
            && let Some(at) = children.iter().position(|(_, child)| nodes.contains(&identity(child.node)))
        {
            children.insert(at, children[at]);
        }
        children
    }

    /// Passes the directory to `visitor` as a list. A tuple may leave items unread. Such extra items count as
    /// unknown keys if they come from the store, and are an error if they come from the file or the
    /// environment.
    fn visit_items<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let mut items = self.access(self.with_duplicate(self.source.items()))?;
        let count = items.rest.len();
        let value = visitor.visit_seq(&mut items)?;
        let needed = count - items.rest.len();
        while let Some(ChildEntry { child, .. }) = items.next_child() {
            if child.source.layer() != Layer::Store {
                let reason = format_args!("the list has {count} items, but {needed} are needed");
                return Err(ReadError::custom(reason).at(child.node().key()));
            }
            child.ignore();
        }
        Ok(value)
    }

    /// Records this key as unknown, because the target type does not use it.
    fn ignore(self) {
        // Unknown keys are published to the cluster, to reveal typos. Names inside a secret are secret too,
        // so record such a name only if it is already in the store.
        let key = self.node().key();
        if self.source.stored.is_some() || !secret::locate() {
            self.hints.unknown.borrow_mut().push(key.clone());
        }
    }
}

/// Sorts `children` by the priority of their source. A flattened enum takes the first key that names one of
/// its variants, so this lets a variant in the store win over one in the settings file, for example.
fn sort_by_priority(children: &mut [(&str, Source<'_>)]) {
    sort::by_key(children, |(_, child)| Reverse(child.layer()));
}

/// Hands the children of a directory to serde, as map entries or list items.
struct ChildAccess<'de, 'h> {
    parent: NodeDeserializer<'de, 'h>,
    /// The entries of [`NodeDeserializer::access_fields`], which come instead of `rest`.
    prepared: std::vec::IntoIter<ChildEntry<'de, 'h>>,
    rest: std::vec::IntoIter<(&'de str, Source<'de>)>,
    /// The child whose name serde has just read, and whose value it reads next, with its
    /// [`ChildEntry::probe`].
    value: Option<(NodeDeserializer<'de, 'h>, Option<Probe>)>,
}

impl<'de, 'h> ChildAccess<'de, 'h> {
    fn next_child(&mut self) -> Option<ChildEntry<'de, 'h>> {
        self.rest.next().map(|child| self.parent.entry(child)).or_else(|| self.prepared.next())
    }
}

struct ChildEntry<'de, 'h> {
    name: Scalar<'de>,
    child: NodeDeserializer<'de, 'h>,
    /// Replaces the value if `name` is a guessed spelling of an environment variable. If the target type
    /// rejects the probe, the field exists. If the type skips the probe, the guess was wrong.
    probe: Option<Probe>,
}

impl<'de> MapAccess<'de> for ChildAccess<'de, '_> {
    type Error = ReadError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        let Some(ChildEntry { name, child, probe }) = self.next_child() else { return Ok(None) };
        self.value = Some((child, probe));
        seed.deserialize(name).map(Some).map_err(|error| error.at(child.node().key()))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        match self.value.take().expect("serde reads the key before the value") {
            (_, Some(probe)) => seed.deserialize(probe),
            (child, None) => seed.deserialize(child).map_err(|error| error.at(child.node().key())),
        }
    }

    fn next_value<V: Deserialize<'de>>(&mut self) -> Result<V> {
        match self.value.take().expect("serde reads the key before the value") {
            (_, Some(probe)) => V::deserialize(probe),
            (child, None) => child.read(),
        }
    }

    fn next_entry<K: Deserialize<'de>, V: Deserialize<'de>>(&mut self) -> Result<Option<(K, V)>> {
        let Some(key) = self.next_key()? else { return Ok(None) };
        Ok(Some((key, self.next_value()?)))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.prepared.len() + self.rest.len())
    }
}

impl<'de> SeqAccess<'de> for ChildAccess<'de, '_> {
    type Error = ReadError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let Some(ChildEntry { child, .. }) = self.next_child() else { return Ok(None) };
        seed.deserialize(child).map(Some).map_err(|error| error.at(child.node().key()))
    }

    fn next_element<T: Deserialize<'de>>(&mut self) -> Result<Option<T>> {
        self.next_child().map(|entry| entry.child.read()).transpose()
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.prepared.len() + self.rest.len())
    }
}

impl<'de> Deserializer<'de> for NodeDeserializer<'de, '_> {
    type Error = ReadError;

    forward_similar_types!(except identifier);
    forward_scalars!(except str);

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.hints.has_lost_its_text(self.source) {
            return Err(ReadError::custom("text is needed: put the value in quotes"));
        }
        self.scalar()?.deserialize_str(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.note_buffer();
        match self.marker() {
            // A real newtype struct accepts one level of this marker, so it has as many as possible.
            Some(Marker::Invalid | Marker::InvalidAndLast) if self.depth <= DEPTH_MAX => {
                return visitor.visit_newtype_struct(Self { depth: self.depth + 1, ..self });
            }
            Some(_) => return visitor.visit_none(),
            None => {}
        }

        let source = self.source;
        let content = content(self.node());
        if let Some(Experiment::Poison(node)) = self.hints.experiment.get()
            && node == identity(source.node)
        {
            return visitor.visit_char(POISON);
        }
        if self.hints.is_null(source.node) {
            return visitor.visit_unit();
        }
        let choice = match self.hints.kept_type(source, std::any::type_name::<V::Value>()) {
            Some(kept) if !source.node.is_dir() => return kept.visit(content, visitor),
            Some(ValueType::Plain) => Some(Choice::Plain),
            Some(_) => Some(Choice::Typed),
            None => self.hints.choice(content),
        };
        if !self.node().is_dir() {
            return match self.node().text() {
                Some(_) => self.text(content).deserialize_any(visitor),
                None => self.deserialize_bytes(visitor),
            };
        }

        // serde has not said which type it wants, and a directory can be a list, an enum or a map. Use the
        // choice of an earlier pass. If there is no choice yet and the directory is ambiguous, offer a probe.
        match choice {
            Some(Choice::Typed) if source.has_list_names() => return self.visit_items(visitor),
            Some(Choice::Variant) => return visitor.visit_map(self.access(source.variants(&[]))?),
            None if source.has_list_names() || source.may_choose_variant() => {
                if let Some(probe) = self.hints.probe(content, None) {
                    return probe.deserialize_any(visitor);
                }
            }
            _ => {}
        }
        visitor.visit_map(self.access_fields(self.hints.children(source, &[]))?)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.reject_marker(&visitor)?;
        self.deserialize_str(visitor).inspect(|variant| self.note_tag(variant))
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.node().is_dir() || self.hints.is_null(self.node()) {
            return self.scalar().map(|_| unreachable!("neither has a text"));
        }
        visitor.visit_borrowed_bytes(self.node().value())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let is_missing = directory::is_missing(self.node()) && !self.source.has_variables();
        if is_missing || self.marker() == Some(Marker::Null) || self.hints.is_null(self.source.node) {
            return visitor.visit_none();
        }
        visitor.visit_some(self)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let is_empty_directory = self.node().is_dir() && self.node().children().next().is_none();
        if is_empty_directory { visitor.visit_unit() } else { self.scalar()?.deserialize_unit(visitor) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.node().is_dir() {
            self.visit_items(visitor)
        } else {
            // The list is stored as JSON in a single value, which can contain secrets, even in fields that
            // the target type ignores. Both `scalar()` and `file()` read a value, but `scalar()` would also
            // mark it as safe to publish in a settings record.
            self.file()?.deserialize_seq(visitor)
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if !self.node().is_dir() {
            self.reject_marker(&visitor)?;
            return self.scalar()?.deserialize_map(visitor);
        }

        let mut children = self.hints.children(self.source, &[]);
        if !ExpectedKind::is_struct(&visitor) {
            return visitor.visit_map(self.access(children)?);
        }

        // The target type is a struct, but serde reads it as a map, so it must use `#[serde(flatten)]`.
        sort_by_priority(&mut children);
        let value = visitor.visit_map(self.access_fields(children)?)?;
        self.hints.flattened.set(Some(self.source));
        Ok(value)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, name: Name, fields: Names, visitor: V) -> Result<V::Value> {
        if self.hints.trial.is_some() && may_be_tagged(fields, &visitor) {
            self.note_buffer();
        }
        if self.node().is_dir() {
            visitor.visit_map(self.access(self.hints.children(self.source, fields))?)
        } else {
            self.scalar()?.deserialize_struct(name, fields, visitor)
        }
    }

    /// Reads an enum. A unit variant is stored as a single value that contains its name. Any other variant is
    /// a directory with exactly one child, which is named after the variant.
    fn deserialize_enum<V: Visitor<'de>>(self, name: Name, variants: Names, visitor: V) -> Result<V::Value> {
        if !self.node().is_dir() {
            self.reject_marker(&EXPECTED_ENUM)?;
            return self
                .scalar()?
                .deserialize_enum(name, variants, visitor)
                .inspect(|variant| self.note_tag(variant));
        }

        let chosen = self.source.variants(variants);
        let error = match chosen[..] {
            [_] => return visitor.visit_enum(MapAccessDeserializer::new(self.access(chosen)?)),
            [(first, _), (second, _), ..] => {
                format!("expected only one variant, but found `{first}` and `{second}`")
            }
            [] => "the directory is empty, but must contain a variant".to_owned(),
        };
        Err(ReadError::custom(error))
    }

    /// serde calls this to skip a key that the target type does not know.
    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.ignore();
        visitor.visit_unit()
    }
}
