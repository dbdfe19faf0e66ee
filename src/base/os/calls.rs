//! System calls and instructions that the standard library lacks. All `unsafe` code of the crate is here, behind safe
//! functions.
//!
//! - [`MappedFile`]: a file that is written with system calls and read through a memory map
//! - [`DirHandle`]: an open directory whose files stay reachable if its path changes
//! - [`rename`]: a rename that is durable on Windows
//! - [`Process`]: distinguishes a process from its forks
//! - [`start_loading`]: a prefetch that does not wait
//! - `unix`: signals and file descriptors, for the CLI commands that run a child process
//! - `macos`: the list of processes, for the same commands

#![allow(unsafe_code)]

use std::borrow::Cow;
use std::fs::File;
#[cfg(unix)]
use std::fs::Metadata;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use memmap2::{MmapOptions, MmapRaw};

/// File of fixed length that only this process writes to.
///
/// The memory map is only used for reading. Writes use `pwrite`, which returns an error if the disk is full,
/// a quota is reached, or the file system has shut down. A write through the map would kill the process in
/// those cases. Even overwriting can run out of space, because it needs new blocks on btrfs, in a sparse
/// file, and after a reflink or a file system snapshot.
pub(crate) struct MappedFile {
    /// `None` on Windows, which refuses to delete or replace a mapped file, and if the file system cannot map
    /// a file that is open for writing, as with FUSE without a cache. Then the file is read with system
    /// calls.
    map: Option<MmapRaw>,
    file: Arc<File>,
    length: usize,
    is_copy_on_write: bool,
}

impl MappedFile {
    /// Maps the whole `file`, which must be open for reading and writing.
    pub(crate) fn new(file: File) -> io::Result<Self> {
        let length = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
        let map =
            if cfg!(windows) { None } else { MmapOptions::new().len(length).map_raw_read_only(&file).ok() };
        #[cfg(target_os = "linux")]
        let is_copy_on_write = !linux::writes_in_place(&file);
        #[cfg(not(target_os = "linux"))]
        let is_copy_on_write = true;
        Ok(Self { map, file: Arc::new(file), length, is_copy_on_write })
    }

    pub(crate) fn len(&self) -> usize {
        self.length
    }

    pub(crate) fn file(&self) -> &Arc<File> {
        &self.file
    }

    /// Reads the first `bytes` bytes.
    ///
    /// # Panics
    ///
    /// If the file is shorter.
    pub(crate) fn read(&self, bytes: usize) -> io::Result<Cow<'_, [u8]>> {
        assert!(bytes <= self.len(), "a read within the file");
        let Some(map) = self.map.as_ref().filter(|map| populate(map, bytes)) else {
            // Fall back to an ordinary read, which reports the exact error and also works on older systems.
            let mut copy = vec![0; bytes];
            read_exact_at(&self.file, &mut copy)?;
            return Ok(Cow::Owned(copy));
        };
        // SAFETY: The range lies within the map (asserted above), which lives as long as `self`. Its pages
        // are in memory, so no failing disk is involved. Only this process writes to the file, through
        // `write`, which borrows `self` mutably and so cannot run while the slice exists. The file is never
        // truncated.
        Ok(Cow::Borrowed(unsafe { std::slice::from_raw_parts(map.as_ptr(), bytes) }))
    }

    /// Writes `bytes` at `offset`. If this fails, any part of them may have been written.
    ///
    /// # Panics
    ///
    /// If the range is not within the file.
    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        let end = offset.checked_add(bytes.len());
        assert!(end.is_some_and(|end| end <= self.len()), "a write within the file");
        write_all_at(&self.file, bytes, offset as u64)
    }

    /// Returns whether the file system may allocate new blocks when a page is overwritten (copy-on-write). If
    /// so, even an overwrite can fail on a full disk.
    pub(crate) fn is_copy_on_write(&self) -> bool {
        self.is_copy_on_write
    }

    /// Returns whether the file is fully allocated on disk, and shares no blocks with a copy such as a
    /// reflink. If the file system cannot list the file's extents, this only checks that the allocated blocks
    /// cover its length.
    pub(crate) fn owns_blocks(&self) -> io::Result<bool> {
        #[cfg(target_os = "linux")]
        return linux::owns_blocks(&self.file);
        #[cfg(not(target_os = "linux"))]
        return Ok(true);
    }
}

