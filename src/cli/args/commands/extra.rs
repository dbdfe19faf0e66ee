//! Arguments of commands that etcdctl does not have.

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::cli::args::values::number;

#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  spinney tree\n  spinney tree --depth 2 /services\n  spinney tree --keys-only /\n  \
        spinney -o json tree /services"
)]
pub(crate) struct Tree {
    /// Directory to draw
    #[arg(default_value = "/")]
    pub(crate) key: OsString,
    /// Maximum number of levels to draw
    #[arg(long, value_name = "LEVELS", value_parser = number::<usize>)]
    pub(crate) depth: Option<usize>,
    /// Also draw hidden keys, whose names begin with _
    #[arg(long)]
    pub(crate) all: bool,
    /// Omit the values
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Draw the keys as they were after the change with this index: see `spinney history`
    #[arg(long, value_name = "INDEX", value_parser = number::<u64>)]
    pub(crate) at: Option<u64>,
}

#[derive(Args, Debug)]
#[command(
    after_help = "The server keeps the last 10,000 edits: see --edits of `spinney serve`. Changes to keys that a process keeps alive do not count as edits.\
        \n\nExamples:\n  spinney history /app\n  spinney -o json history /app/port"
)]
pub(crate) struct History {
    /// Key or directory whose edits are listed
    pub(crate) key: OsString,
    /// List individual changes instead of edits, including recent changes to keys that a process keeps alive
    #[arg(long)]
    pub(crate) changes: bool,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Keys that a process keeps alive, such as locks and registrations, are omitted. To preview a revert, use `spinney revert --dry-run`.\n\nExamples:\n  spinney diff /app --from 1234\n  \
        spinney diff /app --from 1234 --to 1240"
)]
pub(crate) struct Diff {
    /// Key or directory to compare
    pub(crate) key: OsString,
    /// Compare from the state after the change with this index: see `spinney history`
    #[arg(long, value_name = "INDEX", value_parser = number::<u64>)]
    pub(crate) from: u64,
    /// Compare to the state after the change with this index [default: the current state]
    #[arg(long, value_name = "INDEX", value_parser = number::<u64>)]
    pub(crate) to: Option<u64>,
}

#[derive(Args, Debug)]
#[command(
    after_help = "The command fails if one of the edit's keys has been edited since. An undo can be undone, too.\
        \n\nExamples:\n  spinney history /app\n  spinney undo 1234"
)]
pub(crate) struct Undo {
    /// Index of a change of the edit: see `spinney history`
    #[arg(value_parser = number::<u64>)]
    pub(crate) index: u64,
}

#[derive(Args, Debug)]
#[command(
    after_help = "All changes are made in one transaction, unless they are too large for one. A revert can be reverted, too. It leaves alone the keys that a process keeps alive, and the queues below the directory. To revert a queue, name its own directory.\n\nExamples:\n  spinney \
        history /app\n  spinney revert /app --to 1234 --dry-run\n  spinney revert /app --to 1234"
)]
pub(crate) struct Revert {
    /// Key or directory to restore
    pub(crate) key: OsString,
    /// Restore the state after the change with this index
    #[arg(long, value_name = "INDEX", value_parser = number::<u64>)]
    pub(crate) to: u64,
    /// Show the changes, and apply none; exit code 1 if there are any
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Services that embed Spinney read their settings from a directory. Each member reports the newest edit that \
        is active on it, and why it refuses a newer one. The command also shows the layer from which each \
        value comes, and the keys that no field reads.\n\nExamples:\n  spinney settings /app"
)]
pub(crate) struct Settings {
    /// Directory with the settings
    pub(crate) dir: OsString,
}

#[derive(Args, Debug)]
#[command(
    after_help = "The editor is $VISUAL, $EDITOR or vi. A directory opens as one YAML document, and is saved as one \
        edit. If another client changes one of the edited keys meanwhile, the text is not written but kept in a file. A \
        missing key is created.\n\nExamples:\n  spinney edit /app/greeting\n  spinney edit /app"
)]
pub(crate) struct Edit {
    /// Key or directory to edit
    pub(crate) key: OsString,
}

