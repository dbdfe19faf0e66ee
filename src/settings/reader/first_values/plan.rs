//! Decides which first values a directory gets and what its field record says afterwards, and builds the
//! transaction that stores both.
//!
//! The planner does no I/O. It also detects that a field may have been renamed, so that a first value does
//! not silently replace an edited value.

use super::field_record::{FIELD_RECORD_NAME, FieldRecord};
use super::{FirstValues, WHOLE_VALUE_PATH};
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::engine::KeyRefusal;
use crate::error::Error;
use crate::settings::layers::binding::PriorState;
use crate::settings::layers::merge::MergedLayers;
use crate::settings::layers::settings_type::AnyValue;
use crate::settings::layers::stack::is_within;
use crate::settings::reader::SettingsReader;
use crate::store::{Store, Transaction, View};
use crate::typed::convert::content::{self, Children, Content};
use crate::typed::convert::source::{Layer, Source, is_variable_for};
use crate::typed::directory;
use crate::typed::write::DirectoryDiff;

/// How many old keys, and how many new keys, an error message names.
const NAMED_KEYS_MAX: usize = 8;

/// A settings directory after it has received its first values. The content may still be invalid.
pub(crate) struct FirstValuesPlan {
    pub(crate) content: Content,
    /// The paths that get their first value.
    pub(crate) added: Vec<String>,
    /// The paths in `added` that are not written. Replicas have run without these keys, so they may have
    /// values in their files or variables, which a stored key would hide.
    pub(super) in_memory: Vec<String>,
    pub(crate) record: FieldRecord,
    /// The record on which the plan is based.
    pub(crate) record_before: FieldRecord,
    /// Set if a field may have been renamed. The plan must then not be carried out.
    pub(crate) rename: Option<KeyRefusal>,
}

impl FirstValuesPlan {
    /// Returns the paths whose first values are written to the store.
    pub(crate) fn written(&self) -> Vec<String> {
        self.added.iter().filter(|path| !self.in_memory.contains(path)).cloned().collect()
    }

    /// Returns the transaction that writes the values and the record, or `None` if the store has them
    /// already. The transaction fails if anyone else has changed the directory since `view`, on which the
    /// plan must be based.
    pub(crate) fn transaction<'a>(
        &self,
        store: &'a Store,
        dir: &Key,
        view: &View,
    ) -> Result<Option<Transaction<'a>>, Error> {
        let stored = directory::find(view.root(), dir);
        if self.written().is_empty() && !self.changes_record(&stored) {
            return Ok(None);
        }

        let changes =
            DirectoryDiff::new(store, dir, view.root(), &without(&self.content, &self.in_memory, &stored))?;
        let transaction = if changes.is_empty() {
            // Other writers in a busy directory must not hold up a start that only updates the record.
            store.txn().check(dir).exists()
        } else {
            changes.add_to(store.txn(), dir, view)
        };
        self.add_record_to(transaction, &stored).map(Some)
    }

    /// Adds the write of the record to `transaction`, unless the directory `stored` has that record already.
    pub(crate) fn add_record_to<'a>(
        &self,
        transaction: Transaction<'a>,
        stored: &Node,
    ) -> Result<Transaction<'a>, Error> {
        if !self.changes_record(stored) {
            return Ok(transaction);
        }
        let key = content::below(stored.key(), FIELD_RECORD_NAME)?;
        let modified = stored.child(FIELD_RECORD_NAME).map(Node::modified).unwrap_or_default();
        Ok(transaction.check(&key).at(modified).set(&key, self.record.encode()))
    }

    /// Whether the record has to be written. Settings that are a single value have no directory to hold a
    /// record.
    fn changes_record(&self, stored: &Node) -> bool {
        self.content.children().is_some() && FieldRecord::read(stored).as_ref() != Some(&self.record)
    }
}

/// Returns `content` without the values at `paths`, and without the directories that exist only for these
/// values.
pub(super) fn without(content: &Content, paths: &[String], stored: &Node) -> Content {
    let mut content = content.clone();
    for mut path in paths.iter().map(String::as_str) {
        while content.contains(path) {
            content.put(path, Content::Missing(0));
            let Some((parent, _)) = path.rsplit_once('/') else { break };
            let is_empty = content.at(parent).and_then(Content::children).is_some_and(|all| all.is_empty());
            if !is_empty || stored.descendant(parent).is_some() {
                break;
            }
            path = parent;
        }
    }
    content
}

