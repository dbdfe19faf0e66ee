//! Edits a directory as one YAML document, which is written as by `export` and saved as by `import --prune`.
//!
//! The text is compared with the keys as they were when the editor was opened. So only the user's own changes
//! are written, and a key that another client has added meanwhile is not pruned.

use std::io::{self, Write as _};

use super::{EditTarget, Editable, SaveError};
use crate::cli::args::TextFormat;
use crate::cli::commands::export::plain_document;
use crate::cli::failure::{CommandFailure, exit};
use crate::cli::output::before_change;
use crate::cli::terminal;
use crate::cli::transfer::apply::{ApplyOptions, transactions};
use crate::cli::transfer::current::{StoredContent, StoredNode};
use crate::cli::transfer::document::{Children, Document, below, name};
use crate::cli::transfer::formats::{self, Selection};
use crate::cli::transfer::plan::{ImportPlan, ImportRules};
use crate::cli::transfer::report::show_kept;
use crate::state::tree::v3::ESCAPE;

const HEADING: &str = "# Your changes are saved as one edit. A key that you remove here is deleted.\n\
    # Hidden keys, keys with a TTL or a lease, and binary values are not shown, and stay as they are.\n";

const NEW_HEADING: &str = "# This directory is new. Write its keys as YAML, such as `port: 8080`.\n";

pub(super) struct EditedDirectory<'a> {
    target: &'a EditTarget<'a>,
    key: String,
    /// `None` if the directory does not exist yet.
    before: Option<StoredNode>,
    /// The part of `before` that the editor shows.
    document: Document,
}

impl<'a> EditedDirectory<'a> {
    pub(super) fn read(target: &'a EditTarget<'a>, key: String) -> Result<Self, CommandFailure> {
        let gone = || CommandFailure::plain(format_args!("another client has just removed {}", target.shown));
        // The usual permission `/app/*` covers `/app/`, but not `/app`.
        let before =
            target.backend.read(&below(&key, ""), true)?.node.filter(StoredNode::is_dir).ok_or_else(gone)?;
        let document = plain_document(&key, before.clone(), TextFormat::Yaml).ok_or_else(gone)?;
        Ok(Self { target, key, before: Some(before), document })
    }

    pub(super) fn new(target: &'a EditTarget<'a>, key: String) -> Self {
        Self { target, key, before: None, document: Document::Directory(Children::new()) }
    }

    /// Fails if another client has changed what the user has changed in `wanted`. The transaction checks only the
    /// keys that it writes, so it would miss that a list was renumbered, or that their directory was removed.
    fn check_conflicts(&self, wanted: &Document) -> Result<(), SaveError> {
        let stored = self.target.backend.read(&below(&self.key, ""), true).map_err(SaveError::Refused)?;
        let current = stored.node.and_then(|node| plain_document(&self.key, node, TextFormat::Yaml));
        let shown = self.before.as_ref().map(|_| &self.document);
        match find_conflict(&self.key, [shown, Some(wanted), current.as_ref()]) {
            Some(key) => Err(SaveError::Conflict(CommandFailure::with_code(
                format_args!("{} is no longer what the editor has shown", terminal::name(&key)),
                exit::SERVER_ERROR,
            ))),
            None => Ok(()),
        }
    }

    /// Plans the changes that lead to `wanted`, and prints them after the parser's `notes`.
    fn plan(&self, wanted: &Document, notes: &[String]) -> Result<ImportPlan, CommandFailure> {
        if let Some(key) = self.before.as_ref().and_then(|before| find_unseen(before, &self.document, wanted))
        {
            return Err(CommandFailure::plain(format_args!(
                "{} exists, but was not shown, because it is hidden or binary, or has a TTL or a lease; remove it \
                 from the text, and change that key by itself",
                terminal::name(key)
            )));
        }

        let mut before = self.before.clone();
        before.iter_mut().for_each(leave_out_hidden);
        let rules = ImportRules { prune: true, ..ImportRules::default() };
        let plan =
            ImportPlan::new(&self.key, before.as_ref(), wanted, rules).map_err(CommandFailure::plain)?;
        if transactions(&plan.steps, ApplyOptions { one_by_one: false, with_hidden: false }) > 1 {
            return Err(CommandFailure::plain(
                "the changes do not fit into one transaction; save the text with `spinney import --prune`",
            ));
        }

        let mask = self.target.backend.mask(self.target.context, &self.key)?;
        let show = || {
            let mut out = io::BufWriter::new(anstream::stdout().lock());
            for note in notes {
                writeln!(out, "{note}")?;
            }
            plan.show(&mut out, &mask)?;
            show_kept(&mut out, &plan, &self.key, true)?;
            out.flush()
        };
        before_change(show())?;
        Ok(plan)
    }
}

