//! What the replicas note in their journal, and the checks of it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub(super) type Journal = crate::processes::journal::Journal<Event>;

/// Line of the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Event {
    /// These settings have become active in a replica.
    Follows {
        replica: u32,
        edit: u64,
    },
    /// The cluster has acknowledged the write of this value.
    Written(String),
    /// The write of this value has failed, with the promise that it is never applied.
    NotWritten(String),
    /// A replica has got the lock, with this token.
    JobBegins {
        token: u64,
    },
    JobEnds {
        token: u64,
    },
    /// The lock was still held after the end of the job.
    LockWasHeld {
        token: u64,
    },
    /// The cluster has acknowledged that a job has raised the counter to this number.
    Counted(u64),
    /// The replica keeps the lock until it is killed.
    JobHangs {
        edit: u64,
    },
}

/// Checks that `stored` has each acknowledged write, no failed one, and none twice.
pub(super) fn check_writes(events: &[Event], stored: &[String]) {
    let distinct: BTreeSet<_> = stored.iter().collect();
    assert_eq!(distinct.len(), stored.len(), "a write was applied twice");
    for event in events {
        match event {
            Event::Written(value) => assert!(distinct.contains(value), "{value} is lost"),
            Event::NotWritten(value) => assert!(!distinct.contains(value), "{value} was applied"),
            _ => {}
        }
    }
}

/// Checks that no job began before the end of an earlier one that had its lock, and that each job saw the count of
/// the one before it.
pub(super) fn check_jobs(events: &[Event], counter: u64) {
    let (mut begun, mut overtaken, mut counts) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for event in events {
        match *event {
            Event::JobBegins { token } => assert!(begun.insert(token), "two jobs have token {token}"),
            Event::JobEnds { token } if begun.last() != Some(&token) => _ = overtaken.insert(token),
            Event::LockWasHeld { token } => {
                assert!(!overtaken.contains(&token), "{token} had a second holder")
            }
            Event::Counted(count) => assert!(counts.insert(count), "two jobs have counted {count}"),
            _ => {}
        }
    }
    let (acknowledged, jobs) = (*counts.last().unwrap(), begun.len() as u64);
    assert!(
        (acknowledged..=jobs).contains(&counter),
        "{jobs} jobs saw {acknowledged}, but have left {counter}"
    );
}

/// Checks that the settings of no replica went back.
pub(super) fn check_settings(events: &[Event]) {
    let mut active = BTreeMap::new();
    for event in events {
        if let Event::Follows { replica, edit } = *event {
            assert!(active.insert(replica, edit) <= Some(edit), "replica {replica} went back to edit {edit}");
        }
    }
}