/// Starts to load the cache line at `address`, which need not be valid. A read would hold up the next atomic operation or
/// system call until the line has arrived. Does nothing on other processors than x86-64.
#[inline]
pub(crate) fn start_loading<T>(address: *const T) {
    cfg_select! {
        target_arch = "x86_64" => {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            // SAFETY: Every x86-64 processor has SSE, and a prefetch affects only the cache, whatever its address.
            unsafe { _mm_prefetch::<_MM_HINT_T0>(address.cast()) }
        }
        _ => {
            let _ = address;
        }
    }
}

/// Like [`start_loading`], for both ends of a small `Arc`, whose reference counts precede its value.
#[inline]
pub(crate) fn start_loading_shared<T>(shared: &Arc<T>) {
    let value = Arc::as_ptr(shared);
    start_loading(value.cast::<usize>().wrapping_sub(2));
    start_loading(value.wrapping_add(1).cast::<u8>().wrapping_sub(1));
}

/// Loads the first `bytes` bytes into memory, so that reading them through the map cannot fail. Returns false if
/// the operating system does not support this.
#[cfg(target_os = "linux")]
fn populate(map: &MmapRaw, bytes: usize) -> bool {
    map.advise_range(memmap2::Advice::PopulateRead, 0, bytes).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn populate(_: &MmapRaw, bytes: usize) -> bool {
    bytes == 0
}

#[cfg(unix)]
fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::write_all_at(file, bytes, offset)
}

#[cfg(unix)]
fn read_exact_at(file: &File, bytes: &mut [u8]) -> io::Result<()> {
    std::os::unix::fs::FileExt::read_exact_at(file, bytes, 0)
}

#[cfg(not(unix))]
fn write_all_at(mut file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    use io::{Seek, Write};
    file.seek(io::SeekFrom::Start(offset))?;
    file.write_all(bytes)
}

#[cfg(not(unix))]
fn read_exact_at(mut file: &File, bytes: &mut [u8]) -> io::Result<()> {
    use io::{Read, Seek};
    file.rewind()?;
    file.read_exact(bytes)
}

/// Fsyncs a directory, so that the creation, renaming and removal of its files survive a crash. Some file
/// systems, such as VirtualBox shared folders, do not support this and report an invalid argument. That error
/// is ignored.
fn sync_directory(directory: &File) -> io::Result<()> {
    match directory.sync_all() {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

/// Renames a file, and replaces `to` if it exists. On Unix, the new name is durable once its directory is
/// fsynced.
#[cfg(not(windows))]
#[cfg_attr(
    all(target_os = "linux", not(feature = "connect")),
    expect(dead_code, reason = "`DirHandle` has its own")
)]
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)
}

/// Renames a file, and replaces `to` if it exists. Windows cannot fsync a directory, so this returns only
/// when the new name is on the disk.
#[cfg(windows)]
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    use std::os::windows::ffi::OsStrExt as _;

    const MOVEFILE_REPLACE_EXISTING: u32 = 0x1;
    const MOVEFILE_WRITE_THROUGH: u32 = 0x8;

    // SAFETY: This is the signature in the Windows API.
    #[link(name = "kernel32")]
    unsafe extern "system" {
        fn MoveFileExW(from: *const u16, to: *const u16, flags: u32) -> i32;
    }

    let wide = |path: &Path| -> Vec<u16> { path.as_os_str().encode_wide().chain([0]).collect() };
    let flags = MOVEFILE_REPLACE_EXISTING | MOVEFILE_WRITE_THROUGH;
    // SAFETY: Both names end with a zero, and outlive the call.
    if unsafe { MoveFileExW(wide(from).as_ptr(), wide(to).as_ptr(), flags) } != 0 {
        return Ok(());
    }

    // `MoveFileExW` cannot replace a file that is still open, or take a long path without a prefix. The
    // standard library can do both, but does not wait for the disk. Flushing the file also writes its
    // metadata.
    std::fs::rename(from, to)?;
    File::options().write(true).open(to)?.sync_all()
}

