//! Errors of `/v2/auth`.

use axum::http::StatusCode;

use crate::error::Error;
use crate::http::transport::response::{self, ApiResponse};
use crate::http::v2::error::ApiError;

/// Error of a request about users or roles.
pub(super) enum AuthError {
    /// The request was refused.
    Refused { status: StatusCode, message: Vec<u8> },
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
            Self::Store(error) => response::json(error.status, error.body()),
        }
    }
}

impl From<Error> for AuthError {
    fn from(error: Error) -> Self {
        Self::Store(error.into())
    }
}
