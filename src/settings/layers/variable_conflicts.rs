//! Refuses a variable that would not do what it says, given the layers below it.

use std::cell::LazyCell;

use super::binding::{ItemIdentities, ItemsUnderVariables};
use super::lists::{ListKind, UpperList, numbers_of};
use super::near_misses::letters;
use super::overlay::EDITS_ITEMS;
use super::settings_type::SettingsType;
use super::stack::{LayerValues, Stack, path_of};
use super::variable_names::path_in_type;
use crate::base::model::key::{self, Key};
use crate::engine::KeyRefusal;
use crate::typed::convert::content::{self, Content};
use crate::typed::convert::json;
use crate::typed::convert::shape::ShapeKind;
use crate::typed::convert::source::{Layer, is_variable_for};

const REPLACED_ITEM: &str = "would now edit another item: undo the change, or check the variable and restart";

/// Checks all variables in `stack`, whose stored lists are [bound](super::lists::bind). `dir` is the settings directory, and
/// `earlier` the result for the active settings.
pub(super) fn check(
    settings_type: SettingsType,
    stack: &Stack,
    dir: &Key,
    earlier: &ItemsUnderVariables,
) -> Result<ItemsUnderVariables, KeyRefusal> {
    let mut lists = ItemsUnderVariables::new();
    for values in stack.iter() {
        let Some(environment) = values.environment() else { continue };
        let below = LazyCell::new(|| stack.only(|layer| layer < values.layer()).overlay());
        let layer = VariableLayer { settings_type, stack, values };
        for (key, name) in environment.names() {
            let path = path_of(key, dir);
            for (prefix, child) in key::prefixes(&path) {
                let parent = key::parent(prefix).filter(|parent| *parent != "/").unwrap_or_default();
                let conflict = match child.parse() {
                    // A variable that replaces a whole item takes nothing from it.
                    Ok(number) if prefix == path => layer.list_conflict(parent, number, &below),
                    Ok(number) => layer.list_conflict(parent, number, &below).or_else(|| {
                        if lists.get(parent).is_none() {
                            lists.insert(parent.to_owned(), layer.edited_items(parent, &below)?);
                        }
                        earlier
                            .get(parent)?
                            .is_replaced(number, lists.get(parent)?)
                            .then(|| REPLACED_ITEM.to_owned())
                    }),
                    Err(_) => layer.map_conflict(parent, child),
                };
                if let Some(conflict) = conflict {
                    let (name, public_path) = environment.public_name(key, name);
                    let path = if public_path.len() < parent.len() { &public_path } else { parent };
                    let reason = format!("the environment variable {name} {conflict}");
                    return Err(KeyRefusal {
                        key: content::below(dir, path).unwrap_or_else(|_| dir.clone()),
                        reason,
                    });
                }
            }
        }
    }
    Ok(lists)
}

/// The paths in its methods are spelt as in a variable.
struct VariableLayer<'a> {
    settings_type: SettingsType,
    stack: &'a Stack,
    values: &'a LayerValues,
}

