//! The cache: the content of a mirror in a file, for a start while no member answers.
//!
//! ```text
//!   file   │ "spinney cache 2\n" │ lineage │ header │ part │ part │ … │ state │ state │ … │ crc32 u32 │
//! ```
//! Everything between the first line and the checksum is a frame. The checksum is little-endian and covers all bytes before it.
//! The file is replaced by a rename.
//!
//! Content without a lineage is written in format 1, which lacks that frame. Version 0.3 can read only that format.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
#[cfg(unix)]
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};
use serde::{Deserialize, Serialize};

use super::{CachedSettings, MirrorEngine};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::engine::mirror::protocol::{self, FRAME_BYTES_MAX, Image, ImageLoader, Prefixes};

/// Start of a cache of any version, and of the two formats.
const NAME: &[u8] = b"spinney cache ";
const MAGIC_1: &[u8] = b"spinney cache 1\n";
const MAGIC_2: &[u8] = b"spinney cache 2\n";

/// Minimum interval between two writes.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// Version of the encoding of a state of settings, and the first byte of its frame.
const STATE_FORMAT: u8 = 1;

/// Content of a cache file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cache {
    /// Description of the mirror.
    pub header: CacheHeader,
    /// Content of the mirror.
    pub image: Image,
    /// Lineage of that content, if the member named one.
    pub lineage: Option<Lineage>,
    /// Active values of its settings. After a bad edit, they are older than `image`.
    pub states: Vec<CachedSettings>,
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
        let mut checksum = crc32fast::Hasher::new();
        let mut bytes = Vec::new();
        match &self.lineage {
            None => bytes.extend(MAGIC_1),
            Some(lineage) => {
                bytes.extend(MAGIC_2);
                protocol::encode(lineage, &mut bytes).map_err(io::Error::other)?;
            }
        }
        protocol::encode(&self.header, &mut bytes).map_err(io::Error::other)?;
        for part in self.image.parts() {
            protocol::encode(&part, &mut bytes).map_err(io::Error::other)?;
            checksum.update(&bytes);
            file.write_all(&bytes)?;
            bytes.clear();
        }
        for state in &self.states {
            // A state that is too large for a frame is left out. The rest of the cache is still of use.
            let _ = protocol::encode(&(STATE_FORMAT, state), &mut bytes);
        }
        checksum.update(&bytes);
        file.write_all(&bytes)?;
        file.write_all(&checksum.finalize().to_le_bytes())
    }

    /// Reads the bytes of a file. Returns `None` if they are damaged, or have another format.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (bytes, checksum) = bytes.split_last_chunk()?;
        if crc32fast::hash(bytes).to_le_bytes() != *checksum {
            return None;
        }
        let (lineage, mut rest) = match bytes.strip_prefix(MAGIC_2) {
            Some(frames) => {
                let (lineage, length) = protocol::decode(frames, FRAME_BYTES_MAX).ok()??;
                (Some(lineage), &frames[length..])
            }
            None => (None, bytes.strip_prefix(MAGIC_1)?),
        };
        let (header, mut length) = protocol::decode(rest, FRAME_BYTES_MAX).ok()??;
        let mut loader = ImageLoader::default();
        loop {
            rest = &rest[length..];
            let part;
            (part, length) = protocol::decode(rest, FRAME_BYTES_MAX).ok()??;
            if let Some(image) = loader.add(part).ok()? {
                return Some(Self { header, image, lineage, states: decode_states(&rest[length..]) });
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

/// Decodes the states of settings that follow the image, up to one of a later format.
fn decode_states(mut bytes: &[u8]) -> Vec<CachedSettings> {
    let mut states = Vec::new();
    while let Ok(Some(((STATE_FORMAT, state), length))) = protocol::decode(bytes, FRAME_BYTES_MAX) {
        states.push(state);
        bytes = &bytes[length..];
    }
    states
}

impl MirrorEngine {
    /// Writes the cache after each message of `changes`, and a last time when the mirror is closed.
    pub(super) fn run_cache(&self, path: &Path, changes: &Receiver<()>) {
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
            let Some(cache) = self.capture() else { continue };
            let saved = cache.save(path);
            is_stale = saved.is_err();
            self.inner.lock().cache_failure =
                saved.err().map(|error| format!("cannot write the cache {}: {error}", path.display()));
        }
    }

    /// Returns what the cache should contain now. Returns `None` before the mirror has any content.
    fn capture(&self) -> Option<Cache> {
        let _content = self.content.lock();
        let inner = self.inner.lock();
        let (position, states) = (inner.session.position()?, inner.settings.clone());
        let lineage = inner.session.lineage().cloned();
        drop(inner);
        let recorded = self.shared.state.recorded(Index::default());
        let history = recorded.changes.into_iter().map(|effect| effect.change).collect();
        let tree = self.shared.state.tree();
        let image =
            Image::new(&self.config.prefixes, tree.root(), history, recorded.first, position, tree.time());
        let states = states.into_cached(&image);
        let settings = states.iter().map(|state| state.directory.clone()).collect();
        Some(Cache { header: CacheHeader { settings, ..self.config.cache_header() }, image, lineage, states })
    }
}
