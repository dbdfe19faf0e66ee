//! Encodes a large message of a stream chunk by chunk, so that it never has to be in memory as a whole.
//!
//! A message can be large in two ways. If it contains a large value, a [`ChunkEncoder`] only refers to that
//! value, and copies it in parts. If it ends with a long list, the encoder takes the items from an iterator
//! as it needs them, and an [`Envelope`] supplies the rest of the message.

use std::collections::VecDeque;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::encoding::{Encoding, grpc_prefix};
use super::schema::{Message, Value, estimated_bytes};
use super::{json, protobuf};
use crate::http::transport::http2::CHUNK_BYTES;

/// Values are copied in parts of this size. It is a multiple of three, so that base64 pads only the last
/// part.
const PART_BYTES: usize = 3 << 12;

/// The text before and after each message in a stream of JSON.
pub(super) const LINE_START: &[u8] = b"{\"result\":";
pub(super) const LINE_END: &[u8] = b"}\n";

/// The bytes that precede and follow the output of a [`ChunkEncoder`], to make it one message of a stream.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Envelope {
    pub(crate) head: Vec<u8>,
    pub(crate) tail: Vec<u8>,
}

impl Envelope {
    /// Returns the envelope for a whole message that is `length` bytes long.
    pub(super) fn of_message(encoding: Encoding, length: usize) -> Self {
        match encoding {
            Encoding::Grpc => Self { head: grpc_prefix(length).to_vec(), tail: Vec::new() },
            Encoding::Json => Self { head: LINE_START.to_vec(), tail: LINE_END.to_vec() },
        }
    }

    /// Returns the gRPC envelope for a list of `length` bytes. `message` contains all other fields.
    pub(crate) fn of_grpc_list(message: &dyn Message, length: usize) -> Self {
        let mut fields = Vec::new();
        protobuf::encode(message, &mut fields);
        Self { head: [&grpc_prefix(fields.len() + length)[..], &fields].concat(), tail: Vec::new() }
    }

    /// Returns the JSON envelope for the list `name`. `message` contains all other fields, at least one of
    /// which must be set.
    pub(crate) fn of_json_list(message: &dyn Message, name: &str) -> Self {
        let mut head = LINE_START.to_vec();
        json::encode(message, &mut head);

        // Reopen the object by removing its closing brace.
        head.pop();
        head.extend_from_slice(format!(",\"{name}\":[").as_bytes());
        Self { head, tail: [b"]}", LINE_END].concat() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.head.len() + self.tail.len()
    }
}

/// Appends the next item of a list to the segments. Returns false if there is none.
type ItemSource<'a> = Box<dyn FnMut(&mut Segments) -> bool + Send + 'a>;

/// Produces the encoding of a message, or of the items of a list, in chunks.
pub(crate) struct ChunkEncoder<'a> {
    segments: Segments,
    push_item: ItemSource<'a>,
}

impl<'a> ChunkEncoder<'a> {
    pub(super) fn of_message(encoding: Encoding, message: &dyn Message) -> Self {
        let mut segments = Segments::default();
        match encoding {
            Encoding::Grpc => segments.push_protobuf_fields(message),
            Encoding::Json => segments.push_json(Value::Message(message)),
        }
        Self { segments, push_item: Box::new(|_| false) }
    }

    /// Creates an encoder for the `items` of the list whose field has the number `tag`.
    pub(crate) fn of_list<M: Message>(
        encoding: Encoding,
        tag: u32,
        items: impl Iterator<Item = M> + Send + 'a,
    ) -> Self {
        let mut items = items.fuse().enumerate();
        let push_item = move |segments: &mut Segments| {
            let Some((position, item)) = items.next() else { return false };
            if encoding == Encoding::Grpc {
                segments.push_protobuf(tag, Value::Message(&item));
            } else {
                if position > 0 {
                    segments.tail.push(b',');
                }
                segments.push_json(Value::Message(&item));
            }
            true
        };
        Self { segments: Segments::default(), push_item: Box::new(push_item) }
    }

    /// Appends the next chunk, of about [`CHUNK_BYTES`], to `out`. Returns whether more may follow.
    pub(crate) fn write_chunk(&mut self, out: &mut Vec<u8>) -> bool {
        let end = out.len() + CHUNK_BYTES;
        while out.len() <= end {
            if !self.segments.write_part(out) && !(self.push_item)(&mut self.segments) {
                return false;
            }
        }
        true
    }

