//! Plans an import: compares the keys in the store with the keys in a file, and lists and prints the changes
//! to make and the keys to leave alone.

mod queue;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use anstyle::AnsiColor;

use super::document::{self, Children, Document, Expansion, below, name};
use super::queues;
use super::stored::{StoredContent, StoredNode};
use crate::base::model::key::{Key, SECRET_MARKS_NAME};
use crate::base::node::list::item_rank;
use crate::base::node::meaning::Role;
use crate::cli::bookkeeping::{is_hidden, is_settings_record};
use crate::cli::output::count;
use crate::cli::secrets::SecretMask;
use crate::cli::terminal::{self, list};
use crate::cli::unrecorded;
use crate::settings::Outline;
use crate::state::tree::v3::OWN_VALUE;
use crate::typed::table::secret_marks;
use crate::typed::write::{BINDING_NAME, WHOLE_LIST};

/// Maps each key that expires to its remaining TTL in seconds.
pub(crate) type RemainingTtls = BTreeMap<String, u64>;

/// A stored TTL still counts as equal to the TTL in an exported file if it is at most this many seconds
/// longer. A key copied by an earlier import expires later than its original, because copying takes time.
const TTL_EXCESS_MAX: u64 = 5;
/// A stored TTL still counts as equal to the TTL in an exported file if it is at most this many seconds
/// shorter, because time passes between export and import. The tolerance is small, because a shorter TTL can
/// also mean that a client has refreshed the original key since it was copied.
const TTL_DEFICIT_MAX: u64 = 1;

/// What kind of file is imported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Source {
    /// A file that says nothing about TTLs, and may contain U+FFFD in place of bytes that are not UTF-8.
    #[default]
    PlainFile,
    /// A backup, or another file that records TTLs, but no index.
    Backup,
    /// A file with the TTLs and the index of another store, as from `export --all`. The import makes an exact copy:
    /// it adjusts stored TTLs to match the file, and pruning also removes keys with a TTL.
    StoreCopy,
}

/// The options that decide which keys an import may change or remove.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ImportRules {
    /// Whether keys that are not in the file are removed.
    pub(crate) prune: bool,
    /// Whether hidden keys are removed as other keys are. Many files cannot contain them, such as those from etcd.
    pub(crate) prunes_hidden: bool,
    /// The directories from which applications read their settings. Lists in them may need a mark.
    pub(crate) settings: Vec<Key>,
    /// The keys that the file writes as lists. Their items are pruned even without `prune`, because an item would
    /// otherwise inherit the fields of the stored item at its position.
    pub(crate) lists: BTreeSet<String>,
    /// The keys that the file sets to `null`. They are removed even without `prune`, and even if they have a TTL.
    pub(crate) nulls: BTreeSet<String>,
    pub(crate) source: Source,
    /// The TTLs that the file records.
    pub(crate) ttls: RemainingTtls,
    /// Keys in the file that must not be written, because the process that kept them alive may have stopped
    /// since the export.
    pub(crate) stale: BTreeSet<String>,
    /// Whether the keys are the entries of a table. An entry that is changed keeps its TTL, as it does in an update.
    pub(crate) has_entries: bool,
    /// The directory that the user has named. Of the stored queues, only one at this key may be replaced.
    pub(crate) named: Option<String>,
    /// The store's index when its keys were read.
    pub(crate) index: u64,
}

impl ImportRules {
    /// Returns whether the stored `key` is removed if the file lacks it.
    fn prunes(&self, key: &str) -> bool {
        if self.prune || self.is_null(key) {
            return true;
        }

        let mut rest = key;
        while let Some((parent, name)) = rest.rsplit_once('/') {
            let directory = if parent.is_empty() { "/" } else { parent };
            if item_rank(name).is_some() && self.lists.contains(directory) {
                return true;
            }
            rest = parent;
        }
        false
    }

    /// Returns whether the file sets `key`, or a directory above it, to `null`.
    fn is_null(&self, key: &str) -> bool {
        let ancestors = key.match_indices('/').map(|(slash, _)| &key[..slash]);
        ancestors.chain([key]).any(|key| self.nulls.contains(key))
    }

    /// Returns whether the file sets a key below the directory `key` to `null`.
    fn has_null_below(&self, key: &str) -> bool {
        let directory = below(key, "");
        self.nulls.range(directory.clone()..).next().is_some_and(|null| null.starts_with(&directory))
    }
}

/// The changes that an import will make, and the keys that it will leave alone.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ImportPlan {
    /// The changes, in an order in which they can be applied.
    pub(crate) steps: Vec<ImportStep>,
    /// Stored keys that are missing from the file but are not removed. For a directory, the keys below it are
    /// not listed.
    pub(crate) kept: Vec<String>,
    /// Whether removing the keys in `kept` would need `--hidden`.
    has_kept_hidden_keys: bool,
    /// Stored keys that already have the value from the file, and so are not rewritten, but that have a TTL.
    /// They will still expire, although the file gives them no TTL.
    expiring: Vec<String>,
    /// Stored keys that `--prune` spares because their name or value is not UTF-8. Most formats cannot
    /// represent such keys, so their absence from the file means nothing.
    pub(crate) kept_bytes: Vec<String>,
    /// Stored keys that would be removed if they were not hidden.
    kept_hidden: Vec<String>,
    /// Keys that differ between the file and the store, but are skipped because a process keeps them alive.
    pub(crate) leased: Vec<String>,
    /// The stored queues that differ from the file, but are left alone.
    pub(crate) kept_queues: Vec<String>,
    /// The keys in `leased` for which an ordinary file has a value or `null`.
    unwritten: Vec<String>,
    /// Keys that are not written as JSON values, although their directory seems to be a table of such values.
    not_json: Vec<String>,
    /// The directory into which the file is imported.
    root: String,
    rules: ImportRules,
}

