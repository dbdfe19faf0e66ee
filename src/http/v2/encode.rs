//! Nodes and changes in the JSON of etcd's v2 API.

use std::io::Write;
use std::sync::Arc;
use std::vec;

use axum::body::Bytes;
use parking_lot::Mutex;

use crate::base::model::edit::Edit;
use crate::base::model::event::{Action, Change};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::node::Node;
use crate::compat::{json_writer, key_encoding};
use crate::http::transport::pieces::{Encoder, Output, PIECE_BYTES, Pieces};

/// Cache of the last change in JSON. All watches of a key send one shared copy.
#[derive(Default)]
pub(crate) struct EncodedEventCache(Mutex<Option<(Arc<Change>, Bytes)>>);

impl EncodedEventCache {
    /// Returns the whole JSON of a change. `None` if its values are large: a slow watch would keep a copy.
    pub(crate) fn encode(&self, change: &Arc<Change>) -> Option<Bytes> {
        if value_bytes(change) > PIECE_BYTES {
            return None;
        }
        let mut last = self.0.lock();
        if let Some((encoded, json)) = &*last
            && Arc::ptr_eq(encoded, change)
        {
            return Some(json.clone());
        }
        let json = Bytes::from(self::change(change).concat(usize::MAX));
        *last = Some((Arc::clone(change), json.clone()));
        Some(json)
    }
}

/// Encodes a change as the writer and the watchers receive it. TTLs are those at the time of the change.
pub(crate) fn change(change: &Change) -> Pieces<LineEnd> {
    let mut out = Output::for_values(value_bytes(change));
    begin_change(&mut out, change);
    Pieces::new(out, LineEnd)
}

/// Encoder of the end of an object, and of its line.
pub(crate) struct LineEnd;

impl Encoder for LineEnd {
    fn step(&mut self, out: &mut Output) -> bool {
        out.text().extend_from_slice(b"}\n");
        false
    }
}

/// Encodes `{"NAME":INDEX,"changes":[…]}`. With `has_times`, each change has a field `time`.
pub(crate) fn changes(
    name: &str,
    index: Index,
    changes: Vec<Arc<Change>>,
    has_times: bool,
) -> Pieces<Changes> {
    let mut out = Output::for_values(0);
    write!(out.text(), r#"{{"{name}":{index},"changes":["#).expect("writing to a vector succeeds");
    Pieces::new(out, Changes { changes: changes.into_iter(), has_times })
}

/// Encoder of the elements of a list of changes, and of the end of the response.
pub(crate) struct Changes {
    changes: vec::IntoIter<Arc<Change>>,
    has_times: bool,
}

impl Encoder for Changes {
    fn step(&mut self, out: &mut Output) -> bool {
        if let Some(change) = self.changes.next() {
            begin_change(out, &change);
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
pub(crate) fn edits(oldest: Index, has_more: bool, edits: Vec<Edit>) -> Pieces<Edits> {
    let mut out = Output::for_values(0);
    write!(out.text(), r#"{{"oldest":{oldest},"more":{has_more},"edits":["#)
        .expect("writing to a vector succeeds");
    Pieces::new(out, Edits { edits: edits.into_iter(), current: None })
}

/// Encoder of the elements of a list of edits, and of the end of the response.
pub(crate) struct Edits {
    edits: vec::IntoIter<Edit>,
    /// The rest of the edit that is begun.
    current: Option<Changes>,
}

impl Encoder for Edits {
    fn step(&mut self, out: &mut Output) -> bool {
        if let Some(changes) = &mut self.current
            && changes.changes.len() > 0
        {
            changes.step(out);
            return true;
        }
        let (text, next) = (out.text(), self.edits.next());
        let Some(Edit { index, previous, time, author, note, changes }) = next else {
            text.extend_from_slice(b"]}\n");
            return false;
        };
        let comma = if self.current.is_some() { "," } else { "" };
        write!(text, r#"{comma}{{"index":{index},"previous":{previous},"time":"{time}""#)
            .expect("writing to a vector succeeds");
        let author =
            author.iter().flat_map(|author| [("author", author.name()), ("authorKind", author.kind())]);
        for (name, value) in author.chain(note.as_deref().map(|note| ("note", note))) {
            json_writer::string(field(text, name), value.as_bytes());
        }
        field(text, "changes").push(b'[');
        self.current = Some(Changes { changes: changes.into_iter(), has_times: false });
        true
    }
}

/// Adds a change without its closing brace.
fn begin_change(out: &mut Output, change: &Change) {
    write!(out.text(), r#"{{"action":"{}","node":"#, change.action).expect("writing to a vector succeeds");
    node(out, &change.node, !change.action.is_removal(), change.time);
    if let Some(previous) = &change.prev_node {
        out.text().extend_from_slice(br#","prevNode":"#);
        node(out, previous, true, change.time);
    }
}

fn value_bytes(change: &Change) -> usize {
    change.node.value().len() + change.prev_node.as_ref().map_or(0, |previous| previous.value().len())
}

/// Encodes the response to a write with `noValueOnSuccess`.
pub(crate) fn action_only(action: Action) -> Vec<u8> {
    format!("{{\"action\":\"{action}\"}}\n").into_bytes()
}

/// Adds `node` without its children. A removed file has no value.
fn node(out: &mut Output, node: &Node, with_value: bool, now: Timestamp) {
    begin_node(out, node, with_value, now);
    end_node(out.text(), node);
}

/// Adds the fields of `node` that etcd writes before the children.
pub(crate) fn begin_node(out: &mut Output, node: &Node, with_value: bool, now: Timestamp) {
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

/// Adds the fields of `node` that etcd writes last.
pub(crate) fn end_node(out: &mut Vec<u8>, node: &Node) {
    // Such a key has no TTL, so `import` and `export` would take it for a permanent one.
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
