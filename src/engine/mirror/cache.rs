//! The cache: the content of a mirror in a file, for a start while no member answers.
//!
//! ```text
//!   file   │ "spinney cache 1\n" │ header │ part │ part │ … │ crc32 u32 │        header and parts are frames
//! ```
//! The checksum is little-endian and covers all bytes before it. The file is replaced by a rename.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
#[cfg(unix)]
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};
use serde::{Deserialize, Serialize};

use super::MirrorEngine;
use crate::mirror::{self, FRAME_BYTES_MAX, Followed, Image, ImageLoader, Prefixes};
use crate::model::event::Change;
use crate::model::ids::Index;
use crate::model::key::Key;
use crate::node::Node;
use crate::watch::Filter;

/// Start of a cache of any version, and of this one.
const NAME: &[u8] = b"spinney cache ";
const MAGIC: &[u8] = b"spinney cache 1\n";

/// Minimum interval between two writes.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// Time for which settings count before they have started, and after they have ended. A program starts them after its
/// store, and drops them before it. Meanwhile nothing tells a bad edit from a good one.
const SETTINGS_GRACE: Duration = Duration::from_secs(60);

/// Content of a cache file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cache {
    /// Description of the mirror.
    pub header: CacheHeader,
    /// Content of the mirror.
    pub image: Image,
}

/// Description of the mirror that has written a cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheHeader {
    /// Name of its user.
    pub user: Option<String>,
    /// Its prefixes.
    pub prefixes: Prefixes,
    /// Directories of the settings that it followed.
    pub settings: Vec<Key>,
}

impl Cache {
    /// Writes the bytes of the file.
    ///
    /// # Errors
    ///
    /// Those of `file`.
    pub fn encode(&self, file: &mut impl Write) -> io::Result<()> {
        let (mut checksum, mut bytes) = (crc32fast::Hasher::new(), MAGIC.to_vec());
        mirror::encode(&self.header, &mut bytes).map_err(io::Error::other)?;
        for part in self.image.parts() {
            mirror::encode(&part, &mut bytes).map_err(io::Error::other)?;
            checksum.update(&bytes);
            file.write_all(&bytes)?;
            bytes.clear();
        }
        file.write_all(&checksum.finalize().to_le_bytes())
    }

    /// Reads the bytes of a file. Returns `None` if they are damaged, or have another format.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (bytes, checksum) = bytes.split_last_chunk()?;
        let mut rest =
            bytes.strip_prefix(MAGIC).filter(|_| crc32fast::hash(bytes).to_le_bytes() == *checksum)?;
        let (header, mut length) = mirror::decode(rest, FRAME_BYTES_MAX).ok()??;
        let mut loader = ImageLoader::default();
        loop {
            rest = &rest[length..];
            let part;
            (part, length) = mirror::decode(rest, FRAME_BYTES_MAX).ok()??;
            if let Some(image) = loader.add(part).ok()? {
                return Some(Self { header, image });
            }
        }
    }

    /// Reads the file at `path`, if there is one. The error says why a mirror with this header cannot use it.
    pub(super) fn load(path: &Path, own: &CacheHeader, bytes_max: usize) -> Result<Option<Self>, String> {
        let mut bytes = Vec::new();
        let read = fs::metadata(path).and_then(|metadata| match metadata.is_file() {
            true if metadata.len() > bytes_max as u64 => {
                Err(io::Error::other("it is too large (setting `tree_bytes`): raise that, or mirror less"))
            }
            true => File::open(path)?.take(bytes_max as u64).read_to_end(&mut bytes),
            false => Err(io::Error::other("it is not a file")),
        });
        match read.map(|_| Self::decode(&bytes)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.to_string()),
            Ok(None) => Err("it is damaged, or has another format".to_owned()),
            Ok(Some(cache)) if cache.header.user != own.user => Err("it is that of another user".to_owned()),
            Ok(Some(cache)) if cache.header.prefixes != own.prefixes => {
                Err("it has other prefixes".to_owned())
            }
            Ok(cache) => Ok(cache),
        }
    }

    /// Replaces the file at `path`. Only its owner can read it.
    fn save(&self, path: &Path) -> io::Result<()> {
        if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
            return Err(io::Error::other("it is not a file"));
        }
        // A wrong path must not destroy a file of the user.
        let mut start = Vec::new();
        match File::open(path).and_then(|file| file.take(NAME.len() as u64).read_to_end(&mut start)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        if !NAME.starts_with(&start) {
            return Err(io::Error::other("the file is no cache: delete it, or choose another path"));
        }
        let mut temporary = PathBuf::from(path);
        temporary.as_mut_os_string().push(".tmp");
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let _ = fs::remove_file(&temporary);
        let mut options = File::options();
        #[cfg(unix)]
        options.mode(0o600);
        let mut file = BufWriter::new(options.write(true).create_new(true).open(&temporary)?);
        let saved = self.encode(&mut file).and_then(|()| file.into_inner()?.sync_all());
        saved.and_then(|()| fs::rename(&temporary, path)).inspect_err(|_| _ = fs::remove_file(&temporary))
    }
}

