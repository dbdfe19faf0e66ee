//! [`FileWatcher`] reports the new text of some files once a change to them is complete.
//!
//! ```text
//!   operating system ──► PathObserver ──► Inbox ──► scheduler ──► FileReader ──► settings
//! ```
//!
//! All settings of a store share the [`observer`] and the [`scheduler`], which have one thread each, and exist only
//! while some settings have files. Each instance of settings has its own inbox and [`reader`].

#[cfg(any(target_os = "linux", target_os = "android"))]
mod linux;
mod observer;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
mod portable;
mod reader;
mod scheduler;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::base::os::calls::Process;
use crate::error::Error;
use crate::store::{Service, Store};
#[cfg(any(target_os = "linux", target_os = "android"))]
use linux::new_watcher;
use observer::PathObserver;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
use portable::new_watcher;
use reader::FileReader;
pub(crate) use reader::{FileText, WatchedFile};
use scheduler::{CHECK_INTERVAL, Scheduler};

/// Watches the files of one instance of settings, until it is dropped.
pub(crate) struct FileWatcher {
    reader: Arc<Mutex<FileReader>>,
    process: Process,
}

/// What the [`FileWatcher`]s of a store share.
struct SharedWatcher {
    observer: PathObserver,
    scheduler: Scheduler,
}

/// Lets new settings find the [`SharedWatcher`] of their store.
#[derive(Default)]
struct FileService(Mutex<Weak<SharedWatcher>>);

impl Service for FileService {
    fn close(&self) {}
}

impl FileService {
    fn shared_watcher(&self) -> Result<Arc<SharedWatcher>, Error> {
        let mut current = self.0.lock();
        if let Some(shared) = current.upgrade() {
            return Ok(shared);
        }
        let observer = PathObserver::new(Box::new(new_watcher));
        let shared = Arc::new(SharedWatcher { observer, scheduler: Scheduler::start(CHECK_INTERVAL)? });
        *current = Arc::downgrade(&shared);
        Ok(shared)
    }
}

/// Keeps the threads that [`FileWatcher::prepare`] has started.
pub(crate) struct PreparedWatcher {
    _shared: Arc<SharedWatcher>,
}

impl FileWatcher {
    /// Lets another core create the operating system's watcher while the caller parses the files. For small files, the
    /// two take about equally long.
    pub(crate) fn prepare(store: &Store) -> Result<PreparedWatcher, Error> {
        let shared = Self::shared(store)?;
        let weak = Arc::downgrade(&shared);
        shared
            .scheduler
            .call(move || weak.upgrade().iter().for_each(|shared| shared.observer.start_watcher()));
        Ok(PreparedWatcher { _shared: shared })
    }

    fn shared(store: &Store) -> Result<Arc<SharedWatcher>, Error> {
        store.engine().check_process()?;
        store.service(|| Ok(FileService::default()))?.shared_watcher()
    }

    /// Calls `changed` on a background thread with the texts of all `files`, whenever one of them has changed.
    pub(crate) fn start(
        store: &Store,
        files: &[WatchedFile],
        changed: impl Fn(&[FileText]) + Send + 'static,
    ) -> Result<Self, Error> {
        let shared = Self::shared(store)?;
        Ok(Self { reader: FileReader::start(shared, files, Box::new(changed)), process: Process::current() })
    }
}

impl Drop for FileWatcher {
    fn drop(&mut self) {
        // A forked child shares the watches of its parent, and lacks the observer's thread.
        if !self.process.is_current() {
            std::mem::forget(Arc::clone(&self.reader));
        }
    }
}
