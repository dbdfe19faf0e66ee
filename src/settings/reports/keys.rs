//! [`KeyReport`]: the keys that the type of one replica reads, those that it does not know, and its secrets.
//!
//! A report has no values and no indexes. So an edit of a value leaves it as it is, and replicas of one program have
//! equal ones. A member keeps it in its record, and a mirror sends it to its member.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::model::codec;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::settings::convert::names;
use crate::settings::convert::shape::{Kind, Shape};
use crate::settings::convert::source::{Layer, Source};
use crate::settings::layers::unknown::LocalKey;
use crate::settings::live::directory;
use crate::settings::live::reader::{Reader, Snapshot};

/// Version of the encoding, and its first byte. 1 and 2 are those of the record around it.
const FORMAT: u8 = 3;

/// Maximum length of the keys in each list of a report, since a member writes them after each edit.
const LISTED_BYTES_MAX: usize = 16 << 10;

/// Maximum length of the unknown keys of the file and the environment. They have a limit of their own, so that a
/// large file which several programs share cannot crowd out a typo in the store.
const LOCAL_BYTES_MAX: usize = 4 << 10;

/// Maximum number of paths that are traced for a report.
const TRACES_MAX: usize = 10_000;

/// Maximum length of a name that is compared with the known ones.
const NEAREST_BYTES_MAX: usize = 100;

/// Name in a pattern that stands for each entry of a map or list.
pub(crate) const ANY: &str = "*";

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct KeyReport {
    /// Name of the layer that each value comes from.
    pub(crate) origins: BTreeMap<Key, String>,
    /// Keys of the store that the type ignores, with the nearest that it knows.
    pub(crate) unknown: BTreeMap<Key, Option<Key>>,
    /// The same for the file and the environment. In the encoding, these are a part of `unknown`: see
    /// [`LocalKey::encode`].
    #[serde(skip)]
    pub(crate) unknown_local: BTreeMap<LocalKey, Option<Key>>,
    /// Patterns of the keys that are or would be read as a [`Secret`](crate::settings::Secret).
    pub(crate) secrets: BTreeSet<Key>,
    pub(crate) is_truncated: bool,
}

impl KeyReport {
    /// Returns the encoded report about the `active` value. The unknown keys are those of the `newest` directory, since a
    /// misspelt key can be the reason why that is refused.
    pub(crate) fn encode<T>(reader: &Reader<T>, active: &Snapshot<T>, newest: &Node) -> Vec<u8> {
        let mut report = Walk::run(reader, active, &active.node);
        if !newest.is_same(&active.node) {
            report.unknown = Walk::run(reader, active, newest).unknown;
        }
        report.pack_local_keys();
        codec::encode(&(FORMAT, report))
    }

    /// Moves `unknown_local` into `unknown`, as far as it fits.
    fn pack_local_keys(&mut self) {
        // Variables come first, because a file can have far more keys that are meant for other programs.
        let mut local_keys = Vec::from_iter(std::mem::take(&mut self.unknown_local));
        local_keys.sort_by_key(|(local, _)| local.variable.is_none());

        let mut bytes = 0;
        for (local, nearest) in local_keys {
            let Some(encoded) = local.encode() else { continue };
            bytes += encoded.len();
            if bytes > LOCAL_BYTES_MAX {
                self.is_truncated = true;
                return;
            }
            self.unknown.insert(encoded, nearest);
        }
    }

    /// Reverses [`KeyReport::pack_local_keys`].
    fn unpack_local_keys(&mut self) {
        for (key, nearest) in std::mem::take(&mut self.unknown) {
            match LocalKey::decode(&key) {
                Some(local) => self.unknown_local.insert(local, nearest),
                None => self.unknown.insert(key, nearest),
            };
        }
    }

    /// Returns an encoded report that has only `secrets`.
    pub(crate) fn of_secrets(secrets: BTreeSet<Key>) -> Vec<u8> {
        codec::encode(&(FORMAT, Self { secrets, is_truncated: true, ..Self::default() }))
    }

