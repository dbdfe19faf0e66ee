//! Client of `/spinney/v1/history`, `/spinney/v1/revert` and `/spinney/v1/undo`, which etcd does not have.

use serde::{Deserialize, Serialize};

use super::cluster::{self, ClusterClient};
use super::error::ClientError;
use super::keys::{KeysResponse, ResponseNode, parse_keys_response, path_in};
use super::request::{Deadline, Request, Response};
use crate::compat::url::escape_query;
use crate::settings::Verdict;

const UNDO_PATH: &str = "/spinney/v1/undo";

/// The past changes of a key, as far back as the server has kept them.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct HistoryResponse {
    /// The store's index just before the oldest change that the server has kept.
    pub(crate) oldest: u64,
    #[serde(default)]
    pub(crate) changes: Vec<RecordedChange>,
    /// The edits, newest first.
    #[serde(default)]
    pub(crate) edits: Vec<RecordedEdit>,
}

/// One edit in the server's history: changes that were made together, with their time, author and note.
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

/// A change of a single key, as recorded in the server's history.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct RecordedChange {
    pub(crate) action: String,
    pub(crate) node: ResponseNode,
    #[serde(default, rename = "prevNode", skip_serializing_if = "Option::is_none")]
    pub(crate) prev_node: Option<ResponseNode>,
    /// When the change was made, in RFC 3339 format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) time: Option<String>,
}

/// Result of a revert or an undo.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct RevertResponse {
    /// The index of the last change that the revert made, or the store's current index if it changed nothing.
    pub(crate) index: u64,
    /// The queues below the reverted directory. A revert changes only a queue that it names.
    #[serde(default, rename = "queuesLeftAlone", skip_serializing_if = "Vec::is_empty")]
    pub(crate) queues_left_alone: Vec<String>,
    pub(crate) changes: Vec<RecordedChange>,
}

impl ClusterClient {
    /// Fetches the history of `key`, and of the keys below it if `recursive` is true.
    ///
    /// If `edits` is true, the changes are grouped into edits, and include hidden keys, because a revert
    /// affects those too. Otherwise, the result lists individual changes.
    pub(crate) fn history(
        &self,
        key: &[u8],
        recursive: bool,
        edits: bool,
        deadline: Deadline,
    ) -> Result<HistoryResponse, ClientError> {
        let request = Request::new("GET", path_in("/spinney/v1/history", key));
        let query = format!("recursive={recursive}&edits={edits}&hidden={edits}&limit={}", u32::MAX);
        let response = self.send(&request.query(query), deadline)?;
        parse(&response)
    }

    /// Returns the node that was at `key` after the change `index`.
    pub(super) fn get_at(
        &self,
        key: &[u8],
        recursive: bool,
        hidden: bool,
        index: u64,
        deadline: Deadline,
    ) -> Result<KeysResponse, ClientError> {
        let request = Request::new("GET", path_in("/spinney/v1/history", key));
        let query = format!("index={index}&recursive={recursive}&hidden={hidden}");
        let response = self.send(&request.query(query), deadline)?;
        if response.status == 200 { parse_keys_response(response) } else { Err(refusal(&response)) }
    }

    /// Restores the node at `key` as it was after the change `index`. A dry run only returns the changes.
    pub(crate) fn revert(
        &self,
        key: &[u8],
        index: u64,
        is_dry_run: bool,
        deadline: Deadline,
    ) -> Result<RevertResponse, ClientError> {
        let mut query = vec![format!("index={index}")];
        query.extend(self.note_parameter());
        if is_dry_run {
            query.push("dry_run=true".to_owned());
        }
        parse(&self.send(&restoring(path_in("/spinney/v1/revert", key), query.join("&")), deadline)?)
    }

    /// Undoes the edit with the change `index`. Fails with code 101 if one of its keys was edited since.
    pub(crate) fn undo(&self, index: u64, deadline: Deadline) -> Result<RevertResponse, ClientError> {
        let mut query = vec![format!("index={index}")];
        query.extend(self.note_parameter());
        parse(&self.send(&restoring(UNDO_PATH, query.join("&")), deadline)?)
    }

    /// Undoes the refused edit that `verdict` is about, as [`ClusterClient::undo`] does.
    pub(crate) fn take_back(
        &self,
        verdict: &Verdict,
        deadline: Deadline,
    ) -> Result<RevertResponse, ClientError> {
        let index = verdict.index;
        // The note omits why the replicas refused the edit, because that reason can quote a value.
        let note = escape_query(format!("Take back edit {index}, which replicas refuse").as_bytes());
        parse(&self.send(&restoring(UNDO_PATH, format!("index={index}&note={note}")), deadline)?)
    }
}

/// Returns the request for a revert or an undo. It is never retried, because the retry could undo a change that was
/// made after the first attempt. A large directory can take longer than `--timeout`, so only the deadline applies.
fn restoring(path: impl Into<Vec<u8>>, query: String) -> Request {
    Request::new("POST", path).query(query).at_most_once(true).without_header_timeout().edit()
}

/// Parses a JSON response from one of Spinney's own routes (`/spinney/v1/…`). Any status other than 200
/// becomes an error.
pub(super) fn parse<T: for<'a> Deserialize<'a>>(response: &Response) -> Result<T, ClientError> {
    if response.status != 200 {
        return Err(refusal(response));
    }
    serde_json::from_slice(&response.body).map_err(|_| ClientError::InvalidJson)
}

/// Converts an error response like [`cluster::refusal`]. In addition, a plain-text 404 or 405 is reported as
/// an unsupported command, because it means that the server does not know the route.
fn refusal(response: &Response) -> ClientError {
    match cluster::refusal(response) {
        ClientError::UnexpectedStatus(404 | 405) => {
            let text =
                "this server does not support the command: it is etcd or an earlier version of Spinney";
            ClientError::Message(text.to_owned())
        }
        error => error,
    }
}
