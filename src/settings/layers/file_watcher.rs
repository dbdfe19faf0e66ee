//! [`FileWatcher`] reports the new text of some files once a change to them is complete.
//!
//! Editors, deployment tools and Kubernetes often replace files, symlinks or directories instead of writing
//! in place. So the watcher observes every directory along a file's path. It also observes the file itself,
//! because the file can be written through another hard link.
//!
//! To avoid reading a half-written file, the watcher debounces the events. On Linux, it also waits until the
//! writer has closed the file.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, io};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, after, select, unbounded};
use notify::event::{AccessKind, AccessMode, ModifyKind};
use notify::{Event, EventKind, RecursiveMode, Watcher};
use parking_lot::Mutex;

use crate::base::os::threads::spawn;
use crate::error::Error;

/// How long no event must arrive before the watcher reads a file, and again before it passes the text on.
/// [`DEBOUNCE_MAX`] limits the wait if the events never stop.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// If file system events keep arriving without a pause, the file is read anyway after this long.
const DEBOUNCE_MAX: Duration = Duration::from_secs(1);

/// How long a file must stay missing or incomplete before an error is reported. The state is often transient:
/// for example, a symlink can be created before its target.
const ERROR_DELAY: Duration = Duration::from_millis(1_500);

/// Maximum number of symlinks to follow while resolving a path. Linux uses the same limit.
const LINKS_MAX: usize = 40;

/// True on platforms whose file system events carry exact paths, and report when a writer closes a file.
const HAS_EXACT_EVENTS: bool = cfg!(any(target_os = "linux", target_os = "android"));

/// Watches files for changes. Dropping the watcher stops its background threads.
pub(crate) struct FileWatcher(
    #[expect(dead_code, reason = "it keeps the events coming")] Arc<Mutex<PathObserver>>,
);

/// A file, and the text that was last reported to the settings.
#[derive(Clone)]
pub(crate) struct WatchedFile {
    /// The absolute path.
    path: PathBuf,
    text: FileText,
    /// Whether the last text that could be read was not empty.
    has_had_content: bool,
}

impl WatchedFile {
    pub(super) fn new(path: PathBuf, text: FileText) -> Self {
        let has_had_content = matches!(&text, FileText::Text(text) if !text.is_empty());
        Self { path, text, has_had_content }
    }
}

/// The text of a file, or a message that explains why there is none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FileText {
    Text(String),
    Missing(String),
    /// The file cannot be read or watched, or looks half-written.
    Unreadable(String),
}

impl FileText {
    fn is_same(&self, other: &Self) -> bool {
        self == other || matches!((self, other), (Self::Missing(_), Self::Missing(_)))
    }
}

/// Keeps one OS watch for each path that leads to a file.
struct PathObserver {
    watcher: Box<dyn Watcher + Send>,
    /// The paths that `watcher` has. FSEvents would keep a path once for each time that it is added.
    registered: BTreeSet<PathBuf>,
    paths: Arc<Mutex<ObservedPaths>>,
}

/// What the [`PathObserver`] shares with the event handler.
#[derive(Default)]
struct ObservedPaths {
    /// For each file, the paths whose events matter: the file itself, and each directory and symlink that
    /// leads to it.
    by_file: Vec<BTreeSet<PathBuf>>,
    /// The paths that may have been replaced. A watch stays with the old file or directory, so it has to be
    /// renewed.
    replaced: BTreeSet<PathBuf>,
}

/// A file system event that affects the watched file, or a directory or symlink that leads to it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FileActivity {
    /// A process has written to the file, and may continue.
    Written,
    /// A process has closed the file that it had opened for writing.
    Closed,
    /// Something was created, removed or renamed, so the path may now lead to a different file.
    Replaced,
    Other,
}

