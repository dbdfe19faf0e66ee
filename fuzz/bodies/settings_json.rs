//! Parses lists in values of the settings. Valid JSON is read as by `serde_json`, and a list survives a round trip.

use serde_json::Value;
use spinney::internals::parsers::read_setting;

/// Maximum depth of lists and objects in a setting.
const DEPTH_MAX: usize = 100;

pub(crate) fn run(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    let read = read_setting::<Vec<Value>>(text).map(Value::Array);
    // The settings refuse the placeholder of a secret, and `serde_json` reserves some names.
    if text.contains("secret") || text.contains("$serde_json") {
        return;
    }
    if let Ok(expected) = serde_json::from_str::<Vec<Value>>(text).map(Value::Array)
        && text.matches(['[', '{']).count() <= DEPTH_MAX
    {
        assert!(read.as_ref().is_ok_and(|read| is_same(read, &expected)), "{text}: {read:?}");
    }
    if let Ok(read) = read {
        assert_eq!(read_setting::<Vec<Value>>(&read.to_string()).map(Value::Array).unwrap(), read, "{text}");
    }
}

/// Compares two values. `serde_json` may be wrong in the last bits of a fraction.
fn is_same(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) if left.is_f64() || right.is_f64() => {
            let (left, right) = (left.as_f64().unwrap(), right.as_f64().unwrap());
            (left - right).abs() <= left.abs() * 1e-12 + f64::MIN_POSITIVE
        }
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(left, right)| is_same(left, right))
        }
        (Value::Object(left), Value::Object(right)) => {
            let has_same =
                |(name, left): (&String, _)| right.get(name).is_some_and(|right| is_same(left, right));
            left.len() == right.len() && left.iter().all(has_same)
        }
        _ => left == right,
    }
}
