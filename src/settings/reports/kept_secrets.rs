//! Remembers which keys were secret, after no report lists them any more.
//!
//! The history shows a key's former values also when the type has dropped its field, or its replicas have stopped.
//! So the patterns of such keys go to lists that do not expire, beside the reports of their directory. A list is named
//! after its checksum and never changes, so that concurrent writers cannot overwrite each other's patterns.

use std::collections::BTreeSet;

use super::keys::KeyReport;
use super::record;
use crate::base::model::key::Key;
use crate::store::Store;

const NAME_PREFIX: &str = "secrets-";

/// Maximum total size of the lists of one directory.
const LISTS_BYTES_MAX: usize = 64 << 10;

/// Submits a list of those `patterns` of the settings `dir` that are not kept yet. If the lists are full, keeps the
/// whole directory as secret instead, because it is better to mask too much than to reveal a secret.
pub(super) fn add(store: &Store, dir: &Key, patterns: &BTreeSet<Key>) {
    if patterns.is_empty() {
        return;
    }
    let reports = record::directory_of(dir);
    let mut kept = BTreeSet::new();
    let mut bytes = 0;
    for list in store.list(&reports).unwrap_or_default() {
        // The sweep gives the lists of a retired directory a TTL.
        if list.name().starts_with(NAME_PREFIX) && list.deadline().is_none() {
            bytes += list.value().len();
            kept.extend(KeyReport::secrets(list.value()));
        }
    }
    if kept.contains(dir) || kept.is_superset(patterns) {
        return;
    }

    let mut list = KeyReport::of_secrets(patterns - &kept);
    if bytes + list.len() > LISTS_BYTES_MAX {
        list = KeyReport::of_secrets(BTreeSet::from([dir.clone()]));
    }
    drop(store.put(format!("{reports}/{NAME_PREFIX}{:08x}", crc32fast::hash(&list))).value(list).submit());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_lists_make_the_whole_directory_secret_and_stop_growing() {
        let (store, dir) = (Store::in_memory(), Key::parse("/app").unwrap());
        let lists = || store.list(record::directory_of(&dir)).unwrap();
        for tenant in 0..100 {
            add(&store, &dir, &BTreeSet::from([dir.join(&format!("{tenant:01000}")).unwrap()]));
        }
        assert!(lists().iter().any(|list| KeyReport::secrets(list.value()).contains(&dir)));
        assert!(lists().len() <= LISTS_BYTES_MAX / 1000 + 1);
    }
}
