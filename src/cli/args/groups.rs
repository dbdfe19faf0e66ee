//! The CLI's main help, which lists the commands under a heading for each topic.

use clap::Command;

/// The headings and their commands, in the order of the help. A test requires each visible command to be here.
const GROUPS: &[(&str, &[&str])] = &[
    ("Run a server", &["serve", "proxy"]),
    (
        "Read, write and watch keys",
        &["get", "set", "watch", "ls", "tree", "rm", "mk", "update", "mkdir", "setdir", "updatedir", "rmdir"],
    ),
    ("Edit settings and whole directories", &["edit", "settings", "import", "export"]),
    ("See and undo edits", &["history", "diff", "undo", "revert"]),
    ("Serve other programs", &["run", "lock", "locks", "register", "render", "exec-watch"]),
    ("Operate queues", &["queue"]),
    ("Operate a cluster", &["cluster-health", "member"]),
    ("Control access", &["user", "role", "auth"]),
    ("Back up and recover", &["snapshot", "backup", "recover"]),
    ("Set up a shell", &["completions"]),
];

/// Returns the main help of `program`, with ANSI colour codes.
///
/// clap has only one heading for all commands. So each group is rendered separately, between the other parts
/// of the help.
pub(crate) fn main_help(program: &Command) -> String {
    let render = |command: Command, template: &'static str| {
        command.help_template(template).render_help().ansi().to_string()
    };

    // Pad the names, so that the descriptions of all groups begin in the same column.
    let width = program.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let padded = |name: &&str| Some(program.find_subcommand(name)?.clone().name(format!("{name:width$}")));

    let mut parts = vec![render(program.clone(), "{about-with-newline}\n{usage-heading} {usage}")];
    for (heading, names) in GROUPS {
        let commands = names.iter().filter_map(padded).enumerate();
        let group = Command::new("spinney")
            .subcommands(commands.map(|(position, command)| command.display_order(position)))
            .subcommand_help_heading(heading)
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .max_term_width(super::HELP_COLUMNS_MAX);
        parts.push(render(group, "{all-args}"));
    }
    let without_commands = program.clone().mut_subcommands(|command| command.hide(true));
    parts.push(render(without_commands, "{all-args}{after-help}"));
    parts.join("\n")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::args::Arguments;

    #[test]
    fn each_visible_command_is_in_one_group() {
        let program = Arguments::command();
        let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<_> = visible.map(Command::get_name).collect();
        visible.sort_unstable();

        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }
}
