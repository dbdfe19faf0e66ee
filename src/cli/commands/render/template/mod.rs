//! Compiles and runs Jinja templates.
//!
//! [`functions`] gives a template its input, such as `get` and `env`, and [`variables`] that of `--vars`. [`methods`]
//! has those of Python's maps and texts. [`filters`] contains our own filters,
//! which convert and quote values. [`strict`] adapts the filters and tests of minijinja, so that a missing key
//! is an error in them, too. [`compare`] compares a value, which is text, with a number, and [`operators`]
//! makes operators such as `>` use it.

mod compare;
mod filters;
mod functions;
mod methods;
mod operators;
mod strict;
#[cfg(test)]
mod tests;
mod variables;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use minijinja::syntax::SyntaxConfig;
use minijinja::{Environment, ErrorKind, UndefinedBehavior, Value};

use super::reader::KeyReader;
use crate::cli::failure::CommandFailure;

/// The limit on the work of one rendering, in minijinja's unit "fuel". Template instructions and the keys
/// that they read consume fuel. So does data, at one unit per 64 bytes, which limits memory and output to 128
/// MB.
const FUEL_MAX: u64 = 2_000_000;

type Result<T, E = minijinja::Error> = std::result::Result<T, E>;

/// A compiled template, stored in a minijinja environment together with its filters.
pub(super) struct Template {
    environment: Environment<'static>,
    /// The directory of `--vars`.
    variables: Option<String>,
}

/// Whether `name` is followed by an opening parenthesis anywhere in `source`.
fn is_called(name: &str, source: &str) -> bool {
    source.split(name).skip(1).any(|rest| rest.trim_start().starts_with('('))
}

impl Template {
    pub(super) fn load(path: &Path, variables: Option<&str>) -> Result<Self, CommandFailure> {
        let name = path.display().to_string();
        let source =
            std::fs::read_to_string(path).map_err(|why| CommandFailure::plain(format!("{name}: {why}")))?;
        Self::compile(&name, source, variables)
    }

    fn compile(name: &str, source: String, variables: Option<&str>) -> Result<Self, CommandFailure> {
        let mut environment = Environment::empty();
        // Templates with variables are usually written for Ansible, where a block swallows its line break.
        let syntax =
            SyntaxConfig::builder().keep_trailing_newline(true).trim_blocks(variables.is_some()).build();
        environment.set_syntax(syntax.expect("the delimiters are the default ones"));
        environment.set_undefined_behavior(UndefinedBehavior::Strict);
        // In debug mode, error messages say which value is undefined.
        environment.set_debug(true);
        environment.set_fuel(Some(FUEL_MAX));

        strict::install(&mut environment);
        filters::install(&mut environment);
        compare::install(&mut environment);
        environment.set_unknown_method_callback(methods::call);

        // Report syntax errors in the text that the user has written, before it is changed.
        environment.template_from_named_str(name, &source).map_err(|error| failure(name, &error))?;
        let source = operators::replace_comparisons(&source);
        environment.add_template_owned(name.to_owned(), source).map_err(|error| failure(name, &error))?;
        Ok(Self { environment, variables: variables.map(str::to_owned) })
    }

    pub(super) fn render(&self, keys: &Arc<KeyReader>) -> Result<String, CommandFailure> {
        let (name, template) = self.environment.templates().next().expect("`compile` has added one");
        let mut context: BTreeMap<_, _> = functions::all(keys).collect();
        if let Some(directory) = &self.variables {
            // Names such as `env` and `hostname` are common for variables, which may also be missing.
            context.retain(|name, _| is_called(&name.to_string(), template.source()));
            context.extend(variables::read(keys, directory).map_err(|error| failure(name, &error))?);
        }
        template.render(Value::from_pairs(context)).map_err(|error| failure(name, &error))
    }
}

fn invalid(what: impl Into<String>) -> minijinja::Error {
    minijinja::Error::new(ErrorKind::InvalidOperation, what.into())
}

/// Converts a template error into a message for the user. It leaves out minijinja's debug output, because
/// that would reveal the values of keys.
fn failure(name: &str, error: &minijinja::Error) -> CommandFailure {
    let line = error.line().map(|line| format!(":{line}")).unwrap_or_default();
    let what = match (error.kind(), error.detail()) {
        (ErrorKind::OutOfFuel, _) => format!("the template needs more than {FUEL_MAX} steps"),
        // This message contains the operands. It has no kind of its own, so only its text identifies it.
        (_, Some(detail)) if detail.starts_with("unable to calculate") => {
            "a calculation overflows, or divides by zero".to_owned()
        }
        (_, Some(detail)) => detail.to_owned(),
        (kind, None) => kind.to_string(),
    };
    CommandFailure::plain(format_args!("{name}{line}: {what}"))
}
