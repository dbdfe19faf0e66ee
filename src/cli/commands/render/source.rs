//! [`Source`]: a mirror of the keys that a template reads.
//!
//! A template may compute its keys, so they are known only when it runs. Each key that is not mirrored yet causes a new
//! mirror with one more prefix. So the user needs no right to other keys, and their changes cause no traffic.

use std::iter::successors;
use std::time::Duration;

use crossbeam_channel::Select;

use super::template::{Template, TemplateError};
use crate::cli::failure::{Failure, exit};
use crate::error::{Error, ErrorKind};
use crate::mirror::PREFIXES_MAX;
use crate::model::key::Key;
use crate::store::{Connector, Store, View};
use crate::watch::Watch;

pub(super) struct Source {
    template: Template,
    connector: Connector,
    prefixes: Vec<Key>,
    /// Mirror with a watch of each prefix. `None` before the first connection, and after the cluster has lost data.
    mirror: Option<(Store, Vec<Watch>)>,
}

impl Source {
    pub(super) fn new(template: Template, connector: Connector) -> Self {
        Self { template, connector: connector.mirror_nothing(), prefixes: Vec::new(), mirror: None }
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
            match self.template.render(&view) {
                Ok(_) if is_empty(&store, &view)? => {
                    let what = "the store is empty; check --endpoints";
                    return Err(Failure::with_code(what, exit::SERVER_ERROR));
                }
                Ok(text) => return Ok((text, view.index().get())),
                Err(TemplateError { unmirrored: Some((key, place)), .. }) => {
                    self.connect(extended(&self.prefixes, &key)).map_err(Failure::from).map_err(|why| {
                        Failure::with_code(format_args!("{place}: {}", why.text().trim_end()), why.code())
                    })?;
                }
                Err(error) => return Err(error.failure),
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
        match (&self.mirror, ready) {
            (Some((_, watches)), Ok(number)) => watches[number].try_iter().count() > 0,
            (Some((store, _)), Err(_)) => !store.status().problems.is_empty(),
            (None, _) => false,
        }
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

/// Returns prefixes that cover `prefixes` and `key`. If they are too many, the directory with most of them replaces those.
pub(super) fn extended(prefixes: &[Key], key: &Key) -> Vec<Key> {
    let with =
        |key: &Key| prefixes.iter().filter(|other| !other.is_below(key)).chain([key]).cloned().collect();
    let mut all: Vec<Key> = with(key);
    if all.len() > PREFIXES_MAX {
        let count = |directory: &Key| all.iter().filter(|key| key.is_below(directory)).count();
        let shared = all.iter().flat_map(|key| successors(key.parent(), Key::parent));
        let shared = shared.filter(|directory| !directory.is_root() && count(directory) > 1);
        let fullest =
            shared.max_by_key(|directory| (count(directory), directory.len())).unwrap_or_else(Key::root);
        all.retain(|key| !key.is_below(&fullest));
        all.push(fullest);
    }
    all
}
