//! Errors of requests to `/v2/keys`, with etcd's codes and messages.

use axum::http::StatusCode;

use crate::base::model::ids::Index;
use crate::compat::json_writer;
use crate::compat::key_encoding;
use crate::error::Error;
use crate::http::transport::memory::BuffersFull;
use crate::http::transport::own_thread::NoThread;
use crate::http::transport::request_body::BodyError;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_INDEX};
use crate::state::tree::{Condition, Mismatch, TreeError, Value};

/// Error in the JSON of `/v2/keys`, and its status.
#[derive(Debug)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) code: u16,
    /// Details, such as the key. Omitted when empty.
    pub(crate) cause: Vec<u8>,
    /// Index of the store; 0 if the request failed before it reached the store.
    pub(crate) index: Index,
}

impl ApiError {
    pub(crate) fn new(code: u16, cause: impl Into<Vec<u8>>, index: Index) -> Self {
        Self { status: status_of(code), code, cause: cause.into(), index }
    }

    /// Error of a request that never reached the store.
    pub(crate) fn bad_request(code: u16, cause: impl Into<Vec<u8>>) -> Self {
        Self::new(code, cause, Index::default())
    }

    pub(crate) fn unauthorized() -> Self {
        Self::bad_request(110, "Insufficient credentials")
    }

    /// Error of a watch from the index `requested`, when the history begins at `first`.
    pub(crate) fn history_cleared(first: Index, requested: Index, index: Index) -> Self {
        Self::new(401, format!("the requested history has been cleared [{first}/{requested}]"), index)
    }

    /// Replaces the status that belongs to the code.
    pub(crate) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    pub(crate) fn into_response(self) -> ApiResponse {
        let mut response = response::json(self.status, self.body());
        response::number(response.headers_mut(), X_ETCD_INDEX, self.index.get());
        response
    }

    pub(crate) fn body(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(96);
        out.extend_from_slice(b"{\"errorCode\":");
        json_writer::number(&mut out, self.code);
        out.extend_from_slice(b",\"message\":");
        json_writer::string(&mut out, message_of(self.code).as_bytes());
        if !self.cause.is_empty() {
            out.extend_from_slice(b",\"cause\":");
            json_writer::string(&mut out, &self.cause);
        }
        out.extend_from_slice(b",\"index\":");
        json_writer::number(&mut out, self.index.get());
        out.extend_from_slice(b"}\n");
        out
    }
}

impl From<BodyError> for ApiError {
    fn from(error: BodyError) -> Self {
        let code = if matches!(error, BodyError::BuffersFull) { 300 } else { 210 };
        Self::bad_request(code, error.to_string()).with_status(error.status())
    }
}

impl From<BuffersFull> for ApiError {
    fn from(error: BuffersFull) -> Self {
        Self::bad_request(300, error.to_string()).with_status(StatusCode::SERVICE_UNAVAILABLE)
    }
}

impl From<NoThread> for ApiError {
    fn from(error: NoThread) -> Self {
        Self::bad_request(300, error.to_string()).with_status(StatusCode::SERVICE_UNAVAILABLE)
    }
}

impl From<TreeError> for ApiError {
    fn from(error: TreeError) -> Self {
        Self::from(Error::from(error))
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        match &error {
            Error::KeyNotFound { key, index }
            | Error::NotAFile { key, index }
            | Error::NotADirectory { key, index }
            | Error::KeyExists { key, index }
            | Error::DirectoryNotEmpty { key, index } => {
                let code = error.code().expect("errors of the tree have a code");
                // etcd gives no cause here. Only a compare-and-delete of the root has this error.
                let has_no_cause = code == 102 && key.is_root();
                let cause = if has_no_cause { Vec::new() } else { key_encoding::to_wire(key).into_owned() };
                Self::new(code, cause, *index)
            }
            Error::CompareFailed { cause, index, .. } => Self::new(101, cause.as_bytes(), *index),
            Error::RootReadOnly { index } => Self::new(107, "/", *index),
            Error::TooLarge { .. } => {
                Self::bad_request(210, error.to_string()).with_status(StatusCode::PAYLOAD_TOO_LARGE)
            }
            Error::InvalidKey { reason, .. } => Self::bad_request(209, format!("the key {reason}")),
            Error::Unavailable { may_have_applied: true, .. } => Self::bad_request(300, error.to_string()),
            Error::Unavailable { cause, .. } => Self::bad_request(300, cause.to_string()),
            Error::HistoryGone { .. } => Self::bad_request(401, error.to_string()),
            Error::Refused { .. } => Self::bad_request(209, error.to_string()),
            Error::InvalidRequest { .. } => Self::bad_request(209, error.to_string()),
            Error::NotUpgraded { .. } => {
                Self::bad_request(300, error.to_string()).with_status(StatusCode::CONFLICT)
            }
            _ => Self::bad_request(300, error.to_string()),
        }
    }
}

/// Converts the error of a command with a condition. The cause shows the compared values byte for byte, even
/// if they are not UTF-8.
pub(crate) fn with_condition(error: Error, condition: &Condition) -> ApiError {
    let Error::CompareFailed { current: Some(current), index, .. } = &error else {
        return error.into();
    };
    let value = condition.value.as_ref().filter(|value| *value.0 != *current.value());
    let modified = condition.index.filter(|index| *index != current.modified());
    let mismatch = Mismatch {
        value: value.map(|value| (value.clone(), Value::new(current.value()))),
        index: modified.map(|index| (index, current.modified())),
    };
    ApiError::new(101, mismatch.cause(), *index)
}

fn status_of(code: u16) -> StatusCode {
    match code {
        100 => StatusCode::NOT_FOUND,
        101 | 105 => StatusCode::PRECONDITION_FAILED,
        102 | 108 => StatusCode::FORBIDDEN,
        110 => StatusCode::UNAUTHORIZED,
        300 => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::BAD_REQUEST,
    }
}

fn message_of(code: u16) -> &'static str {
    match code {
        100 => "Key not found",
        101 => "Compare failed",
        102 => "Not a file",
        104 => "Not a directory",
        105 => "Key already exists",
        107 => "Root is read only",
        108 => "Directory not empty",
        110 => "The request requires user authentication",
        201 => "PrevValue is Required in POST form",
        202 => "The given TTL in POST form is not a number",
        203 => "The given index in POST form is not a number",
        209 => "Invalid field",
        210 => "Invalid POST form",
        211 => "Value provided on refresh",
        212 => "A TTL must be provided on refresh",
        401 => "The event in requested index is outdated and cleared",
        _ => "Raft Internal Error",
    }
}