/// One change of an import, which creates, updates or removes a key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ImportStep {
    pub(crate) key: String,
    pub(crate) is_dir: bool,
    /// Current value. `None` for a directory or a missing key.
    before: Option<Vec<u8>>,
    /// New value, empty for a directory. `None` for a removal.
    pub(crate) after: Option<Vec<u8>>,
    /// Current TTL in seconds.
    ttl_before: Option<u64>,
    /// New TTL in seconds.
    pub(crate) ttl: Option<u64>,
    /// Whether `ttl` is only what is left of the stored deadline, which stays exactly as it is.
    pub(crate) keeps_deadline: bool,
    pub(crate) precondition: Precondition,
    /// What the write states about its key.
    pub(crate) role: Role,
    /// Whether the old or the new value is a secret. The write then states that, too.
    pub(crate) is_secret: bool,
    /// Whether this change and the one before it write the same queue.
    pub(crate) continues_queue: bool,
}

/// The state that a key must be in for a change to be applied. It prevents an import from overwriting what
/// another client has written since the key was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Precondition {
    /// The key must not exist.
    Absent,
    /// The key must have been modified last at this index.
    Index(u64),
    /// The key must be an empty directory. This is used to remove a directory.
    Empty,
    /// The key must be a directory. This is used to change the TTL of a directory.
    Directory,
}

impl ImportStep {
    fn create_value(key: &str, value: &[u8]) -> Self {
        Self { after: Some(value.to_vec()), ..Self::new(key, Precondition::Absent) }
    }

    fn create_dir(key: &str) -> Self {
        Self { is_dir: true, ..Self::create_value(key, &[]) }
    }

    /// Returns the change that gives the stored value `node` a new `value`, and keeps its deadline.
    pub(crate) fn overwrite(node: &StoredNode, value: &[u8]) -> Self {
        Self {
            after: Some(value.to_vec()),
            ttl: node.ttl,
            keeps_deadline: node.ttl.is_some(),
            ..Self::remove_value(node)
        }
    }

    /// Returns the change that replaces the TTL of the stored directory `key`.
    fn change_dir_ttl(key: &str, ttl_before: Option<u64>) -> Self {
        Self { ttl_before, precondition: Precondition::Directory, ..Self::create_dir(key) }
    }

    fn remove_value(node: &StoredNode) -> Self {
        let before = Some(node.value().to_vec());
        Self { before, ttl_before: node.ttl, ..Self::new(&node.key, Precondition::Index(node.modified)) }
    }

    fn remove_dir(node: &StoredNode) -> Self {
        Self { is_dir: true, ttl_before: node.ttl, ..Self::new(&node.key, Precondition::Empty) }
    }

    fn new(key: &str, precondition: Precondition) -> Self {
        Self {
            key: key.to_owned(),
            is_dir: false,
            before: None,
            after: None,
            ttl_before: None,
            ttl: None,
            keeps_deadline: false,
            precondition,
            role: Role::Data,
            is_secret: false,
            continues_queue: false,
        }
    }

    pub(crate) fn is_removal(&self) -> bool {
        self.after.is_none()
    }

    /// Returns whether the change can be part of a transaction. Changing the TTL of a directory requires a separate
    /// request.
    pub(crate) fn fits_transaction(&self) -> bool {
        self.precondition != Precondition::Directory
    }

    /// Estimates how many bytes the change and its precondition take in a transaction, erring on the high
    /// side.
    pub(crate) fn size(&self) -> usize {
        2 * self.key.len() + self.after.as_ref().map_or(0, Vec::len) + 24
    }
}

impl ImportPlan {
    /// Plans the changes that turn `stored`, the current content of `key`, into `wanted`. Fails if a value
    /// has to replace a directory, or the other way round, and the rules do not allow removing the old node.
    pub(crate) fn new(
        key: &str,
        stored: Option<&StoredNode>,
        wanted: &Document,
        rules: ImportRules,
    ) -> Result<Self, String> {
        let mut plan = Self { root: key.to_owned(), rules, ..Self::default() };
        plan.compare(key, stored, wanted)?;
        Ok(plan)
    }

