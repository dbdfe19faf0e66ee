//! A settings file, which supplies the values that the store does not set.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use super::file_watcher::read_text;
use crate::base::node::Node;
use crate::error::Error;
use crate::settings::convert::content::{Children, Content};
use crate::settings::convert::names;
use crate::settings::edit::plan::are_single_items;
use crate::settings::live::directory;

/// A function that parses the text of a settings file into a tree of values, or returns an error message.
pub(crate) type Parse = dyn Fn(&str) -> Result<Content, String> + Send + Sync;

/// Describes where the settings file is and how to parse it.
pub(crate) struct FileOptions {
    pub(crate) path: PathBuf,
    pub(crate) parse: Box<Parse>,
    /// Whether a missing file counts as a file without values. Otherwise, it is an error.
    pub(crate) is_optional: bool,
}

/// A loaded settings file. A change is first parsed by [`FileLayer::reload`], and takes effect only when the
/// caller has validated it and calls [`FileLayer::accept`].
pub(crate) struct FileLayer {
    /// Path as the program gave it, for messages.
    pub(crate) path: PathBuf,
    /// Absolute path. It stays right if the program changes its working directory.
    pub(crate) absolute: PathBuf,
    parse: Box<Parse>,
    is_optional: bool,
    state: Mutex<FileState>,
}

struct FileState {
    /// The text of the settings file when it was last read, or the reason why reading failed. It is
    /// `Ok(None)` if the file is optional and was missing.
    text: Result<Option<String>, String>,
    /// The parsed content that the settings currently use.
    content: Arc<Content>,
    /// A newer version of the file that is not in use yet. It was parsed successfully, but may not be valid
    /// for the settings type.
    edited: Option<Arc<Content>>,
}

/// The outcome of reading the settings file again.
pub(crate) enum Reload {
    Unchanged,
    Changed,
    /// The settings file is unreadable, half-written, unparsable, or missing although it is required. Holds
    /// the reason. The file's previous values stay in use.
    Invalid(String),
}

impl FileLayer {
    pub(crate) fn read(options: FileOptions) -> Result<Self, Error> {
        let FileOptions { path, parse, is_optional } = options;
        let invalid = |reason| Error::InvalidSetting {
            setting: "file",
            reason: format!("{}: {reason}", path.display()),
        };
        let absolute = std::path::absolute(&path).map_err(|error| invalid(error.to_string()))?;

        let text = match read_text(&absolute) {
            Ok(text) => Some(text),
            Err(error) if is_optional && error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(invalid(error.to_string())),
        };
        let content = match &text {
            Some(text) => parse(text).map_err(invalid)?,
            None => Content::Missing(0),
        };

        let state = Mutex::new(FileState { text: Ok(text), content: Arc::new(content), edited: None });
        Ok(Self { state, path, absolute, parse, is_optional })
    }

    /// Parses the settings file's current `text`, unless it is unchanged. The result takes effect only when
    /// the caller has validated it and calls [`FileLayer::accept`].
    ///
    /// `text` is an error message if the file could not be read. A read or parse error discards any version
    /// that still awaits acceptance. A missing optional file counts as a file without values.
    pub(crate) fn reload(&self, text: Result<String, String>) -> Reload {
        // When an optional file is deleted, drop its values. Otherwise, a running process would differ from
        // one that restarts. Replacing the file is still safe, because the watcher reports a missing file
        // only after a delay.
        let text = match text {
            Err(_) if self.is_optional && matches!(self.absolute.try_exists(), Ok(false)) => Ok(None),
            text => text.map(Some),
        };
        if self.state.lock().text == text {
            return Reload::Unchanged;
        }

        let parsed = match &text {
            Ok(Some(text)) => catch_unwind(AssertUnwindSafe(|| (self.parse)(text)))
                .unwrap_or_else(|_| Err("the parser panicked".to_owned())),
            Ok(None) => Ok(Content::Missing(0)),
            Err(reason) => Err(reason.clone()),
        };

        let mut state = self.state.lock();
        state.text = text;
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

    /// Returns the parsed content that the settings currently use.
    pub(crate) fn content(&self) -> Arc<Content> {
        Arc::clone(&self.state.lock().content)
    }

    /// A change to the settings file takes effect only after validation. Returns the parsed version that has
    /// not passed it yet, if there is one.
    pub(crate) fn edited(&self) -> Option<Arc<Content>> {
        self.state.lock().edited.clone()
    }

    /// Starts using `edited`, a new version of the settings file that the caller has validated. If an even
    /// newer version was parsed in the meantime, that one still awaits validation.
    pub(crate) fn accept(&self, edited: Arc<Content>) {
        let mut state = self.state.lock();
        state.edited.take_if(|newest| Arc::ptr_eq(newest, &edited));
        state.content = edited;
    }
}

/// Returns a copy of the stored `node` in which missing values are filled in from the settings `file`. A
/// complete list in the store gets no items from the file.
pub(crate) fn fill_in_from_file(file: &Content, node: &Node) -> Node {
    merge(node, Some(file)).to_node(node.key())
}

/// Merges the stored `node` with the settings file's content at the same key. The store wins where both set a
/// value. A complete list in the store replaces the file's list instead of being merged with it.
fn merge(node: &Node, file: Option<&Content>) -> Content {
    let Some(file) = file else { return Content::of(node) };
    let can_merge = node.is_dir()
        && match file {
            Content::List(items) => {
                directory::is_missing(node) || are_single_items(node.children().map(Node::name), items.len())
            }
            _ => true,
        };
    let file_children = if can_merge { file.children() } else { None };
    let Some(mut lower) = file_children else {
        return if directory::is_missing(node) { file.clone() } else { Content::of(node) };
    };

    let mut children = Children::new();
    for child in node.children() {
        // Normalize the name before the lookup. A name such as `50%` is always percent-encoded in the file's
        // content, but may be unencoded in the store.
        let below = lower.remove(&*names::encode(&names::decode(child.name())));
        children.insert(child.name().to_owned(), merge(child, below));
    }
    children.extend(lower.into_iter().map(|(name, content)| (name, content.clone())));
    Content::Directory(children)
}
