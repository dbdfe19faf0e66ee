//! The queue of a lock, which determines who holds the lock and which keys each waiter must watch.
//!
//! Each *contender*, that is, each holder or waiter, is a sequentially named file in the lock's directory.
//! The file's name is the contender's fencing token:
//!
//! ```text
//!   /jobs/reindex/00000000000000000017   exclusive 5c9f…⏎web-1     holds the lock
//!   /jobs/reindex/00000000000000000021   exclusive 07aa…⏎web-2     watches 17
//!   /jobs/reindex/00000000000000000022   exclusive e411…⏎web-3     watches 21
//! ```
//! The first line of the file contains the mode and a random id. The rest is the label that the contender has
//! chosen. A waiter watches only the keys that block it, so a release wakes only the next in line.

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::node::leased::{LockMode, decode_contender};
use crate::error::Error;
use crate::store::View;

/// The top 20 bits of a lock contender's 128-bit id, which show that the id contains a timestamp.
///
/// The next 44 bits are the time at which the contender joined the queue, in milliseconds, and the last 64
/// bits are random. Older clients generate entirely random ids.
pub(super) const ID_MARK: u128 = 0x5c9f0;
pub(super) const ID_TIME_MASK: u64 = (1 << 44) - 1;

/// The name of the key in which a periodic job records its last completed period. The key is hidden, so that
/// earlier versions accept it in the directory of a lock.
pub(super) const JOB_RECORD_NAME: &str = "_done";

/// A holder of a lock, or a waiter for it. The holders are at the front of the queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Contender {
    pub(super) key: Key,
    pub(super) token: Index,
    pub(super) mode: LockMode,
    /// The label that the contender has chosen to identify itself, such as a host name.
    pub(super) value: Vec<u8>,
}

impl Contender {
    /// Parses `node` as an entry of a lock's queue. Returns `None` if it is any other node, including a copy
    /// of a former entry.
    pub(super) fn read(node: &Node) -> Option<Self> {
        let (token, mode, value) = decode_contender(node.name(), node.value())?;
        // A real entry is named after its own creation index, whereas a copy was created at another index.
        if token != node.created() {
            return None;
        }
        Some(Self { key: node.key().clone(), token, mode, value: value.to_vec() })
    }
}

/// Returns the holders and waiters in the directory `lock`, in queue order. Other keys there are ignored.
pub(super) fn read(view: &View, lock: &Key) -> Vec<Contender> {
    let Some(directory) = view.root().descendant(lock) else { return Vec::new() };
    directory.children().filter_map(Contender::read).collect()
}

/// Checks that the key `lock` is used for nothing but locks. Other locks may be below it.
pub(super) fn check(view: &View, lock: &Key) -> Result<(), Error> {
    // A job's record proves that the key is not mistyped. The job must not stop because it has stored its
    // results in its own directory.
    if lock.join(JOB_RECORD_NAME).is_ok_and(|record| view.get(record).is_ok()) {
        return Ok(());
    }

    let is_other = |node: &&Node| !node.is_dir() && decode_contender(node.name(), node.value()).is_none();
    let reason = match view.get(lock) {
        Ok(directory) if directory.is_dir() => match directory.descendants().find(is_other) {
            Some(node) => {
                format!("{} is in its directory: give the lock a directory of its own", node.key())
            }
            None => return Ok(()),
        },
        Ok(_) => "the key is a file, not a lock".to_owned(),
        Err(Error::KeyNotFound { .. }) => return Ok(()),
        Err(Error::NotADirectory { key, .. }) => format!("{key} is a file"),
        Err(error) => return Err(error),
    };
    Err(Error::InvalidLock { key: Some(lock.clone()), reason })
}

