//! Fetches the keys that a template reads into a *mirror*, a local copy that follows the server's changes.
//!
//! A template may compute the names of its keys, so they are known only when it runs. Whenever it reads a key
//! that is not mirrored yet, the mirror is replaced with one that also covers that key, and the template runs
//! again. As a result, the user needs no permission for other keys, and changes to them cause no traffic.

use std::time::Duration;

use crossbeam_channel::Select;

use super::template::{Rendered, Template};
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::cli::failure::{CommandFailure, exit};
use crate::engine::mirror::protocol::PREFIXES_MAX;
use crate::error::{Error, ErrorKind};
use crate::state::watch::Watch;
use crate::store::{Connector, Store, View};

/// A template, together with a local mirror of the keys that it reads.
pub(super) struct RenderSource {
    template: Template,
    connector: Connector,
    /// The keys and directories that are mirrored.
    prefixes: Vec<Key>,
    /// The local copy of the keys, and one watch for each mirrored prefix. This is `None` before the first
    /// connection, and after the mirror has stopped or its data was rejected.
    mirror: Option<(Store, Vec<Watch>)>,
    /// Identifies the cluster data from which the template was last rendered, if the server reports that.
    pub(super) lineage: Option<Lineage>,
}

impl RenderSource {
    pub(super) fn new(template: Template, connector: Connector) -> Self {
        Self {
            template,
            connector: connector.mirror_nothing(),
            prefixes: Vec::new(),
            mirror: None,
            lineage: None,
        }
    }

    /// Renders the template from data that the cluster's leader has confirmed to be current. Returns the
    /// text, and the store's index for that data.
    pub(super) fn render(&mut self) -> Result<(String, u64), CommandFailure> {
        loop {
            let store = match &self.mirror {
                Some((store, _)) => store.clone(),
                None => self.connect(self.prefixes.clone())?,
            };
            let view = store.latest().wait().inspect_err(|error| {
                // Drop a mirror that has stopped, so that the next attempt reconnects.
                if matches!(error, Error::Stopped { .. }) {
                    self.mirror = None;
                }
            })?;
            self.lineage = lineage_of(&store);

            match self.template.render(&view)? {
                Rendered::Needs(key) => {
                    self.connect(extended(&self.prefixes, key))?;
                }
                Rendered::Text(_) if is_empty(&store, &view)? => {
                    self.disconnect();
                    return Err(CommandFailure::with_code("the store is empty", exit::SERVER_ERROR));
                }
                Rendered::Text(text) => return Ok((text, view.index().get())),
            }
        }
    }

    /// Waits up to `timeout` for a mirrored key to change. Returns true if the template should be rendered
    /// again: a key or the store's lineage has changed, or the mirror reports a problem and may have missed
    /// changes.
    pub(super) fn wait(&mut self, timeout: Duration) -> bool {
        let mut select = Select::new();
        for watch in self.mirror.iter().flat_map(|(_, watches)| watches) {
            select.recv(watch.receiver());
        }
        let ready = select.ready_timeout(timeout);

        let Some((store, watches)) = &self.mirror else { return false };
        match ready {
            Ok(number) => watches[number].try_iter().count() > 0,
            // An old server starts to report its lineage once it is upgraded. That triggers no watch event,
            // but the lineage has to be recorded.
            Err(_) => !store.status().problems.is_empty() || lineage_of(store) != self.lineage,
        }
    }

    /// Closes the connection after the server's data was rejected, so that the next attempt can reach a
    /// different endpoint.
    pub(super) fn disconnect(&mut self) {
        self.mirror = None;
    }

    /// Connects a new mirror of `prefixes`, and replaces the current mirror with it. If that fails, the
    /// current one is kept.
    fn connect(&mut self, prefixes: Vec<Key>) -> Result<Store, Error> {
        let mut connector = self.connector.clone();
        for prefix in &prefixes {
            connector = connector.mirror(prefix);
        }
        let store = connector.connect()?;

        let watches = prefixes.iter().map(|prefix| store.watch(prefix).recursive().hidden().start());
        self.mirror = Some((store.clone(), watches.collect::<Result<_, _>>()?));
        self.prefixes = prefixes;
        Ok(store)
    }
}

fn lineage_of(store: &Store) -> Option<Lineage> {
    store.engine().mirror()?.lineage()
}

/// Returns whether the whole store, not just its mirrored part, was empty at the time of `view`. The server
/// is asked only if the mirrored part is empty.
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

/// Adds `key` to the list of mirrored `prefixes`. If the list would get too long, adds the closest ancestor
/// of `key` that also covers existing prefixes instead, and removes those.
pub(super) fn extended(prefixes: &[Key], key: Key) -> Vec<Key> {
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
