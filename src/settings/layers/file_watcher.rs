//! [`FileWatcher`]: tells when a file has new text that is complete.
//!
//! The watcher observes each directory on the way to the file, because editors, deployments and Kubernetes replace
//! files, links and directories instead of writing to them. It also observes the file itself, which can have other
//! hard links. The file is read after a pause without events. On Linux, a program that has written to it must have
//! closed it, too.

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

/// Time without events after which the file is read. Its text counts if the writer stays away for as long again.
const PAUSE: Duration = Duration::from_millis(100);

/// Maximum time until the file is read although events come all the time.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// Time after which a file that is missing or incomplete is a problem. A link can appear before its target.
const PATIENCE: Duration = Duration::from_millis(1_500);

/// Maximum number of links in a path, as in Linux.
const LINKS_MAX: usize = 40;

/// Whether events name their paths exactly, and tell when a writer closes a file.
const HAS_EXACT_EVENTS: bool = cfg!(any(target_os = "linux", target_os = "android"));

/// Watcher of one file. The thread that reads the file ends when it is dropped.
pub(crate) struct FileWatcher(#[expect(dead_code, reason = "it keeps the events coming")] Arc<Observer>);

/// Function that gets the text of the file, or the reason why there is none.
type Changed = dyn Fn(Result<String, String>) + Send;

struct Observer {
    watcher: Mutex<RecommendedWatcher>,
    /// Directories and links on the way to the file, and the file.
    way: Arc<Mutex<BTreeSet<PathBuf>>>,
}

/// Event on the way to the file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Activity {
    /// A program has written to the file, and may continue.
    Written,
    /// A program has closed the file that it had opened for writing.
    Closed,
    /// The path can lead to another file now.
    Replaced,
    Other,
}

impl FileWatcher {
    /// Starts a thread that calls `changed` once, and after each change of the file at the absolute `path`.
    pub(crate) fn start(
        path: &Path,
        changed: impl Fn(Result<String, String>) + Send + 'static,
    ) -> Result<Self, Error> {
        let invalid = |error| Error::InvalidSetting { setting: "file", reason: cannot_observe(path, &error) };
        let ((sender, events), way) = (unbounded(), Arc::default());
        let watcher = notify::recommended_watcher(handler(sender, Arc::clone(&way))).map_err(invalid)?;
        let observer = Arc::new(Observer { watcher: Mutex::new(watcher), way });
        observer.observe(path).map_err(invalid)?;
        let (path, weak) = (path.to_owned(), Arc::downgrade(&observer));
        let follower = Follower { path, observer: weak, events, last: Activity::Other };
        spawn("spinney-settings", move || _ = follower.run(&changed))
            .map_err(|source| Error::NoThread { source })?;
        Ok(Self(observer))
    }
}

/// Returns the function that sends the events on the `way`.
fn handler(
    sender: Sender<Activity>,
    way: Arc<Mutex<BTreeSet<PathBuf>>>,
) -> impl FnMut(notify::Result<Event>) {
    move |event| {
        let activity = match event {
            Ok(event) if !event.need_rescan() => match event.kind {
                _ if HAS_EXACT_EVENTS && !event.paths.iter().any(|path| way.lock().contains(path)) => return,
                EventKind::Access(AccessKind::Close(AccessMode::Write)) => Activity::Closed,
                // Each read opens the file, and must not cause the next one.
                EventKind::Access(_) => return,
                _ if !HAS_EXACT_EVENTS => Activity::Other,
                EventKind::Modify(ModifyKind::Data(_)) => Activity::Written,
                EventKind::Modify(ModifyKind::Metadata(_)) => Activity::Other,
                _ => Activity::Replaced,
            },
            // Events were lost.
            _ => Activity::Replaced,
        };
        let _ = sender.send(activity);
    }
}

impl Observer {
    /// Observes the way to the file as far as it exists. Each directory is observed before the next name is looked
    /// up in it, so no change is missed.
    /// Fails only if it cannot observe the last directory: those above it may be unreadable.
    fn observe(&self, path: &Path) -> notify::Result<()> {
        let watch = |path: &Path| self.watcher.lock().watch(path, RecursiveMode::NonRecursive);
        let (mut here, mut rest) = (PathBuf::new(), path.to_owned());
        let (mut way, mut links, mut result) = (BTreeSet::new(), 0, Ok(()));
        loop {
            let mut components = rest.components();
            let Some(component) = components.next() else { break };
            let mut below = components.as_path().to_owned();
            match component {
                Component::ParentDir => _ = here.pop(),
                Component::Normal(_) if !here.is_dir() => break,
                Component::Normal(name) => {
                    let next = here.join(name);
                    self.way.lock().insert(next.clone());
                    result = watch(&here);
                    match fs::read_link(&next) {
                        Ok(target) if links < LINKS_MAX => (below, links) = (target.join(below), links + 1),
                        _ => here.push(name),
                    }
                    way.insert(next);
                }
                _ => here.push(component),
            }
            rest = below;
        }
        // If the file is missing, its directory tells when it returns.
        let _ = watch(&here);
        *self.way.lock() = way;
        result
    }
}

/// State of the thread that reads the file.
struct Follower {
    path: PathBuf,
    observer: Weak<Observer>,
    events: Receiver<Activity>,
    /// Last event that tells whether the file is complete.
    last: Activity,
}

/// The watcher was dropped.
struct Ended;

impl Follower {
    fn run(mut self, changed: &Changed) -> Result<(), Ended> {
        loop {
            self.wait_for_pause()?;
            let text = self.read()?;
            // The event of a write can arrive after its effect was read.
            if self.next_event(if text.is_ok() { PAUSE } else { PATIENCE })? {
                // Events need not ever pause, for example if a program writes the same text again and again.
                if text.is_ok() && self.read()? == text {
                    changed(text);
                }
                continue;
            }
            changed(text);
            let activity = self.events.recv().map_err(|_| Ended)?;
            self.note(activity);
        }
    }

    /// Observes the current way to the file, and returns its text if it is complete.
    fn read(&self) -> Result<Result<String, String>, Ended> {
        if let Err(error) = self.observer.upgrade().ok_or(Ended)?.observe(&self.path) {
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

    fn wait_for_pause(&mut self) -> Result<(), Ended> {
        let latest = after(DELAY_MAX);
        loop {
            let event = select! {
                recv(self.events) -> event => event,
                recv(latest) -> _ => return Ok(()),
                default(PAUSE) => return Ok(()),
            };
            self.note(event.map_err(|_| Ended)?);
        }
    }

    /// Waits for an event. Returns false if none comes within `limit`.
    fn next_event(&mut self, limit: Duration) -> Result<bool, Ended> {
        match self.events.recv_timeout(limit) {
            Ok(activity) => self.note(activity),
            Err(RecvTimeoutError::Timeout) => return Ok(false),
            Err(RecvTimeoutError::Disconnected) => return Err(Ended),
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

/// Reads a file in UTF-8. Editors of Windows add a byte order mark, which parsers reject.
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
        // A busy machine may need several pauses for the events of the write.
        let has_stopped = (0..60).any(|_| reads.recv_timeout(5 * PAUSE).is_err());
        assert!(has_stopped, "the file is read again and again after one write");
    }
}
