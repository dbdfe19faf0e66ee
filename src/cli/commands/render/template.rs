//! [`Template`]: the text of a file, as a function of one view.

use std::error::Error as _;
use std::path::Path;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, Rest, StringInput, Value, ValueKind};
use minijinja::{AutoEscape, Environment, ErrorKind, State, UndefinedBehavior, context, filters};

use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::cli::failure::Failure;
use crate::error::Error;
use crate::store::View;

/// Maximum work of one rendering. An instruction, a node or 64 bytes cost one, so memory and text are limited to 128 MB.
const FUEL_MAX: u64 = 2_000_000;
/// Maximum nesting of a value for a filter: minijinja's own limit for loops and macros, which the stack allows.
const DEPTH_MAX: usize = 500;

type Result<T, E = minijinja::Error> = std::result::Result<T, E>;

/// An environment with one compiled template.
pub(super) struct Template(Environment<'static>);

/// Result of a template without errors.
pub(super) enum Rendered {
    Text(String),
    /// The template reads this key, which the view does not cover.
    Needs(Key),
}

impl Template {
    pub(super) fn load(path: &Path) -> Result<Self, Failure> {
        let name = path.display().to_string();
        let source = std::fs::read_to_string(path).map_err(|why| Failure::plain(format!("{name}: {why}")))?;
        let mut environment = Environment::new();
        let syntax = SyntaxConfig::builder().keep_trailing_newline(true).build();
        environment.set_syntax(syntax.expect("the delimiters are the default ones"));
        environment.set_auto_escape_callback(|_| AutoEscape::None);
        environment.set_undefined_behavior(UndefinedBehavior::Strict);
        // Errors then name the undefined value.
        environment.set_debug(true);
        environment.set_fuel(Some(FUEL_MAX));
        environment.add_filter("join", join);
        environment.add_filter("shell", shell);
        ["json", "tojson", "yaml"].into_iter().for_each(|name| environment.add_filter(name, json));
        environment.add_template_owned(name.clone(), source).map_err(|error| failure(&name, &error))?;
        Ok(Self(environment))
    }

    pub(super) fn render(&self, view: &View) -> Result<Rendered, Failure> {
        let [of_get, of_list, of_tree] = [(); 3].map(|()| view.clone());
        let functions = context! {
            get => Value::from_function(move |key: String, default| get(&of_get, &key, default)),
            list => Value::from_function(move |state: &State, dir: String| list(state, &of_list, &dir)),
            tree => Value::from_function(move |state: &State, dir: String| {
                tree(state, &of_tree.get(&dir).map_err(|error| unread(&dir, error))?)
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

/// Returns a value. An `Option` as the default would take `none` for a missing argument.
fn get(view: &View, key: &str, default: Rest<Value>) -> Result<Value> {
    match (view.get(key), &default[..]) {
        (Err(Error::KeyNotFound { .. }), [default]) => Ok(default.clone()),
        (node, _) => text(&node.map_err(|error| unread(key, error))?),
    }
}

fn list(state: &State, view: &View, directory: &str) -> Result<Vec<Value>> {
    let nodes = match view.list(directory) {
        Err(Error::KeyNotFound { .. }) => Vec::new(),
        nodes => nodes.map_err(|error| unread(directory, error))?,
    };
    let item = |node: &Node| {
        let value = (!node.is_dir()).then(|| tree(state, node)).transpose()?.map(|value| ("value", value));
        let names = [("name", node.name().into()), ("key", node.key().as_str().into())];
        Ok(Value::from_pairs(names.into_iter().chain(value)))
    };
    nodes.iter().map(item).collect()
}

/// Returns the text of a file, or a directory as nested maps. `KEY_PARTS_MAX` limits the recursion.
fn tree(state: &State, node: &Node) -> Result<Value> {
    // minijinja counts only the top level of a function's result.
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
        return Err(invalid("a word of a shell cannot contain NUL".to_owned()));
    }
    Ok(format!("'{}'", text.replace('\'', r"'\''")))
}

/// Writes `value` as JSON that is YAML, too: the characters that YAML forbids or takes for line breaks are escaped.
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

/// Refuses an undefined item, which minijinja's filters would write as `null` or as nothing.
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

fn unread(key: &str, error: Error) -> minijinja::Error {
    match error {
        // The error names the first missing directory, which may be missing only in the mirror.
        Error::KeyNotFound { .. } => invalid(format!("key not found: {key}")),
        error => invalid(error.to_string()).with_source(error),
    }
}

fn invalid(what: String) -> minijinja::Error {
    minijinja::Error::new(ErrorKind::InvalidOperation, what)
}

/// Converts an error without minijinja's debug output, which shows values.
fn failure(name: &str, error: &minijinja::Error) -> Failure {
    let line = error.line().map(|line| format!(":{line}")).unwrap_or_default();
    Failure::plain(match (error.kind(), error.detail()) {
        (ErrorKind::OutOfFuel, _) => format!("{name}{line}: the template needs more than {FUEL_MAX} steps"),
        (kind, detail) => format!("{name}{line}: {}", detail.unwrap_or(&kind.to_string())),
    })
}
