//! Decides whether a stored list replaces the list of a lower layer or edits single items, and keeps each edit with
//! its item. The decision is recorded as a [`Binding`]. A list without one is judged by its keys:
//!
//! | the stored keys | example | mean |
//! | --- | --- | --- |
//! | have a gap in their numbers | `hosts/1` | edits of single items |
//! | set one field of each item | `dbs/0/host` | edits of single items |
//! | could be a short list as well as an edit | `hosts/0` over three hosts | nothing: they are refused |
//! | anything else | `hosts/0` and `hosts/1` | a whole list |

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::binding::{Binding, Bindings, ItemIdentities, PriorState};
use super::overlay::EDITS_ITEMS;
use super::settings_type::SettingsType;
use super::stack::Stack;
use crate::base::collections::SmallMap;
use crate::base::model::key;
use crate::base::node::Node;
use crate::engine::KeyRefusal;
use crate::typed::convert::content::{Children, Content};
use crate::typed::convert::shape::ShapeKind;
use crate::typed::convert::source::{Layer, is_variable_for};
use crate::typed::convert::{json, names};

/// What some keys mean for the list below them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ListKind {
    Whole,
    Items,
    Ambiguous,
}

/// Binds the lists of the settings directory `stored`, and marks those in `stack` that edit single items. The result
/// also has the earlier bindings of variants, for [`reconcile`](super::reconcile) to check.
pub(super) fn bind(
    settings_type: SettingsType,
    stack: &mut Stack,
    stored: &Node,
    prior: &PriorState,
) -> Result<Bindings, KeyRefusal> {
    let Some(content) = stack.get(Layer::Store).map(|values| values.content()) else {
        return Ok(Bindings::default());
    };
    let below = stack.iter().filter(|values| values.layer() < Layer::Store);
    let lower = Vec::from_iter(below.map(|values| (values.layer(), values.content())));
    let mut walk = ListWalk { settings_type, prior, bindings: Bindings::default() };
    walk.visit("", stored, content, &lower)?;

    for (path, binding) in walk.bindings.by_path.iter() {
        if let (Binding::Items(_), Some(store)) = (binding, stack.get_mut(Layer::Store)) {
            store.insert(path, EDITS_ITEMS, Content::Missing(0));
        }
    }
    Ok(walk.bindings)
}

struct ListWalk<'a> {
    settings_type: SettingsType,
    prior: &'a PriorState,
    bindings: Bindings,
}

impl ListWalk<'_> {
    /// Visits the stored `node`, whose `content` lies over that of the `lower` layers.
    fn visit(
        &mut self,
        path: &str,
        node: &Node,
        content: &Content,
        lower: &[(Layer, &Content)],
    ) -> Result<(), KeyRefusal> {
        let (Some(children), Some(&(layer, top))) = (content.as_directory(), lower.last()) else {
            return Ok(());
        };
        let earlier = self.prior.binding(node, path);
        let mut lower = lower;
        if let Some(list) = self.lower_list(path, layer, top) {
            let binding = self.bind_list(path, node, content, &list, earlier)?;
            let is_whole = binding == Binding::Whole;
            self.bindings.by_path.insert(path.to_owned(), binding);
            if is_whole {
                return Ok(());
            }
            if !matches!(top, Content::List(_)) {
                let reason = "these keys edit single items of a list that variables or a JSON text supply: write the \
                              whole list instead";
                return Err(KeyRefusal { key: node.key().clone(), reason: reason.to_owned() });
            }
            lower = &lower[lower.len() - 1..];
        } else if let Some(variants @ Binding::Variants(_)) = earlier {
            self.bindings.by_path.insert(path.to_owned(), variants);
        }

        for (name, child) in children.iter().filter(|(_, child)| child.as_directory().is_some()) {
            let child_of = |&(layer, content)| Some((layer, self.child(path, layer, content, name)?));
            if let Some(node) = node.child(name) {
                self.visit(
                    &format!("{path}/{name}"),
                    node,
                    child,
                    &Vec::from_iter(lower.iter().filter_map(child_of)),
                )?;
            }
        }
        Ok(())
    }

    /// Returns the child of a lower `layer` that the stored `name` lies over. The layer may use an alias.
    fn child<'c>(&self, path: &str, layer: Layer, content: &'c Content, name: &str) -> Option<&'c Content> {
        content.child(&names::normalize(name)).or_else(|| {
            let id = self.settings_type.field_id(path, name);
            let is_same = |other: &str| {
                layer.is_variables() && is_variable_for(other, name)
                    || id.is_some() && self.settings_type.field_id(path, other) == id
            };
            content.as_directory()?.iter().find(|(other, _)| is_same(other))?.1.existing()
        })
    }

    /// Returns the items of `content`, if it is a list in any of its forms.
    fn lower_list<'c>(&self, path: &str, layer: Layer, content: &'c Content) -> Option<Cow<'c, Content>> {
        let is_list = || self.settings_type.shape(path).is_list;
        match content {
            Content::List(_) => Some(Cow::Borrowed(content)),
            Content::Directory(_) if layer.is_variables() && is_list() => Some(Cow::Borrowed(content)),
            _ => json::list_in(content).map(Cow::Owned),
        }
    }

    fn bind_list(
        &mut self,
        path: &str,
        node: &Node,
        content: &Content,
        lower: &Content,
        earlier: Option<Binding>,
    ) -> Result<Binding, KeyRefusal> {
        if self.prior.before_update.as_ref().is_some_and(|before| before.at(path) != Some(content)) {
            return Ok(Binding::Whole);
        }
        let (Some(items), Some(numbers)) =
            (content.as_directory(), content.as_directory().and_then(numbers_of))
        else {
            self.bindings.evident.push(path.to_owned());
            return Ok(Binding::Whole);
        };

        let list = UpperList { settings_type: self.settings_type, path, items, lower };
        let as_new = list.kind();
        let kind = match &earlier {
            Some(Binding::Whole) => ListKind::Whole,
            // A writer that knows no bindings may have replaced the edits by a shorter list.
            Some(Binding::Items(_)) if as_new == ListKind::Whole && list.is_shorter_and_complete() => {
                ListKind::Ambiguous
            }
            Some(Binding::Items(_)) => ListKind::Items,
            _ if self.prior.is_old(node) => list.kind_in_0_10(self.prior.was_active),
            _ => as_new,
        };
        match kind {
            ListKind::Whole => {
                if as_new == ListKind::Whole {
                    self.bindings.evident.push(path.to_owned());
                }
                Ok(Binding::Whole)
            }
            ListKind::Items if list.has_open_gap() => Err(unclear_list(node)),
            ListKind::Items => list.bind_items(node, &numbers, earlier),
            ListKind::Ambiguous => Err(unclear_list(node)),
        }
    }
}

