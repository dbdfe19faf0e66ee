//! Splits the body of a watch as the proxy does. The events are its first lines, wherever its frames end.

use serde_json::{Value, json};
use spinney::internals::parsers::read_events;

pub(crate) fn run(bytes: &[u8]) {
    let Some((&first, body)) = bytes.split_first() else { return };
    let frame_bytes = usize::from(first) + 1;
    let whole = read_events(std::iter::once(body));
    assert_eq!(read_events(body.chunks(frame_bytes)), whole);

    let (events, is_valid) = whole;
    let lines: Vec<_> =
        body.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n")).collect();
    assert_eq!(is_valid, events.len() == lines.len());
    for ((index, event), line) in events.iter().zip(lines) {
        assert_eq!(event, line);
        let parsed = serde_json::from_slice::<Value>(line).unwrap_or_default();
        assert!(parsed["node"]["modifiedIndex"].as_u64().is_none_or(|parsed| parsed == *index));
    }

    // Any value fits into an event.
    let (index, value) = (u64::from(first) << (first % 57), String::from_utf8_lossy(body));
    let line = format!("{}\n", json!({"action": "set", "node": {"value": value, "modifiedIndex": index}}));
    let expected = vec![(index, line.clone().into_bytes()); 2];
    assert_eq!(read_events(line.repeat(2).as_bytes().chunks(frame_bytes)), (expected, true));
}
