//! Renders a Jinja template from a consistent view of the store. The template reads keys with the functions
//! `get`, `list` and `tree`.

use std::error::Error as _;
use std::path::Path;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, Rest, StringInput, Value, ValueKind};
use minijinja::{AutoEscape, Environment, ErrorKind, State, UndefinedBehavior, context, filters};

use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::cli::failure::CommandFailure;
use crate::error::Error;
use crate::store::View;

/// The limit on the work of one rendering, in minijinja's unit "fuel". Template instructions and the keys
/// that they read consume fuel. So does data, at one unit per 64 bytes, which limits memory and output to 128
/// MB.
const FUEL_MAX: u64 = 2_000_000;
/// The maximum nesting depth of a value that is passed to a template filter. It equals minijinja's own
/// recursion limit for loops and macros, and fits on the stack.
const DEPTH_MAX: usize = 500;

type Result<T, E = minijinja::Error> = std::result::Result<T, E>;

/// A compiled template, stored in a minijinja environment together with its filters.
pub(super) struct Template(Environment<'static>);

/// The outcome of running a template that contains no errors.
pub(super) enum Rendered {
    Text(String),
    /// The template tried to read this key, which is not mirrored yet. The caller has to fetch it and render
    /// again.
    Needs(Key),
}

impl Template {
    pub(super) fn load(path: &Path) -> Result<Self, CommandFailure> {
        let name = path.display().to_string();
        let source =
            std::fs::read_to_string(path).map_err(|why| CommandFailure::plain(format!("{name}: {why}")))?;

        let mut environment = Environment::new();
        let syntax = SyntaxConfig::builder().keep_trailing_newline(true).build();
        environment.set_syntax(syntax.expect("the delimiters are the default ones"));
        environment.set_auto_escape_callback(|_| AutoEscape::None);
        environment.set_undefined_behavior(UndefinedBehavior::Strict);
        // In debug mode, error messages say which value is undefined.
        environment.set_debug(true);
        environment.set_fuel(Some(FUEL_MAX));

        environment.add_filter("join", join);
        environment.add_filter("shell", shell);
        for name in ["json", "tojson", "yaml"] {
            environment.add_filter(name, json);
        }

        environment.add_template_owned(name.clone(), source).map_err(|error| failure(&name, &error))?;
        Ok(Self(environment))
    }

    pub(super) fn render(&self, view: &View) -> Result<Rendered, CommandFailure> {
        let get_view = view.clone();
        let list_view = view.clone();
        let tree_view = view.clone();
        let functions = context! {
            get => Value::from_function(move |key: String, default| get(&get_view, &key, default)),
            list => Value::from_function(move |state: &State, dir: String| list(state, &list_view, &dir)),
            tree => Value::from_function(move |state: &State, dir: String| {
                tree(state, &tree_view.get(&dir).map_err(|error| read_error(&dir, error))?)
            }),
        };

        let (name, template) = self.0.templates().next().expect("`load` has added one");
        template.render(functions).map(Rendered::Text).or_else(|error| {
            match error.source().and_then(|source| source.downcast_ref()) {
                Some(Error::NotMirrored { key }) => Ok(Rendered::Needs(key.clone())),
                _ => Err(failure(name, &error)),
            }
        })
    }
}

/// The template function `get(key, default)`, which returns the value of a key, or the default if the key is
/// missing. `default` is not an `Option`, because minijinja would then treat an explicit `none` as an omitted
/// argument.
fn get(view: &View, key: &str, default: Rest<Value>) -> Result<Value> {
    match (view.get(key), &default[..]) {
        (Err(Error::KeyNotFound { .. }), [default]) => Ok(default.clone()),
        (node, _) => text(&node.map_err(|error| read_error(key, error))?),
    }
}

/// The template function `list(directory)`, which returns the `name`, `key` and `value` of each child.
/// Subdirectories have no `value`, and a missing directory counts as empty.
fn list(state: &State, view: &View, directory: &str) -> Result<Vec<Value>> {
    let nodes = match view.list(directory) {
        Err(Error::KeyNotFound { .. }) => Vec::new(),
        nodes => nodes.map_err(|error| read_error(directory, error))?,
    };
    let item = |node: &Node| {
        let value = if node.is_dir() { None } else { Some(("value", tree(state, node)?)) };
        let names = [("name", node.name().into()), ("key", node.key().as_str().into())];
        Ok(Value::from_pairs(names.into_iter().chain(value)))
    };
    nodes.iter().map(item).collect()
}

/// Converts a node for use in a template: a value becomes a string, and a directory becomes nested maps. The
/// recursion is bounded by the maximum depth of keys, `KEY_PARTS_MAX`.
fn tree(state: &State, node: &Node) -> Result<Value> {
    // Charge each node against the template's work limit here, because minijinja counts only the top level of
    // a function's result.
    state.consume_fuel(4 + (node.key().len() + node.value().len()) as u64 / 64)?;
    if !node.is_dir() {
        return text(node);
    }
    let children = node.children().map(|child| Ok((child.name(), tree(state, child)?)));
    children.collect::<Result<Vec<_>>>().map(Value::from_pairs)
}

fn text(node: &Node) -> Result<Value> {
    match node.text() {
        _ if node.is_dir() => Err(invalid(format!("{} is a directory; use list or tree", node.key()))),
        Some(text) => Ok(text.into()),
        None => Err(invalid(format!("the value of {} is not UTF-8", node.key()))),
    }
}

/// Quotes `text` as one word of a POSIX shell.
fn shell(text: String) -> Result<String> {
    if text.contains('\0') {
        return Err(invalid("a shell argument cannot contain NUL".to_owned()));
    }
    Ok(format!("'{}'", text.replace('\'', r"'\''")))
}

/// Formats `value` as JSON that is also valid YAML, by escaping the characters that YAML forbids or treats as
/// line breaks.
fn json(state: &State, value: &Value, indent: Option<Value>, options: Kwargs) -> Result<String> {
    check_defined(state, value, 0)?;
    let mut text = String::new();
    for character in filters::tojson(value, indent, options)?.to_string().chars() {
        match u32::from(character) {
            n @ (0x7f..=0x9f | 0x2028 | 0x2029 | 0xfeff | 0xfffe | 0xffff) => text += &format!("\\u{n:04x}"),
            _ => text.push(character),
        }
    }
    Ok(text)
}

fn join(state: &mut State, value: &Value, joiner: Option<StringInput>, options: Kwargs) -> Result<Value> {
    check_defined(state, value, 0)?;
    filters::join(state, value, joiner, None, options)
}

/// Fails if `value` or anything nested in it is undefined. minijinja's filters would silently write such an
/// item as `null` or as an empty string.
fn check_defined(state: &State, value: &Value, depth: usize) -> Result<()> {
    state.consume_fuel(1)?;
    let check = |item: Value| check_defined(state, &item, depth + 1);
    match value.kind() {
        _ if depth > DEPTH_MAX => Err(invalid(format!("a value has more than {DEPTH_MAX} levels"))),
        ValueKind::Undefined => Err(ErrorKind::UndefinedError.into()),
        ValueKind::Seq | ValueKind::Iterable => value.try_iter()?.try_for_each(check),
        ValueKind::Map => value.try_iter()?.try_for_each(|name| check(value.get_item(&name)?)),
        _ => Ok(()),
    }
}

/// Converts the error from reading `key` into a template error.
fn read_error(key: &str, error: Error) -> minijinja::Error {
    match error {
        // Report the key that the template asked for. The store's error names the first missing ancestor
        // instead, which may exist on the server and merely not be mirrored.
        Error::KeyNotFound { .. } => invalid(format!("key not found: {key}")),
        error => invalid(error.to_string()).with_source(error),
    }
}

fn invalid(what: String) -> minijinja::Error {
    minijinja::Error::new(ErrorKind::InvalidOperation, what)
}

/// Converts a template error into a message for the user. It leaves out minijinja's debug output, because
/// that would reveal the values of keys.
fn failure(name: &str, error: &minijinja::Error) -> CommandFailure {
    let line = error.line().map(|line| format!(":{line}")).unwrap_or_default();
    CommandFailure::plain(match (error.kind(), error.detail()) {
        (ErrorKind::OutOfFuel, _) => format!("{name}{line}: the template needs more than {FUEL_MAX} steps"),
        (kind, detail) => format!("{name}{line}: {}", detail.unwrap_or(&kind.to_string())),
    })
}
