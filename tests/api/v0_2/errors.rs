//! Errors.

use std::error::Error as StdError;
use std::hash::Hash;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use spinney::{Denied, Error, Identity, Index, Key, KeyError, LeaderError, Loss, Node, RecvError, WalError};

use super::{Shared, SharedAndUnwindSafe};

#[rustfmt::skip]
mod error_items {
    use super::*;

    implements!(Error: Shared + From<KeyError> + From<WalError> + From<RecvError> + StdError);
    variants!(Error {
        KeyNotFound { key: Key, index: Index },
        CompareFailed { key: Key, cause: String, current: Option<Node>, index: Index },
        NotAFile { key: Key, index: Index },
        NotADirectory { key: Key, index: Index },
        KeyExists { key: Key, index: Index },
        RootReadOnly { index: Index },
        DirectoryNotEmpty { key: Key, index: Index },
        InvalidKey { text: String, reason: KeyError },
        TooLarge { what: &'static str, actual: usize, limit: usize, setting: &'static str },
        InvalidRequest { reason: &'static str },
        HistoryGone { oldest: Index },
        Refused { key: Key, reason: String },
        Unreadable { key: Key, reason: String },
        InvalidLock { key: Option<Key>, reason: String },
        InvalidSetting { setting: &'static str, reason: String },
        Busy,
        NoSpace { what: String },
        Unavailable { may_have_applied: bool, cause: Arc<Error> },
        Closed,
        ReadOnly { path: PathBuf },
        Forked,
        NoLeader,
        TimedOut,
        LeaseLost { key: Key, loss: Loss },
        NotUpgraded { member: String },
        Denied { reason: LeaderError },
        NotJoined { why: String },
        NoDataYet { peer_addresses: Vec<String> },
        Forgotten { member: String, known_at: String },
        Stopped { why: String },
        Alone,
        NotSaved { why: String },
        NoThread { source: io::Error },
        Log(WalError),
        NothingToRecover { path: PathBuf, is_alone: bool },
        Backup { what: String, source: Option<io::Error> },
    });
    fn code(this: &Error) -> Option<u16> { this.code() }
    fn message(this: &Error) -> Option<&'static str> { this.message() }
    fn cause(this: &Error) -> &str { this.cause() }
    fn index(this: &Error) -> Option<Index> { this.index() }
    fn is_retryable(this: &Error) -> bool { this.is_retryable() }
    fn root_cause(this: &Error) -> &Error { this.root_cause() }
}

implements!(KeyError: SharedAndUnwindSafe + Copy + Eq + StdError);
variants!(KeyError { Empty, EmptyPart, DotPart, Nul, TooDeep });

#[rustfmt::skip]
mod leader_error_items {
    use super::*;

    implements!(LeaderError: SharedAndUnwindSafe + Copy + Eq + Hash + Serialize + DeserializeOwned);
    implements!(LeaderError: StdError);
    variants!(LeaderError {
        NoLeader,
        NotNow,
        Outdated,
        NoSuchMember,
        Exists,
        NotCaughtUp,
        WouldLoseQuorum,
        Pointless,
        Unanswered,
    });
    fn is_exhaustive(this: Denied) {
        use spinney::Denied::*;
        let (NoLeader | NotNow | Outdated | NoSuchMember | Exists
        | NotCaughtUp | WouldLoseQuorum | Pointless | Unanswered): LeaderError = this;
    }
}

#[rustfmt::skip]
mod wal_error_items {
    use super::*;

    implements!(WalError: Shared + StdError);
    variants!(WalError {
        Io { action: &'static str, path: PathBuf, source: io::Error },
        InUse { path: PathBuf },
        NotOurs { path: PathBuf, found: String },
        NoLog { path: PathBuf },
        LogExists { path: PathBuf },
        SegmentMissing { path: PathBuf },
        NotAFileOfOurs { path: PathBuf },
        UnknownVersion { path: PathBuf, found: u32, known: u32 },
        OtherLog { path: PathBuf, found: Identity, expected: Identity },
        WrongLength { path: PathBuf, found: u64, expected: u64 },
        Damaged { path: PathBuf, offset: u64, what: &'static str },
        NoSpace { path: PathBuf, why: String },
        TooLarge { bytes: usize, limit: usize },
        Poisoned,
    });
    fn is_damage(this: &WalError) -> bool { this.is_damage() }
}

const _: fn(crossbeam_channel::RecvError) -> spinney::RecvError = |error| error;
const _: fn(crossbeam_channel::RecvTimeoutError) -> spinney::RecvTimeoutError = |error| error;
const _: fn(crossbeam_channel::TryRecvError) -> spinney::TryRecvError = |error| error;
