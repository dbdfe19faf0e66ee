//! The `spinney` CLI: a server of etcd's APIs, and a command-line client that is compatible with etcdctl's v2
//! commands.
//!
//! Start reading at [`run`], which parses the command line and dispatches to a command:
//!
//! ```text
//!   run ─► args/ ─┬─► commands/ ─┬─► context ─► client/ ─► a server, over HTTP
//!                 │              ├─► transfer/ ─► files, for `import` and `export`
//!                 │              ├─► wrap/ ─► other programs, for `run`, `lock` and `register`
//!                 │              ├─► verdict/ ─► whether replicas have applied an edit of their settings
//!                 │              └─► output, terminal, failure (text and exit code)
//!                 └─► serve/ ─► http ─► a store, or members for `proxy`
//! ```
//!
//! `commands/mod.rs` lists the steps for adding a command, and `serve/mod.rs` those for a flag of the server.
//!
//! Commands that also exist in etcdctl match it byte for byte in their requests, stdout, stderr and exit
//! codes, except for the differences that `docs/reference/cli.md` lists. The others, such as `serve`, `tree` and `lock`, are Spinney's own.

// On other platforms, this message appears before the errors about missing Unix APIs, because the compiler
// expands macros before it resolves names.
#[cfg(not(unix))]
compile_error!(
    "the program `spinney` needs Unix, such as Linux or macOS; here, use the library without the features `client` and \
     `cli` (see docs/reference/guarantees.md#platforms)"
);

mod args;
mod bookkeeping;
mod client;
mod commands;
mod context;
mod failure;
mod output;
mod ownership;
mod secrets;
mod signals;
mod terminal;
#[cfg(all(test, feature = "cli"))]
mod tests;
mod transfer;
mod unrecorded;
mod variables;
mod verdict;
mod wrap;

#[cfg(feature = "cli")]
mod serve;
#[cfg(not(feature = "cli"))]
mod without_server;
#[cfg(not(feature = "cli"))]
use without_server as serve;

use std::env;
use std::error::Error as _;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, FromArgMatches as _};

use crate::base::options::Vocabulary;
use crate::compat::strconv::quote;
use args::go_flags::{self, ParsedArguments};
use args::{Arguments, Command, SnapshotCommand, TextFormat, is_client, values};
use context::CommandContext;
use failure::{CommandFailure, exit};
use output::Format;
#[cfg(feature = "cli")]
pub(crate) use transfer::formats::plain as plain_files;

/// Runs the CLI with `arguments`, of which the first is the binary's name, and returns the exit code.
///
/// The CLI uses the process's stdin, stdout and stderr. `serve` and `proxy` return after SIGTERM or SIGINT.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    Vocabulary::OtherCommand.use_in_messages();
    match execute(arguments.into_iter().skip(1)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // Ignore a write error: if stderr is closed, the exit code still reports the failure.
            let _ = io::stderr().write_all(failure.text().as_bytes());
            ExitCode::from(failure.code())
        }
    }
}

fn execute(words: impl Iterator<Item = OsString>) -> Result<(), CommandFailure> {
    let words: Vec<_> = words.collect();

    // Commands such as `lock` start this executable a second time, to supervise the program that they run.
    if words.first().is_some_and(|word| word == wrap::supervisor::FLAG) {
        return Ok(wrap::supervisor::run(&words[1..])?);
    }
    run_command(normalize_variables(program()), true, words.into_iter(), Vec::new())
}

/// Returns clap's definition of the command line, with all subcommands and flags.
fn program() -> clap::Command {
    serve::etcd_flags::define(Arguments::command())
}

