//! Parses the parameters of a request to `/v2/keys`, and turns them into a read, a watch or a write command.

use axum::http::Method;

use super::listing::ListingScope;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::compat::form::Parameters;
use crate::compat::key_encoding;
use crate::compat::strconv::parse_bool;
use crate::error::Error;
use crate::http::v2::error::ApiError;
use crate::state::tree::{Command, Condition, CreateInOrder, Delete, Facts, PutCommand, PutMode, Value};

/// The largest TTL that etcd can represent, because it counts nanoseconds in an `i64`. A key with a longer
/// TTL never expires.
const TTL_SECONDS_MAX: u64 = i64::MAX as u64 / 1_000_000_000;

/// A parsed request to `/v2/keys`.
#[derive(Debug)]
pub(super) enum KeysRequest {
    Get {
        key: Key,
        scope: ListingScope,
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
    /// Whether a write without a value fails where etcd would erase the stored value.
    no_erase: bool,
    note: Option<String>,
}

impl RequestParameters {
    /// Whether the request is a read that must reflect all acknowledged writes.
    pub(super) fn is_linearizable(&self) -> bool {
        self.quorum && self.method == Method::GET
    }

    /// Validates the parameters in the same order as etcd, so that a request with several mistakes gets the
    /// same error from both.
    pub(super) fn parse(method: &Method, parameters: &Parameters<'_>) -> Result<Self, ApiError> {
        let read = ParameterReader(parameters);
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
            return Err(ApiError::without_index(209, r#""wait" can only be used with GET requests"#));
        }

        let prev_value = parameters.first("prevValue");
        if prev_value == Some(b"") {
            return Err(ApiError::without_index(201, r#""prevValue" cannot be empty"#));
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
            return Err(ApiError::without_index(211, "A value was provided on a refresh"));
        }
        if refresh && ttl.is_none() {
            return Err(ApiError::without_index(212, "No TTL value set"));
        }

        let condition = if prev_value.is_some() || prev_index.is_some() {
            Some(Condition { value: prev_value.map(Value::new), index: prev_index.map(Index::new) })
        } else {
            None
        };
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
            // Values other than `true` are not an error, because etcd ignores this parameter.
            hidden: parameters.first("hidden") == Some(b"true"),
            no_erase: read.flag("noErase")?,
            note: read.note()?,
        })
    }

    /// Creates the request for the key at `path`, which must already be percent-decoded and normalized.
    pub(super) fn into_request(self, path: &[u8]) -> Result<KeysRequest, ApiError> {
        let Self { recursive, dir, ttl_ms, no_value, .. } = self;
        let key = parse_key(path)?;
        let command = match self.method {
            Method::GET if self.wait && !self.quorum => {
                let Self { stream, since, .. } = self;
                return Ok(KeysRequest::Watch(WatchParams { key, recursive, stream, since }));
            }
            Method::GET | Method::HEAD => {
                let scope = ListingScope { recursive, hidden: self.hidden };
                return Ok(KeysRequest::Get { key, scope });
            }
            Method::DELETE => Command::Delete(Delete { key, dir, recursive, condition: self.condition }),
            Method::POST => {
                let value = Value::new(self.value);
                Command::CreateInOrder(CreateInOrder {
                    directory: key,
                    value,
                    ttl_ms,
                    dir,
                    facts: Facts::DATA,
                })
            }
            _ => {
                let mode = match (self.prev_exist, self.condition) {
                    (Some(false), _) => PutMode::Create,
                    (_, Some(condition)) => PutMode::Swap(condition),
                    (Some(true), None) => PutMode::Update,
                    (None, None) => PutMode::Set,
                };
                let may_erase = self.value.is_empty() && !self.refresh && mode != PutMode::Create;
                let value = Value::new(self.value);
                Command::Put(PutCommand {
                    key,
                    mode,
                    value,
                    ttl_ms,
                    dir,
                    refresh: self.refresh,
                    omits_value: self.no_erase && may_erase,
                    facts: Facts::DATA,
                })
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

/// Reads query and form parameters as numbers or booleans, and reports invalid values with etcd's errors.
pub(crate) struct ParameterReader<'a>(pub(in crate::http) &'a Parameters<'a>);

impl ParameterReader<'_> {
    /// Reads the parameter `name` as an unsigned number, or returns `None` if it is absent. An invalid value
    /// fails with the etcd error code `code`.
    pub(crate) fn number(&self, name: &str, code: u16) -> Result<Option<u64>, ApiError> {
        let parse = |value: &[u8]| {
            // Rust's parser would also accept a leading `+`.
            if !value.iter().all(u8::is_ascii_digit) {
                return None;
            }
            str::from_utf8(value).ok()?.parse().ok()
        };
        self.read(name, parse)
            .map_err(|()| ApiError::without_index(code, format!("invalid value for \"{name}\"")))
    }

    /// Reads the parameter `note`, in which a user explains a write. Returns `None` if it is absent or empty.
    pub(crate) fn note(&self) -> Result<Option<String>, ApiError> {
        let note = self.read("note", |note| String::from_utf8(note.to_vec()).ok());
        let note = note.map_err(|()| ApiError::without_index(209, "the note is not UTF-8"))?;
        Ok(note.filter(|note| !note.is_empty()))
    }

    /// Reads a boolean parameter. An absent parameter counts as false.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, ApiError> {
        let flag = self.read(name, parse_bool);
        let flag =
            flag.map_err(|()| ApiError::without_index(209, format!("invalid value for \"{name}\"")))?;
        Ok(flag.unwrap_or(false))
    }

    /// Reads a boolean parameter, or returns `None` if it is absent. Unlike in [`Self::flag`], the error
    /// message does not quote the name, because etcd's message for these parameters does not.
    fn nullable_flag(&self, name: &str) -> Result<Option<bool>, ApiError> {
        let flag = self.read(name, parse_bool);
        flag.map_err(|()| ApiError::without_index(209, format!("invalid value for {name}")))
    }

    /// Parses the first value of the parameter `name`. Returns `Ok(None)` if it is absent, and `Err` if it is
    /// invalid.
    fn read<T>(&self, name: &str, parse: impl Fn(&[u8]) -> Option<T>) -> Result<Option<T>, ()> {
        self.0.first(name).map(|value| parse(value).ok_or(())).transpose()
    }
}