impl FileWatcher {
    /// Starts a thread that calls `changed` with the texts of all `files` whenever one of them has changed.
    pub(crate) fn start(
        files: &[WatchedFile],
        changed: impl Fn(&[FileText]) + Send + 'static,
    ) -> Result<Self, Error> {
        let invalid = |file: &WatchedFile, error| Error::InvalidSetting {
            setting: "file",
            reason: cannot_observe(&file.path, &error),
        };
        let (sender, events) = unbounded();
        let paths = Arc::default();
        let watcher = notify::recommended_watcher(handler(sender, Arc::clone(&paths)))
            .map_err(|error| invalid(&files[0], error))?;
        let mut observer = PathObserver { watcher: Box::new(watcher), registered: BTreeSet::new(), paths };
        for (file, result) in files.iter().zip(observer.observe_all(files)) {
            result.map_err(|error| invalid(file, error))?;
        }

        let observer = Arc::new(Mutex::new(observer));
        let reader = ReaderThread {
            files: files.to_vec(),
            observer: Arc::downgrade(&observer),
            events,
            last: vec![FileActivity::Other; files.len()],
        };
        spawn("spinney-settings", move || _ = reader.run(&changed))
            .map_err(|source| Error::NoThread { source })?;
        Ok(Self(observer))
    }
}

/// Returns the callback for the `notify` crate. It classifies each event, and sends it once for each file
/// that it affects, with the number of that file. On platforms whose events lack exact paths, it does not
/// filter by path.
fn handler(
    sender: Sender<(usize, FileActivity)>,
    paths: Arc<Mutex<ObservedPaths>>,
) -> impl FnMut(notify::Result<Event>) {
    move |event| {
        // If events were lost, assume that anything may have been replaced.
        let event = event.ok().filter(|event| !event.need_rescan());
        let activity = match event.as_ref().map(|event| event.kind) {
            Some(EventKind::Access(AccessKind::Close(AccessMode::Write))) => FileActivity::Closed,
            // Otherwise, each time we read a file we would trigger another reload.
            Some(EventKind::Access(_)) => return,
            Some(EventKind::Modify(ModifyKind::Data(_))) if HAS_EXACT_EVENTS => FileActivity::Written,
            Some(EventKind::Modify(ModifyKind::Data(_) | ModifyKind::Metadata(_) | ModifyKind::Any)) => {
                FileActivity::Other
            }
            _ => FileActivity::Replaced,
        };

        let ObservedPaths { by_file, replaced } = &mut *paths.lock();
        let is_affected = |path: &&PathBuf| event.as_ref().is_none_or(|event| event.paths.contains(path));
        for (number, paths) in by_file.iter().enumerate() {
            if activity == FileActivity::Replaced {
                replaced.extend(paths.iter().filter(is_affected).cloned());
            }
            if !HAS_EXACT_EVENTS || paths.iter().any(|path| is_affected(&path)) {
                let _ = sender.send((number, activity));
            }
        }
    }
}

impl PathObserver {
    /// Brings the watches up to date, and returns for each file whether it is watched.
    fn observe_all(&mut self, files: &[WatchedFile]) -> Vec<notify::Result<()>> {
        self.paths.lock().by_file.resize(files.len(), BTreeSet::new());
        let replaced = std::mem::take(&mut self.paths.lock().replaced);
        self.unwatch(&|path| path.ancestors().any(|ancestor| replaced.contains(ancestor)));

        let results =
            files.iter().enumerate().map(|(number, file)| self.observe(number, &file.path)).collect();

        let needed = Vec::from_iter(self.paths.lock().by_file.iter().flatten().cloned());
        self.unwatch(&|path| !needed.iter().any(|needed| needed.starts_with(path)));
        results
    }

    fn watch(&mut self, path: &Path) -> notify::Result<()> {
        if !self.registered.contains(path) {
            self.watcher.watch(path, RecursiveMode::NonRecursive)?;
            self.registered.insert(path.to_owned());
        }
        Ok(())
    }

