//! [`Edit`]: turns an edited value into content for the store, or refuses it.
//!
//! ```text
//!   before, after ──► plan ──► read back with all layers ──► equal to `after`? ──yes──► secrets, checks ──► write
//!                      ▲                                           │ no
//!                      └──────── pin the key that differs ◄────────┴──► refused, if it was pinned already
//! ```
//! So an edit that is written has taken effect, and no other part of the value has changed.

use std::collections::{BTreeMap, BTreeSet};

use super::plan::{Place, Plan, replaced_by_variable};
use crate::base::model::key::{self, Key};
use crate::error::Error;
use crate::settings::convert::content::{self, Children, Content, Leaf};
use crate::settings::convert::json;
use crate::settings::convert::ser::TEXT;
use crate::settings::layers::environment::Environment;

/// Maximum number of keys that one edit writes only because their default would differ. Each costs a reading of the
/// settings.
const PINS_MAX: usize = 100;

/// Reason for a value that the type reads as another one.
pub(crate) const READS_DIFFERENTLY: &str =
    "the type would read another value here than the one that is written";

/// Change of a value, with the layers that it was read from.
pub(crate) struct Edit<'a> {
    pub(crate) dir: &'a Key,
    pub(crate) before: Content,
    pub(crate) after: Content,
    pub(crate) stored: Content,
    /// Content of the file, and its path for messages.
    pub(crate) file: Option<(&'a Content, String)>,
    pub(crate) environment: Option<&'a Environment>,
    pub(crate) environment_defaults: Option<&'a Environment>,
    /// Returns the value that the type reads if the store has this content. The error is [`Error::Refused`].
    pub(crate) read: &'a dyn Fn(&Content) -> Result<Content, Error>,
}

impl Edit<'_> {
    /// Returns the content of the store that the type reads as the edited value.
    /// Refuses the edit if there is none, or if it would contain a secret of another layer.
    pub(crate) fn content(&self) -> Result<Content, Error> {
        let read_with =
            |directory: &Content, children| (self.read)(&replaced(&self.stored, directory, &children)).ok();
        let mut plan = Plan {
            environment: self.environment,
            read_with: &read_with,
            before: &self.before,
            pinned: BTreeSet::new(),
            rewrites_lists: false,
        };
        // A missing directory is read as an empty one, so the defaults of its keys apply already.
        let is_directory = self.before.as_directory().is_some();
        let empty = Content::Directory(Children::new());
        let top = Place {
            stored: self.stored.existing().or(is_directory.then_some(&empty)),
            file: self.file.as_ref().and_then(|(content, _)| content.existing()),
            variables: self.environment_defaults.map(|environment| &environment.node),
            before: self.before.existing(),
            after: self.after.existing(),
            needs_defaults: false,
        };
        // Reasons why keys are pinned. If a pin does not help, its own effects would be a misleading reason.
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

    /// Checks that the type reads `planned` as the edited value.
    fn read_back(&self, planned: &Content) -> Result<(), Error> {
        let default_variable = |key: &Key| self.environment_defaults?.variable_for_whole(key);
        let is_left_in_lower_layer = |key: &Key, path: &str| {
            let is_in_file = self.file.as_ref().is_some_and(|(file, _)| file.contains(path));
            !self.after.contains(path) && (is_in_file || default_variable(key).is_some())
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
        let key = content::below(self.dir, &path)?;
        if let Some(name) = self.environment.and_then(|environment| environment.variable_for_whole(&key)) {
            return Err(replaced_by_variable(&key, name));
        }
        if !self.after.contains(&path)
            && let Some(name) = default_variable(&key)
        {
            let reason = format!("this value cannot be removed while the environment variable {name} is set");
            return Err(Error::Refused { key, reason });
        }
        let reason = match &self.file {
            _ if self.after.contains(&path) => READS_DIFFERENTLY.to_owned(),
            Some((file, name)) if file.contains(&path) => format!("delete this value in the file {name}"),
            _ => "this value cannot be removed, because the type would read its default for a missing key"
                .to_owned(),
        };
        Err(Error::Refused { key, reason })
    }

    /// Checks that `planned` has no secret that only the file or the environment had. All members can read the store.
    fn check_secrets(&self, planned: &Content) -> Result<(), Error> {
        let environments = self.environment.iter().chain(&self.environment_defaults);
        let variables: Vec<_> = environments.map(|environment| Content::of(&environment.node)).collect();
        let mut layers = Vec::new();
        if let Some((content, name)) = &self.file {
            layers.push((*content, format!("the file {name}")));
        }
        layers.extend(variables.iter().map(|content| (content, "the environment".to_owned())));

        let secrets =
            |content| Content::leaves(content).filter(|(_, leaf)| leaf.is_secret && !leaf.bytes.is_empty());
        for (path, leaf) in secrets(planned) {
            // Text is read as it is. Another type may have had another spelling.
            let Some((_, layer)) = layers.iter().find(|(layer, _)| leaf.kind != TEXT || holds(layer, leaf))
            else {
                continue;
            };
            if secrets(&self.before).any(|(_, known)| known.bytes == leaf.bytes) && !holds(&self.stored, leaf)
            {
                let reason =
                    format!("the edit would copy this secret from {layer} to the store: make the edit there");
                return Err(Error::Refused { key: content::below(self.dir, &path)?, reason });
            }
        }
        Ok(())
    }
}

/// Whether `layer` has the value of `leaf` at some key, or in a list in JSON.
fn holds(layer: &Content, leaf: &Leaf) -> bool {
    layer.parts().any(|(_, part)| {
        matches!(part, Content::Value(other) if other.bytes == leaf.bytes)
            || json::list_in(part).is_some_and(|list| holds(&list, leaf))
    })
}

/// Returns `content` with other `children` in `directory`, which is a part of it.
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
