//! The errors of the v3 API: gRPC status codes with etcd's messages. Clients recognize errors by their
//! messages, so the texts must not change.

use std::borrow::Cow;
use std::fmt;

use axum::http::StatusCode;

use super::schema::Malformed;

/// A gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    Unauthenticated = 16,
}

impl Code {
    /// Returns the HTTP status that etcd's JSON gateway uses for this gRPC code.
    pub(crate) fn http_status(self) -> StatusCode {
        match self {
            Self::Unknown | Self::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            Self::InvalidArgument | Self::OutOfRange => StatusCode::BAD_REQUEST,
            Self::FailedPrecondition => StatusCode::PRECONDITION_FAILED,
            Self::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::PermissionDenied => StatusCode::FORBIDDEN,
            Self::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Self::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::Unauthenticated => StatusCode::UNAUTHORIZED,
        }
    }
}

/// The error with which a v3 call fails: a gRPC status code and a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) code: Code,
    pub(crate) message: Cow<'static, str>,
}

/// Declares the errors of etcd's package `rpctypes`.
macro_rules! etcd_errors {
    ($($name:ident: $code:ident $text:literal,)*) => {$(
        pub(crate) const $name: Self =
            Self { code: Code::$code, message: Cow::Borrowed(concat!("etcdserver: ", $text)) };
    )*};
}

impl Status {
    etcd_errors! {
        EMPTY_KEY: InvalidArgument "key is not provided",
        KEY_NOT_FOUND: InvalidArgument "key not found",
        VALUE_PROVIDED: InvalidArgument "value is provided",
        LEASE_PROVIDED: InvalidArgument "lease is provided",
        INVALID_SORT_OPTION: InvalidArgument "invalid sort option",
        TOO_MANY_OPS: InvalidArgument "too many operations in txn request",
        DUPLICATE_KEY: InvalidArgument "duplicate key given in txn request",
        REQUEST_TOO_LARGE: InvalidArgument "request is too large",
        TOO_MANY_REQUESTS: ResourceExhausted "too many requests",
        COMPACTED: OutOfRange "mvcc: required revision has been compacted",
        FUTURE_REV: OutOfRange "mvcc: required revision is a future revision",
        NO_SPACE: ResourceExhausted "mvcc: database space exceeded",
        MEMBER_NOT_FOUND: NotFound "member not found",
        MEMBER_BAD_URLS: InvalidArgument "given member URLs are invalid",
        MEMBER_NOT_ENOUGH_STARTED: FailedPrecondition "re-configuration failed due to not enough started members",
        PEER_URL_EXIST: FailedPrecondition "Peer URLs already exists",
        LEARNER_NOT_READY: FailedPrecondition "can only promote a learner member which is in sync with leader",
        BAD_LEADER_TRANSFEREE: FailedPrecondition "bad leader transferee",
        LEASE_NOT_FOUND: NotFound "requested lease not found",
        LEASE_EXIST: FailedPrecondition "lease already exists",
        LEASE_TTL_TOO_LARGE: OutOfRange "too large lease TTL",
        USER_EMPTY: InvalidArgument "user name is empty",
        USER_EXISTS: FailedPrecondition "user name already exists",
        USER_NOT_FOUND: FailedPrecondition "user name not found",
        ROLE_EMPTY: InvalidArgument "role name is empty",
        ROLE_EXISTS: FailedPrecondition "role name already exists",
        ROLE_NOT_FOUND: FailedPrecondition "role name not found",
        ROLE_NOT_GRANTED: FailedPrecondition "role is not granted to the user",
        ROOT_USER_MISSING: FailedPrecondition "root user does not exist",
        ROOT_ROLE_MISSING: FailedPrecondition "root user does not have root role",
        PERMISSION_NOT_GIVEN: InvalidArgument "permission not given",
        PERMISSION_NOT_GRANTED: FailedPrecondition "permission is not granted to the role",
        INVALID_AUTH_MANAGEMENT: InvalidArgument "invalid auth management",
        AUTH_FAILED: InvalidArgument "authentication failed, invalid user ID or password",
        AUTH_NOT_ENABLED: FailedPrecondition "authentication is not enabled",
        INVALID_AUTH_TOKEN: Unauthenticated "invalid auth token",
        PERMISSION_DENIED: PermissionDenied "permission denied",
        NO_LEADER: Unavailable "no leader",
        STOPPED: Unavailable "server stopped",
        TIMEOUT: Unavailable "request timed out",
    }

    pub(crate) const NOT_ENABLED: Self = Self {
        code: Code::FailedPrecondition,
        message: Cow::Borrowed(
            "the v3 API is not enabled: start a member with `spinney serve --enable-v3`, or call `Store::enable_v3`; \
             a new cluster enables it by itself, once all its initial members have started",
        ),
    };

    pub(crate) fn new(code: Code, message: impl fmt::Display) -> Self {
        Self { code, message: message.to_string().into() }
    }
}

impl From<Malformed> for Status {
    fn from(malformed: Malformed) -> Self {
        match malformed {
            Malformed::TooManyItems => Self::TOO_MANY_OPS,
            _ => Self::new(Code::InvalidArgument, malformed),
        }
    }
}