/// Parses the command line `words`, and runs the command.
///
/// `notes` are remarks about the configuration, which a server logs when it starts. If `reads_variables` is
/// true, a note is added for each environment variable that a flag overrides.
fn run_command(
    mut program: clap::Command,
    reads_variables: bool,
    words: impl Iterator<Item = OsString>,
    mut notes: Vec<String>,
) -> Result<(), CommandFailure> {
    program.build();
    match go_flags::read(&program, words) {
        ParsedArguments::Help(path) => help(&mut program, &path),
        ParsedArguments::Version => {
            writeln!(io::stdout(), "spinney version: {}\nAPI version: 2", env!("CARGO_PKG_VERSION"))?;
            Ok(())
        }
        ParsedArguments::Unknown { path, name } => {
            let hint = similar_command(&mut program, &path, &name);
            let hint = hint.map(|similar| format!("; did you mean {similar}?")).unwrap_or_default();
            Err(CommandFailure::with_code(
                format_args!("No help topic for '{name}'{hint}"),
                exit::UNKNOWN_COMMAND,
            ))
        }
        ParsedArguments::InvalidFlag { path, what } => {
            print_notes(&notes);
            Err(usage_failure(&mut program, &path, &what).for_command(&path))
        }
        ParsedArguments::Run { path, words, switched_off } => {
            let mut program = variables::switch_off(program, &switched_off);
            let matches = program.try_get_matches_from_mut(&words).map_err(|error| {
                print_notes(&notes);
                parse_failure(&mut program, &path, &error).for_command(&path)
            })?;

            let mut given: Vec<OsString> =
                switched_off.iter().map(|name| format!("--{name}=false").into()).collect();
            given.extend(words);

            if let Some(flags) = matches.subcommand_matches("serve") {
                if let Some(file) =
                    flags.get_one::<PathBuf>("config_file").filter(|file| !file.as_os_str().is_empty())
                {
                    return serve_with_config_file(file, &given);
                }
                notes.extend(serve::etcd_flags::review(flags)?);
                let serve = program.find_subcommand("serve");
                notes.extend(serve.map(serve::etcd_flags::unknown_variables).unwrap_or_default());
            }

            if reads_variables {
                notes.extend(variables::shadowed(&self::program(), &path, &given));
            }

            commands::data_dir::refuse_connection_flags(&program, &matches)?;
            let parsed =
                Arguments::from_arg_matches(&matches).map_err(|why| CommandFailure::plain(why.render()))?;
            dispatch(parsed, &notes).map_err(|failure| failure.for_command(&path))
        }
    }
}

/// Prints remarks about the configuration to stderr, for cases where no server will log them: when running a
/// proxy, or when the flags are invalid. If an invalid flag came from a config file, one of the notes names
/// that file.
fn print_notes(notes: &[String]) {
    for note in notes {
        wrap::note(format_args!("note: {note}"));
    }
}

/// Runs a server with the options in `file`. As in etcd, environment variables and the flags in `given` are
/// ignored. The server does not start if ignoring them would drop an access restriction.
fn serve_with_config_file(file: &Path, given: &[OsString]) -> Result<(), CommandFailure> {
    let mut program = program();
    program.build();
    let serve = program.find_subcommand("serve");
    let find = |name: &str| {
        let mut flags = serve.into_iter().flat_map(clap::Command::get_arguments);
        flags.find(|arg| name != "config-file" && arg.get_long() == Some(name))
    };
    let (flags, mut notes) = serve::config_file::flags(file, find).map_err(CommandFailure::plain)?;
    for arg in serve.into_iter().flat_map(clap::Command::get_arguments) {
        variables::check_restriction(arg, given, &flags).map_err(CommandFailure::plain)?;
    }

    notes.insert(
        0,
        format!("all options come from {}; other flags and variables are ignored", file.display()),
    );
    notes.extend(variables::beside_config_file(
        serve.into_iter().flat_map(clap::Command::get_arguments),
        &flags,
    ));

    // Parse the file's options as if they were the command line, with environment variables disabled.
    let without_variables = |serve: clap::Command| serve.mut_args(|arg| arg.env(Resettable::Reset));
    let program = self::program().mut_subcommand("serve", without_variables);
    run_command(program, false, std::iter::once("serve".into()).chain(flags), notes)
}

/// Adjusts how `command` and its subcommands read environment variables:
///
/// - An empty variable counts as unset, as in etcd and etcdctl.
/// - Quotes and carriage returns that an environment file has left around a value are removed.
/// - The help does not show the values of variables, because they may contain passwords.
fn normalize_variables(command: clap::Command) -> clap::Command {
    let command = command.mut_args(|arg| {
        let arg = arg.hide_env_values(true);
        let Some(value) = arg.get_env().and_then(env::var_os) else { return arg };
        match value.to_str().map(values::unquoted) {
            Some("") => arg.env(Resettable::Reset),
            Some(text) if value != text => {
                // Pass the cleaned value to clap as the flag's default, and hide it from the help. A boolean
                // flag never shows its default, and clap refuses a request to hide it.
                let text = text.to_owned();
                let hides = arg.get_action().takes_values();
                arg.env(Resettable::Reset).default_value(text).hide_default_value(hides)
            }
            _ => arg,
        }
    });
    command.mut_subcommands(normalize_variables)
}

