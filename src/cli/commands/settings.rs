//! `settings`: shows which version of their settings the running applications use, and where each value comes
//! from.
//!
//! A *replica* is one running instance of such an application. It is either a member of the cluster, or a
//! mirror that follows a member.

use std::io::{self, Write as _};

use crate::base::model::key::Key;
use crate::cli::args::Settings;
use crate::cli::context::CommandContext;
use crate::cli::failure::CommandFailure;
use crate::cli::output::{self, Format};
use crate::cli::terminal;
use crate::settings::Overview;

pub(crate) fn run(context: &CommandContext, settings: &Settings) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let found = cluster.settings(settings.dir.as_encoded_bytes(), context.deadline());
    let found = found.map_err(|error| CommandFailure::server(&error))?;

    let mut out = io::BufWriter::new(anstream::stdout().lock());
    if context.format == Format::Json {
        writeln!(out, "{}", output::json(&found))?;
        return Ok(out.flush()?);
    }

    if found.members.is_empty() {
        let dir = settings.dir.to_string_lossy();
        let outline = cluster.outline(dir.as_bytes(), context.deadline()).unwrap_or_default();
        let requested = Key::parse(&dir).ok();
        let mut below = outline.directories.clone();
        below.retain(|known| requested.as_ref().is_some_and(|requested| known.is_below(requested)));
        if !below.is_empty() {
            for dir in below {
                let found = cluster.settings(dir.as_bytes(), context.deadline());
                show_directory(&mut out, &dir, &found.map_err(|error| CommandFailure::server(&error))?)?;
            }
            return Ok(out.flush()?);
        }

        let known: Vec<_> = outline.directories.iter().map(ToString::to_string).collect();
        let hint = format!("; replicas report only while they run, and have used {}", terminal::list(&known));
        let dir = terminal::name(&dir);
        let hint = if known.is_empty() { "" } else { &hint };
        return Err(CommandFailure::plain(format_args!("no member has settings in {dir}{hint}")));
    }

    for member in &found.members {
        let guard = if member.has_guard { "guard" } else { "no guard" };
        let lost = if member.is_reachable { "" } else { ", not reachable" };
        let name = replicas(&member.member, member.mirrors);
        writeln!(out, "{name}: index {} is in force, {guard}{lost}", member.index)?;
        if let Some(problem) = &member.problem {
            let reason = terminal::lines(&problem.reason);
            // If the problem's index is newer than the settings in use, the replica has rejected an edit in
            // the store. Otherwise, the problem is in its local settings file.
            let refused = if problem.index > member.index {
                format!("index {}", problem.index)
            } else {
                "its file".to_owned()
            };
            writeln!(out, "  refuses {refused}: {}: {reason}", terminal::name(&problem.key))?;
        }
    }
    show_keys(&mut out, &found)?;
    Ok(out.flush()?)
}

/// Prints one line that says how many replicas follow `dir`, and whether any of them refuses an edit.
fn show_directory(out: &mut impl io::Write, dir: &Key, found: &Overview) -> io::Result<()> {
    let replicas = match found.members.iter().map(|row| row.mirrors.max(1)).sum::<u64>() {
        0 => "no replica".to_owned(),
        1 => "1 replica".to_owned(),
        count => format!("{count} replicas"),
    };
    write!(out, "{}: {replicas}", terminal::name(dir))?;
    if let Some(problem) = found.members.iter().find_map(|row| row.problem.as_ref()) {
        write!(out, ", refused: {}: {}", terminal::name(&problem.key), terminal::lines(&problem.reason))?;
    }
    writeln!(out)
}

/// Prints each setting with the sources of its value, followed by the keys that no replica recognises.
fn show_keys(out: &mut impl io::Write, found: &Overview) -> io::Result<()> {
    let total: u64 = found.members.iter().map(|row| row.mirrors.max(1)).sum();
    let width = found.keys.keys().map(|key| terminal::name(key).chars().count()).max().unwrap_or(0).min(60);
    writeln!(out)?;
    for (key, origins) in &found.keys {
        write!(out, "{:width$}", terminal::name(key))?;
        for (origin, list) in origins {
            write!(out, "  {}", terminal::name(origin.name()))?;

            // Name the replicas only if some of them take the value from elsewhere.
            if list.iter().map(|group| group.mirrors.max(1)).sum::<u64>() < total {
                let names: Vec<_> = list.iter().map(|group| replicas(&group.member, group.mirrors)).collect();
                write!(out, " ({})", names.join(", "))?;
            }
        }
        writeln!(out)?;
    }

    for (key, nearest) in &found.unknown {
        writeln!(out, "no replica knows {}{}", terminal::name(key), hint(nearest.as_ref()))?;
    }
    for unknown in &found.unknown_local {
        let what = match &unknown.local.variable {
            Some(name) => format!("the environment variable {}", terminal::name(name)),
            None => format!("{} in the file", terminal::name(&unknown.local.key)),
        };
        let names: Vec<_> =
            unknown.replicas.iter().map(|group| replicas(&group.member, group.mirrors)).collect();
        writeln!(out, "no replica knows {what} ({}){}", names.join(", "), hint(unknown.nearest.as_ref()))?;
        if unknown.local.variable.is_none() {
            for file in found.unknown_files.get(&unknown.local.key).into_iter().flatten() {
                writeln!(out, "  it is set in {}", terminal::name(file))?;
            }
        }
    }
    for group in &found.unreported {
        let name = replicas(&group.member, group.mirrors);
        writeln!(out, "{name}: no keys are reported, so unknown keys cannot be detected")?;
    }
    if found.is_truncated {
        writeln!(out, "further keys are left out: the list has reached its limit")?;
    }
    Ok(())
}

/// Returns a "did you mean" suffix that suggests `nearest`, the known key most similar to an unknown key. The
/// suffix is empty if there is no such key.
fn hint(nearest: Option<&Key>) -> String {
    match nearest {
        Some(nearest) => format!(": did you mean {}?", terminal::name(nearest)),
        None => String::new(),
    }
}

/// Returns a label for the output: the member's name if `mirrors` is 0, and otherwise a phrase such as "3
/// mirrors of NAME".
fn replicas(member: &str, mirrors: u64) -> String {
    match mirrors {
        0 => terminal::name(member).into_owned(),
        1 => format!("1 mirror of {}", terminal::name(member)),
        _ => format!("{mirrors} mirrors of {}", terminal::name(member)),
    }
}
