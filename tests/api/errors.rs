//! Errors: how an application tells their kinds apart, and messages that need no list of causes.

use std::error::Error as _;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use spinney::error::{ErrorKind, LeaderError, WalError};
use spinney::locks::Loss;
use spinney::{Error, Key, Store};

use crate::support::wait_until;

#[test]
fn an_unavailable_store_gives_the_reason() {
    let directory = tempfile::tempdir().unwrap();
    drop(Store::open(directory.path()).unwrap());
    let store = Store::open_read_only(directory.path()).unwrap();
    let error = store.set("/a", 1).unwrap_err();
    assert!(matches!(error.root_cause(), Error::ReadOnly { path } if path == directory.path()));
    let message = format!("the store is unavailable: {} was opened read-only", directory.path().display());
    assert_eq!(error.to_string(), message);
    assert!(error.source().is_none(), "programs that print all causes would repeat the reason");
}

#[test]
fn the_root_cause_of_other_errors_is_the_error_itself() {
    let nested = |cause| Error::Unavailable { may_have_applied: true, cause: Arc::new(cause) };
    assert!(matches!(nested(nested(Error::NoLeader)).root_cause(), Error::NoLeader));
    assert!(matches!(Error::Busy.root_cause(), Error::Busy));
}

/// An application may replace a corrupt directory by a backup. Doing so after a downgrade would lose data.
#[test]
fn only_changed_or_missing_data_counts_as_corruption() {
    let path = PathBuf::from("data");
    let io = |action| WalError::Io {
        action,
        path: path.clone(),
        source: io::Error::from(io::ErrorKind::NotFound),
    };
    assert!(!WalError::UnknownVersion { path: path.clone(), found: 9, known: 4 }.is_damage());
    assert!(WalError::Damaged { path: path.clone(), offset: 0, what: "test" }.is_damage());
    assert!(io("open").is_damage(), "a file of the log is missing");
    let missing = tempfile::tempdir().unwrap().path().join("missing");
    let Err(Error::Log(error)) = Store::verify(&missing) else { panic!("{} exists", missing.display()) };
    assert!(!error.is_damage(), "{error:?}");
}

/// Applications write messages to logs, and settings record their messages in the store.
#[test]
fn messages_have_only_the_beginning_of_a_long_value() {
    let store = Store::in_memory();
    let long = "ä".repeat(100_000);
    store.set("/a", &long).unwrap();
    let compared = store.put("/a").if_value("x").value("y").send().unwrap_err();
    let read = store.get("/a").unwrap().deserialize::<u8>().unwrap_err();
    let key = store.get(format!("//{long}")).unwrap_err();
    for error in [&compared, &read, &key] {
        let message = error.to_string();
        assert!(message.contains("ää") && message.contains('…') && message.len() < 1_000, "{message}");
    }
    assert!(compared.cause().contains(&long), "HTTP clients get all of it, as from etcd");
}

#[test]
fn errors_of_keys_become_errors_of_the_store() {
    fn port(store: &Store, service: &str) -> Result<Option<u16>, Error> {
        let key = Key::root().join("services")?.join(service)?;
        Ok(store.get(key)?.parse())
    }
    let store = Store::in_memory();
    store.set("/services/web", 80).unwrap();
    assert_eq!(port(&store, "web").unwrap(), Some(80));
    assert_eq!(port(&store, "a//b").unwrap_err().to_string(), "the key has an empty part");
}

#[test]
fn an_application_can_return_the_problem_of_settings_and_the_loss_of_a_lock() {
    let store = Store::in_memory();
    store.set("/workers", 4).unwrap();
    let workers = store.settings::<u32>("/workers").start().wait().unwrap();
    store.set("/workers", "many").unwrap();
    wait_until("the problem is found", || workers.problem().is_some());
    let lock = store.lock("/lock").acquire().wait().unwrap();
    store.delete(lock.key()).unwrap();
    let check = || -> Result<(), Box<dyn std::error::Error>> { Err(workers.problem().unwrap())? };
    assert!(check().unwrap_err().to_string().starts_with("/workers: \"many\" is not"));
    let work = || -> Result<(), Box<dyn std::error::Error>> { Err(lock.lost().wait()?)? };
    assert!(work().unwrap_err().to_string().starts_with("/lock/"));
}

/// A variable that is not set can leave the path empty. Tests run in the directory of the sources.
#[test]
fn an_empty_path_is_named_in_the_message() {
    let message = Store::open("").unwrap_err().to_string();
    assert!(message.starts_with(". contains other files"), "{message}");
}

#[test]
fn the_alternate_format_adds_the_causes() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let error = Store::open(file.path().join("data")).unwrap_err();
    let message = format!("cannot open {}", file.path().display());
    assert_eq!(format!("{error}"), message);
    assert_eq!(format!("{error:#}"), format!("{message}: not a directory"));
    assert_eq!(format!("{:#}", Error::Busy), Error::Busy.to_string());
}

#[test]
fn errors_are_grouped_by_their_remedy() {
    let store = Store::builder().tree_bytes(1).value_bytes(100).open().unwrap();
    store.set("/dir/a", 1).unwrap();
    let other = Store::in_memory();
    other.set("/dir/a", 1).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let lost = |loss| Error::LeaseLost { key: Key::root(), loss };
    for (error, kind) in [
        (other.get("/b").unwrap_err(), ErrorKind::NotFound),
        (other.mkdir("/dir").unwrap_err(), ErrorKind::Conflict),
        (other.get("/dir/a/b").unwrap_err(), ErrorKind::Conflict),
        (other.remove("/dir/a").if_value(2).send().unwrap_err(), ErrorKind::Conflict),
        (other.set("/", 1).unwrap_err(), ErrorKind::Invalid),
        (store.set("/b", [0; 101]).unwrap_err(), ErrorKind::Invalid),
        (store.set("/b", 1).unwrap_err(), ErrorKind::NoSpace),
        (Store::open(file.path().join("data")).unwrap_err(), ErrorKind::Storage),
        (Error::Denied { reason: LeaderError::NotNow }, ErrorKind::Unavailable),
        (lost(Loss::Expired), ErrorKind::LeaseLost),
        (lost(Loss::Closed), ErrorKind::Stopped),
    ] {
        assert_eq!(error.kind(), kind, "{error}");
        assert!(!error.may_have_applied(), "{error}");
    }
}

#[test]
fn the_kind_of_an_unavailable_store_is_that_of_the_reason() {
    let unavailable =
        |may_have_applied, cause| Error::Unavailable { may_have_applied, cause: Arc::new(cause) };
    let (unknown, refused) = (unavailable(true, Error::TimedOut), unavailable(false, Error::Closed));
    assert_eq!((unknown.kind(), unknown.may_have_applied()), (ErrorKind::Unavailable, true));
    assert_eq!((refused.kind(), refused.may_have_applied()), (ErrorKind::Stopped, false));
}

/// Each `get` returns a `Result` of this size. Box the details of a variant that would exceed it.
#[test]
#[cfg(target_pointer_width = "64")]
fn an_error_is_small() {
    assert_eq!(size_of::<Error>(), 96);
}
