//! `settings`: shows on which members an edit of their settings is active.

use std::io::{self, Write as _};

use crate::cli::args::Settings;
use crate::cli::context::CommandContext;
use crate::cli::failure::Failure;
use crate::cli::output::{self, Format};
use crate::cli::terminal;

pub(crate) fn run(context: &CommandContext, settings: &Settings) -> Result<(), Failure> {
    let cluster = context.cluster()?;
    let found = cluster.settings(settings.dir.as_encoded_bytes(), context.deadline());
    let found = found.map_err(|error| Failure::server(&error))?;
    let mut out = io::BufWriter::new(anstream::stdout().lock());
    if context.format == Format::Json {
        writeln!(out, "{}", output::json(&found))?;
        return Ok(out.flush()?);
    }
    if found.members.is_empty() {
        let dir = settings.dir.to_string_lossy();
        return Err(Failure::plain(format_args!("no member has settings in {}", terminal::name(&dir))));
    }
    for member in &found.members {
        let guard = if member.has_guard { "guard" } else { "no guard" };
        let lost = if member.is_reachable { "" } else { ", not reachable" };
        let mirrors = match member.mirrors {
            None => String::new(),
            Some(1) => "1 mirror of ".to_owned(),
            Some(count) => format!("{count} mirrors of "),
        };
        writeln!(
            out,
            "{mirrors}{}: index {} is in force, {guard}{lost}",
            terminal::name(&member.member),
            member.index
        )?;
        if let Some(problem) = &member.problem {
            let reason = terminal::lines(&problem.reason);
            writeln!(out, "  refuses index {}: {}: {reason}", problem.index, terminal::name(&problem.key))?;
        }
    }
    Ok(out.flush()?)
}
