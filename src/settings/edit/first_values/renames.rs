//! Notices that a field may have been renamed, so that its first value does not silently replace an edited one.

use super::is_within;
use super::plan::FirstValuesPlanner;
use crate::base::node::Node;
use crate::base::node::leased::is_leased;
use crate::engine::Refusal;
use crate::settings::convert::content::{self, Content};

/// How many old keys, and how many new keys, an error message names.
const NAMED_KEYS_MAX: usize = 8;

impl FirstValuesPlanner<'_> {
    /// Refuses this version if it stops reading a stored key, and adds the fields `new_names`, which have no key yet.
    /// They need not have the same parent, because a field can also move to another struct.
    pub(super) fn possible_rename(&self, content: &Content, new_names: &[String]) -> Option<Refusal> {
        let key = content::below(self.stored.key(), new_names.first()?).ok()?;
        let used = self.written_back(content)?;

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
        Some(Refusal { key, reason })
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

/// Whether there is a value at or below `node` that a rename could lose. The key of a lock does not count.
fn has_permanent_value(node: &Node) -> bool {
    let mut nodes = std::iter::once(node).chain(node.descendants());
    nodes.any(|node| !node.is_dir() && node.deadline().is_none() && !is_leased(node))
}
