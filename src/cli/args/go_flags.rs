//! Converts the command line to the form that clap expects.
//!
//! As in etcdctl and other Go programs, a flag has one dash or two, its value follows after `=` or as the
//! next argument, and flags may come after the arguments. An unknown flag after the first argument is an
//! argument: `set /key -5` works. Scripts rely on this, and clap has no such mode.
//!
//! ```text
//!   get /a -o json --quorum=false   ─►   spinney --output=json get -- /a
//! ```

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::{Arg, ArgAction, Command};

use super::values;

/// Result of reading the command line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ParsedArguments {
    /// Run a command.
    Run {
        /// Names of the command, such as `member` and `list`.
        path: Vec<String>,
        /// The whole command line in clap's form.
        words: Vec<OsString>,
        /// Names of the switches with the value `false`, for which clap has no form.
        switched_off: Vec<String>,
    },
    /// Print the help of the command with these names. Without names, that of the program.
    Help(Vec<String>),
    /// Print the version.
    Version,
    /// The command does not exist.
    Unknown {
        /// Names of the command above it.
        path: Vec<String>,
        name: String,
    },
    /// A flag is invalid.
    Wrong {
        /// Names of the command.
        path: Vec<String>,
        /// etcdctl's message.
        what: String,
    },
}

/// Flag in an argument: its name without dashes, and the value after `=`.
struct Flag<'a> {
    name: &'a str,
    value: Option<&'a OsStr>,
}

/// Reads the command line `words`, without the name of the program. `program` is the built clap command.
pub(crate) fn read(program: &Command, words: impl IntoIterator<Item = OsString>) -> ParsedArguments {
    let mut reader = Reader::new(program);
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        if let Err(end) = reader.word(word, &mut words) {
            return end;
        }
    }
    reader.finish()
}

/// State of reading the command line.
struct Reader<'a> {
    program: &'a Command,
    /// Command that `path` leads to.
    command: &'a Command,
    path: Vec<String>,
    globals: Vec<OsString>,
    flags: Vec<OsString>,
    arguments: Vec<OsString>,
    switched_off: Vec<String>,
    /// Whether all further words are arguments, as after `--`.
    only_arguments: bool,
    /// Whether the first word is `help`.
    is_help: bool,
}

impl<'a> Reader<'a> {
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

    /// Reads a word. A flag may take its value from `rest`.
    fn word(
        &mut self,
        word: OsString,
        rest: &mut impl Iterator<Item = OsString>,
    ) -> Result<(), ParsedArguments> {
        if self.only_arguments {
            self.arguments.push(word);
        } else if word == "--" {
            // The first word of a wrapper's command must not become its key or value.
            let mut left = self.command.get_positionals().skip(self.arguments.len()).peekable();
            if let Some(missing) = left.next_if(|arg| arg.is_required_set())
                && left.any(Arg::is_trailing_var_arg_set)
            {
                return Err(self.wrong(format!("{missing} is missing before --")));
            }
            self.only_arguments = true;
        } else if let Some(flag) = flag(&word) {
            match self.find(flag.name) {
                Some((arg, is_global)) => self.flag(&flag, arg, is_global, rest)?,
                None if !self.is_client() && flag.name == "version" => return Err(ParsedArguments::Version),
                None if !self.arguments.is_empty() => self.argument(word),
                None if self.is_group_of_switches(flag.name) => {
                    let switches = flag.name.chars().map(|switch| OsString::from(format!("-{switch}")));
                    self.flags.extend(switches);
                }
                // clap suggests a similar flag of `serve`.
                None if !self.is_client() => self.flags.push(word),
                None => return Err(self.wrong(format!("flag provided but not defined: -{}", flag.name))),
            }
        } else if self.command.has_subcommands() {
            self.name(&word)?;
        } else {
            self.argument(word);
        }
        Ok(())
    }

