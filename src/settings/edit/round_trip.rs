//! [`SettingsEdit`] turns an edited settings value into content for the store, and verifies it by reading it
//! back.
//!
//! ```text
//!   before, after ──► plan ──► read back with all layers ──► equal to `after`? ──yes──► secrets, checks ──► write
//!                      ▲                                           │ no
//!                      └──────── pin the key that differs ◄────────┴──► refused, if it was pinned already
//! ```
//! To *pin* a key means to store it explicitly in the next attempt, instead of relying on its default.
//! Reading the content back guarantees that a written edit takes effect, and changes no other part of the
//! value.

use std::collections::{BTreeMap, BTreeSet};

use super::plan::{EditPlan, KeyContents, overridden};
use crate::base::model::key::{self, Key};
use crate::error::Error;
use crate::settings::convert::content::{self, Children, Content, Leaf};
use crate::settings::convert::json;
use crate::settings::convert::ser::TEXT;
use crate::settings::convert::source::Layer;
use crate::settings::layers::merge::Merged;
use crate::settings::layers::stack::Stack;

/// Maximum number of pinned keys. Each pin requires deserializing the settings again.
const PINS_MAX: usize = 100;

/// The error message for a value that would deserialize to something other than what was written.
pub(crate) const READS_DIFFERENTLY: &str =
    "this value would be read back differently from how it was written";

/// A settings value before and after an edit, along with the layers that it was read from.
pub(crate) struct SettingsEdit<'a> {
    pub(crate) dir: &'a Key,
    pub(crate) before: Content,
    pub(crate) after: Content,
    pub(crate) stored: Content,
    /// The layers besides the store.
    pub(crate) stack: &'a Stack,
    /// The layers as they would be merged if the store held all of `after`. Values that the lower layers
    /// still supply in this merge need not be stored.
    pub(crate) merged: &'a Merged,
    /// Returns the settings value, in serialized form, that would result if the store held the given content.
    /// Fails with [`Error::Refused`] if that content cannot be deserialized.
    pub(crate) read: &'a dyn Fn(&Content) -> Result<Content, Error>,
}

