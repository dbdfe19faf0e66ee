//! Client of `/spinney/v1/queues` and `/spinney/v1/tasks`, which etcd does not have.

use serde::{Deserialize, Serialize};

use super::cluster::ClusterClient;
use super::error::ClientError;
use super::history::parse;
use super::keys::path_in;
use super::request::{Deadline, Request};
use crate::base::model::key::Key;
use crate::compat::key_encoding;
use crate::compat::url::escape_query;

const TASKS_PATH: &str = "/spinney/v1/tasks";

/// The largest page that a server sends.
const PAGE_SIZE: usize = 1_000;

/// One page of the `total` queues at and below a key.
#[derive(Deserialize)]
pub(crate) struct QueuesPage {
    pub(crate) total: usize,
    pub(crate) queues: Vec<QueueCounts>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct QueueCounts {
    pub(crate) key: Key,
    pub(crate) ready: u64,
    pub(crate) delayed: u64,
    pub(crate) running: u64,
    pub(crate) failed: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) oldest_ready_age_ms: Option<u64>,
}

/// One page of the tasks of a queue. Its times are milliseconds on the store's clock.
#[derive(Deserialize)]
pub(crate) struct TasksPage {
    pub(crate) now: u64,
    pub(crate) tasks: Vec<ListedTask>,
    /// The position at which the next page begins.
    pub(crate) next: Option<u64>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct ListedTask {
    pub(crate) id: String,
    pub(crate) state: String,
    pub(crate) attempts: u32,
    pub(crate) pushed: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) due: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) worker: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    /// The key of the content, or `None` if another writer has removed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<Key>,
    #[serde(default)]
    pub(crate) fields: Vec<TaskField>,
    /// Whether the task has further fields.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) cut: bool,
}

/// One value of a task. A masked secret has neither `value` nor `base64`.
#[derive(Deserialize, Serialize)]
pub(crate) struct TaskField {
    pub(crate) name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) base64: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    secret: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) cut: bool,
}

#[derive(Clone, Copy)]
pub(crate) enum TaskChange<'a> {
    Cancel(&'a str),
    Retry(&'a str),
    RetryFailed,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct ChangedTasks {
    pub(crate) changed: usize,
}

impl ClusterClient {
    /// Fetches the queues at and below `dir`, from the position `offset` on.
    pub(crate) fn queues(
        &self,
        dir: &Key,
        offset: usize,
        deadline: Deadline,
    ) -> Result<QueuesPage, ClientError> {
        let request = Request::new("GET", path_in("/spinney/v1/queues", &key_encoding::to_wire(dir)));
        parse(&self.send(&request.query(format!("offset={offset}&limit={PAGE_SIZE}")), deadline)?)
    }

    /// Fetches the tasks of the queue `dir` from the position `from` on, or only those in one `state`.
    pub(crate) fn tasks(
        &self,
        dir: &Key,
        state: Option<&str>,
        from: u64,
        reveal: bool,
        deadline: Deadline,
    ) -> Result<TasksPage, ClientError> {
        let mut query = vec![format!("from={from}&limit={PAGE_SIZE}&reveal={reveal}")];
        query.extend(state.map(|state| format!("state={state}")));
        let request = Request::new("GET", path_in(TASKS_PATH, &key_encoding::to_wire(dir)));
        parse(&self.send(&request.query(query.join("&")), deadline)?)
    }

    /// Changes tasks of the queue `dir`. Fails with code 100 if the id is not in the queue, and with code 101 if its task
    /// needs no retry.
    pub(crate) fn change_tasks(
        &self,
        dir: &Key,
        change: TaskChange<'_>,
        deadline: Deadline,
    ) -> Result<ChangedTasks, ClientError> {
        let mut query = vec![match change {
            TaskChange::Cancel(id) => format!("cancel={}", escape_query(id.as_bytes())),
            TaskChange::Retry(id) => format!("retry={}", escape_query(id.as_bytes())),
            TaskChange::RetryFailed => "retry_failed=true".to_owned(),
        }];
        query.extend(self.note_parameter());

        // A second attempt could hit a new task with the same id, or one that has failed again.
        let request = Request::new("POST", path_in(TASKS_PATH, &key_encoding::to_wire(dir)));
        let request = request.query(query.join("&")).at_most_once(true).without_header_timeout();
        parse(&self.send(&request, deadline)?)
    }
}