    /// Reads the name of a command or subcommand.
    fn name(&mut self, word: &OsStr) -> Result<(), ParsedArguments> {
        let name = word.to_string_lossy().into_owned();
        if self.path.is_empty() && (name == "help" || name == "h") {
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

    fn argument(&mut self, word: OsString) {
        self.arguments.push(word);
        // The flags after the program of `exec-watch` belong to that program.
        let mut positionals = self.command.get_positionals();
        let trailing = positionals.position(Arg::is_trailing_var_arg_set);
        self.only_arguments = trailing.is_some_and(|position| self.arguments.len() > position);
    }

    /// Finds the flag `name` of the command, or else a global one. Returns whether it is global.
    fn find(&self, name: &str) -> Option<(&'a Arg, bool)> {
        let of = |command: &'a Command| command.get_arguments().find(|arg| is_called(arg, name));
        let own = of(self.command).map(|arg| (arg, self.path.is_empty()));
        own.or_else(|| of(self.program).filter(|_| self.is_client()).map(|arg| (arg, true)))
    }

    /// Returns whether the global flags apply. `serve` has its own flags with the same names.
    fn is_client(&self) -> bool {
        self.path.first().is_none_or(|command| command != "serve")
    }

    /// Returns whether `name` consists of switches with one letter, as in `ls -rp`.
    fn is_group_of_switches(&self, name: &str) -> bool {
        let is_switch = |letter: char| {
            let found = self.find(letter.encode_utf8(&mut [0; 4]));
            found.is_some_and(|(arg, is_global)| !is_global && matches!(arg.get_action(), ArgAction::SetTrue))
        };
        name.len() > 1 && name.chars().all(is_switch)
    }

    /// Converts a flag to clap's form: a long name, with the value after `=`.
    fn flag(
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
            ArgAction::SetTrue => match flag.value.map(|value| value.to_string_lossy()) {
                None => Some(name.into()),
                Some(value) => match values::switch(&value).ok() {
                    Some(true) => Some(name.into()),
                    Some(false) => {
                        self.switched_off.extend(arg.get_long().map(str::to_owned));
                        let words = if is_global { &mut self.globals } else { &mut self.flags };
                        words.retain(|word| *word != *name);
                        None
                    }
                    None => {
                        let what =
                            format!("invalid boolean value \"{value}\" for -{}: parse error", flag.name);
                        return Err(self.wrong(what));
                    }
                },
            },
            _ => {
                let value = match flag.value {
                    Some(value) => value.to_owned(),
                    None => match rest.next() {
                        Some(value) => value,
                        None => return Err(self.wrong(format!("flag needs an argument: -{}", flag.name))),
                    },
                };
                let mut word = OsString::from(name);
                word.push("=");
                if is_global && value.is_empty() && !has_default(arg) {
                    // As in etcdctl, the environment variable of the flag counts then.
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

    fn wrong(&self, what: String) -> ParsedArguments {
        ParsedArguments::Wrong { path: self.path.clone(), what }
    }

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

/// Parses a word as a flag. A single dash is an argument.
fn flag(word: &OsStr) -> Option<Flag<'_>> {
    let bytes = word.as_encoded_bytes();
    let body =
        bytes.strip_prefix(b"--").or_else(|| bytes.strip_prefix(b"-")).filter(|body| !body.is_empty())?;
    let name_end = body.iter().position(|&byte| byte == b'=').unwrap_or(body.len());
    let name = std::str::from_utf8(&body[..name_end]).ok()?;
    Some(Flag { name, value: body.get(name_end + 1..).map(OsStr::from_bytes) })
}

/// Whether a flag has a default other than the value of its environment variable.
fn has_default(arg: &Arg) -> bool {
    !arg.get_default_values().is_empty() && !arg.is_hide_default_value_set()
}

fn is_called(arg: &Arg, name: &str) -> bool {
    let mut letters = name.chars();
    let letter = letters.next().filter(|_| letters.next().is_none());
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
        let wrong = ParsedArguments::Wrong {
            path: vec!["set".into()],
            what: "flag provided but not defined: -bogus".into(),
        };
        assert_eq!(of("set --bogus /a"), wrong);
    }

    #[test]
    fn the_program_of_exec_watch_keeps_its_flags() {
        assert_eq!(run("exec-watch -r /a -- sh -r -c x"), "spinney exec-watch --recursive -- /a sh -r -c x");
        assert_eq!(run("exec-watch /a sh -r"), "spinney exec-watch -- /a sh -r");
    }

    #[test]
    fn invalid_values_are_reported_as_by_etcdctl() {
        let what = |line: &str| match of(line) {
            ParsedArguments::Wrong { what, .. } => what,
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
        let wrong =
            ParsedArguments::Wrong { path: vec!["set".into()], what: "flag needs an argument: -ttl".into() };
        assert_eq!(of("help set --ttl"), wrong);
        assert_eq!(of("member"), ParsedArguments::Help(vec!["member".into()]));
        let unknown = |path| ParsedArguments::Unknown { path, name: "nope".into() };
        assert_eq!(of("help nope"), unknown(vec![]));
        assert_eq!(of("member nope"), unknown(vec!["member".into()]));
        assert_eq!(of("-v"), ParsedArguments::Version);
        assert_eq!(of("serve --version"), ParsedArguments::Version);
    }
}
