//! [`SettingsReader`]: merges a directory with the other layers, deserializes it, and runs the application's
//! checks.
//!
//! - [`value`] holds the result, with what was learned while it was read.
//! - [`bad_keys`] lists all the keys that the type cannot read.

pub(super) mod bad_keys;
pub(super) mod value;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use super::layers::binding::PriorState;
use super::layers::environment::MisspeltVariable;
#[cfg(feature = "settings-file")]
use super::layers::file::Files;
use super::layers::merge::MergedLayers;
use super::layers::settings_type::{AnyValue, SettingsType, panic_message};
use super::layers::stack::Stack;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::model::settings_problem::Problem;
use crate::base::node::Node;
use crate::engine::KeyRefusal;
use crate::typed::convert::content::Content;
use crate::typed::convert::de::Deserialized;
use value::{CheckedValue, ValueInfo, ValueSlot, ValueVersion};

/// Turns the content of a settings directory into a validated value of the application's type.
pub(crate) struct SettingsReader {
    pub(crate) settings_type: SettingsType,
    pub(crate) new_slot: fn(CheckedValue) -> Arc<dyn ValueSlot>,
    pub(crate) checks: Vec<Arc<Check>>,
    /// The layers besides the store, with the version of the files that was accepted last.
    stack: Mutex<Stack>,
    #[cfg(feature = "settings-file")]
    pub(crate) files: Files,
    pub(crate) misspelt_variables: Vec<MisspeltVariable>,
    /// Describes the state that was accepted last.
    prior: Mutex<PriorState>,
}

/// A validation function of the application. Its error is the reason for rejecting the value.
type Check = dyn Fn(&AnyValue) -> Result<(), String> + Send + Sync;

impl SettingsReader {
    /// Returns a reader for the type `T`, without checks, and with the store as its only layer.
    pub(crate) fn new<T: DeserializeOwned + Send + Sync + 'static>() -> Self {
        Self {
            settings_type: SettingsType::of::<T>(),
            new_slot: value::new_slot::<T>,
            checks: Vec::new(),
            stack: Mutex::default(),
            #[cfg(feature = "settings-file")]
            files: Files::default(),
            misspelt_variables: Vec::new(),
            prior: Mutex::default(),
        }
    }

    pub(crate) fn stack(&self) -> Stack {
        self.stack.lock().clone()
    }

    pub(crate) fn set_stack(&self, stack: Stack) {
        *self.stack.lock() = stack;
    }

    pub(crate) fn set_prior(&self, prior: PriorState) {
        *self.prior.lock() = prior;
    }

    /// Notes that `active` has become the value of the settings.
    pub(crate) fn accept(&self, active: &ValueInfo) {
        let bindings = Arc::clone(active.merged.bindings());
        self.set_prior(PriorState {
            bindings,
            index: active.version.index,
            was_active: true,
            before_update: None,
        });
    }

    /// Returns a reader for the content that an update plans. `merged` is the state before the update, and `stored` its
    /// stored content.
    pub(crate) fn for_update(&self, merged: &MergedLayers, stored: Arc<Content>) -> Self {
        let reader = self.with_stack(self.stack());
        let bindings = Arc::clone(merged.bindings());
        reader.set_prior(PriorState {
            bindings,
            index: Index::default(),
            was_active: true,
            before_update: Some(stored),
        });
        reader
    }

    /// Returns the key that the variable with this public name was probably meant to set.
    pub(crate) fn key_meant_by(&self, name: &str) -> Option<Key> {
        Some(self.misspelt_variables.iter().find(|variable| variable.public_name == name)?.key.clone())
    }

    /// Returns a reader with other layers, for trying them out.
    pub(crate) fn with_stack(&self, stack: Stack) -> Self {
        Self {
            stack: Mutex::new(stack),
            checks: self.checks.clone(),
            #[cfg(feature = "settings-file")]
            files: Files::default(),
            misspelt_variables: Vec::new(),
            prior: Mutex::new(self.prior.lock().clone()),
            ..*self
        }
    }

    /// Merges the directory `node` with the other layers.
    pub(crate) fn merge(&self, node: &Node) -> MergedLayers {
        let prior = self.prior.lock().clone();
        MergedLayers::new(self.settings_type, self.stack(), node, &prior)
    }

    /// Deserializes and validates the directory `node`, which the store had at `index`.
    pub(crate) fn read_and_check(&self, node: Node, index: Index) -> Result<CheckedValue, Problem> {
        let merged = self.merge(&node);
        let problem = |key: &Key, reason| Problem { key: key.clone(), index, reason };
        let Deserialized { value, unknown, plain, secrets } =
            merged.read().map_err(|KeyRefusal { key, reason }| problem(&key, reason))?;

        self.check(&value).map_err(|reason| problem(node.key(), reason))?;

        let version = ValueVersion { index, file_changes: 0 };
        Ok(CheckedValue { value, info: ValueInfo { version, merged, node, unknown, plain, secrets } })
    }

    /// Runs the application's checks, and returns the reason of the first that rejects `value`.
    pub(crate) fn check(&self, value: &AnyValue) -> Result<(), String> {
        for check in &self.checks {
            catch_unwind(AssertUnwindSafe(|| check(value)))
                .unwrap_or_else(|panic| Err(format!("the check panicked: {}", panic_message(&*panic))))?;
        }
        Ok(())
    }
}
