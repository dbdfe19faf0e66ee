//! Offers minijinja's filters and tests to templates, with a check of the arguments before each call.
//!
//! A missing key, as in `tree("/app").typo`, is an *undefined* value. Even in its strict mode, minijinja lets
//! many filters treat such a value as empty text or as an omitted argument, which would give a wrong file. It
//! also writes `False` and `None` as Python does, which few configuration formats understand.
//!
//! Templates get only what is listed here, and the tests of `operands.rs`. If minijinja gains a filter or a
//! test, one of our tests fails until it is added.

use std::sync::LazyLock;

use minijinja::value::{Kwargs, Rest, Value, ValueKind, ValueOrKwargs};
use minijinja::{AutoEscape, Environment, ErrorKind, State, escape_formatter, filters, tests};

use super::{FUEL_MAX, Result, invalid, ordering};

/// The maximum nesting depth of a value that is passed to a template filter. It equals minijinja's own
/// recursion limit for loops and macros, and fits on the stack.
const DEPTH_MAX: usize = 500;

/// What a filter requires of its input, which is the value before the `|`.
#[derive(Clone, Copy)]
pub(super) enum FilterInput {
    /// The input must be defined, but its items need not be. The filter only counts them or passes them on, so
    /// they are checked when they are used.
    Container,
    /// The input and everything in it must be defined.
    Complete,
    /// The input is used as text.
    Text,
    /// The input and all other arguments are used as text.
    Texts,
    /// The filter compares or adds the items of the input, or one attribute of each, which must be defined.
    Items,
}

const FILTERS: [(FilterInput, &str); 5] = [
    (FilterInput::Container, "attr batch chain count first items last length list reverse slice zip"),
    (FilterInput::Complete, "abs dictsort pprint round"),
    (FilterInput::Text, "capitalize e escape indent lines lower safe split string title trim upper"),
    (FilterInput::Texts, "replace"),
    (FilterInput::Items, "groupby max min sort sum unique"),
];

/// What a test, such as `is odd`, requires of its arguments.
#[derive(Clone, Copy)]
enum TestInput {
    /// The test checks whether a value exists or is of some type, so it has a result for a missing key.
    Anything,
    Defined,
    /// Text is refused. Otherwise `"3" is odd` would be false.
    Numbers,
}

const TESTS: [(TestInput, &str); 4] = [
    (TestInput::Anything, "defined undefined boolean float int integer mapping number string"),
    (TestInput::Defined, "sameas startingwith endingwith"),
    (TestInput::Defined, "true false none iterable sequence lower upper safe escaped"),
    (TestInput::Numbers, "odd even divisibleby"),
];

/// An environment with minijinja's unchanged filters and tests. They are called through it, because the
/// versions that respect the fuel limit are not public functions.
static BUILTINS: LazyLock<Environment<'static>> = LazyLock::new(|| {
    let mut environment = Environment::new();
    environment.set_fuel(Some(FUEL_MAX));
    for name in ["empty.txt", "empty.html", "empty.json"] {
        environment.add_template(name, "").expect("an empty template is valid");
    }
    environment
});

pub(super) fn install(environment: &mut Environment<'static>) {
    environment.set_formatter(|output, state, value| {
        check_complete(state, value, 0)?;
        if matches!(state.auto_escape(), AutoEscape::Json) {
            return escape_formatter(output, state, value);
        }
        escape_formatter(output, state, &printable(value)?)
    });
    install_filters(environment);
    install_tests(environment);

    for (name, function) in BUILTINS.globals() {
        environment.add_function(name, move |state: &mut State, arguments: Rest<ValueOrKwargs>| {
            let arguments = arguments.into_values();
            arguments.iter().try_for_each(|argument| check_defined(state, argument))?;
            function.call(state, &arguments)
        });
    }
}

fn install_filters(environment: &mut Environment<'static>) {
    for (input, names) in FILTERS {
        for name in names.split(' ') {
            let filter = Value::from_function(move |state: &State, arguments: Rest<ValueOrKwargs>| {
                ordering::apply(state, name, &arguments.into_values())
            });
            add_filter(environment, name, input, filter);
        }
    }

    // These filters call other filters and tests by name. They run in the template's own environment, so that
    // they find the strict versions.
    for (name, filter) in [
        ("map", Value::from_function(filters::map)),
        ("select", Value::from_function(filters::select)),
        ("reject", Value::from_function(filters::reject)),
        ("selectattr", attribute_filter("selectattr", Value::from_function(filters::selectattr))),
        ("rejectattr", attribute_filter("rejectattr", Value::from_function(filters::rejectattr))),
    ] {
        add_filter(environment, name, FilterInput::Container, filter);
    }
    add_filter(environment, "join", FilterInput::Container, Value::from_function(join));
    add_filter(environment, "format", FilterInput::Text, Value::from_function(format));

    // Replacing an undefined value is the purpose of this filter, so it gets no check.
    environment.add_filter("default", filters::default);
    environment.add_filter("d", filters::default);
}

