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
use crate::engine::TimerHandle;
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
    /// Keeps the call of [`FileReader::begin`] scheduled.
    _beginning: TimerHandle,
    process: Process,
}

/// What the [`FileWatcher`]s of a store share.
struct SharedWatcher {
    observer: PathObserver,
    scheduler: Arc<Scheduler>,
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

impl FileWatcher {
    /// Begins to watch `files`. That takes about as long as parsing them, so another thread does it meanwhile.
    pub(crate) fn start(store: &Store, files: &[WatchedFile]) -> Result<Self, Error> {
        store.engine().check_process()?;
        let shared = store.service(|| Ok(FileService::default()))?.shared_watcher()?;
        let reader = FileReader::new(Arc::clone(&shared), files);

        let weak = Arc::downgrade(&reader);
        let callbacks = store.engine().state().callback_pool();
        let beginning = shared.scheduler.call(move || {
            weak.upgrade().iter().for_each(|reader| reader.lock().begin());
            // The settings are about to subscribe to their directory.
            callbacks.start_ahead();
        })?;
        Ok(Self { reader, _beginning: beginning, process: Process::current() })
    }

    /// Calls `changed` on a background thread with the texts of all files, whenever one of them has changed since it was
    /// opened. All watches exist when this returns.
    pub(crate) fn on_change(&self, changed: impl Fn(&[FileText]) + Send + 'static) {
        self.reader.lock().connect(Box::new(changed));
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
