//! A file as a layer below the store's values.
//!
//! The watcher observes the directory of the file, because editors and Kubernetes replace files instead of
//! writing to them. If there are links in the path, it also observes their directories and their targets. After a pause
//! without events, the file is read, and its text is compared with the last one. So each replacement is one update, and
//! no half-written file is applied.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use crossbeam_channel::{Receiver, after, select, unbounded};
use notify::event::AccessKind;
use notify::{EventKind, RecommendedWatcher, RecursiveMode, Watcher};
use parking_lot::Mutex;

use super::directory;
use super::ser::Content;
use crate::error::Error;
use crate::key::Key;
use crate::node::Node;
use crate::threads::spawn;
use crate::tree::Value;
use crate::types::Index;

/// Time without events after which the file is read.
const PAUSE: Duration = Duration::from_millis(100);

/// Maximum time until the file is read although other files of its directory change all the time.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// Maximum number of links in a path, as in Linux.
const LINKS_MAX: usize = 40;

/// Number of reads after an event until a file counts as missing. A link can appear before its target.
const READS_MAX: usize = 15;

/// Watcher of the directories with the file. The thread that reads the file ends when it is dropped.
pub(super) type FileWatcher = Arc<Mutex<RecommendedWatcher>>;

/// Function that turns the text of the file into content.
pub(super) type Parse = dyn Fn(&str) -> Result<Content, String> + Send + Sync;

/// Layer from a file.
pub(super) struct FileLayer {
    /// Path as the program gave it, for messages.
    pub(super) path: PathBuf,
    /// Absolute path. It stays right if the program changes its working directory.
    pub(super) absolute: PathBuf,
    parse: Box<Parse>,
    state: Mutex<State>,
}

struct State {
    /// Text of the last read. `None` if the file is missing.
    text: Option<String>,
    /// Content in force.
    content: Arc<Content>,
    /// Content of a newer text, until it is in force. It can be parsed, but may not fit the type.
    edited: Option<Arc<Content>>,
}

/// Result of another look at the file.
pub(super) enum Reload {
    Unchanged,
    Changed,
    /// The file is missing, or its text cannot be parsed: the old content stays.
    Invalid(String),
    /// The file may be there in a moment.
    NotYet,
}

impl FileLayer {
    /// Reads the file.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidSetting`] if the file cannot be read or parsed.
    pub(super) fn read(path: PathBuf, parse: Box<Parse>) -> Result<Self, Error> {
        let invalid = |reason| Error::InvalidSetting {
            setting: "file",
            reason: format!("{}: {reason}", path.display()),
        };
        let absolute = std::path::absolute(&path).map_err(|error| invalid(error.to_string()))?;
        let text = read_text(&absolute).map_err(|error| invalid(error.to_string()))?;
        let content = Arc::new(parse(&text).map_err(invalid)?);
        let state = Mutex::new(State { text: Some(text), content, edited: None });
        Ok(Self { state, path, absolute, parse })
    }

    /// Reads the file again. If `is_last`, no further read follows without an event.
    pub(super) fn reload(&self, is_last: bool) -> Reload {
        let text = match read_text(&self.absolute) {
            Ok(text) => text,
            Err(_) if !is_last => return Reload::NotYet,
            Err(error) => {
                let mut state = self.state.lock();
                state.edited = None;
                let was_there = state.text.take().is_some();
                let reason = format!(
                    "{error}. Its last values stay in force: put it back, or restart the program without it"
                );
                return if was_there { Reload::Invalid(reason) } else { Reload::Unchanged };
            }
        };
        if self.state.lock().text.as_ref() == Some(&text) {
            return Reload::Unchanged;
        }
        let parsed = catch_unwind(AssertUnwindSafe(|| (self.parse)(&text)));
        let parsed = parsed.unwrap_or_else(|_| Err("the parser panicked".to_owned()));
        let mut state = self.state.lock();
        state.text = Some(text);
        match parsed {
            Ok(content) => {
                state.edited = Some(Arc::new(content));
                Reload::Changed
            }
            Err(reason) => {
                state.edited = None;
                Reload::Invalid(reason)
            }
        }
    }

    /// Returns the content in force.
    pub(super) fn content(&self) -> Arc<Content> {
        Arc::clone(&self.state.lock().content)
    }

    /// Returns the content of a newer text that is not in force.
    pub(super) fn edited(&self) -> Option<Arc<Content>> {
        self.state.lock().edited.clone()
    }

    /// Puts `edited` in force.
    pub(super) fn accept(&self, edited: Arc<Content>) {
        let mut state = self.state.lock();
        state.edited.take_if(|newest| Arc::ptr_eq(newest, &edited));
        state.content = edited;
    }

