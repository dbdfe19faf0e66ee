//! Errors of `/v2/auth`.

use axum::http::StatusCode;

use super::administration::RecordContended;
use super::permissions::Denial;
use crate::error::Error;
use crate::http::transport::response::{self, ApiResponse};
use crate::http::v2::error::ApiError;

/// Error of a request about users or roles.
pub(super) enum AuthError {
    /// The request was refused.
    Refused { status: StatusCode, message: Vec<u8> },
    /// The sender does not hold the role `root`.
    Unauthorized,
    /// The store returned an error.
    Store(ApiError),
}

impl AuthError {
    pub(super) fn new(status: StatusCode, message: impl Into<Vec<u8>>) -> Self {
        Self::Refused { status, message: message.into() }
    }

    /// Creates an error with etcd's prefix `auth: `.
    pub(super) fn auth(status: StatusCode, message: impl AsRef<[u8]>) -> Self {
        Self::new(status, [b"auth: ", message.as_ref()].concat())
    }

    pub(super) fn into_response(self) -> ApiResponse {
        match self {
            Self::Refused { status, message } => response::message(status, message),
            Self::Unauthorized => response::message(StatusCode::UNAUTHORIZED, "Insufficient credentials"),
            Self::Store(error) => response::json(error.status, error.body()),
        }
    }
}

impl From<Error> for AuthError {
    fn from(error: Error) -> Self {
        Self::Store(error.into())
    }
}

impl From<Denial> for AuthError {
    fn from(_: Denial) -> Self {
        Self::Unauthorized
    }
}

impl From<RecordContended> for AuthError {
    fn from(_: RecordContended) -> Self {
        Self::auth(StatusCode::CONFLICT, "Changed by another request at the same time; try again.")
    }
}

/// The v2 API does not tell a client why it was refused.
impl From<Denial> for ApiError {
    fn from(_: Denial) -> Self {
        Self::unauthorized()
    }
}