fn install_tests(environment: &mut Environment<'static>) {
    for (input, names) in TESTS {
        for name in names.split(' ') {
            environment.add_test(name, move |state: &State, arguments: Rest<Value>| {
                check_test_arguments(state, name, input, &arguments)?;
                call_builtin(state, |builtins| builtins.perform_test(name, &arguments))
            });
        }
    }
    environment.add_test("filter", tests::is_filter);
    environment.add_test("test", tests::is_test);
}

/// Adds `filter` to the environment. Each call first checks that no argument is undefined, and that the
/// filter's input meets the requirement `input`.
pub(super) fn add_filter(
    environment: &mut Environment<'static>,
    name: &'static str,
    input: FilterInput,
    filter: Value,
) {
    environment.add_filter(name, move |state: &mut State, arguments: Rest<ValueOrKwargs>| {
        let mut arguments = arguments.into_values();
        for argument in &arguments {
            if matches!(input, FilterInput::Container | FilterInput::Items) && !argument.is_kwargs() {
                check_defined(state, argument)?;
            } else {
                check_complete(state, argument, 0)?;
            }
        }

        match input {
            FilterInput::Container | FilterInput::Complete => {}
            FilterInput::Text => arguments[0] = printable(&arguments[0])?,
            FilterInput::Texts => arguments = arguments.iter().map(printable).collect::<Result<_>>()?,
            FilterInput::Items => check_items(state, &arguments)?,
        }
        filter.call(state, &arguments)
    });
}

/// Runs `call` with access to minijinja's unchanged filters and tests, and charges its work to the template
/// that runs in `state`.
pub(super) fn call_builtin<T>(state: &State, call: impl FnOnce(&mut State) -> Result<T>) -> Result<T> {
    // Some filters behave differently within `{% autoescape %}`. minijinja derives that mode from the
    // extension of a template's name.
    let template = BUILTINS.get_template(match state.auto_escape() {
        AutoEscape::Html => "empty.html",
        AutoEscape::Json => "empty.json",
        _ => "empty.txt",
    })?;
    let mut builtins = template.new_state();
    let result = call(&mut builtins)?;

    let (consumed, _remaining) = builtins.fuel_levels().unwrap_or_default();
    state.consume_fuel(consumed)?;
    Ok(result)
}

/// Adapts `filter`, which is `selectattr` or `rejectattr`, to lists in which only some items have the attribute.
/// Such lists are normal input for these filters, so an item without the attribute gets minijinja's unchanged
/// test instead of our strict one.
pub(super) fn attribute_filter(name: &'static str, filter: Value) -> Value {
    Value::from_function(
        move |state: &mut State, items: Value, path: String, test: Rest<Value>| -> Result<Value> {
            let mut kept = Vec::new();
            for item in items.try_iter()? {
                let has_attribute = attribute(&item, &path).is_ok();
                let mut arguments = vec![Value::from(vec![item]), Value::from(path.as_str())];
                arguments.extend_from_slice(&test);

                let selected = if has_attribute {
                    filter.call(state, &arguments)?
                } else {
                    call_builtin(state, |builtins| builtins.apply_filter(name, &arguments))?
                };
                kept.extend(selected.try_iter()?);
            }
            Ok(kept.into())
        },
    )
}

/// The filter `join(separator, attribute=…)`, which writes each item as `{{ item }}` would.
fn join(state: &State, items: &Value, separator: Option<Value>, options: Kwargs) -> Result<Value> {
    let separator = separator.or(options.get("d")?);
    let path: Option<&str> = options.get("attribute")?;
    options.assert_all_used()?;

    let mut texts = Vec::new();
    for mut item in items.try_iter()? {
        if let Some(path) = path {
            item = attribute(&item, path)?;
        }
        check_complete(state, &item, 1)?;
        texts.push(printable(&item)?);
    }
    call_builtin(state, |builtins| builtins.apply_filter("join", &[texts.into(), separator.into()]))
}

/// The filter `format`, which works like `printf`.
fn format(state: &State, arguments: Rest<ValueOrKwargs>) -> Result<Value> {
    let arguments = arguments.into_values();
    let texts = arguments.iter().map(printable).collect::<Result<Vec<_>>>()?;

    // `%s` needs a boolean as text, but `%d` refuses text, and needs the boolean itself.
    let result = call_builtin(state, |builtins| {
        builtins.apply_filter("format", &texts).or_else(|_| builtins.apply_filter("format", &arguments))
    });
    // minijinja's messages quote parts of the format, which may be the value of a key.
    result.map_err(|error| match error.kind() {
        ErrorKind::OutOfFuel => error,
        _ => invalid("the format does not fit its arguments; convert text with int for %d, or float for %f"),
    })
}

/// Prepares a value that is about to become text. A boolean is spelled in lower case, and `none` is refused,
/// because it usually stands for a missing key.
fn printable(value: &Value) -> Result<Value> {
    match value.kind() {
        ValueKind::Bool => Ok(value.is_true().to_string().into()),
        ValueKind::None => {
            Err(invalid("none has no text; test for it with `is none`, or use the filter json"))
        }
        _ => Ok(value.clone()),
    }
}

