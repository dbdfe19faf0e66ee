//! The methods of Python's maps and texts that templates commonly call, such as `users.items()`.

use minijinja::value::{Value, ValueKind};
use minijinja::{ErrorKind, State};

use super::Result;
use super::strict::check_defined;
use super::variables::as_map;

/// Runs the filter or test that does the same as `method`, so that it has the same checks and limits.
pub(super) fn call(state: &mut State, value: &Value, method: &str, arguments: &[Value]) -> Result<Value> {
    let value = as_map(value);
    let all = [std::slice::from_ref(&value), arguments].concat();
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
        (ValueKind::String, "join", [items]) => state.apply_filter("join", &[items.clone(), value]),
        (ValueKind::String, "startswith", [_]) => state.perform_test("startingwith", &all).map(Value::from),
        (ValueKind::String, "endswith", [_]) => state.perform_test("endingwith", &all).map(Value::from),
        _ => Err(ErrorKind::UnknownMethod.into()),
    }
}
