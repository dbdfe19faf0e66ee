//! Adapts the environment of a wrapped `etcdctl`.
//!
//! A wrapper passes its connection on in etcdctl's variables. In v3 mode, etcdctl warns of each such variable that it
//! does not know, and exits if a flag and its variable are both set.

use std::env;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::Command;

/// Changes the variables of `command` if `words`, a program and its arguments, run etcdctl in v3 mode. Call
/// this after all other variables are set.
pub(crate) fn adapt_variables(command: &mut Command, words: &[OsString]) {
    let is_v2 = variable(command, "ETCDCTL_API").is_some_and(|version| version == "2");
    if is_v2 || !Path::new(&words[0]).ends_with("etcdctl") {
        return;
    }

    if has_flag(words, "--endpoints") {
        command.env_remove("ETCDCTL_ENDPOINTS");
    }
    command.env_remove("ETCDCTL_USERNAME");
    if has_flag(words, "--user") {
        command.env_remove("ETCDCTL_USER");
    }
    if has_flag(words, "--user") || has_flag(words, "--password") {
        command.env_remove("ETCDCTL_PASSWORD");
    }
}

/// Returns the value that the variable `name` will have in `command`.
fn variable(command: &Command, name: &str) -> Option<OsString> {
    match command.get_envs().find(|(changed, _)| *changed == name) {
        Some((_, value)) => value.map(OsStr::to_owned),
        None => env::var_os(name),
    }
}

fn has_flag(words: &[OsString], flag: &str) -> bool {
    let mut flags = words.iter().take_while(|word| *word != "--");
    flags.any(|word| word.to_string_lossy().split('=').next() == Some(flag))
}
