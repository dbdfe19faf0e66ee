//! `get` and `ls`: read a key or a directory.

use std::borrow::Cow;
use std::io::{self, IsTerminal as _, Write};

use super::data_dir;
use super::history::at_index_failure;
use crate::cli::args::{Get, Ls};
use crate::cli::client::{ClientError, ClusterClient, GetRequest, ResponseNode};
use crate::cli::context::{self, CommandContext};
use crate::cli::failure::CommandFailure;
use crate::cli::output::{self, Format};
use crate::cli::terminal;

pub(crate) fn get(context: &CommandContext, get: &Get) -> Result<(), CommandFailure> {
    let request = GetRequest { sorted: get.sort, quorum: get.quorum, at: get.at, ..GetRequest::default() };
    let response = if let Some(path) = &get.data_dir {
        data_dir::get(path, &GetRequest { key: context::key(get.key.as_ref())?, ..request })?
    } else {
        let cluster = context.cluster()?;
        let request = GetRequest { key: context::key(get.key.as_ref())?, ..request };
        cluster.get(&request, context.deadline()).map_err(|error| match (get.at, &get.key) {
            (Some(_), Some(key)) => at_index_failure(&error, key),
            _ => CommandFailure::server(&error),
        })?
    };
    if response.node.dir {
        return Err(CommandFailure::plain(format_args!("{}: is a directory", response.node.key)));
    }
    if response.node.is_value_lossy {
        return Err(CommandFailure::plain(format_args!(
            "{}: the value is not UTF-8, which the v2 API cannot send; use etcdctl's v3 API, or `spinney export --data-dir DIR --format yaml`",
            response.node.key
        )));
    }
    Ok(output::show(&mut io::stdout().lock(), &response, &context.format)?)
}

pub(crate) fn ls(context: &CommandContext, ls: &Ls) -> Result<(), CommandFailure> {
    let key = ls.key.as_ref().map_or(&b"/"[..], |key| key.as_encoded_bytes());
    let request = GetRequest {
        key,
        recursive: ls.recursive,
        sorted: ls.sort,
        quorum: ls.quorum,
        ..GetRequest::default()
    };
    let response = match &ls.data_dir {
        Some(path) => data_dir::get(path, &request)?,
        None => {
            let cluster = context.cluster()?;
            cluster.get(&request, context.deadline()).map_err(|error| {
                slash_hint(context, &cluster, key, &error).unwrap_or_else(|| CommandFailure::server(&error))
            })?
        }
    };

    let mut out = io::BufWriter::new(io::stdout().lock());
    if context.format == Format::Simple {
        // Escape control characters for a terminal, but give scripts the exact keys.
        let shown: fn(&str) -> Cow<'_, str> =
            if io::stdout().is_terminal() { terminal::name } else { |key| Cow::Borrowed(key) };
        if !response.node.dir {
            writeln!(out, "{}", shown(&response.node.key))?;
        }
        list(&mut out, &response.node, ls.slash, shown)?;
    } else {
        output::show(&mut out, &response, &context.format)?;
    }
    Ok(out.flush()?)
}

/// Returns `error` with a hint if the user may read the directory `key` only as `key/`, as with the usual permission
/// `/app/*`. Only a terminal gets the hint, so that scripts see the same requests and errors as with etcdctl.
pub(super) fn slash_hint(
    context: &CommandContext,
    cluster: &ClusterClient,
    key: &[u8],
    error: &ClientError,
) -> Option<CommandFailure> {
    // Code 110 is etcd's "Unauthorized".
    if error.code() != Some(110) || key.ends_with(b"/") || !io::stderr().is_terminal() {
        return None;
    }
    let key = &[key, b"/"].concat();
    let response = cluster.get(&GetRequest { key, ..GetRequest::default() }, context.deadline());
    if !response.is_ok_and(|response| response.node.dir) {
        return None;
    }

    let failure = CommandFailure::server(error);
    let key = String::from_utf8_lossy(key);
    let hint =
        format!("You may read this directory only with a slash at its end: write {}", terminal::name(&key));
    Some(CommandFailure::with_code(format_args!("{}{hint}", failure.text()), failure.code()))
}

/// Prints the keys below `node`, each directory before its children. `shown` escapes the keys for a terminal.
fn list(
    out: &mut impl Write,
    node: &ResponseNode,
    slash: bool,
    shown: fn(&str) -> Cow<'_, str>,
) -> io::Result<()> {
    for child in &node.nodes {
        let end = if child.dir && slash { "/" } else { "" };
        writeln!(out, "{}{end}", shown(&child.key))?;
        list(out, child, slash, shown)?;
    }
    Ok(())
}
