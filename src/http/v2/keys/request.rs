//! Parameters of requests to `/v2/keys`, and the commands that they stand for.

use axum::http::Method;

use super::listing::Scope;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::compat::form::Parameters;
use crate::compat::key_encoding;
use crate::compat::strconv::parse_bool;
use crate::error::Error;
use crate::http::v2::error::ApiError;
use crate::state::tree::{Command, Condition, CreateInOrder, Delete, Put, PutMode, Value};

/// Maximum TTL: etcd counts in nanoseconds. A longer one means that the key never expires.
const TTL_SECONDS_MAX: u64 = i64::MAX as u64 / 1_000_000_000;

/// A parsed request to `/v2/keys`.
#[derive(Debug)]
pub(super) enum KeysRequest {
    Get {
        key: Key,
        scope: Scope,
        linearizable: bool,
    },
    Watch(WatchParams),
    Write {
        command: Command,
        /// Whether the response omits the node.
        no_value: bool,
        note: Option<String>,
    },
}

/// Parameters of a watch.
#[derive(Clone, Debug)]
pub(super) struct WatchParams {
    pub(super) key: Key,
    pub(super) recursive: bool,
    pub(super) stream: bool,
    /// Index of the first change to send. `None` starts with the next change.
    pub(super) since: Option<Index>,
}

/// Valid parameters of a request. The key is parsed later, after authorization.
#[derive(Debug)]
pub(super) struct RequestParameters {
    method: Method,
    pub(super) recursive: bool,
    wait: bool,
    stream: bool,
    quorum: bool,
    dir: bool,
    since: Option<Index>,
    condition: Option<Condition>,
    value: Vec<u8>,
    no_value: bool,
    ttl_ms: Option<u64>,
    prev_exist: Option<bool>,
    refresh: bool,
    hidden: bool,
    note: Option<String>,
}

