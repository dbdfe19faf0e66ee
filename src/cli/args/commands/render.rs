//! Arguments of `render`.

use std::ffi::OsString;
use std::path::PathBuf;

use super::wrappers::DebounceFlags;

#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:\n  spinney render app.conf.j2 app.conf\n  \
    spinney render --watch --reload 'nginx -s reload' web.j2 web.conf")]
pub(crate) struct Render {
    /// Jinja template, with the functions get, list and tree, and the filters shell, json and yaml
    pub(crate) template: PathBuf,
    /// File to replace if its content differs; - prints the text once, and runs no command
    pub(crate) file: PathBuf,
    /// Keep the file up to date, and try again after failures
    #[arg(long)]
    pub(crate) watch: bool,
    /// Shell command that validates the new file before it is installed; SPINNEY_FILE holds its path
    #[arg(long, value_name = "COMMAND")]
    pub(crate) check: Option<OsString>,
    /// Shell command to run after the file was replaced
    #[arg(long, value_name = "COMMAND")]
    pub(crate) reload: Option<OsString>,
    #[command(flatten)]
    pub(crate) quiet: DebounceFlags,
}
