//! Converts and checks the operands of comparisons, such as `>` and `is gt`, and of `*` and `+`.
//!
//! The value of a key is text. To minijinja, any text is greater than any number, and never equal to a
//! number. Here, text that is compared with a number or a boolean is first converted to that type.
//!
//! `*` and `+` also repeat and concatenate text, so without a check, four times a stored `0.5` would be
//! `0.50.50.50.5`, and 9 plus 10 would be `910`.

use minijinja::value::{Rest, Value, ValueKind};
use minijinja::{Environment, ErrorKind, State};

use super::strict::{call_builtin, check_complete, check_defined};
use super::variables::as_list;
use super::{Result, invalid};
use crate::typed::convert::scalar::{float as parse_float, parse_bool};

/// The template function that replaces the operators: `a < b <= c` becomes `_compare(a, '<', b, '<=', c)`.
pub(super) const COMPARE: &str = "_compare";

/// The names of the tests that compare two values.
const TESTS: &str = "== != eq equalto ne in < <= > >= lt le gt ge lessthan greaterthan";

/// The template function `_factor(value)`, which checks and returns an operand of `*`.
pub(super) const FACTOR: &str = "_factor";
/// The template function `_summand(value)`, which checks an operand of `+`, and returns `[value]`.
pub(super) const SUMMAND: &str = "_summand";

pub(super) fn install(environment: &mut Environment<'static>) {
    environment.add_function(COMPARE, compare_chain);
    for name in TESTS.split(' ') {
        environment.add_test(name, move |state: &State, left: &Value, right: &Value| {
            compare(state, left, name, right)
        });
    }

    environment.add_function(FACTOR, factor);
    environment.add_function(SUMMAND, summand);
}

/// Returns true if each comparison holds in `chain`, in which operands and operators alternate.
fn compare_chain(state: &State, chain: Rest<Value>) -> Result<bool> {
    for link in chain.windows(3).step_by(2) {
        let operator = link[1].as_str().ok_or(ErrorKind::UnknownTest)?;

        // As in minijinja, the operator `in` fails for these values, whereas the test `is in` is false.
        let is_scalar = matches!(link[2].kind(), ValueKind::None | ValueKind::Bool | ValueKind::Number);
        if is_scalar && matches!(operator, "in" | "not in") {
            return Err(invalid("`in` needs a text, a list or a map on its right"));
        }
        if !compare(state, &link[0], operator, &link[2])? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn compare(state: &State, left: &Value, operator: &str, right: &Value) -> Result<bool> {
    check_defined(state, left)?;
    check_defined(state, right)?;
    match operator {
        "in" => contains(state, right, left),
        "not in" => Ok(!contains(state, right, left)?),
        "==" | "!=" | "eq" | "equalto" | "ne" => {
            check_spelling(left, right)?;
            builtin(state, operator, &converted(left, right))
        }
        _ => is_ordered(state, left, operator, right),
    }
}

/// Evaluates an `operator` such as `<`. Two texts that are both numbers are ordered as numbers.
fn is_ordered(state: &State, left: &Value, operator: &str, right: &Value) -> Result<bool> {
    let operands = converted(left, right);
    let has = |kind| operands.iter().any(|operand| operand.kind() == kind);
    if has(ValueKind::String) && has(ValueKind::Number) {
        return Err(invalid(format!(
            "`{operator}` compares a number with text that is no number; correct the value, or give it a default with `| int(0)`"
        )));
    }

    match (left.as_str().and_then(number), right.as_str().and_then(number)) {
        (Some(left), Some(right)) => builtin(state, operator, &[left, right]),
        _ => builtin(state, operator, &operands),
    }
}

/// Fails if `left` and `right` are equal only because a text such as `1.10` was read as a number. It may be a version.
fn check_spelling(left: &Value, right: &Value) -> Result<()> {
    let has_lost_zero = |value: &Value| {
        let fraction =
            value.as_str().and_then(|text| text.trim().split_once('.')).map_or("", |(_, fraction)| fraction);
        fraction.ends_with('0') && !fraction.trim_end_matches('0').is_empty()
    };
    let [one, other] = converted(left, right);
    if left.kind() != right.kind() && one == other && (has_lost_zero(left) || has_lost_zero(right)) {
        return Err(invalid(
            "a text that ends in 0, as in 1.10, is compared with a number such as 1.1; put a version in quotes, or \
             convert the text with `| float`",
        ));
    }
    Ok(())
}

fn contains(state: &State, container: &Value, wanted: &Value) -> Result<bool> {
    if call_builtin(state, |builtins| builtins.perform_test("in", &[wanted.clone(), container.clone()]))? {
        return Ok(true);
    }

    // The names of a map are not converted, because `map[wanted]` would not find them either.
    if !matches!(container.kind(), ValueKind::Seq | ValueKind::Iterable) {
        return Ok(false);
    }
    for item in container.try_iter()?.filter(|item| item.kind() != wanted.kind()) {
        check_spelling(&item, wanted)?;
        let [item, wanted] = converted(&item, wanted);
        if item == wanted {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns both operands. If one is a number or a boolean, and the other is text that parses as that type,
/// converts the text.
fn converted(left: &Value, right: &Value) -> [Value; 2] {
    [(left, right), (right, left)].map(|(operand, other)| {
        let converted = match (operand.as_str(), other.kind()) {
            (Some(text), ValueKind::Number) => number(text),
            (Some(text), ValueKind::Bool) => parse_bool(text).map(Value::from),
            (None, ValueKind::Seq) => Some(as_list(operand)),
            _ => None,
        };
        converted.unwrap_or_else(|| operand.clone())
    })
}

/// Reads `text` as the filters `int` and `float` do.
pub(super) fn number(text: &str) -> Option<Value> {
    match text.trim().parse::<i128>() {
        Ok(whole) => Some(whole.into()),
        Err(_) => parse_float::<f64>(text.trim()).filter(|float| !float.is_nan()).map(Value::from),
    }
}

/// Runs one of minijinja's own comparisons. They consume no fuel, so this charges for the shorter operand.
fn builtin(state: &State, test: &str, operands: &[Value; 2]) -> Result<bool> {
    if let [Some(left), Some(right)] = operands.each_ref().map(Value::as_str) {
        state.consume_fuel(left.len().min(right.len()) as u64 / 64)?;
    } else if operands.iter().all(|operand| operand.as_object().is_some()) {
        let [left, right] = operands;
        check_complete(state, if left.len() <= right.len() { left } else { right }, 0)?;
    }
    call_builtin(state, |builtins| builtins.perform_test(test, operands))
}

fn factor(value: &Value) -> Result<Value> {
    if value.as_str().and_then(number).is_some() {
        return Err(invalid("`*` got a number that is stored as text; convert it with `| int` or `| float`"));
    }
    Ok(value.clone())
}

fn summand(state: &State, value: &Value) -> Result<Vec<Value>> {
    check_defined(state, value)?;
    // Text such as `10.` or `.5` is rather a part of an address or a version.
    let is_part = |text: &str| text.starts_with('.') || text.ends_with('.');
    if value.as_str().is_some_and(|text| number(text).is_some() && !is_part(text)) {
        return Err(invalid(
            "`+` got a number that is stored as text; convert it with `| int` or `| float`, or concatenate with `~`",
        ));
    }
    Ok(vec![as_list(value)])
}
