//! Environment variables that a server does not use, because its flags or its file say something else.
//!
//! The notes have names only: a value may be a secret.

use std::env;
use std::ffi::{OsStr, OsString};

use clap::builder::Resettable;
use clap::{Arg, ArgAction, Command};

use super::args::{is_client, values};

/// Removes the variables of the switches with these names, so that `--flag=false` counts as other flags do.
pub(super) fn switch_off(command: Command, names: &[String]) -> Command {
    let command = command.mut_args(|arg| match arg.get_long() {
        Some(long) if names.iter().any(|name| name == long) => {
            arg.env(Resettable::Reset).default_value("false")
        }
        _ => arg,
    });
    command.mut_subcommands(|command| switch_off(command, names))
}

/// Returns a note for each variable whose flag has another value in `words`, if the command at `path` is a server:
/// clients print what etcdctl prints. The words have the form `--name=value`, or `--name` for a switch.
pub(super) fn shadowed(program: &Command, path: &[String], words: &[OsString]) -> Vec<String> {
    let is_server = |name: &&String| matches!(name.as_str(), "serve" | "proxy");
    let Some(command) = path.first().filter(is_server).and_then(|name| program.find_subcommand(name)) else {
        return Vec::new();
    };
    // The proxy has the flags of a client, too, unless it has one with the same name.
    let is_inherited = |global: &&Arg| {
        is_client(command.get_name())
            && command.get_arguments().all(|own| own.get_long() != global.get_long())
    };
    let note = |arg: &Arg| {
        let (variable, flag) = (unused_variable(arg, words)?, arg.get_long()?);
        flag_value(flag, words)?;
        Some(format!(
            "{variable} is ignored: --{flag} is set, too, and has another value; remove one of them"
        ))
    };
    command.get_arguments().chain(program.get_arguments().filter(is_inherited)).filter_map(note).collect()
}

/// Returns a note for each variable of `arguments` whose value is not in `words`, the settings of `--config-file`.
pub(super) fn beside_config_file<'a>(
    arguments: impl Iterator<Item = &'a Arg>,
    words: &[OsString],
) -> Vec<String> {
    let note = |arg: &Arg| {
        let (variable, flag) = (unused_variable(arg, words)?, arg.get_long()?);
        (flag != "config-file").then(|| format!("{variable} is ignored: set {flag} in the file instead"))
    };
    arguments.filter_map(note).collect()
}

/// Returns the name of the variable of `arg`, if it is set and `words` do not give the flag the same value.
fn unused_variable(arg: &Arg, words: &[OsString]) -> Option<String> {
    let name = arg.get_env()?;
    let value = env::var_os(name)?;
    let value = value.to_str().map_or(&*value, |text| OsStr::new(values::unquoted(text))).as_encoded_bytes();
    let switch = |value| str::from_utf8(value).ok().map(values::switch);
    let is_same = flag_value(arg.get_long()?, words).is_some_and(|given| match arg.get_action() {
        ArgAction::SetTrue => switch(given) == switch(value),
        _ => given == value,
    });
    (!value.is_empty() && !is_same).then(|| name.to_string_lossy().into_owned())
}

/// Returns the last value of `flag` in `words`.
fn flag_value<'a>(flag: &str, words: &'a [OsString]) -> Option<&'a [u8]> {
    words.iter().rev().find_map(|word| {
        match word.as_encoded_bytes().strip_prefix(b"--")?.strip_prefix(flag.as_bytes())? {
            [] => Some(&b"true"[..]),
            [b'=', value @ ..] => Some(value),
            _ => None,
        }
    })
}
