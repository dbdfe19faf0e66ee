//! [`MirrorSummary`] and [`MirrorCounts`]: the status of settings on all mirrors of one member.
//!
//! ```text
//!   /_spinney/settings/DIR/mirrors-MEMBER           the summary, next to the members' own records
//!   /_spinney/settings/DIR/mirrors-MEMBER-counts    how many mirrors have each status
//!   /_spinney/settings/DIR/mirrors-MEMBER-names     what some of them are called
//! ```
//!
//! Mirrors do not write settings records of their own, because with 10,000 mirrors, one edit would cause
//! 10,000 writes and push everything else out of the watch history. Instead, each member writes one summary
//! for all its mirrors.

use serde::{Deserialize, Serialize};

use super::fleet::ReplicaGroup;
use super::record;
use crate::base::model::codec;
use crate::base::model::ids::{Index, MemberId};
use crate::base::model::key::{self, Key};
use crate::base::model::settings_fallback::SettingsProgress;
use crate::base::model::settings_problem::Problem;
use crate::base::node::Node;
use crate::store::{Store, View};

/// The name of a summary's node is this prefix, followed by the member's id.
const NAME_PREFIX: &str = "mirrors-";

/// The first byte of an encoded summary, which identifies its format.
const SUMMARY_FORMAT: u8 = 2;

/// The first byte of encoded counts, which identifies their format. Other values in the same directory use
/// the numbers 1 to 5.
const COUNTS_FORMAT: u8 = 6;

/// The key of the counts is the key of the summary plus this suffix.
const COUNTS_SUFFIX: &str = "-counts";

/// The first byte of encoded names, which identifies their format.
const NAMES_FORMAT: u8 = 7;

/// The key of the names is the key of the summary plus this suffix.
const NAMES_SUFFIX: &str = "-names";

/// What a member publishes about its mirrors that use one settings directory: how many there are, which edits
/// all of them have applied, and why some refuse an edit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MirrorSummary {
    pub(crate) mirrors: u64,
    /// The store index of the oldest settings that any of the mirrors runs with. All of them have applied the
    /// edits up to this index.
    pub(crate) index: Index,
    /// Whether all of the mirrors have a guard.
    pub(crate) has_guard: bool,
    /// The problems of up to a few mirrors that refuse an edit of the settings, newest first.
    pub(crate) problems: Vec<MirrorProblem>,
    /// Which keys the mirrors read and ignore. Each entry is a number of mirrors, and the encoded
    /// [`KeyReport`](super::keys::KeyReport) that they all sent. The bytes are empty if the report was
    /// dropped to save space.
    pub(crate) keys: Vec<(u64, Vec<u8>)>,
}

/// Reason why one mirror does not apply an edit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MirrorProblem {
    pub(crate) mirror: String,
    /// The store index of the earlier settings that the mirror keeps running with while it refuses the edit.
    pub(crate) active: Index,
    pub(crate) problem: Problem,
}

impl MirrorSummary {
    /// Returns the key of `member`'s summary for `dir`.
    pub(crate) fn key(dir: &Key, member: MemberId) -> String {
        format!("{}/{NAME_PREFIX}{member}", record::directory_of(dir))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        codec::encode(&(SUMMARY_FORMAT, self))
    }

    /// Extracts the member's id from a node name of the form `mirrors-ID`. Returns `None` for any other name.
    fn member_of(name: &str) -> Option<MemberId> {
        u64::from_str_radix(name.strip_prefix(NAME_PREFIX)?, 16).ok().map(MemberId::new)
    }

    /// Returns the summary in `node` with its member's id, or `None` if the node holds something else.
    pub(crate) fn decode(node: &Node) -> Option<(MemberId, Self)> {
        let member = Self::member_of(node.name())?;
        let summary = codec::decode(node.value().strip_prefix(&[SUMMARY_FORMAT])?).ok()?;
        Some((member, summary))
    }

    /// Returns each member's summary for `dir`.
    pub(crate) fn read_all(store: &Store, dir: &Key) -> Vec<(MemberId, Self)> {
        store.list(record::directory_of(dir)).unwrap_or_default().iter().filter_map(Self::decode).collect()
    }

