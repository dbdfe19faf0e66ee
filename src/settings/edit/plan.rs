//! [`Plan`]: the content of the store after an edit.
//!
//! A plan starts with the stored content, and changes it where the value has changed. So keys that the type does not
//! know stay, and the values of other layers are not copied. It does not know whether the type reads the result as
//! the edited value: [`edit`](super::round_trip) checks that.

use std::collections::{BTreeSet, VecDeque};

use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;
use crate::settings::convert::content::{self, Children, Content};
use crate::settings::convert::source::{find_variable, is_variable_for, sort_items};
use crate::settings::convert::{json, names};
use crate::settings::layers::environment::Environment;

/// Rules for one attempt to store an edit.
pub(crate) struct Plan<'a> {
    pub(crate) environment: Option<&'a Environment>,
    /// Returns the value that the type reads if a stored directory has other children.
    pub(crate) read_with: &'a dyn Fn(&Content, Children) -> Option<Content>,
    /// Value before the edit.
    pub(crate) before: &'a Content,
    /// Keys whose default is not the edited value, so the store must have them.
    pub(crate) pinned: BTreeSet<Key>,
    /// Whether changed lists are written anew if they have no unknown keys. A set needs this, because the order of its
    /// items is not the stored one.
    pub(crate) rewrites_lists: bool,
}

/// Content at one key. `None` has no node.
#[derive(Clone, Copy)]
pub(crate) struct Place<'a> {
    pub(crate) stored: Option<&'a Content>,
    /// Environment variables below the store.
    pub(crate) variables: Option<&'a Node>,
    pub(crate) file: Option<&'a Content>,
    pub(crate) before: Option<&'a Content>,
    pub(crate) after: Option<&'a Content>,
    /// Whether the store needs the values that no layer has, because the default of a key above does not apply any more.
    pub(crate) needs_defaults: bool,
}

