//! `rm` and `rmdir`: remove a key or a directory.

use std::io;

use super::data_dir;
use super::write::index;
use crate::cli::args::{Rm, Rmdir};
use crate::cli::client::{KeysResponse, Remove};
use crate::cli::context::{self, CommandContext};
use crate::cli::failure::CommandFailure;
use crate::cli::output::{self, Format};
use crate::cli::verdict::{self, Undo};

pub(crate) fn rm(context: &CommandContext, rm: &Rm) -> Result<(), CommandFailure> {
    match &rm.data_dir {
        Some(path) => print(context, &data_dir::remove(context, path, &request(rm)?)?),
        None => remove_node(context, &context.cluster()?, &request(rm)?),
    }
}

fn request(rm: &Rm) -> Result<Remove<'_>, CommandFailure> {
    Ok(Remove {
        key: context::key(rm.key.as_ref())?,
        dir: rm.dir,
        recursive: rm.recursive,
        prev_value: rm.with_value.as_ref().map_or(b"", |value| value.as_encoded_bytes()),
        prev_index: index(rm.with_index),
    })
}

pub(crate) fn rmdir(context: &CommandContext, key: &Rmdir) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let remove = Remove { key: context::key(key.key.as_ref())?, dir: true, ..Remove::default() };
    remove_node(context, &cluster, &remove)
}

/// Sends the request and prints the response.
fn remove_node(
    context: &CommandContext,
    cluster: &crate::cli::client::ClusterClient,
    remove: &Remove<'_>,
) -> Result<(), CommandFailure> {
    let answer =
        cluster.remove(remove, context.deadline()).map_err(|error| CommandFailure::server(&error))?;
    Ok(verdict::finish(context, cluster, remove.key, Undo::Automatic, || print(context, &answer))?)
}

fn print(context: &CommandContext, answer: &KeysResponse) -> Result<(), CommandFailure> {
    // A directory has no value to print.
    if answer.node.dir && context.format == Format::Simple {
        return Ok(());
    }
    Ok(output::show(&mut io::stdout().lock(), answer, &context.format)?)
}
