//! `import`: makes the keys below a directory match the content of a file.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::path::{self, Path};

use super::confirm::confirm;
use super::export::{normalize_key, reject_empty_key};
use crate::cli::args::{Import, ImportMode, TextFormat};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, exit};
use crate::cli::output::{after_change, before_change, count};
use crate::cli::secrets::SecretMask;
use crate::cli::terminal;
use crate::cli::transfer::apply::{
    ApplyOptions, IndexChange, apply, check, reason_for_transactions, transactions,
};
use crate::cli::transfer::backend::{Backend, StoredSubtree};
use crate::cli::transfer::document::{Children, Document, Expansion, below, name};
use crate::cli::transfer::formats::{self, FileContent, Incompleteness, Metadata, Selection};
use crate::cli::transfer::plan::{
    ImportPlan, ImportRules, RemainingTtls, Source, follow_moves, left_behind, show_left_behind,
};
use crate::cli::transfer::queues;
use crate::cli::transfer::stored::{StoredContent, StoredNode};
use crate::cli::transfer::stored_spelling::{self, FileKeys, HiddenKeyPolicy};
use crate::cli::unrecorded;
use crate::cli::verdict::{self, Undo};

/// The exit code of a dry run that has found a difference, as in `diff`.
const EXIT_DIFFERENT: u8 = 1;

/// The exit code of a dry run in place of [`exit::BAD_ARGUMENTS`], which would look like a difference. `diff` uses it,
/// too.
const EXIT_NOT_COMPARED: u8 = 2;

/// Everything that an import needs to know about a file, apart from its keys and values.
#[derive(Default)]
pub(super) struct ImportSource {
    pub(super) kind: Source,
    /// The TTLs that the file records.
    pub(super) ttls: RemainingTtls,
    /// The index of the store that the file was exported from. Only files written by `export --all` and dumps
    /// of etcd record it.
    pub(super) index: Option<u64>,
    /// The keys that the file writes as lists.
    pub(super) lists: BTreeSet<String>,
    /// The values that repeat other values of the file.
    pub(super) expansions: Vec<Expansion>,
    /// The keys that the file sets to `null`.
    pub(super) nulls: BTreeSet<String>,
    /// Notes to print before the changes.
    pub(super) notes: Vec<String>,
    /// What the file contains, but the store cannot hold.
    pub(super) losses: Vec<String>,
    /// Set if the file shows signs of being incomplete.
    pub(super) incompleteness: Option<Incompleteness>,
    /// If the file is a dump of only one key or subdirectory within the target directory, this is that key.
    /// `--prune` removes nothing outside of it.
    pub(super) scope: Option<String>,
    /// The keys that the export left out of the file, because their name or value is not UTF-8.
    pub(super) omitted: Vec<String>,
    /// The keys in the file that a process was keeping alive at the time of the export.
    pub(super) renewed: BTreeSet<String>,
    /// The keys in the file whose values were masked in their source.
    pub(super) secrets: BTreeSet<String>,
    /// Whether the names in the file take the spelling of matching keys in the store. This is needed for
    /// names derived from environment variables, which have lost their original case.
    pub(super) adapts_names: bool,
    /// Set if the names in the file have been encoded, and so the store may [spell them differently](stored_spelling).
    pub(super) hidden_key_policy: Option<HiddenKeyPolicy>,
    /// Whether the keys are the entries of a table. A number in their names is then no index.
    pub(super) has_entries: bool,
    /// Whether the user has said that the directory is no table, although its stored values may look like one.
    pub(super) is_no_table: bool,
}

pub(crate) fn run(context: &CommandContext, import: &Import) -> Result<(), CommandFailure> {
    import_file(context, import).map_err(|failure| for_dry_run(failure, &import.mode))
}

/// Gives the failure of a dry run an exit code that differs from that for a difference, which has no text.
pub(super) fn for_dry_run(failure: CommandFailure, mode: &ImportMode) -> CommandFailure {
    if mode.dry_run && failure.code() == exit::BAD_ARGUMENTS && !failure.text().is_empty() {
        return CommandFailure::with_code(failure.text().trim_end(), EXIT_NOT_COMPARED);
    }
    failure
}

