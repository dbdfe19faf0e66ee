//! Builds the environment of a wrapped command: converts the keys below directories to variables for `spinney
//! run`, and adapts the connection variables to etcdctl.
//!
//! With the prefix `APP`, the key `db/url` becomes `APP__DB__URL`. `SettingsBuilder::environment` uses the
//! same naming scheme when it reads variables. A name consists of letters, digits and `_`, because shells such as dash
//! do not pass other variables on.

use std::collections::BTreeMap;
use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::Command;

use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::cli::terminal;
use crate::settings::variable_key;
use crate::typed::convert::names::{decode as decode_name, variable_part};

/// Maximum size of `NAME=VALUE` on Linux.
const VARIABLE_BYTES_MAX: usize = (128 << 10) - 1;

/// Maximum total size of the variables. Each can have two names, and Linux usually refuses to start a program
/// whose arguments and environment exceed 2 MiB.
const TOTAL_BYTES_MAX: usize = 1 << 20;

/// Maximum number of refused keys that one error names. More refusals usually mean that the user has named
/// the wrong directory.
const REFUSALS_MAX: usize = 50;

/// Names of environment variables that can make a loader, shell, interpreter or client run other code or
/// contact another host. A key may set such a variable only if the user allows it. A `*` at either end of a
/// name matches any text.
const DANGEROUS_VARIABLES: &str = "LD_* DYLD_* GLIBC_* MALLOC_* HOME TMPDIR XDG_* HOSTALIASES RES_OPTIONS LOCALDOMAIN \
    SHELL SHELLOPTS BASH* IFS PS4 PROMPT_COMMAND ZDOTDIR EDITOR VISUAL *PAGER BROWSER LESS* *ASKPASS GIT_* SSH_* \
    PYTHON* PERL* RUBY* GEM_* BUNDLE_* NODE_OPTIONS NODE_EXTRA_* NODE_TLS_* NPM_CONFIG_* *JAVA_OPTIONS JAVA_* LUA_* \
    PHPRC PHP_INI_* DOTNET_* CORECLR_* OPENSSL_* SSL_CERT_* *CA_BUNDLE *_PROXY ETCD* SPINNEY_*";

/// Common names that match [`DANGEROUS_VARIABLES`], but choose neither code nor a host.
const ORDINARY_VARIABLES: &str = "GIT_SHA GIT_SHA1 GIT_HASH GIT_COMMIT GIT_COMMIT_* GIT_REV GIT_REVISION GIT_REF GIT_BRANCH \
    GIT_TAG GIT_VERSION GIT_REPO* GIT_URL GIT_TOKEN GIT_USER GIT_USERNAME GIT_AUTHOR_* GIT_COMMITTER_* \
    SSH_HOST SSH_PORT SSH_USER SSH_USERNAME MALLOC_ARENA_MAX JAVA_VERSION BUNDLE_ID LESSON* \
    PYTHONUNBUFFERED PYTHONDONTWRITEBYTECODE PYTHONFAULTHANDLER PYTHONHASHSEED PYTHONUTF8 PYTHON_ENV PYTHON_VERSION \
    RUBY_ENV RUBY_VERSION RUBY_GC_HEAP_* RUBY_YJIT_ENABLE NPM_CONFIG_LOGLEVEL NPM_CONFIG_PRODUCTION \
    DOTNET_ENVIRONMENT DOTNET_VERSION DOTNET_NOLOGO DOTNET_CLI_TELEMETRY_OPTOUT DOTNET_RUNNING_IN_CONTAINER \
    DOTNET_GCSERVER DOTNET_GCHEAP* DOTNET_SYSTEM_GLOBALIZATION_INVARIANT DOTNET_USE_POLLING_FILE_WATCHER \
    NO_PROXY TRUST_PROXY TRUSTED_PROXY BEHIND_PROXY REVERSE_PROXY USE_PROXY ENABLE_PROXY";

/// Words for data, as opposed to code. They make a name such as `DB_PATH` or `APP_LOG_PATH` ordinary. Any
/// other path is dangerous, because too many programs load code from a path variable, such as `GCONV_PATH` or
/// `NODE_PATH`.
const DATA_WORDS: &str = "API ASSET ASSETS BACKUP BASE CALLBACK CONTEXT COOKIE DATA DATABASE DB DOWNLOAD EXPORT \
    FILE FILES HEALTH IMAGE IMAGES INPUT LOG LOGIN LOGS MEDIA METRICS MOUNT OUTPUT PID PUBLIC REPORT ROOT SOCKET \
    SQLITE STATE STATIC STORAGE UPLOAD UPLOADS URL WEBHOOK";

/// Environment variables, as a map from name to value.
pub(crate) type Variables = BTreeMap<String, OsString>;

/// The files below one `--env` directory that are to become variables.
pub(crate) struct VariableLayer<'a> {
    pub(crate) directory: &'a Key,
    pub(crate) prefix: &'a str,
    pub(crate) files: Vec<Node>,
}

