//! Edits the layers so that merging them key by key gives the right value for the settings type.
//!
//! | a higher layer has | so a lower layer |
//! | --- | --- |
//! | an override, or `null` for an `Option` | loses that value |
//! | another name of the same field | takes that name |
//! | another tag of an enum | loses its variant |
//! | any part of an internally tagged or untagged enum | loses that enum, if the lower layer is the defaults |
//! | any part of an untagged enum | loses that enum, if both layers are files |
//!
//! An externally tagged enum needs no rule here, because each of its variants has a directory of its own.
//!
//! serde provides no schema, and *buffers* what lies under `flatten`, `tag` and `untagged`, so a trace of the type
//! ends there. The rest is found by *trials*: a copy of the layers gets a [`Marker`] in one place, and the type's
//! rejection of the marker shows what the type expects there. `docs/design/layers.md` has the reasons and limits.

use std::collections::BTreeSet;

use super::settings_type::SettingsType;
use super::stack::{LayerValues, Stack, StackNodes, edits_single_items};
use crate::base::model::key::{self, Key};
use crate::engine::Refusal;
use crate::settings::convert::content::{self, Content};
use crate::settings::convert::de::DEPTH_MAX;
use crate::settings::convert::names;
use crate::settings::convert::read_error::{ErrorClue, ReadError};
use crate::settings::convert::refusal::Needed;
use crate::settings::convert::shape::ShapeKind;
use crate::settings::convert::source::{Layer, Layers, is_variable_for};
use crate::settings::convert::trial::{Marker, Trial};

/// Names in one directory.
type NameSet = BTreeSet<String>;

/// Applies the rules of this module to `stack`. Fails if a value may belong to a variant that was replaced.
pub(super) fn reconcile(settings_type: SettingsType, dir: &Key, stack: &mut Stack) -> Result<(), Refusal> {
    let baseline = Outcome::default();
    let mut reconciler =
        Reconciler { settings_type, dir, stack, baseline, has_changed: false, conflict: None };
    let undecided_nulls = reconciler.apply_overrides_and_nulls();
    reconciler.visit_all();

    // A trial of a `null` is only meaningful once the variants around it are settled.
    for (layer, path) in &undecided_nulls {
        if reconciler.trial(&|stack| stack.replace(path, &Marker::Null.content())).error.is_none() {
            reconciler.remove_below(*layer, path);
            reconciler.visit_all();
        }
    }
    reconciler.conflict.map_or(Ok(()), Err)
}

struct Reconciler<'a> {
    settings_type: SettingsType,
    dir: &'a Key,
    stack: &'a mut Stack,
    /// How the type read the layers at the beginning of this round.
    baseline: Outcome,
    /// Whether this round has edited a layer.
    has_changed: bool,
    conflict: Option<Refusal>,
}

/// The result of a trial.
#[derive(Default)]
struct Outcome {
    trial: Trial,
    error: Option<ReadError>,
}

impl Outcome {
    fn clue(&self) -> Option<&ErrorClue> {
        self.error.as_ref()?.clue.as_ref()
    }
}