fn import_file(context: &CommandContext, import: &Import) -> Result<(), CommandFailure> {
    reject_empty_key(&import.key)?;
    let key = normalize_key(&import.key)?;
    let (content, format) = read(import, &key)?;
    let FileContent {
        document,
        without_value: nulls,
        is_dump,
        metadata,
        lists,
        notes,
        losses,
        incompleteness,
        scope,
        has_variable_names,
        secrets,
        expansions,
    } = content;
    let complete = import.mode.complete;
    let file = shown(&import.file);
    let mut wanted = match document {
        Some(document) => document,
        None if complete => Document::Directory(Children::new()),
        None => {
            let like = if incompleteness == Some(Incompleteness::NO_KEYS) {
                "a dump with a mistyped prefix"
            } else {
                "after a failed export"
            };
            let notes: String = notes.iter().map(|note| format!("{note}\n")).collect();
            return Err(CommandFailure::plain(format_args!(
                "{notes}nothing was changed: {file} is empty, as {like}; use --complete to import it as an empty directory"
            )));
        }
    };

    unrecorded::mark_queues(&mut wanted);

    let mut backend = Backend::open_for_import(context, import)?;
    // A file with metadata comes from `export --all`, which writes variables only if they preserve every name
    // exactly.
    let adapts_names = has_variable_names && metadata.is_none();
    let hidden_key_policy = if is_dump || metadata.is_some() || import.entries {
        None
    } else if format == TextFormat::Env {
        Some(HiddenKeyPolicy::Follow)
    } else if import.mode.prune && import.mode.hidden {
        Some(HiddenKeyPolicy::Replace)
    } else {
        Some(HiddenKeyPolicy::Refuse)
    };
    let kind = match metadata {
        None => Source::PlainFile,
        Some(Metadata { index: None, .. }) => Source::Backup,
        Some(_) => Source::StoreCopy,
    };
    let Metadata { index, ttl, omitted, renewed, .. } = metadata.unwrap_or_default();
    let omitted = omitted.iter().map(|path| absolute(&key, path)).collect();
    let renewed = renewed.iter().map(|path| absolute(&key, path)).collect();
    let source = ImportSource {
        kind,
        ttls: absolute_ttls(&key, &ttl),
        index,
        lists,
        nulls,
        notes,
        losses,
        incompleteness,
        scope,
        omitted,
        renewed,
        secrets: secrets.iter().map(|path| absolute(&key, path)).collect(),
        expansions,
        adapts_names,
        hidden_key_policy,
        has_entries: import.entries,
        is_no_table: import.no_entries,
    };
    import_source(context, &mut backend, &key, &import.file, wanted, source, &import.mode)
}

