//! Makes `sort`, `min` and `max` order numbers that are stored as text by their value, so that `9` comes before `10`.
//! The items themselves stay text.

use minijinja::State;
use minijinja::value::{Kwargs, Value, ValueKind};

use super::operands::number;
use super::strict::{attribute, call_builtin};
use super::{Result, invalid};

/// Applies minijinja's filter `name` to `arguments`, of which the first is the filter's input.
pub(super) fn apply(state: &State, name: &str, arguments: &[Value]) -> Result<Value> {
    let builtin =
        |arguments: &[Value]| call_builtin(state, |builtins| builtins.apply_filter(name, arguments));
    let mut options = Vec::new();
    if let Some(given) = arguments.last().filter(|last| last.is_kwargs()) {
        for option in given.try_iter()? {
            options.push((option.to_string(), given.get_item(&option)?));
        }
    }
    let option = |wanted: &str| options.iter().find(|(name, _)| name == wanted)?.1.as_str();

    match name {
        "dictsort" if option("by") == Some("value") => {
            let values = arguments[0].try_iter()?.map(|name| arguments[0].get_item(&name));
            if as_numbers(&values.collect::<Result<Vec<_>>>()?).is_some() {
                return Err(invalid(
                    "dictsort got numbers that are stored as text; write `| items | sort(attribute='1')`",
                ));
            }
            return builtin(arguments);
        }
        "sort" | "min" | "max" => {}
        _ => return builtin(arguments),
    }

    // A column has the values of one attribute, or the items themselves.
    let items: Vec<Value> = arguments[0].try_iter()?.collect();
    let mut columns = Vec::new();
    match option("attribute") {
        Some(paths) => {
            for path in paths.split(',').map(str::trim).filter(|path| !path.is_empty()) {
                columns.push(items.iter().map(|item| attribute(item, path)).collect::<Result<Vec<_>>>()?);
            }
        }
        None => columns.push(items.clone()),
    }
    if columns.iter().all(|column| as_numbers(column).is_none()) {
        return builtin(arguments);
    }

    // Let the filter order rows that consist of an item and its columns.
    let columns: Vec<_> = columns.into_iter().map(|column| as_numbers(&column).unwrap_or(column)).collect();
    let row = |(position, item): (usize, Value)| -> Value {
        [item].into_iter().chain(columns.iter().map(|column| column[position].clone())).collect()
    };
    let rows = items.into_iter().enumerate().map(row).collect();
    let paths: Vec<_> = (1..=columns.len()).map(|position| position.to_string()).collect();
    options.retain(|(name, _)| name != "attribute");
    options.push(("attribute".to_owned(), paths.join(",").into()));

    let ordered = builtin(&[rows, Kwargs::from_iter(options).into()])?;
    if name == "sort" {
        ordered.try_iter()?.map(|row| row.get_item_by_index(0)).collect()
    } else {
        ordered.get_item_by_index(0)
    }
}

/// Converts `values` to numbers, if all of them are numbers and at least one is stored as text.
fn as_numbers(values: &[Value]) -> Option<Vec<Value>> {
    if values.iter().all(|value| value.as_str().is_none()) {
        return None;
    }
    let convert = |value: &Value| match value.kind() {
        ValueKind::Number => Some(value.clone()),
        _ => number(value.as_str()?),
    };
    values.iter().map(convert).collect()
}
