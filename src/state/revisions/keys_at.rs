//! Reads the v3 keys at a revision, by combining a view of the tree with the history.
//!
//! The view supplies the keys that have not changed since that revision, and the index of the history
//! supplies the earlier files of the others. A range is read in *sections*, so that a read with a limit stops
//! early in both.
//!
//! The index takes about 150 bytes for each changed key, which the limits of the history do not count.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, ControlFlow, Range};

use super::{HistoryError, RevisionEvents, Revisions};
use crate::base::node::Node;
use crate::state::tree::v3::{self, KeyRange, Revision};

/// Maximum number of keys between a bookmark and the page that uses it. Unit tests have few keys, so they use
/// a tiny gap.
const GAP_KEYS_MAX: usize = if cfg!(test) { 2 } else { 1_024 };

/// Maximum number of indexed keys in a [`Section`]. This bounds how long a reader holds the locks, and how
/// far it looks beyond the last key that it needs. Unit tests have few keys, so they use tiny sections.
const SECTION_KEYS_MAX: usize = if cfg!(test) { 2 } else { 256 };

/// Maximum number of bookmarks, and thus of clients that can page at full speed at the same time.
const BOOKMARKS_MAX: usize = 256;

/// Maximum size of the two keys in a bookmark. It limits all bookmarks together to 1 MiB.
const BOOKMARK_KEY_BYTES_MAX: usize = 4 << 10;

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

        // Another client may have left the bookmark millions of keys earlier. Do not count the keys in
        // between, because a short range is read on a thread that also serves other connections.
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
            && v3::get(self.root, &range.key).is_some_and(|file| file.v3_metadata().mod_revision <= self.at)
    }
}

/// The beginning of a range of keys, with what is needed to roll it back to an earlier revision.
struct Section {
    /// The keys that have changed since that revision, in order. Each comes with the file that it had then,
    /// or with `None` if it did not exist.
    changed: Vec<(Vec<u8>, Option<Node>)>,
    /// The key at which the next section begins, or `None` if this one extends to the end of the range.
    next: Option<Vec<u8>>,
}

/// An index of the log by key, so that a read at an earlier revision visits only the changes of its own keys.
/// The index holds no nodes, so it keeps no dropped value in memory.
///
/// Readers build the index on demand, and only for the revisions that they need. It has a lock of its own,
/// which writers never take. So a store in which no client reads earlier revisions spends neither time nor
/// memory on the index, and otherwise the cost of indexing a revision is shared by all reads that go back
/// beyond it.
#[derive(Debug, Default)]
pub(super) struct KeyIndex {
    /// The events of each key, oldest first.
    by_key: BTreeMap<Box<[u8]>, VecDeque<EventAddress>>,
    /// The revisions that have been indexed.
    covered: Range<Revision>,
    /// The epoch of the log to which these revisions belong.
    epoch: u64,
    /// The total weight of these revisions, including those that the log has dropped since.
    weight: usize,
}

#[derive(Clone, Copy, Debug)]
struct EventAddress {
    revision: Revision,
    /// The position among the events of the revision.
    position: usize,
}

impl KeyIndex {
    /// Returns the first section of `range`, for rolling it back from the revision `until` to the earlier
    /// revision `at`. The log must have reached `until`.
    fn section(
        &mut self,
        revisions: &Revisions,
        range: &KeyRange,
        at: Revision,
        until: Revision,
    ) -> Result<Section, HistoryError> {
        self.cover(revisions, at + 1..until + 1)?;

        let from_start = self.by_key.range::<[u8], _>((Bound::Included(&*range.key), Bound::Unbounded));
        let mut keys = from_start.take_while(|(key, _)| range.contains(key));
        let mut first_events = Vec::new();
        for (key, events) in keys.by_ref().take(SECTION_KEYS_MAX) {
            // Only a key's first event after `at` tells what the key contained at `at`.
            if let Some(first) = events.get(events.partition_point(|event| event.revision <= at)) {
                first_events.push((key.to_vec(), *first));
            }
        }
        let next = keys.next().map(|(key, _)| key.to_vec());

        let state = revisions.state.lock();
        if state.log.epoch() != self.epoch {
            // A snapshot has just replaced the log, so the addresses may be wrong. Start again.
            drop(state);
            return self.section(revisions, range, at, until);
        }
        let mut changed = Vec::with_capacity(first_events.len());
        for (key, EventAddress { revision, position }) in first_events {
            changed.push((key, state.log.get(revision)?.events()[position].previous.clone()));
        }
        Ok(Section { changed, next })
    }

