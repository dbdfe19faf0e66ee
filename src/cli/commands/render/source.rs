//! Fetches the keys that templates read into a *mirror*, a local copy that follows the server's changes.
//!
//! A template may compute the names of its keys, so they are known only when it runs. If a run has read keys
//! that are not mirrored yet, the mirror is replaced with one that also covers them, and the templates run
//! again. As a result, the user needs no permission for other keys, and changes to them cause no traffic.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Select};
use parking_lot::Mutex;

use super::template::Template;
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::base::node::Node;
use crate::base::problem::ProblemKind;
use crate::cli::failure::{CommandFailure, exit};
use crate::engine::mirror::protocol::PREFIXES_MAX;
use crate::error::{Error, ErrorKind};
use crate::state::watch::Watch;
use crate::store::{Connector, Store, View};

/// The result of running all templates on one view of the store.
pub(super) struct Rendering {
    /// The text of each template, or the reason why this view cannot be rendered.
    pub(super) texts: Result<Vec<String>, CommandFailure>,
    /// The store's index at the time of the view.
    pub(super) index: u64,
    /// Identifies the store that the view comes from, if the server reports its lineage.
    pub(super) lineage: Option<Lineage>,
}

/// The templates, together with a local mirror of the keys that they read.
pub(super) struct RenderSource {
    templates: Vec<Template>,
    connector: Connector,
    /// The keys and directories that are mirrored.
    prefixes: Vec<Key>,
    /// The local copy of the keys, and one watch for each mirrored prefix. This is `None` before the first
    /// connection, and after the mirror has stopped or its data was rejected.
    mirror: Option<(Store, Vec<Watch>)>,
    /// Identifies the cluster data from which the templates were last rendered, if the server reports its
    /// lineage.
    lineage: Option<Lineage>,
}

impl RenderSource {
    pub(super) fn new(templates: Vec<Template>, connector: Connector) -> Self {
        Self {
            templates,
            connector: connector.mirror_nothing(),
            prefixes: Vec::new(),
            mirror: None,
            lineage: None,
        }
    }

    /// Replaces the templates, and stops mirroring the keys of the previous templates.
    pub(super) fn set_templates(&mut self, templates: Vec<Template>) {
        self.templates = templates;
        self.prefixes.clear();
        self.mirror = None;
    }

    /// Renders all templates from one linearizable view.
    pub(super) fn render(&mut self) -> Result<Rendering, CommandFailure> {
        loop {
            let (store, view) = self.latest_view()?;
            self.lineage = lineage_of(&store);
            let keys = Arc::new(KeyReader::new(store.clone(), view.clone()));
            let mut texts: Result<Vec<_>, _> =
                self.templates.iter().map(|template| template.render(&keys)).collect();

            // The first key is always added, even if a prefix seems to cover it. In that case it is a reserved
            // key, and connecting fails with the explanation.
            if let [first, others @ ..] = &keys.unmirrored()[..] {
                let mut prefixes = add_prefix(&self.prefixes, first.clone());
                for key in others {
                    if !covers(&prefixes, key) {
                        prefixes = add_prefix(&prefixes, key.clone());
                    }
                }
                self.connect(prefixes)?;
                continue;
            }

            if texts.is_ok() && is_empty(&store, &view)? {
                self.disconnect();
                texts = Err(CommandFailure::with_code("the store is empty", exit::SERVER_ERROR));
            }
            return Ok(Rendering { texts, index: view.index().get(), lineage: self.lineage.clone() });
        }
    }

    /// Returns the mirror and a current view of it. Connects first if there is no working mirror.
    fn latest_view(&mut self) -> Result<(Store, View), Error> {
        if let Some((store, _)) = &self.mirror {
            match store.latest().wait() {
                Ok(view) => return Ok((store.clone(), view)),
                // The cluster has lost its data. The mirror's error advises a restart, which would not help,
                // because `render` remembers the store on disk. Reconnect, and let the caller compare the
                // lineages.
                Err(error) if matches!(error, Error::Stopped { .. }) || has_stopped(store) => {
                    self.disconnect()
                }
                Err(error) => return Err(error),
            }
        }

        let store = self.connect(self.prefixes.clone())?;
        let view = store.latest().wait()?;
        Ok((store, view))
    }

