//! Converts the store's errors into the gRPC statuses that etcd's clients expect.

use super::wire::{Code, Status};
use crate::error::{Error, ErrorKind};
use crate::http::auth::Denial;
use crate::http::transport::memory::BuffersFull;
use crate::state::replica::HistoryError;
use crate::state::tree::v3;

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let cause = error.root_cause();
        match (cause, cause.kind()) {
            _ if error.may_have_applied() => Self::TIMEOUT,
            // etcd has no key size limit, and its message would point to the request size limit.
            (Error::TooLarge { setting: "key_bytes", .. }, _) => Self::new(Code::InvalidArgument, cause),
            (Error::TooLarge { .. }, _) => Self::REQUEST_TOO_LARGE,
            (Error::Busy | Error::Contended, _) => Self::TOO_MANY_REQUESTS,
            (Error::NoLeader, _) => Self::NO_LEADER,
            (Error::TimedOut, _) => Self::TIMEOUT,
            (_, ErrorKind::NoSpace) => Self::NO_SPACE,
            (Error::ReadOnly { .. }, _) | (_, ErrorKind::Invalid | ErrorKind::Conflict) => {
                Self::new(Code::FailedPrecondition, cause)
            }
            (_, ErrorKind::Stopped) => Self::STOPPED,
            (_, ErrorKind::Unavailable) => Self::new(Code::Unavailable, cause),
            _ => Self::new(Code::Internal, cause),
        }
    }
}

impl From<v3::Error> for Status {
    fn from(error: v3::Error) -> Self {
        match error {
            v3::Error::NotEnabled => Self::NOT_ENABLED,
            v3::Error::EmptyKey => Self::EMPTY_KEY,
            v3::Error::TooManyOps => Self::TOO_MANY_OPS,
            v3::Error::DuplicateKey => Self::DUPLICATE_KEY,
            v3::Error::TooDeep => Self::REQUEST_TOO_LARGE,
            v3::Error::KeyNotFound => Self::KEY_NOT_FOUND,
            v3::Error::LeaseNotFound => Self::LEASE_NOT_FOUND,
            v3::Error::LeaseExists => Self::LEASE_EXIST,
            v3::Error::Compacted => Self::COMPACTED,
            v3::Error::FutureRevision => Self::FUTURE_REV,
            v3::Error::NotWritable => Self::PERMISSION_DENIED,
            v3::Error::PastRead => Self::new(Code::Unimplemented, error),
            v3::Error::Obstructed { .. } | v3::Error::Stale => Self::new(Code::FailedPrecondition, error),
        }
    }
}

impl From<HistoryError> for Status {
    fn from(error: HistoryError) -> Self {
        match error {
            HistoryError::Compacted { .. } => Self::COMPACTED,
            HistoryError::Future => Self::FUTURE_REV,
            HistoryError::Closed => Self::STOPPED,
        }
    }
}

impl From<Denial> for Status {
    fn from(denial: Denial) -> Self {
        match denial {
            Denial::WrongPassword => Self::AUTH_FAILED,
            Denial::InvalidLogin => Self::INVALID_AUTH_TOKEN,
            // This particular error tells etcd's clients that authentication has been enabled, so that they
            // log in.
            Denial::GuestLacksPermission => Self::USER_EMPTY,
            Denial::UserLacksPermission => Self::PERMISSION_DENIED,
        }
    }
}

impl From<BuffersFull> for Status {
    fn from(error: BuffersFull) -> Self {
        Self::new(Code::ResourceExhausted, error)
    }
}
