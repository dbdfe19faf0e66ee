//! Arguments of `render`.

use std::ffi::OsString;
use std::iter;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::wrappers::DebounceFlags;
use crate::cli::args::values::duration;
use crate::typed::convert::scalar::parse_bool;

/// Maximum number of files that one process renders. Each file needs two file descriptors while it is
/// replaced, and some systems allow a process only 256.
const FILES_MAX: usize = 100;

#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:\n  spinney render --vars /app app.conf.j2 app.conf\n  \
    spinney render --watch --reload 'nginx -s reload' a.j2 a.conf b.j2 b.conf")]
pub(crate) struct Render {
    /// Jinja template, with the functions get, exists, list, glob, tree, env and hostname
    template: PathBuf,
    /// File to replace if its content differs; - prints the text once, and runs no command
    file: PathBuf,
    /// More pairs of a template and a file; if one template or check fails, no file is replaced
    #[arg(value_name = "TEMPLATE FILE")]
    more: Vec<PathBuf>,
    /// Directory of the store whose entries are the templates' variables, with numbers, booleans and lists as such;
    /// may be repeated, and a later directory wins
    #[arg(long, value_name = "DIR")]
    pub(crate) vars: Vec<String>,
    /// Whether a block such as {% if %} swallows the line break behind it [default: on with --vars, otherwise off]
    #[arg(long, value_name = "on|off", value_parser = on_or_off)]
    pub(crate) trim_blocks: Option<bool>,
    /// Keep the files up to date, and retry after failures; SIGHUP reads the templates again
    #[arg(long)]
    pub(crate) watch: bool,
    /// Shell command that validates each new file before it is installed; SPINNEY_FILE holds its path; may be repeated
    #[arg(long, value_name = "COMMAND")]
    pub(crate) check: Vec<OsString>,
    /// Shell command to run once after files were replaced; may be repeated
    #[arg(long, value_name = "COMMAND")]
    pub(crate) reload: Vec<OsString>,
    /// Time limit for each run of --check and --reload
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub(crate) command_timeout: Duration,
    /// Give the store's user and password to --check and --reload, in ETCDCTL_USER and ETCDCTL_PASSWORD
    #[arg(long)]
    pub(crate) pass_password: bool,
    /// Directory for the state and temporary files [default: a hidden directory beside each file]
    #[arg(long, value_name = "DIR")]
    pub(crate) state_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) quiet: DebounceFlags,
}

impl Render {
    pub(crate) fn templates(&self) -> impl Iterator<Item = &Path> {
        iter::once(&self.template).chain(self.more.iter().step_by(2)).map(PathBuf::as_path)
    }

    /// Returns the output files, in the same order as their templates.
    pub(crate) fn files(&self) -> impl Iterator<Item = &Path> {
        iter::once(&self.file).chain(self.more.iter().skip(1).step_by(2)).map(PathBuf::as_path)
    }

    /// Checks the rules that clap cannot express.
    pub(crate) fn validate(&self) -> Result<(), String> {
        if !self.more.is_empty() && self.files().any(|file| file == Path::new("-")) {
            return Err("- prints a single template; leave out the other templates and files".to_owned());
        }

        // An unknown flag after the first argument counts as an argument, as in etcdctl. Its value is left out
        // of the message, because it may be a password.
        for word in self.more.iter().filter_map(|path| path.to_str()) {
            if word.starts_with('-') {
                let flag = word.split_once('=').map_or(word, |(flag, _value)| flag);
                return Err(format!("render has no flag {flag}; see `spinney render --help`"));
            }
        }

        if self.templates().count() != self.files().count() {
            return Err("the last template has no file; give pairs of TEMPLATE FILE".to_owned());
        }
        if self.files().count() > FILES_MAX {
            return Err(format!("one process renders at most {FILES_MAX} files; start several"));
        }
        if self.command_timeout.is_zero() {
            return Err("--command-timeout must be longer than zero".to_owned());
        }
        Ok(())
    }
}

fn on_or_off(text: &str) -> Result<bool, &'static str> {
    parse_bool(text).ok_or("should be on or off")
}