    /// Waits up to `timeout` for a mirrored key to change, or for a message in `interruptions`, without
    /// consuming the message. Returns true if the templates should be rendered again: a key or the store's
    /// lineage has changed, or the mirror reports a problem and may have missed changes.
    pub(super) fn wait(&self, timeout: Duration, interruptions: &Receiver<()>) -> bool {
        let mut select = Select::new();
        for watch in self.mirror.iter().flat_map(|(_, watches)| watches) {
            select.recv(watch.receiver());
        }
        let interrupted = select.recv(interruptions);
        let ready = select.ready_timeout(timeout);

        let Some((store, watches)) = &self.mirror else { return false };
        match ready {
            Ok(number) if number == interrupted => false,
            Ok(number) => watches[number].try_iter().count() > 0,
            // A store gets its lineage with its first change, which may trigger no watch event.
            Err(_) => !store.status().problems.is_empty() || lineage_of(store) != self.lineage,
        }
    }

    /// Closes the connection after the server's data was rejected, so that the next attempt can reach a
    /// different endpoint.
    pub(super) fn disconnect(&mut self) {
        self.mirror = None;
    }

    /// Connects a new mirror of `prefixes`, and replaces the current mirror with it. If connecting fails, the
    /// current mirror is kept.
    fn connect(&mut self, prefixes: Vec<Key>) -> Result<Store, Error> {
        let mut connector = self.connector.clone();
        for prefix in &prefixes {
            connector = connector.mirror(prefix);
        }
        // Stay with the member that is known to respond. A frozen member would delay each new connection.
        if let Some((current, _)) = &self.mirror {
            connector = connector.prefer_member_of(current);
        }
        let store = connector.connect()?;

        let watches = prefixes.iter().map(|prefix| store.watch(prefix).recursive().hidden().start());
        self.mirror = Some((store.clone(), watches.collect::<Result<_, _>>()?));
        self.prefixes = prefixes;
        Ok(store)
    }
}

fn has_stopped(store: &Store) -> bool {
    let problems = store.engine().problems();
    problems.iter().any(|problem| problem.kind == ProblemKind::Stopped)
}

fn lineage_of(store: &Store) -> Option<Lineage> {
    store.engine().mirror()?.lineage()
}

/// Returns whether the whole store, not just its mirrored part, was empty at the time of `view`. The server
/// is queried only if the mirrored part is empty.
fn is_empty(store: &Store, view: &View) -> Result<bool, Error> {
    if view.root().descendants_with_hidden().next().is_some() {
        return Ok(false);
    }
    match store.get_latest("/") {
        Ok(root) => Ok(root.descendants_with_hidden().all(|node| node.created() > view.index())),
        Err(error) if error.kind() == ErrorKind::Unavailable => Err(error),
        // If the read was denied, the store contains users. If the response was too large, it contains keys.
        // Either way, it is not empty.
        Err(_) => Ok(false),
    }
}

fn covers(prefixes: &[Key], key: &Key) -> bool {
    prefixes.iter().any(|prefix| key == prefix || key.is_below(prefix))
}

/// Adds `key` to the list of mirrored `prefixes`. If the list would get too long, adds the closest ancestor
/// of `key` that also covers existing prefixes instead, and removes the covered prefixes.
fn add_prefix(prefixes: &[Key], key: Key) -> Vec<Key> {
    let mut added = key;
    loop {
        let mut all: Vec<Key> = prefixes.iter().filter(|old| !old.is_below(&added)).cloned().collect();
        if all.len() < PREFIXES_MAX {
            all.push(added);
            return all;
        }
        added = added.parent().expect("the root replaces all");
    }
}

/// A node, `None` if its key is missing, or a message that says why it cannot be read.
type KeyLookup = Result<Option<Node>, String>;