impl Reconciler<'_> {
    /// Removes the values that an override or a `null` replaces. Returns the `null`s in buffered places.
    fn apply_overrides_and_nulls(&mut self) -> Vec<(Layer, String)> {
        let mut undecided = Vec::new();
        for values in self.stack.clone().iter().skip(1) {
            // A single value hides the lower ones anyway. They stay for now, because they may be tags.
            if let Some(path) = values.overridden_path()
                && !matches!(values.at(path), Some(Content::Value(_)))
            {
                self.remove_below(values.layer(), path);
            }
            if !values.layer().is_file() {
                continue;
            }

            // In YAML, a section whose lines are all comments is `null` too. It must not remove required values.
            for (path, _) in values.content().parts().filter(|(_, part)| matches!(part, Content::Null)) {
                let shape = self.settings_type.shape(&path);
                if shape.is_optional {
                    self.remove_below(values.layer(), &path);
                } else if shape.kind == ShapeKind::Opaque {
                    undecided.push((values.layer(), path));
                }
            }
        }
        undecided
    }

    /// Removes the value at `path` from the layers below `layer`, even if these use aliases.
    fn remove_below(&mut self, layer: Layer, path: &str) {
        let settings_type = self.settings_type;
        for values in self.stack.iter_mut().filter(|values| values.layer() < layer) {
            let mut own_path = String::new();
            for name in key::parts(path) {
                let alias = alias_in(values, settings_type, &own_path, name);
                own_path = format!("{own_path}/{}", alias.as_deref().unwrap_or(name));
            }
            values.remove(&own_path);
        }
    }

    /// Visits each directory that several layers share, in rounds: serde stops at its first error, so one mixed enum
    /// can keep all trials from reaching the next. Each round but the last removes or renames a key for good.
    fn visit_all(&mut self) {
        let layers = Vec::from_iter(self.stack.iter().map(LayerValues::layer));
        self.has_changed = true;
        while std::mem::take(&mut self.has_changed) {
            self.conflict = None;
            if self.overlapping("", &layers).len() < 2 {
                return;
            }
            self.baseline = self.trial(&|_| {});
            if self.baseline.error.is_some() || self.baseline.trial.may_have_buffered() {
                self.visit("", &layers);
            }
        }
    }

    fn visit(&mut self, path: &str, layers: &[Layer]) {
        let layers = &self.overlapping(path, layers);
        if layers.len() < 2 || key::parts(path).count() > DEPTH_MAX {
            return;
        }

        let shape = self.settings_type.shape(path);
        match shape.kind {
            ShapeKind::Value | ShapeKind::Ignored => return,
            ShapeKind::Map | ShapeKind::List | ShapeKind::Enum(_) => {}
            ShapeKind::Struct(_) if !shape.may_be_tagged => self.follow_aliases(path, layers),
            ShapeKind::Struct(_) | ShapeKind::Flattened | ShapeKind::Opaque | ShapeKind::Secret => {
                self.follow_aliases(path, layers);
                self.follow_buffered_aliases(path, layers);
                self.replace_whole_enum(path, layers);
                self.compare_tags(path, layers);
                self.replace_flattened_enums(path, layers);
            }
        }
        for name in self.names(path, layers) {
            self.visit(&format!("{path}/{name}"), layers);
        }
    }

    /// Gives each field of the struct at `path` one name in all layers. The store and the variables keep theirs,
    /// because operators and reports know them by these names.
    fn follow_aliases(&mut self, path: &str, layers: &[Layer]) {
        let (renamable, fixed): (Vec<Layer>, Vec<Layer>) =
            layers.iter().partition(|layer| layer.is_serialized());
        let mut chosen = Vec::new();
        for layer in fixed.into_iter().chain(renamable.into_iter().rev()) {
            for name in self.names(path, &[layer]) {
                let Some(id) = self.settings_type.field_id(path, &name) else { continue };
                match chosen.iter().find(|(other, _)| *other == id) {
                    Some((_, alias)) => self.rename(layer, path, &name, String::as_str(alias)),
                    None => chosen.push((id, name)),
                }
            }
        }
    }

    /// Like [`Self::follow_aliases`], for buffered fields. serde calls an alias a duplicate if it has seen the field.
    fn follow_buffered_aliases(&mut self, path: &str, layers: &[Layer]) {
        if self.baseline.error.is_none() || !self.is_struct(path) {
            return;
        }
        for position in 1..layers.len() {
            let lower = self.buffered_names(path, &layers[..position]);
            let added = &self.buffered_names(path, layers) - &lower;
            for name in &self.buffered_names(path, &[layers[position]]) - &lower {
                let without = |other: Option<&String>| {
                    self.quick_trial(&|stack| {
                        remove_all(stack, path, added.iter().filter(|added| **added != name).chain(other));
                        stack.replace(&format!("{path}/{name}"), &Marker::InvalidAndLast.content());
                    })
                };
                if matches!(without(None).clue(), Some(ErrorClue::DuplicateField(_)))
                    && let Some(other) = lower.iter().find(|other| without(Some(other)).trial.is_over())
                {
                    let has_fixed = |name| {
                        layers.iter().any(|layer| !layer.is_serialized() && self.has(*layer, path, name))
                    };
                    let (from, to) = match (has_fixed(other), has_fixed(&name)) {
                        (true, true) => continue,
                        (true, false) => (&name, other),
                        (false, _) => (other, &name),
                    };
                    layers.iter().for_each(|layer| self.rename(*layer, path, from, to));
                    return;
                }
            }
        }
    }

    /// Handles an enum at `path` whose keys alone do not show which variant their author meant.
    fn replace_whole_enum(&mut self, path: &str, layers: &[Layer]) {
        let with_keys = Vec::from_iter(
            layers.iter().copied().filter(|layer| !self.values(*layer).names(path).is_empty()),
        );
        let gives_way = |lower: &Layer| with_keys.iter().any(|upper| replaces_untagged(*upper, *lower));
        let candidates = Vec::from_iter(with_keys.iter().copied().filter(gives_way));
        if candidates.is_empty() {
            return;
        }

        // Each variant of an untagged enum rejects the marker.
        let expected = self.expected_at(path);
        for layer in candidates {
            if expected.len() > 1 || expected == [Needed::InternallyTagged] && !layer.is_file() {
                self.remove(layer, path);
            }
        }
    }

    /// Finds the tags in the directory at `path` on which the layers disagree, and removes the replaced variants.
    fn compare_tags(&mut self, path: &str, layers: &[Layer]) {
        for tag in self.names(path, layers) {
            let tag_path = format!("{path}/{tag}");
            let Some((old, new)) = self.split_by_value(&tag_path, layers) else { continue };
            match self.expected_at(&tag_path)[..] {
                [Needed::Tag] if self.is_struct(path) => self.check_flattened_variant(path, &tag, old, new),
                [Needed::Tag] => old.iter().for_each(|layer| self.remove(*layer, path)),
                [Needed::Variant] => {
                    if let Some(name) = self.adjacent_content(path, &tag, old) {
                        old.iter().for_each(|layer| self.remove(*layer, &format!("{path}/{name}")));
                    }
                }
                _ => {}
            }
        }
    }

    /// Splits `layers` where the value at `path` last changes. Returns `None` if it never does. A layer without a
    /// value stays with the layer below it, whose variant it was written for. Overrides stay together.
    fn split_by_value<'l>(&self, path: &str, layers: &'l [Layer]) -> Option<(&'l [Layer], &'l [Layer])> {
        let value = |layer: &Layer| match self.values(*layer).at(path)? {
            Content::Value(leaf) => Some(leaf.bytes.trim_ascii()),
            _ => None,
        };
        let chosen = layers.iter().rev().find_map(value)?;
        let last_other =
            layers.iter().rposition(|layer| value(layer).is_some_and(|other| other != chosen))?;
        let is_new = |layer: &Layer| value(layer).is_some() || matches!(layer, Layer::Override(_));
        let first_new = (last_other + 1..layers.len()).find(|position| is_new(&layers[*position]))?;
        Some(layers.split_at(first_new))
    }

    /// If `tag` is the tag of an adjacently tagged enum, returns the name of its content.
    ///
    /// Only such content is noticed, but not read, while the tag is missing: a single marker goes unrejected, and
    /// two are a duplicate.
    fn adjacent_content(&self, path: &str, tag: &str, layers: &[Layer]) -> Option<String> {
        self.names(path, layers).into_iter().find(|name| {
            let prepare = |stack: &mut Stack| {
                stack.replace(&format!("{path}/{tag}"), &Content::Missing(0));
                stack.replace(&format!("{path}/{name}"), &Marker::Invalid.content());
            };
            let with_duplicate = |stack: &mut Stack| {
                prepare(stack);
                stack.iter_mut().for_each(|values| values.copy(path, name, &names::encode_all(name)));
            };
            name != tag
                && self.quick_trial(&prepare).clue().is_some_and(|clue| is_missing(clue, tag))
                && matches!(self.quick_trial(&with_duplicate).clue(), Some(ErrorClue::DuplicateField(_)))
        })
    }

    /// The struct at `path` has flattened an internally tagged enum, whose `tag` differs between the `old` and the
    /// `new` layers. Reports a conflict if the new variant would inherit a value from the old one.
    ///
    /// Removing that value is not safe, because it may belong to another flattened struct after all.
    fn check_flattened_variant(&mut self, path: &str, tag: &str, old: &[Layer], new: &[Layer]) {
        let tag_path = format!("{path}/{tag}");
        let without_tag = |stack: &mut Stack| stack.replace(&tag_path, &Content::Missing(0));
        let mut suspects = Vec::new();
        for name in self.buffered_names(path, &[old, new].concat()) {
            let child = format!("{path}/{name}");
            if name != tag && !self.is_read(&child, &without_tag) {
                suspects.push(child);
            }
        }

        // Without the other suspects, a variant with a required field fails before serde gets to any later struct.
        let is_read_by = |layers: &[Layer], suspect: &String| {
            let Some(variant) = layers.iter().rev().find_map(|layer| self.values(*layer).at(&tag_path))
            else {
                return false;
            };
            self.is_read(suspect, &|stack| {
                stack.replace(&tag_path, variant);
                for other in suspects.iter().filter(|other| *other != suspect) {
                    stack.replace(other, &Content::Missing(0));
                }
            })
        };
        for suspect in &suspects {
            let inherited =
                old.iter().rev().find_map(|layer| Some((*layer, self.inherited(*layer, suspect, new)?)));
            if let Some((layer, inherited)) = inherited
                && is_read_by(old, suspect)
                && is_read_by(new, suspect)
                && let Ok(key) = content::below(self.dir, &inherited)
            {
                let lower = self.values(layer).name();
                let upper = self.values(new[0]).name();
                let reason = format!(
                    "{upper} changes `{tag}`, but this value from {lower} may be meant for the other variant; set it in {upper}, too"
                );
                self.conflict = Some(Refusal { key, reason });
                return;
            }
        }
    }

    /// Returns the path of a value that `lower` sets at or below `path`, and that none of the `upper` layers hides.
    fn inherited(&self, lower: Layer, path: &str, upper: &[Layer]) -> Option<String> {
        let values = self.values(lower);
        let is_directory = values.at(path)?.as_directory().is_some();
        let mut above = upper.iter().filter_map(|layer| self.values(*layer).at(path)).peekable();
        if above.peek().is_none() && (!is_directory || values.names(path).is_empty()) {
            return Some(path.to_owned());
        }
        if !is_directory || above.any(|content| content.as_directory().is_none()) {
            return None;
        }
        values.names(path).iter().find_map(|name| self.inherited(lower, &format!("{path}/{name}"), upper))
    }

    /// A flattened enum without a tag field takes the first variant that it finds among the keys at `path`. If a
    /// higher layer adds a key of such an enum, removes the variant of the lower layers.
    fn replace_flattened_enums(&mut self, path: &str, layers: &[Layer]) {
        for &upper in layers {
            let lower =
                Vec::from_iter(layers.iter().copied().filter(|lower| replaces_untagged(upper, *lower)));
            let lower_names = self.buffered_names(path, &lower);
            let mut added = &self.buffered_names(path, &[upper]) - &lower_names;
            if lower_names.is_empty() || added.is_empty() || !self.is_struct(path) {
                continue;
            }

            // An error in an ordinary field ends the trial, whereas an enum ignores the key or tries its next variant.
            added.retain(|name| {
                self.with_marker(&format!("{path}/{name}")).clue() != Some(&ErrorClue::Marker)
            });
            if added.is_empty() {
                continue;
            }
            let replaced = self.untagged_variant(path, &lower_names, &added);
            for name in replaced.unwrap_or_else(|| self.names_in_the_way(path, &lower_names, &added)) {
                lower.iter().for_each(|layer| self.remove(*layer, &format!("{path}/{name}")));
            }
        }
    }

    /// If a flattened untagged enum reads one of the `added` names, returns those of the `lower` names that it reads.
    ///
    /// The keys of such an enum are known by a common error: with a marker in any of them, no variant fits.
    fn untagged_variant(&self, path: &str, lower: &NameSet, added: &NameSet) -> Option<NameSet> {
        let attempt = |removed: Option<&String>, marked: Option<&String>| {
            self.trial(&|stack| {
                remove_all(stack, path, added.iter().filter(|name| Some(*name) != marked).chain(removed));
                if let Some(name) = marked {
                    stack.replace(&format!("{path}/{name}"), &Marker::Invalid.content());
                }
            })
        };
        let is_ordinary =
            |name: &String| self.with_marker(&format!("{path}/{name}")).clue() == Some(&ErrorClue::Marker);
        let lower = Vec::from_iter(lower.iter().filter(|name| !is_ordinary(name)));

        lower.iter().find_map(|required| {
            let no_variant = attempt(Some(required), None).error.filter(|error| error.clue.is_none())?;
            let is_in_enum =
                |outcome: Outcome| outcome.trial.is_over() && outcome.error.as_ref() == Some(&no_variant);
            if !added.iter().any(|name| is_in_enum(attempt(Some(required), Some(name)))) {
                return None;
            }
            Some(
                lower.iter().copied().filter(|name| is_in_enum(attempt(None, Some(name)))).cloned().collect(),
            )
        })
    }

    /// Returns those of the `lower` names because of which the type ignores one of the `added` names.
    fn names_in_the_way(&self, path: &str, lower: &NameSet, added: &NameSet) -> NameSet {
        let mut ignored = Vec::from_iter(added.iter().map(|name| format!("{path}/{name}")));
        ignored.retain(|child| {
            let outcome = self.with_marker(child);
            outcome.error.is_none() && !outcome.trial.is_over()
        });
        let is_in_the_way = |name: &&String| {
            let outcome = self.quick_trial(&|stack| {
                remove_all(stack, path, [*name]);
                ignored.iter().for_each(|child| stack.replace(child, &Marker::Invalid.content()));
            });
            outcome.trial.is_over()
        };
        if ignored.is_empty() {
            NameSet::new()
        } else {
            lower.iter().filter(is_in_the_way).cloned().collect()
        }
    }
}

