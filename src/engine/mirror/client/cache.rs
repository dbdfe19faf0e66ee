//! The cache file, in which a mirror saves its data so that the application can start while no member is
//! reachable.
//!
//! ```text
//!   file   │ "spinney cache 2\n" │ lineage │ header │ part │ part │ … │ state │ state │ … │ crc32 u32 │
//! ```
//! Each item between the first line and the checksum is encoded as a protocol frame. The parts make up an
//! image, and each state contains the active values of some settings. The checksum is little-endian and
//! covers all bytes before it. The file is replaced atomically by a rename.
//!
//! Content without a lineage is written in format 1, which lacks that frame. Version 0.3 can read only that format.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
#[cfg(unix)]
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::CachedSettings;
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::base::options::{TREE_BYTES, hint};
use crate::base::os::calls;
use crate::engine::mirror::protocol::{self, FRAME_BYTES_MAX, Image, ImageLoader, Prefixes};

/// Every cache file starts with these bytes. The format number follows, as in `MAGIC_1` and `MAGIC_2`.
const NAME: &[u8] = b"spinney cache ";
const MAGIC_1: &[u8] = b"spinney cache 1\n";
const MAGIC_2: &[u8] = b"spinney cache 2\n";

/// The version of the encoding of [`CachedSettings`]. It is stored as the first byte of each such frame.
const STATE_FORMAT: u8 = 1;

/// Content of a cache file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cache {
    /// Describes the mirror that wrote the file.
    pub header: CacheHeader,
    /// The mirrored keys and their recent history.
    pub image: Image,
    /// Identifies the store that the cached keys came from, including its restores from backups. `None` if
    /// the member did not say.
    pub lineage: Option<Lineage>,
    /// The values that the mirror's settings were using. If the newest edit was invalid, these are older than
    /// `image`.
    pub states: Vec<CachedSettings>,
}

/// Description of the mirror that has written a cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheHeader {
    /// The user that the mirror logged in as, if any.
    pub user: Option<String>,
    /// The parts of the tree that the mirror copied.
    pub prefixes: Prefixes,
    /// The directories from which the mirror read live settings.
    pub settings: Vec<Key>,
}

impl Cache {
    /// Encodes the cache and writes it to `file`.
    ///
    /// # Errors
    ///
    /// Fails if writing to `file` fails.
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
            // Leave out a saved copy of settings that is too large to encode. The rest of the cache is still
            // of use.
            let _ = protocol::encode(&(STATE_FORMAT, state), &mut bytes);
        }

        checksum.update(&bytes);
        file.write_all(&bytes)?;
        file.write_all(&checksum.finalize().to_le_bytes())
    }

    /// Decodes the contents of a cache file. Returns `None` if they are corrupt, or in an unknown format.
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
        let (header, length) = protocol::decode(rest, FRAME_BYTES_MAX).ok()??;
        rest = &rest[length..];

        let mut loader = ImageLoader::default();
        loop {
            let (part, length) = protocol::decode(rest, FRAME_BYTES_MAX).ok()??;
            rest = &rest[length..];
            if let Some(image) = loader.add(part).ok()? {
                return Some(Self { header, image, lineage, states: decode_states(rest) });
            }
        }
    }

    /// Loads the cache file at `path`, or returns `None` if it does not exist. Fails with an explanation if
    /// the file is unreadable, or was written for another user or other prefixes than those in `own`.
    pub(super) fn load(path: &Path, own: &CacheHeader, bytes_max: usize) -> Result<Option<Self>, String> {
        let bytes = match read_file(path, bytes_max) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error.to_string()),
        };
        let Some(cache) = Self::decode(&bytes) else {
            return Err("it is damaged, or has another format".to_owned());
        };

        if cache.header.user != own.user {
            return Err("it was written for another user".to_owned());
        }
        if cache.header.prefixes != own.prefixes {
            return Err("it has other prefixes".to_owned());
        }
        Ok(Some(cache))
    }

    /// Atomically replaces the file at `path` with this cache. On Unix, only the file's owner can read it.
    pub(super) fn save(&self, path: &Path) -> io::Result<()> {
        if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
            return Err(io::Error::other("it is not a file"));
        }

        // Only overwrite a file that starts like a cache, so that a mistyped path cannot destroy an unrelated
        // file.
        let mut start = Vec::new();
        match File::open(path).and_then(|file| file.take(NAME.len() as u64).read_to_end(&mut start)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        if !NAME.starts_with(&start) {
            return Err(io::Error::other("the file is not a cache: delete it, or choose another path"));
        }

        // Write a temporary file and rename it, so that a crash cannot leave half a cache.
        let mut temporary = PathBuf::from(path);
        temporary.as_mut_os_string().push(".tmp");
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        let _ = fs::remove_file(&temporary);
        let mut options = File::options();
        #[cfg(unix)]
        options.mode(0o600);
        let mut file = BufWriter::new(options.write(true).create_new(true).open(&temporary)?);

        let saved = self.encode(&mut file).and_then(|()| file.into_inner()?.sync_all());
        let renamed = saved.and_then(|()| calls::rename(&temporary, path));
        if renamed.is_err() {
            let _ = fs::remove_file(&temporary);
        }
        renamed
    }
}

/// Reads the file at `path`. Fails if it is not a regular file, or larger than `bytes_max`.
fn read_file(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a file"));
    }
    if metadata.len() > bytes_max as u64 {
        let why = format!("it is too large for the tree{}: mirror less", hint(&[TREE_BYTES]));
        return Err(io::Error::other(why));
    }

    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Decodes the saved settings at the end of a cache file. Stops at the first frame that this version cannot
/// read.
fn decode_states(mut bytes: &[u8]) -> Vec<CachedSettings> {
    let mut states = Vec::new();
    while let Ok(Some(((STATE_FORMAT, state), length))) = protocol::decode(bytes, FRAME_BYTES_MAX) {
        states.push(state);
        bytes = &bytes[length..];
    }
    states
}
