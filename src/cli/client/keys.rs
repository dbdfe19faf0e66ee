//! Client of `/v2/keys`.

use std::ops::RangeInclusive;

use hyper::header::HeaderName;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use super::cluster::ClusterClient;
use super::error::{ClientError, ErrorBody};
use super::request::{Deadline, Request, Response};
use crate::base::model::key::KEY_PARTS_MAX;
use crate::cli::unrecorded;
use crate::compat::url::{encode_form, escape_query};

/// Asks the server what each node in its response is. It is a header, so that the URLs stay those of etcdctl.
pub(super) const X_SPINNEY_FACTS: HeaderName = HeaderName::from_static("x-spinney-facts");

/// What a node is used for: see [`meaning`](crate::base::node::meaning).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum NodeRole {
    /// A process keeps the key alive.
    KeptAlive,
    /// The directory of a queue.
    Queue,
    #[serde(other)]
    Data,
}

/// A successful response of the keys API. With `-o json`, the command prints this structure.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct KeysResponse {
    #[serde(default)]
    pub(crate) action: String,
    pub(crate) node: ResponseNode,
    #[serde(default, rename = "prevNode")]
    pub(crate) prev_node: Option<ResponseNode>,
    /// True if the server confirms that it has included hidden keys. etcd ignores the request for them, so
    /// this is false in its responses.
    #[serde(default, rename(deserialize = "hidden"), skip_serializing)]
    pub(crate) has_hidden: bool,
    /// The store's index (its change counter), from the `X-Etcd-Index` header.
    #[serde(skip)]
    pub(crate) index: u64,
}

/// A file or directory in a response. The fields are declared in the order in which etcdctl prints them.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ResponseNode {
    pub(crate) key: String,
    #[serde(skip_serializing_if = "is_false")]
    pub(crate) dir: bool,
    pub(crate) value: String,
    /// Children of a directory. An empty list is printed as `null`.
    #[serde(serialize_with = "null_if_empty")]
    pub(crate) nodes: Vec<Self>,
    pub(crate) created_index: u64,
    pub(crate) modified_index: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expiration: Option<String>,
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) ttl: i64,
    /// Whether the key belongs to a lease of etcd's v3 API.
    #[serde(skip)]
    pub(crate) leased: bool,
    /// `None` if the server has sent no facts. In the response to a read, [`unrecorded`] then fills it in.
    #[serde(skip)]
    pub(crate) role: Option<NodeRole>,
    /// Whether the value was written as a secret.
    #[serde(skip)]
    pub(crate) is_secret: bool,
    /// True if the stored key is not valid UTF-8. `key` then contains U+FFFD in place of each invalid byte.
    #[serde(skip)]
    pub(crate) is_key_lossy: bool,
    /// True if the stored value is not valid UTF-8. `value` then contains U+FFFD in place of each invalid
    /// byte.
    #[serde(skip)]
    pub(crate) is_value_lossy: bool,
}

/// A node whose key, value and children are still raw JSON. The raw text is needed to detect bytes that were
/// not valid UTF-8.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawNode<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    #[serde(default)]
    dir: bool,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    #[serde(borrow)]
    nodes: Option<Vec<&'a RawValue>>,
    #[serde(default)]
    created_index: u64,
    #[serde(default)]
    modified_index: u64,
    expiration: Option<String>,
    #[serde(default)]
    ttl: i64,
    #[serde(default)]
    leased: bool,
    role: Option<NodeRole>,
    #[serde(default)]
    secret: bool,
}

impl ResponseNode {
    /// Returns the remaining TTL in seconds; `None` for a key without one.
    pub(crate) fn seconds_left(&self) -> Option<u64> {
        // An expired key may still exist for a moment with a TTL of 0, so report at least one second.
        if self.expiration.is_some() { Some(self.ttl.max(1).unsigned_abs()) } else { None }
    }

    /// Parses a node and all its descendants from JSON. Fails if they are nested more deeply than keys can
    /// be.
    pub(crate) fn parse(json: &str) -> serde_json::Result<Self> {
        Self::parse_at(json, 0)
    }

    fn parse_at(json: &str, level: usize) -> serde_json::Result<Self> {
        if level > KEY_PARTS_MAX {
            return Err(serde_json::Error::custom("the directories are nested deeper than a key allows"));
        }

        let raw: RawNode<'_> = serde_json::from_str(json)?;
        let (key, is_key_lossy) = parse_string(raw.key)?;
        let (value, is_value_lossy) = parse_string(raw.value)?;
        let mut nodes = Vec::new();
        for child in raw.nodes.unwrap_or_default() {
            nodes.push(Self::parse_at(child.get(), level + 1)?);
        }

        let RawNode { dir, created_index, modified_index, expiration, ttl, leased, role, secret, .. } = raw;
        Ok(Self {
            key,
            dir,
            value,
            nodes,
            created_index,
            modified_index,
            expiration,
            ttl,
            leased,
            role,
            is_secret: secret,
            is_key_lossy,
            is_value_lossy,
        })
    }
}