    /// Returns the size of all remaining chunks. Other tasks can run between the chunks.
    pub(crate) async fn measure(mut self) -> usize {
        let mut length = 0;
        loop {
            let mut has_more = true;
            while has_more && self.segments.bytes() <= CHUNK_BYTES {
                has_more = (self.push_item)(&mut self.segments);
            }
            length += std::mem::take(&mut self.segments).bytes();
            if !has_more {
                return length;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Joins `envelope` and all chunks, whose size is `length`. Other tasks can run between the chunks.
    pub(crate) async fn join(mut self, envelope: &Envelope, length: usize) -> Bytes {
        let mut out = Vec::with_capacity(envelope.bytes() + length);
        out.extend_from_slice(&envelope.head);
        while self.write_chunk(&mut out) {
            tokio::task::yield_now().await;
        }
        out.extend_from_slice(&envelope.tail);
        out.into()
    }
}

/// Encoded output in which large values are only referred to.
#[derive(Default)]
struct Segments {
    /// The output up to and including the last large value.
    queue: VecDeque<Segment>,
    /// The output after the last large value.
    tail: Vec<u8>,
}

struct Segment {
    bytes: Bytes,
    needs_base64: bool,
}

impl Segments {
    fn bytes(&self) -> usize {
        let encoded_bytes = |Segment { bytes, needs_base64 }: &Segment| {
            if *needs_base64 { bytes.len().div_ceil(3) * 4 } else { bytes.len() }
        };
        self.queue.iter().map(encoded_bytes).sum::<usize>() + self.tail.len()
    }

    /// Moves the next part of the output to `out`. Returns false if nothing was left.
    fn write_part(&mut self, out: &mut Vec<u8>) -> bool {
        let Some(Segment { bytes, needs_base64 }) = self.queue.front_mut() else {
            let had_output = !self.tail.is_empty();
            out.append(&mut self.tail);
            return had_output;
        };

        let part = bytes.split_to(bytes.len().min(PART_BYTES));
        if *needs_base64 {
            out.extend_from_slice(STANDARD.encode(part).as_bytes());
        } else {
            out.extend_from_slice(&part);
        }
        if bytes.is_empty() {
            self.queue.pop_front();
        }
        true
    }

    fn push(&mut self, segment: Segment) {
        let before = Segment { bytes: std::mem::take(&mut self.tail).into(), needs_base64: false };
        self.queue.extend([before, segment]);
    }

    fn push_protobuf_fields(&mut self, message: &dyn Message) {
        message.visit(&mut |tag, _, value| {
            if !value.is_default() {
                self.push_protobuf(tag, value);
            }
        });
    }

    fn push_protobuf(&mut self, tag: u32, value: Value<'_>) {
        match value {
            Value::Bytes(bytes) if bytes.len() > PART_BYTES => {
                protobuf::write_delimiter(tag, bytes.len(), &mut self.tail);
                self.push(Segment { bytes: bytes.clone(), needs_base64: false });
            }
            Value::Message(message) if estimated_bytes(message) > PART_BYTES => {
                let mut nested = Self::default();
                nested.push_protobuf_fields(message);
                protobuf::write_delimiter(tag, nested.bytes(), &mut self.tail);
                for segment in nested.queue {
                    self.push(segment);
                }
                self.tail.append(&mut nested.tail);
            }
            _ => protobuf::write_field(tag, value, &mut self.tail),
        }
    }

    fn push_json(&mut self, value: Value<'_>) {
        match value {
            Value::Bytes(bytes) if bytes.len() > PART_BYTES => {
                self.tail.push(b'"');
                self.push(Segment { bytes: bytes.clone(), needs_base64: true });
                self.tail.push(b'"');
            }
            Value::Message(message) if estimated_bytes(message) > PART_BYTES => {
                let mut separator = '{';
                message.visit(&mut |_, name, value| {
                    if !value.is_default() {
                        self.tail.extend_from_slice(format!("{separator}\"{name}\":").as_bytes());
                        self.push_json(value);
                        separator = ',';
                    }
                });
                self.tail.push(b'}');
            }
            _ => json::write_value(value, &mut self.tail),
        }
    }
}