/// Trials.
impl Reconciler<'_> {
    /// Returns what the type expects at the buffered `path`, once for each time that it reads that place.
    fn expected_at(&self, path: &str) -> Vec<Needed> {
        self.with_marker(path).trial.rejections()
    }

    fn with_marker(&self, path: &str) -> Outcome {
        self.quick_trial(&|stack| stack.replace(path, &Marker::Invalid.content()))
    }

    fn is_struct(&self, path: &str) -> bool {
        self.settings_type.shape(path).kind == ShapeKind::Flattened
            || self.expected_at(path) == [Needed::Struct]
    }

    /// Whether the type would read the buffered `path` after `edit`.
    fn is_read(&self, path: &str, edit: &dyn Fn(&mut Stack)) -> bool {
        let outcome = self.trial(&|stack| {
            edit(stack);
            stack.replace(path, &Marker::Invalid.content());
        });
        outcome.trial.is_over()
    }

    /// Reads a copy of the layers after `edit`.
    fn trial(&self, edit: &dyn Fn(&mut Stack)) -> Outcome {
        self.run(Trial::default(), edit)
    }

    /// Like [`Self::trial`], for an edit that leaves the types of all other values as they are.
    fn quick_trial(&self, edit: &dyn Fn(&mut Stack)) -> Outcome {
        self.run(self.baseline.trial.with_same_choices(), edit)
    }

    fn run(&self, trial: Trial, edit: &dyn Fn(&mut Stack)) -> Outcome {
        let mut stack = self.stack.clone();
        edit(&mut stack);
        let nodes = StackNodes::new(&stack, self.dir);
        let error = self.settings_type.read(Layers { trial: Some(&trial), ..nodes.layers() }).err();
        Outcome { trial, error }
    }
}

