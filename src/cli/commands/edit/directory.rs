//! Edits a directory as one YAML document, which is written as by `export` and saved as by `import --prune`.
//!
//! The text is compared with the keys as they were when the editor was opened. So only the user's own changes
//! are written, and a key that another client has added meanwhile is not pruned.

use std::io::{self, Write as _};

use super::{EditTarget, Editable, SaveError};
use crate::cli::args::TextFormat;
use crate::cli::commands::export::plain_document;
use crate::cli::failure::CommandFailure;
use crate::cli::output::before_change;
use crate::cli::transfer::apply::{ApplyOptions, transactions};
use crate::cli::transfer::current::{StoredContent, StoredNode};
use crate::cli::transfer::document::{Document, below, name};
use crate::cli::transfer::formats::{self, Selection};
use crate::cli::transfer::plan::{ImportPlan, ImportRules};
use crate::cli::transfer::report::show_kept;
use crate::state::tree::v3::ESCAPE;

const HEADING: &str = "# Your changes are saved as one edit. A key that you remove here is deleted.\n\
    # Hidden keys, keys with a TTL or a lease, and binary values are not shown, and stay as they are.\n";

pub(super) struct EditedDirectory<'a> {
    target: &'a EditTarget<'a>,
    key: String,
    before: StoredNode,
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
        Ok(Self { target, key, before, document })
    }

    /// Plans the changes that lead to `wanted`, and prints them after the parser's `notes`.
    fn plan(&self, wanted: &Document, notes: &[String]) -> Result<ImportPlan, CommandFailure> {
        let mut before = self.before.clone();
        leave_out_hidden(&mut before, Some(wanted), false);
        let rules = ImportRules { prune: true, ..ImportRules::default() };
        let plan = ImportPlan::new(&self.key, Some(&before), wanted, rules).map_err(CommandFailure::plain)?;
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
            let reason = "nothing was changed: the text is empty; write {} to delete all keys";
            return Err(SaveError::Empty(CommandFailure::plain(reason)));
        };
        if wanted == self.document {
            return Ok(None);
        }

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

/// Removes the hidden keys from `stored` that `wanted` does not name. The editor has not shown them, so they
/// must not be pruned. It does show the escaped names of v3 keys. `is_hidden` tells whether `stored` itself is.
fn leave_out_hidden(stored: &mut StoredNode, wanted: Option<&Document>, is_hidden: bool) {
    let StoredContent::Directory(nodes) = &mut stored.content else { return };
    nodes.retain_mut(|node| {
        let name = name(&node.key);
        let is_hidden = is_hidden || name.starts_with('_') && !name.starts_with(ESCAPE);
        let wanted = match wanted {
            Some(Document::Directory(children)) => children.get(name),
            _ => None,
        };
        leave_out_hidden(node, wanted, is_hidden);
        !is_hidden || wanted.is_some()
    });
}
