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

/// The first byte of the value in which a member stores how many of its mirrors have applied or refused the
/// settings. It identifies the format. Other values in the same directory use the numbers 1 to 5.
const FORMAT: u8 = 6;

/// A member describes its mirrors' settings in two keys: a summary, and the number of mirrors with each
/// status. The second key is the first plus this suffix.
const KEY_SUFFIX: &str = "-counts";

/// Counts the mirrors of one member that use one settings directory. They are grouped by the settings that
/// they run with, their reason for refusing newer ones, and whether they validate writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::settings) struct Counts {
    /// The groups of mirrors that report the same status of their settings, largest first. The smallest
    /// groups may be left out to save space.
    pub(in crate::settings) groups: Vec<ReplicaGroup>,
    /// `groups` counts mirrors by the status of their settings, but drops the rarest statuses to save space.
    /// This is the number of mirrors that were left out.
    pub(in crate::settings) others: u64,
}

impl Counts {
    /// Returns the key at which a member stores how many of its mirrors have each status. `summary_key` is
    /// the key of its summary of the same mirrors.
    pub(in crate::settings) fn key(summary_key: &str) -> String {
        format!("{summary_key}{KEY_SUFFIX}")
    }

    /// Encodes the numbers of mirrors with each status for storage. While the result would exceed
    /// `bytes_max`, the rarest status is dropped, and its mirrors are only counted in `others`.
    #[cfg(feature = "http")]
    pub(in crate::settings) fn encode(mut self, bytes_max: usize) -> Vec<u8> {
        while codec::encoded_len(&(FORMAT, &self)) > bytes_max
            && let Some(smallest) = self.groups.pop()
        {
            self.others += smallest.count;
        }
        codec::encode(&(FORMAT, self))
    }

    /// Reads how many of a member's mirrors have each status. The member writes these counts next to
    /// `summary`, its overall report on those mirrors. Returns `None` if they are missing or stale.
    pub(super) fn read(view: &View, summary: &Node) -> Option<Self> {
        let node = view.get(Self::key(summary.key())).ok()?;
        // A member writes the summary of its mirrors and their counts in one transaction. Counts that are
        // older than the summary are stale. This happens after a rollback to version 0.3, which writes
        // summaries but no counts.
        if node.modified() < summary.modified() {
            return None;
        }
        Self::decode(&node)
    }

    /// A member normally describes its mirrors in two keys: a summary, and counts of the mirrors by status.
    /// If `node` holds such counts and the summary is missing, returns the member and the counts.
    ///
    /// A member deletes its summary when all its mirrors have stopped reporting for a long time. It keeps the
    /// counts, so that the author of an edit can still be told that those mirrors did not answer.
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

    /// Estimates how many of a member's mirrors have each status from its `summary`, which contains only
    /// their total, their oldest index and a few errors. This is for members that store no exact counts, such
    /// as those of version 0.3.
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