    /// Keeps masked values masked. A change is secret if the file marks its key or its table's field, if it replaces a secret, or
    /// if it writes a value that is masked somewhere in `stored`, as the rename of a key does. One of the `expansions` is secret
    /// if a part of it is.
    pub(crate) fn keep_secrets(
        &mut self,
        marked: &BTreeSet<String>,
        expansions: &[Expansion],
        stored: Option<&StoredNode>,
        outline: &Outline,
    ) {
        let mut keys = BTreeSet::new();
        let mut values = BTreeSet::new();
        for leaf in stored.into_iter().flat_map(StoredNode::leaves).filter(|leaf| leaf.is_masked(outline)) {
            if leaf.is_secret {
                keys.insert(&leaf.key);
            }
            if !leaf.value().is_empty() {
                values.insert(leaf.value());
            }
        }

        let is_mark = |key: &str| key.rsplit('/').nth(1) == Some(SECRET_MARKS_NAME);
        let marks = BTreeSet::from_iter(
            self.steps.iter().filter(|step| is_mark(&step.key)).map(|step| step.key.clone()),
        );
        for step in self.steps.iter_mut().filter(|step| !step.is_dir) {
            let is_marked = marked.contains(&step.key)
                || !marks.is_empty() && secret_marks::is_marked(&step.key, |mark| marks.contains(mark));
            let has_masked_value = step.after.as_deref().is_some_and(|value| values.contains(value));
            step.is_secret = is_marked || keys.contains(&step.key) || has_masked_value;
        }
        if expansions.is_empty() {
            return;
        }

        let masked = self.steps.iter().filter(|step| step.is_secret || outline.is_secret(&step.key));
        let written = BTreeSet::from_iter(masked.filter_map(|step| step.after.as_deref()));
        let mut with_secret = BTreeSet::new();
        for Expansion { value, parts } in expansions {
            let sets = [&values, &written, &with_secret];
            if parts.iter().any(|part| sets.iter().any(|set| set.contains(part.as_bytes()))) {
                with_secret.insert(value.as_bytes());
            }
        }
        let with_secret = BTreeSet::from_iter(with_secret.into_iter().map(<[u8]>::to_vec));
        for step in &mut self.steps {
            step.is_secret |= step.after.as_deref().is_some_and(|value| with_secret.contains(value));
        }
    }

    /// Returns the number of changes that remove a key.
    pub(crate) fn removals(&self) -> usize {
        self.steps.iter().filter(|step| step.is_removal()).count()
    }

    /// Returns the number of changes that replace a value.
    pub(crate) fn replacements(&self) -> usize {
        self.steps.iter().filter(|step| step.before.is_some() && step.after.is_some()).count()
    }

    /// Returns the keys that the import creates below `key` and that listings will hide, because a name on
    /// their path begins with `_`. Escaped names of v3 keys do not count.
    ///
    /// The result is empty for a backup or a full export, because such keys were hidden in the original
    /// store, too.
    fn new_hidden_keys(&self, key: &str) -> Vec<String> {
        if self.rules.source != Source::PlainFile {
            return Vec::new();
        }

        let prefix_len = key.trim_end_matches('/').len();
        let is_hidden =
            |name: &str| is_hidden(name) && !is_settings_record(name) && name != SECRET_MARKS_NAME;
        let mut hidden = Vec::new();
        for step in &self.steps {
            if step.precondition == Precondition::Absent && step.key[prefix_len..].split('/').any(is_hidden) {
                hidden.push(step.key.clone());
            }
        }
        hidden
    }

    /// Plans the changes for `key` and everything below it. `stored` is `None` if the key is not in the store.
    fn compare(&mut self, key: &str, stored: Option<&StoredNode>, wanted: &Document) -> Result<(), String> {
        // Changing a key that a process keeps alive would take it away from its holder. It is only reported if it differs.
        if stored.is_some_and(StoredNode::is_kept_alive) || self.was_kept_alive(key, wanted) {
            let is_same =
                |node: &StoredNode| matches!(wanted, Document::Value(value) if value == node.value());
            if !stored.is_some_and(is_same) {
                self.leased.push(key.to_owned());
                if self.rules.source == Source::PlainFile {
                    self.unwritten.push(key.to_owned());
                }
            }
            return Ok(());
        }

        // A value cannot overwrite a directory, or the other way round, so the old node has to go first.
        let stored = match stored {
            Some(node) if node.is_dir() != matches!(wanted, Document::Directory(_)) => {
                self.remove_replaced(key, node)?;
                None
            }
            stored => stored,
        };

        match wanted {
            Document::Value(value) => self.compare_value(key, stored, value),
            Document::Directory(children) => self.compare_directory(key, stored, children)?,
        }
        Ok(())
    }