    fn unwatch(&mut self, is_obsolete: &dyn Fn(&Path) -> bool) {
        for path in Vec::from_iter(self.registered.iter().filter(|path| is_obsolete(path)).cloned()) {
            // The watch of a deleted path may be gone already.
            let _ = self.watcher.unwatch(&path);
            self.registered.remove(&path);
        }
    }

    /// Resolves `path` one component at a time, as far as it exists, and watches each directory and the file.
    /// A directory is watched before the next name is looked up in it, so that no change is missed.
    ///
    /// Fails only if the last directory cannot be watched, because its ancestors may legitimately be
    /// unreadable.
    fn observe(&mut self, number: usize, path: &Path) -> notify::Result<()> {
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
                    self.paths.lock().by_file[number].insert(next.clone());
                    result = self.watch(&here);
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
        let _ = self.watch(&here);
        self.paths.lock().by_file[number] = watched_paths;
        result
    }
}

/// State of the thread that reads the files.
struct ReaderThread {
    files: Vec<WatchedFile>,
    observer: Weak<Mutex<PathObserver>>,
    events: Receiver<(usize, FileActivity)>,
    /// The latest write, close or replacement of each file. If a writer may still be at work, the text may be
    /// incomplete.
    last: Vec<FileActivity>,
}

/// The error that stops the background thread after the [`FileWatcher`] was dropped.
struct WatcherDropped;

impl ReaderThread {
    fn run(mut self, changed: &dyn Fn(&[FileText])) -> Result<(), WatcherDropped> {
        loop {
            self.debounce()?;
            let texts = self.read_all()?;
            let is_new_error = |(file, text): (&WatchedFile, &FileText)| {
                !matches!(text, FileText::Text(_)) && !file.text.is_same(text)
            };
            let has_new_error = self.files.iter().zip(&texts).any(is_new_error);

            // We may have read a file in the middle of a write whose file system event has not arrived yet.
            // So wait briefly for such an event before passing the texts to the callback.
            if self.next_event(if has_new_error { ERROR_DELAY } else { DEBOUNCE })? {
                // Another file system event has arrived, so the text that we read may be incomplete. But the
                // events may never pause, for example if a process keeps rewriting the same text. So accept
                // the text anyway if a second read gives the same result.
                if !has_new_error && self.read_all()? == texts {
                    self.report(texts, changed);
                }
                continue;
            }

            self.report(texts, changed);
            let event = self.events.recv().map_err(|_| WatcherDropped)?;
            self.note(event);
        }
    }

    /// Passes `texts` to `changed`, unless the settings know them already.
    fn report(&mut self, texts: Vec<FileText>, changed: &dyn Fn(&[FileText])) {
        if self.files.iter().zip(&texts).any(|(file, text)| !file.text.is_same(text)) {
            changed(&texts);
        }
        for (file, text) in self.files.iter_mut().zip(texts) {
            if let FileText::Text(text) = &text {
                file.has_had_content = !text.is_empty();
            }
            file.text = text;
        }
    }

    /// Reads all files. First updates the watches, because a directory or symlink may have been replaced.
    fn read_all(&self) -> Result<Vec<FileText>, WatcherDropped> {
        let observed = self.observer.upgrade().ok_or(WatcherDropped)?.lock().observe_all(&self.files);
        let read = |(number, observed): (usize, notify::Result<()>)| match observed {
            Ok(()) => self.read(number),
            Err(error) => FileText::Unreadable(cannot_observe(&self.files[number].path, &error)),
        };
        Ok(observed.into_iter().enumerate().map(read).collect())
    }

