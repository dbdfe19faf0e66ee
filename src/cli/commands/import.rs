//! `import`: changes the keys below a directory to those in a file.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::path::{self, Path};

use super::confirm::confirm;
use super::export::{directory, reject_empty_key};
use crate::cli::args::{Import, ImportMode};
use crate::cli::context::CommandContext;
use crate::cli::failure::{Failure, exit};
use crate::cli::output::{after_change, before_change, count};
use crate::cli::terminal;
use crate::cli::transfer::apply::{ApplyOptions, IndexChange, apply, check, transactions};
use crate::cli::transfer::backend::{Backend, Found};
use crate::cli::transfer::current::{Content as CurrentContent, Current};
use crate::cli::transfer::document::{Children, Document, below, name};
use crate::cli::transfer::formats::{self, Content, Doubt, Metadata, Selection};
use crate::cli::transfer::moves::follow_moves;
use crate::cli::transfer::plan::{ImportPlan, ImportRules, Lifetimes};
use crate::cli::transfer::report::{left_behind, show_kept, show_left_behind};
use crate::cli::verdict::{self, Undo};

/// Content of a file besides its keys, for [`import_source`].
#[derive(Default)]
pub(super) struct Source {
    /// Remaining TTLs, from a snapshot or a file of `export --all`. `None` for other files.
    pub(super) lifetimes: Option<Lifetimes>,
    /// Index of the store that the file is from. Only files of `export --all` and dumps of etcd have one.
    pub(super) index: Option<u64>,
    /// Notes to print before the changes.
    pub(super) notes: Vec<String>,
    pub(super) doubt: Option<Doubt>,
    /// The only key or directory that the file covers, if that is not the whole target.
    pub(super) scope: Option<String>,
    /// Keys of the source that the file lacks, since they are not UTF-8.
    pub(super) omitted: Vec<String>,
    /// Keys of the file whose TTL a client of the source renewed.
    pub(super) renewed: BTreeSet<String>,
    /// Whether the names of existing keys replace those of the file, which come from variables.
    pub(super) adapts_names: bool,
}

pub(crate) fn run(context: &CommandContext, import: &Import) -> Result<(), Failure> {
    reject_empty_key(&import.key)?;
    let key = directory(&import.key)?;
    let Content { document, metadata, notes, doubt, scope, has_variable_names } = read(import, &key)?;
    let complete = import.mode.complete;
    let file = shown(&import.file);
    let wanted = match document {
        Some(document) => document,
        None if complete => Document::Directory(Children::new()),
        None => {
            let like = doubt
                .filter(|doubt| *doubt == Doubt::NO_KEYS)
                .map_or("after a failed export", |_| "a dump with a mistyped prefix");
            let notes: String = notes.iter().map(|note| format!("{note}\n")).collect();
            return Err(Failure::plain(format_args!(
                "{notes}nothing was changed: {file} is empty, as {like}; use --complete to import it as an empty directory"
            )));
        }
    };
    let mut backend = Backend::open(context, import.data_dir.as_deref())?;
    // A file of `export --all` has the exact names.
    let adapts_names = has_variable_names && metadata.is_none();
    let lifetimes = metadata.as_ref().map(|metadata| lifetimes(&key, &metadata.ttl));
    let Metadata { index, omitted, renewed, .. } = metadata.unwrap_or_default();
    let omitted = omitted.iter().map(|path| absolute(&key, path)).collect();
    let renewed = renewed.iter().map(|path| absolute(&key, path)).collect();
    let source = Source { lifetimes, index, notes, doubt, scope, omitted, renewed, adapts_names };
    import_source(context, &mut backend, &key, &import.file, wanted, source, &import.mode)
}