/// Makes the keys below `key` match `wanted`, the content of `file`. Plans and prints the changes, asks the
/// user for confirmation, and applies them.
pub(super) fn import_source(
    context: &CommandContext,
    backend: &mut Backend<'_>,
    key: &str,
    file: &Path,
    mut wanted: Document,
    source: ImportSource,
    mode: &ImportMode,
) -> Result<(), CommandFailure> {
    let ImportSource {
        kind,
        mut ttls,
        index: source_index,
        mut lists,
        mut nulls,
        notes,
        mut losses,
        incompleteness,
        scope,
        omitted,
        renewed,
        mut secrets,
        expansions,
        adapts_names,
        hidden_key_policy,
        has_entries,
        is_no_table,
    } = source;
    let ImportMode { prune, yes, dry_run, one_by_one, hidden, complete, partial } = *mode;

    if let Some(queue) = backend.queue_above(key)? {
        return Err(inside_queue(key, queue));
    }

    // Read the stored keys, and adjust both sides so that they can be compared name by name.
    let StoredSubtree { node: mut current, index, has_hidden } = backend.read(key, true)?;
    if let Some(current) = &mut current {
        let mut keys = FileKeys { nulls: &mut nulls, lists: &mut lists, secrets: &mut secrets };
        if adapts_names {
            formats::adapt_variables(&mut wanted, current, &mut keys);
        }
        if let Some(hidden_key_policy) = hidden_key_policy {
            stored_spelling::follow(&mut wanted, current, hidden_key_policy, &mut keys)
                .map_err(|reason| CommandFailure::plain(format_args!("nothing was changed: {reason}")))?;
        }
        follow_moves(&mut wanted, current, &mut ttls);
        if !has_hidden {
            add_hidden(backend, key, &wanted, current)?;
        }
        if let Some(scope) = &scope {
            narrow(current, scope);
        }
    }
    let left_behind = left_behind(omitted, current.as_ref());

    // If the file is an earlier export of this store, the processes that kept keys alive may be gone, so those keys are
    // skipped. A file whose index is ahead of the store, or that goes to etcd, is a migration. Its clients move, too, and
    // go on renewing their keys.
    let is_migration = || source_index > Some(index) || backend.is_etcd();
    let stale = if renewed.is_empty() || is_migration() { BTreeSet::new() } else { renewed };
    let outline = backend.outline(key)?;
    let rules = ImportRules {
        prune,
        prunes_hidden: hidden,
        settings: outline.directories.clone(),
        lists,
        nulls,
        source: kind,
        ttls,
        stale,
        has_entries,
        named: Some(key.to_owned()),
        index,
    };
    let mut plan = ImportPlan::new(key, current.as_ref(), &wanted, rules).map_err(CommandFailure::plain)?;
    plan.keep_secrets(&secrets, &expansions, current.as_ref(), &outline);
    losses.extend(plan.losses());

    // The store's index must reach the index of the source, and any index in the name of an in-order key.
    // `to` is `None` if it is high enough already.
    let in_order_index = if has_entries { None } else { last_created_in_order(&wanted) };
    let to = source_index.max(in_order_index).filter(|to| *to > index);

    // A ticket keeps the tokens of its task growing, but only until the task is finished, and a revert or another import can
    // bring it back. An index above all tokens covers that, too.
    let last_token = Some(plan.last_token()).filter(|token| *token > to.unwrap_or(index));

    // Show the plan to the user.
    let options = ApplyOptions { one_by_one, with_hidden: hidden };
    let mask = SecretMask::of(context, outline);
    let show = || {
        let mut out = io::BufWriter::new(anstream::stdout().lock());
        for note in &notes {
            writeln!(out, "{note}")?;
        }
        if prune && let Some(scope) = &scope {
            writeln!(out, "--prune applies only to {}, which the dump covers", terminal::name(scope))?;
        }
        plan.show(&mut out, &mask)?;
        plan.show_kept(&mut out, key, prune)?;
        if partial {
            losses.iter().try_for_each(|loss| writeln!(out, "omitted {loss}"))?;
        }
        show_left_behind(&mut out, &left_behind)?;
        match to {
            Some(to) => writeln!(out, "the index changes from {index} to {to}, as in the source")?,
            // Some keys were skipped, so do not claim that the store matches the file.
            None if plan.steps.is_empty()
                && !(left_behind.is_empty()
                    && plan.leased.is_empty()
                    && plan.kept_queues.is_empty()
                    && losses.is_empty()) => {}
            None if plan.steps.is_empty() => {
                let is_same = plan.kept.is_empty() && plan.kept_bytes.is_empty();
                let state =
                    if is_same { "already matches the file" } else { "already has all keys of the file" };
                writeln!(out, "{} {state}", terminal::name(scope.as_deref().unwrap_or(key)))?;
            }
            None if source_index.is_some() => {
                writeln!(out, "the file has an index, so watches cannot resume from before these changes")?;
            }
            None => {}
        }
        if let Some(token) = last_token {
            writeln!(
                out,
                "the index rises to the tasks' last fencing token, {token}, if you may write all keys"
            )?;
        }
        let transactions = transactions(&plan.steps, options);
        if transactions > 1 && !one_by_one {
            let reason = reason_for_transactions(&plan.steps);
            writeln!(out, "{reason}: the changes take {transactions} transactions")?;
        }
        out.flush()
    };
    before_change(show())?;

    if !partial && !losses.is_empty() {
        let lines: String = losses.iter().map(|loss| format!("cannot import {loss}\n")).collect();
        return Err(CommandFailure::plain(format_args!(
            "{lines}nothing was changed; use --partial to import the rest"
        )));
    }
    if !is_no_table {
        plan.check_entries()
            .map_err(|reason| CommandFailure::plain(format_args!("nothing was changed: {reason}")))?;
    }

    // A dry run reports through its exit status whether the store differs from the file.
    if plan.steps.is_empty() && to.is_none() {
        return if dry_run && !left_behind.is_empty() {
            Err(CommandFailure::silent(EXIT_DIFFERENT))
        } else {
            Ok(())
        };
    }

    check(backend, &plan.steps, options)?;
    if !complete && let Some(incompleteness) = incompleteness {
        check_incomplete_file(&plan, incompleteness, file, prune)?;
    }
    if dry_run {
        return Err(CommandFailure::silent(EXIT_DIFFERENT));
    }

    if !yes {
        confirm(&format!("Make {}?", count(plan.steps.len(), "change", "changes")))?;
    }
    backend.create()?;
    let index_change = IndexChange { from: index, to, ends_history: source_index.is_some() };
    let applied = apply_and_report(context, backend, key, &plan, options, index_change);

    // The tasks are imported, so this is no failure. A user may also lack the permission to raise the index.
    if let (Ok(()), Some(token)) = (&applied, last_token)
        && backend.apply(&[], false, last_token).is_err()
    {
        let risk = "so a revert or another import of these tasks could repeat a fencing token";
        after_change(writeln!(io::stderr(), "warning: the index could not be raised to {token}, {risk}"))?;
    }
    applied
}