impl Plan<'_> {
    /// Returns the content that the store needs at `key`.
    /// Refuses to change a list that a variable replaces.
    pub(crate) fn content(&self, key: &Key, mut place: Place<'_>) -> Result<Option<Content>, Error> {
        let is_pinned = self.pinned.contains(key);
        place.needs_defaults |= is_pinned;
        let is_unchanged = place.before == place.after && !self.pinned.iter().any(|pin| pin.is_below(key));
        if is_unchanged && !place.needs_defaults {
            return Ok(place.stored.cloned());
        }
        let has_layer = place.stored.or(place.file).is_some()
            || place.variables.is_some()
            || self.variable(key).is_some();
        match (place.before, place.after) {
            (Some(Content::Directory(before)), Some(Content::Directory(after))) => {
                self.directory(key, place, before, after)
            }
            // The type leaves out an empty collection, and a missing key stands for another one.
            (_, None) if is_pinned => Ok(Some(Content::Directory(Children::new()))),
            _ if is_unchanged && has_layer => Ok(place.stored.cloned()),
            (None, Some(Content::Directory(after))) if place.stored.is_some() => {
                self.directory(key, place, &Children::new(), after)
            }
            (Some(Content::List(before)), Some(Content::List(after))) => {
                self.list(key, place, before, after).map(Some)
            }
            (_, after) => Ok(after.cloned()),
        }
    }

    fn directory(
        &self,
        key: &Key,
        place: Place<'_>,
        before: &Children,
        after: &Children,
    ) -> Result<Option<Content>, Error> {
        let [stored, file] = [place.stored, place.file].map(|layer| layer.and_then(Content::as_directory));
        let is_in_lower_layer = file.is_some() || place.variables.is_some_and(Node::is_dir);
        let needs_defaults = place.needs_defaults || (stored.is_none() && !is_in_lower_layer);
        let mut children = stored.cloned().unwrap_or_default();
        // Keys that the type does not know, or has under another name.
        let mut others: Vec<_> = stored.into_iter().flat_map(Children::keys).collect();
        others.retain(|name| !before.contains_key(*name));
        let pinned = self.pinned.iter().filter(|pin| pin.parent().as_ref() == Some(key)).map(Key::name);
        let names: BTreeSet<&str> =
            before.keys().chain(after.keys()).map(String::as_str).chain(pinned).collect();
        for name in names {
            let [before, after, file] =
                [Some(before), Some(after), file].map(|all| all?.get(name).and_then(Content::existing));
            let key = content::below(key, name)?;
            let is_named = |pin: &Key| *pin == key || pin.is_below(&key);
            if before == after && !needs_defaults && !self.pinned.iter().any(is_named) {
                continue;
            }
            let former = place.stored.and_then(|directory| self.stored_name(directory, name, &others));
            let stored = stored.and_then(|stored| stored.get(former.unwrap_or(name)));
            let variables = find_variable(place.variables, name);
            let planned =
                self.content(&key, Place { stored, variables, file, before, after, needs_defaults })?;
            if planned.as_ref() != stored {
                children.remove(former.unwrap_or(name));
                // A new value gets the current name. A directory stays, with its hidden keys and TTLs.
                let name = former.filter(|_| matches!(planned, Some(Content::Directory(_)))).unwrap_or(name);
                children.extend(planned.map(|content| (name.to_owned(), content)));
            }
        }
        let is_elsewhere = is_in_lower_layer || self.variable(key).is_some();
        Ok((stored.is_some() || !children.is_empty() || !is_elsewhere)
            .then_some(Content::Directory(children)))
    }

    /// Returns the one of `others` that the type reads as `name`, if the stored `directory` lacks this name: another
    /// encoding, or an `alias`. serde does not tell the aliases of a field, so this tries each key.
    fn stored_name<'n>(&self, directory: &Content, name: &str, others: &[&'n String]) -> Option<&'n str> {
        let children = directory.as_directory().filter(|children| !children.contains_key(name))?;
        let is_alias = |other: &str| {
            let keeps_value = |has_other: bool, has_name: bool| {
                let mut changed = children.clone();
                changed.extend(has_name.then(|| (name.to_owned(), children[other].clone())));
                changed.retain(|key, _| has_other || key != other);
                (self.read_with)(directory, changed)
                    .is_some_and(|read| read.difference(self.before).is_none())
            };
            // An unknown key can have the default value by chance. But it can be removed, and be there beside `name`.
            keeps_value(false, true) && !(keeps_value(true, true) && keeps_value(false, false))
        };
        let mut others = others.iter().map(|other| other.as_str());
        let encoded = others.clone().find(|other| names::decode(other) == names::decode(name));
        encoded.or_else(|| others.find(|other| is_alias(other)))
    }

    /// Returns a whole list, which replaces the one of a lower layer. Each item keeps its stored keys, also if it moves.
    fn list(
        &self,
        key: &Key,
        place: Place<'_>,
        before: &[Content],
        after: &[Content],
    ) -> Result<Content, Error> {
        if let Some(name) = self.variable(key) {
            return Err(replaced_by_variable(key, name));
        }
        let parsed = place.stored.and_then(json::list_in);
        let children = parsed.as_ref().or(place.stored).and_then(Content::as_directory);
        let mut stored: Vec<_> =
            children.into_iter().flatten().map(|(name, item)| (name.as_str(), item)).collect();
        sort_items(&mut stored);
        let in_file = if let Some(Content::List(items)) = place.file { items.len() } else { 0 };
        let is_whole = children.is_some() && !are_single_items(stored.iter().map(|(name, _)| *name), in_file);
        let positions = former_positions(before, after);
        if let (None, Some(variables)) = (place.stored, place.variables) {
            check_variables_are_kept(key, variables, before, &positions)?;
        } else if let (false, Some(Content::List(items))) = (is_whole, place.file) {
            let kept = positions.iter().flatten().filter_map(|at| Some((at, items.get(*at)?)));
            for (at, item) in kept {
                let in_store = children.and_then(|children| children.get(&at.to_string()));
                if let Some(path) = lost_value(item, &before[*at], in_store) {
                    let reason = "the list would replace the one of the file without this value, which the type does \
                                  not write: make the edit in the file";
                    let key = content::below(key, &format!("/{at}{path}"))?;
                    return Err(Error::Refused { key, reason: reason.to_owned() });
                }
            }
        }
        if self.rewrites_lists && !has_unknown_keys(&stored, before) {
            return Ok(Content::List(after.to_vec()));
        }
        let mut items = Vec::new();
        for (n, (after, former)) in after.iter().zip(positions).enumerate() {
            let stored = former.and_then(|at| match is_whole {
                true => stored.get(at).map(|(_, item)| *item),
                false => children?.get(&at.to_string()),
            });
            let (before, after) = (former.map(|at| &before[at]), Some(after));
            let place = Place {
                stored,
                variables: None,
                file: None,
                before,
                after,
                needs_defaults: !is_whole || stored.is_none(),
            };
            items.extend(self.content(&content::below(key, &n.to_string())?, place)?);
        }
        if !is_whole || after.len() != before.len() || stored.len() < before.len() {
            return Ok(Content::numbered(items));
        }
        // A newer version of a tuple can have more items.
        items.extend(stored[before.len()..].iter().map(|(_, item)| (*item).clone()));
        Ok(Content::Directory(stored.iter().map(|(name, _)| (*name).to_owned()).zip(items).collect()))
    }

    fn variable(&self, key: &Key) -> Option<&str> {
        self.environment?.variable_for_whole(key)
    }
}

/// Returns the error for an edit of `key` that the variable `name` would hide.
pub(crate) fn replaced_by_variable(key: &Key, name: &str) -> Error {
    let reason = format!("the environment variable {name} replaces this value on this member");
    Error::Refused { key: key.clone(), reason }
}

