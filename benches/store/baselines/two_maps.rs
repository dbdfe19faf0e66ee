//! Two maps of the standard library hold the files that a set changes: by path and in order. A list holds the last
//! changes. This code has no directories, views, watches, expiry or replication.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::shared::keys::{self, VALUE};

/// Number of changes that are kept, as by a store.
const HISTORY: usize = 1_000;

/// Files by path and in order, with the last changes.
#[derive(Default)]
pub(crate) struct TwoMaps(Mutex<Files>);

#[derive(Default)]
struct Files {
    by_path: HashMap<Arc<str>, Arc<File>>,
    in_order: BTreeMap<Arc<str>, Arc<File>>,
    history: VecDeque<Arc<Change>>,
    index: u64,
}

/// Value with the index of its change.
pub(crate) struct File {
    value: Box<[u8]>,
    index: u64,
}

/// File before and after a change.
pub(crate) struct Change {
    file: Arc<File>,
    previous: Option<Arc<File>>,
}

impl TwoMaps {
    /// Creates the maps with `count` files.
    pub(crate) fn filled(count: usize) -> Self {
        let files = Self::default();
        (0..count).for_each(|number| drop(files.set(&keys::key(number), &VALUE)));
        files
    }

    /// Writes a file and returns the change.
    pub(crate) fn set(&self, key: &str, value: &[u8]) -> Arc<Change> {
        let (key, value) = (Arc::<str>::from(key), Box::from(value));
        let mut files = self.0.lock();
        files.index += 1;
        let file = Arc::new(File { value, index: files.index });
        let previous = files.by_path.insert(Arc::clone(&key), Arc::clone(&file));
        files.in_order.insert(key, Arc::clone(&file));
        let change = Arc::new(Change { file, previous });
        files.history.push_back(Arc::clone(&change));
        if files.history.len() > HISTORY {
            files.history.pop_front();
        }
        change
    }
}

impl Change {
    /// Whether the change has replaced an older file of the same size.
    pub(crate) fn is_replacement(&self) -> bool {
        let Self { file, previous } = self;
        previous.as_ref().is_some_and(|old| old.index < file.index && old.value.len() == file.value.len())
    }
}
