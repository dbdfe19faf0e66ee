//! All differences that are allowed between this version and the previous release. Each has an upgrade step in the changelog.

use std::collections::BTreeMap;

use serde_json::Value;
use spinney_releases::{Aspect, Observation, PartType, Settings, Step, Write, leaves};

use crate::check::Difference;

pub struct Allowed {
    pub name: &'static str,
    applies: fn(&Difference<'_>, &Settings) -> bool,
    /// Whether the two runs are in different states afterwards, so that their later steps cannot be compared.
    pub ends_comparison: bool,
}

/// Returns the first entry that allows a difference. A program without settings may not differ at all.
pub fn find(difference: &Difference<'_>) -> Option<&'static Allowed> {
    let settings = difference.script.settings.as_ref()?;
    ENTRIES.iter().find(|allowed| (allowed.applies)(difference, settings))
}

/// Parts of the messages with which this version refuses what 0.10 has guessed.
const NEW_REFUSALS: &[&str] = &[
    "may be meant as the whole list",
    "edit single items of a list that variables or a JSON text supply",
    "cannot edit an item of a list that is written as JSON",
    "supplies a default, and so cannot edit single items",
    "would now edit another item",
    "this edit was made for another item",
    "the stored keys were meant for another variant",
    "would not be read back equal to the edited value",
    "the edit may rename, replace or renumber it",
];

const ENTRIES: &[Allowed] = &[
    Allowed {
        name: "an ambiguous edit is refused",
        applies: |found, _| NEW_REFUSALS.iter().any(|text| says(found.new, text)),
        ends_comparison: true,
    },
    // 0.10 could write the last good values over bad keys that the closure had not changed, or blamed another key.
    Allowed {
        name: "an update does not repair what it has not changed",
        applies: |found, _| {
            let is_refused = found.new.get(Aspect::Result)["error"] == "Invalid" && has_problem(found.new);
            let has_repaired_or_failed = is_accepted(found.old) || has_failed(found.old);
            matches!(found.step(), Step::Update(..)) && is_refused && has_repaired_or_failed
        },
        ends_comparison: true,
    },
    Allowed {
        name: "an update replaces a list that it changes, with its bad keys",
        applies: |found, settings| {
            matches!(found.step(), Step::Update(..))
                && matches!(settings.part, PartType::Set | PartType::VariantList)
                && has_failed(found.old)
                && has_problem(found.old)
                && is_accepted(found.new)
        },
        ends_comparison: true,
    },
    Allowed {
        name: "a whole list may have gaps",
        applies: |found, settings| {
            let has_deleted_item =
                matches!(found.step(), Step::Write(Write::Delete(_) | Write::DeleteRecursively(_)))
                    && matches!(settings.part, PartType::Set | PartType::VariantList)
                    && is_accepted(found.new)
                    && length(found.new) < length(found.old);
            has_deleted_item || says(found.old, "would have a gap") && !has_failed(found.new)
        },
        ends_comparison: true,
    },
    Allowed {
        name: "a stored key edits one item",
        applies: |found, settings| {
            let took_it_as_whole = says(found.old, "the key is missing")
                || says(found.old, "has only the items and fields from");
            settings.part == PartType::VariantList && took_it_as_whole && is_accepted(found.new)
        },
        ends_comparison: true,
    },
    Allowed {
        name: "an indexed variable edits one item",
        applies: |found, settings| {
            settings.part == PartType::VariantList
                && settings.environment.is_some()
                && is_accepted(found.old)
                && found.has_only_gained(|origin| !origin.starts_with("ABOVE"))
        },
        ends_comparison: true,
    },
    Allowed {
        name: "the default variant supplies the fields that other layers leave out",
        applies: |found, settings| {
            let is_refused_anyway =
                says(found.old, "replaces the value from the defaults") && !is_accepted(found.new);
            let is_supplied = found.has_only_gained(|origin| origin == "Default")
                || says(found.new, "cannot be removed, because the program's defaults contain it");
            settings.defaults.is_some() && has_internal_tags(settings) && (is_supplied || is_refused_anyway)
        },
        ends_comparison: true,
    },
    // The first values are then due only in part.
    Allowed {
        name: "the default variant conflicts with that of the first values",
        applies: |found, settings| {
            settings.defaults.is_some()
                && has_internal_tags(settings)
                && says(found.new, "no first value was written")
        },
        ends_comparison: true,
    },
    Allowed {
        name: "a variant merges with its alias",
        applies: |found, settings| {
            let is_merged = found.has_only_gained(|origin| origin != "Store")
                || says(found.old, "different names for the same variant");
            settings.part == PartType::VariantAliases && found.has_alias() && is_merged
        },
        ends_comparison: true,
    },
    Allowed {
        name: "a revert also restores a binding",
        applies: |found, _| {
            let changes = |observation: &Observation| observation.get(Aspect::Result).as_array().cloned();
            let is_binding =
                |change: &Value| change.as_str().is_some_and(|text| text.contains("/_binding: "));
            found.aspect == Aspect::Result
                && matches!(found.step(), Step::Revert(_))
                && changes(found.old)
                    == changes(found.new).map(|all| all.into_iter().filter(|it| !is_binding(it)).collect())
        },
        ends_comparison: false,
    },
];

impl Difference<'_> {
    fn step(&self) -> &Step {
        self.steps.last().unwrap()
    }

    /// Whether this version accepts the step, and either 0.10 does not, or each value in which they differ now has an
    /// origin that `supplies` such values.
    fn has_only_gained(&self, supplies: fn(&str) -> bool) -> bool {
        let [old, new] = [self.old, self.new]
            .map(|observation| BTreeMap::from_iter(leaves("", &observation.get(Aspect::Values)[0])));
        let origins = &self.new.get(Aspect::Origins)[0];
        let is_gain =
            |path: &String| old.get(path) == new.get(path) || origins[path].as_str().is_some_and(supplies);
        is_accepted(self.new) && (!is_accepted(self.old) || old.keys().chain(new.keys()).all(is_gain))
    }

    /// Whether a layer or an edit names a variant by its alias.
    fn has_alias(&self) -> bool {
        let script = serde_json::to_string(self.script).unwrap();
        script.contains(r#""pg""#) || script.contains(r#""my""#)
    }
}

fn has_internal_tags(settings: &Settings) -> bool {
    use PartType::{Internal, SecretEnum, VariantAliases, VariantMap};
    matches!(settings.part, Internal | SecretEnum | VariantAliases | VariantMap)
}

/// Returns the number of items in a part that is a list.
fn length(observation: &Observation) -> Option<usize> {
    observation.get(Aspect::Values)[0]["part"].as_array().map(Vec::len)
}

fn is_accepted(observation: &Observation) -> bool {
    !has_failed(observation) && !has_problem(observation)
}

fn has_failed(observation: &Observation) -> bool {
    observation.get(Aspect::Result).get("error").is_some()
}

fn has_problem(observation: &Observation) -> bool {
    !observation.get(Aspect::Problems)[0].is_null()
}

fn says(observation: &Observation, text: &str) -> bool {
    observation.messages.iter().any(|message| message.contains(text))
}
