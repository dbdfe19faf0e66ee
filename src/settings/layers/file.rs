//! A file as a layer below the store's values.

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

/// Function that turns the text of the file into content.
pub(crate) type Parse = dyn Fn(&str) -> Result<Content, String> + Send + Sync;

/// A file that the program has named, before it is read.
pub(crate) struct FileOptions {
    pub(crate) path: PathBuf,
    pub(crate) parse: Box<Parse>,
    /// Whether a missing file counts as a file without values. Otherwise, it is an error.
    pub(crate) is_optional: bool,
}

pub(crate) struct FileLayer {
    /// Path as the program gave it, for messages.
    pub(crate) path: PathBuf,
    /// Absolute path. It stays right if the program changes its working directory.
    pub(crate) absolute: PathBuf,
    parse: Box<Parse>,
    is_optional: bool,
    state: Mutex<State>,
}

struct State {
    /// Text of the last read, or the reason why it failed. `Ok(None)` if an optional file was missing.
    text: Result<Option<String>, String>,
    /// Active content.
    content: Arc<Content>,
    /// Content of a newer text, until it becomes active. It can be parsed, but may not fit the type.
    edited: Option<Arc<Content>>,
}

/// Result of another look at the file.
pub(crate) enum Reload {
    Unchanged,
    Changed,
    /// The file is missing or incomplete, or its text cannot be parsed: the old content stays.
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

        let state = Mutex::new(State { text: Ok(text), content: Arc::new(content), edited: None });
        Ok(Self { state, path, absolute, parse, is_optional })
    }

    /// Takes the current `text` of the file, or the reason why there is none.
    pub(crate) fn reload(&self, text: Result<String, String>) -> Reload {
        // A deleted optional file takes its values with it. Otherwise, a running replica would differ from one
        // that restarts. The watcher reports a missing file only after a delay, so replacing the file is safe.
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

    /// Returns the active content.
    pub(crate) fn content(&self) -> Arc<Content> {
        Arc::clone(&self.state.lock().content)
    }

    /// Returns the content of a newer text that is not active.
    pub(crate) fn edited(&self) -> Option<Arc<Content>> {
        self.state.lock().edited.clone()
    }

    /// Activates `edited`.
    pub(crate) fn accept(&self, edited: Arc<Content>) {
        let mut state = self.state.lock();
        state.edited.take_if(|newest| Arc::ptr_eq(newest, &edited));
        state.content = edited;
    }
}

/// Returns `node` with the values of the `file` that it does not have.
pub(crate) fn below(file: &Content, node: &Node) -> Node {
    merge(node, Some(file)).to_node(node.key())
}

/// Returns the content of both layers. A whole list in `node` replaces the one in `file`.
fn merge(node: &Node, file: Option<&Content>) -> Content {
    let is_merged = |file: &&Content| match file {
        Content::List(items) => {
            directory::is_missing(node) || are_single_items(node.children().map(Node::name), items.len())
        }
        _ => true,
    };
    let Some(mut lower) = file.filter(|_| node.is_dir()).filter(is_merged).and_then(Content::children) else {
        return file.filter(|_| directory::is_missing(node)).cloned().unwrap_or_else(|| Content::of(node));
    };
    let mut children = Children::new();
    for child in node.children() {
        // A name such as `50%` is encoded in the file's content, but need not be in the store.
        let below = lower.remove(&*names::encode(&names::decode(child.name())));
        children.insert(child.name().to_owned(), merge(child, below));
    }
    children.extend(lower.into_iter().map(|(name, content)| (name, content.clone())));
    Content::Directory(children)
}