    fn read(&self, number: usize) -> FileText {
        let file = &self.files[number];
        let last = self.last[number];

        match read_text(&file.path) {
            Err(error) => {
                let reason = format!(
                    "{error}. Its last values stay active: put it back, or restart the program without it"
                );
                if error.kind() == io::ErrorKind::NotFound {
                    FileText::Missing(reason)
                } else {
                    FileText::Unreadable(reason)
                }
            }
            Ok(_) if last == FileActivity::Written => FileText::Unreadable(
                "a program has written to it, but not closed it. Its last values stay active until then"
                    .into(),
            ),
            // A writer may just have truncated the file. Truncation matters only if values would be lost.
            Ok(text) if text.is_empty() && last != FileActivity::Closed && file.has_had_content => {
                FileText::Unreadable("it is empty. Its last values stay active until it has content".into())
            }
            Ok(text) => FileText::Text(text),
        }
    }

    /// Waits until no event has arrived for [`DEBOUNCE`], but no longer than [`DEBOUNCE_MAX`].
    fn debounce(&mut self) -> Result<(), WatcherDropped> {
        let latest = after(DEBOUNCE_MAX);
        loop {
            let event = select! {
                recv(self.events) -> event => event,
                recv(latest) -> _ => return Ok(()),
                default(DEBOUNCE) => return Ok(()),
            };
            self.note(event.map_err(|_| WatcherDropped)?);
        }
    }

    /// Waits for an event. Returns false if none comes within `limit`.
    fn next_event(&mut self, limit: Duration) -> Result<bool, WatcherDropped> {
        match self.events.recv_timeout(limit) {
            Ok(event) => self.note(event),
            Err(RecvTimeoutError::Timeout) => return Ok(false),
            Err(RecvTimeoutError::Disconnected) => return Err(WatcherDropped),
        }
        Ok(true)
    }

    fn note(&mut self, (number, activity): (usize, FileActivity)) {
        if activity != FileActivity::Other {
            self.last[number] = activity;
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

    /// Lists each path as often as it was added, as FSEvents does.
    #[derive(Clone, Default)]
    struct ListingWatcher(Arc<Mutex<Vec<PathBuf>>>);

    impl Watcher for ListingWatcher {
        fn new<F: notify::EventHandler>(_: F, _: notify::Config) -> notify::Result<Self> {
            Ok(Self::default())
        }

        fn watch(&mut self, path: &Path, _: RecursiveMode) -> notify::Result<()> {
            self.0.lock().push(path.to_owned());
            Ok(())
        }

        fn unwatch(&mut self, path: &Path) -> notify::Result<()> {
            self.0.lock().retain(|other| other != path);
            Ok(())
        }

        fn kind() -> notify::WatcherKind {
            notify::WatcherKind::NullWatcher
        }
    }

    #[test]
    fn each_path_is_watched_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().canonicalize().unwrap();
        let files =
            ["a", "b", "a"].map(|name| WatchedFile::new(path.join(name), FileText::Text(String::new())));
        let watcher = ListingWatcher::default();
        let mut observer = PathObserver {
            watcher: Box::new(watcher.clone()),
            registered: BTreeSet::new(),
            paths: Arc::default(),
        };

        for _ in 0..3 {
            observer.observe_all(&files);
            assert_eq!(watcher.0.lock().len(), path.ancestors().count() + 2);
            observer.paths.lock().replaced.insert(path.clone());
        }
        observer.observe_all(&files[..1]);
        assert!(!watcher.0.lock().contains(&path.join("b")));
    }

    #[test]
    fn a_read_does_not_cause_the_next_one() {
        let path = PathBuf::from("app.json");
        let paths =
            ObservedPaths { by_file: vec![BTreeSet::from([path.clone()])], ..ObservedPaths::default() };
        let (sender, events) = unbounded();
        let mut handle = handler(sender, Arc::new(Mutex::new(paths)));
        for access in [
            AccessKind::Open(AccessMode::Any),
            AccessKind::Close(AccessMode::Read),
            AccessKind::Close(AccessMode::Write),
        ] {
            handle(Ok(Event::new(EventKind::Access(access)).add_path(path.clone())));
        }
        assert!(events.try_iter().eq([(0, FileActivity::Closed)]));
    }
}