/// Whether the children of a stored directory replace single items of a list that has `in_file` items in the file.
/// This is so if they are no list by themselves, from `0` on, but are one together with the items of the file.
pub(crate) fn are_single_items<'a>(names: impl Iterator<Item = &'a str>, in_file: usize) -> bool {
    let number = |name: &str| name.parse().ok().filter(|number: &usize| number.to_string() == name);
    let Some(numbers) = names.map(number).collect::<Option<BTreeSet<_>>>() else { return false };
    let Some(&last) = numbers.last() else { return false };
    last >= numbers.len() && (in_file..last).all(|number| numbers.contains(&number))
}

/// Refuses to copy the list at `key` from `variables` to the store if that would lose a value, such as a field
/// with `skip_serializing`. `before` are the serialized items, and `positions` names those that the edit keeps.
fn check_variables_are_kept(
    key: &Key,
    variables: &Node,
    before: &[Content],
    positions: &[Option<usize>],
) -> Result<(), Error> {
    let list = Content::of(variables);
    let list = json::list_in(&list).unwrap_or(list);
    let Some(children) = list.as_directory() else { return Ok(()) };
    let mut items: Vec<_> = children.iter().map(|(name, item)| (name.as_str(), item)).collect();
    sort_items(&mut items);

    for &at in positions.iter().flatten() {
        let Some((name, item)) = items.get(at) else { continue };
        for (path, _) in item.leaves() {
            if !before[at].parts().any(|(written, _)| is_variable_for(&path, &written)) {
                let reason = "the list would replace the one of the environment without this value, which the \
                              type does not write: change the variables instead";
                let key = content::below(key, &format!("/{name}{path}"))?;
                return Err(Error::Refused { key, reason: reason.to_owned() });
            }
        }
    }
    Ok(())
}

/// Returns the path of a value of an item `in_file` that neither the `serialized` item nor the `stored` one has.
fn lost_value(in_file: &Content, serialized: &Content, stored: Option<&Content>) -> Option<String> {
    let known: BTreeSet<_> =
        serialized.parts().chain(stored.into_iter().flat_map(Content::parts)).map(|(path, _)| path).collect();
    in_file.leaves().map(|(path, _)| path).find(|path| !known.contains(path))
}

/// Whether a stored item has a name that no item of the value has.
fn has_unknown_keys(stored: &[(&str, &Content)], items: &[Content]) -> bool {
    let known: BTreeSet<_> = items.iter().flat_map(Content::parts).map(|(path, _)| path).collect();
    stored.len() > items.len()
        || stored.iter().flat_map(|(_, item)| item.parts()).any(|(path, _)| !known.contains(&path))
}

/// Returns for each item of `after` its position in `before`, unless it is new. An item that has changed is the most
/// similar one between the same unchanged neighbors.
fn former_positions(before: &[Content], after: &[Content]) -> Vec<Option<usize>> {
    let has_stayed = |n: usize| before.len() == after.len() && before[n] == after[n];
    let mut positions: Vec<_> = (0..after.len()).map(|n| has_stayed(n).then_some(n)).collect();
    let mut unmatched: VecDeque<_> = (0..before.len()).filter(|n| !has_stayed(*n)).collect();
    for (position, item) in positions.iter_mut().zip(after).filter(|(position, _)| position.is_none()) {
        *position =
            unmatched.iter().position(|at| before[*at] == *item).and_then(|found| unmatched.remove(found));
    }
    // Items are between the same neighbors if as many unchanged ones precede them.
    let mut removed: Vec<_> = unmatched.iter().enumerate().map(|(earlier, at)| (at - earlier, *at)).collect();
    let changed: Vec<_> = (0..after.len()).filter(|n| positions[*n].is_none()).collect();
    let added: Vec<_> = changed.iter().enumerate().map(|(earlier, n)| (n - earlier, *n)).collect();
    let has_same_gaps = removed.iter().map(|(gap, _)| gap).eq(added.iter().map(|(gap, _)| gap));
    for (gap, n) in added {
        let mut candidates = (0..removed.len()).filter(|candidate| removed[*candidate].0 == gap);
        let best = match has_same_gaps {
            true => candidates.next(),
            false => {
                candidates.rev().max_by_key(|candidate| similarity(&before[removed[*candidate].1], &after[n]))
            }
        };
        positions[n] = best.map(|candidate| removed.remove(candidate).1);
    }
    positions
}

/// Returns the number of children that are equal.
fn similarity(left: &Content, right: &Content) -> usize {
    let Some((left, right)) = left.as_directory().zip(right.as_directory()) else { return 0 };
    left.iter().filter(|(name, child)| right.get(*name) == Some(child)).count()
}