impl<'de> Deserialize<'de> for ResponseNode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = <&RawValue>::deserialize(deserializer)?;
        Self::parse(json.get()).map_err(D::Error::custom)
    }
}

/// Parses a JSON string. Returns the text, and true if the server had to replace bytes that were not valid
/// UTF-8. This can be detected because servers write such a byte as the escape `\ufffd`, but write a real
/// U+FFFD character unescaped.
fn parse_string(json: Option<&RawValue>) -> serde_json::Result<(String, bool)> {
    const INVALID_BYTE: &str = r"\ufffd";
    let Some(json) = json.map(RawValue::get) else { return Ok(Default::default()) };
    // If an odd number of backslashes precedes a match, the match's own backslash is escaped, and `ufffd` is
    // ordinary text.
    let is_escape = |at| json[..at].bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 0;
    let is_lossy = json.match_indices(INVALID_BYTE).any(|(at, _)| is_escape(at));
    Ok((serde_json::from_str(json)?, is_lossy))
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde's form")]
fn is_false(flag: &bool) -> bool {
    !flag
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde's form")]
fn is_zero(number: &i64) -> bool {
    *number == 0
}

fn null_if_empty<S: Serializer>(nodes: &[ResponseNode], serializer: S) -> Result<S::Ok, S::Error> {
    if nodes.is_empty() { serializer.serialize_none() } else { serializer.serialize_some(nodes) }
}

/// Condition of a write: whether the key has to exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PrevExist {
    /// The write succeeds whether or not the key exists.
    #[default]
    Any,
    /// The key has to exist.
    Yes,
    /// The key must not exist.
    No,
}

/// Parameters of a write.
#[derive(Debug, Default)]
pub(crate) struct PutRequest<'a> {
    pub(crate) key: &'a [u8],
    /// The value to write, or `None` to write a directory.
    pub(crate) value: Option<&'a [u8]>,
    /// TTL in seconds. Zero and negative values mean no TTL.
    pub(crate) ttl: i64,
    pub(crate) exist: PrevExist,
    /// Write only if the key currently holds this value. An empty value disables the check.
    pub(crate) prev_value: &'a [u8],
    /// Write only if the key was last modified at this index. Zero disables the check.
    pub(crate) prev_index: u64,
    /// If true, writing a directory fails if `key` is a file with a value.
    pub(crate) no_erase: bool,
    /// If true, `key` is a directory, in which the server creates a new key with a name of its choice.
    pub(crate) in_order: bool,
    /// If true, `--timeout` does not apply, and only the overall deadline limits the wait for the response.
    /// This is for large values, which can take a slow server longer to store.
    pub(crate) is_slow: bool,
}

/// Parameters of a read.
#[derive(Debug, Default)]
pub(crate) struct GetRequest<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) recursive: bool,
    pub(crate) sorted: bool,
    pub(crate) quorum: bool,
    pub(crate) hidden: bool,
    /// If set, read the node as it was just after the change with this index, instead of its current state.
    pub(crate) at: Option<u64>,
}

/// Parameters of a removal.
#[derive(Debug, Default)]
pub(crate) struct RemoveRequest<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) dir: bool,
    pub(crate) recursive: bool,
    /// Remove only if the key currently holds this value. An empty value disables the check.
    pub(crate) prev_value: &'a [u8],
    /// Remove only if the key was last modified at this index. Zero disables the check.
    pub(crate) prev_index: u64,
}

impl ClusterClient {
    pub(crate) fn get(&self, get: &GetRequest<'_>, deadline: Deadline) -> Result<KeysResponse, ClientError> {
        let GetRequest { key, recursive, sorted, quorum, hidden, at } = *get;
        if let Some(index) = at {
            return self.get_at(key, recursive, hidden, index, deadline);
        }
        let hidden = if hidden { "&hidden=true" } else { "" };
        let query = format!("quorum={quorum}&recursive={recursive}&sorted={sorted}{hidden}");
        self.send_keys_request(&Request::new("GET", path(key)).query(query), deadline)
    }