/// Format of a file with keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TextFormat {
    Json,
    Toml,
    #[value(alias = "yml")]
    Yaml,
    /// Lines of NAME=value
    #[value(alias = "dotenv")]
    Env,
    /// Java's .properties
    Properties,
}

/// Parses a prefix for environment variables, such as `APP`. It must be a valid variable name in a shell, and
/// must not end with the separator `__`.
pub(crate) fn env_prefix(text: &str) -> Result<String, &'static str> {
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let has_valid_start = text.starts_with(|first: char| !first.is_ascii_digit());
    if has_valid_start && text.bytes().all(is_name_byte) && !text.ends_with("__") {
        return Ok(text.to_owned());
    }
    Err("should be a name of letters, digits and _, such as APP for APP__DB__URL")
}

fn document_number(text: &str) -> Result<NonZeroUsize, &'static str> {
    NonZeroUsize::new(number(text)?).ok_or("the first document is 1")
}

#[derive(Args, Debug)]
#[command(
    after_help = "A directory becomes an object, and a value becomes a string. Names are decoded, such as image%2Fpng to \
        image/png. A key that no such name would bring back, such as a hidden one, is written as a path. The command fails if the file cannot hold \
        a key: a key with a TTL needs --all, and a value that is not UTF-8 needs --data-dir and --format yaml. The keys \
        of locks, leases and registrations are omitted, and reported on stderr. A queue is written without its claims.\n\nThe file has \
        secrets in clear text. It marks them, so that they stay masked after an import.\n\nExamples:\n  \
        spinney export /app > app.json\n  spinney export --format toml /app > app.toml\n  spinney export --all / > \
        all.json\n  spinney export --data-dir ./data /"
)]
pub(crate) struct Export {
    /// Directory to export
    pub(crate) key: OsString,
    /// Format of the output
    #[arg(long, value_enum, default_value_t = TextFormat::Json)]
    pub(crate) format: TextFormat,
    /// With --format env: write the key db/url as PREFIX__DB__URL [default: the directory's name, if it contains
    /// directories]
    #[arg(long, value_name = "PREFIX", value_parser = env_prefix)]
    pub(crate) env_prefix: Option<String>,
    /// Write a directory with the keys 0, 1, 2 and so on as a list; this is the default
    #[arg(long, default_value = "true")]
    lists: bool,
    /// Write such a directory as a map. An import of a map removes no item, unless it has --prune
    #[arg(long)]
    no_lists: bool,
    /// For a table of JSON values: write each value as the data that it holds, under its decoded name
    #[arg(long, conflicts_with_all = ["all", "lists", "no_lists", "env_prefix"])]
    pub(crate) entries: bool,
    /// Include keys with a TTL, the remaining TTLs and the index, so that `import` can continue
    /// from there. Names are written as they are stored
    #[arg(long)]
    pub(crate) all: bool,
    /// Omit the keys that the file cannot hold, instead of failing
    #[arg(long)]
    pub(crate) partial: bool,
    /// Export the directory as it was after the change with this index; `spinney history` shows the indexes
    #[arg(long, value_name = "INDEX")]
    pub(crate) at: Option<u64>,
    /// Export what the member in --endpoints has, even without a quorum; acknowledged writes may be missing
    #[arg(long, conflicts_with = "data_dir")]
    pub(crate) stale: bool,
    /// Read this data directory instead of a server; no server may have it open
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}

impl Export {
    pub(crate) fn writes_lists(&self) -> bool {
        self.lists && !self.no_lists && !matches!(self.format, TextFormat::Env | TextFormat::Properties)
    }
}

