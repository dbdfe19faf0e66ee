//! Errors. A program matches them, and creates them to test how it handles them.

use super::*;
use spinney::Denied::{
    Exists, NoLeader, NoSuchMember, NotCaughtUp, NotNow, Outdated, Pointless, Unanswered, WouldLoseQuorum,
};

#[test]
fn programs_create_and_match_errors() {
    let (index, text, word) = (Index::new(1), String::from("text"), "word");
    let source = || io::Error::other("a reason");
    for error in tree_errors(index) {
        let (code, message): (Option<u16>, Option<&'static str>) = (error.code(), error.message());
        let (cause, at): (&str, Option<Index>) = (error.cause(), error.index());
        let is_retryable: bool = error.is_retryable();
        assert!(code.is_some() && message.is_some() && !cause.is_empty(), "{error}");
        assert!(at == Some(index) && !is_retryable && is_known(&error), "{error}");
    }
    let other_errors = [
        Error::InvalidKey { text: text.clone(), reason: KeyError::Empty },
        Error::TooLarge { what: word, actual: 2_usize, limit: 1_usize, setting: word },
        Error::InvalidRequest { reason: word },
        Error::InvalidSetting { setting: word, reason: text.clone() },
        Error::Busy,
        Error::NoSpace { what: text.clone() },
        Error::Unavailable { may_have_applied: true, cause: Arc::new(Error::Closed) },
        Error::Closed,
        Error::NoLeader,
        Error::TimedOut,
        Error::Denied { reason: Denied::NotNow },
        Error::NotJoined { why: text.clone() },
        Error::Forgotten { member: text.clone(), known_at: text.clone() },
        Error::Alone,
        Error::NotSaved { why: text.clone() },
        Error::NoThread { source: source() },
        Error::NothingToRecover { path: PathBuf::from("data"), is_alone: true },
        Error::Backup { what: text, source: Some(source()) },
    ];
    assert!(other_errors.iter().all(is_known));
    for error in log_errors() {
        let is_damage: bool = error.is_damage();
        assert!(is_known_log_error(&error) && !(is_damage && matches!(error, WalError::Poisoned)));
        assert!(matches!(Error::from(error), Error::Log(_) | Error::NoSpace { .. }));
    }
}

#[test]
fn programs_match_every_reason_of_the_leader() {
    let reasons: [Denied; 9] = [
        Exists,
        NoLeader,
        NoSuchMember,
        NotCaughtUp,
        NotNow,
        Outdated,
        Pointless,
        Unanswered,
        WouldLoseQuorum,
    ];
    for reason in reasons {
        // The enum is exhaustive, so a new variant would break this `match`.
        let is_temporary = match reason {
            Denied::NoLeader | Denied::NotCaughtUp | Denied::NotNow | Denied::WouldLoseQuorum => true,
            Denied::Exists | Denied::NoSuchMember | Denied::Outdated => false,
            Denied::Pointless | Denied::Unanswered => false,
        };
        assert!(!reason.to_string().is_empty(), "{reason:?} {is_temporary}");
    }
}

fn tree_errors(index: Index) -> [Error; 7] {
    let key = Key::parse("/a").unwrap();
    [
        Error::KeyNotFound { key: key.clone(), index },
        Error::CompareFailed {
            key: key.clone(),
            cause: String::from("[1 != 2]"),
            current: None::<Node>,
            index,
        },
        Error::NotAFile { key: key.clone(), index },
        Error::NotADirectory { key: key.clone(), index },
        Error::KeyExists { key: key.clone(), index },
        Error::RootReadOnly { index },
        Error::DirectoryNotEmpty { key, index },
    ]
}

fn log_errors() -> [WalError; 14] {
    let (path, text, word) = (PathBuf::from("data"), String::from("text"), "word");
    let identity = Identity { cluster: ClusterId::new(1), member: MemberId::new(1) };
    [
        WalError::Io { action: word, path: path.clone(), source: io::Error::other("a reason") },
        WalError::InUse { path: path.clone() },
        WalError::LogExists { path: path.clone() },
        WalError::NoLog { path: path.clone() },
        WalError::NotOurs { path: path.clone(), found: text.clone() },
        WalError::NotAFileOfOurs { path: path.clone() },
        WalError::OtherLog { path: path.clone(), expected: identity, found: identity },
        WalError::UnknownVersion { path: path.clone(), found: 2_u32, known: 1_u32 },
        WalError::WrongLength { path: path.clone(), expected: 1_u64, found: 2_u64 },
        WalError::Damaged { path: path.clone(), offset: 1_u64, what: word },
        WalError::SegmentMissing { path: path.clone() },
        WalError::TooLarge { bytes: 2_usize, limit: 1_usize },
        WalError::NoSpace { path, why: text },
        WalError::Poisoned,
    ]
}

/// Whether the program has a pattern for the error. The patterns name all fields, so a new field would break them.
fn is_known(error: &Error) -> bool {
    matches!(
        error,
        Error::KeyNotFound { key: _, index: _ }
            | Error::CompareFailed { key: _, cause: _, current: _, index: _ }
            | Error::NotAFile { key: _, index: _ }
            | Error::NotADirectory { key: _, index: _ }
            | Error::KeyExists { key: _, index: _ }
            | Error::RootReadOnly { index: _ }
            | Error::DirectoryNotEmpty { key: _, index: _ }
            | Error::InvalidKey { text: _, reason: _ }
            | Error::TooLarge { what: _, actual: _, limit: _, setting: _ }
            | Error::InvalidRequest { reason: _ }
            | Error::InvalidSetting { setting: _, reason: _ }
            | Error::Busy
            | Error::NoSpace { what: _ }
            | Error::Unavailable { may_have_applied: _, cause: _ }
            | Error::Closed
            | Error::NoLeader
            | Error::TimedOut
            | Error::Denied { reason: _ }
            | Error::NotJoined { why: _ }
            | Error::Forgotten { member: _, known_at: _ }
            | Error::Alone
            | Error::NotSaved { why: _ }
            | Error::NoThread { source: _ }
            | Error::NothingToRecover { path: _, is_alone: _ }
            | Error::Backup { what: _, source: _ }
    )
}

fn is_known_log_error(error: &WalError) -> bool {
    matches!(
        error,
        WalError::Io { action: _, path: _, source: _ }
            | WalError::InUse { path: _ }
            | WalError::LogExists { path: _ }
            | WalError::NoLog { path: _ }
            | WalError::NotOurs { path: _, found: _ }
            | WalError::NotAFileOfOurs { path: _ }
            | WalError::OtherLog { path: _, expected: _, found: _ }
            | WalError::UnknownVersion { path: _, found: _, known: _ }
            | WalError::WrongLength { path: _, expected: _, found: _ }
            | WalError::Damaged { path: _, offset: _, what: _ }
            | WalError::SegmentMissing { path: _ }
            | WalError::TooLarge { bytes: _, limit: _ }
            | WalError::NoSpace { path: _, why: _ }
            | WalError::Poisoned
    )
}