/// Access to the layers.
impl Reconciler<'_> {
    fn values(&self, layer: Layer) -> &LayerValues {
        self.stack.get(layer).expect("layers are edited, but never dropped")
    }

    fn has(&self, layer: Layer, path: &str, name: &str) -> bool {
        self.values(layer).at(&format!("{path}/{name}")).is_some()
    }

    /// Returns those of `layers` whose directories at `path` are merged. A value or a list hides all layers below it.
    fn overlapping(&self, path: &str, layers: &[Layer]) -> Vec<Layer> {
        let mut found = Vec::new();
        let mut above = None;
        for &layer in layers.iter().rev() {
            match self.values(layer).at(path) {
                None => {}
                Some(Content::Directory(children)) => {
                    found.push(layer);
                    above = Some((layer, children));
                }
                Some(Content::List(items)) => {
                    if above.is_some_and(|(upper, children)| edits_single_items(upper, children, items)) {
                        found.push(layer);
                    }
                    break;
                }
                Some(_) => break,
            }
        }
        found.reverse();
        found
    }

    /// Returns the names that `layers` set in the directory at `path`. The name of a variable is spelt as in the type
    /// or in another layer, if possible.
    fn names(&self, path: &str, layers: &[Layer]) -> NameSet {
        let mut names = NameSet::new();
        for layer in layers {
            let own = self.values(*layer).names(path);
            if !layer.is_variables() {
                names.extend(own);
                continue;
            }

            let mut known = Vec::new();
            if let ShapeKind::Struct(fields) | ShapeKind::Enum(fields) = self.settings_type.shape(path).kind {
                known.extend(fields.iter().map(|field| (*field).to_owned()));
            }
            let others = self.stack.iter().filter(|values| !values.layer().is_variables());
            known.extend(others.flat_map(|values| values.names(path)));
            for name in own {
                names.insert(
                    known.iter().find(|known| is_variable_for(&name, known)).cloned().unwrap_or(name),
                );
            }
        }
        names
    }

    /// Like [`Self::names`], but without the fields that a struct at `path` is known to read itself.
    fn buffered_names(&self, path: &str, layers: &[Layer]) -> NameSet {
        let mut names = self.names(path, layers);
        names.retain(|name| self.settings_type.field_id(path, name).is_none());
        names
    }

    fn remove(&mut self, layer: Layer, path: &str) {
        if self.values(layer).at(path).is_some() {
            self.edit(layer).remove(path);
        }
    }

    /// Renames a child of the directory at `path`, unless `layer` has both names or must keep its names.
    fn rename(&mut self, layer: Layer, path: &str, name: &str, new_name: &str) {
        if layer.is_serialized() && self.has(layer, path, name) && !self.has(layer, path, new_name) {
            let values = self.edit(layer);
            values.copy(path, name, new_name);
            values.remove(&format!("{path}/{name}"));
        }
    }

    fn edit(&mut self, layer: Layer) -> &mut LayerValues {
        self.has_changed = true;
        self.stack
            .iter_mut()
            .find(|values| values.layer() == layer)
            .expect("layers are edited, but never dropped")
    }
}

/// Whether an untagged enum in `upper` replaces the enum in `lower`. A stored key or a variable is a single value, so
/// it is taken for an edit of the variant in a file.
fn replaces_untagged(upper: Layer, lower: Layer) -> bool {
    upper > lower && (matches!(lower, Layer::Defaults(_)) || upper.is_file())
}

/// If `values` sets the field `name` of the struct at `path` only under another name, returns that name.
fn alias_in(values: &LayerValues, settings_type: SettingsType, path: &str, name: &str) -> Option<String> {
    if values.at(&format!("{path}/{name}")).is_some() {
        return None;
    }
    let id = settings_type.field_id(path, name)?;
    values.names(path).into_iter().find(|other| settings_type.field_id(path, other) == Some(id))
}

/// Removes these `names` from the directory at `path`, in all layers.
fn remove_all<'a>(stack: &mut Stack, path: &str, names: impl IntoIterator<Item = &'a String>) {
    for name in names {
        stack.replace(&format!("{path}/{name}"), &Content::Missing(0));
    }
}

fn is_missing(clue: &ErrorClue, name: &str) -> bool {
    matches!(clue, ErrorClue::MissingField(field) if is_variable_for(name, field))
}