/// Reads keys for templates from one view of a mirror, and records which keys are not mirrored yet.
///
/// A key outside the mirror is fetched from the server, so that the template can continue and reveal which
/// other keys it needs. Such a key may be newer than the view. The rendered text must therefore be discarded
/// unless [`KeyReader::unmirrored`] is empty.
pub(super) struct KeyReader {
    store: Store,
    view: View,
    /// The keys that were fetched from the server, each with its result.
    fetched: Mutex<Vec<(Key, KeyLookup)>>,
}

impl KeyReader {
    pub(super) fn new(store: Store, view: View) -> Self {
        Self { store, view, fetched: Mutex::default() }
    }

    /// Returns a reader of the same view, whose reads do not count for [`Self::unmirrored`] of this reader.
    pub(super) fn detached(&self) -> Self {
        Self::new(self.store.clone(), self.view.clone())
    }

    pub(super) fn get(&self, key: &str) -> KeyLookup {
        match self.view.get(key) {
            Err(Error::NotMirrored { key }) => self.fetch(key),
            result => to_lookup(result),
        }
    }

    /// Returns true if `key` exists in the mirror. Unlike [`Self::get`], this never sends a request.
    pub(super) fn exists_locally(&self, key: &str) -> bool {
        self.view.get(key).is_ok()
    }

    fn fetch(&self, key: Key) -> KeyLookup {
        // The next mirror would refuse this key too, but its error could not name the template's line.
        if key.as_str().ends_with("/*") {
            return Err("only `glob` takes a pattern; use that function, or leave out `/*`".to_owned());
        }

        let mut fetched = self.fetched.lock();
        if let Some((_, lookup)) = fetched.iter().find(|(known, _)| *known == key) {
            return lookup.clone();
        }

        // With this many keys, the next mirror will cover a whole directory of them. Stop the template,
        // because reconnecting is faster than a round trip for each remaining key.
        if fetched.len() > PREFIXES_MAX {
            return Err(Error::NotMirrored { key }.to_string());
        }

        let lookup = to_lookup(self.store.get_latest(&key));
        fetched.push((key, lookup.clone()));
        lookup
    }

    /// Returns the keys that were read although the mirror does not cover them, in the order of the reads.
    fn unmirrored(&self) -> Vec<Key> {
        self.fetched.lock().iter().map(|(key, _)| key.clone()).collect()
    }
}

fn to_lookup(result: Result<Node, Error>) -> KeyLookup {
    match result {
        Ok(node) => Ok(Some(node)),
        // A key below a file counts as missing, because a mirror of only that key cannot tell the difference.
        Err(Error::KeyNotFound { .. } | Error::NotADirectory { .. }) => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Simulates a template that reads `keys` in order, and returns the prefixes that end up mirrored. After
    /// each key, asserts that the prefixes cover everything read so far, and are no wider than necessary.
    fn after_reading(keys: impl IntoIterator<Item = String>) -> Vec<Key> {
        let mut prefixes = Vec::new();
        for key in keys.into_iter().map(|key| Key::parse(&key).unwrap()) {
            if !covers(&prefixes, &key) {
                let next = add_prefix(&prefixes, key.clone());
                assert!(next.len() <= PREFIXES_MAX);
                assert!(prefixes.iter().chain([&key]).all(|key| covers(&next, key)), "{next:?}");
                let is_exact = next.iter().all(|prefix| *prefix == key || prefixes.contains(prefix));
                assert!(
                    is_exact || prefixes.len() == PREFIXES_MAX,
                    "{next:?} needs more permissions than {key}"
                );
                prefixes = next;
            }
        }
        prefixes
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn the_prefixes_cover_all_keys_and_grow_only_as_needed(keys in vec("(/[a-j]){2,4}|/[k-z]{1,2}", 0..200)) {
            after_reading(keys);
        }
    }

    #[test]
    fn only_the_directory_with_many_keys_replaces_them() {
        let many = (0..100).map(|number| format!("/teams/oak/{number}/port"));
        let prefixes = after_reading(["/app/a".to_owned(), "/app/b".to_owned()].into_iter().chain(many));
        assert_eq!(prefixes, ["/app/a", "/app/b", "/teams/oak"].map(|key| Key::parse(key).unwrap()));
    }
}