/// Returns false if no process has the file at `path` open for writing. Only Linux can tell, and only to the file's owner
/// and to root.
#[cfg(feature = "settings-file")]
#[cfg_attr(not(target_os = "linux"), allow(unused_variables, reason = "such a system is not asked"))]
pub(crate) fn may_be_open_for_writing(path: &Path) -> bool {
    #[cfg(target_os = "linux")]
    return linux::take_read_lease(path).is_err();
    #[cfg(not(target_os = "linux"))]
    return true;
}

/// Returns whether an open file has been deleted. Always false on systems other than Unix.
#[cfg_attr(not(unix), allow(unused_variables, reason = "such a system is not asked"))]
pub(crate) fn is_unlinked(file: &File) -> io::Result<bool> {
    #[cfg(target_os = "linux")]
    if let Some(links) = linux::links(file) {
        return Ok(links == 0);
    }
    #[cfg(unix)]
    return Ok(std::os::unix::fs::MetadataExt::nlink(&file.metadata()?) == 0);
    #[cfg(not(unix))]
    return Ok(false);
}

/// Connects to the Unix socket at `path`, and sets its write timeout.
///
/// On Linux, `connect` blocks if the listener is frozen and its backlog is full. The timeout is therefore set
/// before connecting, so that it also limits this wait. Other systems do not block there.
#[cfg(all(unix, feature = "connect"))]
pub(crate) fn connect_unix(
    path: &Path,
    timeout: std::time::Duration,
) -> io::Result<std::os::unix::net::UnixStream> {
    #[cfg(target_os = "linux")]
    return linux::connect_unix(path, timeout);
    #[cfg(not(target_os = "linux"))]
    return std::os::unix::net::UnixStream::connect(path)
        .and_then(|stream| stream.set_write_timeout(Some(timeout)).map(|()| stream));
}

/// Raises the soft limit on open files, which is only 256 on macOS, as far as every system allows.
#[cfg(all(unix, feature = "testing"))]
pub(crate) fn raise_open_file_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};

    /// macOS can refuse a higher soft limit, even if the hard limit is infinite.
    const OPEN_MAX: u64 = 10_240;

    // A limit of `None` is infinite.
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < OPEN_MAX) {
        limit.current = Some(limit.maximum.unwrap_or(OPEN_MAX).min(OPEN_MAX));
        let _ = setrlimit(Resource::Nofile, limit);
    }
}

/// Returns the name of this machine, or `None` if the system does not report it.
#[cfg(unix)]
pub(crate) fn host_name() -> Option<String> {
    Some(rustix::system::uname().nodename().to_str().ok()?.to_owned())
}

/// Returns the name of this machine, or `None` if the system does not report it.
#[cfg(not(unix))]
pub(crate) fn host_name() -> Option<String> {
    std::env::var("COMPUTERNAME").ok()
}

/// Mode in which a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Reading.
    Read,
    /// Reading and writing.
    Write,
    /// Reading and writing. The file must not exist, and only its owner can access it.
    Create,
}

/// If root has created `file`, changes its owner to the owner of the enclosing `directory`. Otherwise a
/// one-off command that is run as root, such as a restore, would leave files that the service's user cannot
/// open.
#[cfg(unix)]
pub(crate) fn inherit_owner(file: &File, directory: &Metadata) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt as _, fchown};

    const ROOT: u32 = 0;
    if directory.uid() != ROOT && file.metadata()?.uid() == ROOT {
        // If changing the owner is not permitted, root remains the owner.
        let _ = fchown(file, Some(directory.uid()), Some(directory.gid()));
    }
    Ok(())
}