    /// Plans the changes that give the directory `key` the `children` from the file.
    fn compare_directory(
        &mut self,
        key: &str,
        stored: Option<&StoredNode>,
        children: &Children,
    ) -> Result<(), String> {
        let mut existing: BTreeMap<&str, &StoredNode> = BTreeMap::new();
        let mut lossy = BTreeSet::new();
        let earlier_steps = self.steps.len();
        let has_queue = stored.is_some_and(StoredNode::is_queue) || queues::is_marked(children);
        let is_in_queue = |name: &str| has_queue && queues::is_part(name);
        match stored.map(|stored| &stored.content) {
            Some(StoredContent::Directory(nodes)) => {
                let mut visible = nodes.iter().filter(|node| !is_hidden(name(&node.key))).peekable();
                if visible.peek().is_some() && visible.all(|node| self.may_be_entry(node)) {
                    let is_json_value =
                        |child: &Document| matches!(child, Document::Value(value) if is_json(value));
                    let others =
                        children.iter().filter(|(name, child)| !is_hidden(name) && !is_json_value(child));
                    self.not_json.extend(others.map(|(name, _)| below(key, name)));
                }
                for node in nodes.iter().filter(|node| !is_in_queue(name(&node.key))) {
                    let name = document::name(&node.key);
                    if node.is_key_lossy {
                        lossy.insert(name);
                        self.remove_or_keep(node);
                    } else if children.contains_key(name)
                        || self.stays_with_directory(name) && !self.rules.nulls.contains(&node.key)
                    {
                        existing.insert(name, node);
                    } else {
                        self.remove_or_keep(node);
                    }
                }
            }
            // Writing a key creates the directories above it. So a new directory requires its own step only
            // if it is empty or gets a TTL.
            _ if children.is_empty() || self.ttl(key).is_some() => self.add_step(ImportStep::create_dir(key)),
            _ => {}
        }

        if let Some(stored) = stored
            && self.rules.source == Source::StoreCopy
            && self.ttl_differs(key, stored)
        {
            self.add_step(ImportStep::change_dir_ttl(key, stored.ttl));
        }

        if has_queue {
            self.compare_queue(key, stored, children)?;
        }

        // If a stored name is not UTF-8, an exported file may contain it with U+FFFD in place of the invalid
        // bytes. Skip such a name, so that it does not create a second key.
        for (name, child) in document::in_order(children)
            .into_iter()
            .filter(|(name, _)| !lossy.contains(name) && !is_in_queue(name))
        {
            self.compare(&document::below(key, name), existing.get(name).copied(), child)?;
        }

        if self.rules.source == Source::PlainFile && !children.contains_key(BINDING_NAME) {
            let binding = existing.get(BINDING_NAME).copied();
            if self.rules.lists.contains(key) {
                let is_changed = self.steps.len() > earlier_steps;
                self.mark_whole_list(key, children, binding, is_changed);
            } else if let (Some(stored), Some(binding)) = (stored, binding) {
                self.unmark_empty_list(stored, children, binding);
            }
        }
        Ok(())
    }

    /// Removes the mark of a list from the `stored` directory, if that would otherwise stay or become an empty list
    /// although the file has a map with these `children`.
    fn unmark_empty_list(&mut self, stored: &StoredNode, children: &Children, binding: &StoredNode) {
        let was_empty = stored.children().len() == 1;
        let has_items = children.keys().any(|name| name.parse::<u64>().is_ok());
        let becomes_map =
            if was_empty { !has_items } else { children.is_empty() && self.rules.prunes(&stored.key) };

        // In most formats, the top level cannot be a list.
        if becomes_map && stored.key != self.root && binding.value() == WHOLE_LIST.as_bytes() {
            self.add_step(ImportStep::remove_value(binding));
        }
    }

    /// Returns whether the absence of `name` from the file means nothing, as long as the file has its directory. A full
    /// export from etcd has no hidden keys, and they are copied separately.
    fn stays_with_directory(&self, name: &str) -> bool {
        is_settings_record(name)
            || name == SECRET_MARKS_NAME
            || is_hidden(name) && self.rules.source != Source::PlainFile && !self.rules.prunes_hidden
    }

    /// Marks the list at `key` as whole if settings could mistake it for edits of single items of the list in their
    /// file, or if it has been such edits. `Transaction::write` does the same.
    fn mark_whole_list(
        &mut self,
        key: &str,
        items: &Children,
        binding: Option<&StoredNode>,
        is_changed: bool,
    ) {
        let is_one_value = |item: &Document| item.leaf_count() == 1;
        let may_look_like_edits = !items.is_empty()
            && items.values().all(|item| {
                is_one_value(item) && (items.len() == 1 || matches!(item, Document::Directory(_)))
            });
        let is_setting =
            Key::parse(key).is_ok_and(|key| self.rules.settings.iter().any(|dir| key.is_within(dir)));

        // An unchanged list keeps its meaning without a mark, and an import of it must find no difference.
        if binding.is_some() || (is_changed && is_setting && may_look_like_edits) {
            self.compare_value(&below(key, BINDING_NAME), binding, WHOLE_LIST.as_bytes());
        }
    }

    /// Plans a write of `value` to `key`, unless the stored value and TTL match the file already.
    fn compare_value(&mut self, key: &str, stored: Option<&StoredNode>, value: &[u8]) {
        let Some(node) = stored else {
            return self.add_step(ImportStep::create_value(key, value));
        };

        // If a stored value is not UTF-8, an exported file may contain it with U+FFFD in place of the invalid
        // bytes. That lossy copy must not overwrite the original.
        let is_lossy_copy = || {
            self.rules.source == Source::PlainFile
                && !node.is_text()
                && str::from_utf8(value).is_ok_and(|text| text.contains('\u{fffd}'))
        };
        let value_differs = node.value() != value && !is_lossy_copy();
        if value_differs || self.ttl_differs(key, node) {
            self.add_step(ImportStep::overwrite(node, value));
        } else if self.rules.source == Source::PlainFile && node.ttl.is_some() {
            self.expiring.push(key.to_owned());
        }
    }