impl SettingsEdit<'_> {
    /// Returns what the store must contain so that the settings deserialize to the edited value. Fails if no
    /// such content is found, or if it would copy a secret from the file or the environment into the store.
    pub(crate) fn content(&self) -> Result<Content, Error> {
        let read_with =
            |directory: &Content, children| (self.read)(&replaced(&self.stored, directory, &children)).ok();
        let mut plan = EditPlan {
            overriding: &|key| self.stack.overriding(self.dir, key),
            read_with: &read_with,
            before: &self.before,
            pinned: BTreeSet::new(),
            rewrites_lists: false,
        };

        // If the settings are a struct or map whose directory does not exist, plan the edit as if the
        // directory were empty, because that is how it is deserialized. Each field then already takes its
        // serde default, so unchanged fields need not be stored.
        let is_directory = self.before.as_directory().is_some();
        let empty = Content::Directory(Children::new());
        let lower = self.merged.below_store();
        let top = KeyContents {
            stored: self.stored.existing().or(is_directory.then_some(&empty)),
            lower: lower.existing(),
            variables: self.merged.layers().default_variables,
            before: self.before.existing(),
            after: self.after.existing(),
            needs_defaults: false,
        };

        // Remember the error that caused each pin. If pinning does not help, report this first error, because
        // a later error may be a side effect of the pin.
        let mut reasons = BTreeMap::new();
        loop {
            let planned = plan.content(self.dir, top)?.unwrap_or(Content::Missing(0));
            let (key, reason) = match self.read_back(&planned) {
                Ok(()) => return self.check_secrets(&planned).map(|()| planned),
                Err(Error::Refused { key, reason }) => (key, reason),
                Err(error) => return Err(error),
            };

            let is_near = |pin: &Key| key == *pin || key.is_below(pin) || pin.is_below(&key);
            if let Some((key, reason)) = reasons.iter().find(|(pin, _)| is_near(pin)) {
                return Err(Error::Refused { key: Key::clone(key), reason: String::clone(reason) });
            }
            if reasons.len() == PINS_MAX {
                return Err(Error::Refused { key, reason });
            }

            plan.pinned.insert(key.clone());
            plan.rewrites_lists = true;
            reasons.insert(key, reason);
        }
    }

    /// Checks that the settings would deserialize to the edited value if the store contained `planned`.
    /// Otherwise, the error names the key that differs and explains why.
    fn read_back(&self, planned: &Content) -> Result<(), Error> {
        let default_variable =
            |key: &Key| self.stack.environment(Layer::EnvironmentDefault)?.variable_for_whole(key);
        let lower_layer = |path: &str| {
            self.merged
                .stack()
                .iter()
                .rfind(|values| values.layer() < Layer::Store && values.at(path).is_some())
        };
        let is_left_in_lower_layer = |key: &Key, path: &str| {
            !self.after.contains(path) && (lower_layer(path).is_some() || default_variable(key).is_some())
        };
        let path = match (self.read)(planned) {
            Ok(read) => self.after.difference(&read),
            Err(Error::Refused { key, reason }) => match key::below(&key, self.dir) {
                Some(path) if is_left_in_lower_layer(&key, path) => Some(path.to_owned()),
                _ => return Err(Error::Refused { key, reason }),
            },
            Err(error) => return Err(error),
        };
        let Some(path) = path else { return Ok(()) };

        // After the planned write, the setting at `path` would not deserialize to its edited value. Find the
        // cause, such as an environment variable, so that the error tells the user what to change.
        let key = content::below(self.dir, &path)?;
        if let Some(origin) = self.stack.overriding(self.dir, &key) {
            return Err(overridden(&key, &origin));
        }
        if !self.after.contains(&path)
            && let Some(name) = default_variable(&key)
        {
            let reason = format!("this value cannot be removed while the environment variable {name} is set");
            return Err(Error::Refused { key, reason });
        }
        let reason = match lower_layer(&path) {
            _ if self.after.contains(&path) => READS_DIFFERENTLY.to_owned(),
            Some(values) if values.layer().is_file() => format!("delete this value in {}", values.name()),
            Some(_) => "this value cannot be removed, because the program's defaults contain it".to_owned(),
            None => "this value cannot be removed, because the type would read its default for a missing key"
                .to_owned(),
        };
        Err(Error::Refused { key, reason })
    }

    /// Checks that `planned` contains no secret that so far existed only in a file, an override or the
    /// environment. Storing such a secret would expose it to all members of the cluster.
    fn check_secrets(&self, planned: &Content) -> Result<(), Error> {
        // The defaults are part of the application, so every replica has their secrets already.
        let layers = self.stack.only(|layer| !matches!(layer, Layer::Defaults(_)));
        let secrets =
            |content| Content::leaves(content).filter(|(_, leaf)| leaf.is_secret && !leaf.bytes.is_empty());
        for (path, leaf) in secrets(planned) {
            // Find out whether this secret may come from the settings file or the environment. A string can
            // be searched for byte for byte. Other types may be spelt differently there, such as `1m` for
            // `60s`, so to be safe, assume that they do come from there.
            let Some(layer) =
                layers.iter().find(|layer| leaf.kind != TEXT || contains_value(layer.content(), leaf))
            else {
                continue;
            };
            let existed_before = secrets(&self.before).any(|(_, known)| known.bytes == leaf.bytes);
            if existed_before && !contains_value(&self.stored, leaf) {
                let layer = layer.name();
                let reason =
                    format!("the edit would copy this secret from {layer} to the store: make the edit there");
                return Err(Error::Refused { key: content::below(self.dir, &path)?, reason });
            }
        }
        Ok(())
    }
}

/// Returns true if the value of `leaf` occurs anywhere in `layer`, including inside a JSON list.
fn contains_value(layer: &Content, leaf: &Leaf) -> bool {
    layer.parts().any(|(_, part)| {
        matches!(part, Content::Value(other) if other.bytes == leaf.bytes)
            || json::list_in(part).is_some_and(|list| contains_value(&list, leaf))
    })
}

/// Returns a copy of `content` in which `directory` contains `children` instead of its own. `directory` must
/// be a reference into `content`, because it is identified by its address.
fn replaced(content: &Content, directory: &Content, children: &Children) -> Content {
    match content {
        _ if std::ptr::eq(content, directory) => Content::Directory(children.clone()),
        Content::Directory(all) => {
            let mut copy = Children::new();
            for (name, child) in all {
                copy.insert(name.clone(), replaced(child, directory, children));
            }
            Content::Directory(copy)
        }
        _ => content.clone(),
    }
}
