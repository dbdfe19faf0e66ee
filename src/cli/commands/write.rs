//! `set`, `mk`, `update`, `mkdir`, `setdir` and `updatedir`: write a key or a directory.

use std::ffi::OsString;
use std::io;

use crate::cli::args::{Directory, Mk, Set, Update};
use crate::cli::client::{Exist, Put};
use crate::cli::context::{self, CommandContext};
use crate::cli::failure::CommandFailure;
use crate::cli::output::{self, Format};
use crate::cli::verdict::{self, Undo};

pub(crate) fn set(context: &CommandContext, set: &Set) -> Result<(), CommandFailure> {
    let prev_value = set.swap_with_value.as_ref().map_or(&b""[..], |value| value.as_encoded_bytes());
    let put = Put { ttl: set.ttl, prev_value, prev_index: index(set.swap_with_index), ..Put::default() };
    put_value(context, set.key.as_ref(), set.value.as_ref(), put)
}

pub(crate) fn mk(context: &CommandContext, mk: &Mk) -> Result<(), CommandFailure> {
    let put = Put { ttl: mk.ttl, exist: Exist::No, in_order: mk.in_order, ..Put::default() };
    put_value(context, mk.key.as_ref(), mk.value.as_ref(), put)
}

pub(crate) fn update(context: &CommandContext, update: &Update) -> Result<(), CommandFailure> {
    let put = Put { ttl: update.ttl, exist: Exist::Yes, ..Put::default() };
    put_value(context, update.key.as_ref(), update.value.as_ref(), put)
}

/// Adds key and value to `put`, sends it and prints the response.
fn put_value(
    context: &CommandContext,
    key: Option<&OsString>,
    value: Option<&OsString>,
    put: Put<'_>,
) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let key = context::key(key)?;
    let value = context::value(value)?;
    let put = Put { key, value: Some(&value), ..put };
    let answer = cluster.put(&put, context.deadline()).map_err(|error| CommandFailure::server(&error))?;
    let print = || Ok(output::show(&mut io::stdout().lock(), &answer, &context.format)?);
    Ok(verdict::finish(context, &cluster, key, Undo::Automatic, print)?)
}

pub(crate) fn mkdir(context: &CommandContext, directory: &Directory) -> Result<(), CommandFailure> {
    put_directory(context, directory, Exist::No)
}

pub(crate) fn setdir(context: &CommandContext, directory: &Directory) -> Result<(), CommandFailure> {
    put_directory(context, directory, Exist::Any)
}

pub(crate) fn updatedir(context: &CommandContext, directory: &Directory) -> Result<(), CommandFailure> {
    put_directory(context, directory, Exist::Yes)
}

fn put_directory(
    context: &CommandContext,
    directory: &Directory,
    exist: Exist,
) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let key = context::key(directory.key.as_ref())?;
    let put = Put { key, ttl: directory.ttl, exist, ..Put::default() };
    let answer = cluster.put(&put, context.deadline()).map_err(|error| CommandFailure::server(&error))?;
    let print = || {
        // A directory has no value to print.
        if context.format == Format::Simple {
            return Ok(());
        }
        Ok(output::show(&mut io::stdout().lock(), &answer, &context.format)?)
    };
    Ok(verdict::finish(context, &cluster, key, Undo::Automatic, print)?)
}

/// Converts an index given on the command line to `u64`. As in etcdctl, a negative number wraps around to a
/// huge index, which matches no change.
pub(super) fn index(number: i64) -> u64 {
    number.cast_unsigned()
}