impl Editable for EditedDirectory<'_> {
    const SUFFIX: &'static str = ".yaml";

    fn text(&self) -> Result<String, CommandFailure> {
        if self.before.is_none() {
            return Ok(NEW_HEADING.to_owned());
        }
        let text = formats::write(&self.document, None, TextFormat::Yaml, true)
            .map_err(|error| CommandFailure::plain(error.at(&self.key)))?;
        Ok(format!("{HEADING}{text}"))
    }

    fn save(&self, text: &str) -> Result<Option<u64>, SaveError> {
        // Editors on Windows may add a byte order mark.
        let text = text.trim_start_matches('\u{feff}');
        let content = formats::read_selected(text, TextFormat::Yaml, &self.key, Selection::default())
            .map_err(|error| SaveError::Refused(CommandFailure::plain(error.at(&self.key))))?;
        let Some(wanted) = content.document else {
            let purpose = if self.before.is_some() { "to delete all keys" } else { "for an empty directory" };
            let reason = format!("nothing was changed: the text is empty; write {{}} {purpose}");
            return Err(SaveError::Empty(CommandFailure::plain(reason)));
        };
        if !content.without_value.is_empty() {
            return Err(SaveError::Refused(CommandFailure::plain(format_args!(
                "there is no value for {}; put a value that begins with # in quotes, write \"\" for an empty one, or \
                 remove the line to delete the key",
                terminal::list(&content.without_value)
            ))));
        }
        if wanted == self.document && self.before.is_some() {
            return Ok(None);
        }

        self.check_conflicts(&wanted)?;
        let plan = self.plan(&wanted, &content.notes).map_err(SaveError::Refused)?;
        if plan.steps.is_empty() {
            return Ok(None);
        }
        Ok(Some(self.target.backend.apply(&plan.steps, false, None)?))
    }

    fn refresh_indexes(&mut self) {
        if let Ok(current) = Self::read(self.target, self.key.clone())
            && current.document == self.document
        {
            *self = current;
        }
    }
}

/// Returns a key below `stored` that `wanted` names although it is missing from `shown`. The user mistakes it
/// for a new key, so saving would replace a value, or prune a directory, that they have not seen.
fn find_unseen<'a>(stored: &'a StoredNode, shown: &Document, wanted: &Document) -> Option<&'a str> {
    let StoredContent::Directory(nodes) = &stored.content else { return None };
    nodes.iter().find_map(|node| {
        let wanted = child(wanted, name(&node.key))?;
        match child(shown, name(&node.key)) {
            Some(shown) => find_unseen(node, shown, wanted),
            None => Some(node.key.as_str()),
        }
    })
}

/// Returns a key at or below `key` that has changed both from `shown` to `wanted`, and from `shown` to `current`.
///
/// A list counts as one value, because its indexes refer to other items after an insertion or a removal.
fn find_conflict(key: &str, [shown, wanted, current]: [Option<&Document>; 3]) -> Option<String> {
    use Document::Directory;

    if shown == wanted || shown == current {
        return None;
    }

    let is_list = shown.and_then(Document::elements).is_some();
    match (shown, wanted, current) {
        (Some(Directory(shown)), Some(Directory(wanted)), Some(Directory(current))) if !is_list => {
            let added = wanted.keys().filter(|name| !shown.contains_key(*name));
            shown.keys().chain(added).find_map(|name| {
                find_conflict(&below(key, name), [shown.get(name), wanted.get(name), current.get(name)])
            })
        }
        _ => Some(key.to_owned()),
    }
}

fn child<'a>(document: &'a Document, name: &str) -> Option<&'a Document> {
    let Document::Directory(children) = document else { return None };
    children.get(name)
}

/// Removes the hidden keys from `stored`. The editor has not shown them, so they must not be pruned. The
/// editor does show the escaped names of v3 keys.
fn leave_out_hidden(stored: &mut StoredNode) {
    let StoredContent::Directory(nodes) = &mut stored.content else { return };
    nodes.retain(|node| !name(&node.key).starts_with('_') || name(&node.key).starts_with(ESCAPE));
    nodes.iter_mut().for_each(leave_out_hidden);
}
