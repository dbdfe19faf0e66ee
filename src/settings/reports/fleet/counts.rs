//! [`Counts`]: how many mirrors of one member are in which situation.
//!
//! A [`Summary`] tells only the oldest active value and a few problems, and its format must stay readable for 0.3. So the
//! member writes the counts to a second key, in the same transaction.

use serde::{Deserialize, Serialize};

use super::ReplicaGroup;
use crate::base::model::ids::MemberId;
use crate::base::model::settings_fallback::Standing;
use crate::base::model::{codec, key};
use crate::base::node::Node;
use crate::settings::reports::summary::{MirrorProblem, Summary};
use crate::store::View;

/// Version of the encoding, and its first byte. Smaller numbers belong to the other kinds of values in the same directory.
const FORMAT: u8 = 6;

/// End of the key, after the key of the summary.
const KEY_SUFFIX: &str = "-counts";

/// The mirrors of one member that follow one directory, grouped by active state, problem and guard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::settings) struct Counts {
    /// The largest groups, largest first.
    pub(in crate::settings) groups: Vec<ReplicaGroup>,
    /// Number of the mirrors that are in none of these groups.
    pub(in crate::settings) others: u64,
}

impl Counts {
    /// Returns the key of the counts that belong to the summary at `summary_key`.
    pub(in crate::settings) fn key(summary_key: &str) -> String {
        format!("{summary_key}{KEY_SUFFIX}")
    }

    /// Encodes the counts. The smallest groups become `others` until the result fits into `bytes_max`.
    #[cfg(feature = "http")]
    pub(in crate::settings) fn encode(mut self, bytes_max: usize) -> Vec<u8> {
        while codec::encoded_len(&(FORMAT, &self)) > bytes_max
            && let Some(smallest) = self.groups.pop()
        {
            self.others += smallest.count;
        }
        codec::encode(&(FORMAT, self))
    }

    /// Returns the counts that were written together with `summary`.
    pub(super) fn read(view: &View, summary: &Node) -> Option<Self> {
        let node = view.get(Self::key(summary.key())).ok()?;
        // After a rollback to 0.3, a member writes new summaries while its last counts have not expired yet.
        if node.modified() < summary.modified() {
            return None;
        }
        Self::decode(&node)
    }

    /// Returns the counts in `node` with their member, if they have no summary. A summary leaves out mirrors that have long
    /// been silent, and is deleted if all are. A verdict still has to name those mirrors.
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

    /// Returns as much as a summary tells, for a member that writes no counts.
    pub(super) fn estimate(summary: &Summary) -> Self {
        let has_guard = summary.has_guard;
        if summary.problems.is_empty() {
            let standing = Standing { active: summary.index, problem: None };
            return Self {
                groups: vec![ReplicaGroup { count: summary.mirrors, standing, has_guard }],
                others: 0,
            };
        }

        let mut groups = Vec::new();
        for MirrorProblem { active, problem, .. } in &summary.problems {
            let standing = Standing { active: *active, problem: Some(problem.clone()) };
            groups.push(ReplicaGroup { count: 1, standing, has_guard });
        }
        Self { others: summary.mirrors.saturating_sub(groups.len() as u64), groups }
    }
}