    /// Decodes reports that follow each other, up to one of a later format.
    pub(crate) fn decode_all(mut bytes: &[u8]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            let (mut report, length): (Self, _) =
                codec::decode_prefix(bytes.strip_prefix(&[FORMAT])?).ok()?;
            bytes = &bytes[1 + length..];
            report.unpack_local_keys();
            Some(report)
        })
    }

    /// Returns the secrets of all reports in `bytes`.
    pub(crate) fn secrets(bytes: &[u8]) -> BTreeSet<Key> {
        Self::decode_all(bytes).flat_map(|report| report.secrets).collect()
    }
}

/// Walk over the keys of all layers, and over those that the type could read.
struct Walk<'a, T> {
    reader: &'a Reader<T>,
    active: &'a Snapshot<T>,
    /// The directory in the store.
    stored: &'a Node,
    /// Names from the directory down to the current key, and the visitors of the keys above it.
    path: Vec<&'a str>,
    visitors: Vec<&'static str>,
    report: KeyReport,
    /// Length of the keys with an origin, and of the unknown ones.
    listed_bytes: [usize; 2],
    traces: usize,
}

impl<'a, T> Walk<'a, T> {
    fn run(reader: &Reader<T>, active: &Snapshot<T>, node: &Node) -> KeyReport {
        let content = reader.with_file(node);
        let source = Source::new(reader.layers(node, &content));
        let exists = source.has_variables() || !directory::is_missing(&content);
        let source = exists.then_some(source);
        let (path, visitors, report) = Default::default();
        let mut walk =
            Walk { reader, active, stored: node, path, visitors, report, listed_bytes: [0; 2], traces: 0 };
        walk.visit(Some(node.key()), node.key(), (reader.trace)(&[]), source);
        // The reading has found those in content that cannot be traced.
        for key in &active.unknown {
            walk.report.origins.remove(key);
            walk.add_unknown(key, None);
        }
        // It is better to mask too much than to miss a secret.
        let has_secrets = !walk.report.secrets.is_empty() || !active.secrets.is_empty();
        let are_many = codec::encoded_len(&walk.report.secrets) > LISTED_BYTES_MAX;
        if are_many || (has_secrets && walk.traces >= TRACES_MAX) {
            walk.report.secrets = BTreeSet::from([node.key().clone()]);
        }
        walk.report
    }

    /// Visits the current path. Without a `key`, nothing is listed there, and only secrets are searched for.
    fn visit(&mut self, key: Option<&Key>, pattern: &Key, shape: Shape, source: Option<Source<'a>>) {
        // The trace finds no secret in a buffer or in a text, but the reading has found the key around it.
        let levels =
            if shape.kind == Kind::Opaque { usize::MAX } else { usize::from(shape.kind == Kind::Value) };
        let was_read = |source: Source<'_>| {
            and_above(source.node.key()).take(levels).any(|key| self.active.secrets.contains(&key))
        };
        // The names below a secret are a part of it.
        let is_secret = shape.kind == Kind::Secret || source.is_some_and(was_read);
        self.report.secrets.extend(is_secret.then(|| pattern.clone()));

