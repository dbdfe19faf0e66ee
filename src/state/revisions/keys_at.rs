//! Reads the v3 keys at a revision, by combining a view of the tree with the history.
//!
//! The view supplies the keys that have not changed since that revision, and the index of the history
//! supplies the earlier files of the others. A range is read in *sections*, so that a read with a limit stops
//! early in both.

use std::ops::ControlFlow;

use super::bookmarks::Bookmark;
use super::index::Section;
use super::{HistoryError, Revisions};
use crate::base::node::Node;
use crate::state::tree::v3::{self, KeyRange, Revision};

/// Maximum number of keys between a bookmark and the page that uses it. Unit tests have few keys, so they use
/// a tiny gap.
const GAP_KEYS_MAX: usize = if cfg!(test) { 2 } else { 1_024 };

/// A key that has changed, and its earlier file if it had one.
type ChangedKey = (Vec<u8>, Option<Node>);

/// The v3 keys as they were at one revision.
#[derive(Debug)]
pub struct KeysAt<'a> {
    revisions: &'a Revisions,
    root: &'a Node,
    at: Revision,
}

impl<'a> KeysAt<'a> {
    /// Presents the view `root` as it was at the revision `at`. If that is earlier than the view's own
    /// revision, `revisions` must have caught up with the view.
    pub fn new(revisions: &'a Revisions, root: &'a Node, at: Revision) -> Self {
        Self { revisions, root, at }
    }

    /// Calls `visit` with the file of each key in `range`, in the order of the keys, until it breaks. Returns
    /// whether it did.
    ///
    /// # Errors
    ///
    /// [`HistoryError::Compacted`] if the log has dropped a revision that is needed.
    pub fn visit(
        &self,
        range: &KeyRange,
        mut visit: impl FnMut(&Node) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, HistoryError> {
        self.visit_sections(range, |section, changed| {
            let key_of = |file: &'a Node| v3::key_of(file.key()).unwrap_or_default();
            let mut files = v3::range(self.root, section).peekable();
            for (key, earlier) in changed {
                while let Some(unchanged) = files.next_if(|file| *key_of(file) < **key) {
                    visit(unchanged)?;
                }

                // Skip the current version of the changed key, and visit its earlier one if there was one.
                files.next_if(|file| *key_of(file) == **key);
                if let Some(earlier) = earlier {
                    visit(earlier)?;
                }
            }
            files.try_for_each(&mut visit)
        })
    }

    /// Returns the number of keys in `range`.
    ///
    /// # Errors
    ///
    /// Fails in the same case as [`KeysAt::visit`].
    pub fn count(&self, range: &KeyRange) -> Result<usize, HistoryError> {
        let mut count = 0;
        let _ = self.visit_sections(range, |section, changed| {
            count += v3::range(self.root, section).count();
            for (key, earlier) in changed {
                count += usize::from(earlier.is_some());
                count -= usize::from(v3::get(self.root, key).is_some());
            }
            ControlFlow::Continue(())
        })?;
        Ok(count)
    }

    /// Returns the number of keys in `range`, of which a client is about to receive the first ones, `page`.
    /// If the client has also read the page before, this does not have to count the rest of the range again.
    ///
    /// The view must not be from the middle of a transaction, because the count is reused for other views
    /// with the same revision.
    ///
    /// # Errors
    ///
    /// Fails in the same case as [`KeysAt::visit`].
    pub fn count_for_page(&self, range: &KeyRange, page: &[Node]) -> Result<usize, HistoryError> {
        let Some((last, before_last)) = page.split_last() else { return self.count(range) };

        let bookmark = self.revisions.state.lock().log.bookmarks.take(self.at, range);
        let count = match bookmark {
            Some(bookmark) => self.count_from_bookmark(range, bookmark)?,
            None => self.count(range)?,
        };

        let rest = KeyRange::new(v3::key_of(last.key()).unwrap_or_default(), &*range.end);
        let bookmark = Bookmark { revision: self.at, range: rest, count: count - before_last.len() };
        self.revisions.state.lock().log.bookmarks.add(bookmark);
        Ok(count)
    }

    /// Returns the number of keys in `range`, given a `bookmark` that has the same end and begins no later.
    fn count_from_bookmark(&self, range: &KeyRange, bookmark: Bookmark) -> Result<usize, HistoryError> {
        if bookmark.range.key == range.key {
            return Ok(bookmark.count);
        }

        // Another client may have left the bookmark millions of keys earlier. Do not count those, because a
        // short range is read on a thread that also serves other connections.
        let gap = KeyRange::new(bookmark.range.key, &*range.key);
        if v3::range(self.root, &gap).nth(GAP_KEYS_MAX).is_some() {
            return self.count(range);
        }
        Ok(bookmark.count - self.count(&gap)?)
    }

    /// Splits `range` into consecutive sections, and calls `visit` with each and with its changed keys.
    fn visit_sections(
        &self,
        range: &KeyRange,
        mut visit: impl FnMut(&KeyRange, &[ChangedKey]) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, HistoryError> {
        let current = v3::revision(self.root);
        if self.at == current || self.is_unchanged_key(range) {
            return Ok(visit(range, &[]));
        }

        let mut rest = range.clone();
        loop {
            let Section { changed, next } =
                self.revisions.index.lock().section(self.revisions, &rest, self.at, current)?;
            let Some(next) = next else { return Ok(visit(&rest, &changed)) };
            if visit(&KeyRange::new(rest.key, &*next), &changed).is_break() {
                return Ok(ControlFlow::Break(()));
            }
            rest.key = next;
        }
    }

    /// Whether `range` is a single key whose current file is old enough, so that no history is needed.
    fn is_unchanged_key(&self, range: &KeyRange) -> bool {
        range.is_single()
            && v3::get(self.root, &range.key).is_some_and(|file| file.stamp().mod_revision <= self.at)
    }
}
