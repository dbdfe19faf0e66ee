//! JSON that is encoded in chunks, while the client receives it.
//!
//! ```text
//!   Encoder ─ step ─► JsonOutput: text │ large value │ text │ … ─► JsonChunks ─► JsonChunksBody
//! ```
//! An encoder adds one node or change per step. A large value is not copied: the output keeps a reference to
//! its node, and escapes the value part by part. So a slow client ties up only the memory of one chunk,
//! however large the response is. Encoding a chunk is quick, so the connection's thread does it, and serves
//! other connections between chunks.

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use axum::body::{Body, Bytes};
use http_body::{Body as HttpBody, Frame};

use super::memory::SMALL_BYTES_MAX;
use crate::base::node::Node;
use crate::compat::json_writer;

/// Target size of one chunk of a streamed response. A chunk can be somewhat larger, because the item that
/// reaches this size is still written in full.
pub(crate) const CHUNK_BYTES: usize = 32 << 10;

/// A large value is escaped in parts of this many bytes. Escaping can make a part up to six times as long.
const PART_BYTES: usize = 4 << 10;

/// Maximum number of encoder steps without yielding. A limit on bytes alone would not bound the work, because
/// steps that skip hidden nodes produce no output.
const STEPS_MAX: usize = 1_024;

/// Produces a JSON text incrementally, one item at a time.
pub(crate) trait Encoder {
    /// Adds the next item to `out`, with bounded work. Returns whether more follows.
    fn step(&mut self, out: &mut JsonOutput) -> bool;
}

/// Encoded JSON that is not sent yet.
#[derive(Default)]
pub(crate) struct JsonOutput {
    /// The encoded text that can be sent now: everything before the first large value that still has to be
    /// escaped.
    ready: Vec<u8>,
    large: VecDeque<LargeValue>,
}

/// Value that is still to be escaped, and the text after it.
struct LargeValue {
    file: Node,
    written: usize,
    after: Vec<u8>,
}

impl JsonOutput {
    /// Creates an output with capacity for values of about `values` bytes in total, plus the JSON around
    /// them.
    pub(crate) fn for_values(values: usize) -> Self {
        Self { ready: Vec::with_capacity(256 + values.min(SMALL_BYTES_MAX)), large: VecDeque::new() }
    }

    /// Returns the buffer to which the next JSON text must be appended.
    pub(crate) fn text(&mut self) -> &mut Vec<u8> {
        self.large.back_mut().map_or(&mut self.ready, |large| &mut large.after)
    }

    /// Appends the value of `file` as a JSON string. A large value is only referenced here, and escaped
    /// later.
    pub(crate) fn value(&mut self, file: &Node) {
        if file.value().len() <= PART_BYTES {
            return json_writer::string(self.text(), file.value());
        }
        self.text().push(b'"');
        self.large.push_back(LargeValue { file: file.clone(), written: 0, after: vec![b'"'] });
    }

    /// Escapes the next part of the first large value. Returns `false` if there is none.
    fn write_part(&mut self) -> bool {
        let Some(LargeValue { file, written, after }) = self.large.front_mut() else { return false };
        let (part, rest) = json_writer::split(&file.value()[*written..], PART_BYTES);
        json_writer::part_of_string(&mut self.ready, part);
        *written += part.len();
        if rest.is_empty() {
            self.ready.append(after);
            self.large.pop_front();
        }
        true
    }
}

/// Runs an [`Encoder`], and hands out its JSON text chunk by chunk.
pub(crate) struct JsonChunks<E> {
    /// `None` once the encoder has produced its last item.
    encoder: Option<E>,
    out: JsonOutput,
}

impl<E: Encoder> JsonChunks<E> {
    /// Creates the text that begins with `out` and continues with the steps of `encoder`.
    pub(crate) fn new(out: JsonOutput, encoder: E) -> Self {
        Self { encoder: Some(encoder), out }
    }

    /// Returns the next chunk, of about `length` bytes. An empty chunk does not mean that the text has ended;
    /// use [`Self::is_finished`] for that.
    pub(crate) fn next(&mut self, length: usize) -> Vec<u8> {
        self.fill(length);
        std::mem::take(&mut self.out.ready)
    }

    /// Whether all chunks were returned.
    pub(crate) fn is_finished(&self) -> bool {
        self.is_encoded() && self.out.ready.is_empty()
    }

    fn is_encoded(&self) -> bool {
        self.encoder.is_none() && self.out.large.is_empty()
    }

    /// Encodes until `length` bytes are ready, the text ends, or [`STEPS_MAX`] steps have run.
    fn fill(&mut self, length: usize) {
        let mut steps = 0;
        while self.out.ready.len() < length && steps < STEPS_MAX {
            if self.out.write_part() {
                continue;
            }
            let Some(encoder) = &mut self.encoder else { return };
            if !encoder.step(&mut self.out) {
                self.encoder = None;
            }
            steps += 1;
        }
    }

    /// Encodes the whole text, `length` bytes at a time, and returns it in one buffer.
    pub(crate) fn concat(mut self, length: usize) -> Vec<u8> {
        let mut all = self.next(length);
        while !self.is_finished() {
            all.append(&mut self.next(length));
        }
        all
    }
}

impl<E: Encoder + Unpin + Send + 'static> From<JsonChunks<E>> for Body {
    /// A small text is encoded at once, so that its response has a `Content-Length`. A larger one is
    /// streamed.
    fn from(mut chunks: JsonChunks<E>) -> Self {
        chunks.fill(SMALL_BYTES_MAX);
        if chunks.is_encoded() { chunks.out.ready.into() } else { Self::new(JsonChunksBody(chunks)) }
    }
}

/// Response body that encodes a chunk when it is polled.
struct JsonChunksBody<E>(JsonChunks<E>);

impl<E: Encoder + Unpin> HttpBody for JsonChunksBody<E> {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        if self.0.is_finished() {
            return Poll::Ready(None);
        }

        let ready = &mut self.0.out.ready;
        ready.reserve_exact((CHUNK_BYTES + 2 * PART_BYTES).saturating_sub(ready.len()));
        self.0.fill(CHUNK_BYTES);
        if self.0.out.ready.len() < CHUNK_BYTES && !self.0.is_encoded() {
            // The limit on steps was reached before the chunk was full. Let other connections run first.
            wake_after_other_tasks(context);
            return Poll::Pending;
        }
        Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.0.out.ready).into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_finished()
    }
}

/// Wakes the task after the runtime has polled for I/O and has run other tasks. A plain wake would let a long
/// response delay the requests that arrive meanwhile.
pub(crate) fn wake_after_other_tasks(context: &mut Context<'_>) {
    let _ = pin!(tokio::task::yield_now()).poll(context);
}