    /// Plans the removal of a stored directory that the file replaces with a value, or the other way round.
    /// Fails if the rules do not allow removing all of it.
    fn remove_replaced(&mut self, key: &str, node: &StoredNode) -> Result<(), String> {
        let (stored, wanted) = if node.is_dir() { ("directory", "value") } else { ("value", "directory") };
        let key = terminal::name(key);
        if !self.rules.prunes(&node.key) {
            let flags = self.prune_flags(needs_hidden_flag(node));
            let advice = if self.may_be_entry(node) {
                format!(
                    "the value is JSON, as in a table: use --entries to store each top-level item of the file as one \
                     JSON value, or {flags} --no-entries to replace the value by a directory"
                )
            } else {
                format!("use {flags} to replace it")
            };
            return Err(format!("{key} is a {stored}, but a {wanted} in the file; {advice}"));
        }
        if !self.remove_or_keep(node) {
            return Err(format!(
                "{key} is a {stored}, but a {wanted} in the file; --prune keeps its keys that have a TTL, are hidden, are not UTF-8 or belong to a queue; use \
                 `spinney rm --recursive {key}` to remove it"
            ));
        }
        Ok(())
    }

    fn keep(&mut self, node: &StoredNode) {
        self.kept.push(node.key.clone());
        self.has_kept_hidden_keys |= needs_hidden_flag(node);
    }

