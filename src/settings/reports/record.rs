//! Records of the members about settings: the active values of each, and the problem with newer ones.
//!
//! ```text
//!   /_spinney/settings/DIR/MEMBER      DIR is percent-encoded, MEMBER an id
//!   /_spinney/settings/DIR/MEMBER-1    if a program follows DIR more than once
//! ```
//! A record raises the floor for later [starts](crate::settings::live::start). It also supplies its values to a start after a bad edit, if
//! the history of the store no longer reaches back to them.
//!
//! A record has the values that the type of the settings reads as text, numbers and so on. Of secrets, and of
//! keys that the type does not use, it has the keys only: a newer version of the type may read a secret there.
//! Their values come from the history of the store, or else from its current content.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::fleet::mark;
use super::keys::KeyReport;
use crate::base::model::codec;
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, MemberId};
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::engine::Pending;
use crate::error::Error;
use crate::settings::Problem;
use crate::settings::convert::names;
use crate::settings::live::directory;
use crate::settings::secret::REDACTED;
use crate::state::tree::Value;
use crate::store::Store;

/// Directory of all records. HTTP clients cannot reach it.
pub(crate) const RECORDS: &str = "/_spinney/settings";

/// Key of the last value in a record, which is the encoded [`KeyReport`]. Version 0.2 would skip
/// a record of another format: it would neither await the member nor use its values. A hidden value it ignores.
const KEYS: &str = "/_spinney/keys";

/// Version of the encoding.
const FORMAT: u8 = 1;

/// Format of a record whose member does not follow the settings any more. Its values are for the next start.
/// Earlier versions skip it.
const FORMAT_ENDED: u8 = 2;

/// The same two formats for a record whose values are too large to be stored. Earlier versions must skip such a record,
/// because they would take it for that of an empty directory.
const FORMAT_WITHOUT_VALUES: u8 = 4;
const FORMAT_ENDED_WITHOUT_VALUES: u8 = 5;

/// Time after which a record expires if its member does not write it again.
pub(crate) const EXPIRY: Duration = Duration::from_secs(30);

/// State of the settings of one directory on one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    format: u8,
    /// Index of the values.
    pub(crate) index: Index,
    pub(crate) problem: Option<Problem>,
    pub(crate) has_guard: bool,
    /// Files, and directories as `None`. A value that is left out is [`REDACTED`].
    values: Vec<(Key, Option<Value>)>,
}

impl Record {
    /// `plain` are the keys in `values` whose content is recorded.
    pub(crate) fn new(
        values: &Node,
        plain: &HashSet<Key>,
        index: Index,
        problem: Option<Problem>,
        has_guard: bool,
    ) -> Self {
        let mut values = directory::entries(values);
        for (key, value) in &mut values {
            if value.is_some() && !plain.contains(key) {
                *value = Some(Value::new(REDACTED.as_bytes()));
            }
        }
        Self { format: FORMAT, index, problem, has_guard, values }
    }

    /// Returns the values as a directory.
    pub(crate) fn node(mut self, store: &Store, dir: &Key) -> Node {
        let contents = [store.get_at(dir, self.index).ok().flatten(), store.get(dir).ok()];
        let value_of = |key: &Key| {
            let path = key::below(key, dir).unwrap_or_default();
            let mut nodes = contents.iter().flatten().filter_map(|content| content.descendant(path));
            nodes.find(|node| !node.is_dir()).map(|node| Value::new(node.value()))
        };
        self.values.retain_mut(|(key, value)| {
            let is_redacted = value.as_ref().is_some_and(|value| *value.0 == *REDACTED.as_bytes());
            if is_redacted {
                *value = value_of(key);
            }
            !is_redacted || value.is_some()
        });
        directory::build(dir, self.values, self.index)
    }

    /// Returns the record for the time after the settings were followed.
    pub(crate) fn ended(self) -> Self {
        let format = if self.has_values() { FORMAT_ENDED } else { FORMAT_ENDED_WITHOUT_VALUES };
        Self { format, ..self }
    }

    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.format, FORMAT_ENDED | FORMAT_ENDED_WITHOUT_VALUES)
    }

    pub(crate) fn has_values(&self) -> bool {
        matches!(self.format, FORMAT | FORMAT_ENDED)
    }

    /// Returns the report about keys. It is empty in a record of version 0.2.
    #[cfg(any(feature = "http", feature = "client"))]
    pub(crate) fn keys(&self) -> &[u8] {
        let last = self.values.last().filter(|(key, _)| *key == KEYS);
        last.and_then(|(_, keys)| keys.as_ref()).map_or(&[], |keys| &keys.0)
    }

    /// Submits the record about `dir` to `key`, with the report `keys`. To fit into one value, the record leaves out its
    /// values if they are too large, and reduces the report to its secrets.
    pub(crate) fn submit(mut self, store: &Store, dir: &Key, key: &str, keys: &[u8]) -> Pending<Arc<Change>> {
        let limit = store.engine().config().value_bytes;
        if codec::encoded_len(&self) > limit {
            self.format = if self.has_ended() { FORMAT_ENDED_WITHOUT_VALUES } else { FORMAT_WITHOUT_VALUES };
            self.values.clear();
        }

        // The lengths in a further value take less space than its key.
        let space = limit.saturating_sub(codec::encoded_len(&self) + 2 * KEYS.len());
        let keys =
            if keys.len() > space { KeyReport::of_secrets(KeyReport::secrets(keys)) } else { keys.to_vec() };
        self.values
            .extend((keys.len() <= space).then(|| (Key::from_canonical(KEYS), Some(Value::new(keys)))));
        let value = codec::encode(&self);
        if value.len() > limit {
            // Not even the problem fits. The previous record is not true any more, so only the mark can keep the index.
            drop(mark::submit(store, dir, self.index));
            return store.remove(key).submit();
        }
        store.put(key).value(value).submit()
    }
}

