//! [`SharedFiles`] makes the tree and its histories share their files again while they are loaded.
//!
//! In memory, a file exists once, however many changes, edits and revisions refer to it. A snapshot stores a copy
//! for each reference, which makes up to six.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;

use foldhash::fast::RandomState;

use super::{ChangeImage, NodeImage};
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::node::{Node, WeakNode};

/// The entries of dropped files are removed only once the table has this many entries.
const SWEPT_FILES_MIN: usize = 1 << 10;

/// The files of the histories that have been loaded so far.
///
/// The references are weak, so a file is freed as soon as the histories drop it to stay within their limits.
#[derive(Default)]
pub(crate) struct SharedFiles {
    /// The files by the hash of [`NodeImage::version`]. A collision only costs a copy, because a file is compared
    /// in full before it is shared.
    files: HashMap<u64, WeakNode, RandomState>,
    /// The number of entries at which those of dropped files are removed next.
    sweep_at: usize,
    /// The index of the oldest write in the histories. A file of the tree that is older cannot be in them, so most
    /// files of a large tree need no lookup.
    first_write: Option<Index>,
}

impl SharedFiles {
    /// Builds a change of a history, and shares its nodes.
    pub(crate) fn share_change(&mut self, image: ChangeImage<'_>) -> Arc<Change> {
        self.note_write(image.index());
        image.into_change(|node| self.share(node))
    }

    /// Like [`SharedFiles::share`], for a file that a history has written. The tree may still contain it.
    pub(crate) fn share_written(&mut self, image: NodeImage<'_>) -> Node {
        self.note_write(image.modified());
        self.share(image)
    }

    fn note_write(&mut self, index: Index) {
        self.first_write = Some(self.first_write.map_or(index, |first| first.min(index)));
    }

    /// Returns the node that `image` describes, and remembers it, so that later copies share it.
    pub(crate) fn share(&mut self, image: NodeImage<'_>) -> Node {
        if image.is_dir() {
            return image.into_node();
        }
        if self.files.len() >= self.sweep_at {
            self.files.retain(|_, file| file.is_alive());
            self.sweep_at = SWEPT_FILES_MIN.max(2 * self.files.len());
        }

        let hash = self.files.hasher().hash_one(image.version());
        let entry = self.files.entry(hash).or_default();
        if let Some(file) = entry.upgrade()
            && image.describes(&file)
        {
            return file;
        }
        let file = image.into_node();
        *entry = file.downgrade();
        file
    }

    /// Returns the node of the tree that `image` describes. It is not remembered, because the tree is loaded last.
    #[inline]
    pub(crate) fn reuse(&self, image: NodeImage<'_>) -> Node {
        if self.first_write.is_none_or(|first| image.modified() < first) {
            return image.into_node();
        }
        let hash = self.files.hasher().hash_one(image.version());
        match self.files.get(&hash).and_then(WeakNode::upgrade) {
            Some(file) if image.describes(&file) => file,
            _ => image.into_node(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::ids::{Index, Timestamp};
    use crate::base::model::key::Key;
    use crate::base::model::v3_metadata::V3Metadata;

    fn file(key: &str, index: u64, deadline: Option<Timestamp>, value: &[u8]) -> Node {
        Node::file(Key::from_canonical(key), Index::new(index), Index::new(index), deadline, value.into())
    }

    #[test]
    fn several_files_of_one_index_are_each_shared() {
        let mut files = SharedFiles::default();
        let originals = [
            file("/a", 7, None, b"1"),
            file("/b", 7, None, b"1"),
            file("/a", 7, Some(Timestamp::new(9)), b"1"),
        ];
        let loaded = originals.each_ref().map(|original| files.share_written(NodeImage::of(original)));
        assert_eq!(loaded, originals);
        for loaded in &loaded {
            assert!(files.share(NodeImage::of(loaded)).is_same(loaded));
            assert!(files.reuse(NodeImage::of(loaded)).is_same(loaded));
        }
    }

    #[test]
    fn a_node_that_differs_in_any_field_is_not_shared() {
        let first = file("/a", 7, None, b"");
        let mut older = first.clone();
        older.make_mut().created = Index::new(1);
        let directory = Node::directory(first.key().clone(), first.created(), first.modified(), None);
        let with_v3 = first.clone().with_v3_metadata(V3Metadata::INITIAL);

        for other in [file("/a", 7, None, b"other"), older, directory, with_v3] {
            let mut files = SharedFiles::default();
            let _kept = files.share_written(NodeImage::of(&first));
            assert_eq!(files.reuse(NodeImage::of(&other)), other);
            assert_eq!(files.share(NodeImage::of(&other)), other);
        }
    }

    #[test]
    fn dropped_files_are_forgotten() {
        let mut files = SharedFiles::default();
        let kept = files.share_written(NodeImage::of(&file("/a", 0, None, b"1")));
        for index in 1..3 * SWEPT_FILES_MIN as u64 {
            files.share(NodeImage::of(&file("/a", index, None, b"1")));
        }
        assert!(files.files.len() <= SWEPT_FILES_MIN);
        assert!(files.reuse(NodeImage::of(&kept)).is_same(&kept));
    }
}