    /// Returns the flags that the user has to add, so that the import removes some keys.
    fn prune_flags(&self, has_hidden_keys: bool) -> &'static str {
        if has_hidden_keys && !self.rules.prunes_hidden { "--prune --hidden" } else { "--prune" }
    }

    /// Handles a stored node that is not in the file: plans to remove it and its descendants as far as the
    /// rules allow, and records the keys that stay. Returns true if the whole node is removed. A directory
    /// stays if any key below it does.
    fn remove_or_keep(&mut self, node: &StoredNode) -> bool {
        let is_null = self.rules.is_null(&node.key);
        let is_spared = !self.rules.prunes(&node.key)
            || node.ttl.is_some() && self.rules.source != Source::StoreCopy && !is_null;
        let is_kept_hidden =
            is_hidden(name(&node.key)) && !self.rules.prunes_hidden && !self.rules.nulls.contains(&node.key);

        // A path such as `db/token` can be null in a file that lacks `db`.
        if (is_spared || is_kept_hidden) && node.is_dir() && !is_null && self.rules.has_null_below(&node.key)
        {
            let is_named = |child: &&StoredNode| {
                !(node.is_queue() && queues::is_part(name(&child.key)))
                    && (self.rules.nulls.contains(&child.key) || self.rules.has_null_below(&child.key))
            };
            let (named, others): (Vec<_>, Vec<_>) = node.children().iter().partition(is_named);
            for child in others {
                self.keep(child);
            }
            for child in named {
                self.remove_or_keep(child);
            }
            return false;
        }

        if is_spared {
            self.keep(node);
            return false;
        }
        if is_kept_hidden {
            self.kept_hidden.push(node.key.clone());
            return false;
        }
        if node.is_kept_alive() {
            self.leased.push(node.key.clone());
            if is_null {
                self.unwritten.push(node.key.clone());
            }
            return false;
        }
        if node.is_key_lossy || !node.is_text() && !is_null {
            self.kept_bytes.push(node.key.clone());
            return false;
        }

        let StoredContent::Directory(nodes) = &node.content else {
            self.add_step(ImportStep::remove_value(node));
            return true;
        };

        let (records, children): (Vec<_>, Vec<_>) = nodes.iter().partition(|child| is_record(child));
        let mut becomes_empty = true;
        if node.is_queue() {
            self.kept_queues.push(node.key.clone());
        }
        for child in children {
            let is_in_queue = node.is_queue() && queues::is_part(name(&child.key));
            if is_in_queue || !self.remove_or_keep(child) {
                becomes_empty = false;
            }
        }
        if becomes_empty {
            records.into_iter().for_each(|record| self.remove_all(record));
            self.add_step(ImportStep::remove_dir(node));
        }
        becomes_empty
    }

    /// Returns whether a stored key looks like an entry of a table of JSON values. Numbers and bools do not count,
    /// because any setting can look like them. A backup or a full export says exactly how each key is to be stored.
    fn may_be_entry(&self, node: &StoredNode) -> bool {
        self.rules.source == Source::PlainFile
            && matches!(node.value().first(), Some(b'{' | b'[' | b'"'))
            && is_json(node.value())
    }

    /// Returns whether a process kept a key in the file alive when it was exported. Importing such a key would make it
    /// look held by a process that may no longer exist.
    fn was_kept_alive(&self, key: &str, wanted: &Document) -> bool {
        let Document::Value(value) = wanted else { return false };
        unrecorded::is_key_of_lock(key, value) || self.rules.stale.contains(key)
    }

    /// Returns the TTL of a key in the file, in seconds.
    fn ttl(&self, key: &str) -> Option<u64> {
        self.rules.ttls.get(key).copied()
    }

    /// Returns whether the current TTL of `node` has to change.
    fn ttl_differs(&self, key: &str, node: &StoredNode) -> bool {
        match (self.ttl(key), node.ttl) {
            _ if self.rules.source == Source::PlainFile => false,
            (Some(wanted), Some(ttl)) if self.rules.source == Source::StoreCopy => {
                ttl > wanted.saturating_add(TTL_EXCESS_MAX) || wanted > ttl.saturating_add(TTL_DEFICIT_MAX)
            }
            (wanted, ttl) => wanted.is_some() != ttl.is_some(),
        }
    }

    /// Appends a change to the plan. Unless the change is a removal, its new TTL comes from the file.
    fn add_step(&mut self, mut step: ImportStep) {
        if !step.is_removal() {
            let in_file = self.ttl(&step.key);
            step.ttl = in_file.or(step.ttl_before.filter(|_| self.rules.has_entries));
            step.keeps_deadline = !step.is_dir && step.ttl.is_some() && in_file.is_none();
        }
        self.steps.push(step);
    }

    /// Prints the changes as a diff.
    pub(crate) fn show(&self, out: &mut impl Write, mask: &SecretMask) -> io::Result<()> {
        let red = AnsiColor::Red.on_default();
        let green = AnsiColor::Green.on_default();
        let seconds = |ttl: &Option<u64>| ttl.map_or_else(String::new, |ttl| format!(" ({ttl} s left)"));

        for ImportStep { key, is_dir, before, after, ttl_before, ttl, precondition, is_secret, .. } in
            &self.steps
        {
            let excerpt = |value| mask.excerpt(key, *is_secret, value);
            let key = terminal::name(key);
            let left_before = seconds(ttl_before);
            let left = seconds(ttl);
            if *is_dir {
                if matches!(precondition, Precondition::Empty | Precondition::Directory) {
                    writeln!(out, "{red}- {key}/{left_before}{red:#}")?;
                }
                if after.is_some() {
                    writeln!(out, "{green}+ {key}/{left}{green:#}")?;
                }
                continue;
            }
            if let Some(before) = before {
                writeln!(out, "{red}- {key} = {}{left_before}{red:#}", excerpt(before))?;
            }
            if let Some(after) = after {
                writeln!(out, "{green}+ {key} = {}{left}{green:#}", excerpt(after))?;
            }
        }
        Ok(())
    }

    /// Fails if the import would write entries that a table cannot read.
    pub(crate) fn check_entries(&self) -> Result<(), String> {
        if self.not_json.is_empty() {
            return Ok(());
        }
        let number = count(self.not_json.len(), "key", "keys");
        let keys = list(&self.not_json);
        Err(format!(
            "{number} would not be JSON, unlike the stored values ({keys}): for a table of JSON values, use --entries, \
             and otherwise --no-entries"
        ))
    }

    /// Describes the changes that the file asks for, but that the plan leaves out.
    pub(crate) fn losses(&self) -> Vec<String> {
        let mut losses = Vec::new();
        if !self.unwritten.is_empty() {
            let number = count(self.unwritten.len(), "key", "keys");
            losses.push(format!("{number} of locks and leases ({})", list(&self.unwritten)));
        }
        if !self.kept_hidden.is_empty() {
            let number = count(self.kept_hidden.len(), "hidden key", "hidden keys");
            losses
                .push(format!("the removal of {number} ({}), which needs --hidden", list(&self.kept_hidden)));
        }
        losses
    }

    /// Prints the keys that the import leaves alone although they differ from the file, and the reasons. Also
    /// warns about new keys that will be hidden from listings.
    pub(crate) fn show_kept(&self, out: &mut impl Write, key: &str, prune: bool) -> io::Result<()> {
        if !self.kept.is_empty() {
            let flags = self.prune_flags(self.has_kept_hidden_keys);
            let why = if prune {
                "they have a TTL".to_owned()
            } else {
                format!("use {flags} to remove those without a TTL")
            };
            let number = count(self.kept.len(), "key that is", "keys that are");
            let keys = list(&self.kept);
            writeln!(out, "kept {number} not in the file ({keys}): {why}")?;
        }
        if !self.expiring.is_empty() {
            let number = count(self.expiring.len(), "key", "keys");
            let keys = list(&self.expiring);
            writeln!(
                out,
                "kept the TTL of {number} ({keys}): use `spinney set` for a key that should not expire"
            )?;
        }
        if !self.leased.is_empty() {
            let number = count(self.leased.len(), "key", "keys");
            let keys = list(&self.leased);
            writeln!(
                out,
                "skipped {number} of locks and leases ({keys}): only the holder writes or removes such a key"
            )?;
        }
        for queue in &self.kept_queues {
            let queue = terminal::name(queue);
            writeln!(
                out,
                "left the queue {queue} alone: to replace its tasks, import or restore {queue} itself"
            )?;
        }
        let hidden = self.new_hidden_keys(key);
        if !hidden.is_empty() {
            let number = count(hidden.len(), "new key is", "new keys are");
            let keys = list(&hidden);
            writeln!(
                out,
                "{number} hidden ({keys}): `ls` and `tree` omit names that begin with _; \
             settings ignore them, so write %5F for the _ in a path"
            )?;
        }
        for key in &self.kept_bytes {
            let key = terminal::name(key);
            writeln!(
                out,
                "kept {key}, which is not in the file, because it is not UTF-8; use `spinney rm` to remove it"
            )?;
        }
        Ok(())
    }
}

fn is_json(value: &[u8]) -> bool {
    serde_json::from_slice::<serde::de::IgnoredAny>(value).is_ok()
}