/// Runs the parsed command. `notes` are remarks about the configuration, which `serve` and `proxy` print when
/// they start.
fn dispatch(arguments: Arguments, notes: &[String]) -> Result<(), CommandFailure> {
    let Some(command) = arguments.command else { return Ok(()) };

    // As PID 1 in a container, the process would ignore SIGINT and SIGTERM unless it installs a handler.
    if signals::is_pid_1() {
        signals::handle(signals::Signal::exit_process)?;
    }

    let context = CommandContext::new(arguments.global);
    check_output_format(&command, &context.format)?;
    match command {
        Command::Serve(flags) => serve::run(&flags, notes),
        Command::Proxy(proxy) => {
            print_notes(notes);
            serve::proxy::run(&context, &proxy)
        }
        Command::Get(get) => commands::read::get(&context, &get),
        Command::Ls(ls) => commands::read::ls(&context, &ls),
        Command::Tree(tree) => commands::tree::run(&context.prompting_on_terminal(), &tree),
        Command::Set(set) => commands::write::set(&context, &set),
        Command::Mk(mk) => commands::write::mk(&context, &mk),
        Command::Update(update) => commands::write::update(&context, &update),
        Command::Rm(rm) => commands::write::rm(&context, &rm),
        Command::Rmdir(key) => commands::write::rmdir(&context, &key),
        Command::Mkdir(directory) => commands::write::mkdir(&context, &directory),
        Command::Setdir(directory) => commands::write::setdir(&context, &directory),
        Command::Updatedir(directory) => commands::write::updatedir(&context, &directory),
        Command::Watch(watch) => commands::watch::watch(&context, &watch),
        Command::ExecWatch(watch) => commands::watch::exec_watch(&context, &watch),
        Command::Render(render) => commands::render::run(&context.prompting_on_terminal(), &render),
        Command::Run(run) => wrap::exit_as(commands::run::run(&context, &run)?),
        Command::Lock(lock) => wrap::exit_as(commands::lock::run(&context, &lock)?),
        Command::Register(register) => wrap::exit_as(commands::register::run(&context, &register)?),
        Command::Locks(locks) => commands::lock::list(&context, &locks),
        Command::Queue(queue) => commands::queue::run(&context.prompting_on_terminal(), &queue),
        Command::Edit(edit) => commands::edit::run(&context.prompting_on_terminal(), &edit),
        Command::Diff(diff) => commands::diff::run(&context.prompting_on_terminal(), &diff),
        Command::History(history) => commands::history::history(&context.prompting_on_terminal(), &history),
        Command::Undo(undo) => commands::history::undo(&context.prompting_on_terminal(), &undo),
        Command::Revert(revert) => commands::history::revert(&context.prompting_on_terminal(), &revert),
        Command::Settings(settings) => commands::settings::run(&context.prompting_on_terminal(), &settings),
        Command::Export(export) => commands::export::run(&context.prompting_on_terminal(), &export),
        Command::Import(import) => commands::import::run(&context.prompting_on_terminal(), &import),
        Command::ClusterHealth(health) => commands::health::run(&context, &health),
        Command::Member(member) => commands::member::run(&context, &member),
        Command::MoveLeader(names) => commands::member::transfer(&context, &names.names),
        Command::User(user) => commands::auth::user(&context, &user),
        Command::Role(role) => commands::auth::role(&context, &role),
        Command::Auth(auth) => commands::auth::auth(&context, &auth),
        Command::Backup(backup) => commands::backup::run(&backup),
        Command::Snapshot(snapshot) => commands::snapshot::run(&context.prompting_on_terminal(), &snapshot),
        Command::Recover(recover) => commands::recover::run(&recover),
        Command::Completions(completions) => commands::completions::run(&completions),
    }
}