/// Returns the available space and the total size of a file system in bytes, or `None` if it reports no size.
///
/// Blocks are counted in units of `f_frsize`. `f_bsize` is only the best size of a transfer, which is 256 times
/// as large on a volume that Docker Desktop shares with its host.
#[cfg(unix)]
pub(crate) fn space_of(system: &rustix::fs::StatVfs) -> Option<(u64, u64)> {
    let total = system.f_blocks.checked_mul(system.f_frsize).filter(|&bytes| bytes > 0)?;
    Some((system.f_bavail.checked_mul(system.f_frsize)?, total))
}

#[cfg(target_os = "linux")]
pub(crate) use linux::DirHandle;
#[cfg(not(target_os = "linux"))]
pub(crate) use portable::DirHandle;

#[cfg(target_os = "linux")]
mod linux {
    use std::ffi::{CString, c_int};
    use std::fs::{File, Metadata, OpenOptions, Permissions};
    use std::io;
    use std::os::fd::{AsRawFd, FromRawFd};
    use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
    use std::path::Path;

    use rustix::fs::{AtFlags, Dir, StatxFlags, fstatfs, fstatvfs, statx};

    use super::{Access, inherit_owner};

    /// An open directory. Files are opened relative to its descriptor, so it keeps referring to the same
    /// directory even if its path is renamed or replaced, or the process changes its working directory or
    /// root.
    ///
    /// Files are opened, renamed and removed through the C library, which rustix bypasses. That lets
    /// `tests/system_calls.rs` intercept these calls, and check their order relative to the fsyncs.
    #[derive(Debug)]
    pub(crate) struct DirHandle(File);

    impl DirHandle {
        pub(crate) fn open(path: &Path) -> io::Result<Self> {
            OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY).open(path).map(Self)
        }

        /// Opens or creates a file.
        pub(crate) fn open_file(&self, name: &str, access: Access) -> io::Result<File> {
            let flags = match access {
                Access::Read => libc::O_RDONLY,
                Access::Write => libc::O_RDWR,
                Access::Create => libc::O_RDWR | libc::O_CREAT | libc::O_EXCL,
            };
            // Without `O_LARGEFILE`, files are limited to 2 GiB on 32-bit machines.
            let flags = flags | libc::O_CLOEXEC | libc::O_LARGEFILE;
            let name = CString::new(name)?;
            const MODE: libc::mode_t = 0o600;
            // SAFETY: The name is a C string that outlives the call; the directory is open for as long as
            // `self` lives.
            let file =
                retry_on_eintr(|| unsafe { libc::openat(self.0.as_raw_fd(), name.as_ptr(), flags, MODE) })?;
            // SAFETY: The descriptor is new, and nothing else owns it.
            let file = unsafe { File::from_raw_fd(file) };
            if access == Access::Create {
                inherit_owner(&file, &self.metadata()?)?;
            }
            Ok(file)
        }