/// The inputs of a [`FirstValuesPlan`].
pub(super) struct FirstValuesPlanner<'a> {
    pub(super) first: &'a FirstValues,
    pub(super) reader: &'a SettingsReader,
    pub(super) stored: &'a Node,
    pub(super) record: &'a FieldRecord,
}

/// The paths of the new fields that have no key in the store.
#[derive(Default)]
struct NewFields {
    with_value: Vec<String>,
    /// The fields whose first value is `None` or an empty secret, or that a layer below the store supplies.
    without_value: Vec<String>,
}

impl FirstValuesPlanner<'_> {
    pub(super) fn plan(&self) -> FirstValuesPlan {
        let mut content =
            if directory::is_missing(self.stored) { Content::Missing(0) } else { Content::of(self.stored) };
        let NewFields { with_value, without_value } = self.new_fields();
        let required = self.add_required(&mut content);
        let mut added = self.add_compatible(&mut content, with_value);

        // Even if other layers supply all fields of a struct, the record needs a directory.
        let is_struct = without_value.iter().any(|path| key::parts(path).count() == 1);
        if content.existing().is_none() && is_struct {
            content = Content::Directory(Children::new());
        }

        // Without a record, any leftover key looks like an old name. Such a key is too little evidence to
        // stop a version that can read the directory as it is.
        let mut new_names = required.clone();
        if !self.record.is_reconstructed {
            new_names.extend(added.iter().cloned().chain(without_value));
        }
        new_names.sort();
        new_names.dedup();
        let mut rename = self.possible_rename(&content, &new_names);
        if rename.is_some() && self.may_be_another_application() {
            content = Content::of(self.stored);
            added.clear();
            rename = None;
        }

        let mut in_memory = required.clone();
        in_memory.retain(|path| self.reader.has_files_or_default_variables && !self.record.is_new(path));
        added.extend(required);
        FirstValuesPlan {
            record: self.next_record(&content, &in_memory),
            in_memory,
            record_before: self.record.clone(),
            content,
            added,
            rename,
        }
    }

    /// Whether this type may have shared the directory with the recorded types before there was a record. Its
    /// fields then only look new, and the application has to keep running with the keys as they are.
    fn may_be_another_application(&self) -> bool {
        self.record.is_inherited()
            && !self.record.types.contains(&self.reader.recorded_type_name())
            && self.read(&Content::of(self.stored)).is_ok()
    }

    fn new_fields(&self) -> NewFields {
        let missing = directory::empty(self.stored.key());
        let local = self.reader.stack().only(|layer| layer.is_file() || layer == Layer::EnvironmentDefault);
        let local = MergedLayers::new(self.reader.settings_type, local, &missing, &PriorState::default());
        let defaults = Source::new(local.layers());
        let has_defaults = !defaults.node.is_dir() || !defaults.children(&[]).is_empty();
        let has_keys = !self.stored.is_dir() || self.stored.children().next().is_some();

        let mut found = NewFields::default();
        let stored = (has_keys || !self.record.is_new(WHOLE_VALUE_PATH)).then_some(self.stored);
        self.find_new_fields(
            WHOLE_VALUE_PATH,
            self.record.is_new(WHOLE_VALUE_PATH),
            stored,
            has_defaults.then_some(defaults),
            &mut found,
        );
        found
    }

    /// Searches at and below `path`. `stored` and `defaults` are what the store and the layers below it have
    /// there.
    fn find_new_fields(
        &self,
        path: &str,
        is_new: bool,
        stored: Option<&Node>,
        defaults: Option<Source<'_>>,
        found: &mut NewFields,
    ) {
        let first = self.first.content.at(path);
        if is_new && stored.is_none() {
            // The store takes precedence over the defaults, so a first value would hide them permanently.
            let has_value = first.is_some() && defaults.is_none();
            let list = if has_value { &mut found.with_value } else { &mut found.without_value };
            list.push(path.to_owned());
        }

        // If an optional struct is absent, a new field in it must not recreate the struct.
        let exists = stored.or(defaults.map(|defaults| defaults.node)).is_some_and(Node::is_dir);
        let Some(Content::Directory(children)) = first.filter(|_| exists) else { return };

        // Whoever has written a map or an enum has chosen its entries, unless they have only supplied its
        // secrets.
        let are_entries_new =
            is_new && defaults.is_none() && stored.is_some_and(|stored| only_fills_gaps(stored, children));
        let defaults = defaults.map(|defaults| defaults.children(&[])).unwrap_or_default();
        for name in children.keys() {
            let path = format!("{path}/{name}");
            let is_new =
                if self.first.fields.contains(&path) { self.record.is_new(&path) } else { are_entries_new };
            let stored = stored.and_then(|stored| stored.child(name));
            let default = defaults.iter().find(|(other, _)| is_variable_for(other, name));
            self.find_new_fields(&path, is_new, stored, default.map(|(_, source)| *source), found);
        }
    }

    /// Adds the fields that have never had a value, and without which the type cannot be read. Returns their
    /// paths.
    fn add_required(&self, content: &mut Content) -> Vec<String> {
        // serde reports one missing field at a time. The loop ends because each round adds another first
        // value.
        let mut added = Vec::new();
        while let Some(key) = self.missing_key(content) {
            let path = format!("/{}", key::below(&key, self.stored.key()).unwrap_or_default());
            let has_first_value = self.first.fields.contains(&path) && self.first.content.contains(&path);
            if !has_first_value || self.record.was_set(&path) || content.contains(&path) {
                break;
            }
            *content = self.with_first_values(content, [&path]);
            if !content.contains(&path) {
                break;
            }
            added.push(path);
        }
        added
    }

    /// Adds the first values at those `paths` that fit the stored values, and returns these paths.
    ///
    /// A field does not fit if it is stored under an alias, or belongs to another variant of an enum than the
    /// stored variant. serde reveals neither case, so this function deserializes the result to find out.
    fn add_compatible(&self, content: &mut Content, mut paths: Vec<String>) -> Vec<String> {
        if paths.iter().any(|path| path != WHOLE_VALUE_PATH)
            && let Some(before) = self.round_trip(content)
        {
            let is_kept =
                |path: &String| before.contains(path) && !paths.iter().any(|new| is_within(path, new));
            let kept: Vec<_> = before.parts().map(|(path, _)| path).filter(is_kept).collect();
            let try_out = |paths: &[String]| {
                let after = self.round_trip(&self.with_first_values(content, paths))?;
                kept.iter().all(|path| after.contains(path)).then_some(after)
            };

            // A new struct that lacks its secret does fit. It stays in the plan, so that the start asks for
            // the secret.
            let lacks_key =
                |path: &String| self.missing_key(&self.with_first_values(content, [path])).is_some();

            // Some fields are valid only together, so try them one by one only if necessary.
            if try_out(&paths).is_none() {
                paths.retain(|path| try_out(std::slice::from_ref(path)).is_some() || lacks_key(path));
            }
            match try_out(&paths) {
                Some(after) => paths.retain(|path| after.contains(path)),
                None => paths.retain(lacks_key),
            }
        }
        *content = self.with_first_values(content, &paths);
        paths
    }

    fn with_first_values<'p>(
        &self,
        content: &Content,
        paths: impl IntoIterator<Item = &'p String>,
    ) -> Content {
        let mut content = content.clone();
        for path in paths {
            if let Some(value) = self.first.content.at(path) {
                content.put(path, value.clone());
            }
        }
        content
    }

    fn next_record(&self, content: &Content, in_memory: &[String]) -> FieldRecord {
        let mut fields = self.record.fields.clone();
        let used = self.round_trip(content).unwrap_or(Content::Missing(0));
        for (path, field) in &mut fields {
            // A field that the first values no longer contain may still be read, for example through an
            // alias.
            field.is_current =
                field.is_current && content.contains(path) && self.is_read(content, &used, path);
        }
        let written = without(content, in_memory, self.stored);
        for path in &self.first.fields {
            let field = fields.entry(path.clone()).or_default();
            field.is_current = true;
            field.was_set |= written.contains(path);
        }

        let mut types = self.record.types.clone();
        if self.record.is_inherited() {
            types.insert(self.reader.recorded_type_name());
        }
        FieldRecord { fields, is_reconstructed: false, types }
    }

    /// Reads `content` with all other layers, and serializes the value again. The result shows which keys the
    /// type has used, even through `flatten`. Returns `None` if the content cannot be read.
    fn round_trip(&self, content: &Content) -> Option<Content> {
        (self.first.serialize)(&self.read(content).ok()?)
    }

    /// Whether the type reads the key at `path` of `content`. `used` is the result of [`Self::round_trip`].
    fn is_read(&self, content: &Content, used: &Content, path: &str) -> bool {
        if used.contains(path) {
            return true;
        }

        // An alias or a skipped field is not written back, but the type notices if its key holds an invalid
        // value.
        let mut poisoned = content.clone();
        match content.at(path) {
            Some(Content::Value(_)) => poisoned.put(path, Content::numbered([Content::numbered([])])),
            _ => poisoned.put(path, Content::untyped("?")),
        }
        self.read(&poisoned).is_err()
    }

    fn missing_key(&self, content: &Content) -> Option<Key> {
        self.reader.merge(&content.to_node(self.stored.key())).missing_key()
    }

    fn read(&self, content: &Content) -> Result<AnyValue, KeyRefusal> {
        let node = content.to_node(self.stored.key());
        self.reader.merge(&node).read().map(|deserialized| deserialized.value)
    }

    /// Refuses this version if it stops reading a stored key, and adds the fields `new_names`, which have no
    /// key yet. They need not have the same parent, because a field can also move to another struct.
    fn possible_rename(&self, content: &Content, new_names: &[String]) -> Option<KeyRefusal> {
        let key = content::below(self.stored.key(), new_names.first()?).ok()?;
        let used = self.round_trip(content)?;

        let mut old_names: Vec<String> = Vec::new();
        for path in self.dropped_fields(content) {
            if old_names.len() <= NAMED_KEYS_MAX
                && !old_names.iter().any(|old| is_within(&path, old))
                && self.stored.descendant(&path).is_some_and(has_permanent_value)
                && !self.is_read(content, &used, &path)
            {
                old_names.push(path);
            }
        }
        if old_names.is_empty() {
            return None;
        }

        let old = self.list_keys(&old_names);
        let new = self.list_keys(new_names);
        let reason = format!(
            "this version adds {new} and does not read {old}, so a field may have been renamed; copy the value to the \
             new key, or delete the old key"
        );
        Some(KeyRefusal { key, reason })
    }

    /// Returns the fields of the previous version that this version's first values lack, unless they were
    /// copied to a new field. Without a record, any key may have been such a field.
    fn dropped_fields(&self, content: &Content) -> Vec<String> {
        if self.record.is_reconstructed {
            return content
                .leaves()
                .map(|(path, _)| path)
                .filter(|path| !self.first.fields.contains(path))
                .collect();
        }

        let stored = |path: &String| self.stored.descendant(path).map(Content::of);
        let mut copies: Vec<_> =
            self.first.fields.iter().filter(|path| self.record.is_new(path)).filter_map(stored).collect();
        let mut dropped = Vec::new();
        for (path, field) in &self.record.fields {
            if !field.is_current || self.first.fields.contains(path) {
                continue;
            }
            let value = stored(path);
            match copies.iter().position(|copy| Some(copy) == value.as_ref()) {
                Some(position) => drop(copies.swap_remove(position)),
                None => dropped.push(path.clone()),
            }
        }
        dropped
    }

    fn list_keys(&self, paths: &[String]) -> String {
        let dir = self.stored.key().trim_end_matches('/');
        let named: Vec<_> = paths.iter().take(NAMED_KEYS_MAX).map(|path| format!("{dir}{path}")).collect();
        named.join(", ") + if paths.len() > NAMED_KEYS_MAX { " and more" } else { "" }
    }
}

/// Whether the directory `stored` has keys, but only for fields to which `first` gives no value.
fn only_fills_gaps(stored: &Node, first: &Children) -> bool {
    stored.children().next().is_some()
        && stored.children().all(|child| match first.get(child.name()) {
            Some(Content::Missing(_)) => true,
            Some(Content::Directory(first)) => only_fills_gaps(child, first),
            _ => false,
        })
}

/// Whether there is a value at or below `node` that a rename could lose. The key of a lock does not count.
fn has_permanent_value(node: &Node) -> bool {
    let mut nodes = std::iter::once(node).chain(node.descendants());
    nodes.any(|node| !node.is_dir() && node.deadline().is_none() && !node.is_kept_alive())
}