/// Validates `--output` for Spinney's own commands, before they change anything. Users often mistake the flag
/// for the name of an output file. Commands that exist in etcdctl are not checked here, because they report
/// an unknown format only when they print, as etcdctl does.
fn check_output_format(command: &Command, format: &Format) -> Result<(), CommandFailure> {
    let (has_json, advice) = match command {
        Command::Tree(_)
        | Command::History(_)
        | Command::Undo(_)
        | Command::Revert(_)
        | Command::Settings(_)
        | Command::Locks(_)
        | Command::Queue(_)
        | Command::Snapshot(SnapshotCommand::Status { .. }) => (true, "use simple or json"),
        Command::Export(export) => {
            let is_json = export.format == TextFormat::Json;
            (is_json, "use --format for the format, and > FILE to write to a file")
        }
        Command::Completions(_) => (false, "use > FILE to write to a file"),
        Command::Diff(_)
        | Command::Edit(_)
        | Command::Import(_)
        | Command::Recover(_)
        | Command::Snapshot(_) => (false, "the command prints text; omit the flag"),
        _ => return Ok(()),
    };

    match format {
        Format::Unknown(name) => {
            Err(CommandFailure::plain(format_args!("--output {name} is unknown; {advice}")))
        }
        // Only warn, because a script may pass `--output json` to every command.
        Format::Json if !has_json => {
            eprintln!("--output json has no effect on this command");
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Returns the subcommand that `path` names, such as `["member", "list"]`.
fn find<'a>(program: &'a mut clap::Command, path: &[String]) -> &'a mut clap::Command {
    let mut command = program;
    for name in path {
        command = command.find_subcommand_mut(name).expect("go_flags has found the same command");
    }
    command
}

/// Suggests a replacement for the unknown command `name`, from the subcommands at `path`. Returns `None` if
/// none is similar.
fn similar_command(program: &mut clap::Command, path: &[String], name: &str) -> Option<String> {
    // For the names of etcdctl's v3 commands, suggest their v2 equivalents.
    match (path, name) {
        ([], "put") => return Some("set".to_owned()),
        ([], "del" | "delete") => return Some("rm".to_owned()),
        _ => {}
    }

    let error = find(program, path).try_get_matches_from_mut(["spinney", name]).err()?;
    let similar = match error.get(ContextKind::SuggestedSubcommand)? {
        ContextValue::String(similar) => Some(similar),
        ContextValue::Strings(similar) => similar.last(),
        _ => None,
    };
    // Require the same first letter, because clap's suggestions can be far off, such as `setdir` for `etcd`.
    similar.filter(|similar| similar.chars().next() == name.chars().next()).cloned()
}

fn help(program: &mut clap::Command, path: &[String]) -> Result<(), CommandFailure> {
    write!(anstream::stdout(), "{}", help_text(program, path))?;
    Ok(())
}

/// Returns the help of the subcommand that `path` names, with ANSI colour codes.
fn help_text(program: &mut clap::Command, path: &[String]) -> String {
    let text = match path {
        [] => args::groups::main_help(program),
        _ => find(program, path).render_help().ansi().to_string(),
    };

    // Remove clap's pointer to a longer help, because here `--help` prints this same text.
    let text = text.replace(" (see more with '--help')", "");
    match path.first() {
        Some(command) if is_client(command) => {
            text + "\n`spinney help` shows the flags of all commands, such as --endpoints and --ca-file.\n"
        }
        _ => text,
    }
}

/// Reports an invalid flag as etcdctl does: the reason on stderr, the reason and the command's help on
/// stdout.
fn usage_failure(program: &mut clap::Command, path: &[String], what: &str) -> CommandFailure {
    let separator = if path.is_empty() { '.' } else { ':' };
    let help = help_text(program, path);
    // If stdout is closed, the reason still appears on stderr.
    let _ = write!(anstream::stdout(), "Incorrect Usage{separator} {what}\n\n{help}");
    CommandFailure::plain(what)
}

/// Converts clap's parse error for the subcommand at `path` to a failure. Errors that etcdctl also reports
/// use its wording.
fn parse_failure(program: &mut clap::Command, path: &[String], error: &clap::Error) -> CommandFailure {
    let detail = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.as_str()),
        _ => None,
    };
    let Some(argument) = detail(ContextKind::InvalidArg) else {
        return CommandFailure::plain(error.render().to_string().trim_end());
    };
    if error.kind() == ErrorKind::UnknownArgument {
        if !argument.starts_with('-') {
            return CommandFailure::plain(format_args!("unexpected argument: {argument}; see --help"));
        }
        let name = argument.trim_start_matches('-');
        let suggestion = detail(ContextKind::SuggestedArg);
        let hint = suggestion.map_or_else(|| "see --help".to_owned(), |flag| format!("did you mean {flag}?"));
        return CommandFailure::plain(format_args!("flag provided but not defined: -{name}; {hint}"));
    }

    let reason = error.source().and_then(|source| source.downcast_ref::<values::ValueError>());
    let (ErrorKind::ValueValidation, Some(value), Some(reason)) =
        (error.kind(), detail(ContextKind::InvalidValue), reason)
    else {
        return CommandFailure::plain(error.render().to_string().trim_end());
    };

    // One of our value parsers rejected the value. clap describes the flag as in `--timeout <DURATION>`.
    let name = argument.split([' ', '=']).next().unwrap_or(argument).trim_start_matches('-');
    let is_global = program.get_arguments().any(|arg| arg.get_long() == Some(name));
    let is_without_unit = argument.contains("DURATION") && value.bytes().all(|byte| byte.is_ascii_digit());
    let has_unknown_unit = *reason == values::ValueError::Syntax
        && value.starts_with(|first: char| first.is_ascii_digit())
        && value.ends_with(char::is_alphabetic);
    let hint = if is_without_unit {
        format!("; write {value}s for seconds")
    } else if has_unknown_unit && argument.contains("TTL") {
        "; write seconds, or use the units s, m and h, as in 90, 5m or 48h".to_owned()
    } else if has_unknown_unit && argument.contains("DURATION") {
        "; use the units ms, s, m and h, as in 300ms, 1m30s or 48h".to_owned()
    } else {
        String::new()
    };
    let what = format!("invalid value {} for flag -{name}: {reason}{hint}", quote(value));
    usage_failure(program, if is_global { &[] } else { path }, &what)
}