#[derive(Args, Debug)]
#[command(
    after_help = "The command shows the changes and asks for confirmation. It then applies them in one transaction, which \
        fails if another client has changed those keys meanwhile. More than 4 MiB of changes take several transactions. etcd's \
        v2 API has no transactions: there, several changes need --one-by-one.\n\nNumbers and dates are stored as they are \
        typed. A list becomes a directory with the keys 0, 1, 2 and so on, and replaces the stored list, \
        even without --prune. null removes a key. A name such as image/png or _default becomes one key with an encoded \
        name, as in settings; only at the top level, a name with a slash is a path. Dumps of etcd and Consul are recognised: responses \
        of etcd's API, `etcdctl -o json ls -r`, `consul kv export`. To keep the names of their keys, import them into \
        /.\n\nA file of `export --all` or a dump of etcd also sets the remaining TTLs, and raises the index of the store to \
        that of the source.\n\nA queue is written as a whole, and only if the key is the queue's own directory, or the \
        target has no such queue. Otherwise it is left alone, even with --prune.\n\nWith --dry-run, the exit code is 0 without a \
        difference, 1 with one, and 2 or more if the file is invalid or the import would fail.\n\nExamples:\n  spinney import /app app.toml\n  spinney import --prune --yes /app app.json\n  spinney export /app | \
        spinney --endpoints http://n2:2379 import --yes /app -\n  spinney import --data-dir ./data / all.json"
)]
pub(crate) struct Import {
    /// Directory to change; created if missing
    pub(crate) key: OsString,
    /// File in JSON, TOML, YAML, .env or .properties, or a dump of etcd or Consul; - for stdin
    pub(crate) file: PathBuf,
    /// Format of the file [default: by the name of the file]
    #[arg(long, value_enum)]
    pub(crate) format: Option<TextFormat>,
    /// Which document to read if a YAML or .properties file contains several, counting from 1
    #[arg(long, value_name = "NUMBER", value_parser = document_number)]
    pub(crate) document: Option<NonZeroUsize>,
    /// In a .env file: read PREFIX__DB__URL as the key db/url, and omit other variables [default: as exported]
    #[arg(long, value_name = "PREFIX", value_parser = env_prefix)]
    pub(crate) env_prefix: Option<String>,
    /// For a table of JSON values: store each top-level item of the file as one JSON value, under its encoded name
    #[arg(long, conflicts_with = "env_prefix")]
    pub(crate) entries: bool,
    /// Store ordinary keys, even in a directory whose values look like a table of JSON values
    #[arg(long)]
    pub(crate) no_entries: bool,
    #[command(flatten)]
    pub(crate) mode: ImportMode,
    /// Write to this data directory instead of a server; created if missing; no server may have it open
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct ImportMode {
    /// Remove keys that are not in the file. Keys with a TTL are kept, unless the file was written by `export
    /// --all`
    #[arg(long)]
    pub(crate) prune: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Show the changes, and apply none; exit code 1 if there are any, or if keys of the source are left behind
    #[arg(long, conflicts_with = "yes")]
    pub(crate) dry_run: bool,
    /// With --prune, in lists and below null: also remove hidden keys, whose names begin with _
    #[arg(long)]
    pub(crate) hidden: bool,
    /// Accept a file that may be incomplete: it is empty, a cut file of `export --all`, or a partial dump
    #[arg(long)]
    pub(crate) complete: bool,
    /// Omit what cannot be imported, such as a value for the key of a lock, instead of failing
    #[arg(long)]
    pub(crate) partial: bool,
    /// Apply the changes separately, for servers without transactions. Each is applied only if no other
    /// client has changed its key
    #[arg(long, conflicts_with = "data_dir")]
    pub(crate) one_by_one: bool,
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  source <(spinney completions bash)\n  spinney completions fish > \
        ~/.config/fish/completions/spinney.fish")]
pub(crate) struct Completions {
    /// Shell to generate the script for
    #[arg(value_enum)]
    pub(crate) shell: clap_complete::Shell,
}
