//! Warns about environment variables that a server ignores, because a flag or its config file overrides them.
//! Also aborts startup if the config file would override an access restriction.
//!
//! The warnings (*notes*) contain only the names of the variables, because a value may be a secret.

use std::env;
use std::ffi::{OsStr, OsString};

use clap::builder::Resettable;
use clap::{Arg, ArgAction, Command};

use super::args::{is_client, values};

/// The flags of `serve` that restrict access or discover members, each with the value at which it has no effect.
const RESTRICTIONS: &[(&str, &str)] = &[
    ("auth-token", "simple"),
    ("auth-token-ttl", "0"),
    ("ca-file", ""),
    ("cipher-suites", ""),
    ("client-cert-allowed-hostname", ""),
    ("client-cert-auth", "false"),
    ("client-crl-file", ""),
    ("cors", "*"),
    ("discovery", ""),
    ("discovery-endpoints", ""),
    ("discovery-srv", ""),
    ("discovery-token", ""),
    ("enable-grpc-gateway", "true"),
    ("enable-v2", "true"),
    ("enable-v3", "true"),
    ("host-whitelist", "*"),
    ("peer-ca-file", ""),
    ("peer-cert-allowed-cn", ""),
    ("peer-cert-allowed-hostname", ""),
    ("peer-client-cert-auth", "false"),
    ("peer-crl-file", ""),
    ("peer-secret-file", ""),
    ("peer-trusted-ca-file", ""),
    ("tls-min-version", "TLS1.2"),
    ("trusted-ca-file", ""),
    ("ui", "true"),
];

/// Forces the boolean flags in `names` to false, and stops clap from reading their environment variables.
/// This lets `--flag=false` override the environment, as any other flag does.
pub(super) fn switch_off(command: Command, names: &[String]) -> Command {
    let command = command.mut_args(|arg| match arg.get_long() {
        Some(long) if names.iter().any(|name| name == long) => {
            arg.env(Resettable::Reset).default_value("false")
        }
        _ => arg,
    });
    command.mut_subcommands(|command| switch_off(command, names))
}

/// Returns a warning for each environment variable that a flag in `words` overrides with a different value.
/// The flags have the form `--name=value`, or `--name` for a boolean.
///
/// The result is empty unless `path` names `serve` or `proxy`, because client commands must print only what
/// etcdctl prints.
pub(super) fn shadowed(program: &Command, path: &[String], words: &[OsString]) -> Vec<String> {
    let is_server = |name: &&String| matches!(name.as_str(), "serve" | "proxy");
    let Some(command) = path.first().filter(is_server).and_then(|name| program.find_subcommand(name)) else {
        return Vec::new();
    };

    // `proxy` also accepts the global client flags, except where it defines its own flag with the same name.
    let is_inherited = |global: &&Arg| {
        is_client(command.get_name())
            && command.get_arguments().all(|own| own.get_long() != global.get_long())
    };

    let mut notes = Vec::new();
    for arg in command.get_arguments().chain(program.get_arguments().filter(is_inherited)) {
        if let Some(variable) = unused_variable(arg, words)
            && let Some(flag) = arg.get_long()
            && flag_value(flag, words).is_some()
        {
            notes.push(format!(
                "{variable} is ignored: --{flag} is set, too, and has another value; remove one of them"
            ));
        }
    }
    notes
}

/// With `--config-file`, a server ignores the environment. Returns a warning for each variable of `arguments`
/// that is set, unless the file specifies the same value. `words` are the file's options, converted to
/// flags.
pub(super) fn beside_config_file<'a>(
    arguments: impl Iterator<Item = &'a Arg>,
    words: &[OsString],
) -> Vec<String> {
    let mut notes = Vec::new();
    for arg in arguments {
        if let Some(variable) = unused_variable(arg, words)
            && let Some(flag) = arg.get_long()
            && flag != "config-file"
        {
            notes.push(format!("{variable} is ignored: set {flag} in the file instead"));
        }
    }
    notes
}

/// Fails if the command line `given` or the environment restricts access with `arg`, but the flags
/// `from_file` do not. If both restrict access, for example with different CAs, the file wins.
pub(super) fn check_restriction(arg: &Arg, given: &[OsString], from_file: &[OsString]) -> Result<(), String> {
    let Some(&(flag, open)) = RESTRICTIONS.iter().find(|(flag, _)| arg.get_long() == Some(*flag)) else {
        return Ok(());
    };
    let restricts = |value: &[u8]| {
        let value = String::from_utf8_lossy(value);
        let value = values::unquoted(&value);
        match arg.get_action() {
            ArgAction::SetTrue => values::switch(value).is_ok_and(|is_on| Ok(is_on) != values::switch(open)),
            _ => !value.is_empty() && value != open,
        }
    };
    if flag_value(flag, from_file).is_some_and(restricts) {
        return Ok(());
    }

    let source = match (flag_value(flag, given), arg.get_env()) {
        (Some(value), _) if restricts(value) => format!("--{flag}"),
        (None, Some(name)) if env::var_os(name).is_some_and(|value| restricts(value.as_encoded_bytes())) => {
            name.to_string_lossy().into_owned()
        }
        _ => return Ok(()),
    };
    Err(format!("{source} would have no effect beside --config-file: remove it, or set {flag} in the file"))
}

/// Returns the name of the environment variable for the flag `arg` if that variable is set, unless the
/// command line `words` gives the flag the same value.
fn unused_variable(arg: &Arg, words: &[OsString]) -> Option<String> {
    let name = arg.get_env()?;
    let value = env::var_os(name)?;
    let value = value.to_str().map_or(&*value, |text| OsStr::new(values::unquoted(text))).as_encoded_bytes();

    // Compare booleans by their meaning, so that `1` equals `true`.
    let switch = |value| str::from_utf8(value).ok().map(values::switch);
    let is_same = flag_value(arg.get_long()?, words).is_some_and(|given| match arg.get_action() {
        ArgAction::SetTrue => switch(given) == switch(value),
        _ => given == value,
    });
    if value.is_empty() || is_same { None } else { Some(name.to_string_lossy().into_owned()) }
}

/// Returns the value of the last occurrence of `flag` in the command line `words`. A flag without a value
/// counts as `true`.
fn flag_value<'a>(flag: &str, words: &'a [OsString]) -> Option<&'a [u8]> {
    words.iter().rev().find_map(|word| {
        match word.as_encoded_bytes().strip_prefix(b"--")?.strip_prefix(flag.as_bytes())? {
            [] => Some(&b"true"[..]),
            [b'=', value @ ..] => Some(value),
            _ => None,
        }
    })
}
