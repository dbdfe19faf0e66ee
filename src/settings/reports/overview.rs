//! [`Overview`]: the settings of one directory on all replicas, as an administrator sees them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::keys::LocalKey;
use super::members::Applied;
use super::origin::ReportedOrigin;
use super::rows::ReplicaRow;
use crate::base::model::key::Key;
#[cfg(feature = "http")]
use {
    super::{
        keys::KeyReport, keys::key_and_ancestors, members, outline::Outline, record, rows,
        summary::MirrorCounts, summary::MirrorSummary,
    },
    crate::base::collections::sort,
    crate::store::Store,
};

/// Body of `GET /spinney/v1/settings/DIR`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Overview {
    pub(crate) members: Vec<Applied>,
    /// Like `members`, but with a row for each status of a member's mirrors, their names, and the edit that they refuse.
    pub(crate) replicas: Vec<ReplicaRow>,
    /// For each key, the sources that its value comes from (such as `store` or `file`), and the replicas that
    /// use each source.
    pub(crate) keys: BTreeMap<Key, BTreeMap<ReportedOrigin, Vec<Replicas>>>,
    /// The keys in the store that no replica reads, each with the most similar key that a replica does read,
    /// if any.
    pub(crate) unknown: BTreeMap<Key, Option<Key>>,
    /// The keys that settings files and environment variables set, but that no replica reads, such as
    /// misspelt keys.
    pub(crate) unknown_local: Vec<UnknownLocalKey>,
    /// The paths of the files that set each key of `unknown_local`, as far as the replicas report them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) unknown_files: BTreeMap<Key, BTreeSet<String>>,
    /// The replicas that have not reported which keys they read. They might read any key.
    pub(crate) unreported: Vec<Replicas>,
    /// Whether some replica left keys out of its report because of a size limit.
    pub(crate) is_truncated: bool,
}

/// A key that a settings file or an environment variable sets, but that no replica reads, for example because
/// it is misspelt.
#[derive(Serialize, Deserialize)]
pub(crate) struct UnknownLocalKey {
    #[serde(flatten)]
    pub(crate) local: LocalKey,
    /// A suggested correction: the most similar key that the settings type does read, if any.
    pub(crate) nearest: Option<Key>,
    /// The replicas whose file or environment contains the key.
    pub(crate) replicas: Vec<Replicas>,
}

/// Identifies replicas in an overview: `member` itself if `mirrors` is 0, and otherwise that many of its
/// mirrors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replicas {
    pub(crate) member: String,
    #[serde(default, skip_serializing_if = "super::members::is_zero")]
    pub(crate) mirrors: u64,
    /// The names of some of those mirrors, or of all if there are few.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) names: Vec<String>,
}

#[cfg(feature = "http")]
impl Overview {
    /// Builds the overview of the settings in `dir` from what each replica has reported: which keys it reads,
    /// where their values come from, and which keys it ignores.
    pub(crate) fn read(store: &Store, dir: &Key) -> Self {
        let mut overview = Self {
            members: members::members(store, dir),
            replicas: rows::read(store, dir),
            ..Self::default()
        };
        let view = store.view();
        sort::by(&mut overview.members, |a, b| a.member.cmp(&b.member));
        for group in groups(store, dir) {
            overview.add_reports(&group.replicas, group.reports);
        }

        // So far, `overview.unknown` contains every key that some replica ignores. Remove the keys that
        // another replica may read, even as part of a settings directory above or below `dir`.
        for nested in Outline::read(&view, dir).directories {
            for group in groups(store, &nested) {
                overview.remove_keys_known_to(&group, &nested);
            }
        }
        overview.unknown.retain(|key, _| key.is_below(dir) && view.get(key).is_ok());
        overview
            .unknown_files
            .retain(|key, _| overview.unknown_local.iter().any(|unknown| unknown.local.key == *key));
        overview
    }