/// Returns the environment variables of all files. If several layers give the same variable, the last wins.
///
/// If a prefix is empty, a key could set a dangerous variable such as `PATH`. That is an error unless
/// `allowed` lists the variable. The error has a line for each refused key. It never contains a value, which
/// may be a secret.
pub(crate) fn read(layers: &[VariableLayer], allowed: &[String]) -> Result<Variables, String> {
    let mut files = BTreeMap::new();
    let mut refusals = Vec::new();
    for layer in layers {
        let named = name_files(layer, allowed, &mut refusals);
        files.extend(named.into_iter().map(|(name, file)| (name, (file, layer))));
    }

    let mut variables = Variables::new();
    let mut total = 0;
    for (name, (file, layer)) in &files {
        let bytes = name.len() + 1 + file.value().len();
        if file.value().contains(&0) {
            refusals.push(refusal(file, name, "its value has a NUL byte; encode the value"));
        } else if bytes > VARIABLE_BYTES_MAX || total + bytes > TOTAL_BYTES_MAX {
            let problem = "the limit is 128 KiB for one variable, and 1 MiB for all; use `spinney render`";
            refusals.push(refusal(file, name, problem));
        } else {
            total += bytes;
            let value = OsStr::from_bytes(file.value());
            variables.insert(name.clone(), value.to_owned());

            // Such a key may come from a .env file, whose program expects the exact name, as `TF_VAR_region`.
            let exact_name = decode_name(file.name());
            if layer.prefix.is_empty()
                && file.key().parent().as_ref() == Some(layer.directory)
                && exact_name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'=')
            {
                variables.insert(exact_name.into_owned(), value.to_owned());
            }
        }
    }

    if refusals.len() > REFUSALS_MAX {
        let others = refusals.split_off(REFUSALS_MAX);
        refusals.push(format!("and {} more", others.len()));
    }
    if refusals.is_empty() { Ok(variables) } else { Err(refusals.join("\n")) }
}

/// Returns the files of `layer` by the names of their variables. Adds a line to `refusals` for each bad name.
fn name_files<'a>(
    layer: &'a VariableLayer,
    allowed: &[String],
    refusals: &mut Vec<String>,
) -> BTreeMap<String, &'a Node> {
    let prefix = layer.prefix;
    let mut files = BTreeMap::new();
    for file in &layer.files {
        let parts = variable_parts(file.key(), layer.directory);
        let name = name_of(file.key(), layer.directory, prefix);

        let problem = if let Some(other) = files.insert(name.clone(), file) {
            format!("so does {}; rename one of them", terminal::name(other.key()))
        } else if !is_readable_name(&name, prefix, &parts) {
            "programs cannot read that name as this key; rename the key".to_owned()
        } else if prefix.is_empty() && is_dangerous(&name) && !allowed.contains(&name) {
            format!("that variable changes how programs run; use a prefix, or --allow {name}")
        } else if name.starts_with(|first: char| first.is_ascii_digit()) && !allowed.contains(&name) {
            format!("a shell drops a name that begins with a digit; use a prefix, or --allow {name}")
        } else {
            continue;
        };
        refusals.push(refusal(file, &name, &problem));
    }
    files
}

/// Returns the name of the variable for `key`, which lies below the `--env` directory `directory`.
pub(crate) fn name_of(key: &Key, directory: &Key, prefix: &str) -> String {
    let name = variable_parts(key, directory).join("__");
    if prefix.is_empty() { name } else { format!("{prefix}__{name}") }
}

/// Returns the names from `directory` down to `key`, as a variable spells them.
fn variable_parts(key: &Key, directory: &Key) -> Vec<String> {
    key.parts().skip(directory.parts().count()).map(variable_part).collect()
}

fn refusal(file: &Node, variable: &str, problem: &str) -> String {
    format!("{} gives {}, but {problem}", terminal::name(file.key()), terminal::name(variable))
}

/// Returns true if `name` is a valid name for an environment variable. With a `prefix`, the name must also
/// split into the same `parts` again. For example, the key `a__b` fails, because it would be read as `a/b`.
fn is_readable_name(name: &str, prefix: &str, parts: &[String]) -> bool {
    if !name.is_ascii() || parts.iter().any(String::is_empty) {
        return false;
    }
    if prefix.is_empty() {
        return true;
    }

    let Some(key) = variable_key(&Key::root(), prefix, name) else { return false };
    key.parts().map(str::to_ascii_uppercase).eq(parts.iter().map(String::as_str))
}

fn is_dangerous(name: &str) -> bool {
    let word_before_path =
        name.strip_suffix("_PATH").and_then(|start| start.trim_end_matches('_').rsplit('_').next());
    let may_lead_to_code =
        name.ends_with("PATH") && !word_before_path.is_some_and(|word| is_listed(word, DATA_WORDS));
    may_lead_to_code || is_listed(name, DANGEROUS_VARIABLES) && !is_listed(name, ORDINARY_VARIABLES)
}

fn is_listed(name: &str, patterns: &str) -> bool {
    patterns.split_whitespace().any(|pattern| match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(end), _) => name.ends_with(end),
        (_, Some(start)) => name.starts_with(start),
        _ => name == pattern,
    })
}

/// Changes the variables of `command` if `words`, a program and its arguments, run etcdctl in v3 mode. Call
/// this after all other variables are set.
///
/// A wrapper passes its connection on in etcdctl's variables. In v3 mode, etcdctl warns of each such variable
/// that it does not know, and exits if a flag and its variable are both set. A script that calls etcdctl is not
/// recognized, so it has to unset those variables itself before it passes `--endpoints` or `--user`.
pub(crate) fn adapt_for_etcdctl(command: &mut Command, words: &[OsString]) {
    let is_v2 = effective_value(command, "ETCDCTL_API").is_some_and(|version| version == "2");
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
fn effective_value(command: &Command, name: &str) -> Option<OsString> {
    match command.get_envs().find(|(changed, _)| *changed == name) {
        Some((_, value)) => value.map(OsStr::to_owned),
        None => env::var_os(name),
    }
}

fn has_flag(words: &[OsString], flag: &str) -> bool {
    let mut flags = words.iter().take_while(|word| *word != "--");
    flags.any(|word| word.to_string_lossy().split('=').next() == Some(flag))
}
