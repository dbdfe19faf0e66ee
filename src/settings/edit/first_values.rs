//! Implements [`SettingsBuilder::first_values`](crate::settings::SettingsBuilder::first_values).
//!
//! A key can be missing because nobody has written it yet, or because an operator has deleted it on purpose. Only
//! in the first case may it get its first value. So there are four rules:
//!
//! 1. A directory that does not exist gets all first values.
//! 2. A directory that exists gets only the keys without which the type cannot be read. The absence of any other
//!    key is a valid setting, which somebody may have chosen.
//! 3. Nothing is written if the edits show that such a directory or key has existed before. Otherwise a restart
//!    after an accidental delete would reset the value on all replicas.
//! 4. Nothing is written while the directory contains keys that the type does not know. The missing key may belong
//!    to a renamed field, whose first value would silently replace the value under the old name.
//!
//! [`FirstValues::plan`] applies the first two rules without any I/O.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::round_trip::READS_DIFFERENTLY;
use super::write::{Changes, Depends, refuse_at};
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::error::Error;
use crate::settings::Problem;
use crate::settings::convert::content::{Children, Content};
use crate::settings::convert::shape::ShapeKind;
use crate::settings::convert::source::{Layers, Source, is_variable_for};
use crate::settings::convert::{de, read_error, ser};
use crate::settings::live::directory;
use crate::settings::live::reader::SettingsReader;
use crate::store::{Store, View};

/// How often the write is repeated after a conflict or an unknown outcome. A replica that loses the race against
/// another one finds nothing left to write at its next attempt, so a few are enough.
const RETRIES_MAX: usize = 20;

/// How many missing keys, and how many unknown ones, an error message names.
const NAMED_KEYS_MAX: usize = 8;

/// The first values of a settings directory, in the form of keys.
pub(crate) struct FirstValues(Content);

/// What a settings directory looks like after it has received its first values.
struct FirstValuesPlan {
    content: Content,
    /// The keys that are new. For a new directory, only its own key is listed.
    added: Vec<Key>,
}

impl FirstValues {
    /// Converts `value` to keys below `dir`. Fails if that is impossible, or if they would be read as another value.
    pub(crate) fn new<T: Serialize + DeserializeOwned>(dir: &Key, value: &T) -> Result<Self, Error> {
        let serialize =
            |value: &T| ser::content_with_marked_secrets(value).map_err(|error| error.refusal(dir));
        let mut content = serialize(value)?;

        // The keys need not be readable on their own, because a field that is not serialized may come from the
        // environment. They are checked together with the other layers before they are written.
        if let Ok(read_back) = de::read::<T>(&content.to_node(dir)) {
            refuse_at(dir, content.difference(&serialize(&read_back)?), READS_DIFFERENTLY)?;
        }

        remove_empty_secrets(&mut content);
        Ok(Self(content))
    }

    /// Writes the first values that `dir` lacks in one transaction, which fails if anyone else has changed the
    /// directory meanwhile. Writes nothing unless the result is valid.
    pub(crate) async fn write<T>(
        &self,
        store: &Store,
        dir: &Key,
        reader: &SettingsReader<T>,
    ) -> Result<(), Error> {
        let mut view = store.view();
        let mut retries = 0;
        loop {
            let Some(content) = self.completed(store, &view, dir, reader).await? else { return Ok(()) };
            if let Err(Problem { key, reason, .. }) =
                reader.read_and_check(content.to_node(dir), view.index())
            {
                let reason =
                    format!("{reason}; correct {key} in the store or in `first_values`, and start again");
                return Err(Error::Unreadable { key, reason });
            }

            let changes = Changes::new(store, dir, view.root(), &content)?;
            let write = changes.add_to(store.txn(), dir, &view, Depends::OnAllKeys).submit();
            let Err(error) = write.await else { return Ok(()) };

            // The write has a condition, so it is safe to repeat even if its outcome is unknown.
            let may_retry = matches!(error, Error::CompareFailed { .. } | Error::NotUpgraded { .. })
                || error.may_have_applied();
            if !may_retry || retries == RETRIES_MAX {
                return Err(error);
            }
            retries += 1;
            view = store.latest().await?;
        }
    }

    /// Returns the content of `dir` in `view`, together with the first values that it lacks. Returns `None` if it
    /// lacks none, or if one of the missing keys was deleted. Fails with [`Error::Unreadable`] if a field may have
    /// been renamed.
    pub(crate) async fn completed<T>(
        &self,
        store: &Store,
        view: &View,
        dir: &Key,
        reader: &SettingsReader<T>,
    ) -> Result<Option<Content>, Error> {
        let stored = directory::find(view.root(), dir);
        let plan = self.plan(&stored, reader);
        if plan.added.is_empty() {
            return Ok(None);
        }
        for key in &plan.added {
            if has_existed(store, key).await? {
                return Ok(None);
            }
        }
        refuse_possible_rename(&stored, &plan.added, &unknown_keys(&plan.content.to_node(dir), reader))?;
        Ok(Some(plan.content))
    }