        pub(crate) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
            let from = CString::new(from)?;
            let to = CString::new(to)?;
            let folder = self.0.as_raw_fd();
            // SAFETY: Both names are C strings that outlive the call.
            retry_on_eintr(|| unsafe { libc::renameat(folder, from.as_ptr(), folder, to.as_ptr()) }).map(drop)
        }

        pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
            let name = CString::new(name)?;
            // SAFETY: The name is a C string that outlives the call.
            retry_on_eintr(|| unsafe { libc::unlinkat(self.0.as_raw_fd(), name.as_ptr(), 0) }).map(drop)
        }

        pub(crate) fn sync(&self) -> io::Result<()> {
            super::sync_directory(&self.0)
        }

        pub(crate) fn metadata(&self) -> io::Result<Metadata> {
            self.0.metadata()
        }

        /// Returns the available space and the total size of the file system in bytes, or `None` if the query
        /// fails.
        pub(crate) fn space(&self) -> Option<(u64, u64)> {
            super::space_of(&fstatvfs(&self.0).ok()?)
        }

        pub(crate) fn set_permissions(&self, permissions: Permissions) -> io::Result<()> {
            self.0.set_permissions(permissions)
        }

        /// Returns the names of all files in the directory, in order.
        pub(crate) fn names(&self) -> io::Result<Vec<String>> {
            let mut names = Vec::new();
            for entry in Dir::read_from(&self.0)? {
                names.push(entry?.file_name().to_string_lossy().into_owned());
            }
            names.retain(|name| name != "." && name != "..");
            names.sort_unstable();
            Ok(names)
        }
    }

    /// Returns the number of hard links to a file, or `None` if the kernel does not report it.
    ///
    /// Unlike `File::metadata`, this does not query the timestamps. After such a query, the kernel has to
    /// store a fine-grained timestamp at the next write, which makes the following fsync about 50% slower.
    pub(crate) fn links(file: &File) -> Option<u32> {
        let found = statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::NLINK).ok()?;
        (found.stx_mask & StatxFlags::NLINK.bits() != 0).then_some(found.stx_nlink)
    }

    /// Whether the file system always writes to the existing blocks of a file. True for ext2, ext3, ext4 and
    /// tmpfs.
    pub(crate) fn writes_in_place(file: &File) -> bool {
        const EXT: u32 = 0xef53;
        const TMPFS: u32 = 0x0102_1994;
        // The type of the field differs between architectures.
        fstatfs(file).is_ok_and(|system| [EXT, TMPFS].contains(&(system.f_type as u32)))
    }

    /// Request for the extents of a file, as defined in `linux/fiemap.h`.
    #[repr(C)]
    struct Fiemap {
        start: u64,
        length: u64,
        flags: u32,
        count: u32,
        capacity: u32,
        reserved: u32,
        extents: [FiemapExtent; 64],
    }

    /// A contiguous range of a file on disk: `struct fiemap_extent` in `linux/fiemap.h`.
    #[repr(C)]
    #[derive(Clone, Copy, Default)]
    struct FiemapExtent {
        start: u64,
        on_disk: u64,
        length: u64,
        reserved: [u64; 2],
        flags: u32,
        reserved_too: [u32; 3],
    }

    const FIEMAP_EXTENT_LAST: u32 = 0x1;
    const FIEMAP_EXTENT_SHARED: u32 = 0x2000;

    /// See [`MappedFile::owns_blocks`](super::MappedFile::owns_blocks).
    pub(crate) fn owns_blocks(file: &File) -> io::Result<bool> {
        let metadata = file.metadata()?;
        let has_blocks = metadata.blocks() * 512 >= metadata.len();

        // Walk through the extents, 64 at a time, and look for a gap or a shared extent.
        let mut from = 0;
        while from < metadata.len() {
            let mut found = Fiemap {
                start: from,
                length: metadata.len() - from,
                flags: 0,
                count: 0,
                capacity: 64,
                reserved: 0,
                extents: [FiemapExtent::default(); 64],
            };
            // This is `FS_IOC_FIEMAP`.
            let request = libc::_IOWR::<[u8; 32]>(u32::from(b'f'), 11);
            // SAFETY: The request has the layout that the kernel expects, and contains the number of extents
            // that fit.
            if unsafe { libc::ioctl(file.as_raw_fd(), request, &raw mut found) } != 0 {
                return Ok(has_blocks);
            }
            let extents = &found.extents[..found.count.min(64) as usize];
            for extent in extents {
                if extent.start > from || extent.flags & FIEMAP_EXTENT_SHARED != 0 {
                    return Ok(false);
                }
                from = extent.start + extent.length;
            }
            if extents.last().is_none_or(|last| last.flags & FIEMAP_EXTENT_LAST != 0) {
                return Ok(from >= metadata.len());
            }
        }
        Ok(true)
    }

    #[cfg(feature = "connect")]
    pub(super) fn connect_unix(
        path: &Path,
        timeout: std::time::Duration,
    ) -> io::Result<std::os::unix::net::UnixStream> {
        use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};

        let address = SocketAddrUnix::new(path)?;
        let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        let stream = std::os::unix::net::UnixStream::from(socket);
        stream.set_write_timeout(Some(timeout))?;
        rustix::io::retry_on_intr(|| connect(&stream, &address))?;
        Ok(stream)
    }

    /// Takes a read lease, which the kernel refuses while the file is open for writing, and releases it at once.
    #[cfg(feature = "settings-file")]
    pub(super) fn take_read_lease(path: &Path) -> io::Result<()> {
        /// libc lacks this constant, which is the same on all architectures that Rust supports.
        const F_SETSIG: c_int = 10;

        let file = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
        let control = |command, argument: c_int| {
            // SAFETY: The descriptor is open, and these commands take a number.
            retry_on_eintr(|| unsafe { libc::fcntl(file.as_raw_fd(), command, argument) })
        };
        // A writer that comes during the lease raises a signal. The default, SIGIO, would end the process.
        control(F_SETSIG, libc::SIGURG)?;
        control(libc::F_SETLEASE, libc::F_RDLCK)?;
        control(libc::F_SETLEASE, libc::F_UNLCK).map(drop)
    }

    /// Retries a system call that a signal has interrupted.
    fn retry_on_eintr(mut call: impl FnMut() -> c_int) -> io::Result<c_int> {
        loop {
            match call() {
                -1 => {
                    let error = io::Error::last_os_error();
                    if error.kind() != io::ErrorKind::Interrupted {
                        return Err(error);
                    }
                }
                result => return Ok(result),
            }
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod portable {
    use std::fs::{self, File, OpenOptions};
    use std::io;
    use std::path::{Path, PathBuf};

    use super::Access;

    /// Directory with its absolute path, so that it stays the same if the process changes its working
    /// directory.
    #[derive(Debug)]
    pub(crate) struct DirHandle(PathBuf);

    impl DirHandle {
        pub(crate) fn open(path: &Path) -> io::Result<Self> {
            // `canonicalize` fails on some RAM disks of Windows.
            fs::metadata(path)?;
            fs::canonicalize(path).or_else(|_| std::path::absolute(path)).map(Self)
        }

        pub(crate) fn open_file(&self, name: &str, access: Access) -> io::Result<File> {
            let mut options = OpenOptions::new();
            options.read(true).write(access != Access::Read).create_new(access == Access::Create);
            #[cfg(unix)]
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
            let file = options.open(self.0.join(name))?;
            #[cfg(unix)]
            if access == Access::Create {
                super::inherit_owner(&file, &self.metadata()?)?;
            }
            Ok(file)
        }

        pub(crate) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
            super::rename(&self.0.join(from), &self.0.join(to))
        }

        pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
            fs::remove_file(self.0.join(name))
        }

        /// Does nothing on Windows, where [`super::rename`] has waited for the disk already.
        pub(crate) fn sync(&self) -> io::Result<()> {
            if cfg!(unix) { super::sync_directory(&File::open(&self.0)?) } else { Ok(()) }
        }

        #[cfg(unix)]
        pub(crate) fn metadata(&self) -> io::Result<fs::Metadata> {
            fs::metadata(&self.0)
        }

        #[cfg(unix)]
        pub(crate) fn space(&self) -> Option<(u64, u64)> {
            super::space_of(&rustix::fs::statvfs(&self.0).ok()?)
        }

        /// Always returns `None`, because the standard library cannot report the free space of a file system.
        #[cfg(not(unix))]
        #[allow(clippy::unused_self, reason = "on Unix it is asked")]
        pub(crate) fn space(&self) -> Option<(u64, u64)> {
            None
        }

        #[cfg(unix)]
        pub(crate) fn set_permissions(&self, permissions: fs::Permissions) -> io::Result<()> {
            fs::set_permissions(&self.0, permissions)
        }

        /// Returns the names of all files in the directory, in order.
        pub(crate) fn names(&self) -> io::Result<Vec<String>> {
            let names =
                fs::read_dir(&self.0)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
            let mut names: Vec<String> = names.collect::<io::Result<_>>()?;
            names.sort_unstable();
            Ok(names)
        }
    }
}