    pub(crate) fn put(&self, put: &PutRequest<'_>, deadline: Deadline) -> Result<KeysResponse, ClientError> {
        let mut fields = Vec::new();
        if let Some(value) = put.value {
            fields.push(("value", value));
        }
        let ttl = put.ttl.to_string();
        if put.ttl > 0 {
            fields.push(("ttl", ttl.as_bytes()));
        }
        if let Some(note) = &self.note {
            fields.push(("note", note.as_bytes()));
        }

        if put.in_order {
            let request = Request::new("POST", path(put.key)).form(encode_form(&fields));
            // The write is not idempotent: a retry could add the value twice.
            return self.send_keys_request(&request.at_most_once(true).edit(), deadline);
        }

        let mut query = conditions(put.prev_value, put.prev_index);
        // If the first attempt succeeds, these conditions no longer hold, so a retry would report a failure.
        let fails_if_retried = !query.is_empty() || put.exist == PrevExist::No;
        match put.exist {
            PrevExist::Any => {}
            PrevExist::Yes => query.insert(0, "prevExist=true".to_owned()),
            PrevExist::No => query.insert(0, "prevExist=false".to_owned()),
        }
        if put.value.is_none() {
            query.insert(0, "dir=true".to_owned());
        }
        if put.no_erase {
            query.push("noErase=true".to_owned());
        }

        let request = Request::new("PUT", path(put.key)).query(query.join("&")).form(encode_form(&fields));
        let request = if put.is_slow { request.without_header_timeout() } else { request };
        self.send_keys_request(&request.at_most_once(fails_if_retried).edit(), deadline)
    }

    pub(crate) fn remove(
        &self,
        remove: &RemoveRequest<'_>,
        deadline: Deadline,
    ) -> Result<KeysResponse, ClientError> {
        let mut query = conditions(remove.prev_value, remove.prev_index);
        if remove.recursive {
            query.push("recursive=true".to_owned());
        }
        query.extend(self.note_parameter());
        if remove.dir {
            query.insert(0, "dir=true".to_owned());
        }

        // Do not retry at another endpoint. If the first attempt has removed the key, the retry would fail.
        self.send_keys_request(
            &Request::new("DELETE", path(remove.key)).query(query.join("&")).at_most_once(true).edit(),
            deadline,
        )
    }

    /// Returns the query parameter that carries the text of `--message`, if the user gave one.
    pub(super) fn note_parameter(&self) -> Option<String> {
        self.note.as_ref().map(|note| format!("note={}", escape_query(note.as_bytes())))
    }

    fn send_keys_request(&self, request: &Request, deadline: Deadline) -> Result<KeysResponse, ClientError> {
        parse_keys_response(self.send(request, deadline)?)
    }
}

/// Watches a key by long polling: each request waits for one change.
pub(crate) struct Watcher<'a> {
    cluster: &'a ClusterClient,
    key: &'a [u8],
    recursive: bool,
    /// The lowest index of a change that the next request accepts. Zero waits for the first change after the
    /// request arrives.
    wait_index: u64,
}

impl<'a> Watcher<'a> {
    /// Watches `key` from the first change after `index`, or from now on if `index` is 0.
    pub(crate) fn new(cluster: &'a ClusterClient, key: &'a [u8], recursive: bool, index: u64) -> Self {
        let wait_index = if index == 0 { 0 } else { index.saturating_add(1) };
        Self { cluster, key, recursive, wait_index }
    }

    /// Waits for the next change, without a timeout.
    pub(crate) fn next(&mut self) -> Result<KeysResponse, ClientError> {
        let mut request = self.request(self.wait_index);
        loop {
            match self.cluster.send_keys_request(&request, Deadline::NEVER) {
                // The server ended the response without a change, for example because it is stopping.
                Err(ClientError::EmptyBody) => {}
                // The history no longer reaches back to the start of the watch, as is normal for a quiet key
                // in a busy store. The user has requested no particular index, so the watch continues unless
                // it has missed a write.
                Err(ClientError::Refused(refusal)) if refusal.code == 401 && self.wait_index == 0 => {
                    let index = resume_index(&refusal);
                    if self.has_missed_write(requested_index(&refusal)..=index)? {
                        return Err(ClientError::Refused(refusal));
                    }
                    eprintln!(
                        "spinney: warning: the watch has reconnected, and may have missed changes up to index {index}"
                    );
                    request = self.request(index.saturating_add(1));
                }
                Err(error) => return Err(error),
                Ok(response) => {
                    self.wait_index = response.node.modified_index.saturating_add(1);
                    return Ok(response);
                }
            }
        }
    }