    /// Decides which first values to add to the directory `stored`. The result may still be invalid.
    fn plan<T>(&self, stored: &Node, reader: &SettingsReader<T>) -> FirstValuesPlan {
        let dir = stored.key();
        let is_new = directory::is_missing(stored);
        let mut content =
            if is_new { self.without_local_defaults(stored, reader) } else { Content::of(stored) };

        // serde reports one missing field at a time. The loop ends because each round adds another first value.
        let mut added = Vec::new();
        while let Some(key) = first_missing_key(&content.to_node(dir), reader) {
            let path: Vec<_> = key::parts(key::below(&key, dir).unwrap_or_default()).collect();
            let Some(extended) = with_first_value(&content, &self.0, &path) else { break };
            content = extended;
            added.push(key);
        }

        if is_new && content.existing().is_some() {
            added = vec![dir.clone()];
        }
        FirstValuesPlan { content, added }
    }

    /// Returns the first values without the top-level fields of which the settings file or `environment_defaults`
    /// sets any part. The store takes precedence over those layers, so a first value would hide them for good.
    /// `missing` is the placeholder of the directory, which does not exist yet.
    fn without_local_defaults<T>(&self, missing: &Node, reader: &SettingsReader<T>) -> Content {
        let from_file = reader.with_file(missing);
        let defaults = Source::new(Layers { variables: None, ..reader.layers(missing, &from_file) });
        let supplied = defaults.children(&[]);
        if defaults.node.is_dir() && supplied.is_empty() {
            return self.0.clone();
        }

        // A single value, a list or an enum cannot be divided between two layers.
        let is_enum = matches!((reader.trace)(&[]).kind, ShapeKind::Enum(_));
        let mut fields = match &self.0 {
            Content::Directory(fields) if defaults.node.is_dir() && !is_enum => fields.clone(),
            _ => return Content::Missing(0),
        };
        fields.retain(|field, _| !supplied.iter().any(|(name, _)| is_variable_for(name, field)));
        Content::Directory(fields)
    }
}

/// If the settings in `stored` cannot be read because no layer sets a required key, returns that key.
fn first_missing_key<T>(stored: &Node, reader: &SettingsReader<T>) -> Option<Key> {
    let refusal = reader.read(stored, &reader.with_file(stored)).err()?;
    read_error::is_about_missing_key(&refusal.reason).then_some(refusal.key)
}

/// Returns the keys of all layers that the type ignores, or none if the settings in `content` cannot be read.
fn unknown_keys<T>(content: &Node, reader: &SettingsReader<T>) -> Vec<Key> {
    reader.read(content, &reader.with_file(content)).map(|reading| reading.unknown).unwrap_or_default()
}

/// Fails if the directory `stored` contains one of the `unknown` keys, because that may be the old name of a `missing`
/// key. The two need not have the same parent, because a field can also move to another struct.
fn refuse_possible_rename(stored: &Node, missing: &[Key], unknown: &[Key]) -> Result<(), Error> {
    let is_stored =
        |key: &&Key| key::below(key, stored.key()).is_some_and(|path| stored.descendant(path).is_some());
    let old_keys: Vec<_> = unknown.iter().filter(is_stored).cloned().collect();
    let Some(key) = missing.first() else { return Ok(()) };
    if old_keys.is_empty() {
        return Ok(());
    }

    let old = list_keys(&old_keys);
    let new = list_keys(missing);
    let reason = format!(
        "the key is missing, and this version does not know {old}, so a field may have been renamed, and no \
         first value was written; after a rename, copy the value to the new key, or keep the old key with \
         `#[serde(rename)]`; otherwise set {new} yourself, or delete {old} if no longer needed"
    );
    Err(Error::Unreadable { key: key.clone(), reason })
}

fn list_keys(keys: &[Key]) -> String {
    let named: Vec<_> = keys.iter().take(NAMED_KEYS_MAX).map(Key::as_str).collect();
    match keys.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// Returns a copy of `content` to which the part of `first` at `path` is added. Returns `None` if that would
/// overwrite anything, or if `first` has no such part. Lists are not entered, because an item in the store need
/// not be related to the first value at the same position.
fn with_first_value(content: &Content, first: &Content, path: &[&str]) -> Option<Content> {
    let Some((&name, rest)) = path.split_first() else {
        return if content.existing().is_some() { None } else { first.existing().cloned() };
    };

    let mut children = match content {
        Content::Missing(_) => Children::new(),
        Content::Directory(children) => children.clone(),
        _ => return None,
    };
    let child = children.remove(name).unwrap_or(Content::Missing(0));
    let child = with_first_value(&child, first.as_directory()?.get(name)?, rest)?;
    children.insert(name.to_owned(), child);
    Some(Content::Directory(children))
}

/// Removes the fields that are empty secrets, as `Secret::default()` is. Such a value only fills a field of the
/// struct. If it were stored, a service whose password was never set would run with an empty one.
fn remove_empty_secrets(content: &mut Content) {
    match content {
        Content::Value(leaf) if leaf.is_secret && leaf.bytes.is_empty() => *content = Content::Missing(0),
        Content::Directory(children) => children.values_mut().for_each(remove_empty_secrets),
        Content::List(items) => {
            // An item that is a secret itself stays, because a list cannot have a gap.
            for item in items {
                if !matches!(item, Content::Value(_)) {
                    remove_empty_secrets(item);
                }
            }
        }
        _ => {}
    }
}

/// Whether `key` existed before any of the edits that the store remembers.
async fn has_existed(store: &Store, key: &Key) -> Result<bool, Error> {
    // The edits include the deletion of a directory above `key`, even if that directory did not contain it.
    for edit in store.edits(key).await?.into_iter().rev() {
        match store.node_at(key, edit.previous).await {
            Ok(Some(_)) => return Ok(true),
            Ok(None) => {}
            Err(Error::HistoryGone { .. }) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}
