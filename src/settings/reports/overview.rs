//! [`Overview`]: the settings of one directory on all replicas, as an administrator sees them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::model::key::Key;
use crate::settings::Applied;
use crate::settings::layers::unknown::LocalKey;
#[cfg(feature = "http")]
use {
    super::{keys::KeyReport, keys::and_above, members, outline::Outline, record, summary::Summary},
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
    /// Keys of the store that no replica knows, with the nearest that one does.
    pub(crate) unknown: BTreeMap<Key, Option<Key>>,
    /// Keys in files and environment variables that no replica knows. Version 0.3 does not send them.
    pub(crate) unknown_local: Vec<UnknownLocalKey>,
    /// Replicas without a report. They may know any key.
    pub(crate) unreported: Vec<Replicas>,
    pub(crate) is_truncated: bool,
}

/// A key of a file or an environment variable that no replica knows.
#[derive(Serialize, Deserialize)]
pub(crate) struct UnknownLocalKey {
    #[serde(flatten)]
    pub(crate) local: LocalKey,
    /// The most similar key that the type knows.
    pub(crate) nearest: Option<Key>,
    /// The replicas whose file or environment contains the key.
    pub(crate) replicas: Vec<Replicas>,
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
        let (mut all, view) =
            (Self { members: members::members(store, dir), ..Self::default() }, store.view());
        all.members.sort_by(|a, b| a.member.cmp(&b.member));
        for (replicas, _, reports) in groups(store, dir) {
            if reports.is_empty() {
                replicas.add_to(&mut all.unreported);
            }
            for (key, origin) in reports.iter().flat_map(|report| &report.origins).collect::<BTreeSet<_>>() {
                replicas.add_to(all.keys.entry(key.clone()).or_default().entry(origin.clone()).or_default());
            }
            all.add_unknown_local(&replicas, &reports);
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

                // Several types, or several versions of one, can share a file or a prefix of variables.
                for report in &reports {
                    all.unknown_local
                        .retain(|unknown| !report.origins.keys().any(|read| unknown.local.covers(read)));
                }
            }
        }
        all.unknown.retain(|key, _| key.is_below(dir) && view.get(key).is_ok());
        all
    }

    /// Adds the unknown local keys in the `reports` of `replicas`, and keeps the list sorted.
    fn add_unknown_local(&mut self, replicas: &Replicas, reports: &[KeyReport]) {
        // Replicas count once for a key, even if several of their types report it.
        let keys: BTreeSet<_> = reports.iter().flat_map(|report| report.unknown_local.keys()).collect();
        for local in keys {
            let nearest = reports.iter().find_map(|report| report.unknown_local.get(local)?.clone());
            match self.unknown_local.binary_search_by(|listed| listed.local.cmp(local)) {
                Ok(at) => {
                    let listed = &mut self.unknown_local[at];
                    listed.nearest = listed.nearest.take().or(nearest);
                    replicas.add_to(&mut listed.replicas);
                }
                Err(at) => {
                    let new =
                        UnknownLocalKey { local: local.clone(), nearest, replicas: vec![replicas.clone()] };
                    self.unknown_local.insert(at, new);
                }
            }
        }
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
