//! Compiles and runs Jinja templates.
//!
//! [`functions`] gives a template its input, such as `get` and `env`, and [`variables`] provides the
//! variables of `--vars`. [`filters`] contains our own filters, which convert and quote values. [`strict`]
//! adapts the filters and tests of minijinja, so that a missing key is an error in them, too, and maps
//! Python's methods to them.
//!
//! Stored values are text. [`operands`] compares text with a number and keeps text out of calculations.
//! [`switches`] makes text such as `off` false. [`operators`] rewrites a template to call both modules.
//! [`ordering`] makes filters such as `sort` put `9` before `10`.

mod filters;
mod functions;
mod operands;
mod operators;
mod ordering;
mod strict;
mod switches;
#[cfg(test)]
mod tests;
mod variables;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use minijinja::syntax::SyntaxConfig;
use minijinja::{Environment, ErrorKind, UndefinedBehavior, Value};

use super::source::KeyReader;
use crate::cli::failure::CommandFailure;

/// The limit on the work of one rendering, in minijinja's unit "fuel". Template instructions and the keys
/// that they read consume fuel. So does data, at one unit per 64 bytes, which limits memory and output to 128
/// MB.
const FUEL_MAX: u64 = 2_000_000;

type Result<T, E = minijinja::Error> = std::result::Result<T, E>;

/// A compiled template, stored in a minijinja environment together with its filters.
pub(super) struct Template {
    environment: Environment<'static>,
    /// The same template without block trimming, if trimming is on only by default. Comparing both outputs shows
    /// whether trimming joins lines.
    untrimmed: Option<Environment<'static>>,
    /// The directories of `--vars`.
    variables: Vec<String>,
}

/// Whether `name` is followed by an opening parenthesis anywhere in `source`.
fn is_called(name: &str, source: &str) -> bool {
    source.split(name).skip(1).any(|rest| rest.trim_start().starts_with('('))
}

impl Template {
    pub(super) fn load(
        path: &Path,
        variables: &[String],
        trim_blocks: Option<bool>,
    ) -> Result<Self, CommandFailure> {
        let name = path.display().to_string();
        let source =
            std::fs::read_to_string(path).map_err(|why| CommandFailure::plain(format!("{name}: {why}")))?;
        Self::compile(&name, &source, variables, trim_blocks)
    }

    fn compile(
        name: &str,
        source: &str,
        variables: &[String],
        trim_blocks: Option<bool>,
    ) -> Result<Self, CommandFailure> {
        if source.starts_with("#jinja2:") {
            let what = "a #jinja2: line sets no options; remove it, and use --trim-blocks";
            return Err(CommandFailure::plain(message(name, Some(1), what)));
        }

        let has_variables = !variables.is_empty();
        let build = |trim_blocks| {
            let mut environment = new_environment(trim_blocks);

            // Report syntax errors in the text that the user has written, before it is changed.
            environment.template_from_named_str(name, source).map_err(|error| failure(name, &error))?;
            let source = operators::rewrite(source, has_variables);
            if has_variables {
                remove_uncalled_functions(&mut environment, &source);
            }
            environment.add_template_owned(name.to_owned(), source).map_err(|error| failure(name, &error))?;
            Ok::<_, CommandFailure>(environment)
        };

        // Templates with variables are usually written for Ansible, where a block swallows its line break.
        let environment = build(trim_blocks.unwrap_or(has_variables))?;
        let mut untrimmed = None;
        if has_variables && trim_blocks.is_none() {
            untrimmed = Some(build(false)?);
        }
        Ok(Self { environment, untrimmed, variables: variables.to_vec() })
    }