/// Moves the values to be imported (`wanted`) between `KEY` and `KEY/_%value`, to match where the store
/// (`current`) keeps each v3 key now. Their TTLs in `ttls` move with them.
///
/// In the v3 API, `/a` can have a value while `/a/b` exists, too. The tree then makes `/a` a directory, and
/// stores its value in `/a/_%value`. If `/a/b` is attached to a lease, it can appear or disappear at any
/// time, and an import must not touch it. So the value of `/a` may have moved since the export or backup.
pub(crate) fn follow_moves(wanted: &mut Document, current: &StoredNode, ttls: &mut RemainingTtls) {
    let mut move_ttl = |from: &str, to: &str| {
        if let Some(ttl) = ttls.remove(from) {
            ttls.insert(to.to_owned(), ttl);
        }
    };

    let key = &current.key;
    match (&mut *wanted, &current.content) {
        (Document::Directory(children), StoredContent::Directory(nodes)) => {
            for node in nodes {
                if let Some(child) = children.get_mut(name(&node.key)) {
                    follow_moves(child, node, ttls);
                }
            }
        }
        // The key was a directory at the time of the export, but is a plain value now.
        (Document::Directory(children), _) if children.len() == 1 => {
            if let Some(value @ Document::Value(_)) = children.get(OWN_VALUE) {
                *wanted = value.clone();
                move_ttl(&below(key, OWN_VALUE), key);
            }
        }
        // The key was a plain value at the time of the export, but now there are leased keys below it.
        (Document::Value(_), StoredContent::Directory(_))
            if current.leaves().iter().any(|leaf| leaf.has_lease) =>
        {
            *wanted = Document::Directory([(OWN_VALUE.to_owned(), wanted.clone())].into());
            move_ttl(key, &below(key, OWN_VALUE));
        }
        _ => {}
    }
}

/// Returns the keys that still have to be copied by hand. `omitted` lists the keys that the export left out
/// because they are not UTF-8. If the target store (`current`) contains a key that has the same path and is
/// not UTF-8 either, the key is assumed to have been copied in another way.
pub(crate) fn left_behind(mut omitted: Vec<String>, current: Option<&StoredNode>) -> Vec<String> {
    // Different invalid names can look the same once their bytes are replaced with U+FFFD, so count them.
    let mut copied = BTreeMap::<&str, usize>::new();
    for node in current.into_iter().flat_map(StoredNode::leaves).filter(|node| !node.is_text()) {
        *copied.entry(&node.key).or_default() += 1;
    }

    omitted.retain(|key| match copied.get_mut(key.as_str()) {
        Some(copies) if *copies > 0 => {
            *copies -= 1;
            false
        }
        _ => true,
    });
    omitted
}

pub(crate) fn show_left_behind(out: &mut impl Write, keys: &[String]) -> io::Result<()> {
    if keys.is_empty() {
        return Ok(());
    }
    let number = count(keys.len(), "key of the source is", "keys of the source are");
    let keys = list(keys);
    writeln!(
        out,
        "{number} left behind ({keys}): the file omits what is not UTF-8; use `spinney set KEY < FILE` for each"
    )
}

/// Whether `node` describes the other keys of its directory, so that it is removed with them.
fn is_record(node: &StoredNode) -> bool {
    match name(&node.key) {
        SECRET_MARKS_NAME => true,
        name => !node.is_dir() && is_settings_record(name),
    }
}

