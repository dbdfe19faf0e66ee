//! [`FileWatcher`] reports the new text of a file once a change to it is complete.
//!
//! Editors, deployment tools and Kubernetes often replace files, symlinks or directories instead of writing
//! in place. So the watcher observes every directory along the file's path. It also observes the file itself,
//! because the file can be written through another hard link.
//!
//! To avoid reading a half-written file, the watcher waits for a pause in the events. On Linux, it also waits
//! until the writer has closed the file.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, io};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, after, select, unbounded};
use notify::event::{AccessKind, AccessMode, ModifyKind};
use notify::{Event, EventKind, RecommendedWatcher, RecursiveMode, Watcher};
use parking_lot::Mutex;

use crate::base::os::threads::spawn;
use crate::error::Error;

/// To avoid using a half-written settings file, the watcher waits for this long a pause in file system events
/// before it reads the file, and again before it passes the text on. [`DELAY_MAX`] limits the wait if the
/// events never pause.
const PAUSE: Duration = Duration::from_millis(100);

/// If file system events keep arriving without a pause, the file is read anyway after this long.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// How long a file must stay missing or incomplete before that is reported as an error. The state is often
/// transient: for example, a symlink can be created before its target.
const ERROR_DELAY: Duration = Duration::from_millis(1_500);

/// Maximum number of symlinks to follow while resolving a path. Linux uses the same limit.
const LINKS_MAX: usize = 40;

/// True on platforms whose file system events carry exact paths, and report when a writer closes a file.
const HAS_EXACT_EVENTS: bool = cfg!(any(target_os = "linux", target_os = "android"));

/// Watches one file for changes. Dropping the watcher stops its background thread.
pub(crate) struct FileWatcher(#[expect(dead_code, reason = "it keeps the events coming")] Arc<PathObserver>);

/// A callback that receives the file's text, or a message that explains why the file could not be read.
type ChangeCallback = dyn Fn(Result<String, String>) + Send;

struct PathObserver {
    watcher: Mutex<RecommendedWatcher>,
    /// The paths whose events matter: the file itself, and each directory and symlink that leads to it.
    watched_paths: Arc<Mutex<BTreeSet<PathBuf>>>,
}

/// A file system event that affects the watched file, or a directory or symlink that leads to it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Activity {
    /// A program has written to the file, and may continue.
    Written,
    /// A program has closed the file that it had opened for writing.
    Closed,
    /// Something was created, removed or renamed, so the path may now lead to a different file.
    Replaced,
    Other,
}

impl FileWatcher {
    /// Starts a thread that calls `changed` with the file's initial text, and again after each change. `path`
    /// must be absolute. If the file stays unreadable or half-written, `changed` receives an error message
    /// instead.
    pub(crate) fn start(
        path: &Path,
        changed: impl Fn(Result<String, String>) + Send + 'static,
    ) -> Result<Self, Error> {
        let invalid = |error| Error::InvalidSetting { setting: "file", reason: cannot_observe(path, &error) };
        let (sender, events) = unbounded();
        let watched_paths = Arc::default();
        let watcher =
            notify::recommended_watcher(handler(sender, Arc::clone(&watched_paths))).map_err(invalid)?;
        let observer = Arc::new(PathObserver { watcher: Mutex::new(watcher), watched_paths });
        observer.observe(path).map_err(invalid)?;

        let reader = ReaderThread {
            path: path.to_owned(),
            observer: Arc::downgrade(&observer),
            events,
            last: Activity::Other,
        };
        spawn("spinney-settings", move || _ = reader.run(&changed))
            .map_err(|source| Error::NoThread { source })?;
        Ok(Self(observer))
    }
}

/// Returns the callback for the `notify` crate. It classifies the events that affect `watched_paths`, and
/// forwards them to `sender`. On platforms whose events lack exact paths, it does not filter by path.
fn handler(
    sender: Sender<Activity>,
    watched_paths: Arc<Mutex<BTreeSet<PathBuf>>>,
) -> impl FnMut(notify::Result<Event>) {
    move |event| {
        let activity = match event {
            Ok(event) if !event.need_rescan() => match event.kind {
                _ if HAS_EXACT_EVENTS
                    && !event.paths.iter().any(|path| watched_paths.lock().contains(path)) =>
                {
                    return;
                }
                EventKind::Access(AccessKind::Close(AccessMode::Write)) => Activity::Closed,
                // Ignore events that only say that the file was opened or read. Otherwise, each time we read
                // the file we would trigger another reload.
                EventKind::Access(_) => return,
                _ if !HAS_EXACT_EVENTS => Activity::Other,
                EventKind::Modify(ModifyKind::Data(_)) => Activity::Written,
                EventKind::Modify(ModifyKind::Metadata(_)) => Activity::Other,
                _ => Activity::Replaced,
            },
            // Events were lost, so assume that anything may have changed.
            _ => Activity::Replaced,
        };
        let _ = sender.send(activity);
    }
}