/// Returns the refusal to copy `key`, which belongs to `queue`.
pub(super) fn inside_queue(key: &str, queue: &str) -> CommandFailure {
    let [key, queue] = [key, queue].map(terminal::name);
    CommandFailure::plain(format_args!(
        "nothing was changed: {key} belongs to the queue {queue}, which is written only as a whole; name {queue} instead"
    ))
}

/// Applies the plan and prints the result. If service replicas read their settings from the changed keys,
/// also reports whether they accepted the new values.
fn apply_and_report(
    context: &CommandContext,
    backend: &Backend<'_>,
    key: &str,
    plan: &ImportPlan,
    options: ApplyOptions,
    index_change: IndexChange,
) -> Result<(), CommandFailure> {
    // An import that fails halfway may have changed settings already. So hold back its error, and still check
    // whether the replicas that use those settings accept them.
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

    match backend.cluster() {
        Some(cluster) => Ok(verdict::finish(context, cluster, key.as_bytes(), undo, print)?),
        None => print(),
    }
}

/// Fails if `file`, which looks incomplete, would cause keys to be removed or values to be emptied.
fn check_incomplete_file(
    plan: &ImportPlan,
    incompleteness: Incompleteness,
    file: &Path,
    prune: bool,
) -> Result<(), CommandFailure> {
    let (loss, why) = match incompleteness {
        Incompleteness::MissingKeys(why) | Incompleteness::MissingValues(why) if plan.removals() > 0 => {
            let cause = if prune { "--prune" } else { "the import" };
            (format!("{cause} would remove {}", count(plan.removals(), "key", "keys")), why)
        }
        Incompleteness::MissingValues(why) if plan.replacements() > 0 => {
            (format!("{} would become empty", count(plan.replacements(), "value", "values")), why)
        }
        Incompleteness::MissingValues(why) => ("the new keys would be empty".to_owned(), why),
        Incompleteness::Truncated(why) => ("keys would be missing".to_owned(), why),
        Incompleteness::MissingKeys(_) => return Ok(()),
    };
    Err(CommandFailure::plain(format_args!(
        "nothing was changed: {loss}, but {} may be incomplete: {why}; use --complete if it is complete",
        shown(file)
    )))
}

/// Returns the name of a file for messages.
fn shown(file: &Path) -> path::Display<'_> {
    if file == Path::new("-") { Path::new("stdin").display() } else { file.display() }
}

