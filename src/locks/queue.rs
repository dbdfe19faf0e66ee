//! Queue of a lock: which contender holds it, and which key a waiting one has to watch.
//!
//! Each contender is a file in the lock's directory, created in order. Its name is its token:
//!
//! ```text
//!   /jobs/nightly/00000000000000000017   exclusive 5c9f…⏎web-1     holds the lock
//!   /jobs/nightly/00000000000000000021   exclusive 07aa…⏎web-2     watches 17
//!   /jobs/nightly/00000000000000000022   exclusive e411…⏎web-3     watches 21
//! ```
//! The first line has the mode and a random id, the rest is the value of the contender. No contender watches
//! more keys than it needs, so a release wakes only the next one.

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::node::leased::{Mode, decode};
use crate::error::Error;
use crate::store::View;

/// First 20 bits of an id whose next 44 bits are the time at which the contender has joined the queue, in milliseconds.
/// The last 64 are random. The ids of older clients are random as a whole.
pub(super) const ID_MARK: u128 = 0x5c9f0;
pub(super) const ID_TIME_MASK: u64 = (1 << 44) - 1;

/// Contender for a lock. The first ones of a queue hold it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Contender {
    pub(super) key: Key,
    pub(super) token: Index,
    pub(super) mode: Mode,
    /// Value that the holder has set.
    pub(super) value: Vec<u8>,
}

impl Contender {
    /// Reads a contender. Returns `None` if `node` is something else, such as the copy of a former contender.
    pub(super) fn read(node: &Node) -> Option<Self> {
        let (token, mode, value) = decode(node.name(), node.value())?;
        (token == node.created()).then(|| Self {
            key: node.key().clone(),
            token,
            mode,
            value: value.to_vec(),
        })
    }
}

/// Returns the contenders in the directory `lock`, in the order of their tokens. Other keys there do not count.
pub(super) fn read(view: &View, lock: &Key) -> Vec<Contender> {
    view.root().descendant(lock).into_iter().flat_map(Node::children).filter_map(Contender::read).collect()
}

/// Checks that the key `lock` is used for nothing but locks. Other locks may be below it.
pub(super) fn check(view: &View, lock: &Key) -> Result<(), Error> {
    let is_other = |node: &&Node| !node.is_dir() && decode(node.name(), node.value()).is_none();
    let reason = match view.get(lock) {
        Ok(directory) if directory.is_dir() => match directory.descendants().find(is_other) {
            Some(node) => {
                format!("{} is in its directory: use a key below which there is nothing else", node.key())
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

/// Returns the keys that a contender with `mode` waits for, if `before` are those before it in the queue.
/// While all of them exist, it cannot hold the lock. Returns none if it holds the lock.
/// Fails if the contenders before it use the lock in another way.
pub(super) fn blockers<'a>(
    lock: &Key,
    before: &'a [Contender],
    mode: Mode,
) -> Result<&'a [Contender], Error> {
    if let Some(other) = before.iter().find(|contender| !contender.mode.fits(mode)) {
        let reason = format!("it is {}, not {}", other.mode.describe(), mode.describe());
        return Err(Error::InvalidLock { key: Some(lock.clone()), reason });
    }
    let last = |count: usize| &before[before.len() - count..];
    Ok(match mode {
        // The one before may be a waiting contender that gives up. Then the queue is read again.
        Mode::Exclusive => last(before.len().min(1)),
        Mode::Shared => match before.iter().rposition(|contender| contender.mode == Mode::Exclusive) {
            Some(position) => &before[position..=position],
            None => &[],
        },
        Mode::Permit(permits) if before.len() < permits as usize => &[],
        Mode::Permit(permits) => last(permits as usize),
    })
}

impl Mode {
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
    use crate::base::node::leased::encode;
    use crate::store::Store;

    /// Returns the tokens that a contender waits for, behind others with these modes. Tokens count from 1.
    fn waits_for(before: &[Mode], mode: Mode) -> Vec<u64> {
        let queue: Vec<Contender> = (1..)
            .zip(before)
            .map(|(token, &mode)| {
                let (key, token) = (Key::parse(&format!("/lock/{token:020}")).unwrap(), Index::new(token));
                Contender { key, token, mode, value: Vec::new() }
            })
            .collect();
        let lock = Key::parse("/lock").unwrap();
        blockers(&lock, &queue, mode).unwrap().iter().map(|contender| contender.token.get()).collect()
    }

    #[test]
    fn a_contender_watches_only_what_it_waits_for() {
        use Mode::{Exclusive, Permit, Shared};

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
            [(Mode::Exclusive, &b""[..]), (Mode::Shared, b"a\nb"), (Mode::Permit(7), b"\xff")]
        {
            let lock = Key::parse("/locks/a").unwrap();
            let index = store.create_in_order(&lock, encode(mode, u128::MAX - 1, value)).unwrap().index();
            let queue = read(&store.view(), &lock);
            let [contender] = &queue[..] else { panic!("{queue:?}") };
            assert_eq!((contender.token, contender.mode), (index, mode));
            assert_eq!(contender.value, value);
            store.remove(&lock).recursive().send().unwrap();
        }
    }
}
