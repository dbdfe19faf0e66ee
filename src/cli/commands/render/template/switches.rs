//! A *switch* such as `off`, `no` or `False` is false in a condition, and is text everywhere else.
//!
//! The store does not record whether a file had the boolean `no` or the text `"no"`. Where a template could
//! mean either, it fails.
//!
//! Nor does the store hold `null`: a name without a value in a file has no key. So where a template asks whether a name
//! has a value, a missing one is `none`.

use minijinja::value::{Rest, Value, ValueKind};
use minijinja::{Environment, State, filters};

use super::strict::{FilterInput, add_filter, attribute_filter, call_builtin, check_defined};
use super::{Result, invalid};
use crate::typed::convert::scalar::parse_bool;

/// The template function `_condition(value)`, and the test of the same name.
pub(super) const CONDITION: &str = "_condition";
/// The template function `_printed_condition(value)`, for a condition that decides whether its own value is
/// printed, as in `{% if a %}{{ a }}{% endif %}`.
pub(super) const PRINTED_CONDITION: &str = "_printed_condition";
/// The template function `_first_choice(value)`, for the left side of `{{ a or b }}`. It returns `[value]`, and
/// refuses `no`: `b` may be a default that must not replace it, or a second switch that should.
pub(super) const FIRST_CHOICE: &str = "_first_choice";
/// The template function `_optional(value)`. It returns `[value]`, or `[none]` for a missing key.
pub(super) const OPTIONAL: &str = "_optional";

const REMEDY: &str = "write `| bool` for a switch, or test `!= \"\"` for text";

/// Call this after `strict::install`, because it replaces some of those filters and tests.
pub(super) fn install(environment: &mut Environment<'static>) {
    environment.add_function(CONDITION, condition);
    environment.add_function(OPTIONAL, |value: &Value| {
        vec![if value.is_undefined() { Value::from(()) } else { value.clone() }]
    });
    install_refusals(environment);
    install_selections(environment);

    for name in ["true", "false", "sameas"] {
        environment.add_test(name, move |state: &State, Rest(mut operands): Rest<Value>| {
            operands.iter().try_for_each(|operand| check_defined(state, operand))?;
            if let [value, others @ ..] = &mut operands[..]
                && others.iter().all(|other| other.kind() == ValueKind::Bool)
                && let Some(switch) = value.as_str().and_then(parse_bool)
            {
                *value = switch.into();
            }
            call_builtin(state, |builtins| builtins.perform_test(name, &operands))
        });
    }
}

fn install_refusals(environment: &mut Environment<'static>) {
    environment.add_function(PRINTED_CONDITION, |value: &Value| {
        refuse_if_off(value, "is false in this condition, so it is not printed").map(|()| condition(value))
    });

    environment.add_function(FIRST_CHOICE, |state: &State, value: &Value| {
        refuse_if_off(value, "is not replaced by an `or` outside of a condition")?;
        check_defined(state, value).map(|()| vec![value.clone()])
    });
}

fn refuse_if_off(value: &Value, problem: &str) -> Result<()> {
    if is_off(value) {
        return Err(invalid(format!("text such as `false`, `no` or `0` {problem}; {REMEDY}")));
    }
    Ok(())
}

/// Makes `select` and its relatives treat each item as a condition if the template names no test.
fn install_selections(environment: &mut Environment<'static>) {
    environment.add_test(CONDITION, |value: &Value| condition(value).is_true());
    let with_test_at = |position: usize, filter: Value| {
        Value::from_function(move |state: &mut State, Rest(mut arguments): Rest<Value>| {
            if arguments.len() == position {
                arguments.push(CONDITION.into());
            }
            filter.call(state, &arguments)
        })
    };

    for (name, filter) in
        [("select", Value::from_function(filters::select)), ("reject", Value::from_function(filters::reject))]
    {
        add_filter(environment, name, FilterInput::Container, with_test_at(1, filter));
    }
    for (name, filter) in [
        ("selectattr", Value::from_function(filters::selectattr)),
        ("rejectattr", Value::from_function(filters::rejectattr)),
    ] {
        add_filter(
            environment,
            name,
            FilterInput::Container,
            attribute_filter(name, with_test_at(2, filter)),
        );
    }
}

/// Converts `value` for use in a condition. A value that is already false is returned unchanged, because
/// `and` yields that value, and an undefined one must remain an error.
fn condition(value: &Value) -> Value {
    if value.is_true() { Value::from(!is_off(value)) } else { value.clone() }
}

fn is_off(value: &Value) -> bool {
    value.as_str().and_then(parse_bool) == Some(false)
}
