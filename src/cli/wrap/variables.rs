//! The keys below a directory as environment variables, with the names that `SettingsBuilder::environment` reads.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::cli::terminal;
use crate::settings::{is_variable_for, variable_key};

/// Maximum size of `NAME=VALUE` on Linux.
const VARIABLE_BYTES_MAX: usize = (128 << 10) - 1;

/// Maximum size of all variables. Linux usually starts no program with more than 2 MiB.
const TOTAL_BYTES_MAX: usize = 1 << 20;

/// Variables that make a loader, a shell, an interpreter or a client run other code or talk to another host. A `*` at
/// either end stands for any text.
const DANGEROUS: &str = "*PATH LD_* DYLD_* GLIBC_* MALLOC_* HOME TMPDIR XDG_* HOSTALIASES RES_OPTIONS LOCALDOMAIN \
    SHELL SHELLOPTS BASH* ENV IFS PS4 PROMPT_COMMAND ZDOTDIR EDITOR VISUAL *PAGER BROWSER LESS* *ASKPASS GIT_* SSH_* \
    PYTHON* PERL* RUBY* GEM_* BUNDLE_* NODE_OPTIONS NODE_EXTRA_* NODE_TLS_* NPM_CONFIG_* *JAVA_OPTIONS JAVA_* LUA_* \
    PHPRC PHP_INI_* DOTNET_* CORECLR_* OPENSSL_* SSL_CERT_* *CA_BUNDLE *_PROXY ETCD* SPINNEY_*";

/// Values by the names of their variables.
pub(crate) type Variables = BTreeMap<String, OsString>;

/// Returns the variables for the files below `directory`, except hidden ones. Without a `prefix`, the dangerous ones must
/// be in `allowed`. An error names the key, and never has its value.
pub(crate) fn read(directory: &Node, prefix: &str, allowed: &[String]) -> Result<Variables, String> {
    let (mut files, mut total) = (BTreeMap::new(), 0);
    for file in directory.descendants().filter(|node| !node.is_dir()) {
        let path: Vec<_> = file.key().parts().skip(directory.key().parts().count()).collect();
        let name = path.join("__").to_ascii_uppercase().replace('-', "_");
        let name = if prefix.is_empty() { name } else { format!("{prefix}__{name}") };
        let is_read_back = |key: Key| {
            key.parts().count() == path.len()
                && key.parts().zip(&path).all(|(part, name)| is_variable_for(part, name))
        };
        let bytes = name.len() + 1 + file.value().len();
        total += bytes;
        let problem = if let Some(other) = files.insert(name.clone(), file) {
            format!("so does {}; rename one of them", terminal::name(other.key()))
        } else if !name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'=')
            || !(prefix.is_empty() || variable_key(&Key::root(), prefix, &name).is_some_and(is_read_back))
        {
            "programs cannot read that name as this key; rename the key".to_owned()
        } else if prefix.is_empty() && is_dangerous(&name) && !allowed.contains(&name) {
            format!("that variable controls programs; use a prefix, or --allow {name}")
        } else if file.value().contains(&0) {
            "its value has a NUL byte; encode the value".to_owned()
        } else if bytes > VARIABLE_BYTES_MAX || total > TOTAL_BYTES_MAX {
            "the limit is 128 KiB for one variable, and 1 MiB for all; use `spinney render`".to_owned()
        } else {
            continue;
        };
        return Err(format!("{} gives {}, but {problem}", terminal::name(file.key()), terminal::name(&name)));
    }
    Ok(files.into_iter().map(|(name, file)| (name, OsStr::from_bytes(file.value()).to_owned())).collect())
}

fn is_dangerous(name: &str) -> bool {
    DANGEROUS.split_whitespace().any(|pattern| match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(end), _) => name.ends_with(end),
        (_, Some(start)) => name.starts_with(start),
        _ => name == pattern,
    })
}
