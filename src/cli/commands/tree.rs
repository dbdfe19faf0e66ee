//! `tree`: draws the keys below a directory.

use std::io::{self, IsTerminal as _, Write};

use anstyle::{AnsiColor, Style};

use super::history::at_index_failure;
use super::read::slash_hint;
use crate::base::node::list::sort_items;
use crate::cli::args::Tree;
use crate::cli::client::{GetRequest, ResponseNode};
use crate::cli::context::CommandContext;
use crate::cli::failure::CommandFailure;
use crate::cli::output::{self, Format, count};
use crate::cli::secrets::SecretMask;
use crate::cli::terminal;
use crate::cli::transfer::document;
use crate::state::tree::v3;

/// Directories are shown in bold blue, as in the Unix command `ls`.
const DIRECTORY: Style = AnsiColor::Blue.on_default().bold();
/// The style of the tree's branch lines, and of annotations such as TTLs.
const DIMMED: Style = Style::new().dimmed();

pub(crate) fn run(context: &CommandContext, tree: &Tree) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let key = tree.key.as_encoded_bytes();
    let get =
        GetRequest { key, recursive: true, sorted: true, hidden: true, at: tree.at, ..GetRequest::default() };
    let response = cluster.get(&get, context.deadline());
    let mut response = response.map_err(|error| {
        slash_hint(context, &cluster, key, &error).unwrap_or_else(|| at_index_failure(&error, &tree.key))
    })?;
    if !tree.all && remove_hidden(&mut response.node) && io::stderr().is_terminal() {
        eprintln!("names that begin with _ are hidden: --all shows them");
    }

    let mask = &SecretMask::new(context, &cluster, key);
    let mut out = io::BufWriter::new(anstream::stdout().lock());
    if context.format == Format::Json {
        mask.redact(&mut response.node);
        prune(&mut response.node, tree.depth, tree.keys_only);
        writeln!(out, "{}", output::json(&response))?;
        return Ok(out.flush()?);
    }

    let root = &response.node;
    let name = if root.key.is_empty() { "/" } else { &root.key };
    describe(&mut out, root, name, tree, mask)?;
    let mut printer = TreePrinter { out, tree, mask, directories: 0, values: 0 };
    printer.children(root, "", 1)?;

    let TreePrinter { mut out, directories, values, .. } = printer;
    if root.dir {
        writeln!(
            out,
            "\n{}, {}",
            count(directories, "directory", "directories"),
            count(values, "value", "values")
        )?;
    }
    Ok(out.flush()?)
}

/// Removes the hidden nodes below `node`, whose names begin with `_`. Keeps nodes whose name begins with `_`
/// only because it encodes a key of the v3 API. Returns whether anything was removed.
fn remove_hidden(node: &mut ResponseNode) -> bool {
    let before = node.nodes.len();
    node.nodes.retain(|child| {
        let is_hidden = child.key.rsplit('/').next().is_some_and(|name| name.starts_with('_'));
        !is_hidden || v3::other_key(&child.key).is_some()
    });
    let mut has_removed = node.nodes.len() < before;
    for child in &mut node.nodes {
        has_removed |= remove_hidden(child);
    }
    has_removed
}

/// Applies the display options to JSON output: removes the nodes more than `depth` levels below `node`, and
/// clears all values if `keys_only` is set.
fn prune(node: &mut ResponseNode, depth: Option<usize>, keys_only: bool) {
    if keys_only {
        node.value.clear();
    }
    if depth == Some(0) {
        node.nodes.clear();
    }
    for child in &mut node.nodes {
        prune(child, depth.map(|depth| depth - 1), keys_only);
    }
}

/// Draws a tree of keys, and counts its directories and values for the summary line.
struct TreePrinter<'a, W> {
    out: W,
    tree: &'a Tree,
    mask: &'a SecretMask,
    directories: usize,
    values: usize,
}

impl<W: Write> TreePrinter<'_, W> {
    /// Draws the children of `node`, on lines that start with `margin`.
    fn children(&mut self, node: &ResponseNode, margin: &str, level: usize) -> io::Result<()> {
        let mut children = Vec::from_iter(node.nodes.iter().map(|child| (document::name(&child.key), child)));
        sort_items(&mut children);

        let mut children = children.into_iter().peekable();
        while let Some((name, child)) = children.next() {
            let is_last = children.peek().is_none();
            let (branch, below) = if is_last { ("└── ", "    ") } else { ("├── ", "│   ") };
            if child.dir {
                self.directories += 1;
            } else {
                self.values += 1;
            }

            // Nodes beyond the depth limit are not drawn, but still count in the summary.
            if self.tree.depth.is_some_and(|depth| level > depth) {
                self.children(child, margin, level + 1)?;
                continue;
            }

            write!(self.out, "{DIMMED}{margin}{branch}{DIMMED:#}")?;
            describe(&mut self.out, child, name, self.tree, self.mask)?;
            self.children(child, &format!("{margin}{below}"), level + 1)?;
        }
        Ok(())
    }
}

/// Prints one line for a node, with its name, value and remaining TTL. If the v3 API knows the node under a
/// different key, that key is shown as well.
fn describe(
    out: &mut impl Write,
    node: &ResponseNode,
    name: &str,
    tree: &Tree,
    mask: &SecretMask,
) -> io::Result<()> {
    let name = terminal::name(name);
    if node.dir {
        let slash = if name == "/" { "" } else { "/" };
        write!(out, "{DIRECTORY}{name}{slash}{DIRECTORY:#}")?;
    } else {
        write!(out, "{name}")?;
        if !tree.keys_only {
            write!(out, " = {}", mask.excerpt(&node.key, node.is_secret, node.value.as_bytes()))?;
        }
    }
    if !node.dir
        && let Some(key) = v3::other_key(&node.key)
    {
        write!(out, " {DIMMED}(v3 key {}){DIMMED:#}", terminal::quoted(&key))?;
    }
    if node.ttl > 0 {
        write!(out, " {DIMMED}({} s left){DIMMED:#}", node.ttl)?;
    }
    writeln!(out)
}