    /// Returns whether a watched value was last written at one of the `skipped` indexes. A removal leaves no
    /// such trace.
    fn has_missed_write(&self, skipped: RangeInclusive<u64>) -> Result<bool, ClientError> {
        let get = GetRequest { key: self.key, recursive: self.recursive, ..GetRequest::default() };
        let mut nodes = match self.cluster.get(&get, Deadline::NEVER) {
            Ok(response) => vec![response.node],
            // These codes are etcd's "Key not found" and "Not a directory".
            Err(error) if matches!(error.code(), Some(100 | 104)) => return Ok(false),
            Err(error) => return Err(error),
        };
        while let Some(node) = nodes.pop() {
            if !node.dir && skipped.contains(&node.modified_index) {
                return Ok(true);
            }
            if self.recursive {
                nodes.extend(node.nodes);
            }
        }
        Ok(false)
    }

    fn request(&self, wait_index: u64) -> Request {
        Request::new("GET", path(self.key)).query(format!("recursive={}", self.recursive)).watch(wait_index)
    }
}

/// Returns the index after which a watch resumes if its start index has been evicted from the history. The
/// result is near the oldest retained change, with a margin for the changes that are evicted before the next
/// request arrives.
fn resume_index(refusal: &ErrorBody) -> u64 {
    // The cause ends with `[oldest/requested]`.
    let oldest = refusal.cause.split(['[', '/']).nth(1).and_then(|oldest| oldest.parse::<u64>().ok());
    oldest.map_or(refusal.index, |oldest| oldest + refusal.index.saturating_sub(oldest) / 8)
}

/// Returns the index from which a watch has asked for changes that are no longer in the history.
fn requested_index(refusal: &ErrorBody) -> u64 {
    refusal.cause.rsplit(['/', ']']).nth(1).and_then(|requested| requested.parse().ok()).unwrap_or(0)
}

/// Returns the query parameters for a compare-and-swap or a compare-and-delete.
fn conditions(prev_value: &[u8], prev_index: u64) -> Vec<String> {
    let mut query = Vec::new();
    if prev_index > 0 {
        query.push(format!("prevIndex={prev_index}"));
    }
    if !prev_value.is_empty() {
        query.push(format!("prevValue={}", escape_query(prev_value)));
    }
    query
}

fn path(key: &[u8]) -> Vec<u8> {
    path_in("/v2/keys", key)
}

/// Joins a route and a key to a URL path. For example, `/v2/keys` and `a/b` give `/v2/keys/a/b`.
pub(super) fn path_in(api: &str, key: &[u8]) -> Vec<u8> {
    let separator: &[u8] = if key.is_empty() || key.starts_with(b"/") { b"" } else { b"/" };
    [api.as_bytes(), separator, key].concat()
}

/// Parses a response of the keys API into its result or its error.
pub(super) fn parse_keys_response(response: Response) -> Result<KeysResponse, ClientError> {
    match response.status {
        200 | 201 if response.body.is_empty() => Err(ClientError::EmptyBody),
        200 | 201 => {
            let mut parsed: KeysResponse =
                serde_json::from_slice(&response.body).map_err(|_| ClientError::InvalidJson)?;
            unrecorded::infer_roles(&mut parsed);
            Ok(KeysResponse { index: response.index.unwrap_or_default(), ..parsed })
        }
        _ => match serde_json::from_slice(&response.body) {
            Ok(refusal) => Err(ClientError::Refused(refusal)),
            Err(_) => Err(ClientError::InvalidJson),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_bytes_differ_from_replacement_characters() {
        let node = |json: &str| ResponseNode::parse(json).unwrap();
        let lossy = node(r#"{"key":"/Z\ufffdrich","value":"Z\\\ufffdrich"}"#);
        assert!(lossy.is_key_lossy && lossy.is_value_lossy);
        assert_eq!(lossy.value, "Z\\\u{fffd}rich");
        let intact = node("{\"key\":\"/\u{fffd}\",\"value\":\"\\\\ufffd\"}");
        assert!(!intact.is_key_lossy && !intact.is_value_lossy);
        assert_eq!(intact.value, r"\ufffd");
    }

    #[test]
    #[ignore = "long"]
    fn responses_can_be_as_deep_as_keys() {
        let nest = |levels| {
            let open = r#"{"dir":true,"nodes":["#.repeat(levels);
            format!(r#"{{"action":"get","node":{open}{{"value":"x"}}{}}}"#, "]}".repeat(levels))
        };
        let check = move || {
            let response: KeysResponse = serde_json::from_str(&nest(KEY_PARTS_MAX)).unwrap();
            assert_eq!(
                std::iter::successors(Some(&response.node), |node| node.nodes.first()).count(),
                KEY_PARTS_MAX + 1
            );
            assert!(serde_json::from_str::<KeysResponse>(&nest(KEY_PARTS_MAX + 1)).is_err());
        };
        // Run the check with a stack of 8 MiB, the size that the CLI's main thread gets.
        std::thread::Builder::new().stack_size(8 << 20).spawn(check).unwrap().join().unwrap();
    }
}
