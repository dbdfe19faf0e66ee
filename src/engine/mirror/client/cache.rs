//! The cache file, in which a mirror saves its data so that the application can start while no member is
//! reachable.
//!
//! ```text
//!   file   │ "spinney cache 3\n" │ lineage │ header │ part │ part │ … │ state │ state │ … │ crc32 u32 │
//! ```
//! Each item between the first line and the checksum is encoded as a protocol frame. The parts make up an
//! image, and each state contains the active values of some settings. The checksum is little-endian and
//! covers all bytes before it. The file is replaced atomically by a rename.
//!
//! Formats 1 and 2 are only read. Their nodes have no facts, and format 1 also lacks the lineage.
//!
//! A mirror usually gets its data from a member, and must not hold a second copy meanwhile. So a start only validates
//! the file, and loads the image later if no member responds: see [`CacheFile`].

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Seek, Take, Write};
#[cfg(unix)]
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::CachedSettings;
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::base::model::settings_fallback::SettingsProgress;
use crate::base::options::{TREE_BYTES, hint};
use crate::base::os::{calls, links};
use crate::engine::mirror::protocol::{
    self, FRAME_BYTES_MAX, Image, ImageLoader, Position, Prefixes, SentNode,
};
use crate::state::watch::HistoryLimits;

/// Every cache file starts with these bytes. The format number follows, as in `MAGIC_1`.
const NAME: &[u8] = b"spinney cache ";
const MAGIC_1: &[u8] = b"spinney cache 1\n";
const MAGIC_2: &[u8] = b"spinney cache 2\n";
const MAGIC_3: &[u8] = b"spinney cache 3\n";

/// The version of the encoding of [`CachedSettings`]. It is stored as the first byte of each such frame.
const STATE_FORMAT: u8 = 1;

