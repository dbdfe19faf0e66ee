//! Converts the command line to the form that clap expects.
//!
//! In etcdctl, as in other Go programs, a flag may start with one dash or two, and its value follows after
//! `=` or as the next word. Flags may also come after positional arguments. An unknown flag after the first
//! positional argument is treated as another argument, so `set /key -5` works. Scripts rely on these rules,
//! and clap does not support them.
//!
//! ```text
//!   get /a -o json --quorum=false   ─►   spinney --output=json get -- /a
//! ```

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::{Arg, ArgAction, Command};

use super::values;

/// The names of the command that prints the help. It is handled here, so clap does not know it.
pub(crate) const HELP_COMMANDS: [&str; 2] = ["help", "h"];

/// Flags that select what a command works on, each with its command. A repeated flag normally overrides its
/// earlier occurrence, but for these flags that would silently drop a part of the work.
const SINGLE_VALUE_FLAGS: [(&str, &str); 4] =
    [("import", "--document"), ("import", "--env-prefix"), ("lock", "--once"), ("restore", "--prefix")];

/// The action that the command line selects, or why the command line is invalid.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ParsedArguments {
    /// Run a command.
    Run {
        /// The names that select the subcommand, such as `["member", "list"]`.
        path: Vec<String>,
        /// The whole command line, rewritten so that clap can parse it.
        words: Vec<OsString>,
        /// The names of the boolean flags that were given as `--flag=false`. They are left out of `words`,
        /// because clap does not accept that syntax.
        switched_off: Vec<String>,
    },
    /// Print the help of the subcommand that these names select, or the main help if the list is empty.
    Help(Vec<String>),
    /// Print the version.
    Version,
    /// The command does not exist.
    Unknown {
        /// The valid command names before the unknown one, such as `["member"]` for `member nope`.
        path: Vec<String>,
        name: String,
    },
    /// A flag is invalid.
    InvalidFlag {
        /// The names that select the subcommand whose flag is invalid.
        path: Vec<String>,
        /// The error message, worded as etcdctl would print it.
        what: String,
    },
}

/// A word of the command line that looks like a flag, split into its name without dashes and the value after
/// `=`, if any.
struct Flag<'a> {
    name: &'a str,
    value: Option<&'a OsStr>,
}

/// Reads the command line `words`, which excludes the binary's name. `program` defines the commands and
/// flags, and `Command::build` must have been called on it.
pub(crate) fn read(program: &Command, words: impl IntoIterator<Item = OsString>) -> ParsedArguments {
    let mut reader = CommandLineReader::new(program);
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        if let Err(end) = reader.read_word(word, &mut words) {
            return end;
        }
    }
    reader.finish()
}

/// Sorts the words of a command line into subcommand names, global flags, the subcommand's flags, and
/// positional arguments.
struct CommandLineReader<'a> {
    program: &'a Command,
    /// The innermost subcommand that has been named so far. At first, this is the top-level command.
    command: &'a Command,
    path: Vec<String>,
    globals: Vec<OsString>,
    flags: Vec<OsString>,
    arguments: Vec<OsString>,
    switched_off: Vec<String>,
    /// True if all remaining words are positional arguments even if they look like flags, as after `--`.
    only_arguments: bool,
    /// Whether the first word is `help`.
    is_help: bool,
}

impl<'a> CommandLineReader<'a> {
    fn new(program: &'a Command) -> Self {
        Self {
            program,
            command: program,
            path: Vec::new(),
            globals: Vec::new(),
            flags: Vec::new(),
            arguments: Vec::new(),
            switched_off: Vec::new(),
            only_arguments: false,
            is_help: false,
        }
    }

