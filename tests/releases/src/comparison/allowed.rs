//! All differences that are allowed between this version and the previous release. Each has an upgrade step in the changelog.

use serde_json::{Value, json};
use spinney_releases::{Aspect, Observation, Step};

use crate::check::Difference;

pub struct Allowed {
    pub name: &'static str,
    applies: fn(&Difference<'_>) -> bool,
    /// Whether the two runs are in different states afterwards, so that their later steps cannot be compared.
    pub ends_comparison: bool,
}

const ENTRIES: &[Allowed] = &[
    Allowed {
        name: "writes of keys with a TTL are edits",
        applies: |found| {
            let [old, new] = [found.old, found.new].map(|observation| observation.get(Aspect::History));
            found.aspect == Aspect::History
                && old["changes"] == new["changes"]
                && edits_without_ttls(old) == edits_without_ttls(new)
        },
        ends_comparison: false,
    },
    // The script counts edits to choose the index of a revert.
    Allowed {
        name: "a revert counts the edits of keys with a TTL",
        applies: |found| {
            let had_ttl = found.steps.iter().any(|step| json!(step).to_string().contains("SetWithTtl"));
            had_ttl && matches!(found.steps.last(), Some(Step::Revert(_)))
        },
        ends_comparison: true,
    },
    Allowed {
        name: "a new variant does not get the unknown keys of the old one",
        applies: |found| {
            let [old, new] = [found.old, found.new].map(|observation| observation.get(Aspect::Stored));
            let has_other_tag = |(key, tag): (&String, &Value)| key.ends_with("/kind") && old[key] != *tag;
            let stored = || new.as_object().into_iter().flatten();
            let has_switched = if has_failed(found.old) {
                stored().any(has_other_tag)
            } else {
                found.old.get(Aspect::Values) == found.new.get(Aspect::Values)
                    && stored().any(|(key, _)| key.ends_with("/kind"))
                    && stored().all(|(key, value)| old[key] == *value)
                    && old != new
            };
            is_update(found) && !has_failed(found.new) && has_switched
        },
        ends_comparison: true,
    },
    Allowed {
        name: "an update with several faults is refused for another one",
        applies: |found| {
            let [old, new] = [found.old, found.new].map(|observation| observation.get(Aspect::Result));
            found.aspect == Aspect::Result
                && is_update(found)
                && has_failed(found.old)
                && old["error"] == new["error"]
        },
        ends_comparison: false,
    },
];

/// Returns the first entry that allows a difference.
pub fn find(difference: &Difference<'_>) -> Option<&'static Allowed> {
    ENTRIES.iter().find(|allowed| (allowed.applies)(difference))
}

/// Lists the edits of a `history` that change keys without a TTL, each with its author, its note and those changes.
fn edits_without_ttls(history: &Value) -> Vec<[Vec<&Value>; 2]> {
    let mut edits = Vec::new();
    for edit in history["edits"].as_array().into_iter().flatten() {
        let changes = edit[2].as_array().into_iter().flatten();
        let changes = Vec::from_iter(changes.filter(|change| !change.to_string().contains("(TTL)")));
        if !changes.is_empty() {
            edits.push([vec![&edit[0], &edit[1]], changes]);
        }
    }
    edits
}

fn is_update(found: &Difference<'_>) -> bool {
    matches!(found.steps.last(), Some(Step::Update(..)))
}

fn has_failed(observation: &Observation) -> bool {
    observation.get(Aspect::Result).get("error").is_some()
}
