//! Encodes nodes and changes in the JSON format of etcd's v2 API.
//!
//! The JSON is written by hand, because etcd's field order and escapes are part of the API. Most functions
//! return [`JsonChunks`], which produces a large response incrementally while the client receives it.

use std::io::Write;
use std::sync::Arc;
use std::vec;

use axum::body::Bytes;
use axum::http::HeaderName;
use axum::http::request::Parts;
use parking_lot::Mutex;

use crate::base::model::edit::Edit;
use crate::base::model::event::{Action, Change};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::compat::{json_writer, key_encoding};
use crate::http::transport::chunks::{CHUNK_BYTES, Encoder, JsonChunks, JsonOutput};

/// A client sends this header to learn [what each node is](crate::base::node::meaning). Other clients get exactly
/// etcd's response.
const X_SPINNEY_FACTS: HeaderName = HeaderName::from_static("x-spinney-facts");

/// Whether the nodes in the response to `request` have the fields `role` and `secret`.
pub(crate) fn asks_for_facts(request: &Parts) -> bool {
    request.headers.contains_key(X_SPINNEY_FACTS)
}

/// Caches the JSON of the most recently encoded change, so that all watches that report the change share one
/// copy.
#[derive(Default)]
pub(crate) struct EncodedEventCache(Mutex<Option<(Arc<Change>, Bytes)>>);

impl EncodedEventCache {
    /// Returns the JSON of `change`, from the cache if possible. Returns `None` if its values are large,
    /// because a slow watch would keep the whole JSON in memory. The caller then encodes the change in
    /// chunks.
    pub(crate) fn encode(&self, change: &Arc<Change>) -> Option<Bytes> {
        if value_bytes(change) > CHUNK_BYTES {
            return None;
        }

        let mut last = self.0.lock();
        if let Some((encoded, json)) = &*last
            && Arc::ptr_eq(encoded, change)
        {
            return Some(json.clone());
        }

        let json = Bytes::from(self::change(change, false).concat(usize::MAX));
        *last = Some((Arc::clone(change), json.clone()));
        Some(json)
    }
}

/// Encodes a change for the response to a write or a watch. Remaining TTLs are computed as of the time of the
/// change.
pub(crate) fn change(change: &Change, has_facts: bool) -> JsonChunks<LineEnd> {
    let mut out = JsonOutput::for_values(value_bytes(change));
    begin_change(&mut out, change, has_facts);
    JsonChunks::new(out, LineEnd)
}

/// An encoder that finishes a JSON object by writing the closing brace and a newline.
pub(crate) struct LineEnd;

impl Encoder for LineEnd {
    fn step(&mut self, out: &mut JsonOutput) -> bool {
        out.text().extend_from_slice(b"}\n");
        false
    }
}

/// The optional fields of a response that lists changes.
#[derive(Default)]
pub(crate) struct OptionalFields {
    /// Whether each change has a `time`.
    pub(crate) has_times: bool,
    /// See [`asks_for_facts`].
    pub(crate) has_facts: bool,
    /// The queues that a revert has left alone.
    pub(crate) queues_left_alone: Vec<Key>,
}

impl OptionalFields {
    /// Returns the fields that `request` asks for.
    pub(crate) fn of(request: &Parts) -> Self {
        Self { has_facts: asks_for_facts(request), ..Self::default() }
    }
}

