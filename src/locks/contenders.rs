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
//! chosen. A waiter watches only the keys that block it, so a release wakes only the next in line. A waiter
//! reads the queue backwards from its own key, and no further than it must, so a long queue costs no more
//! than a short one.

use std::iter::successors;

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::node::contender::{LockMode, decode_contender};
use crate::error::Error;
use crate::store::View;

/// The top 20 bits of a lock contender's 128-bit id, which show that the id contains a timestamp.
///
/// The next 44 bits are the time at which the contender joined the queue, in milliseconds, and the last 64
/// bits are random. Older clients generate entirely random ids.
pub(super) const ID_MARKER: u128 = 0x5c9f0;
pub(super) const ID_TIME_MASK: u64 = (1 << 44) - 1;

/// The name of the key in which a periodic job records its last completed period. The key is hidden, so that
/// it is not mistaken for a contender.
pub(super) const JOB_RECORD_NAME: &str = "_done";

/// Maximum number of keys that [`check`] examines. A directory of other data is recognized by its first few keys.
const CHECKED_KEYS_MAX: usize = 32;

/// A holder of a lock, or a waiter for it. The holders are at the front of the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Contender<'a> {
    pub(super) key: &'a Key,
    pub(super) token: Index,
    pub(super) mode: LockMode,
    /// The label that the contender has chosen to identify itself, such as a host name.
    pub(super) value: &'a [u8],
}

impl<'a> Contender<'a> {
    /// Parses `node` as an entry of a lock's queue. Returns `None` if it is any other node, including a copy
    /// of a former entry.
    pub(super) fn read(node: &'a Node) -> Option<Self> {
        let (token, mode, value) = decode_contender(node.name(), node.value())?;
        // A real entry is named after its own creation index, whereas a copy was created at another index.
        if token != node.created() {
            return None;
        }
        Some(Self { key: node.key(), token, mode, value })
    }
}

/// Returns the oldest contender in the directory `lock`. Other keys there are ignored.
pub(super) fn first<'a>(view: &'a View, lock: &Key) -> Option<Contender<'a>> {
    view.root().descendant(lock)?.children().find_map(Contender::read)
}

/// Iterates over the contenders of `lock` that are ahead of the contender with the key `own`, nearest first.
/// Without `own`, iterates over all contenders.
pub(super) fn ahead<'a>(
    view: &'a View,
    lock: &Key,
    own: Option<&Key>,
) -> impl Iterator<Item = Contender<'a>> + use<'a> {
    let entries = view.root().descendant(lock).and_then(Node::entries);
    let nearest = entries.and_then(|entries| match own {
        Some(own) => entries.before(own.name()),
        None => entries.last(),
    });
    successors(nearest, move |node| entries?.before(node.name())).filter_map(Contender::read)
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
        Ok(directory) if directory.is_dir() => {
            match directory.descendants().take(CHECKED_KEYS_MAX).find(is_other) {
                Some(node) => {
                    format!("{} is in its directory: give the lock a directory of its own", node.key())
                }
                None => return Ok(()),
            }
        }
        Ok(_) => "the key is a file, not a lock".to_owned(),
        Err(Error::KeyNotFound { .. }) => return Ok(()),
        Err(Error::NotADirectory { key, .. }) => format!("{key} is a file"),
        Err(error) => return Err(error),
    };
    Err(Error::InvalidLock { key: Some(lock.clone()), reason })
}

/// Returns the keys that a contender with `mode` must wait for, given the contenders `ahead` of it, nearest first. It
/// cannot hold the lock until at least one of these keys is gone. An empty result means that it holds the lock.
///
/// Fails if it meets an incompatible mode, such as a different number of permits. A contender holds the lock only
/// after it has seen all contenders ahead of it, so the modes of holders are always compatible.
pub(super) fn blockers<'a>(
    lock: &Key,
    ahead: impl Iterator<Item = Contender<'a>>,
    mode: LockMode,
) -> Result<Vec<Key>, Error> {
    // Only the nearest conflicting contenders count. They may be waiters that give up, so the caller must read the
    // queue again when one of them disappears.
    let holders_max = match mode {
        LockMode::Exclusive | LockMode::Shared => 1,
        LockMode::Permit(permits) => permits as usize,
    };

    let mut conflicting = Vec::new();
    for other in ahead {
        if !other.mode.is_compatible_with(mode) {
            let reason = format!("it is {}, not {}", other.mode.describe(), mode.describe());
            return Err(Error::InvalidLock { key: Some(lock.clone()), reason });
        }
        if mode != LockMode::Shared || other.mode != LockMode::Shared {
            conflicting.push(other.key);
        }
        if conflicting.len() == holders_max {
            return Ok(conflicting.into_iter().cloned().collect());
        }
    }
    Ok(Vec::new())
}

impl LockMode {
    /// Whether contenders with both modes can be in one queue.
    fn is_compatible_with(self, other: Self) -> bool {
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
    use crate::base::node::contender::encode_contender;
    use crate::store::Store;

    /// Returns the tokens that a contender with `mode` waits for, if the entries ahead of it use the modes in
    /// `before`. Those entries get the tokens 1, 2, 3 and so on.
    fn waits_for(before: &[LockMode], mode: LockMode) -> Vec<u64> {
        let keys: Vec<_> =
            (1..=before.len()).map(|token| Key::parse(&format!("/lock/{token}")).unwrap()).collect();
        let queue = keys.iter().zip(before).map(|(key, &mode)| Contender {
            key,
            token: Index::default(),
            mode,
            value: b"",
        });
        let blockers = blockers(&Key::parse("/lock").unwrap(), queue.rev(), mode).unwrap();
        blockers.iter().rev().map(|key| key.name().parse().unwrap()).collect()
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
    fn a_waiter_reads_no_further_than_its_blockers() {
        let key = Key::parse("/lock/1").unwrap();
        for (mode, needed) in [(LockMode::Exclusive, 1), (LockMode::Permit(3), 3)] {
            let mut queue =
                std::iter::repeat_n(Contender { key: &key, token: Index::default(), mode, value: b"" }, 100);
            assert_eq!(blockers(&key, &mut queue, mode).unwrap().len(), needed);
            assert_eq!(queue.len(), 100 - needed);
        }
    }

    #[test]
    fn the_queue_is_read_backwards_across_pages_and_other_keys() {
        let store = Store::in_memory();
        let lock = Key::parse("/lock").unwrap();
        let mut keys = Vec::new();
        for number in 0..300 {
            let change =
                store.create_in_order(&lock, encode_contender(LockMode::Shared, number, b"")).unwrap();
            keys.push(change.key().clone());
            store.create_in_order(&lock, "no contender").unwrap();
        }
        store.set(lock.join(JOB_RECORD_NAME).unwrap(), "").unwrap();

        let view = store.view();
        let read = |own| ahead(&view, &lock, own).map(|contender| contender.key);
        assert!(read(None).eq(keys.iter().rev()));
        for position in [0, 1, 31, 32, 33, 299] {
            assert!(read(Some(&keys[position])).eq(keys[..position].iter().rev()), "{position}");
        }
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
            let view = store.view();
            let contender = first(&view, &lock).unwrap();
            assert_eq!((contender.token, contender.mode), (index, mode));
            assert_eq!(contender.value, value);
            store.remove(&lock).recursive().send().unwrap();
        }
    }
}