/// A counter that is incremented in the child after every `fork`, so that a child sees a different value than
/// its parent.
static FORKS: AtomicU64 = AtomicU64::new(0);

/// Remembers the current process, so that code can later detect that it is running in a forked child.
///
/// This matters because a fork copies the memory but not the other threads. Locks that those threads held
/// stay locked forever in the child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process(u64);

impl Process {
    pub(crate) fn current() -> Self {
        #[cfg(unix)]
        {
            static REGISTERED: std::sync::Once = std::sync::Once::new();
            // SAFETY: The handler only increments an atomic, which is safe in the child right after a fork.
            REGISTERED.call_once(|| unsafe {
                libc::pthread_atfork(None, None, Some(count_fork));
            });
        }
        Self(FORKS.load(Ordering::Relaxed))
    }

    /// Whether the caller runs in this process, not in a fork of it.
    pub(crate) fn is_current(self) -> bool {
        self.0 == FORKS.load(Ordering::Relaxed)
    }
}

#[cfg(unix)]
extern "C" fn count_fork() {
    FORKS.fetch_add(1, Ordering::Relaxed);
}

#[cfg(all(unix, feature = "client"))]
pub(crate) mod unix {
    use std::os::fd::{FromRawFd as _, OwnedFd, RawFd};
    use std::process::Command;