/// Encodes `{"NAME":INDEX,"changes":[…]}`.
pub(crate) fn changes(
    name: &str,
    index: Index,
    changes: Vec<Arc<Change>>,
    OptionalFields { has_times, has_facts, queues_left_alone }: OptionalFields,
) -> JsonChunks<ChangesEncoder> {
    let mut out = JsonOutput::for_values(0);
    let text = out.text();
    write!(text, r#"{{"{name}":{index}"#).expect("writing to a vector succeeds");
    if !queues_left_alone.is_empty() {
        field(text, "queuesLeftAlone");
        for (position, queue) in queues_left_alone.iter().enumerate() {
            text.push(if position == 0 { b'[' } else { b',' });
            json_writer::string(text, &key_encoding::to_wire(queue));
        }
        text.push(b']');
    }
    field(text, "changes").push(b'[');
    JsonChunks::new(out, ChangesEncoder { changes: changes.into_iter(), has_times, has_facts })
}

/// An encoder that writes one change of a JSON list per step, and then closes the list and its enclosing
/// object.
pub(crate) struct ChangesEncoder {
    changes: vec::IntoIter<Arc<Change>>,
    has_times: bool,
    has_facts: bool,
}

impl Encoder for ChangesEncoder {
    fn step(&mut self, out: &mut JsonOutput) -> bool {
        if let Some(change) = self.changes.next() {
            begin_change(out, &change, self.has_facts);
            if self.has_times {
                json_writer::string(field(out.text(), "time"), change.time.to_string().as_bytes());
            }
            out.text().push(b'}');
        }

        let has_more = self.changes.len() > 0;
        out.text().extend_from_slice(if has_more { b"," } else { b"]}\n" });
        has_more
    }
}

/// Encodes `{"oldest":INDEX,"more":BOOL,"edits":[…]}`.
pub(crate) fn edits(
    oldest: Index,
    has_more: bool,
    edits: Vec<Edit>,
    has_facts: bool,
) -> JsonChunks<EditsEncoder> {
    let mut out = JsonOutput::for_values(0);
    write!(out.text(), r#"{{"oldest":{oldest},"more":{has_more},"edits":["#)
        .expect("writing to a vector succeeds");
    JsonChunks::new(out, EditsEncoder { edits: edits.into_iter(), current: None, has_facts })
}

/// An encoder that writes a JSON list of edits, and then closes the response. An edit is the group of changes
/// that one write made.
pub(crate) struct EditsEncoder {
    edits: vec::IntoIter<Edit>,
    /// The changes of the current edit that are still to be written. `None` before the first edit.
    current: Option<ChangesEncoder>,
    has_facts: bool,
}

impl Encoder for EditsEncoder {
    fn step(&mut self, out: &mut JsonOutput) -> bool {
        if let Some(changes) = &mut self.current
            && changes.changes.len() > 0
        {
            changes.step(out);
            return true;
        }

        let text = out.text();
        let Some(Edit { index, previous, time, author, note, changes }) = self.edits.next() else {
            text.extend_from_slice(b"]}\n");
            return false;
        };

        let comma = if self.current.is_some() { "," } else { "" };
        write!(text, r#"{comma}{{"index":{index},"previous":{previous},"time":"{time}""#)
            .expect("writing to a vector succeeds");
        if let Some(author) = &author {
            json_writer::string(field(text, "author"), author.name().as_bytes());
            json_writer::string(field(text, "authorKind"), author.kind().as_bytes());
        }
        if let Some(note) = &note {
            json_writer::string(field(text, "note"), note.as_bytes());
        }

        field(text, "changes").push(b'[');
        self.current = Some(ChangesEncoder {
            changes: changes.into_iter(),
            has_times: false,
            has_facts: self.has_facts,
        });
        true
    }
}

/// Writes the JSON object of a change without its closing brace, so that the caller can add fields.
fn begin_change(out: &mut JsonOutput, change: &Change, has_facts: bool) {
    write!(out.text(), r#"{{"action":"{}","node":"#, change.action).expect("writing to a vector succeeds");
    begin_node(out, &change.node, !change.action.is_removal(), change.time);
    end_node(out.text(), &change.node, has_facts);
    if let Some(previous) = &change.prev_node {
        out.text().extend_from_slice(br#","prevNode":"#);
        begin_node(out, previous, true, change.time);
        end_node(out.text(), previous, has_facts);
    }
}

fn value_bytes(change: &Change) -> usize {
    change.node.value().len() + change.prev_node.as_ref().map_or(0, |previous| previous.value().len())
}

/// Encodes the response to a write with `noValueOnSuccess`.
pub(crate) fn action_only(action: Action) -> Vec<u8> {
    format!("{{\"action\":\"{action}\"}}\n").into_bytes()
}

/// Opens the JSON object of `node`, and writes the fields that etcd puts before the list of children.
/// `with_value` is false for a removed file, whose value is omitted.
pub(crate) fn begin_node(out: &mut JsonOutput, node: &Node, with_value: bool, now: Timestamp) {
    let text = out.text();
    text.push(b'{');
    if !node.key().is_root() {
        json_writer::string(field(text, "key"), &key_encoding::to_wire(node.key()));
    }
    if node.is_dir() {
        field(text, "dir").extend_from_slice(b"true");
    } else if with_value {
        field(text, "value");
        out.value(node);
    }
    deadline(out.text(), node, now);
}

/// Adds the expiration time and the TTL of `node`, if it has a deadline.
fn deadline(out: &mut Vec<u8>, node: &Node, now: Timestamp) {
    let Some(deadline) = node.deadline() else { return };
    let out = field(out, "expiration");
    write!(out, "\"{deadline}\"").expect("writing to a vector succeeds");
    let ttl = seconds_left(deadline, now);
    if ttl != 0 {
        json_writer::number(field(out, "ttl"), ttl);
    }
}

/// Writes the fields of `node` that etcd puts after the list of children, and closes its JSON object.
pub(crate) fn end_node(out: &mut Vec<u8>, node: &Node, has_facts: bool) {
    if has_facts {
        facts(out, node);
    }
    // A key that is attached to a v3 lease carries no TTL of its own. Without this marker, `import` and
    // `export` would mistake it for a permanent key.
    if node.lease().is_some() {
        field(out, "leased").extend_from_slice(b"true");
    }
    for (name, index) in [("modifiedIndex", node.modified()), ("createdIndex", node.created())] {
        if index != Index::default() {
            json_writer::number(field(out, name), index.get());
        }
    }
    out.push(b'}');
}

/// Adds what `node` is. Every node gets a `role`, so that a client can tell this server from one that has no facts.
fn facts(out: &mut Vec<u8>, node: &Node) {
    let role = if node.is_kept_alive() {
        "keptAlive"
    } else if node.is_queue() {
        "queue"
    } else {
        "data"
    };
    json_writer::string(field(out, "role"), role.as_bytes());
    if node.is_secret() {
        field(out, "secret").extend_from_slice(b"true");
    }
}

/// Returns the seconds until `deadline`, rounded up. After the deadline they are negative, rounded towards 0.
fn seconds_left(deadline: Timestamp, now: Timestamp) -> i128 {
    let left_ms = i128::from(deadline.get()) - i128::from(now.get());
    if left_ms > 0 { (left_ms + 999) / 1000 } else { left_ms / 1000 }
}

/// Begins a field of the JSON object at the end of `out`. The caller adds the value to the returned buffer.
pub(crate) fn field<'a>(out: &'a mut Vec<u8>, name: &str) -> &'a mut Vec<u8> {
    if out.last() != Some(&b'{') {
        out.push(b',');
    }
    out.push(b'"');
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
    out
}