    /// Reads one word of the command line. A flag may take its value from `rest`. An `Err` ends the parsing
    /// early with that result, which can also be a request for help or for the version.
    fn read_word(
        &mut self,
        word: OsString,
        rest: &mut impl Iterator<Item = OsString>,
    ) -> Result<(), ParsedArguments> {
        if self.only_arguments {
            self.arguments.push(word);
        } else if word == "--" {
            // Reject a line such as `lock -- ./backup now`, where a required argument is missing before `--`.
            // Otherwise, the name of the program to run would be taken as the key or value.
            let mut left = self.command.get_positionals().skip(self.arguments.len()).peekable();
            if let Some(missing) = left.next_if(|arg| arg.is_required_set())
                && left.any(Arg::is_trailing_var_arg_set)
            {
                return Err(self.invalid_flag(format!("{missing} is missing before --")));
            }
            self.only_arguments = true;
        } else if let Some(flag) = parse_flag(&word) {
            match self.find(flag.name) {
                Some((arg, is_global)) => self.read_flag(&flag, arg, is_global, rest)?,
                None if !self.is_client() && flag.name == "version" => return Err(ParsedArguments::Version),
                None if !self.arguments.is_empty() => self.push_argument(word),
                None if self.is_group_of_switches(flag.name) => {
                    let switches = flag.name.chars().map(|switch| OsString::from(format!("-{switch}")));
                    self.flags.extend(switches);
                }
                // Pass an unknown flag of `serve` on to clap, whose error suggests a similar flag.
                None if !self.is_client() => self.flags.push(word),
                None => {
                    return Err(self.invalid_flag(format!("flag provided but not defined: -{}", flag.name)));
                }
            }
        } else if self.command.has_subcommands() {
            self.read_subcommand(&word)?;
        } else {
            self.push_argument(word);
        }
        Ok(())
    }

    /// Reads the name of a command or subcommand.
    fn read_subcommand(&mut self, word: &OsStr) -> Result<(), ParsedArguments> {
        let name = word.to_string_lossy().into_owned();
        if self.path.is_empty() && HELP_COMMANDS.contains(&name.as_str()) {
            self.is_help = true;
            return Ok(());
        }
        let Some(command) = self.command.find_subcommand(&name) else {
            return Err(ParsedArguments::Unknown { path: self.path.clone(), name });
        };
        self.command = command;
        self.path.push(name);
        Ok(())
    }

    fn push_argument(&mut self, word: OsString) {
        self.arguments.push(word);
        // Commands such as `exec-watch` take a program to run. Once it is named, all further flags belong to
        // that program.
        let mut positionals = self.command.get_positionals();
        let trailing = positionals.position(Arg::is_trailing_var_arg_set);
        self.only_arguments = trailing.is_some_and(|position| self.arguments.len() > position);
    }

    /// Looks up the flag `name` in the current subcommand, and then among the global flags. Returns its
    /// definition, and true if it is global.
    fn find(&self, name: &str) -> Option<(&'a Arg, bool)> {
        let find_in = |command: &'a Command| command.get_arguments().find(|arg| has_name(arg, name));
        if let Some(arg) = find_in(self.command) {
            let is_global = self.path.is_empty();
            return Some((arg, is_global));
        }
        if !self.is_client() {
            return None;
        }
        find_in(self.program).map(|arg| (arg, true))
    }

    /// Returns true if the current subcommand accepts the global flags. Only `serve` does not, because it
    /// defines its own flags with some of the same names.
    fn is_client(&self) -> bool {
        self.path.first().is_none_or(|command| command != "serve")
    }

    /// Returns true if `name` combines several one-letter boolean flags, as in `ls -rp`.
    fn is_group_of_switches(&self, name: &str) -> bool {
        let is_switch = |letter: char| {
            let found = self.find(letter.encode_utf8(&mut [0; 4]));
            found.is_some_and(|(arg, is_global)| !is_global && matches!(arg.get_action(), ArgAction::SetTrue))
        };
        name.len() > 1 && name.chars().all(is_switch)
    }

