//! Compares values, for operators such as `>` and for tests such as `is gt`.
//!
//! The value of a key is text. To minijinja, any text is greater than any number, and equal to none. Here,
//! text that meets a number or a boolean is read as one first.

use minijinja::value::{Rest, Value, ValueKind};
use minijinja::{Environment, ErrorKind, State};

use super::strict::{call_builtin, check_complete, check_defined};
use super::{Result, invalid};
use crate::settings::{parse_bool, parse_float};

/// The template function that replaces the operators: `a < b <= c` becomes `_compare(a, '<', b, '<=', c)`.
pub(super) const FUNCTION: &str = "_compare";

/// The names of the tests that compare two values.
const TESTS: &str = "== != eq equalto ne in < <= > >= lt le gt ge lessthan greaterthan";

pub(super) fn install(environment: &mut Environment<'static>) {
    environment.add_function(FUNCTION, compare_chain);
    for name in TESTS.split(' ') {
        environment.add_test(name, move |state: &State, left: &Value, right: &Value| {
            compare(state, left, name, right)
        });
    }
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
        "==" | "!=" | "eq" | "equalto" | "ne" => builtin(state, operator, &converted(left, right)),
        _ => is_ordered(state, left, operator, right),
    }
}

/// Evaluates an `operator` such as `<`, and fails if the answer would be a guess.
fn is_ordered(state: &State, left: &Value, operator: &str, right: &Value) -> Result<bool> {
    let operands = converted(left, right);
    let has = |kind| operands.iter().any(|operand| operand.kind() == kind);
    if has(ValueKind::String) && has(ValueKind::Number) {
        return Err(invalid(format!(
            "`{operator}` compares a number with text that is no number; correct the value, or give it a default with `| int(0)`"
        )));
    }

    // Two texts such as `1.9` and `1.10` may be numbers, versions or names. Only the template's author knows.
    let answer = builtin(state, operator, &operands)?;
    if let Some(left) = left.as_str().and_then(number)
        && let Some(right) = right.as_str().and_then(number)
        && builtin(state, operator, &[left, right])? != answer
    {
        return Err(invalid(format!(
            "`{operator}` compares two texts that have another order as numbers; convert them with `| int` or `| float`, \
             or with `| list` to compare their characters"
        )));
    }
    Ok(answer)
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
        let [item, wanted] = converted(&item, wanted);
        if item == wanted {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns both operands. If one is a number or a boolean, and the other is text that spells one, converts it.
fn converted(left: &Value, right: &Value) -> [Value; 2] {
    [(left, right), (right, left)].map(|(operand, other)| {
        let converted = match (operand.as_str(), other.kind()) {
            (Some(text), ValueKind::Number) => number(text),
            (Some(text), ValueKind::Bool) => parse_bool(text).map(Value::from),
            _ => None,
        };
        converted.unwrap_or_else(|| operand.clone())
    })
}

/// Reads `text` as the filters `int` and `float` do.
fn number(text: &str) -> Option<Value> {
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