    /// Adds the keys that `replicas` read and ignore, according to their `reports`.
    fn add_reports(&mut self, replicas: &Replicas, reports: Vec<KeyReport>) {
        if reports.is_empty() {
            replicas.add_to(&mut self.unreported);
        }

        // A replica sends one report for each Rust type that reads the directory. Remove duplicates, so that
        // the replica is counted once for each key and source of the value.
        let origins: BTreeSet<_> = reports.iter().flat_map(|report| &report.origins).collect();
        for (key, origin) in origins {
            let by_origin = self.keys.entry(key.clone()).or_default();
            replicas.add_to(by_origin.entry(origin.clone()).or_default());
        }

        self.add_unknown_local(replicas, &reports);
        for report in reports {
            self.is_truncated |= report.is_truncated;
            for (key, file) in report.unknown_files {
                self.unknown_files.entry(key).or_default().insert(file);
            }
            for (key, nearest) in report.unknown {
                let suggestion = self.unknown.entry(key).or_default();
                if suggestion.is_none() {
                    *suggestion = nearest;
                }
            }
        }
    }

    /// Removes from the unknown keys all that `group`, which uses the settings in `dir`, may be reading.
    fn remove_keys_known_to(&mut self, group: &ReportingReplicas, dir: &Key) {
        self.unknown.retain(|key, _| !Outline::are_nested(key, dir) || group.ignores(key));

        // Several applications can share a file or a variable prefix, so a local key is not a typo if this
        // group reads it.
        for report in &group.reports {
            self.unknown_local
                .retain(|unknown| !report.origins.keys().any(|read| unknown.local.covers(read)));
        }
    }

    /// Adds the keys that `replicas` found in their settings file or environment but do not read. Keeps
    /// `unknown_local` sorted.
    fn add_unknown_local(&mut self, replicas: &Replicas, reports: &[KeyReport]) {
        // Count a replica once per ignored key, even if several of its reports list the key.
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
    /// Adds these replicas to the sorted `list`, which contains at most two entries per member: one for the
    /// member itself, and one with the total of its mirrors.
    fn add_to(&self, list: &mut Vec<Self>) {
        let place = (&self.member, self.mirrors > 0);
        match list.binary_search_by_key(&place, |other| (&other.member, other.mirrors > 0)) {
            Ok(at) => {
                list[at].mirrors += self.mirrors;
                list[at].names.extend_from_slice(&self.names);
            }
            Err(at) => list.insert(at, self.clone()),
        }
    }
}

/// A member, or several of its mirrors that sent the same key reports.
#[cfg(feature = "http")]
struct ReportingReplicas {
    replicas: Replicas,
    is_reachable: bool,
    /// One report for each Rust type into which the application deserializes the directory.
    reports: Vec<KeyReport>,
}

#[cfg(feature = "http")]
impl ReportingReplicas {
    /// Returns true if these replicas do not read `key`, according to their reports. Returns false if they
    /// have published no report.
    fn ignores(&self, key: &Key) -> bool {
        let is_ignored_in = |report: &KeyReport| {
            if key_and_ancestors(key).any(|key| report.unknown.contains_key(&key)) {
                return true;
            }
            // An unreachable replica may have published its report before `key` was created. So assume that
            // the replica ignores `key`, unless it reads `key`, an ancestor or a descendant.
            !self.is_reachable && !report.origins.keys().any(|read| Outline::are_nested(read, key))
        };
        !self.reports.is_empty() && self.reports.iter().all(is_ignored_in)
    }
}

/// Returns the key reports on `dir`: first for the members, and then for their mirrors. Members that no
/// longer use the settings or have left the cluster are omitted.
#[cfg(feature = "http")]
fn groups(store: &Store, dir: &Key) -> Vec<ReportingReplicas> {
    let records = record::read_all(store, dir);
    let view = store.view();

    let mut groups = Vec::new();
    let mut add_group = |id, mirrors, names, keys: &[u8]| {
        let Some((member, is_reachable)) = members::name_and_reachability(store, id) else { return };
        let reports = KeyReport::decode_all(keys).collect();
        groups.push(ReportingReplicas {
            replicas: Replicas { member, mirrors, names },
            is_reachable,
            reports,
        });
    };
    for stored in records {
        if stored.is_followed(store) {
            add_group(stored.member, 0, Vec::new(), stored.record.keys());
        }
    }
    for node in view.list(record::directory_of(dir)).unwrap_or_default() {
        let Some((member, summary)) = MirrorSummary::decode(&node) else { continue };
        let mut names = MirrorCounts::read(&view, &node).into_iter().flat_map(|counts| counts.names.by_keys);
        for (mirrors, keys) in summary.keys {
            add_group(member, mirrors, names.next().unwrap_or_default(), &keys);
        }
    }
    groups
}
