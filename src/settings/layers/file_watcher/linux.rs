//! The [`Watcher`] of Linux. inotify reports exact paths, and when a writer closes a file.
//!
//! Nothing here may log an event. The log may be in a watched directory, and would cause the next event.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use inotify::{Event, EventMask, Inotify, WatchDescriptor, WatchMask, Watches};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use parking_lot::Mutex;

use super::observer::{EventRouter, FileActivity, Inode, WatchScope, Watcher, inode_at, inode_of};
use crate::base::os::threads::spawn;

const HAS_EVENTS: Token = Token(0);
const STOP: Token = Token(1);

/// Enough for 15 events with names of the maximum length.
const BUFFER_BYTES: usize = 4096;

/// inotify has one watch for each inode, so hard links and bind mounts give a watch several paths.
type PathsByWatch = HashMap<WatchDescriptor, Vec<WatchedPath>>;

#[derive(Clone)]
struct WatchedPath {
    path: PathBuf,
    /// The watch stays with this inode, even if the path comes to name another.
    inode: Option<Inode>,
}

struct InotifyWatcher {
    watches: Watches,
    descriptors: HashMap<PathBuf, WatchDescriptor>,
    paths: Arc<Mutex<PathsByWatch>>,
    stop: Arc<Waker>,
}

/// The state of the watcher's thread.
struct InotifyReader {
    inotify: Inotify,
    poll: Poll,
    paths: Arc<Mutex<PathsByWatch>>,
    router: EventRouter,
    /// A wake-up is lost if its waker is closed before the thread has seen it.
    _stop: Arc<Waker>,
}

pub(super) fn new_watcher(router: EventRouter) -> io::Result<Box<dyn Watcher>> {
    let inotify = Inotify::init()?;
    let poll = Poll::new()?;
    poll.registry().register(&mut SourceFd(&inotify.as_raw_fd()), HAS_EVENTS, Interest::READABLE)?;
    let stop = Arc::new(Waker::new(poll.registry(), STOP)?);

    let watches = inotify.watches();
    let paths = Arc::default();
    let reader = InotifyReader { inotify, poll, paths: Arc::clone(&paths), router, _stop: Arc::clone(&stop) };
    spawn("spinney-inotify", move || reader.run())?;
    Ok(Box::new(InotifyWatcher { watches, descriptors: HashMap::new(), paths, stop }))
}

impl Watcher for InotifyWatcher {
    fn watch(&mut self, path: &Path, scope: WatchScope) -> io::Result<()> {
        let mut mask = WatchMask::CREATE | WatchMask::DELETE | WatchMask::MOVE;
        mask |= WatchMask::DELETE_SELF | WatchMask::MOVE_SELF;
        // For these events, the kernel has to visit all cached children of a directory, which are many in `/tmp`.
        if scope == WatchScope::Writes {
            mask |= WatchMask::MODIFY | WatchMask::CLOSE_WRITE | WatchMask::ATTRIB;
        }

        // A directory would otherwise report the writes to a replaced file under the name of its successor.
        let metadata = fs::metadata(path)?;
        if metadata.is_dir() {
            mask |= WatchMask::EXCL_UNLINK;
        }
        let watched = WatchedPath { path: path.to_owned(), inode: inode_of(&metadata) };

        // The lock makes the first event wait until its path is known.
        let mut paths = self.paths.lock();
        let descriptor = self.watches.add(path, mask | WatchMask::MASK_ADD)?;
        paths.entry(descriptor.clone()).or_default().push(watched);
        drop(paths);

        // An earlier watch with a narrower scope is released only now, so that no event is missed.
        self.unwatch(path);
        self.descriptors.insert(path.to_owned(), descriptor);
        Ok(())
    }

    fn unwatch(&mut self, path: &Path) {
        let Some(descriptor) = self.descriptors.remove(path) else { return };
        let mut paths = self.paths.lock();
        let Some(sharing) = paths.get_mut(&descriptor) else { return };
        if let Some(position) = sharing.iter().position(|other| other.path == path) {
            sharing.swap_remove(position);
        }
        if sharing.is_empty() {
            paths.remove(&descriptor);
            // The watch of a deleted path is gone already.
            let _ = self.watches.remove(descriptor);
        }
    }
}

impl Drop for InotifyWatcher {
    fn drop(&mut self) {
        let _ = self.stop.wake();
    }
}

impl InotifyReader {
    fn run(mut self) {
        let mut ready = Events::with_capacity(2);
        let mut buffer = [0; BUFFER_BYTES];
        while !ready.iter().any(|event| event.token() == STOP) {
            // The read fails with `WouldBlock` once the queue is empty.
            while let Ok(events) = self.inotify.read_events(&mut buffer) {
                events.for_each(|event| self.route(&event));
            }
            if let Err(error) = self.poll.poll(&mut ready, None) {
                assert_eq!(error.kind(), io::ErrorKind::Interrupted, "cannot wait for inotify: {error}");
            }
        }
    }

    fn route(&self, event: &Event<&OsStr>) {
        if event.mask.contains(EventMask::Q_OVERFLOW) {
            return self.router.events_lost();
        }
        let watched = self.paths.lock().get(&event.wd).cloned().unwrap_or_default();
        for watched in watched {
            let mut path = watched.path.clone();
            path.extend(event.name);
            if !self.router.has_route(&path) {
                continue;
            }
            match event.mask.difference(EventMask::ISDIR) {
                // This writer holds a file that was moved away, or that a mount has covered.
                EventMask::MODIFY | EventMask::CLOSE_WRITE if inode_at(&watched.path) != watched.inode => {
                    self.router.changed(&path, FileActivity::Other);
                }
                EventMask::MODIFY => self.router.changed(&path, activity_of_write(&path)),
                EventMask::CLOSE_WRITE => self.router.changed(&path, FileActivity::Closed),
                EventMask::MOVED_TO => self.router.replaced(&path, FileActivity::Renamed),
                EventMask::CREATE => self.router.replaced(&path, FileActivity::Created),
                mask if mask.intersects(EventMask::MODIFY | EventMask::ATTRIB) => {
                    self.router.changed(&path, FileActivity::Other);
                }
                // The removal of the old file is reported after the rename that has replaced the file.
                _ => self.router.replaced(&path, FileActivity::Other),
            }
        }
    }
}

/// inotify also reports a write when a program such as `tar` sets only the modification time of a file, a
/// symlink or a directory. No close follows then. A real write sets both times to the present.
fn activity_of_write(path: &Path) -> FileActivity {
    if let Ok(metadata) = fs::symlink_metadata(path)
        && metadata.is_file()
        && metadata.mtime().abs_diff(metadata.ctime()) <= 1
        && let Some(inode) = inode_of(&metadata)
    {
        return FileActivity::Written(inode);
    }
    FileActivity::Other
}