fn check_test_arguments(state: &State, name: &str, input: TestInput, arguments: &[Value]) -> Result<()> {
    let needs_numbers = match input {
        TestInput::Anything => return Ok(()),
        TestInput::Defined => false,
        TestInput::Numbers => true,
    };
    if needs_numbers && arguments.iter().any(|argument| argument.kind() == ValueKind::String) {
        return Err(invalid(format!("the test {name} got text; convert it with int or float")));
    }
    arguments.iter().try_for_each(|argument| check_defined(state, argument))
}

/// Checks the values that a filter such as `sort` is about to compare: the items of its input, or the
/// attributes of them that the other `arguments` name.
fn check_items(state: &State, arguments: &[Value]) -> Result<()> {
    let option = |name: &str| {
        let options = arguments.last().filter(|last| last.is_kwargs())?;
        options.get_attr(name).ok().filter(|value| !value.is_undefined())
    };
    // `groupby` accepts a default for items that lack the attribute.
    if option("default").is_some() {
        return Ok(());
    }

    let paths = option("attribute").or_else(|| arguments.get(1).cloned()).unwrap_or_default();
    let Some(paths) = paths.as_str() else { return check_complete(state, &arguments[0], 0) };
    for item in arguments[0].try_iter()? {
        // `sort` accepts several attributes, separated by commas.
        for path in paths.split(',').map(str::trim).filter(|path| !path.is_empty()) {
            check_complete(state, &attribute(&item, path)?, 1)?;
        }
    }
    Ok(())
}

/// Follows a `path` such as `address.ports.0` from `item`, and fails if the result is undefined.
pub(super) fn attribute(item: &Value, path: &str) -> Result<Value> {
    let mut value = item.clone();
    for part in path.split('.') {
        value = match part.parse() {
            Ok(position) => value.get_item_by_index(position)?,
            Err(_) => value.get_attr(part)?,
        };
    }
    if value.is_undefined() {
        return Err(invalid("the attribute is undefined for one of the items"));
    }
    Ok(value)
}

/// Fails if `value` itself is undefined.
pub(super) fn check_defined(state: &State, value: &Value) -> Result<()> {
    // Let one of minijinja's strict filters decide. Its error names the expression that is undefined, and it
    // accepts the result of an `if` expression without `else`, which is meant to be empty.
    if value.is_undefined() {
        filters::string(state, value)?;
    }
    Ok(())
}

/// Fails if `value` or anything nested in it is undefined. `depth` is the number of lists and maps that
/// enclose `value`.
pub(super) fn check_complete(state: &State, value: &Value, depth: usize) -> Result<()> {
    check_defined(state, value)?;
    if depth > 0 {
        state.consume_fuel(1)?;
    }

    let check = |item: Value| check_complete(state, &item, depth + 1);
    match value.kind() {
        _ if depth > DEPTH_MAX => Err(invalid(format!("a value has more than {DEPTH_MAX} levels"))),
        ValueKind::Undefined if depth > 0 => Err(ErrorKind::UndefinedError.into()),
        ValueKind::Seq | ValueKind::Iterable => value.try_iter()?.try_for_each(check),
        ValueKind::Map => value.try_iter()?.try_for_each(|name| check(value.get_item(&name)?)),
        _ => Ok(()),
    }
}

/// Implements the methods of Python's dicts and strings that templates commonly call, such as
/// `users.items()`. Each runs the equivalent filter or test, so that the same checks and limits apply.
pub(super) fn call_method(
    state: &mut State,
    value: &Value,
    method: &str,
    arguments: &[Value],
) -> Result<Value> {
    let all = [std::slice::from_ref(value), arguments].concat();
    match (value.kind(), method, arguments) {
        (ValueKind::Map, "items", []) => state.apply_filter("items", &all),
        (ValueKind::Map, "keys", []) => state.apply_filter("list", &all),
        (ValueKind::Map, "values", []) => value.try_iter()?.map(|name| value.get_item(&name)).collect(),
        (ValueKind::Map, "get", [name, default @ ..]) if default.len() <= 1 => {
            check_defined(state, name)?;
            let found = value.get_item(name)?;
            Ok(if found.is_undefined() { default.first().cloned().unwrap_or(().into()) } else { found })
        }
        (ValueKind::String, "lower" | "upper" | "replace" | "split", _) => state.apply_filter(method, &all),
        (ValueKind::String, "strip", _) => state.apply_filter("trim", &all),
        (ValueKind::String, "join", [items]) => state.apply_filter("join", &[items.clone(), value.clone()]),
        (ValueKind::String, "startswith", [_]) => state.perform_test("startingwith", &all).map(Value::from),
        (ValueKind::String, "endswith", [_]) => state.perform_test("endingwith", &all).map(Value::from),
        _ => Err(ErrorKind::UnknownMethod.into()),
    }
}
