//! `set`, `mk`, `update`, `mkdir`, `setdir`, `updatedir`, `rm` and `rmdir`: write or remove a key or a
//! directory.

use std::ffi::OsString;
use std::io;

use super::data_dir;
use crate::base::model::key::Key;
use crate::cli::args::{Directory, Mk, Rm, Rmdir, Set, Update};
use crate::cli::client::{
    ClientError, ClusterClient, GetRequest, KeysResponse, PrevExist, PutRequest, RemoveRequest,
    whole_directory,
};
use crate::cli::context::{self, CommandContext};
use crate::cli::failure::{CommandFailure, SEE_HISTORY, exit};
use crate::cli::output::{self, Format};
use crate::cli::secrets::SecretMask;
use crate::cli::terminal::{self, shell_word};
use crate::cli::verdict::{self, Undo, VerdictFailure};
use crate::compat::url::clean_path;
use crate::settings::Outline;

pub(crate) fn set(context: &CommandContext, set: &Set) -> Result<(), CommandFailure> {
    let prev_value = set.swap_with_value.as_ref().map_or(&b""[..], |value| value.as_encoded_bytes());
    let put = PutRequest {
        ttl: set.ttl,
        prev_value,
        prev_index: index(set.swap_with_index),
        ..PutRequest::default()
    };
    let Some(path) = &set.data_dir else {
        return put_value(context, set.key.as_ref(), set.value.as_ref(), put);
    };

    let key = context::key(set.key.as_ref())?;
    let value = context::value(set.value.as_ref())?;
    let response = data_dir::set(context, path, &PutRequest { key, value: Some(&value), ..put })?;
    Ok(output::show(&mut io::stdout().lock(), &response, &context.format)?)
}

pub(crate) fn mk(context: &CommandContext, mk: &Mk) -> Result<(), CommandFailure> {
    let put =
        PutRequest { ttl: mk.ttl, exist: PrevExist::No, in_order: mk.in_order, ..PutRequest::default() };
    put_value(context, mk.key.as_ref(), mk.value.as_ref(), put)
}

pub(crate) fn update(context: &CommandContext, update: &Update) -> Result<(), CommandFailure> {
    let put = PutRequest { ttl: update.ttl, exist: PrevExist::Yes, ..PutRequest::default() };
    put_value(context, update.key.as_ref(), update.value.as_ref(), put)
}

/// Adds key and value to `put`, sends it and prints the response.
fn put_value(
    context: &CommandContext,
    key: Option<&OsString>,
    value: Option<&OsString>,
    put: PutRequest<'_>,
) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let key = context::key(key)?;
    let value = context::value(value)?;
    let put = PutRequest { key, value: Some(&value), ..put };
    let with_hint = |failure: CommandFailure| match edit_hint(context, &cluster, key) {
        Some(hint) => CommandFailure::with_code(format_args!("{}{hint}", failure.text()), failure.code()),
        None => failure,
    };

    let mut response = cluster.put(&put, context.deadline());
    redact_secrets(context, &cluster, key, put.prev_value, &mut response);
    let response = response.map_err(|error| match error.code() {
        // These codes are etcd's "Not a file" and "Not a directory", and the refusal of a guard.
        Some(102 | 104 | 209) if put.ttl == 0 => with_hint(write_failure(&cluster, &error)),
        _ => write_failure(&cluster, &error),
    })?;
    let print = || Ok(output::show(&mut io::stdout().lock(), &response, &context.format)?);
    verdict::finish(context, &cluster, key, Undo::Automatic, print).map_err(|failure| match failure {
        VerdictFailure::Reverted(failure) => with_hint(failure),
        VerdictFailure::Other(failure) => failure,
    })
}

fn write_failure(cluster: &ClusterClient, error: &ClientError) -> CommandFailure {
    CommandFailure::server(error).with_outcome(cluster, SEE_HISTORY)
}

/// Redacts the result of a write to `key` if that key is secret. Most writes need no further request for this,
/// because the server says whether a value was written as a secret, and whether it is in settings or a table with secrets.
fn redact_secrets(
    context: &CommandContext,
    cluster: &ClusterClient,
    key: &[u8],
    compared_value: &[u8],
    result: &mut Result<KeysResponse, ClientError>,
) {
    let mask = || SecretMask::new(context, cluster, key);
    match result {
        Ok(response) if cluster.has_changed_settings() => mask().redact_write(response),
        Ok(response) => SecretMask::of(context, Outline::default()).redact_write(response),
        // Code 101 is etcd's "Compare failed".
        Err(error) if error.code() == Some(101) && !compared_value.is_empty() => {
            mask().redact_comparison(&String::from_utf8_lossy(&clean_path(key)), error);
        }
        Err(_) => {}
    }
}