/// Returns the queue entries that a contender with `mode` must wait for, given the entries `before` it. It
/// cannot hold the lock until at least one of them is gone. An empty result means that it holds the lock.
///
/// Fails if an earlier entry uses an incompatible mode, such as a different number of permits.
pub(super) fn blockers<'a>(
    lock: &Key,
    before: &'a [Contender],
    mode: LockMode,
) -> Result<&'a [Contender], Error> {
    if let Some(other) = before.iter().find(|contender| !contender.mode.fits(mode)) {
        let reason = format!("it is {}, not {}", other.mode.describe(), mode.describe());
        return Err(Error::InvalidLock { key: Some(lock.clone()), reason });
    }

    let last = |count: usize| &before[before.len() - count..];
    Ok(match mode {
        // Wait only for the direct predecessor. That may be a waiter that gives up, so the caller must read
        // the queue again when it disappears.
        LockMode::Exclusive => last(before.len().min(1)),
        LockMode::Shared => {
            match before.iter().rposition(|contender| contender.mode == LockMode::Exclusive) {
                Some(position) => &before[position..=position],
                None => &[],
            }
        }
        LockMode::Permit(permits) if before.len() < permits as usize => &[],
        LockMode::Permit(permits) => last(permits as usize),
    })
}

impl LockMode {
    /// Whether contenders with both modes can be in one queue.
    fn fits(self, other: Self) -> bool {
        match (self, other) {
            (Self::Permit(mine), Self::Permit(others)) => mine == others,
            (Self::Permit(_), _) | (_, Self::Permit(_)) => false,
            _ => true,
        }
    }

    fn describe(self) -> String {
        match self {
            Self::Exclusive | Self::Shared => "a lock".to_owned(),
            Self::Permit(permits) => format!("a semaphore with {permits} permits"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::node::leased::encode_contender;
    use crate::store::Store;

    /// Returns the tokens that a contender with `mode` waits for, if the entries ahead of it use the modes in
    /// `before`. Those entries get the tokens 1, 2, 3 and so on.
    fn waits_for(before: &[LockMode], mode: LockMode) -> Vec<u64> {
        let queue: Vec<Contender> = (1..)
            .zip(before)
            .map(|(token, &mode)| {
                let key = Key::parse(&format!("/lock/{token:020}")).unwrap();
                let token = Index::new(token);
                Contender { key, token, mode, value: Vec::new() }
            })
            .collect();
        let lock = Key::parse("/lock").unwrap();
        blockers(&lock, &queue, mode).unwrap().iter().map(|contender| contender.token.get()).collect()
    }

    #[test]
    fn a_contender_watches_only_what_it_waits_for() {
        use LockMode::{Exclusive, Permit, Shared};

        let none = [0_u64; 0];
        assert_eq!(waits_for(&[], Exclusive), none);
        assert_eq!(waits_for(&[Exclusive, Exclusive], Exclusive), [2]);
        assert_eq!(waits_for(&[Shared, Shared], Exclusive), [2]);
        assert_eq!(waits_for(&[Shared, Shared], Shared), none);
        assert_eq!(
            waits_for(&[Shared, Exclusive, Shared], Shared),
            [2],
            "readers wait behind a waiting writer"
        );
        assert_eq!(waits_for(&[Permit(3); 2], Permit(3)), none);
        assert_eq!(waits_for(&[Permit(3); 3], Permit(3)), [1, 2, 3]);
        assert_eq!(waits_for(&[Permit(3); 5], Permit(3)), [3, 4, 5]);
    }

    #[test]
    fn a_contender_is_read_as_it_was_written() {
        let store = Store::in_memory();
        for (mode, value) in
            [(LockMode::Exclusive, &b""[..]), (LockMode::Shared, b"a\nb"), (LockMode::Permit(7), b"\xff")]
        {
            let lock = Key::parse("/locks/a").unwrap();
            let index =
                store.create_in_order(&lock, encode_contender(mode, u128::MAX - 1, value)).unwrap().index();
            let queue = read(&store.view(), &lock);
            let [contender] = &queue[..] else { panic!("{queue:?}") };
            assert_eq!((contender.token, contender.mode), (index, mode));
            assert_eq!(contender.value, value);
            store.remove(&lock).recursive().send().unwrap();
        }
    }
}