/// Key of the record that one [`Live`](crate::settings::Live) writes. On a mirror, it only identifies the reports.
pub(crate) struct OwnKey {
    directory: String,
    /// End of the key, after the id of the member. That id changes if the member joins its cluster anew.
    suffix: String,
    /// 0 for the first settings that follow the directory, 1 for the second, and so on.
    #[cfg_attr(not(feature = "connect"), expect(dead_code, reason = "only the cache of a mirror needs it"))]
    pub(crate) number: u32,
    /// Keys that all settings of the store use, without that id.
    in_use: Arc<Mutex<BTreeSet<String>>>,
}

impl OwnKey {
    /// Reserves the first key that no other settings of this store use.
    pub(crate) fn reserve(store: &Store, dir: &Key) -> Self {
        let (in_use, directory) = (Arc::clone(store.engine().settings_records()), directory_of(dir));
        let (mut suffix, mut number) = (String::new(), 0);
        while !in_use.lock().insert(format!("{directory}/{suffix}")) {
            number += 1;
            suffix = format!("-{number}");
        }
        Self { directory, suffix, number, in_use }
    }

    pub(crate) fn key(&self, store: &Store) -> String {
        format!("{}/{}{}", self.directory, store.engine().identity().member, self.suffix)
    }
}

impl Drop for OwnKey {
    fn drop(&mut self) {
        self.in_use.lock().remove(&format!("{}/{}", self.directory, self.suffix));
    }
}

pub(crate) struct StoredRecord {
    pub(crate) node: Node,
    pub(crate) member: MemberId,
    pub(crate) record: Record,
}

impl StoredRecord {
    pub(crate) fn decode(node: &Node) -> Option<Self> {
        let member = node.name().split('-').next()?;
        let member = MemberId::new(u64::from_str_radix(member, 16).ok()?);
        let record: Record = codec::decode(node.value()).ok()?;
        let is_known = matches!(
            record.format,
            FORMAT | FORMAT_ENDED | FORMAT_WITHOUT_VALUES | FORMAT_ENDED_WITHOUT_VALUES
        );
        is_known.then(|| Self { node: node.clone(), member, record })
    }

    /// Whether the member follows the settings, as far as this one knows.
    pub(crate) fn is_followed(&self, store: &Store) -> bool {
        !self.record.has_ended() && !self.is_old(store)
    }

    /// Whether an earlier process of this member has written the record.
    fn is_old(&self, store: &Store) -> bool {
        let is_local = self.member == store.engine().identity().member;
        let (directory, name) = self.node.key().rsplit_once('/').unwrap_or_default();
        let suffix = name.find('-').map_or("", |at| &name[at..]);
        is_local && !store.engine().settings_records().lock().contains(&format!("{directory}/{suffix}"))
    }

    /// Tells the other members that an earlier process has ended, if it has not done so itself.
    pub(crate) fn end_old(self, store: &Store) {
        if !self.record.has_ended() && self.is_old(store) {
            let put = store.put(self.node.key()).value(codec::encode(&self.record.ended()));
            drop(put.if_index(self.node.modified()).submit());
        }
    }

    /// Sets a TTL on the record, unless it has one. A member that still follows the settings writes its record
    /// again after each change, without a TTL.
    pub(crate) async fn let_expire(&self, store: &Store, dir: &Key) -> Result<(), Error> {
        if self.node.deadline().is_some() {
            return Ok(());
        }
        // The record's index must still count for the floor after it has expired.
        match mark::raise(store, dir, self.record.index).await {
            // A full store takes no new key. That must not keep the caller waiting for a member that is gone.
            Ok(()) | Err(Error::NoSpace { .. }) => {}
            Err(error) => return Err(error),
        }
        let renewal = store.put(self.node.key()).ttl(EXPIRY).refresh().if_index(self.node.modified());
        match renewal.submit().await {
            // The member has written its record meanwhile.
            Err(error) if error.index().is_some() => Ok(()),
            result => result.map(drop),
        }
    }
}

/// Returns the records of all members: those of this member first, and then the others from the newest on.
pub(crate) fn read_all(store: &Store, dir: &Key) -> Vec<StoredRecord> {
    let local = store.engine().identity().member;
    let nodes = store.list(directory_of(dir)).unwrap_or_default();
    let mut records: Vec<_> = nodes.iter().filter_map(StoredRecord::decode).collect();
    records.sort_by_key(|stored| (stored.member != local, std::cmp::Reverse(stored.record.index)));
    records
}

/// Whether a write has failed for lack of a leader or a member. It has then lasted for `request_timeout`.
pub(crate) fn had_no_leader(error: &Error) -> bool {
    matches!(error, Error::Unavailable { cause, .. } if matches!(**cause, Error::NoLeader | Error::TimedOut | Error::NotConnected { .. }))
}

/// Returns the directory of the records about the settings in `dir`.
pub(crate) fn directory_of(dir: &Key) -> String {
    format!("{RECORDS}/{}", names::encode(dir))
}