/// Returns the line that suggests `edit` after a write to `key` was refused. A list, an optional struct or an
/// enum with data consists of several keys, which are valid only if they change together.
///
/// Only keys of typed settings get this line, so that writes to all other keys fail exactly as in etcdctl.
fn edit_hint(context: &CommandContext, cluster: &ClusterClient, key: &[u8]) -> Option<String> {
    let written = Key::parse(str::from_utf8(key).ok()?).ok()?;
    let directories = cluster.outline(key, context.deadline()).ok()?.directories;
    let directory = directories.iter().filter(|directory| written.is_within(directory)).max()?;

    // A key that holds a number is not a list, a struct or an enum, so the hint would only distract from a
    // typo.
    let stored = cluster.get(&GetRequest { key, ..GetRequest::default() }, context.deadline());
    if stored.is_ok_and(|stored| stored.node.value.parse::<f64>().is_ok()) {
        return None;
    }

    let flags: String = context.connection_flags().iter().map(|flag| format!(" {flag}")).collect();
    let directory = shell_word(&whole_directory(directory));
    Some(format!("to change a list, a struct or a variant as a whole: spinney{flags} edit {directory}"))
}

pub(crate) fn mkdir(context: &CommandContext, directory: &Directory) -> Result<(), CommandFailure> {
    put_directory(context, directory, PrevExist::No)
}

pub(crate) fn setdir(context: &CommandContext, directory: &Directory) -> Result<(), CommandFailure> {
    put_directory(context, directory, PrevExist::Any)
}

pub(crate) fn updatedir(context: &CommandContext, directory: &Directory) -> Result<(), CommandFailure> {
    put_directory(context, directory, PrevExist::Yes)
}

fn put_directory(
    context: &CommandContext,
    directory: &Directory,
    exist: PrevExist,
) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let key = context::key(directory.key.as_ref())?;
    let no_erase = exist != PrevExist::No;
    let put = PutRequest { key, ttl: directory.ttl, exist, no_erase, ..PutRequest::default() };
    let mut response = cluster.put(&put, context.deadline());
    redact_secrets(context, &cluster, key, b"", &mut response);
    let response = response.map_err(|error| {
        // Code 209 is any refusal, such as that of a guard.
        let advice = if no_erase && error.code() == Some(209) {
            file_with_value(context, &cluster, key)
        } else {
            None
        };
        advice.unwrap_or_else(|| write_failure(&cluster, &error))
    })?;
    let print = || {
        // A directory has no value to print.
        if context.format == Format::Simple {
            return Ok(());
        }
        Ok(output::show(&mut io::stdout().lock(), &response, &context.format)?)
    };
    Ok(verdict::finish(context, &cluster, key, Undo::Automatic, print)?)
}

/// Explains a refused write of a directory in the terms of the CLI, if `key` is a file with a value.
fn file_with_value(context: &CommandContext, cluster: &ClusterClient, key: &[u8]) -> Option<CommandFailure> {
    let node = cluster.get(&GetRequest { key, ..GetRequest::default() }, context.deadline()).ok()?.node;
    if node.value.is_empty() {
        return None;
    }
    Some(CommandFailure::with_code(
        format_args!(
            "Error:  {} is a file, and would lose its value; to change its TTL, use `spinney update --ttl` with the \
             value, and to replace it with a directory, remove it first",
            terminal::name(&node.key)
        ),
        exit::SERVER_ERROR,
    ))
}

/// Converts an index given on the command line to `u64`. As in etcdctl, a negative number wraps around to a
/// huge index, which matches no change.
pub(super) fn index(number: i64) -> u64 {
    number.cast_unsigned()
}

pub(crate) fn rm(context: &CommandContext, rm: &Rm) -> Result<(), CommandFailure> {
    match &rm.data_dir {
        Some(path) => print_removal(context, &data_dir::remove(context, path, &remove_request(rm)?)?),
        None => remove_node(context, &context.cluster()?, &remove_request(rm)?),
    }
}

fn remove_request(rm: &Rm) -> Result<RemoveRequest<'_>, CommandFailure> {
    Ok(RemoveRequest {
        key: context::key(rm.key.as_ref())?,
        dir: rm.dir,
        recursive: rm.recursive,
        prev_value: rm.with_value.as_ref().map_or(b"", |value| value.as_encoded_bytes()),
        prev_index: index(rm.with_index),
    })
}

pub(crate) fn rmdir(context: &CommandContext, key: &Rmdir) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let remove =
        RemoveRequest { key: context::key(key.key.as_ref())?, dir: true, ..RemoveRequest::default() };
    remove_node(context, &cluster, &remove)
}

/// Sends the request and prints the response.
fn remove_node(
    context: &CommandContext,
    cluster: &ClusterClient,
    remove: &RemoveRequest<'_>,
) -> Result<(), CommandFailure> {
    let mut response = cluster.remove(remove, context.deadline());
    redact_secrets(context, cluster, remove.key, remove.prev_value, &mut response);
    let response = response.map_err(|error| write_failure(cluster, &error))?;
    Ok(verdict::finish(context, cluster, remove.key, Undo::Automatic, || print_removal(context, &response))?)
}

fn print_removal(context: &CommandContext, response: &KeysResponse) -> Result<(), CommandFailure> {
    // A directory has no value to print.
    if response.node.dir && context.format == Format::Simple {
        return Ok(());
    }
    Ok(output::show(&mut io::stdout().lock(), response, &context.format)?)
}
