//! Finds the keys that a write brings under the TTL of a directory, or takes out from under it. Their own TTLs do not
//! show that.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::plan::WritePlan;
use super::request::{Intent, Relocation};
use crate::base::model::event::Change;
use crate::http::ui::browse::lifetime::ExpiringDirectory;

/// A report names at most this many directories of each kind. Each change names its own.
const LISTED_DIRECTORIES_MAX: usize = 10;

/// How a write changes the lifetime that one key inherits.
#[derive(Default)]
pub(super) struct InheritedExpiry<'a> {
    /// The directory whose TTL ends the key after the write.
    pub(super) expires_with: Option<ExpiringDirectory<'a>>,
    /// Whether the key did not depend on that directory before. The same goes for the original of a copy.
    is_new: bool,
    /// The directory whose TTL was to end the key or its original, if the key can now live longer.
    pub(super) outlives: Option<&'a str>,
}

impl<'a> InheritedExpiry<'a> {
    pub(super) fn of(intent: &'a Intent, plan: &'a WritePlan, change: &Change) -> Self {
        if change.action.is_removal() {
            return Self::default();
        }
        let key = change.key();
        let before = plan.view.root();
        let expires_with = ExpiringDirectory::of(&plan.result, &change.node);

        let former = match intent {
            Intent::Copy(Relocation { from, to }) | Intent::Rename(Relocation { from, to }) => {
                let original = before.descendant(&format!("{from}{}", &key[to.len()..]));
                let former = original.and_then(|original| ExpiringDirectory::of(before, original));

                // A directory that is copied with its content keeps its TTL.
                if former.is_some_and(|dir| dir.key.len() >= from.len()) {
                    let is_new = expires_with.is_some_and(|dir| dir.key.len() < to.len());
                    return Self { expires_with, is_new, outlives: None };
                }
                former
            }
            _ => before.descendant(key).and_then(|node| ExpiringDirectory::of(before, node)),
        };
        let is_new = expires_with.is_some_and(|dir| former.is_none_or(|former| former.key != dir.key));

        let end = expires_with.map(|dir| dir.expires).or(change.node.deadline().map(|own| own.get()));
        let outlives = match former {
            Some(former) if expires_with.is_some_and(|dir| dir.key == former.key) => None,
            Some(former) => end.is_none_or(|end| end > former.expires).then_some(former.key),
            // The directory may have expired while the user was editing.
            None if end.is_none() => intent.draft_of(key).and_then(|draft| draft.expires_with.as_deref()),
            None => None,
        };
        Self { expires_with, is_new, outlives }
    }
}

/// Returns the directories with which keys of `plan` will newly expire, and those that its keys will outlive.
pub(super) fn summarize(intent: &Intent, plan: &WritePlan) -> (Value, Value) {
    let mut expiring = BTreeMap::new();
    let mut outlived = BTreeSet::new();
    for effect in &plan.effects {
        let InheritedExpiry { expires_with, is_new, outlives } =
            InheritedExpiry::of(intent, plan, &effect.change);
        if is_new && let Some(dir) = expires_with {
            expiring.insert(dir.key, dir);
        }
        outlived.extend(outlives);
    }
    (
        json!(Vec::from_iter(expiring.into_values().take(LISTED_DIRECTORIES_MAX))),
        json!(Vec::from_iter(outlived.into_iter().take(LISTED_DIRECTORIES_MAX))),
    )
}
