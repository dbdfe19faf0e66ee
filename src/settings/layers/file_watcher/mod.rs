//! [`FileWatcher`] reports the new text of some files once a change to them is complete.
//!
//! ```text
//!   operating system ──► PathObserver ──► Inbox ──► scheduler ──► FileReader ──► settings
//! ```
//!
//! All settings of a store share the [`observer`] and the [`scheduler`], which have one thread each, and exist only
//! while some settings have files. Each instance of settings has its own inbox and [`reader`].

mod observer;
mod reader;
mod scheduler;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::base::os::calls::Process;
use crate::error::Error;
use crate::store::{Service, Store};
use observer::PathObserver;
use reader::FileReader;
pub(crate) use reader::{FileText, WatchedFile};
use scheduler::Scheduler;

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
        let observer =
            PathObserver::new(Box::new(|handler| Ok(Box::new(notify::recommended_watcher(handler)?))));
        let shared = Arc::new(SharedWatcher { observer, scheduler: Scheduler::start()? });
        *current = Arc::downgrade(&shared);
        Ok(shared)
    }
}

impl FileWatcher {
    /// Calls `changed` on a background thread with the texts of all `files`, whenever one of them has changed.
    pub(crate) fn start(
        store: &Store,
        files: &[WatchedFile],
        changed: impl Fn(&[FileText]) + Send + 'static,
    ) -> Result<Self, Error> {
        store.engine().check_process()?;
        let shared = store.service(|| Ok(FileService::default()))?.shared_watcher()?;
        Ok(Self { reader: FileReader::start(shared, files, Box::new(changed)), process: Process::current() })
    }
}

impl Drop for FileWatcher {
    fn drop(&mut self) {
        // Removing a watch waits for the observer's thread, which a forked child does not have.
        if !self.process.is_current() {
            std::mem::forget(Arc::clone(&self.reader));
        }
    }
}
