//! [`Overview`]: the settings of one directory on all replicas, as an administrator sees them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Applied;
use crate::model::key::Key;
#[cfg(feature = "http")]
use {
    super::{Outline, keys::KeyReport, keys::and_above, members, record, summary::Summary},
    crate::store::Store,
    std::collections::BTreeSet,
};

/// Body of `GET /spinney/v1/settings/DIR`. Version 0.2 sends only `members`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Overview {
    pub(crate) members: Vec<Applied>,
    /// Replicas by key, and by the origin of its value there.
    pub(crate) keys: BTreeMap<Key, BTreeMap<String, Vec<Replicas>>>,
    /// Keys that no replica knows, with the nearest that one does.
    pub(crate) unknown: BTreeMap<Key, Option<Key>>,
    /// Replicas without a report. They may know any key.
    pub(crate) unreported: Vec<Replicas>,
    pub(crate) is_truncated: bool,
}

/// A member, or some of its mirrors.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Replicas {
    pub(crate) member: String,
    #[serde(default, skip_serializing_if = "super::members::is_zero")]
    pub(crate) mirrors: u64,
}

#[cfg(feature = "http")]
impl Overview {
    pub(crate) fn read(store: &Store, dir: &Key) -> Self {
        let (mut all, view) = (Self { members: members(store, dir), ..Self::default() }, store.view());
        all.members.sort_by(|a, b| a.member.cmp(&b.member));
        for (replicas, _, reports) in groups(store, dir) {
            if reports.is_empty() {
                replicas.add_to(&mut all.unreported);
            }
            for (key, origin) in reports.iter().flat_map(|report| &report.origins).collect::<BTreeSet<_>>() {
                replicas.add_to(all.keys.entry(key.clone()).or_default().entry(origin.clone()).or_default());
            }
            all.is_truncated |= reports.iter().any(|report| report.is_truncated);
            for (key, nearest) in reports.into_iter().flat_map(|report| report.unknown) {
                let known = all.unknown.entry(key).or_default();
                *known = known.take().or(nearest);
            }
        }
        // Settings above or below the directory can know a key, too.
        for other in Outline::read(&view, dir).directories {
            for (_, is_reachable, reports) in groups(store, &other) {
                let ignores = |report: &KeyReport, key: &Key| {
                    and_above(key).any(|key| report.unknown.contains_key(&key))
                        // The report of such a replica can be older than the key.
                        || !is_reachable && !report.origins.keys().any(|read| Outline::are_nested(read, key))
                };
                let all_ignore =
                    |key: &Key| !reports.is_empty() && reports.iter().all(|report| ignores(report, key));
                all.unknown.retain(|key, _| !Outline::are_nested(key, &other) || all_ignore(key));
            }
        }
        all.unknown.retain(|key, _| key.is_below(dir) && view.get(key).is_ok());
        all
    }
}

#[cfg(feature = "http")]
impl Replicas {
    /// Adds these to a sorted list that has each member, and the mirrors of each, once.
    fn add_to(&self, list: &mut Vec<Self>) {
        let place = (&self.member, self.mirrors > 0);
        match list.binary_search_by_key(&place, |other| (&other.member, other.mirrors > 0)) {
            Ok(at) => list[at].mirrors += self.mirrors,
            Err(at) => list.insert(at, self.clone()),
        }
    }
}

/// Returns the replicas that follow `dir`, whether they are reachable, and their reports: one for each type.
#[cfg(feature = "http")]
fn groups(store: &Store, dir: &Key) -> Vec<(Replicas, bool, Vec<KeyReport>)> {
    let records = record::read_all(store, dir).into_iter().filter(|stored| stored.is_followed(store));
    let members = records.map(|stored| (stored.member, 0, stored.record.keys().to_vec()));
    let mirrors = Summary::read_all(store, dir).into_iter().flat_map(|(member, summary)| {
        summary.keys.into_iter().map(move |(mirrors, keys)| (member, mirrors, keys))
    });
    let group = |(id, mirrors, keys): (_, _, Vec<u8>)| {
        let (member, is_reachable) = members::name_of(store, id)?;
        Some((Replicas { member, mirrors }, is_reachable, KeyReport::decode_all(&keys).collect()))
    };
    members.chain(mirrors).filter_map(group).collect()
}
