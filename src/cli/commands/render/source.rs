//! [`Source`]: a mirror of the keys that a template reads.
//!
//! A template may compute its keys, so they are known only when it runs. Each key that is not mirrored yet causes a new
//! mirror with one more prefix. So the user needs no right to other keys, and their changes cause no traffic.

use std::iter::successors;
use std::time::Duration;

use crossbeam_channel::Select;

use super::template::{Rendered, Template};
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::cli::failure::{Failure, exit};
use crate::engine::mirror::protocol::PREFIXES_MAX;
use crate::error::{Error, ErrorKind};
use crate::state::watch::Watch;
use crate::store::{Connector, Store, View};

pub(super) struct Source {
    template: Template,
    connector: Connector,
    prefixes: Vec<Key>,
    /// Mirror with a watch of each prefix. `None` before the first connection, and after a store was refused.
    mirror: Option<(Store, Vec<Watch>)>,
    /// Lineage of the view that was rendered last.
    pub(super) lineage: Option<Lineage>,
}

impl Source {
    pub(super) fn new(template: Template, connector: Connector) -> Self {
        Self {
            template,
            connector: connector.mirror_nothing(),
            prefixes: Vec::new(),
            mirror: None,
            lineage: None,
        }
    }

    /// Renders the template from a view that a leader has confirmed. Returns the text and the view's index.
    pub(super) fn render(&mut self) -> Result<(String, u64), Failure> {
        loop {
            let store = match &self.mirror {
                Some((store, _)) => store.clone(),
                None => self.connect(self.prefixes.clone())?,
            };
            let view = store.latest().wait().inspect_err(|error| {
                self.mirror.take_if(|_| matches!(error, Error::Stopped { .. }));
            })?;
            self.lineage = lineage_of(&store);
            match self.template.render(&view)? {
                Rendered::Needs(key) => drop(self.connect(extended(&self.prefixes, key))?),
                Rendered::Text(_) if is_empty(&store, &view)? => {
                    self.disconnect();
                    return Err(Failure::with_code("the store is empty", exit::SERVER_ERROR));
                }
                Rendered::Text(text) => return Ok((text, view.index().get())),
            }
        }
    }

    /// Waits up to `timeout` for a change. Returns whether there was one, or the mirror may be missing some.
    pub(super) fn wait(&mut self, timeout: Duration) -> bool {
        let mut select = Select::new();
        for watch in self.mirror.iter().flat_map(|(_, watches)| watches) {
            select.recv(watch.receiver());
        }
        let ready = select.ready_timeout(timeout);
        self.mirror.as_ref().is_some_and(|(store, watches)| match ready {
            Ok(number) => watches[number].try_iter().count() > 0,
            // An upgrade of the server reveals its lineage. That causes no event, but has to be recorded.
            Err(_) => !store.status().problems.is_empty() || lineage_of(store) != self.lineage,
        })
    }

    /// Drops the mirror of a store that must not be rendered, so that the next attempt can reach another endpoint.
    pub(super) fn disconnect(&mut self) {
        self.mirror = None;
    }

    /// Replaces the mirror. After an error, the old one stays.
    fn connect(&mut self, prefixes: Vec<Key>) -> Result<Store, Error> {
        let store = prefixes.iter().fold(self.connector.clone(), Connector::mirror).connect()?;
        let watches = prefixes.iter().map(|prefix| store.watch(prefix).recursive().hidden().start());
        self.mirror = Some((store.clone(), watches.collect::<Result<_, _>>()?));
        self.prefixes = prefixes;
        Ok(store)
    }
}

fn lineage_of(store: &Store) -> Option<Lineage> {
    store.engine().mirror()?.lineage()
}

/// Whether the whole store had no node at the time of `view`. Asks the member only if no mirrored node exists.
fn is_empty(store: &Store, view: &View) -> Result<bool, Error> {
    if view.root().descendants_with_hidden().next().is_some() {
        return Ok(false);
    }
    match store.get_latest("/") {
        Ok(root) => Ok(root.descendants_with_hidden().all(|node| node.created() > view.index())),
        Err(error) if error.kind() == ErrorKind::Unavailable => Err(error),
        // A store that has users, or is too large to send, is not new.
        Err(_) => Ok(false),
    }
}

/// Returns `prefixes` with `key`. If they are too many, the nearest directory above `key` that has others replaces them.
pub(super) fn extended(prefixes: &[Key], key: Key) -> Vec<Key> {
    let with = |key: Key| prefixes.iter().filter(|old| !old.is_below(&key)).chain([&key]).cloned().collect();
    let mut choices = successors(Some(key), Key::parent).map(with);
    choices.find(|all: &Vec<Key>| all.len() <= PREFIXES_MAX).expect("the root replaces all")
}
