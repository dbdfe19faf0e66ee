//! Splits the body of a streaming watch into events.
//!
//! An event is a line of JSON, and a frame of the body may end anywhere. Each byte is searched once and
//! parsed once, so the time is linear in the size of the body.

use bytes::Bytes;
use serde::Deserialize;

/// Maximum size of an encoded event. An event contains the new and the previous value, each of up to 15 MiB,
/// and JSON escaping can turn one byte into six.
const EVENT_BYTES_MAX: usize = 192 << 20;

/// Splits the response body of one streaming watch into events, each of which is a line of JSON.
#[derive(Debug)]
pub(crate) struct EventDecoder {
    /// The bytes received so far of an event whose closing newline has not arrived yet.
    line: Vec<u8>,
    line_bytes_max: usize,
}

/// Reason why the rest of a body cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DecodeError {
    /// A line is not an event, because it lacks `node.modifiedIndex`. This happens when a member ends a watch
    /// with an error message.
    NoEvent,
    /// A line exceeds [`EVENT_BYTES_MAX`].
    TooLarge,
}

impl Default for EventDecoder {
    fn default() -> Self {
        Self { line: Vec::new(), line_bytes_max: EVENT_BYTES_MAX }
    }
}

impl EventDecoder {
    /// Decodes the next `frame` of the body. Calls `on_event` with the index and the JSON line of each event
    /// that is now complete. After an error, the decoder must not be used again.
    pub(crate) fn decode(
        &mut self,
        frame: &[u8],
        mut on_event: impl FnMut(u64, Bytes),
    ) -> Result<(), DecodeError> {
        for chunk in frame.split_inclusive(|&byte| byte == b'\n') {
            if self.line.len() + chunk.len() > self.line_bytes_max {
                return Err(DecodeError::TooLarge);
            }
            self.line.extend_from_slice(chunk);
            if chunk.ends_with(b"\n") {
                // The event will stay in a buffer, so shrink its allocation to fit.
                let line = std::mem::take(&mut self.line).into_boxed_slice();
                on_event(index_of(&line).ok_or(DecodeError::NoEvent)?, line.into());
            }
        }
        Ok(())
    }

    /// Returns the size of the unfinished event in bytes.
    pub(super) fn pending_bytes(&self) -> usize {
        self.line.len()
    }
}

/// Returns the `modifiedIndex` of a JSON event, or `None` if the line is not an event.
fn index_of(line: &[u8]) -> Option<u64> {
    #[derive(Deserialize)]
    struct Event {
        node: Node,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Node {
        modified_index: u64,
    }
    serde_json::from_slice::<Event>(line).ok().map(|event| event.node.modified_index)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn event(index: u64, value: &str) -> Bytes {
        format!("{}\n", serde_json::json!({ "node": { "value": value, "modifiedIndex": index } })).into()
    }

    fn decode(
        decoder: &mut EventDecoder,
        body: &[u8],
        frame_bytes: usize,
    ) -> Result<Vec<(u64, Bytes)>, DecodeError> {
        let mut events = Vec::new();
        for frame in body.chunks(frame_bytes) {
            decoder.decode(frame, |index, line| events.push((index, line)))?;
        }
        Ok(events)
    }

    proptest! {
        #[test]
        fn events_do_not_depend_on_the_ends_of_frames(
            changes in vec((any::<u64>(), "[a\n\"}ä]{0,20}"), 0..5),
            frame_bytes in 1..200_usize,
        ) {
            let events: Vec<_> = changes.iter().map(|(index, value)| (*index, event(*index, value))).collect();
            let body: Vec<_> = events.iter().flat_map(|(_, line)| line.to_vec()).collect();
            prop_assert_eq!(decode(&mut EventDecoder::default(), &body, frame_bytes), Ok(events));
        }
    }

    /// Guards against quadratic time. A decoder that searched the whole line after each frame would compare
    /// 10^11 bytes here, and the test would hang.
    #[test]
    fn a_large_event_may_arrive_byte_by_byte() {
        let line = event(7, &"x".repeat(1 << 19));
        assert!(decode(&mut EventDecoder::default(), &line, 1) == Ok(vec![(7, line)]));
    }

    #[test]
    fn errors_and_lines_without_an_end_are_refused() {
        let error = b"{\"errorCode\":401,\"index\":7}\n";
        assert_eq!(decode(&mut EventDecoder::default(), error, 9), Err(DecodeError::NoEvent));
        let line = event(1, "a");
        let limited = |line_bytes_max| EventDecoder { line: Vec::new(), line_bytes_max };
        assert_eq!(decode(&mut limited(line.len()), &line.repeat(3), 9).map(|events| events.len()), Ok(3));
        assert_eq!(decode(&mut limited(line.len() - 1), &line, 9), Err(DecodeError::TooLarge));
        assert_eq!(decode(&mut limited(100), &[b' '; 101], 9), Err(DecodeError::TooLarge));
    }
}
