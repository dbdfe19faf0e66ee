//! Client of `/spinney/v1/settings`, which etcd does not have.

use serde::{Deserialize, Serialize};

use super::cluster::Cluster;
use super::deadline::Deadline;
use super::error::ClientError;
use super::history::parse;
use super::keys::path_in;
use super::request::Request;

/// Members that follow the settings in a directory.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct SettingsMembers {
    pub(crate) members: Vec<SettingsMember>,
}

/// State of the settings on one member.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct SettingsMember {
    pub(crate) member: String,
    /// Number of the member's mirrors, in the row that sums them up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mirrors: Option<u64>,
    /// Index up to which all edits are active.
    pub(crate) index: u64,
    pub(crate) problem: Option<Problem>,
    pub(crate) has_guard: bool,
    pub(crate) is_reachable: bool,
}

/// Reason why a member does not apply the newest edit.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Problem {
    pub(crate) key: String,
    pub(crate) index: u64,
    pub(crate) reason: String,
}

impl Cluster {
    /// Returns the state of the settings in the directory `dir` on all members.
    pub(crate) fn settings(&self, dir: &[u8], deadline: Deadline) -> Result<SettingsMembers, ClientError> {
        parse(&self.send(&Request::new("GET", path_in("/spinney/v1/settings", dir)), deadline)?)
    }
}