    /// Starts a thread that calls `changed` after each change of the file at the absolute `path`, until the
    /// watcher is dropped. While the result is [`Reload::NotYet`], it calls `changed` again. The argument tells
    /// whether this is the last call.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidSetting`] if the system cannot observe the directory, and [`Error::NoThread`].
    pub(super) fn follow(
        path: &Path,
        changed: impl Fn(bool) -> Reload + Send + 'static,
    ) -> Result<FileWatcher, Error> {
        let directory = path.parent().unwrap_or(path);
        let invalid = |error: notify::Error| Error::InvalidSetting {
            setting: "file",
            reason: format!("cannot observe {}: {error}", directory.display()),
        };
        let (sender, events) = unbounded();
        let watcher = notify::recommended_watcher(move |event: notify::Result<notify::Event>| {
            // Each read opens the file, and must not cause the next one.
            if !event.is_ok_and(|event| matches!(event.kind, EventKind::Access(AccessKind::Open(_)))) {
                let _ = sender.send(());
            }
        })
        .map_err(invalid)?;
        let watcher = Arc::new(Mutex::new(watcher));
        watcher.lock().watch(directory, RecursiveMode::NonRecursive).map_err(invalid)?;
        observe_links(&watcher, path);
        let (path, weak) = (path.to_owned(), Arc::downgrade(&watcher));
        let changed = move |is_last| {
            // The target of a changed link can be in another directory.
            weak.upgrade().iter().for_each(|watcher| observe_links(watcher, &path));
            changed(is_last)
        };
        spawn("spinney-settings", move || run(&events, changed))
            .map_err(|source| Error::NoThread { source })?;
        Ok(watcher)
    }
}

/// Observes the directories of all links in `path`, and of their targets. If the system cannot, changes in the directory
/// of the file are still followed.
fn observe_links(watcher: &FileWatcher, path: &Path) {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let target = |link: &Path| Some((link.to_owned(), fs::read_link(link).ok()?));
        let Some((link, target)) = path.ancestors().find_map(target) else { return };
        let (Some(above), Ok(below)) = (link.parent(), path.strip_prefix(&link)) else { return };
        let mut resolved = above.join(target);
        resolved.extend(below);
        for directory in [Some(above), resolved.parent()].into_iter().flatten() {
            let _ = watcher.lock().watch(directory, RecursiveMode::NonRecursive);
        }
        path = resolved;
    }
}

/// Reads a file in UTF-8. Editors of Windows add a byte order mark, which parsers reject.
fn read_text(path: &Path) -> io::Result<String> {
    let text = fs::read_to_string(path)?;
    Ok(text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text))
}

/// Waits for events, then for a pause, and calls `changed`.
fn run(events: &Receiver<()>, changed: impl Fn(bool) -> Reload) {
    while events.recv().is_ok() {
        for read in 1..=READS_MAX {
            let latest = after(DELAY_MAX);
            loop {
                select! {
                    recv(events) -> event => if event.is_err() { return },
                    recv(latest) -> _ => break,
                    default(PAUSE) => break,
                }
            }
            if !matches!(changed(read == READS_MAX), Reload::NotYet) {
                break;
            }
        }
    }
}

/// Returns `node` with the values of `content` that it does not have. A list in `node` replaces the one in
/// `content`.
pub(super) fn below(content: &Content, node: &Node) -> Node {
    let mut entries = Vec::new();
    merge(node.key(), Some(node), Some(content), &mut entries);
    directory::build(node.key(), entries, Index::default())
}

fn child_of<'a>(content: &'a Content, name: &str) -> Option<&'a Content> {
    match content {
        Content::Directory(children) => children.get(name),
        Content::Value(_) | Content::List(_) => None,
    }
}

/// Adds the entries of both layers to `entries`: `node` is above `content`.
fn merge(key: &Key, node: Option<&Node>, content: Option<&Content>, entries: &mut Vec<(Key, Option<Value>)>) {
    let mut add = |key: &Key, value: Option<&[u8]>| entries.push((key.clone(), value.map(Value::new)));
    let names: Vec<String> = match (node, content) {
        (Some(node), _) if !node.is_dir() => return add(key, Some(node.value())),
        (None, Some(Content::Value(value))) => return add(key, Some(value)),
        (None, Some(Content::List(items))) => {
            add(key, None);
            for (n, item) in items.iter().enumerate() {
                if let Ok(child) = key.join(&n.to_string()) {
                    merge(&child, None, Some(item), entries);
                }
            }
            return;
        }
        (node, Some(Content::Directory(children))) => {
            let stored = node.into_iter().flat_map(Node::children).map(|node| node.name().to_owned());
            stored.filter(|name| !children.contains_key(name)).chain(children.keys().cloned()).collect()
        }
        (Some(node), _) => node.children().map(|node| node.name().to_owned()).collect(),
        (None, None) => return,
    };
    add(key, None);
    for name in names {
        let Ok(child) = key.join(&name) else { continue };
        let below = content.and_then(|content| child_of(content, &name));
        merge(&child, node.and_then(|node| node.child(&name)), below, entries);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_does_not_cause_the_next_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("app.json");
        fs::write(&path, "1").unwrap();
        let ((read, reads), file) = (unbounded(), path.clone());
        let changed = move |_| {
            fs::read_to_string(&file).unwrap();
            let _ = read.send(());
            Reload::Changed
        };
        let _watcher = FileLayer::follow(&path, changed).unwrap();
        fs::write(&path, "2").unwrap();
        reads.recv().unwrap();
        // A busy machine may need several pauses for the events of the write.
        let has_stopped = (0..60).any(|_| reads.recv_timeout(5 * PAUSE).is_err());
        assert!(has_stopped, "the file is read again and again after one write");
    }
}
