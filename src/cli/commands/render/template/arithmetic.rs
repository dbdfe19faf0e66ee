//! Checks the operands of `*` and `+`. These operators also repeat and concatenate text, so four times a stored
//! `0.5` would be `0.50.50.50.5`.

use minijinja::{Environment, State, Value};

use super::compare::number;
use super::strict::check_defined;
use super::{Result, TemplateWarnings, invalid};

/// The template function `_factor(value, line)`, which checks and returns an operand of `*`.
pub(super) const FACTOR: &str = "_factor";
/// The template function `_summand(left, right)`, which checks the operands of `+`, and returns `[left]`.
pub(super) const SUMMAND: &str = "_summand";

pub(super) fn install(environment: &mut Environment<'static>, warnings: &TemplateWarnings) {
    let warnings = warnings.clone();
    environment.add_function(FACTOR, move |value: &Value, line: usize| factor(value, line, &warnings));
    environment.add_function(SUMMAND, summand);
}

fn factor(value: &Value, line: usize, warnings: &TemplateWarnings) -> Result<Value> {
    if let Some(number) = value.as_str().and_then(number) {
        if !number.is_integer() {
            return Err(invalid("`*` got a number that is stored as text; convert it with `| float`"));
        }
        // Repeating digits can be intended, as for padding.
        warnings.add(
            Some(line),
            "`*` repeats a number that is stored as text; to multiply, convert it with `| int`",
        );
    }
    Ok(value.clone())
}

fn summand(state: &State, left: &Value, right: &Value) -> Result<Vec<Value>> {
    check_defined(state, left)?;
    if is_decimal_text(left) && is_decimal_text(right) {
        return Err(invalid(
            "`+` got numbers that are stored as text; convert them with `| float`, or concatenate with `~`",
        ));
    }
    Ok(vec![left.clone()])
}

/// Returns true for text such as `0.5`, but not for `10.` or `.5`, which may be parts of an address or a version.
fn is_decimal_text(value: &Value) -> bool {
    let Some((whole, fraction)) = value.as_str().and_then(|text| text.trim().split_once('.')) else {
        return false;
    };
    whole.parse::<i128>().is_ok() && fraction.parse::<u128>().is_ok()
}