impl RequestParameters {
    /// Checks the parameters in etcd's order, so that the first error is the same.
    pub(super) fn parse(method: &Method, parameters: &Parameters<'_>) -> Result<Self, ApiError> {
        let read = Reader(parameters);
        let prev_index = read.number("prevIndex", 203)?.filter(|&index| index > 0);
        let since = read.number("waitIndex", 203)?.filter(|&index| index > 0);
        let recursive = read.flag("recursive")?;
        // Listings are always sorted, but the parameter has to be valid.
        let _sorted = read.flag("sorted")?;
        let wait = read.flag("wait")?;
        let dir = read.flag("dir")?;
        let quorum = read.flag("quorum")?;
        let stream = read.flag("stream")?;
        if wait && method != Method::GET {
            return Err(ApiError::bad_request(209, r#""wait" can only be used with GET requests"#));
        }
        let prev_value = parameters.first("prevValue");
        if prev_value == Some(b"") {
            return Err(ApiError::bad_request(201, r#""prevValue" cannot be empty"#));
        }
        let no_value = read.flag("noValueOnSuccess")?;
        let ttl = match parameters.first("ttl") {
            Some(b"") => None,
            _ => read.number("ttl", 202)?,
        };
        let prev_exist = read.nullable_flag("prevExist")?;
        let refresh = read.nullable_flag("refresh")?.unwrap_or(false);
        let value = parameters.first("value").unwrap_or_default();
        if refresh && !value.is_empty() {
            return Err(ApiError::bad_request(211, "A value was provided on a refresh"));
        }
        if refresh && ttl.is_none() {
            return Err(ApiError::bad_request(212, "No TTL value set"));
        }
        let condition = (prev_value.is_some() || prev_index.is_some())
            .then(|| Condition { value: prev_value.map(Value::new), index: prev_index.map(Index::new) });
        Ok(Self {
            method: method.clone(),
            recursive,
            wait,
            stream,
            quorum,
            dir,
            since: since.map(Index::new),
            condition,
            value: value.to_vec(),
            no_value,
            ttl_ms: ttl.filter(|&seconds| seconds <= TTL_SECONDS_MAX).map(|seconds| seconds * 1000),
            prev_exist,
            refresh,
            // Other values are ignored, as in etcd.
            hidden: parameters.first("hidden") == Some(b"true"),
            note: read.note()?,
        })
    }

    /// Creates the request for the node at `path`, which is decoded and clean.
    pub(super) fn into_request(self, path: &[u8]) -> Result<KeysRequest, ApiError> {
        let Self { recursive, dir, ttl_ms, no_value, .. } = self;
        let key = parse_key(path)?;
        let command = match self.method {
            Method::GET if self.wait && !self.quorum => {
                let Self { stream, since, .. } = self;
                return Ok(KeysRequest::Watch(WatchParams { key, recursive, stream, since }));
            }
            Method::GET | Method::HEAD => {
                let linearizable = self.quorum && self.method == Method::GET;
                let scope = Scope { recursive, hidden: self.hidden };
                return Ok(KeysRequest::Get { key, scope, linearizable });
            }
            Method::DELETE => Command::Delete(Delete { key, dir, recursive, condition: self.condition }),
            Method::POST => {
                let value = Value::new(self.value);
                Command::CreateInOrder(CreateInOrder { directory: key, value, ttl_ms, dir })
            }
            _ => {
                let mode = match (self.prev_exist, self.condition) {
                    (Some(false), _) => PutMode::Create,
                    (_, Some(condition)) => PutMode::Swap(condition),
                    (Some(true), None) => PutMode::Update,
                    (None, None) => PutMode::Set,
                };
                let (value, refresh) = (Value::new(self.value), self.refresh);
                Command::Put(Put { key, mode, value, ttl_ms, dir, refresh })
            }
        };
        Ok(KeysRequest::Write { command, no_value, note: self.note })
    }
}

/// Parses the decoded path after `/v2/keys`.
pub(crate) fn parse_key(path: &[u8]) -> Result<Key, ApiError> {
    let text = key_encoding::to_tree(if path.is_empty() { b"/" } else { path });
    Key::parse(&text)
        .map_err(|reason| Error::InvalidKey { text: text.into_owned(), reason })
        .map_err(ApiError::from)
}

/// Reads parameters as numbers and flags.
pub(crate) struct Reader<'a>(pub(in crate::http) &'a Parameters<'a>);

impl Reader<'_> {
    /// `code` is that of the error for an invalid number.
    pub(crate) fn number(&self, name: &str, code: u16) -> Result<Option<u64>, ApiError> {
        let parse = |value: &[u8]| {
            let digits = value.iter().all(u8::is_ascii_digit).then_some(value)?;
            str::from_utf8(digits).ok()?.parse().ok()
        };
        self.read(name, parse)
            .map_err(|()| ApiError::bad_request(code, format!("invalid value for \"{name}\"")))
    }

    /// Reads the parameter `note`. An empty one counts as none.
    pub(super) fn note(&self) -> Result<Option<String>, ApiError> {
        let note = self.read("note", |note| String::from_utf8(note.to_vec()).ok());
        let note = note.map_err(|()| ApiError::bad_request(209, "the note is not UTF-8"))?;
        Ok(note.filter(|note| !note.is_empty()))
    }

    pub(crate) fn flag(&self, name: &str) -> Result<bool, ApiError> {
        let flag = self.read(name, parse_bool);
        let flag = flag.map_err(|()| ApiError::bad_request(209, format!("invalid value for \"{name}\"")))?;
        Ok(flag.unwrap_or(false))
    }

    /// Reads a flag whose absence has a meaning of its own. In etcd's error for these, the name has no
    /// quotes.
    fn nullable_flag(&self, name: &str) -> Result<Option<bool>, ApiError> {
        let flag = self.read(name, parse_bool);
        flag.map_err(|()| ApiError::bad_request(209, format!("invalid value for {name}")))
    }

    fn read<T>(&self, name: &str, parse: impl Fn(&[u8]) -> Option<T>) -> Result<Option<T>, ()> {
        self.0.first(name).map(|value| parse(value).ok_or(())).transpose()
    }
}