    /// Extends the index in both directions until it covers the revisions in `wanted`.
    fn cover(&mut self, revisions: &Revisions, wanted: Range<Revision>) -> Result<(), HistoryError> {
        loop {
            let state = revisions.state.lock();
            let log = &state.log;
            log.get(wanted.start)?;

            // Entries are never removed one by one. Instead the index starts afresh once most of it is about
            // revisions that the log has dropped.
            let is_mostly_stale = self.weight / 2 > log.weight();
            if is_mostly_stale || self.epoch != log.epoch() || self.covered.end < log.first() {
                let epoch = log.epoch();
                drop(state);
                *self = Self { epoch, covered: wanted.start..wanted.start, ..Self::default() };
                continue;
            }

            let number = if wanted.start < self.covered.start {
                self.covered.start - 1
            } else if self.covered.end < wanted.end {
                self.covered.end
            } else {
                return Ok(());
            };
            let revision = log.get(number)?.clone();
            self.weight += log.weight_of(&revision);

            // A revision can be large, so do not make writers wait while it is indexed.
            drop(state);
            self.add(&revision);
        }
    }

    /// Adds the revision that directly precedes or follows the covered ones.
    fn add(&mut self, revision: &RevisionEvents) {
        let is_older = revision.number < self.covered.start;
        if is_older {
            self.covered.start -= 1;
        } else {
            self.covered.end += 1;
        }

        for (position, event) in revision.events().iter().enumerate() {
            let address = EventAddress { revision: revision.number, position };
            let key = event.key();
            match self.by_key.get_mut(&*key) {
                Some(events) if is_older => events.push_front(address),
                Some(events) => events.push_back(address),
                None => _ = self.by_key.insert(key.into(), VecDeque::from([address])),
            }
        }
    }
}

/// The number of keys that a range contains at a revision.
#[derive(Clone, Debug)]
struct Bookmark {
    revision: Revision,
    range: KeyRange,
    count: usize,
}

/// The bookmarks of unfinished listings, oldest first. They keep pagination linear in the number of keys.
///
/// Each page reports how many keys there are from its first key to the end of the range. Counting them anew
/// for each page would take quadratic time, and storing counts in the tree would cost every store memory and
/// time. So a page leaves a *bookmark* with the count from its last key on, which the next page continues
/// from. The keys at a revision never change, so writes do not invalidate a bookmark.
#[derive(Debug, Default)]
pub(super) struct Bookmarks(VecDeque<Bookmark>);

impl Bookmarks {
    fn add(&mut self, bookmark: Bookmark) {
        if bookmark.range.key.len() + bookmark.range.end.len() > BOOKMARK_KEY_BYTES_MAX {
            return;
        }
        if self.0.len() == BOOKMARKS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(bookmark);
    }

    /// Removes and returns the bookmark that has the same end as `range`, and begins closest before it.
    /// Because each page replaces its bookmark, a fast client does not push out the bookmarks of slower
    /// clients.
    fn take(&mut self, revision: Revision, range: &KeyRange) -> Option<Bookmark> {
        let usable = self.0.iter().enumerate().filter(|(_, bookmark)| {
            bookmark.revision == revision
                && bookmark.range.end == range.end
                && bookmark.range.contains(&range.key)
        });
        let (position, _) = usable.max_by_key(|&(_, bookmark)| &bookmark.range.key)?;
        self.0.remove(position)
    }
}