fn unclear_list(list: &Node) -> KeyRefusal {
    let reason = "these keys may be meant as the whole list, or as edits of the list in a file or the defaults: delete \
                  the directory, and set this key to the whole list, as JSON such as [\"a\", \"b\"]";
    KeyRefusal { key: list.key().clone(), reason: reason.to_owned() }
}

/// Returns `None` unless all names are numbers in their shortest form.
pub(super) fn numbers_of(items: &Children) -> Option<BTreeSet<usize>> {
    let number = |name: &String| name.parse().ok().filter(|number: &usize| number.to_string() == *name);
    items.keys().map(number).collect()
}

/// The numbered keys that the store or some variables have at `path`, over the list of a `lower` layer.
pub(super) struct UpperList<'a> {
    pub(super) settings_type: SettingsType,
    pub(super) path: &'a str,
    pub(super) items: &'a Children,
    pub(super) lower: &'a Content,
}

impl UpperList<'_> {
    /// Applies the table at the top of this file.
    pub(super) fn kind(&self) -> ListKind {
        if self.items.is_empty() || !self.lower.contains("0") {
            return ListKind::Whole;
        }
        if self.has_gap() || self.all(|item, lower| is_one_field(item) && item.lacks_field_of(lower)) {
            return ListKind::Items;
        }

        let is_alone = self.items.len() == 1 && self.lower.contains("1");
        let may_be_edit = |item: &Content, lower: &Content| {
            let values = item.leaves().count();
            let is_sparse = 2 * values <= lower.leaves().count();
            is_alone && values == 1 || (is_alone || is_sparse) && self.lacks_written_field(item, lower)
        };
        if self.all(may_be_edit) { ListKind::Ambiguous } else { ListKind::Whole }
    }

    /// Version 0.10 took each list without a gap for a whole list. If no replica has run with that meaning, single
    /// fields that no update can have left are edits all the same.
    fn kind_in_0_10(&self, was_active: bool) -> ListKind {
        let is_edit = if self.has_gap() {
            !self.has_open_gap()
        } else {
            !was_active && self.all(|item, lower| is_one_field(item) && self.lacks_written_field(item, lower))
        };
        if is_edit { ListKind::Items } else { ListKind::Whole }
    }

    /// Whether there are items, and each has a lower item with which it meets the `condition`.
    fn all(&self, condition: impl Fn(&Content, &Content) -> bool) -> bool {
        !self.items.is_empty()
            && self
                .items
                .iter()
                .all(|(name, item)| self.lower.child(name).is_some_and(|lower| condition(item, lower)))
    }

    fn has_gap(&self) -> bool {
        (0..self.items.len()).any(|number| !self.items.contains_key(&number.to_string()))
    }

    /// Whether the lower list leaves a gap unfilled.
    fn has_open_gap(&self) -> bool {
        let exists = |name: &str| self.items.contains_key(name) || self.lower.contains(name);
        let mut predecessors =
            self.items.keys().filter_map(|name| name.parse::<usize>().ok()?.checked_sub(1));
        predecessors.any(|number| !exists(&number.to_string()))
    }

    fn is_shorter_and_complete(&self) -> bool {
        self.lower.contains(&self.items.len().to_string())
            && self.all(|item, lower| !self.lacks_written_field(item, lower))
    }

    /// Whether `item` lacks a field of `lower` that the type always writes, unlike an `Option`.
    fn lacks_written_field(&self, item: &Content, lower: &Content) -> bool {
        let (Some(own), Some(fields)) = (item.as_directory(), lower.children()) else { return false };
        fields.keys().filter(|name| !own.keys().any(|own| is_variable_for(own, name))).any(|name| {
            let shape = self.settings_type.shape(&format!("{}/0/{name}", self.path));
            let is_field = self.settings_type.field_id(&format!("{}/0", self.path), name).is_some();
            is_field && !shape.is_optional
        })
    }

    /// Binds each stored item to the lower item with its number. Fails if it was bound to another item.
    fn bind_items(
        &self,
        node: &Node,
        numbers: &BTreeSet<usize>,
        earlier: Option<Binding>,
    ) -> Result<Binding, KeyRefusal> {
        let earlier = if let Some(Binding::Items(items)) = earlier { items } else { SmallMap::new() };
        let key_field = self.key_field();
        let mut items = SmallMap::new();
        for &number in numbers {
            let name = number.to_string();
            let identity = self.identity(&name, key_field);
            if let Some(&bound) = earlier.get(&number)
                && bound != identity
                && !self.has_adopted_edit(&name, bound, key_field)
            {
                let reason = "this edit was made for another item than a file or the defaults now have in its place: delete \
                              it, and make it again";
                return Err(KeyRefusal {
                    key: node.child(&name).unwrap_or(node).key().clone(),
                    reason: reason.to_owned(),
                });
            }
            items.insert(number, identity);
        }
        Ok(Binding::Items(items))
    }

    /// Whether the lower item `name` now has the stored values itself, and the item `bound` has not moved elsewhere.
    fn has_adopted_edit(&self, name: &str, bound: u32, key_field: Option<&str>) -> bool {
        let is_adopted = self.items[name].leaves().all(|(path, leaf)| {
            matches!(self.lower.at(&format!("{name}{path}")), Some(Content::Value(lower)) if lower.bytes == leaf.bytes)
        });
        is_adopted
            && self
                .lower
                .children()
                .unwrap_or_default()
                .keys()
                .all(|other| self.identity(other, key_field) != bound)
    }

    /// Returns the [identity](Self::identity) of each lower item.
    pub(super) fn identities(&self) -> ItemIdentities {
        let key_field = self.key_field();
        let names =
            (0..).map(|number: usize| number.to_string()).take_while(|name| self.lower.contains(name));
        let checksums = Vec::from_iter(names.map(|name| self.identity(&name, key_field)));
        // A secret gives all items the same checksum.
        let key_field = key_field.filter(|_| checksums.array_windows().all(|[left, right]| left != right));
        ItemIdentities { checksums, key_field }
    }

    /// Returns the field that names the lower items, if they have one and all differ in it.
    fn key_field(&self) -> Option<&'static str> {
        let items = self.lower.children().unwrap_or_default();
        ["name", "id"].into_iter().find(|field| {
            foldhash::HashSet::from_iter(items.values().filter_map(|item| item.child(field))).len()
                == items.len()
        })
    }

    /// Returns a checksum of the `key_field` of the lower item `name`, or else of all its values except secrets.
    fn identity(&self, name: &str, key_field: Option<&str>) -> u32 {
        let Some(item) = self.lower.child(name) else { return 0 };
        let mut hasher = crc32fast::Hasher::new_with_initial(1);
        let mut has_public_value = false;
        for (path, leaf) in key_field.and_then(|field| item.child(field)).unwrap_or(item).leaves() {
            let full_path = format!("{}/0/{}{path}", self.path, key_field.unwrap_or_default());
            let is_secret = |(prefix, _)| self.settings_type.shape(prefix).kind == ShapeKind::Secret;
            if !key::prefixes(&full_path.replace("//", "/")).any(is_secret) {
                hasher.update(&[path.as_bytes(), &leaf.bytes, &[]].join(&0));
                has_public_value = true;
            }
        }
        if !has_public_value {
            // The length of the list is all that can show a shift.
            hasher.update(self.lower.children().unwrap_or_default().len().to_string().as_bytes());
        }
        hasher.finalize()
    }
}

fn is_one_field(item: &Content) -> bool {
    item.as_directory().is_some() && item.leaves().count() == 1
}
