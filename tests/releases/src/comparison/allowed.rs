//! All differences that are allowed between this version and an earlier release, each with its reason.
//!
//! Where 0.6 and 0.7 disagree, no version can satisfy both. An entry for such a case requires
//! [`Difference::dates_from_0_7`], so it allows exactly the result of 0.7.

use std::collections::BTreeSet;

use serde_json::Value;
use spinney_releases::{Aspect, DIR, Deployment, Observation, PartType, Settings, Step, leaves};

use crate::check::{Check, Difference};
use crate::process::Release;

pub struct Allowed {
    pub name: &'static str,
    applies: fn(&Difference<'_>, &Settings) -> bool,
    /// Whether the two runs are in different states afterwards, so that their later steps cannot be compared.
    pub ends_comparison: bool,
}

/// Returns the first entry that allows a difference. A program without settings may not differ at all.
pub fn find(difference: &Difference<'_>) -> Option<&'static Allowed> {
    let settings = difference.script.settings.as_ref()?;
    let before = |release, entries| if difference.release < release { entries } else { &[][..] };
    let mut entries = before(Release::V0_9, BEFORE_0_9).iter().chain(before(Release::V0_8, BEFORE_0_8));
    entries.find(|allowed| (allowed.applies)(difference, settings))
}

/// A part of the refusal of an update that would lose a variable.
const LOST_VARIABLE: &str = "the list would replace the one of the environment";

/// The differences from 0.8 and earlier. None of them is allowed in a comparison with 0.9.
const BEFORE_0_9: &[Allowed] = &[
    // A set has no order, so an update may store the same items at other positions. That includes an update of
    // another field, because the program's edit builds the whole value anew.
    Allowed {
        name: "positions in a set",
        applies: |found, settings| {
            settings.part == PartType::Set
                && matches!(found.step(), Step::Update(..))
                && found.aspect == Aspect::Stored
                && stored_items(found.old) == stored_items(found.new)
        },
        ends_comparison: true,
    },
    // Earlier releases edited the wrong stored item, and took the duplicate for data that they had to keep.
    Allowed {
        name: "a set with a stored duplicate can be updated",
        applies: |found, settings| {
            settings.part == PartType::Set
                && stored_items(found.old).len() < stored(found.old).count()
                && says(found.old, "would be read back differently")
                && has_failed(found.old)
                && !has_failed(found.new)
        },
        ends_comparison: true,
    },
];

/// The differences from 0.6 and 0.7. None of them is allowed in a comparison with 0.8.
const BEFORE_0_8: &[Allowed] = &[
    // 0.7 compared the variables with the wrong items. 0.6 wanted to keep an unknown variable of the replaced item.
    Allowed {
        name: "a variant in a list from variables can be switched",
        applies: |found, settings| {
            found.updates_list_from_variables(settings)
                && (found.release == Release::V0_7 || says(found.old, LOST_VARIABLE))
                && has_failed(found.old)
                && (!has_failed(found.new) || found.keeps_refused_item())
        },
        ends_comparison: true,
    },
    // For the same reason, 0.7 could lose a variable of an item that stays in the list. 0.6 refused such an update.
    Allowed {
        name: "an update loses no variable of an item that it keeps",
        applies: |found, settings| {
            found.release == Release::V0_7
                && found.updates_list_from_variables(settings)
                && found.keeps_refused_item()
        },
        ends_comparison: true,
    },
    // Earlier releases accepted such an edit, and the list then lost the fields of the file.
    Allowed {
        name: "the guard refuses partial items that would replace a list",
        applies: |found, settings| {
            settings.has_guard
                && matches!(found.step(), Step::Write(_) | Step::Transaction(..) | Step::Revert(_))
                && has_failed(found.new)
                && says(found.new, "the stored items would replace the whole list")
        },
        ends_comparison: true,
    },
    // 0.6 blamed the whole struct for an unknown variant of a flattened enum.
    Allowed {
        name: "an error names the flattened tag",
        applies: |found, settings| {
            let with_old_key = found.new.get(found.aspect).to_string().replace("/part/kind", "/part");
            found.dates_from_0_7
                && settings.part == PartType::FlattenedEnum
                && matches!(found.aspect, Aspect::Result | Aspect::Problems)
                && with_old_key.parse::<Value>().unwrap() == *found.old.get(found.aspect)
        },
        ends_comparison: false,
    },
    // Both versions refuse the edit. 0.6 let the new variant inherit a field, and so missed only another field.
    Allowed {
        name: "a refusal names the field that a new variant does not inherit",
        applies: |found, _| {
            let kind = |observation: &Observation| observation.get(Aspect::Result).get("error").cloned();
            found.dates_from_0_7
                && found.aspect == Aspect::Result
                && has_failed(found.old)
                && kind(found.old) == kind(found.new)
                && says(found.new, "may be meant for the other variant")
        },
        ends_comparison: false,
    },
    // 0.6 passed the fields of a replaced variant to the new variant, which did not know them.
    Allowed {
        name: "the fields of a replaced variant are not unknown keys",
        applies: |found, settings| {
            found.dates_from_0_7
                && found.aspect == Aspect::UnknownKeys
                && settings.part == PartType::Adjacent
                && found.has_competing_tags(settings)
        },
        ends_comparison: false,
    },
    // 0.6 refused a field that one layer sets by its name, and another layer by its alias. So after a bad
    // edit, a start can now fall back to a later state than in 0.6.
    Allowed {
        name: "a field is merged with its alias",
        applies: |found, settings| {
            // 0.6 read a struct under one name first, and missed the fields under its other name.
            let has_missed_field = says(found.old, "/host: the key is missing");
            found.dates_from_0_7
                && settings.part == PartType::FieldAliases
                && (found.has_fallen_back() || has_missed_field || says(found.old, "the field is set twice"))
        },
        ends_comparison: true,
    },
    // For the same reason, 0.6 stored no first value for a field that a file sets by its alias.
    Allowed {
        name: "a first value hides an alias",
        applies: |found, settings| {
            let is_named = says(found.new, "stored first values hide");
            // A first value can also fill a field that the aliased struct leaves out. That is no upgrade.
            let is_new_store = found.check == Check::SameProgram && found.steps == [Step::Open, Step::Start];
            found.dates_from_0_7
                && settings.part == PartType::FieldAliases
                && settings.first_values.is_some()
                && (is_named || is_new_store || found.has_same_values())
        },
        ends_comparison: true,
    },
    // In 0.6, the stored key hid the values that other replicas had in their files or variables.
    Allowed {
        name: "a required first value stays in memory",
        applies: |found, settings| {
            let old_keys = BTreeSet::from_iter(stored(found.old));
            found.dates_from_0_7
                && settings.first_values.is_some()
                && (!settings.files.is_empty() || settings.environment_defaults.is_some())
                && found.aspect == Aspect::Stored
                && found.has_same_values()
                && stored(found.new).all(|entry| old_keys.contains(&entry))
        },
        ends_comparison: true,
    },
    // 0.6 stored no first value for a field that a lower layer has for another variant.
    Allowed {
        name: "a first value is stored, but changes no value",
        applies: |found, settings| {
            found.dates_from_0_7
                && settings.first_values.is_some()
                && found.has_competing_tags(settings)
                && found.aspect == Aspect::Stored
                && found.has_same_values()
        },
        ends_comparison: true,
    },
    // 0.6 stored such a value, which then stopped the next start without the variable.
    Allowed {
        name: "the guard refuses a bad value that a variable hides",
        applies: |found, settings| {
            found.dates_from_0_7
                && found.check == Check::SameProgram
                && settings.has_guard
                && settings.environment.is_some()
                && matches!(found.step(), Step::Write(_) | Step::Transaction(..) | Step::Revert(_))
                && !has_failed(found.old)
                && has_failed(found.new)
        },
        ends_comparison: true,
    },
    // In 0.6, a token could reach a variant for which it was not meant. This entry covers an upgrade only if
    // the settings have never run, or if 0.6 itself refuses the stored keys.
    Allowed {
        name: "a new variant inherits no fields",
        applies: |found, settings| {
            let cannot_read = *found.step() == Step::Start && has_failed(found.old);
            // After a later bad edit, both versions fall back, but this version only as far as the refused edit.
            let falls_back_less = settings.part == PartType::Adjacent && found.has_refused_variant();
            let applies_refused_edit = found.has_fallen_back()
                && !has_failed(found.new)
                && (!has_problem(found.new) || falls_back_less);
            found.dates_from_0_7
                && (found.check == Check::SameProgram
                    || found.has_never_started
                    || cannot_read
                    || applies_refused_edit)
                && found.has_competing_tags(settings)
                && !found.updates_list_from_variables(settings)
        },
        ends_comparison: true,
    },
    // A record names the keys of a file, but not its variant. So after 0.7 has refused another variant with the
    // same keys, its record equals that of a 0.6 run which has inherited those keys.
    Allowed {
        name: "a file that 0.7 has refused starts as in 0.6, with a warning",
        applies: |found, _| {
            found.release == Release::V0_7
                && found.check == Check::Upgrade
                && found.script.steps.iter().any(|step| matches!(step, Step::ReplaceFile(_)))
                && *found.step() == Step::Start
                && has_failed(found.old)
                && says(found.new, "but the variant still takes")
        },
        ends_comparison: true,
    },
    // Only the settings record tells whether 0.6 or 0.7 has stored a variant. A mirror has no record, and a
    // record does not list the keys beside a secret. The value of 0.7 stays, but never silently.
    Allowed {
        name: "without a record, a variant loses inherited fields and names them",
        applies: |found, settings| {
            let is_mirror = found.script.deployment == Deployment::Mirror;
            found.dates_from_0_7
                && found.has_competing_tags(settings)
                && match found.aspect {
                    Aspect::Result => is_mirror && *found.step() == Step::Start && has_failed(found.new),
                    Aspect::Values | Aspect::Origins => {
                        (is_mirror || settings.part == PartType::SecretEnum) && found.names_all_changed_keys()
                    }
                    _ => false,
                }
        },
        ends_comparison: true,
    },
];

impl Difference<'_> {
    fn step(&self) -> &Step {
        self.steps.last().unwrap()
    }

    /// Whether the earlier release has just started with its last good values.
    fn has_fallen_back(&self) -> bool {
        *self.step() == Step::Start && has_problem(self.old)
    }

    /// Whether this version has another variant than the earlier release, and that variant was stored after
    /// the last edit that the earlier release accepted.
    fn has_refused_variant(&self) -> bool {
        let is_accepted = |state: &Observation| !state.get(Aspect::Values).is_null() && !has_problem(state);
        let later_states = self.baseline.iter().rev().take_while(|state| !is_accepted(state));
        let refused_keys = BTreeSet::from_iter(later_states.flat_map(stored));

        let [old, new] = [self.old, self.new]
            .map(|observation| BTreeSet::from_iter(leaves(DIR, &observation.get(Aspect::Values)[0])));
        new.difference(&old).any(|(key, text)| key.ends_with("/kind") && refused_keys.contains(&(key, text)))
    }

    fn has_same_values(&self) -> bool {
        self.old.get(Aspect::Values) == self.new.get(Aspect::Values)
    }

    fn updates_part(&self) -> bool {
        matches!(self.step(), Step::Update(path, _) if path.starts_with("/part"))
    }

    fn updates_list_from_variables(&self, settings: &Settings) -> bool {
        settings.part == PartType::VariantList
            && settings.environment_defaults.is_some()
            && self.updates_part()
    }

    /// Whether this version refuses to lose a variable of an item whose variant is still in the updated list.
    fn keeps_refused_item(&self) -> bool {
        let Step::Update(path, value) = self.step() else { return false };
        if !says(self.new, LOST_VARIABLE) {
            return false;
        }
        let key = self.new.get(Aspect::Result)["key"].as_str().unwrap();
        let position = key.split('/').find_map(|name| name.parse::<usize>().ok()).unwrap();
        let before = &self.new.get(Aspect::Values)[0];
        let mut after = before.clone();
        *after.pointer_mut(path).unwrap() = value.clone();
        after["part"].as_array().unwrap().iter().any(|item| item["kind"] == before["part"][position]["kind"])
    }

    /// Whether a file or a variable sets a tag to which another layer, or the last step, gives another value.
    fn has_competing_tags(&self, settings: &Settings) -> bool {
        let steps = if self.check == Check::SameProgram { self.steps } else { &self.script.steps };
        let new_files = steps.iter().filter_map(|step| match step {
            Step::ReplaceFile(part) => Some(part),
            _ => None,
        });
        let layers = settings
            .files
            .iter()
            .chain(new_files)
            .chain(&settings.environment_defaults)
            .chain(&settings.environment);
        let local = Vec::from_iter(layers.flat_map(|part| leaves(&format!("{DIR}/part"), part)));

        let mut all = local.clone();
        for (key, text) in stored(self.old).chain(stored(self.new)) {
            // One key can hold a whole enum, as JSON.
            all.extend(leaves(key, &text.parse().unwrap_or(Value::from(text))));
        }
        if let Step::Update(path, value) = self.step() {
            all.extend(leaves(&format!("{DIR}{path}"), value));
        }

        let mut tags = local.iter().filter(|(key, _)| key.ends_with("/kind"));
        tags.any(|(tag, variant)| all.iter().any(|(key, text)| key == tag && text != variant))
    }

    /// Whether the messages of this version name each key whose value or origin differs.
    fn names_all_changed_keys(&self) -> bool {
        let [old, new] = [self.old, self.new]
            .map(|observation| BTreeSet::from_iter(leaves("", &observation.get(self.aspect)[0])));
        old != new
            && old.symmetric_difference(&new).all(|(path, _)| says(self.new, path.trim_start_matches('/')))
    }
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

fn stored(observation: &Observation) -> impl Iterator<Item = (&str, &str)> {
    let keys = observation.get(Aspect::Stored).as_object().unwrap();
    keys.iter().map(|(key, text)| (key.as_str(), text.as_str().unwrap().trim_end_matches(" (TTL)")))
}

/// Returns the stored values without their keys.
fn stored_items(observation: &Observation) -> BTreeSet<&str> {
    stored(observation).map(|(_, text)| text).collect()
}