impl PathObserver {
    /// Resolves `path` one component at a time, as far as it exists, and watches each directory and the file.
    /// A directory is watched before the next name is looked up in it, so that no change is missed.
    ///
    /// Fails only if the last directory cannot be watched, because its ancestors may legitimately be
    /// unreadable.
    fn observe(&self, path: &Path) -> notify::Result<()> {
        let watch = |path: &Path| self.watcher.lock().watch(path, RecursiveMode::NonRecursive);
        let mut here = PathBuf::new();
        let mut rest = path.to_owned();
        let mut watched_paths = BTreeSet::new();
        let mut links = 0;
        let mut result = Ok(());

        loop {
            let mut components = rest.components();
            let Some(component) = components.next() else { break };
            let mut below = components.as_path().to_owned();
            match component {
                Component::ParentDir => _ = here.pop(),
                Component::Normal(_) if !here.is_dir() => break,
                Component::Normal(name) => {
                    let next = here.join(name);
                    self.watched_paths.lock().insert(next.clone());
                    result = watch(&here);
                    match fs::read_link(&next) {
                        Ok(target) if links < LINKS_MAX => {
                            below = target.join(below);
                            links += 1;
                        }
                        _ => here.push(name),
                    }
                    watched_paths.insert(next);
                }
                _ => here.push(component),
            }
            rest = below;
        }

        // Watching the file fails if it is missing. That is fine, because the watch on its directory reports
        // when it reappears.
        let _ = watch(&here);
        *self.watched_paths.lock() = watched_paths;
        result
    }
}

/// State of the thread that reads the file.
struct ReaderThread {
    path: PathBuf,
    observer: Weak<PathObserver>,
    events: Receiver<Activity>,
    /// The latest write, close or replacement of the file. It indicates whether a writer may still be at
    /// work. In that case the text may be incomplete.
    last: Activity,
}

/// The error that stops the background thread after the [`FileWatcher`] was dropped.
struct WatcherDropped;

impl ReaderThread {
    fn run(mut self, changed: &ChangeCallback) -> Result<(), WatcherDropped> {
        loop {
            self.wait_for_pause()?;
            let text = self.read()?;

            // We may have read the file in the middle of a write whose file system event has not arrived yet.
            // So wait briefly for such an event before passing the text to the callback.
            if self.next_event(if text.is_ok() { PAUSE } else { ERROR_DELAY })? {
                // Another file system event has arrived, so the text that we read may be incomplete. But the
                // events may never pause, for example if a program keeps rewriting the same text. So accept
                // the text anyway if a second read gives the same result.
                if text.is_ok() && self.read()? == text {
                    changed(text);
                }
                continue;
            }

            changed(text);
            let activity = self.events.recv().map_err(|_| WatcherDropped)?;
            self.note(activity);
        }
    }

    /// Reads the watched file. First renews the file system watches along its path, because a directory or
    /// symlink may have been replaced. The inner error is a message for the user if watching or reading
    /// fails, or if the file looks half-written.
    fn read(&self) -> Result<Result<String, String>, WatcherDropped> {
        if let Err(error) = self.observer.upgrade().ok_or(WatcherDropped)?.observe(&self.path) {
            return Ok(Err(cannot_observe(&self.path, &error)));
        }
        Ok(match read_text(&self.path) {
            Err(error) => Err(format!(
                "{error}. Its last values stay active: put it back, or restart the program without it"
            )),
            Ok(_) if self.last == Activity::Written => {
                Err("a program has written to it, but not closed it. Its last values stay active until then"
                    .into())
            }
            Ok(text) if text.is_empty() && self.last != Activity::Closed => {
                Err("it is empty. Its last values stay active until it has content".into())
            }
            Ok(text) => Ok(text),
        })
    }

    /// Waits until no event has arrived for [`PAUSE`], but no longer than [`DELAY_MAX`].
    fn wait_for_pause(&mut self) -> Result<(), WatcherDropped> {
        let latest = after(DELAY_MAX);
        loop {
            let event = select! {
                recv(self.events) -> event => event,
                recv(latest) -> _ => return Ok(()),
                default(PAUSE) => return Ok(()),
            };
            self.note(event.map_err(|_| WatcherDropped)?);
        }
    }

    /// Waits for an event. Returns false if none comes within `limit`.
    fn next_event(&mut self, limit: Duration) -> Result<bool, WatcherDropped> {
        match self.events.recv_timeout(limit) {
            Ok(activity) => self.note(activity),
            Err(RecvTimeoutError::Timeout) => return Ok(false),
            Err(RecvTimeoutError::Disconnected) => return Err(WatcherDropped),
        }
        Ok(true)
    }

    fn note(&mut self, activity: Activity) {
        if activity != Activity::Other {
            self.last = activity;
        }
    }
}

fn cannot_observe(path: &Path, error: &notify::Error) -> String {
    format!("cannot observe {}: {error}", path.parent().unwrap_or(path).display())
}

/// Reads a UTF-8 file and strips any byte order mark, which Windows editors add and parsers reject.
pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    let text = fs::read_to_string(path)?;
    Ok(text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_does_not_cause_the_next_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("app.json");
        fs::write(&path, "1").unwrap();
        let (read, reads) = unbounded();
        let _watcher = FileWatcher::start(&path, move |text| _ = read.send(text)).unwrap();
        fs::write(&path, "2").unwrap();
        while reads.recv().unwrap().as_deref() != Ok("2") {}
        // On a busy machine, the events of one write may arrive far apart and cause a few extra reads.
        let has_stopped = (0..60).any(|_| reads.recv_timeout(5 * PAUSE).is_err());
        assert!(has_stopped, "the file is read again and again after one write");
    }
}