    /// Returns the problem of a mirror that refuses the edit `index`, if there is one. A mirror that has
    /// applied this edit and refuses only a later edit does not count. A summary lists the problems of only a
    /// few mirrors, and only those are searched.
    pub(crate) fn refusal(&self, index: Index) -> Option<Problem> {
        let refuses = |mirror: &&MirrorProblem| mirror.active < index && index <= mirror.problem.index;
        self.problems.iter().find(refuses).map(|first| self.with_mirror_names(first))
    }

    /// Returns the most recent reason why a mirror refuses an edit, prefixed with the names of the mirrors
    /// that give it. Returns `None` if no mirror reports an error.
    pub(crate) fn problem(&self) -> Option<Problem> {
        self.problems.first().map(|first| self.with_mirror_names(first))
    }

    /// Returns the error with which the mirror `first` refuses the settings. The message is prefixed with the
    /// names of all mirrors in this summary that report the same error, as in "mirrors web-1, web-2: too many
    /// workers".
    fn with_mirror_names(&self, first: &MirrorProblem) -> Problem {
        let Problem { key, index, reason } = first.problem.clone();
        let is_same = |other: &&MirrorProblem| other.problem.key == key && other.problem.reason == reason;
        let names: Vec<&str> =
            self.problems.iter().filter(is_same).map(|same| same.mirror.as_str()).collect();
        let noun = if names.len() == 1 { "mirror" } else { "mirrors" };
        Problem { reason: format!("{noun} {}: {reason}", names.join(", ")), key, index }
    }
}

/// Counts the mirrors of one member that use one settings directory, grouped by their status.
///
/// A [`MirrorSummary`] contains only the oldest active index and a few problems, and its stored format
/// is fixed. So the member writes the counts to a second key, in the
/// same transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MirrorCounts {
    /// The groups, largest first. The smallest groups may be left out to save space.
    pub(crate) groups: Vec<ReplicaGroup>,
    /// The number of mirrors in the groups that were left out.
    pub(crate) others: u64,
    /// They have a key of their own, because 0.11 could not read counts that include them.
    #[serde(skip)]
    pub(crate) names: MirrorNames,
}

/// A few names for each group of mirrors. A list that is missing stands for an empty one.
pub(crate) type NamesByGroup = Vec<Vec<String>>;

/// What some of a member's mirrors are called.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MirrorNames {
    /// One list for each of [`MirrorCounts::groups`].
    pub(crate) by_status: NamesByGroup,
    /// One list for each of [`MirrorSummary::keys`].
    pub(crate) by_keys: NamesByGroup,
}

impl MirrorNames {
    /// Returns the key of the names that belong to the summary at `summary_key`.
    pub(crate) fn key(summary_key: &str) -> String {
        format!("{summary_key}{NAMES_SUFFIX}")
    }

    /// Encodes the names for storage, or none of them if they would exceed `bytes_max`.
    #[cfg(feature = "http")]
    pub(crate) fn encode(&self, bytes_max: usize) -> Vec<u8> {
        let bytes = codec::encode(&(NAMES_FORMAT, self));
        if bytes.len() <= bytes_max { bytes } else { codec::encode(&(NAMES_FORMAT, Self::default())) }
    }

    /// Reads the names that belong to `counts`. A member of 0.11 writes none.
    fn read(view: &View, counts: &Node) -> Option<Self> {
        let node = view.get(Self::key(counts.key().strip_suffix(COUNTS_SUFFIX)?)).ok()?;
        codec::decode(node.value().strip_prefix(&[NAMES_FORMAT])?).ok()
    }
}

impl MirrorCounts {
    /// Returns the key of the counts that belong to the summary at `summary_key`.
    pub(crate) fn key(summary_key: &str) -> String {
        format!("{summary_key}{COUNTS_SUFFIX}")
    }

    /// Encodes the counts for storage. While the result would exceed `bytes_max`, the smallest group is
    /// dropped, and its mirrors are only counted in `others`.
    #[cfg(feature = "http")]
    pub(crate) fn encode(mut self, bytes_max: usize) -> Vec<u8> {
        while codec::encoded_len(&(COUNTS_FORMAT, &self)) > bytes_max
            && let Some(smallest) = self.groups.pop()
        {
            self.others += smallest.count;
        }
        codec::encode(&(COUNTS_FORMAT, self))
    }