    /// Lets all threads allocate from one arena, as `MALLOC_ARENA_MAX=1` does. Otherwise glibc keeps freed memory
    /// apart for each thread. Call this before many threads run.
    pub(crate) fn share_one_malloc_arena() {
        // SAFETY: `mallopt` takes two integers, and locks the state that it changes.
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        unsafe {
            libc::mallopt(libc::M_ARENA_MAX, 1);
        }
    }

    /// Takes ownership of a file descriptor that was inherited from the parent process, and marks it
    /// close-on-exec. Returns `None` if `number` is not such a descriptor. Call this once, at the start of
    /// the process.
    pub(crate) fn inherited(number: RawFd) -> Option<OwnedFd> {
        // SAFETY: `fcntl` only succeeds for an open descriptor. Every descriptor that this process opens
        // itself is marked `FD_CLOEXEC`. So if one is unmarked and is not a standard stream, nothing else
        // owns it.
        unsafe {
            let is_inherited = number > 2 && libc::fcntl(number, libc::F_GETFD) == 0;
            if is_inherited && libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC) == 0 {
                Some(OwnedFd::from_raw_fd(number))
            } else {
                None
            }
        }
    }

    /// Returns the process group id and the session id of this process. Each is 0 if its leader is outside of
    /// the PID namespace.
    pub(crate) fn group_and_session() -> (i32, i32) {
        // SAFETY: The calls take no pointers.
        unsafe { (libc::getpgrp(), libc::getsid(0)) }
    }

    pub(crate) fn ignore(signal: i32) {
        // SAFETY: No handler is installed.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }

    pub(crate) fn is_ignored(signal: i32) -> bool {
        // SAFETY: Zeros are a valid `sigaction`, and without a new action the call only fills it.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            libc::sigaction(signal, std::ptr::null(), &raw mut action) == 0
                && action.sa_sigaction == libc::SIG_IGN
        }
    }

    /// Sends a signal to one process. Unlike the call of `rustix`, this also accepts real-time signals.
    pub(crate) fn send_signal(process: rustix::process::Pid, signal: i32) {
        // SAFETY: The call takes no pointers.
        unsafe { libc::kill(process.as_raw_pid(), signal) };
    }

    /// Suspends this process as Ctrl-Z would, even though it handles SIGTSTP. Returns when the process is
    /// resumed, or at once if no shell exists that could resume it.
    pub(crate) fn suspend() {
        // SAFETY: Zeros are a valid `sigaction`, which selects the default action. The previous action is put
        // back as the system has returned it.
        unsafe {
            let default: libc::sigaction = std::mem::zeroed();
            let mut previous: libc::sigaction = std::mem::zeroed();
            libc::sigaction(libc::SIGTSTP, &raw const default, &raw mut previous);
            libc::raise(libc::SIGTSTP);
            libc::sigaction(libc::SIGTSTP, &raw const previous, std::ptr::null_mut());
        }
    }

    /// Makes Linux kill the process of `command` when the thread that starts it exits.
    #[cfg_attr(not(target_os = "linux"), allow(unused_variables, reason = "only Linux has the call"))]
    pub(crate) fn die_with_parent(command: &mut Command) {
        #[cfg(target_os = "linux")]
        // SAFETY: The closure makes one system call, which is allowed between a fork and an exec.
        unsafe {
            use rustix::process::{Signal, set_parent_process_death_signal};
            let set = || Ok(set_parent_process_death_signal(Some(Signal::KILL))?);
            std::os::unix::process::CommandExt::pre_exec(command, set);
        }
    }
}