    /// Records a known flag in the form that clap expects, `--name=value` or `--name`. If the flag requires a
    /// value and none follows after `=`, the next word of `rest` is used.
    fn read_flag(
        &mut self,
        flag: &Flag<'_>,
        arg: &Arg,
        is_global: bool,
        rest: &mut impl Iterator<Item = OsString>,
    ) -> Result<(), ParsedArguments> {
        let long = arg.get_long().map(|long| format!("--{long}"));
        let name = long.unwrap_or_else(|| format!("-{}", arg.get_short().unwrap_or_default()));
        let word = match arg.get_action() {
            ArgAction::Help | ArgAction::HelpShort | ArgAction::HelpLong => {
                return Err(ParsedArguments::Help(std::mem::take(&mut self.path)));
            }
            ArgAction::SetTrue => {
                if self.switch_value(flag)? {
                    // The last of `--verify` and `--no-verify` wins. clap's own rule for that would also make
                    // the flag conflict with the environment variable of its opposite.
                    let opposite = match name.strip_prefix("--no-") {
                        Some(positive) => format!("--{positive}"),
                        None => name.replacen("--", "--no-", 1),
                    };
                    let words = if is_global { &mut self.globals } else { &mut self.flags };
                    words.retain(|word| *word != *opposite);
                    Some(name.into())
                } else {
                    // clap does not accept `--flag=false`. Record it separately, and drop any earlier
                    // occurrence that switched the flag on.
                    self.switched_off.extend(arg.get_long().map(str::to_owned));
                    let words = if is_global { &mut self.globals } else { &mut self.flags };
                    words.retain(|word| *word != *name);
                    None
                }
            }
            _ => {
                let value = match flag.value {
                    Some(value) => value.to_owned(),
                    None => match rest.next() {
                        Some(value) => value,
                        None => {
                            return Err(self.invalid_flag(format!("flag needs an argument: -{}", flag.name)));
                        }
                    },
                };
                self.check_repetition(&name, &value)?;
                let mut word = OsString::from(name);
                word.push("=");
                if is_global && value.is_empty() && !has_default(arg) {
                    // As in etcdctl, an empty value unsets a global flag, so that its environment variable
                    // applies. Drop earlier occurrences of the flag too.
                    let start = word.into_encoded_bytes();
                    self.globals.retain(|word| !word.as_encoded_bytes().starts_with(&start));
                    return Ok(());
                }
                word.push(value);
                Some(word)
            }
        };

        if arg.get_id() == "version" && is_global {
            return Err(ParsedArguments::Version);
        }
        let words = if is_global { &mut self.globals } else { &mut self.flags };
        words.extend(word);
        Ok(())
    }

    /// Fails if `name` is one of the [`SINGLE_VALUE_FLAGS`], and was already given with another value.
    fn check_repetition(&self, name: &str, value: &OsStr) -> Result<(), ParsedArguments> {
        if !SINGLE_VALUE_FLAGS.contains(&(self.command.get_name(), name)) {
            return Ok(());
        }

        let start = format!("{name}=");
        let earlier = self.flags.iter().find_map(|word| word.as_bytes().strip_prefix(start.as_bytes()));
        if earlier.is_some_and(|earlier| earlier != value.as_bytes()) {
            return Err(self.invalid_flag(format!("{name} takes one value; run the command once for each")));
        }
        Ok(())
    }

    /// Returns the value of a boolean flag, which is true if no `=value` follows its name.
    fn switch_value(&self, flag: &Flag<'_>) -> Result<bool, ParsedArguments> {
        let Some(value) = flag.value else { return Ok(true) };
        let value = value.to_string_lossy();
        values::switch(&value).map_err(|_| {
            self.invalid_flag(format!("invalid boolean value \"{value}\" for -{}: parse error", flag.name))
        })
    }

    fn invalid_flag(&self, what: String) -> ParsedArguments {
        ParsedArguments::InvalidFlag { path: self.path.clone(), what }
    }

    /// Assembles the command line for clap. If the words did not select a command that can run, selects the
    /// help instead.
    fn finish(mut self) -> ParsedArguments {
        if self.is_help || self.command.has_subcommands() {
            return ParsedArguments::Help(self.path);
        }
        let mut words = vec![OsString::from("spinney")];
        words.append(&mut self.globals);
        words.extend(self.path.iter().map(OsString::from));
        words.append(&mut self.flags);
        words.push("--".into());
        words.append(&mut self.arguments);
        ParsedArguments::Run { path: self.path, words, switched_off: self.switched_off }
    }
}

/// Parses a word as a flag. Returns `None` for a positional argument, which includes a lone `-`.
fn parse_flag(word: &OsStr) -> Option<Flag<'_>> {
    let bytes = word.as_encoded_bytes();
    let body =
        bytes.strip_prefix(b"--").or_else(|| bytes.strip_prefix(b"-")).filter(|body| !body.is_empty())?;
    let name_end = body.iter().position(|&byte| byte == b'=').unwrap_or(body.len());
    let name = std::str::from_utf8(&body[..name_end]).ok()?;
    Some(Flag { name, value: body.get(name_end + 1..).map(OsStr::from_bytes) })
}

/// Returns true if the flag declares a default value. Hidden defaults do not count, because the CLI uses them
/// to pass cleaned values of environment variables to clap.
fn has_default(arg: &Arg) -> bool {
    !arg.get_default_values().is_empty() && !arg.is_hide_default_value_set()
}