/// Reads and parses the file to import, or stdin if the file name is `-`. Also returns its format.
fn read(import: &Import, key: &str) -> Result<(FileContent, TextFormat), CommandFailure> {
    let path = import.file.as_path();
    let failed = |what: String| CommandFailure::plain(format_args!("{}: {what}", shown(path)));
    let is_stdin = path == Path::new("-");
    if !is_stdin {
        check_path(path, &import.key).map_err(failed)?;
    }
    let format = match import.format {
        Some(format) => format,
        None => formats::from_file_name(path).map_err(failed)?,
    };

    let bytes = if is_stdin {
        let mut bytes = Vec::new();
        io::stdin().lock().read_to_end(&mut bytes).map(|_| bytes)
    } else {
        fs::read(path)
    };
    let text = formats::decode(bytes.map_err(|error| failed(error.to_string()))?, format).map_err(failed)?;
    let selection = Selection {
        document: import.document,
        env_prefix: import.env_prefix.as_deref(),
        as_entries: import.entries,
    };
    let content =
        formats::read_selected(&text, format, key, selection).map_err(|error| failed(error.at(key)))?;
    Ok((content, format))
}

/// Fails if `path` is missing or is a directory. This runs before the format is inferred from the name, which
/// would give a less helpful error. `key` is used to detect that the user swapped the two arguments.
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

/// Converts a map of TTLs whose paths are relative to the directory `key` into one with full keys.
fn absolute_ttls(key: &str, ttls: &BTreeMap<String, u64>) -> RemainingTtls {
    ttls.iter().map(|(path, ttl)| (absolute(key, path), *ttl)).collect()
}

/// Joins the directory `key` and the relative `path`. An empty path means the directory itself.
fn absolute(key: &str, path: &str) -> String {
    if path.is_empty() { key.to_owned() } else { below(key, path) }
}

/// Returns the highest index among the names of the in-order keys in `document`, or `None` if there are none.
///
/// An in-order key is named after the index at which it was created, padded to 20 digits.
/// The store's index must be raised to this number, so that new keys sort after the imported ones. The tickets
/// of a queue do not count, because they get new names.
fn last_created_in_order(document: &Document) -> Option<u64> {
    const DIGITS: usize = 20;
    // The first range covers ordinary indexes, and the second covers stores that were restored from a backup.
    // A number outside both is probably something else, such as a timestamp.
    let is_index =
        |number: &u64| matches!(number, 0..=1_000_000_000_000 | 1_700_000_000_000_000..=0x20_0000_0000_0000);
    let Document::Directory(children) = document else { return None };

    let mut highest = None;
    let is_queue = queues::is_marked(children);
    for (name, child) in children.iter().filter(|(name, _)| !(is_queue && queues::is_part(name))) {
        if name.len() == DIGITS
            && let Ok(index) = name.parse()
            && is_index(&index)
        {
            highest = highest.max(Some(index));
        }
        highest = highest.max(last_created_in_order(child));
    }
    highest
}

/// Removes everything from `current` except the key `scope`, its ancestors and its descendants.
fn narrow(current: &mut StoredNode, scope: &str) {
    let StoredContent::Directory(nodes) = &mut current.content else { return };
    nodes.retain(|node| {
        scope.strip_prefix(&node.key).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    });
    for node in nodes {
        if node.key != scope {
            narrow(node, scope);
        }
    }
}

/// Reads each hidden key that the file (`wanted`) mentions from the store, and adds it to `current`. This is
/// necessary because etcd cannot list hidden keys, whose names begin with `_`.
fn add_hidden(
    backend: &Backend<'_>,
    key: &str,
    wanted: &Document,
    current: &mut StoredNode,
) -> Result<(), CommandFailure> {
    let (Document::Directory(children), StoredContent::Directory(nodes)) = (wanted, &mut current.content)
    else {
        return Ok(());
    };

    for child in children.keys() {
        if child.starts_with('_')
            && let Some(node) = backend.read(&below(key, child), false)?.node
        {
            nodes.push(node);
        }
    }

    for node in nodes {
        let child = name(&node.key).to_owned();
        if let Some(wanted) = children.get(&child) {
            add_hidden(backend, &below(key, &child), wanted, node)?;
        }
    }
    Ok(())
}
