//! Client of `/spinney/v1/history` and `/spinney/v1/revert`, which etcd does not have.

use serde::{Deserialize, Serialize};

use super::cluster::{self, Cluster};
use super::deadline::Deadline;
use super::error::ClientError;
use super::keys::{Answer, Node, answer, path_in};
use super::request::{Reply, Request};

/// Changes of a key that the server still has.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct History {
    /// Index before the first change in the server's history.
    pub(crate) oldest: u64,
    #[serde(default)]
    pub(crate) changes: Vec<RecordedChange>,
    /// Newest first. A server of version 0.2 sends changes in their place.
    #[serde(default)]
    pub(crate) edits: Vec<RecordedEdit>,
}

/// Edit in a history.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RecordedEdit {
    index: u64,
    previous: u64,
    pub(crate) time: String,
    pub(crate) author: Option<String>,
    pub(crate) author_kind: Option<String>,
    pub(crate) note: Option<String>,
    pub(crate) changes: Vec<RecordedChange>,
}

/// Change in a history.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct RecordedChange {
    pub(crate) action: String,
    pub(crate) node: Node,
    #[serde(default, rename = "prevNode", skip_serializing_if = "Option::is_none")]
    pub(crate) prev_node: Option<Node>,
    /// Time in RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) time: Option<String>,
}

/// Result of a revert.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Reverted {
    /// Index of the last change, or of the store if there are none.
    pub(crate) index: u64,
    pub(crate) changes: Vec<RecordedChange>,
}

impl Cluster {
    /// Returns the `edits`, or else the changes, at `key`, and below it if `recursive`. Edits include hidden keys, as a
    /// revert does.
    pub(crate) fn history(
        &self,
        key: &[u8],
        recursive: bool,
        edits: bool,
        deadline: Deadline,
    ) -> Result<History, ClientError> {
        let request = Request::new("GET", path_in("/spinney/v1/history", key));
        parse(&self.send(
            &request.query(format!("recursive={recursive}&edits={edits}&hidden={edits}&limit={}", u32::MAX)),
            deadline,
        )?)
    }

    /// Returns the node that was at `key` after the change `index`.
    pub(super) fn get_at(
        &self,
        key: &[u8],
        recursive: bool,
        index: u64,
        deadline: Deadline,
    ) -> Result<Answer, ClientError> {
        let request = Request::new("GET", path_in("/spinney/v1/history", key));
        let reply = self.send(&request.query(format!("index={index}&recursive={recursive}")), deadline)?;
        if reply.status == 200 { answer(reply) } else { Err(refusal(&reply)) }
    }

    /// Restores the node at `key` as it was after the change `index`.
    pub(crate) fn revert(&self, key: &[u8], index: u64, deadline: Deadline) -> Result<Reverted, ClientError> {
        let query: Vec<_> = std::iter::once(format!("index={index}")).chain(self.note_parameter()).collect();
        let request = Request::new("POST", path_in("/spinney/v1/revert", key)).query(query.join("&"));
        // A retry could undo a change that was made after the first request.
        parse(&self.send(&request.once(true).edit(), deadline)?)
    }
}

/// Parses the response of an API that etcd does not have.
pub(super) fn parse<T: for<'a> Deserialize<'a>>(reply: &Reply) -> Result<T, ClientError> {
    if reply.status != 200 {
        return Err(refusal(reply));
    }
    serde_json::from_slice(&reply.body).map_err(|_| ClientError::InvalidJson)
}

/// As [`cluster::refusal`]. Servers without the path respond with plain text.
fn refusal(reply: &Reply) -> ClientError {
    match cluster::refusal(reply) {
        ClientError::UnexpectedStatus(404 | 405) => {
            let text =
                "this server does not support the command: it is etcd or an earlier version of Spinney";
            ClientError::Message(text.to_owned())
        }
        error => error,
    }
}
