//! [`Counts`]: how many of a member's mirrors run with which settings, and how many refuse an edit.
//!
//! A [`Summary`] contains only the oldest active index and a few problems. It cannot be extended, because
//! version 0.3 must still be able to read it. So the member writes the counts to a second key, in the same
//! transaction.

use serde::{Deserialize, Serialize};

use super::ReplicaGroup;
use crate::base::model::ids::MemberId;
use crate::base::model::settings_fallback::SettingsProgress;
use crate::base::model::{codec, key};
use crate::base::node::Node;
use crate::settings::reports::summary::{MirrorProblem, Summary};
use crate::store::View;

/// The first byte of encoded counts, which identifies their format. Other values in the same directory use
/// the numbers 1 to 5.
const FORMAT: u8 = 6;

/// The key of the counts is the key of the summary plus this suffix.
const KEY_SUFFIX: &str = "-counts";

/// Counts the mirrors of one member that use one settings directory, grouped by their status.
///
/// A [`Summary`] contains only the oldest active index and a few problems, and cannot be extended, because
/// version 0.3 must still be able to read it. So the member writes the counts to a second key, in the same
/// transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::settings) struct Counts {
    /// The groups, largest first. The smallest groups may be left out to save space.
    pub(in crate::settings) groups: Vec<ReplicaGroup>,
    /// The number of mirrors in the groups that were left out.
    pub(in crate::settings) others: u64,
}

impl Counts {
    /// Returns the key of the counts that belong to the summary at `summary_key`.
    pub(in crate::settings) fn key(summary_key: &str) -> String {
        format!("{summary_key}{KEY_SUFFIX}")
    }

    /// Encodes the counts for storage. While the result would exceed `bytes_max`, the smallest group is
    /// dropped, and its mirrors are only counted in `others`.
    #[cfg(feature = "http")]
    pub(in crate::settings) fn encode(mut self, bytes_max: usize) -> Vec<u8> {
        while codec::encoded_len(&(FORMAT, &self)) > bytes_max
            && let Some(smallest) = self.groups.pop()
        {
            self.others += smallest.count;
        }
        codec::encode(&(FORMAT, self))
    }

    /// Reads the counts that belong to `summary`. Returns `None` if they are missing or stale.
    pub(super) fn read(view: &View, summary: &Node) -> Option<Self> {
        let node = view.get(Self::key(summary.key())).ok()?;
        // Counts that are older than their summary are stale. They remain after a downgrade to version 0.3,
        // which writes summaries but no counts.
        if node.modified() < summary.modified() {
            return None;
        }
        Self::decode(&node)
    }

    /// If `node` holds counts whose summary is missing, returns the member and the counts.
    ///
    /// A member deletes its summary when all its mirrors have stopped reporting for a long time. It keeps the
    /// counts, so that the author of an edit can still be told that those mirrors did not respond.
    pub(super) fn without_summary(view: &View, node: &Node) -> Option<(MemberId, Self)> {
        let summary_key = node.key().strip_suffix(KEY_SUFFIX)?;
        if view.get(summary_key).is_ok() {
            return None;
        }
        Some((Summary::member_of(key::name(summary_key))?, Self::decode(node)?))
    }

    fn decode(node: &Node) -> Option<Self> {
        codec::decode(node.value().strip_prefix(&[FORMAT])?).ok()
    }

    /// Estimates the counts from `summary`, for a member that stores no counts, as in version 0.3.
    pub(super) fn estimate(summary: &Summary) -> Self {
        let has_guard = summary.has_guard;
        if summary.problems.is_empty() {
            let standing = SettingsProgress { active: summary.index, problem: None };
            return Self {
                groups: vec![ReplicaGroup { count: summary.mirrors, standing, has_guard }],
                others: 0,
            };
        }

        let mut groups = Vec::new();
        for MirrorProblem { active, problem, .. } in &summary.problems {
            let standing = SettingsProgress { active: *active, problem: Some(problem.clone()) };
            groups.push(ReplicaGroup { count: 1, standing, has_guard });
        }
        Self { others: summary.mirrors.saturating_sub(groups.len() as u64), groups }
    }
}
