//! Keeps paging through a range linear in the number of its keys.
//!
//! Each page reports how many keys there are from its first key to the end of the range. Counting them anew
//! for each page would take quadratic time, and storing counts in the tree would cost every store memory and
//! time. So a page leaves a *bookmark* with the count from its last key on, which the next page continues
//! from. The keys at a revision never change, so writes do not invalidate a bookmark.

use std::collections::VecDeque;

use crate::state::tree::v3::{KeyRange, Revision};

/// Maximum number of bookmarks, and thus of clients that can page at full speed at the same time.
const BOOKMARKS_MAX: usize = 256;

/// Maximum size of the two keys in a bookmark. It limits all bookmarks together to 1 MiB.
const KEY_BYTES_MAX: usize = 4 << 10;

/// The number of keys that a range contains at a revision.
#[derive(Clone, Debug)]
pub(super) struct Bookmark {
    pub(super) revision: Revision,
    pub(super) range: KeyRange,
    pub(super) count: usize,
}

/// The bookmarks of unfinished listings, oldest first.
#[derive(Debug, Default)]
pub(super) struct Bookmarks(VecDeque<Bookmark>);

impl Bookmarks {
    pub(super) fn add(&mut self, bookmark: Bookmark) {
        if bookmark.range.key.len() + bookmark.range.end.len() > KEY_BYTES_MAX {
            return;
        }
        if self.0.len() == BOOKMARKS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(bookmark);
    }

    /// Removes and returns the bookmark that has the same end as `range`, and begins closest before it.
    /// Because each page replaces its bookmark, a fast client does not push out those of slower ones.
    pub(super) fn take(&mut self, revision: Revision, range: &KeyRange) -> Option<Bookmark> {
        let usable = self.0.iter().enumerate().filter(|(_, bookmark)| {
            bookmark.revision == revision
                && bookmark.range.end == range.end
                && bookmark.range.contains(&range.key)
        });
        let (position, _) = usable.max_by_key(|&(_, bookmark)| &bookmark.range.key)?;
        self.0.remove(position)
    }
}
