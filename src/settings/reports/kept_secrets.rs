//! Remembers which keys were secret, after no report lists them any more.
//!
//! The history shows a key's former values also when the type has dropped its field, or its replicas have stopped.
//! So the patterns of such keys go to lists that do not expire, beside the reports of their directory. A list is named
//! after its checksum and never changes, so that concurrent writers cannot overwrite each other's patterns.

use std::collections::BTreeSet;

use super::keys::KeyReport;
use crate::base::model::key::Key;
use crate::store::Store;

const NAME_PREFIX: &str = "secrets-";

/// Maximum total size of the lists of one directory.
const LISTS_BYTES_MAX: usize = 64 << 10;

/// Submits a list of those `patterns` that the directory of reports `reports` does not keep yet, if there is space.
pub(super) fn add(store: &Store, reports: &str, mut patterns: BTreeSet<Key>) {
    if patterns.is_empty() {
        return;
    }
    let mut bytes = 0;
    for list in store.list(reports).unwrap_or_default() {
        // The sweep gives the lists of a retired directory a TTL.
        if list.name().starts_with(NAME_PREFIX) && list.deadline().is_none() {
            bytes += list.value().len();
            patterns = &patterns - &KeyReport::secrets(list.value());
        }
    }
    if patterns.is_empty() {
        return;
    }

    let list = KeyReport::of_secrets(patterns);
    if bytes + list.len() <= LISTS_BYTES_MAX {
        drop(
            store.put(format!("{reports}/{NAME_PREFIX}{:08x}", crc32fast::hash(&list))).value(list).submit(),
        );
    }
}
