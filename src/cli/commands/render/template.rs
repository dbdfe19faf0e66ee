//! [`Template`]: the text of a file, as a function of one view.

use std::error::Error as _;
use std::path::Path;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, Value};
use minijinja::{AutoEscape, Environment, ErrorKind, State, UndefinedBehavior, context};

use crate::cli::failure::Failure;
use crate::error::Error;
use crate::model::key::Key;
use crate::node::Node;
use crate::store::View;

/// Maximum work of one rendering. An instruction, a node or 64 bytes cost one, so memory is limited to 128 MB.
const FUEL_MAX: u64 = 2_000_000;
/// Maximum depth of loops and macro calls, far below the size of the stack.
const RECURSION_MAX: usize = 100;
/// Maximum size of the text, far above that of a configuration.
const TEXT_BYTES_MAX: usize = 16 << 20;

type Result<T, E = minijinja::Error> = std::result::Result<T, E>;

/// A compiled template.
pub(super) struct Template {
    name: String,
    environment: Environment<'static>,
}

/// Reason why a template gives no text.
pub(super) struct TemplateError {
    pub(super) failure: Failure,
    /// Key that the template reads and the view does not cover, with the path and line of that read.
    pub(super) unmirrored: Option<(Key, String)>,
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
        environment.set_recursion_limit(RECURSION_MAX);
        environment.add_filter("shell", shell);
        ["json", "tojson", "yaml"].into_iter().for_each(|name| environment.add_filter(name, json));
        let added = environment.add_template_owned(name.clone(), source);
        added.map_err(|error| describe(&name, &error).failure)?;
        Ok(Self { name, environment })
    }

    pub(super) fn render(&self, view: &View) -> Result<String, TemplateError> {
        let [of_get, of_list, of_tree] = [(); 3].map(|()| view.clone());
        let functions = context! {
            get => Value::from_function(move |key: String, default| get(&of_get, &key, default)),
            list => Value::from_function(move |state: &State, dir: String| list(state, &of_list, &dir)),
            tree => Value::from_function(move |state: &State, dir: String| {
                tree(state, &of_tree.get(&dir).map_err(|error| unread(&dir, error))?)
            }),
        };
        let text = self.environment.get_template(&self.name).and_then(|template| template.render(functions));
        let limited = text.and_then(|text| match text.len() {
            ..=TEXT_BYTES_MAX => Ok(text),
            bytes => Err(invalid(format!("the text has {bytes} bytes, more than {TEXT_BYTES_MAX}"))),
        });
        limited.map_err(|error| describe(&self.name, &error))
    }
}

fn get(view: &View, key: &str, default: Option<Value>) -> Result<Value> {
    match (view.get(key), default) {
        (Err(Error::KeyNotFound { .. }), Some(default)) => Ok(default),
        (node, _) => text(&node.map_err(|error| unread(key, error))?),
    }
}

fn list(state: &State, view: &View, directory: &str) -> Result<Vec<Value>> {
    let nodes = match view.list(directory) {
        Err(Error::KeyNotFound { .. }) => Vec::new(),
        nodes => nodes.map_err(|error| unread(directory, error))?,
    };
    let item = |node: &Node| {
        charge(state, node)?;
        let value = if node.is_dir() { Value::UNDEFINED } else { text(node)? };
        Ok(context! { name => node.name(), key => node.key().as_str(), value })
    };
    nodes.iter().map(item).collect()
}

/// Returns a directory as nested maps. `KEY_PARTS_MAX` limits the recursion.
fn tree(state: &State, node: &Node) -> Result<Value> {
    charge(state, node)?;
    if !node.is_dir() {
        return text(node);
    }
    let children = node.children().map(|child| Ok((child.name(), tree(state, child)?)));
    children.collect::<Result<Vec<_>>>().map(Value::from_pairs)
}

/// Takes the fuel for a copy of `node`. minijinja counts only the top level of a function's result.
fn charge(state: &State, node: &Node) -> Result<()> {
    state.consume_fuel(4 + (node.key().len() + node.value().len()) as u64 / 64)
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
fn json(value: &Value, indent: Option<Value>, options: Kwargs) -> Result<String> {
    if value.is_undefined() {
        return Err(ErrorKind::UndefinedError.into());
    }
    let mut text = String::new();
    for character in minijinja::filters::tojson(value, indent, options)?.to_string().chars() {
        match u32::from(character) {
            n @ (0x7f..=0x9f | 0x2028 | 0x2029 | 0xfeff | 0xfffe | 0xffff) => text += &format!("\\u{n:04x}"),
            _ => text.push(character),
        }
    }
    Ok(text)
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
fn describe(name: &str, error: &minijinja::Error) -> TemplateError {
    let place = error.line().map_or_else(|| name.to_owned(), |line| format!("{name}:{line}"));
    let what = match error.kind() {
        ErrorKind::OutOfFuel => format!("the template needs more than {FUEL_MAX} steps"),
        kind => error.detail().map_or_else(|| kind.to_string(), str::to_owned),
    };
    let unmirrored = match error.source().and_then(|source| source.downcast_ref()) {
        Some(Error::NotMirrored { key }) => Some((key.clone(), place.clone())),
        _ => None,
    };
    TemplateError { failure: Failure::plain(format_args!("{place}: {what}")), unmirrored }
}
