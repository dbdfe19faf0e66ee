//! The host's record of acknowledged writes, which no power cut can touch.

use std::collections::BTreeMap;

use spinney_machine::{Checksums, Store};

#[derive(Default)]
pub struct Ledger {
    acknowledged: BTreeMap<Store, Checksums>,
}

impl Ledger {
    pub fn record(&mut self, store: Store, key: &str, checksum: u32) {
        self.acknowledged.entry(store).or_default().insert(key.to_owned(), checksum);
    }

    pub fn count(&self, store: Store) -> usize {
        self.acknowledged.get(&store).map_or(0, Checksums::len)
    }

    /// Returns the acknowledged keys that are missing in `content`, or that have another value there.
    ///
    /// The ledger forgets these keys, so that a loss is blamed on one cut only.
    pub fn take_lost(&mut self, store: Store, content: &Checksums) -> Vec<String> {
        let mut lost = Vec::new();
        self.acknowledged.entry(store).or_default().retain(|key, checksum| {
            let has_survived = content.get(key) == Some(checksum);
            if !has_survived {
                lost.push(key.clone());
            }
            has_survived
        });
        lost
    }
}