    /// Returns each member's counts for `dir`, with their names.
    #[cfg(feature = "http")]
    pub(super) fn read_all(view: &View, dir: &Key) -> Vec<(MemberId, Self)> {
        let counts_of = |node: &Node| match MirrorSummary::decode(node) {
            Some((member, summary)) => {
                Some((member, Self::read(view, node).unwrap_or_else(|| Self::estimate(&summary))))
            }
            None => Self::without_summary(view, node),
        };
        view.list(record::directory_of(dir)).unwrap_or_default().iter().filter_map(counts_of).collect()
    }

    /// Reads the counts that belong to `summary`. Returns `None` if they are missing or stale.
    pub(super) fn read(view: &View, summary: &Node) -> Option<Self> {
        let node = view.get(Self::key(summary.key())).ok()?;
        // Counts that are older than their summary are stale. They remain after a downgrade to version 0.3,
        // which writes summaries but no counts.
        if node.modified() < summary.modified() {
            return None;
        }
        Self::decode(view, &node)
    }

    /// If `node` holds counts whose summary is missing, returns the member and the counts.
    ///
    /// A member deletes its summary when all its mirrors have stopped reporting for a long time. It keeps the
    /// counts, so that the author of an edit can still be told that those mirrors did not respond.
    pub(super) fn without_summary(view: &View, node: &Node) -> Option<(MemberId, Self)> {
        let summary_key = node.key().strip_suffix(COUNTS_SUFFIX)?;
        if view.get(summary_key).is_ok() {
            return None;
        }
        Some((MirrorSummary::member_of(key::name(summary_key))?, Self::decode(view, node)?))
    }

    fn decode(view: &View, node: &Node) -> Option<Self> {
        let counts: Self = codec::decode(node.value().strip_prefix(&[COUNTS_FORMAT])?).ok()?;
        Some(Self { names: MirrorNames::read(view, node).unwrap_or_default(), ..counts })
    }

    /// Estimates the counts from `summary`, for a member that stores no counts, as in version 0.3.
    pub(super) fn estimate(summary: &MirrorSummary) -> Self {
        let has_guard = summary.has_guard;
        if summary.problems.is_empty() {
            let progress = SettingsProgress { active: summary.index, problem: None };
            return Self {
                groups: vec![ReplicaGroup { count: summary.mirrors, progress, has_guard }],
                others: 0,
                names: MirrorNames::default(),
            };
        }

        let mut groups = Vec::new();
        for MirrorProblem { active, problem, .. } in &summary.problems {
            let progress = SettingsProgress { active: *active, problem: Some(problem.clone()) };
            groups.push(ReplicaGroup { count: 1, progress, has_guard });
        }
        let others = summary.mirrors.saturating_sub(groups.len() as u64);
        Self { groups, others, names: MirrorNames::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable() {
        let problem =
            Problem { key: Key::parse("/a").unwrap(), index: Index::new(9), reason: "x".to_owned() };
        let problems = vec![MirrorProblem { mirror: "w".to_owned(), active: Index::new(8), problem }];
        let summary = MirrorSummary {
            mirrors: 2,
            index: Index::new(7),
            has_guard: true,
            problems,
            keys: vec![(2, vec![3])],
        };
        let bytes = b"\x02\x02\x07\x01\x01\x01w\x08\x02/a\x09\x01x\x01\x02\x01\x03";
        assert_eq!(summary.encode(), bytes);

        let node = |name, bytes: &[u8]| {
            Node::file(Key::parse(name).unwrap(), 1.into(), 1.into(), None, bytes.into())
        };
        assert_eq!(MirrorSummary::decode(&node("/mirrors-1f", bytes)), Some((MemberId::new(0x1f), summary)));
        assert_eq!(MirrorSummary::decode(&node("/1f", bytes)), None);
        assert_eq!(MirrorSummary::decode(&node("/mirrors-1f", &[&[3], &bytes[1..]].concat())), None);
        assert!(
            u64::from_str_radix(NAME_PREFIX.split('-').next().unwrap(), 16).is_err(),
            "0.2 would read it"
        );
    }
}