        let is_endless = source.is_none() && self.visitors.contains(&shape.visitor);
        // An option that is `None` is one key.
        let parent = key.filter(|_| source.is_some() || !shape.is_optional);
        self.visitors.push(shape.visitor);
        let has_listed = !is_secret && !is_endless && self.descend(parent, pattern, shape.kind, source);
        self.visitors.pop();
        if let Some(key) = key.filter(|key| !has_listed && self.reserve(key, false)) {
            let origin = source.map_or("default", |source| match source.layer() {
                Layer::Environment => "environment",
                Layer::Store => "store",
                Layer::EnvironmentDefault => "environment-default",
                Layer::File => "file",
            });
            self.report.origins.insert(key.clone(), origin.to_owned());
        }
    }

    /// Visits the children that exist, and then those that could. Returns whether one of them is listed.
    fn descend(&mut self, key: Option<&Key>, pattern: &Key, kind: Kind, source: Option<Source<'a>>) -> bool {
        let known = match kind {
            Kind::Value => return false,
            Kind::Struct(names) | Kind::Enum(names) => names,
            // Maps with text or numbers as keys accept this name.
            Kind::Map | Kind::List => &["0"],
            _ => &[],
        };
        let existing = source.map(|source| source.entries(kind));
        let (is_collection, is_struct) =
            (matches!(kind, Kind::Map | Kind::List), matches!(kind, Kind::Struct(_)));
        let existing = existing.into_iter().flatten().map(|(name, source)| (name, Some(source)));
        let (mut has_listed, mut read_fields) = (false, BTreeSet::new());
        let below = |name: &str| key?.join(name).ok();
        for (name, source) in existing.chain(known.iter().map(|name| (*name, None))) {
            self.report.is_truncated |= self.traces >= TRACES_MAX;
            // An entry that cannot be listed any more matters only for its secrets.
            let is_entry = source.is_some() && (is_collection || kind == Kind::Opaque);
            let is_needless = is_entry && self.report.is_truncated && self.active.secrets.is_empty();
            let node_name = if source.is_some() { name.into() } else { names::encode(name) };
            let Ok(pattern) = pattern.join(if is_collection { ANY } else { &node_name }) else { continue };
            if self.traces >= TRACES_MAX || is_needless {
                continue;
            }
            self.traces += 1;
            self.path.push(name);
            let (shape, child) = ((self.reader.trace)(&self.path), below(&node_name));
            // With `deny_unknown_fields`, the trace fails at the name.
            let is_denied =
                is_struct && shape.kind == Kind::Opaque && !known.contains(&&*names::decode(name));
            if shape.kind != Kind::Ignored && !is_denied {
                // A field has no default if it exists, also under an alias.
                let is_default = is_struct && !read_fields.contains(&shape.field);
                read_fields.extend(source.map(|_| shape.field));
                let child = child.filter(|_| source.is_some() || is_default);
                has_listed |= child.is_some();
                self.visit(child.as_ref(), &pattern, shape, source);
            } else if let Some(child) = child
                && source.is_some()
            {
                self.add_unknown(&child, nearest(name, known).and_then(below));
            }
            self.path.pop();
        }
        has_listed
    }

    /// Lists a key that the type ignores, once for each layer that contains it. An earlier entry is kept.
    fn add_unknown(&mut self, key: &Key, nearest: Option<Key>) {
        let dir = self.stored.key();
        let is_stored = key::below(key, dir).is_some_and(|path| self.stored.descendant(path).is_some());
        if is_stored && !self.report.unknown.contains_key(key) && self.reserve(key, true) {
            self.report.unknown.insert(key.clone(), nearest.clone());
        }

        let listed = &mut self.report.unknown_local;
        for local in LocalKey::find_all(self.reader, dir, key) {
            // The key of a variable is found both in lower case and as the type spells it.
            let is_listed =
                local.variable.is_some() && listed.keys().any(|other| other.variable == local.variable);
            if !is_listed {
                listed.entry(local).or_insert_with(|| nearest.clone());
            }
        }
    }

    /// Counts a key that is to be listed. Returns whether there is space for it.
    fn reserve(&mut self, key: &Key, is_unknown: bool) -> bool {
        let bytes = &mut self.listed_bytes[usize::from(is_unknown)];
        *bytes += key.len();
        self.report.is_truncated |= *bytes > LISTED_BYTES_MAX;
        *bytes <= LISTED_BYTES_MAX
    }
}

/// Returns `key` and the directories above it.
pub(crate) fn and_above(key: &Key) -> impl Iterator<Item = Key> {
    std::iter::successors(Some(key.clone()), Key::parent)
}

/// Returns the one of `known` with the smallest edit distance from `name`, unless more than half of it differs.
fn nearest<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    let distance = |known: &str| {
        let mut row: Vec<usize> = (0..=known.len()).collect();
        for (done, byte) in name.bytes().take(NEAREST_BYTES_MAX).enumerate() {
            let mut diagonal = std::mem::replace(&mut row[0], done + 1);
            for (at, other) in known.bytes().enumerate() {
                let replaced = diagonal + usize::from(!byte.eq_ignore_ascii_case(&other));
                diagonal = row[at + 1];
                row[at + 1] = replaced.min(row[at] + 1).min(diagonal + 1);
            }
        }
        row[known.len()]
    };
    let (distance, nearest) = known.iter().map(|known| (distance(known), *known)).min()?;
    (2 * distance <= name.len().max(nearest.len())).then_some(nearest)
}