/// Whether `--prune` refuses to remove `node` without `--hidden`.
fn needs_hidden_flag(node: &StoredNode) -> bool {
    let is_pruned =
        |child: &&StoredNode| !(is_record(child) || node.is_queue() && queues::is_part(name(&child.key)));
    node.ttl.is_none()
        && (is_hidden(name(&node.key)) || node.children().iter().filter(is_pruned).any(needs_hidden_flag))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::TextFormat;
    use crate::cli::client::NodeRole;
    use crate::cli::transfer::formats;

    fn file(key: &str, value: &[u8], modified: u64) -> StoredNode {
        let content = StoredContent::Value(value.to_vec());
        StoredNode {
            key: key.to_owned(),
            is_key_lossy: false,
            content,
            modified,
            ttl: None,
            has_lease: false,
            role: NodeRole::Data,
            is_secret: false,
        }
    }

    fn directory(key: &str, nodes: Vec<StoredNode>) -> StoredNode {
        StoredNode { content: StoredContent::Directory(nodes), ..file(key, b"", 1) }
    }

    fn plan(stored: Option<&StoredNode>, wanted: &str, prune: bool) -> Result<Vec<String>, String> {
        let wanted = formats::read(wanted, TextFormat::Json, "/d").unwrap().document.unwrap();
        let plan = ImportPlan::new("/d", stored, &wanted, ImportRules { prune, ..ImportRules::default() })?;
        let mut shown = Vec::new();
        plan.show(&mut anstream::StripStream::new(&mut shown), &SecretMask::default()).unwrap();
        Ok(String::from_utf8(shown).unwrap().lines().map(str::to_owned).collect())
    }

    #[test]
    fn equal_content_needs_no_change() {
        let stored = directory("/d", vec![file("/d/a", b"1", 5), directory("/d/e", vec![])]);
        assert!(plan(Some(&stored), r#"{"a": 1, "e": {}}"#, true).unwrap().is_empty());
        assert!(plan(Some(&stored), "{}", false).unwrap().is_empty());
    }

    #[test]
    fn keys_are_added_changed_and_removed() {
        let stored = directory(
            "/d",
            vec![
                file("/d/a", b"1", 5),
                file("/d/b", b"2", 6),
                directory("/d/e", vec![file("/d/e/f", b"3", 7)]),
            ],
        );
        let wanted = r#"{"a": "x", "c": {"d": {}, "e": "4"}}"#;
        let added = ["+ /d/c/d/", "+ /d/c/e = \"4\""];
        assert_eq!(
            plan(Some(&stored), wanted, false).unwrap(),
            [&["- /d/a = \"1\"", "+ /d/a = \"x\""][..], &added].concat()
        );
        let pruned = ["- /d/b = \"2\"", "- /d/e/f = \"3\"", "- /d/e/", "- /d/a = \"1\"", "+ /d/a = \"x\""];
        assert_eq!(plan(Some(&stored), wanted, true).unwrap(), [&pruned[..], &added].concat());
        assert_eq!(plan(None, "{}", false).unwrap(), ["+ /d/"]);
    }

    #[test]
    fn keys_with_a_ttl_stay_with_their_directories() {
        let lease = StoredNode { ttl: Some(9), ..file("/d/e/lease", b"me", 7) };
        let stored = directory("/d", vec![directory("/d/e", vec![lease, file("/d/e/f", b"1", 8)])]);
        assert_eq!(plan(Some(&stored), "{}", true).unwrap(), ["- /d/e/f = \"1\""]);
        assert!(plan(Some(&stored), r#"{"e": 1}"#, true).unwrap_err().contains("TTL"));
    }

    #[test]
    fn a_copy_keeps_a_ttl_that_differs_by_the_time_of_copying() {
        let wanted = formats::read(r#"{"lock": "me"}"#, TextFormat::Json, "/d").unwrap().document.unwrap();
        let changes = |existing, in_file| {
            let lock = StoredNode { ttl: Some(existing), ..file("/d/lock", b"me", 7) };
            let ttls = RemainingTtls::from([("/d/lock".to_owned(), in_file)]);
            let rules =
                ImportRules { prune: true, ttls, source: Source::StoreCopy, ..ImportRules::default() };
            ImportPlan::new("/d", Some(&directory("/d", vec![lock])), &wanted, rules).unwrap().steps.len()
        };
        assert_eq!([59, 60, 65].map(|existing| changes(existing, 60)), [0; 3]);
        assert_eq!([58, 66].map(|existing| changes(existing, 60)), [1; 2]);
    }

    #[test]
    fn keys_with_a_ttl_are_left_alone_only_if_they_are_kept_alive() {
        let stored = |role| {
            let key = |key| StoredNode { ttl: Some(9), role, ..file(key, b"me", 7) };
            directory("/d", vec![key("/d/a"), key("/d/b"), directory("/d/e", vec![key("/d/e/f")])])
        };
        let text = r#"{"a": "me", "b": "you", "g": {"h": "gone"}}"#;
        let wanted = formats::read(text, TextFormat::Json, "/d").unwrap().document.unwrap();
        let copy = || ImportRules { prune: true, source: Source::StoreCopy, ..ImportRules::default() };
        let rules = ImportRules { stale: ["/d/g/h".to_owned()].into(), ..copy() };
        let plan = ImportPlan::new("/d", Some(&stored(NodeRole::KeptAlive)), &wanted, rules).unwrap();
        assert_eq!(plan.steps, []);
        assert_eq!(plan.leased, ["/d/e/f", "/d/b", "/d/g/h"]);
        let plan = ImportPlan::new("/d", Some(&stored(NodeRole::Data)), &wanted, copy()).unwrap();
        assert_eq!((plan.steps.len(), plan.leased.len()), (5, 0));
    }

    #[test]
    fn keys_and_values_that_are_not_utf8_stay() {
        let lossy =
            StoredNode { content: StoredContent::Lossy("Z\u{fffd}rich".to_owned()), ..file("/d/b", b"", 6) };
        let name = StoredNode { is_key_lossy: true, ..file("/d/c\u{fffd}", b"1", 7) };
        let stored = directory("/d", vec![file("/d/a", b"Z\xfcrich", 5), lossy, name, file("/d/d", b"1", 8)]);
        assert_eq!(plan(Some(&stored), "{}", true).unwrap(), ["- /d/d = \"1\""]);
        let shown = "{\"a\": \"Z\u{fffd}rich\", \"b\": \"Z\u{fffd}rich\", \"d\": 1}";
        assert!(plan(Some(&stored), shown, true).unwrap().is_empty());
        let replaced = plan(Some(&stored), r#"{"a": "Zürich"}"#, false).unwrap();
        assert_eq!(replaced, [r#"- /d/a = "Z\xfcrich""#, r#"+ /d/a = "Zürich""#]);
    }

    #[test]
    fn replacing_a_directory_by_a_value_needs_prune() {
        let stored =
            directory("/d", vec![directory("/d/e", vec![file("/d/e/f", b"1", 8)]), file("/d/g", b"2", 9)]);
        let wanted = r#"{"e": 1, "g": {"h": 3}}"#;
        assert!(plan(Some(&stored), wanted, false).unwrap_err().contains("--prune"));
        let steps = ["- /d/e/f = \"1\"", "- /d/e/", "+ /d/e = \"1\"", "- /d/g = \"2\"", "+ /d/g/h = \"3\""];
        assert_eq!(plan(Some(&stored), wanted, true).unwrap(), steps);
    }

    #[test]
    fn control_characters_in_names_are_escaped() {
        let steps = plan(None, r#"{"a = \"1\"\n+ b": "\u001b[2J"}"#, false).unwrap();
        assert_eq!(steps, [r#"+ "/d/a = \"1\"\n+ b" = "\x1b[2J""#]);
    }
}