impl VariableLayer<'_> {
    /// Checks the item `number` at `path`. `below` is the merged content of the lower layers, without variables.
    fn list_conflict(&self, path: &str, number: usize, below: &Content) -> Option<String> {
        let items = self.values.at(path)?.as_directory().filter(|items| numbers_of(items).is_some())?;
        let is_stored =
            self.stack.get(Layer::Store).is_some_and(|store| find(store.content(), path).is_some());
        let is_default = self.values.layer() == Layer::EnvironmentDefault;
        let defaults = self.stack.get(Layer::EnvironmentDefault).filter(|_| !is_default && !is_stored);
        let lower = defaults.and_then(|values| values.at(path)).or_else(|| find(below, path));

        let typed_path = self.path_in_type(path);
        let in_json = lower.and_then(json::list_in);
        let is_list = in_json.is_some() || matches!(lower, Some(Content::List(_)));
        if is_default && is_stored || !is_list && !self.settings_type.shape(&typed_path).is_list {
            return None;
        }

        let has_item = |number: usize| {
            let name = number.to_string();
            items.contains_key(&name) || !is_default && lower.is_some_and(|lower| lower.contains(&name))
        };
        let cause = if is_default {
            let lower = in_json.as_ref().or(lower);
            let list = lower.map(|lower| UpperList {
                settings_type: self.settings_type,
                path: &typed_path,
                items,
                lower,
            });
            list.filter(|list| list.kind() != ListKind::Whole)
                .map(|_| "supplies a default, and so cannot edit single items")
        } else {
            in_json.map(|_| "cannot edit an item of a list that is written as JSON")
        };
        let leaves_gap = number.checked_sub(1).is_some_and(|before| !has_item(before));
        let cause = cause.or(leaves_gap.then_some("sets an item, but no layer has the item before it"))?;
        Some(format!("{cause}: set the whole list instead"))
    }

    /// Returns the identities of the items at `path` in `below`, if that is a list whose items these variables edit.
    fn edited_items(&self, path: &str, below: &Content) -> Option<ItemIdentities> {
        // Stored edits of single items have a binding of their own, and may edit an item that a variable appends.
        let stored =
            self.stack.get(Layer::Store).and_then(|store| find(store.content(), path)?.as_directory());
        let below_store = stored
            .filter(|stored| stored.contains_key(EDITS_ITEMS))
            .map(|_| self.stack.only(|layer| layer < Layer::Store).overlay());

        let (lower, items) =
            (find(below_store.as_ref().unwrap_or(below), path)?, self.values.at(path)?.as_directory()?);
        let path = &self.path_in_type(path);
        let is_list = matches!(lower, Content::List(_)) || self.settings_type.shape(path).is_list;
        let list = UpperList { settings_type: self.settings_type, path, items, lower };
        (is_list && self.values.layer() == Layer::Environment).then(|| list.identities())
    }

    /// Checks that `added` stands for at most one key of the map at `path`, and does not add `newcheckout` beside `new_checkout`.
    fn map_conflict(&self, path: &str, added: &str) -> Option<String> {
        let others = self.stack.iter().filter(|values| !values.layer().is_variables());
        let maps = Vec::from_iter(others.filter_map(|values| find(values.content(), path)?.as_directory()));
        let mut names = maps.iter().flat_map(|map| map.keys());
        let mut matching = names.clone().filter(|name| is_variable_for(added, name));
        if let Some(first) = matching.next() {
            let mut siblings = self.values.at(path)?.as_directory()?.keys();
            if siblings.any(|sibling| sibling.len() != added.len() && is_variable_for(sibling, first)) {
                return Some("spells a key differently from another variable: use one spelling".to_owned());
            }
            let is_map = || self.settings_type.shape(&self.path_in_type(path)).kind == ShapeKind::Map;
            let is_ambiguous = matching.any(|other| other != first) && is_map();
            return is_ambiguous.then(|| "matches several keys of a map: rename one of them".to_owned());
        }
        let similar = names.find(|name| letters(name).eq(letters(added)))?;
        match self.settings_type.shape(&self.path_in_type(path)).kind {
            ShapeKind::Map => Some(format!(
                "would add a key beside `{similar}`: spell that key as {} in the variable",
                similar.replace('-', "_").to_uppercase(),
            )),
            ShapeKind::Secret | ShapeKind::Opaque | ShapeKind::Flattened => Some(
                "differs from an existing key only in underscores: spell the key as the other layers do"
                    .to_owned(),
            ),
            _ => None,
        }
    }

    fn path_in_type(&self, path: &str) -> String {
        path_in_type(self.settings_type, key::parts(path))
    }
}

/// Returns the part of `content` at `path`, which is spelt as in a variable.
fn find<'a>(content: &'a Content, path: &str) -> Option<&'a Content> {
    key::parts(path)
        .try_fold(content, |content, name| {
            let spelt_differently =
                || content.as_directory()?.iter().find(|(own, _)| is_variable_for(name, own))?.1.existing();
            content.child(name).or_else(spelt_differently)
        })?
        .existing()
}