const CHECKSUM_BYTES: usize = size_of::<u32>();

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
        bytes.extend(MAGIC_3);
        protocol::encode(&self.lineage.clone().unwrap_or_default(), &mut bytes).map_err(io::Error::other)?;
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
            checksum.update(&bytes);
            file.write_all(&bytes)?;
            bytes.clear();
        }

        file.write_all(&checksum.finalize().to_le_bytes())
    }

    /// Decodes the contents of a cache file. Returns `None` if they are corrupt, or in an unknown format.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        CacheReader::new(bytes, bytes.len() as u64).read_all(ImageLoader::default()).ok()
    }

    /// Whether the file at `path` is a cache that this version can read.
    #[cfg(feature = "client")]
    pub(crate) fn is_valid_file(path: &Path) -> bool {
        CacheFile::open(path, usize::MAX).and_then(|mut file| file.check()).is_ok()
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
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        let path = &links::resolve(path)?;
        let mut temporary = PathBuf::from(path);
        temporary.as_mut_os_string().push(".tmp");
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

/// A cache file that a starting mirror may still need. It is kept open, so that [`CacheFile::image`] matches
/// [`CacheFile::summary`] even if another process replaces the file in between.
pub(super) struct CacheFile {
    file: File,
    length: u64,
}

/// What a mirror needs from its cache even if a member sends the data. The fields are those of [`Cache`].
pub(super) struct CacheSummary {
    pub(super) position: Position,
    pub(super) lineage: Option<Lineage>,
    pub(super) states: Vec<CachedSettings>,
}

impl CacheFile {
    /// Opens the file at `path`. Fails if it is not a regular file, or larger than `bytes_max`.
    pub(super) fn open(path: &Path, bytes_max: usize) -> io::Result<Self> {
        // Check this first, because opening a named pipe would block.
        if !fs::metadata(path)?.is_file() {
            return Err(io::Error::other("it is not a file"));
        }
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        if length > bytes_max as u64 {
            let why = format!("it is too large for the tree{}: mirror less", hint(&[TREE_BYTES]));
            return Err(io::Error::other(why));
        }
        Ok(Self { file, length })
    }

    /// Validates the whole file. Also fails if it was written for another user or other prefixes than those in `own`.
    pub(super) fn summary(&mut self, own: &CacheHeader) -> io::Result<CacheSummary> {
        let Cache { header, image: Image { position, .. }, lineage, mut states } = self.check()?;
        if header.user != own.user {
            return Err(io::Error::other("it was written for another user"));
        }
        if header.prefixes != own.prefixes {
            return Err(io::Error::other("it has other prefixes"));
        }

        // A cache file of version 0.3 contains no separate copies of the settings in use. That version wrote
        // the file only while the application ran with the values in the cached tree, so take them from there.
        if states.is_empty() && !header.settings.is_empty() {
            let root = self.image(HistoryLimits::NONE)?.root;
            for directory in header.settings {
                let progress = SettingsProgress { active: position.index, problem: None };
                let content = root.descendant(&directory).cloned().map(SentNode);
                states.push(CachedSettings { directory, number: 0, progress, content });
            }
        }
        Ok(CacheSummary { position, lineage, states })
    }

    /// Loads the mirrored keys, and as much of their history as `limits` allow.
    pub(super) fn image(&mut self, limits: HistoryLimits) -> io::Result<Image> {
        let mut reader = self.reader()?;
        reader.read_header()?;
        let image = reader.read_image(ImageLoader::within(limits))?;
        reader.finish()?;
        Ok(image)
    }

    /// Reads the whole file, but keeps only the position of its image.
    fn check(&mut self) -> io::Result<Cache> {
        self.reader()?.read_all(ImageLoader::checking())
    }

    fn reader(&mut self) -> io::Result<CacheReader<BufReader<&File>>> {
        self.file.rewind()?;
        Ok(CacheReader::new(BufReader::new(&self.file), self.length))
    }
}

/// Reads a cache frame by frame. What it returns may be corrupt, until [`CacheReader::finish`] has succeeded.
struct CacheReader<R> {
    /// The unread bytes before the checksum.
    content: Take<R>,
    checksum: crc32fast::Hasher,
    buffer: Vec<u8>,
}

impl<R: Read> CacheReader<R> {
    /// Creates a reader for a `file` of `length` bytes.
    fn new(file: R, length: u64) -> Self {
        let content = file.take(length.saturating_sub(CHECKSUM_BYTES as u64));
        Self { content, checksum: crc32fast::Hasher::new(), buffer: Vec::new() }
    }

    fn read_all(mut self, loader: ImageLoader) -> io::Result<Cache> {
        let (lineage, header) = self.read_header()?;
        let image = self.read_image(loader)?;
        // Stop at the first saved settings that this version cannot read.
        let mut states = Vec::new();
        while let Some((STATE_FORMAT, state)) = self.read_frame()? {
            states.push(state);
        }
        self.finish()?;
        Ok(Cache { header, image, lineage, states })
    }

    fn read_header(&mut self) -> io::Result<(Option<Lineage>, CacheHeader)> {
        self.append(MAGIC_3.len())?;
        let lineage = match &self.buffer[..] {
            MAGIC_1 => None,
            MAGIC_2 | MAGIC_3 => Some(self.read_frame()?.ok_or_else(damaged)?).filter(Lineage::is_known),
            _ => return Err(damaged()),
        };
        Ok((lineage, self.read_frame()?.ok_or_else(damaged)?))
    }

    fn read_image(&mut self, mut loader: ImageLoader) -> io::Result<Image> {
        loop {
            let part = self.read_frame()?.ok_or_else(damaged)?;
            if let Some(image) = loader.add(part).map_err(|_| damaged())? {
                return Ok(image);
            }
        }
    }

    /// Returns the next frame, or `None` if it is missing or cannot be decoded.
    fn read_frame<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        self.buffer.clear();
        self.append(protocol::LENGTH_BYTES)?;
        let Some(length) = self.buffer.first_chunk() else { return Ok(None) };
        let length = u32::from_le_bytes(*length) as usize;
        if length > FRAME_BYTES_MAX {
            return Ok(None);
        }
        self.append(length)?;
        Ok(protocol::decode(&self.buffer, FRAME_BYTES_MAX).ok().flatten().map(|(frame, _)| frame))
    }

    /// Skips the remaining frames, and compares the checksum.
    fn finish(mut self) -> io::Result<()> {
        const SKIPPED_BYTES: usize = 64 << 10;

        while self.append(SKIPPED_BYTES)? > 0 {
            self.buffer.clear();
        }
        let mut stored = Vec::new();
        self.content.into_inner().take(CHECKSUM_BYTES as u64).read_to_end(&mut stored)?;
        if stored == self.checksum.finalize().to_le_bytes() { Ok(()) } else { Err(damaged()) }
    }

    /// Appends up to `count` bytes to the buffer, and returns their number.
    fn append(&mut self, count: usize) -> io::Result<usize> {
        let start = self.buffer.len();
        let appended = self.content.by_ref().take(count as u64).read_to_end(&mut self.buffer)?;
        self.checksum.update(&self.buffer[start..]);
        Ok(appended)
    }
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "it is damaged, or has another format")
}