impl MirrorEngine {
    /// Writes the cache after each message of `changes`, and a last time when the mirror is closed.
    pub(super) fn run_cache(&self, path: &Path, changes: &Receiver<()>) {
        let earlier = self.cached.as_ref().map_or(&[][..], |cache| &cache.header.settings);
        let (mut is_stale, mut next_write, mut is_closed) = (false, Duration::ZERO, false);
        while !is_closed {
            let message = match is_stale {
                true => changes.recv_timeout(next_write.saturating_sub(self.running())),
                false => changes.recv().map_err(RecvTimeoutError::from),
            };
            is_stale |= message.is_ok();
            is_closed = message == Err(RecvTimeoutError::Disconnected);
            let now = self.running();
            if !is_stale || (now < next_write && !is_closed) {
                continue;
            }
            next_write = now + WRITE_INTERVAL;
            let Some((image, mut states)) = self.capture() else { continue };
            if let Some(settings) = states.approve(now, &image, earlier) {
                let header = CacheHeader { settings, ..self.config.cache_header() };
                let saved = Cache { header, image }.save(path);
                is_stale = saved.is_err();
                self.inner.lock().cache_failure =
                    saved.err().map(|error| format!("cannot write the cache {}: {error}", path.display()));
            }
        }
    }

    /// Returns the content, and the states of settings.
    fn capture(&self) -> Option<(Image, SettingsStates)> {
        let _content = self.content.lock();
        let inner = self.inner.lock();
        let (position, states) = (inner.session.position()?, inner.settings.clone());
        drop(inner);
        let recorded = self.shared.state.recorded(Index::default());
        let history = recorded.changes.into_iter().map(|effect| effect.change).collect();
        let tree = self.shared.state.tree();
        let image =
            Image::new(&self.config.prefixes, tree.root(), history, recorded.first, position, tree.time());
        Some((image, states))
    }
}

/// States of the settings of a mirror, as far as they decide whether its content may replace the cache.
#[derive(Clone, Default)]
pub(super) struct SettingsStates {
    /// By directory, with the time at which they have ended.
    states: BTreeMap<Key, (Followed, Option<Duration>)>,
    /// Index of the last image with other content. The history may lack deletions before it.
    pub(super) image_index: Index,
}

impl SettingsStates {
    /// Takes the states of all settings that are followed `now`.
    pub(super) fn update(&mut self, now: Duration, followed: BTreeMap<Key, Followed>) {
        self.states.retain(|_, (_, ended)| now < *ended.get_or_insert(now) + SETTINGS_GRACE);
        self.states.extend(followed.into_iter().map(|(directory, state)| (directory, (state, None))));
    }

    /// Returns the directories of the settings, if `image` is good for all. The last process followed `earlier`.
    fn approve(&mut self, now: Duration, image: &Image, earlier: &[Key]) -> Option<Vec<Key>> {
        self.states.retain(|_, (_, ended)| ended.is_none_or(|ended| now < ended + SETTINGS_GRACE));
        let have_started = now > SETTINGS_GRACE || earlier.iter().all(|dir| self.states.contains_key(dir));
        let mut states = self.states.iter();
        let are_good =
            states.all(|(dir, (state, _))| state.index >= self.image_index && is_good(image, dir, state));
        (have_started && are_good).then(|| self.states.keys().cloned().collect())
    }
}

/// Whether the settings in `directory` have read all its edits in `image`, and have no problem.
fn is_good(image: &Image, directory: &Key, state: &Followed) -> bool {
    let filter = Filter { key: directory.clone(), recursive: true, hidden: false };
    let is_unread = |change: &Change| change.index() > state.index && filter.matches(change);
    let node = image.root.descendant(directory);
    let mut nodes = node.into_iter().chain(node.into_iter().flat_map(Node::descendants));
    state.problem.is_none()
        && !image.history.iter().any(|change| is_unread(change))
        && nodes.all(|node| node.modified() <= state.index || node.deadline().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mirror::Position;
    use crate::model::ids::Timestamp;
    use crate::tree::Tree;

    #[test]
    fn settings_hold_the_cache_back_until_they_have_read_an_image_or_have_long_ended() {
        let (dir, index) = (Key::root(), Index::new(9));
        let position = Position { index, ..Position::default() };
        let image =
            Image::new(&Prefixes::all(), Tree::new().root(), Vec::new(), index, position, Timestamp::new(0));
        let at = |index| BTreeMap::from([(dir.clone(), Followed { index, ..Followed::default() })]);
        let (mut states, late) =
            (SettingsStates { image_index: index, ..Default::default() }, SETTINGS_GRACE * 2);
        states.update(Duration::ZERO, at(index));
        assert_eq!(states.approve(late, &image, &[]), Some(vec![dir.clone()]));
        states.update(late, at(Index::new(8)));
        assert_eq!(states.approve(late, &image, &[]), None);
        states.update(late, BTreeMap::new());
        assert_eq!(states.approve(late, &image, &[]), None);
        assert_eq!(states.approve(late + SETTINGS_GRACE, &image, &[]), Some(Vec::new()));
    }
}
