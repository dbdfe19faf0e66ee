//! Error responses in the format of etcd's `/v2/keys`, which most of Spinney's own routes use too.
//!
//! Each error carries one of etcd's numeric codes. [`message_of`] lists what the codes mean.

use axum::http::StatusCode;

use crate::base::model::ids::Index;
use crate::compat::json_writer;
use crate::compat::key_encoding;
use crate::error::Error;
use crate::http::transport::memory::BuffersFull;
use crate::http::transport::own_thread::SpawnError;
use crate::http::transport::request_body::BodyError;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_INDEX};
use crate::state::tree::{Condition, Mismatch, TreeError, Value};

/// An error response: the HTTP status, and the fields of etcd's v2 JSON error body.
#[derive(Debug)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    /// etcd's error code, such as 100 for "Key not found". It is unrelated to HTTP status codes.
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

    /// Creates an error with index 0, for a request that never reached the store. The HTTP status follows
    /// from `code`, and is not always 400.
    pub(crate) fn without_index(code: u16, cause: impl Into<Vec<u8>>) -> Self {
        Self::new(code, cause, Index::default())
    }

    pub(crate) fn unauthorized() -> Self {
        Self::without_index(110, "Insufficient credentials")
    }

    /// Like [`Self::unauthorized`], with `advice` after etcd's text. It is for requests that etcd would allow.
    pub(crate) fn lacks_permission(advice: &str) -> Self {
        Self::without_index(110, format!("Insufficient credentials: {advice}"))
    }

    /// Creates the error for a watch that wants to start at index `requested`, although the oldest change
    /// that is still in the history is `first`. `index` is the store's current index.
    pub(crate) fn history_cleared(first: Index, requested: Index, index: Index) -> Self {
        Self::new(401, format!("the requested history has been cleared [{first}/{requested}]"), index)
    }

    /// Overrides the HTTP status, which is otherwise derived from the error code.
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
        Self::without_index(code, error.to_string()).with_status(error.status())
    }
}

impl From<BuffersFull> for ApiError {
    fn from(error: BuffersFull) -> Self {
        Self::without_index(300, error.to_string()).with_status(StatusCode::SERVICE_UNAVAILABLE)
    }
}

impl From<SpawnError> for ApiError {
    fn from(error: SpawnError) -> Self {
        Self::without_index(300, error.to_string()).with_status(StatusCode::SERVICE_UNAVAILABLE)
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
                // For "Not a file" on the root, which only a compare-and-delete can cause, etcd omits the
                // cause.
                let has_no_cause = code == 102 && key.is_root();
                let cause = if has_no_cause { Vec::new() } else { key_encoding::to_wire(key).into_owned() };
                Self::new(code, cause, *index)
            }
            Error::CompareFailed { cause, index, .. } => Self::new(101, cause.as_bytes(), *index),
            Error::Unauthorized { reason } => Self::lacks_permission(reason),
            Error::RootReadOnly { index } => Self::new(107, "/", *index),
            Error::TooLarge { .. } => {
                Self::without_index(210, error.to_string()).with_status(StatusCode::PAYLOAD_TOO_LARGE)
            }
            Error::InvalidKey { reason, .. } => Self::without_index(209, format!("the key {reason}")),
            Error::Unavailable { may_have_applied: true, .. } => Self::without_index(300, error.to_string()),
            Error::Unavailable { cause, .. } => Self::without_index(300, cause.to_string()),
            Error::HistoryGone { .. } => Self::without_index(401, error.to_string()),
            Error::Refused { .. } => Self::without_index(209, error.to_string()),
            Error::InvalidRequest { .. } => Self::without_index(209, error.to_string()),
            Error::NotUpgraded { .. } => {
                Self::without_index(300, error.to_string()).with_status(StatusCode::CONFLICT)
            }
            _ => Self::without_index(300, error.to_string()),
        }
    }
}

/// Converts the error of a compare-and-swap or compare-and-delete. If the comparison failed, the cause is
/// rebuilt from `condition`, so that it shows the values byte for byte even if they are not UTF-8.
pub(crate) fn with_condition(error: Error, condition: &Condition) -> ApiError {
    let Error::CompareFailed { current: Some(current), index, .. } = &error else {
        return error.into();
    };

    // Report only the parts of the condition that did not match.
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