#[cfg(all(target_os = "macos", feature = "client"))]
pub(crate) mod macos {
    use libc::{c_int, proc_bsdinfo};

    /// The process IDs of macOS have five digits, so there cannot be more processes than this.
    const PROCESSES_MAX: usize = 100_000;

    /// Returns the IDs of all processes.
    pub(crate) fn process_ids() -> Vec<i32> {
        let mut ids = vec![0_i32; PROCESSES_MAX];
        let bytes = size_of_val(ids.as_slice()) as c_int;
        // SAFETY: The call writes at most `bytes` bytes, which is the size of the buffer.
        let count = unsafe { libc::proc_listallpids(ids.as_mut_ptr().cast(), bytes) };
        ids.truncate(count.try_into().unwrap_or(0));
        ids
    }

    /// Returns the description of a process and the ID of its session. Returns `None` if the process is gone,
    /// or if this user may not inspect it.
    pub(crate) fn process_info_and_session(id: i32) -> Option<(proc_bsdinfo, i32)> {
        let bytes = size_of::<proc_bsdinfo>() as c_int;
        // SAFETY: Zeros are a valid `proc_bsdinfo`, and the call writes at most its size.
        unsafe {
            let mut info: proc_bsdinfo = std::mem::zeroed();
            let written = libc::proc_pidinfo(id, libc::PROC_PIDTBSDINFO, 0, (&raw mut info).cast(), bytes);
            let session = libc::getsid(id);
            if written == bytes && session >= 0 { Some((info, session)) } else { None }
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_be_mapped_is_read() {
        // Files in /sys can be read, but cannot be memory-mapped.
        let Ok(file) = File::open("/sys/devices/system/cpu/online") else { return };
        let file = MappedFile::new(file).unwrap();
        assert!(file.map.is_none());
        assert_eq!(*file.read(1).unwrap(), *b"0");
    }

    #[test]
    #[cfg(feature = "connect")]
    fn a_full_queue_of_a_unix_socket_ends_in_a_timeout() {
        use socket2::{Domain, SockAddr, Socket, Type};

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listener = Socket::new(Domain::UNIX, Type::STREAM, None).unwrap();
        listener.bind(&SockAddr::unix(&path).unwrap()).and_then(|()| listener.listen(1)).unwrap();
        let connect = |_| connect_unix(&path, std::time::Duration::from_millis(10));
        let results = Vec::from_iter((0..5).map(connect));
        assert!(results[0].is_ok());
        assert_eq!(results[4].as_ref().unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn space_is_counted_in_fragments() {
        let mut system = rustix::fs::statvfs("/").unwrap();
        system.f_bsize = 1 << 20;
        system.f_frsize = 4096;
        system.f_bavail = 1;
        system.f_blocks = 10;
        assert_eq!(space_of(&system), Some((4096, 40_960)));
        system.f_blocks = 0;
        assert_eq!(space_of(&system), None);
    }

    #[test]
    fn a_file_system_need_not_sync_directories() {
        let Ok(directory) = File::open("/proc") else { return };
        assert!(directory.sync_all().is_err());
        sync_directory(&directory).unwrap();
    }
}