    /// Returns the output. Fails where it may not be what the template's author meant.
    pub(super) fn render(&self, keys: &Arc<KeyReader>) -> Result<String, CommandFailure> {
        let (name, _) = self.environment.templates().next().expect("`compile` has added one");
        let output = self.run(&self.environment, keys).map_err(|error| failure(name, &error))?;
        if let Some(untrimmed) = &self.untrimmed
            && let Ok(untrimmed) = self.run(untrimmed, &Arc::new(keys.detached()))
            && let Some(line) = first_joined_line(&output, &untrimmed)
        {
            let remedy =
                "pass `--trim-blocks off` to keep them apart, or `--trim-blocks on` if that is intended";
            let what = format!("block trimming joins lines in line {line} of the output; {remedy}");
            return Err(CommandFailure::plain(message(name, None, &what)));
        }
        Ok(output)
    }

    fn run(&self, environment: &Environment<'static>, keys: &Arc<KeyReader>) -> Result<String> {
        let (_, template) = environment.templates().next().expect("`compile` has added one");
        let mut context: BTreeMap<_, _> = functions::all(keys).collect();
        if !self.variables.is_empty() {
            // Names such as `env` and `hostname` are common for variables, which may also be missing.
            context.retain(|name, _| is_called(&name.to_string(), template.source()));
            let used = template.undeclared_variables(false);
            context.extend(variables::read(keys, &self.variables, &used)?);
        }
        template.render(Value::from_pairs(context))
    }
}

fn new_environment(trim_blocks: bool) -> Environment<'static> {
    let mut environment = Environment::empty();
    let syntax = SyntaxConfig::builder().keep_trailing_newline(true).trim_blocks(trim_blocks).build();
    environment.set_syntax(syntax.expect("the delimiters are the default ones"));
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    // In debug mode, error messages say which value is undefined.
    environment.set_debug(true);
    environment.set_fuel(Some(FUEL_MAX));

    strict::install(&mut environment);
    filters::install(&mut environment);
    operands::install(&mut environment);
    switches::install(&mut environment);
    environment.set_unknown_method_callback(strict::call_method);
    environment
}

/// Removes the built-in functions that `source` does not call. Otherwise, a missing variable named `debug` or
/// `namespace` would be that function, which is true in a condition.
fn remove_uncalled_functions(environment: &mut Environment<'static>, source: &str) {
    let names = Vec::from_iter(environment.globals().map(|(name, _)| name.to_owned()));
    for name in names.iter().filter(|name| !is_called(name, source)) {
        environment.remove_global(name);
    }
}

/// Returns the number of the first line of `trimmed` that consists of several non-empty lines of `untrimmed`.
fn first_joined_line(trimmed: &str, untrimmed: &str) -> Option<usize> {
    let mut separate_lines = untrimmed.lines().map(str::trim).filter(|line| !line.is_empty());
    for (line, number) in trimmed.lines().map(str::trim).zip(1..) {
        if !line.is_empty() && line.len() > separate_lines.next()?.len() {
            return Some(number);
        }
    }
    None
}

fn invalid(what: impl Into<String>) -> minijinja::Error {
    minijinja::Error::new(ErrorKind::InvalidOperation, what.into())
}

/// Converts a template error into a message for the user. It leaves out minijinja's debug output, because
/// that would reveal the values of keys.
fn failure(name: &str, error: &minijinja::Error) -> CommandFailure {
    let what = match (error.kind(), error.detail()) {
        (ErrorKind::OutOfFuel, _) => format!("the template needs more than {FUEL_MAX} steps"),
        // This message contains the operands. It has no kind of its own, so only its text identifies it.
        (_, Some(detail)) if detail.starts_with("unable to calculate") => {
            "a calculation overflows, or divides by zero".to_owned()
        }
        (_, Some(detail)) => detail.to_owned(),
        (kind, None) => kind.to_string(),
    };
    CommandFailure::plain(message(name, error.line(), &what))
}

fn message(name: &str, line: Option<usize>, what: &str) -> String {
    match line {
        Some(line) => format!("{name}:{line}: {what}"),
        None => format!("{name}: {what}"),
    }
}
