//! Responses of the v2 API: nodes, changes and errors.
//!
//! `expiration` is a number of milliseconds here, not a formatted time as in HTTP.

use serde_json::{Map, Value, json};
use spinney::internals::tree::TreeError;
use spinney::{Action, Change, Index, Node, Timestamp};

use super::request::BadRequest;

/// Response to a client.
pub(crate) struct Response {
    pub(crate) status: u16,
    /// Value of the index header.
    pub(crate) index: Index,
    pub(crate) body: Value,
}

/// Returns the HTTP status and etcd's message of an error code.
fn table(code: u16) -> (u16, &'static str) {
    match code {
        100 => (404, "Key not found"),
        101 => (412, "Compare failed"),
        102 => (403, "Not a file"),
        104 => (400, "Not a directory"),
        105 => (412, "Key already exists"),
        107 => (400, "Root is read only"),
        108 => (403, "Directory not empty"),
        201 => (400, "PrevValue is Required in POST form"),
        202 => (400, "The given TTL in POST form is not a number"),
        203 => (400, "The given index in POST form is not a number"),
        209 => (400, "Invalid field"),
        210 => (400, "Invalid POST form"),
        211 => (400, "Value provided on refresh"),
        212 => (400, "A TTL must be provided on refresh"),
        401 => (400, "The event in requested index is outdated and cleared"),
        _ => panic!("no such code: {code}"),
    }
}

fn error(code: u16, cause: &str, index: Index) -> Response {
    let (status, message) = table(code);
    let mut body = json!({"errorCode": code, "message": message, "cause": cause, "index": index.get()});
    if cause.is_empty() {
        body.as_object_mut().expect("an object").shift_remove("cause");
    }
    Response { status, index, body }
}

pub(crate) fn refused(refused: &TreeError) -> Response {
    match refused {
        TreeError::KeyNotFound { key, index } => error(100, key, *index),
        TreeError::CompareFailed { mismatch, index, .. } => error(101, &to_text(&mismatch.cause()), *index),
        // As in v2, a compare-and-delete of the root has no cause.
        TreeError::NotAFile { key, index } if key.is_root() => error(102, "", *index),
        TreeError::NotAFile { key, index } => error(102, key, *index),
        TreeError::NotADirectory { key, index } => error(104, key, *index),
        TreeError::KeyExists { key, index } => error(105, key, *index),
        TreeError::RootReadOnly { index } => error(107, "/", *index),
        TreeError::DirectoryNotEmpty { key, index } => error(108, key, *index),
        TreeError::TooDeep { .. } => panic!("etcd has no depth limit"),
    }
}

pub(crate) fn bad_request(bad: &BadRequest) -> Response {
    error(bad.code, &bad.cause, Index::default())
}

/// Error of a watch from `since`, if the history starts at `start`.
pub(crate) fn outdated(start: Index, since: Index, index: Index) -> Response {
    error(401, &format!("the requested history has been cleared [{start}/{since}]"), index)
}

pub(crate) fn read(node: &Node, recursive: bool, now: Timestamp, index: Index) -> Response {
    let depth = if recursive { usize::MAX } else { 1 };
    Response { status: 200, index, body: json!({"action": "get", "node": fields(node, depth, now)}) }
}

pub(crate) fn change(change: &Change, index: Index, no_value: bool) -> Response {
    let made = change.action == Action::Create || change.action == Action::Set && change.prev_node.is_none();
    let short = no_value && !change.action.is_removal();
    let body = if short { json!({"action": change.action.as_str()}) } else { event(change) };
    Response { status: if made { 201 } else { 200 }, index, body }
}

/// Returns the change as a watcher gets it, with the TTL at the time of the change.
pub(crate) fn event(change: &Change) -> Value {
    let mut node = fields(&change.node, 0, change.time);
    if change.action.is_removal() {
        node.shift_remove("value");
    }
    let mut event = json!({"action": change.action.as_str(), "node": node});
    if let Some(previous) = &change.prev_node {
        event["prevNode"] = fields(previous, 0, change.time).into();
    }
    event
}

/// Returns the fields of `node` in etcd's order, with `depth` levels of children.
fn fields(node: &Node, depth: usize, now: Timestamp) -> Map<String, Value> {
    let mut fields = Map::new();
    let mut add = |name: &str, value: Value| fields.insert(name.to_owned(), value);
    if !node.key().is_root() {
        add("key", node.key().as_str().into());
    }
    match node.is_dir() {
        true => add("dir", true.into()),
        false => add("value", to_text(node.value()).into()),
    };
    if let Some(deadline) = node.deadline() {
        add("expiration", deadline.get().into());
        // The TTL is rounded up to seconds. It is negative after the deadline.
        let left_ms = i128::from(deadline.get()) - i128::from(now.get());
        let ttl = if left_ms > 0 { (left_ms + 999) / 1000 } else { left_ms / 1000 };
        if ttl != 0 {
            add("ttl", i64::try_from(ttl).expect("recorded TTLs are small").into());
        }
    }
    let nodes: Vec<Value> = match depth {
        0 => Vec::new(),
        _ => node.children().map(|child| self::fields(child, depth - 1, now).into()).collect(),
    };
    if !nodes.is_empty() {
        add("nodes", nodes.into());
    }
    for (name, index) in [("modifiedIndex", node.modified()), ("createdIndex", node.created())] {
        if index != Index::default() {
            add(name, index.get().into());
        }
    }
    fields
}

/// Returns bytes as JSON text. Each byte that is not part of a UTF-8 character becomes U+FFFD.
fn to_text(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks();
    chunks.map(|chunk| chunk.valid().to_owned() + &"\u{FFFD}".repeat(chunk.invalid().len())).collect()
}
