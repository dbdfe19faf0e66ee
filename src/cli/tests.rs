//! Compares the CLI's commands and flags with `tests/surface/commands.txt`.

use clap::{Arg, ArgAction, Command};

use super::args::go_flags::HELP_COMMANDS;
use super::wrap::supervisor;

#[test]
fn the_surface_of_commands_and_flags_is_as_listed() {
    // The CLI handles these words before clap sees them.
    let mut lines = Vec::from(HELP_COMMANDS.map(|name| format!("spinney {name}")));
    lines.push(format!("spinney {}; hidden", supervisor::FLAG));

    let mut program = super::program();
    program.build();
    describe_command("spinney", &program, &mut lines);

    let heading = "The commands of the program, with their flags and arguments.";
    crate::test_surface::compare("commands.txt", heading, lines);
}

#[path = "../../tests/cli/meaning/catalogue.rs"]
#[expect(dead_code, reason = "only the model runs the kinds and tools")]
mod catalogue;

/// Returns the tool as which `tests/cli/meaning/` covers a command that has to know what keys are. A new command does not
/// compile until it is listed here.
#[expect(dead_code, reason = "only the compiler checks this match")]
fn tool_of(command: &super::args::Command) -> Option<catalogue::Tool> {
    use catalogue::Tool;

    use super::args::Command::*;
    match command {
        History(_) | Diff(_) | Tree(_) => Some(Tool::History),
        Undo(_) => Some(Tool::Undo),
        Revert(_) => Some(Tool::Revert),
        // An edit is an export and an import.
        Export(_) | Import(_) | Edit(_) => Some(Tool::ExportAndImport),
        Snapshot(_) => Some(Tool::RestorePrefix),
        Backup(_) | Recover(_) => Some(Tool::RestoreWhole),
        // These read through a mirror.
        Run(_) | Render(_) => Some(Tool::CutOffMirror),
        // These treat all keys alike, write keys of a kind that the model has, or concern no keys.
        Get(_) | Ls(_) | Set(_) | Mk(_) | Update(_) | Rm(_) | Rmdir(_) | Mkdir(_) | Setdir(_)
        | Updatedir(_) | Watch(_) | ExecWatch(_) | Lock(_) | Register(_) | Locks(_) | Queue(_)
        | Settings(_) | Serve(_) | Proxy(_) | ClusterHealth(_) | Member(_) | MoveLeader(_) | User(_)
        | Role(_) | Auth(_) | Completions(_) => None,
    }
}

/// Adds a line for `command`, and one for each of its flags and arguments. Then does the same for its subcommands.
fn describe_command(path: &str, command: &Command, lines: &mut Vec<String>) {
    let mut facts = vec![path.to_owned()];
    facts.extend(command.get_all_aliases().map(|alias| format!("also {alias}")));
    if command.is_hide_set() {
        facts.push("hidden".to_owned());
    }
    lines.push(facts.join("; "));

    // Every command has `--help`.
    let arguments = command.get_arguments().filter(|arg| !matches!(arg.get_action(), ArgAction::Help));
    lines.extend(arguments.map(|arg| format!("{path} {}", describe_argument(arg))));

    for subcommand in command.get_subcommands() {
        describe_command(&format!("{path} {}", subcommand.get_name()), subcommand, lines);
    }
}

fn describe_argument(arg: &Arg) -> String {
    let mut facts = vec![match arg.get_index() {
        Some(position) => format!("(argument {position}) {arg}"),
        None => arg.to_string(),
    }];

    // clap's text of a flag shows the short name only if there is no long one.
    let short = arg.get_short().filter(|_| arg.get_long().is_some());
    let letters = short.into_iter().chain(arg.get_all_short_aliases().unwrap_or_default());
    facts.extend(letters.map(|letter| format!("also -{letter}")));
    facts.extend(arg.get_all_aliases().unwrap_or_default().iter().map(|alias| format!("also --{alias}")));
    facts.extend(arg.get_env().map(|variable| format!("variable {}", variable.display())));

    if arg.get_action().takes_values() {
        let choices = arg.get_possible_values();
        let choices: Vec<_> = choices.iter().flat_map(|choice| choice.get_name_and_aliases()).collect();
        if !choices.is_empty() {
            facts.push(format!("one of {}", choices.join(" ")));
        }
        facts.extend(arg.get_default_values().iter().map(|default| format!("default {default:?}")));
    }
    if arg.is_hide_set() {
        facts.push("hidden".to_owned());
    }
    facts.join("; ")
}
