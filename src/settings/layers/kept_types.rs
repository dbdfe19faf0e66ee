//! Decides which values keep their types with
//! [`SettingsBuilder::keep_types`](crate::settings::SettingsBuilder::keep_types), and finds a value that loses its type
//! without that call.

use std::sync::Arc;

use foldhash::HashSet;

use super::reconcile::{Reconciled, reconcile};
use super::settings_type::SettingsType;
use super::stack::{Stack, path_of};
use super::stack_nodes::StackNodes;
use crate::base::collections::sort;
use crate::base::model::key::Key;
use crate::typed::convert::source::Layers;
use crate::typed::convert::trial::{Marker, Trial, TypeUse};
use crate::typed::convert::value_types::{KeptTypes, ValueTypes};

/// Maximum number of values that [`key_with_lost_type`] tries. Each costs up to two reads.
const CANDIDATES_MAX: usize = 16;

/// Reconciles `stack` so that each value keeps its type, unless the settings type refuses that type.
///
/// The layers are reconciled anew for each choice of types. A trial stops at a refused value, so with other
/// types than the final read it could overlook an enum, whose variant would then inherit another's fields.
pub(super) fn reconcile_with_types(settings_type: SettingsType, dir: &Key, stack: &Stack) -> Reconciled {
    let attempt = |kept| {
        let mut stack = stack.clone();
        stack.rules.kept_types = Some(kept);
        let mut reconciled = reconcile(settings_type, dir, stack);
        if reconciled.value.is_none() {
            reconciled.value = settings_type.read(reconciled.nodes.layers()).ok();
        }
        reconciled
    };

    let exact = attempt(KeptTypes::AllExcept(Arc::default()));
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
    let mut candidates = Vec::from_iter(baseline.type_uses().into_keys());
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

/// Returns a key that the settings type reads as another type than its layer has, although it would accept
/// that type. `layers` are the nodes of the reconciled `stack`.
pub(super) fn key_with_lost_type(
    settings_type: SettingsType,
    stack: &Stack,
    layers: Layers<'_>,
) -> Option<Key> {
    let types = ValueTypes::new(KeptTypes::Only(None), layers.key_layers?.clone(), Vec::new());
    let baseline = Trial::default();
    if !is_readable(settings_type, layers, &types, &baseline) {
        return None;
    }

    let accepts_own_type = |key: &Key| {
        let trial = baseline.without_choices_for(std::slice::from_ref(key));
        is_readable(settings_type, layers, &types.keeping(KeptTypes::Only(Some(key.clone()))), &trial)
            && trial.type_uses().get(key) == Some(&TypeUse::Kept)
    };
    // serde buffers unknown keys, too.
    let is_read = |key: &Key| {
        let dir = layers.content.key();
        let mut stack = stack.clone();
        stack.mark(&path_of(key, dir), Marker::Invalid);
        let trial = baseline.with_same_choices();
        !is_readable(settings_type, StackNodes::new(settings_type, &stack, dir).layers(), &types, &trial)
            || trial.has_read_marker()
    };

    let mut lost = Vec::from_iter(baseline.type_uses().into_iter().map(|(key, used)| (used, key)));
    lost.retain(|(used, _)| *used != TypeUse::Kept);
    sort::by(&mut lost, Ord::cmp);
    // A free-form value needs no trial, and the code that examines it may not expect other types.
    let (_, key) = lost
        .into_iter()
        .take(CANDIDATES_MAX)
        .find(|(used, key)| *used == TypeUse::LostInFreeForm || accepts_own_type(key) && is_read(key))?;
    Some(key)
}

fn is_readable(settings_type: SettingsType, layers: Layers<'_>, types: &ValueTypes, trial: &Trial) -> bool {
    settings_type.read(Layers { types: Some(types), trial: Some(trial), ..layers }).is_ok()
}