/// Changes the keys below `key` to the `wanted` ones of `file`: prints the changes, asks for confirmation and applies
/// them.
pub(super) fn import_source(
    context: &CommandContext,
    backend: &mut Backend<'_>,
    key: &str,
    file: &Path,
    mut wanted: Document,
    source: Source,
    mode: &ImportMode,
) -> Result<(), Failure> {
    let Source { mut lifetimes, index: source_index, notes, doubt, scope, omitted, renewed, adapts_names } =
        source;
    let ImportMode { prune, yes, dry_run, one_by_one, hidden, complete } = *mode;
    let Found { node: mut current, index, .. } = backend.read(key, false)?;
    if let Some(current) = &mut current {
        if adapts_names {
            formats::adapt_variables(&mut wanted, current);
        }
        follow_moves(&mut wanted, current, &mut lifetimes);
        add_hidden(backend, key, &wanted, current)?;
        if let Some(scope) = &scope {
            narrow(current, scope);
        }
    }
    let left_behind = left_behind(omitted, current.as_ref());
    // etcd has no leases. After the way back from Spinney, its clients go on to renew the copied keys.
    let has_renewed =
        !renewed.is_empty() || current.iter().flat_map(Current::leaves).any(Current::is_renewed);
    let changes_renewed = has_renewed && backend.is_etcd();
    // A file that is ahead of the store is no earlier export of it.
    let stale = if changes_renewed || source_index > Some(index) { BTreeSet::new() } else { renewed };
    let rules =
        ImportRules { prune, lifetimes, copies_store: source_index.is_some(), changes_renewed, stale };
    let plan = ImportPlan::new(key, current.as_ref(), &wanted, rules).map_err(Failure::plain)?;
    let to = source_index.max(last_created_in_order(&wanted)).filter(|to| *to > index);

    let options = ApplyOptions { one_by_one, with_hidden: hidden };
    let mask = backend.mask(context, key)?;
    let show = || {
        let mut out = io::BufWriter::new(anstream::stdout().lock());
        notes.iter().try_for_each(|note| writeln!(out, "{note}"))?;
        if let Some(scope) = scope.as_ref().filter(|_| prune) {
            writeln!(out, "--prune applies only to {}, which the dump covers", terminal::name(scope))?;
        }
        plan.show(&mut out, &mask)?;
        show_kept(&mut out, &plan, key, prune)?;
        show_left_behind(&mut out, &left_behind)?;
        match to {
            Some(to) => writeln!(out, "the index changes from {index} to {to}, as in the source")?,
            None if plan.steps.is_empty() && !(left_behind.is_empty() && plan.leased.is_empty()) => {}
            None if plan.steps.is_empty() => {
                let is_same = plan.kept.is_empty() && plan.kept_bytes.is_empty();
                let state =
                    if is_same { "already matches the file" } else { "already has all keys of the file" };
                writeln!(out, "{} {state}", terminal::name(scope.as_deref().unwrap_or(key)))?;
            }
            None if source_index.is_some() => {
                writeln!(
                    out,
                    "the file has an index, so the history ends: `revert` cannot undo these changes"
                )?;
            }
            None => {}
        }
        let transactions = transactions(&plan.steps, options);
        if transactions > 1 && !one_by_one {
            writeln!(out, "too large for one transaction: the changes take {transactions} transactions")?;
        }
        out.flush()
    };
    before_change(show())?;
    if plan.steps.is_empty() && to.is_none() {
        return if dry_run && !left_behind.is_empty() {
            Err(Failure::silent(exit::BAD_ARGUMENTS))
        } else {
            Ok(())
        };
    }
    check(backend, &plan.steps, options)?;
    if let Some(doubt) = doubt.filter(|_| !complete) {
        check_doubt(&plan, doubt, file)?;
    }
    if dry_run {
        return Err(Failure::silent(exit::BAD_ARGUMENTS));
    }
    if !yes {
        confirm(&format!("Make {}?", count(plan.steps.len(), "change", "changes")))?;
    }
    backend.create()?;
    let index_change = IndexChange { from: index, to, ends_history: source_index.is_some() };
    apply_and_report(context, backend, key, &plan, options, index_change)
}

/// Applies the changes below `key`, and prints the result and the verdict of the replicas.
fn apply_and_report(
    context: &CommandContext,
    backend: &Backend<'_>,
    key: &str,
    plan: &ImportPlan,
    options: ApplyOptions,
    index_change: IndexChange,
) -> Result<(), Failure> {
    // An import that fails halfway may have changed settings already. So the error is returned after the verdict.
    let applied = apply(backend, &plan.steps, options, index_change);
    let undo = if applied.is_err() {
        Undo::Manual
    } else if index_change.ends_history || index_change.to.is_some() {
        Undo::Impossible
    } else {
        Undo::Automatic
    };
    let print = || {
        let index = applied?;
        let changes = count(plan.steps.len(), "change", "changes");
        after_change(writeln!(io::stdout(), "{changes} made; the index is {index}"))
    };

    if let Some(cluster) = backend.cluster() {
        verdict::finish(context, cluster, key.as_bytes(), undo, print)?;
    } else {
        print()?;
        verdict::warn_without_server(context);
    }
    Ok(())
}