/// Returns true if `name` is the long name, an alias or the one-letter name of the flag `arg`.
fn has_name(arg: &Arg, name: &str) -> bool {
    let letter = name.parse::<char>().ok();
    arg.get_long() == Some(name)
        || arg.get_all_aliases().unwrap_or_default().contains(&name)
        || (letter.is_some() && arg.get_short() == letter)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    fn of(line: &str) -> ParsedArguments {
        let mut program = super::super::Arguments::command();
        program.build();
        read(&program, line.split_whitespace().map(OsString::from))
    }

    fn run(line: &str) -> String {
        match of(line) {
            ParsedArguments::Run { words, .. } => words.join(OsStr::new(" ")).into_string().unwrap(),
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn flags_have_one_dash_or_two_and_any_position() {
        assert_eq!(run("get /a -o json --quorum=false"), "spinney --output=json get -- /a");
        assert_eq!(
            run("-output=json ls -p -r / --sort=1"),
            "spinney --output=json ls -p --recursive --sort -- /"
        );
        assert_eq!(run("ls -pr"), "spinney ls -p -r --");
        assert_eq!(run("set /a 1 --ttl 5"), "spinney set --ttl=5 -- /a 1");
        assert_eq!(run("member add n1 http://h:1"), "spinney member add -- n1 http://h:1");
    }

    #[test]
    fn global_flags_with_an_empty_value_count_as_unset() {
        assert_eq!(run("--endpoints= get /a --ca-file= -u="), "spinney get -- /a");
        assert_eq!(run("--endpoints=http://h:1 --endpoints= get /a"), "spinney get -- /a");
        assert_eq!(
            run("--timeout= set --swap-with-value= /a"),
            "spinney --timeout= set --swap-with-value= -- /a"
        );
    }

    #[test]
    fn unknown_flags_after_the_first_argument_are_arguments() {
        assert_eq!(run("set /a -5"), "spinney set -- /a -5");
        assert_eq!(run("set /a --bogus"), "spinney set -- /a --bogus");
        assert_eq!(run("set -- -a -r"), "spinney set -- -a -r");
        let invalid = ParsedArguments::InvalidFlag {
            path: vec!["set".into()],
            what: "flag provided but not defined: -bogus".into(),
        };
        assert_eq!(of("set --bogus /a"), invalid);
    }

    #[test]
    fn the_program_of_exec_watch_keeps_its_flags() {
        assert_eq!(run("exec-watch -r /a -- sh -r -c x"), "spinney exec-watch --recursive -- /a sh -r -c x");
        assert_eq!(run("exec-watch /a sh -r"), "spinney exec-watch -- /a sh -r");
    }

    #[test]
    fn invalid_values_are_reported_as_by_etcdctl() {
        let what = |line: &str| match of(line) {
            ParsedArguments::InvalidFlag { what, .. } => what,
            other => panic!("{other:?}"),
        };
        assert_eq!(what("get -q=maybe /a"), "invalid boolean value \"maybe\" for -q: parse error");
        assert_eq!(what("set /a --ttl"), "flag needs an argument: -ttl");
        assert_eq!(what("--bogus ls"), "flag provided but not defined: -bogus");
    }

    #[test]
    fn help_and_version_are_recognised() {
        assert_eq!(of(""), ParsedArguments::Help(vec![]));
        assert_eq!(of("help set"), ParsedArguments::Help(vec!["set".into()]));
        assert_eq!(of("set -h"), ParsedArguments::Help(vec!["set".into()]));
        assert_eq!(of("help set -h"), ParsedArguments::Help(vec!["set".into()]));
        let invalid = ParsedArguments::InvalidFlag {
            path: vec!["set".into()],
            what: "flag needs an argument: -ttl".into(),
        };
        assert_eq!(of("help set --ttl"), invalid);
        assert_eq!(of("member"), ParsedArguments::Help(vec!["member".into()]));
        let unknown = |path| ParsedArguments::Unknown { path, name: "nope".into() };
        assert_eq!(of("help nope"), unknown(vec![]));
        assert_eq!(of("member nope"), unknown(vec!["member".into()]));
        assert_eq!(of("-v"), ParsedArguments::Version);
        assert_eq!(of("serve --version"), ParsedArguments::Version);
    }
}
