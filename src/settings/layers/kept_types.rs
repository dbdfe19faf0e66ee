//! Decides which values keep the types that they have in a file, the defaults or an override.

use std::sync::Arc;

use foldhash::HashSet;

use super::reconcile::{Reconciled, reconcile};
use super::settings_type::SettingsType;
use super::stack::Stack;
use crate::base::collections::sort;
use crate::base::model::key::Key;
use crate::typed::convert::source::Layers;
use crate::typed::convert::trial::Trial;
use crate::typed::convert::value_types::{KeptTypes, ValueTypes};

/// Reconciles `stack` so that each value keeps its type, unless the settings type refuses that type.
///
/// The layers are reconciled anew for each choice of types. A trial stops at a refused value, so with other
/// types than the final read it could overlook an enum, whose variant would then inherit another's fields.
pub(super) fn reconcile_with_types(settings_type: SettingsType, dir: &Key, stack: &Stack) -> Reconciled {
    let attempt = |kept| {
        let mut stack = stack.clone();
        stack.rules.kept_types = kept;
        let mut reconciled = reconcile(settings_type, dir, stack);
        if reconciled.value.is_none() {
            reconciled.value = settings_type.read(reconciled.nodes.layers()).ok();
        }
        reconciled
    };

    let exact = attempt(KeptTypes::All);
    if exact.value.is_some() {
        return exact;
    }
    let mut converted = attempt(KeptTypes::FreeForm);
    if converted.value.take().is_none() {
        return converted;
    }
    let refused = refused_keys(settings_type, converted.nodes.layers());
    let mixed = attempt(KeptTypes::AllExcept(Arc::new(refused)));
    if mixed.value.is_some() { mixed } else { converted }
}

/// Finds by bisection the keys whose own type the settings type refuses, so that their neighbors can keep
/// theirs. `layers` must be readable.
fn refused_keys(settings_type: SettingsType, layers: Layers<'_>) -> HashSet<Key> {
    let Some(types) = layers.types else { return HashSet::default() };
    let baseline = Trial::default();
    is_readable(settings_type, layers, types, &baseline);
    let mut candidates = baseline.typed_keys();
    candidates.extend(types.null_keys().cloned());
    sort::by(&mut candidates, Ord::cmp);

    let mut refused = HashSet::from_iter(candidates.iter().cloned());
    let mut open = vec![&candidates[..]];
    while let Some(keys) = open.pop() {
        let mut fewer = refused.clone();
        for key in keys {
            fewer.remove(key);
        }
        let types = types.keeping(KeptTypes::AllExcept(Arc::new(fewer.clone())));
        if is_readable(settings_type, layers, &types, &baseline.without_choices_for(keys)) {
            refused = fewer;
        } else if keys.len() > 1 {
            open.extend(keys.chunks(keys.len().div_ceil(2)));
        }
    }
    refused
}

fn is_readable(settings_type: SettingsType, layers: Layers<'_>, types: &ValueTypes, trial: &Trial) -> bool {
    settings_type.read(Layers { types: Some(types), trial: Some(trial), ..layers }).is_ok()
}