/// Rejects changes that lose data if `file` is incomplete.
fn check_doubt(plan: &ImportPlan, doubt: Doubt, file: &Path) -> Result<(), Failure> {
    let (loss, why) = match doubt {
        Doubt::Keys(why) | Doubt::Values(why) if plan.removals() > 0 => {
            (format!("--prune would remove {}", count(plan.removals(), "key", "keys")), why)
        }
        Doubt::Values(why) if plan.replacements() > 0 => {
            (format!("{} would become empty", count(plan.replacements(), "value", "values")), why)
        }
        _ => return Ok(()),
    };
    Err(Failure::plain(format_args!(
        "nothing was changed: {loss}, but {} may be incomplete: {why}; use --complete if it is complete",
        shown(file)
    )))
}

/// Returns the name of a file for messages.
fn shown(file: &Path) -> path::Display<'_> {
    if file == Path::new("-") { Path::new("stdin").display() } else { file.display() }
}

/// Reads the file.
fn read(import: &Import, key: &str) -> Result<Content, Failure> {
    let path = import.file.as_path();
    let wrong = |what: String| Failure::plain(format_args!("{}: {what}", shown(path)));
    let is_stdin = path == Path::new("-");
    if !is_stdin {
        check_path(path, &import.key).map_err(wrong)?;
    }
    let format = import.format.map_or_else(|| formats::from_file_name(path), Ok).map_err(wrong)?;
    let bytes = if is_stdin {
        let mut bytes = Vec::new();
        io::stdin().lock().read_to_end(&mut bytes).map(|_| bytes)
    } else {
        fs::read(path)
    };
    let text = formats::decode(bytes.map_err(|error| wrong(error.to_string()))?, format).map_err(wrong)?;
    let selection = Selection { document: import.document, env_prefix: import.env_prefix.as_deref() };
    formats::read_selected(&text, format, key, selection).map_err(|error| wrong(error.at(key)))
}

/// Rejects a missing file, and a directory, before the name decides about the format.
fn check_path(path: &Path, key: &OsStr) -> Result<(), String> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => Err("is a directory; name a file".to_owned()),
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound && Path::new(key).is_file() => {
            Err(format!("{error}; the key comes first, and then the file"))
        }
        Err(error) => Err(error.to_string()),
    }
}

/// Converts TTLs by path below the directory `key` to TTLs by key.
fn lifetimes(key: &str, ttls: &BTreeMap<String, u64>) -> Lifetimes {
    ttls.iter().map(|(path, ttl)| (absolute(key, path), *ttl)).collect()
}

/// Returns the key for a `path` below the directory `key`. The empty path is the directory.
fn absolute(key: &str, path: &str) -> String {
    if path.is_empty() { key.to_owned() } else { below(key, path) }
}

/// Returns the highest index in the name of a key that was created in order. New keys in such a directory
/// need a higher index, to get a new name that sorts last.
fn last_created_in_order(document: &Document) -> Option<u64> {
    const DIGITS: usize = 20;
    // The second range has the indexes of restored stores. Other numbers are timestamps or the like.
    let is_index =
        |number: &u64| matches!(number, 0..=1_000_000_000_000 | 1_700_000_000_000_000..=0x20_0000_0000_0000);
    let Document::Directory(children) = document else { return None };
    let index_of = |name: &str| name.parse().ok().filter(|index| name.len() == DIGITS && is_index(index));
    children.iter().map(|(name, child)| index_of(name).max(last_created_in_order(child))).max().flatten()
}

/// Leaves only the key `scope` in `current`, with the directories above it and the keys below it.
fn narrow(current: &mut Current, scope: &str) {
    let CurrentContent::Directory(nodes) = &mut current.content else { return };
    nodes.retain(|node| {
        scope.strip_prefix(&node.key).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    });
    nodes.iter_mut().filter(|node| node.key != scope).for_each(|node| narrow(node, scope));
}

/// Adds the hidden keys that the file contains to `current`. Recursive reads of a directory omit hidden keys.
fn add_hidden(
    backend: &Backend<'_>,
    key: &str,
    wanted: &Document,
    current: &mut Current,
) -> Result<(), Failure> {
    let (Document::Directory(children), CurrentContent::Directory(nodes)) = (wanted, &mut current.content)
    else {
        return Ok(());
    };
    for (child, _) in children.iter().filter(|(child, _)| child.starts_with('_')) {
        nodes.extend(backend.read(&below(key, child), false)?.node);
    }
    for node in nodes {
        let child = name(&node.key).to_owned();
        if let Some(wanted) = children.get(&child) {
            add_hidden(backend, &below(key, &child), wanted, node)?;
        }
    }
    Ok(())
}
