//! The JSON of a request for a review.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::compat::key_encoding;
use crate::http::v2::error::ApiError;

/// Maximum number of drafts in one request. They are typed by a person, and each can cost a scan of the edit
/// log.
const DRAFTS_MAX: usize = 1_000;

/// The message of the JSON parser can quote a large part of the request, so it is truncated to this many
/// characters.
const MESSAGE_CHARACTERS_MAX: usize = 200;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ReviewRequest {
    pub(super) intent: Intent,
    /// The token of the review that the user has approved. Without it, nothing is written.
    pub(super) confirm: Option<String>,
    #[serde(default)]
    pub(super) note: String,
    /// The position of the first change that the report lists.
    #[serde(default)]
    pub(super) offset: usize,
    pub(super) limit: Option<u64>,
    /// Whether the report includes the values of secrets.
    #[serde(default)]
    pub(super) reveal: bool,
}

/// What the user asks for.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub(super) enum Intent {
    /// Saves the drafts, which are sorted by key.
    Drafts(Vec<Draft>),
    Copy(Relocation),
    Rename(Relocation),
    /// Sets or removes the TTL of a directory.
    Expire {
        #[serde(deserialize_with = "stored_key")]
        key: Key,
        ttl: Option<u64>,
    },
    /// Takes back the edit with this index.
    Undo {
        edit: Index,
    },
    /// Restores `key` as it was at `index`. The report marks the keys that have changed after the index
    /// `edit`.
    Revert {
        #[serde(deserialize_with = "stored_key")]
        key: Key,
        index: Index,
        edit: Option<Index>,
    },
}

/// The source and the target of a copy or a rename.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Relocation {
    #[serde(deserialize_with = "stored_key")]
    pub(super) from: Key,
    #[serde(deserialize_with = "stored_key")]
    pub(super) to: Key,
}

/// An unsaved edit of one key.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Draft {
    #[serde(deserialize_with = "stored_key")]
    pub(super) key: Key,
    pub(super) kind: DraftKind,
    content: Option<DraftContent>,
    /// The new TTL in seconds, or 0 to make the key permanent. With `None`, it keeps its deadline or its
    /// lease.
    pub(super) ttl: Option<u64>,
    /// The node that the user has started from. `None` for a new key.
    pub(super) seen: Option<SeenNode>,
    /// The directory whose TTL was to end the key when the user began to edit it.
    pub(super) expires_with: Option<String>,
    /// Whether the user has started from a secret, which may have been deleted since.
    #[serde(default)]
    pub(super) secret: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum DraftKind {
    Set,
    Mkdir,
    Remove,
}

/// A value, in either of the forms in which the routes for browsing send it.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum DraftContent {
    Value(String),
    Base64(#[serde(deserialize_with = "decoded")] Vec<u8>),
}

/// What the user knew about a node when starting to edit it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SeenNode {
    /// The store's index at which the node was read.
    pub(super) index: Index,
    pub(super) modified: Option<Index>,
    /// The value of a key with a TTL or a lease. It is compared instead of `modified`, which heartbeats
    /// change.
    pub(super) content: Option<DraftContent>,
}

impl ReviewRequest {
    pub(super) fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut request: Self = serde_json::from_slice(body).map_err(|error| {
            let message = error.to_string();
            ApiError::without_index(210, format!("{message:.MESSAGE_CHARACTERS_MAX$}"))
        })?;

        if let Intent::Drafts(drafts) = &mut request.intent {
            if drafts.len() > DRAFTS_MAX {
                return Err(invalid(format!("at most {DRAFTS_MAX} drafts can be saved together")));
            }
            drafts.sort_by(|left, right| left.key.cmp(&right.key));
            if let Some(pair) = drafts.windows(2).find(|pair| pair[0].key == pair[1].key) {
                return Err(invalid(format!("there are two drafts of {}: send only one", pair[0].key)));
            }
            if drafts.iter().any(|draft| draft.content.is_some() != (draft.kind == DraftKind::Set)) {
                return Err(invalid("a draft of the kind `set` needs `content`, and other kinds have none"));
            }
        }
        Ok(request)
    }
}

impl Intent {
    pub(super) fn draft_of(&self, key: &Key) -> Option<&Draft> {
        let Self::Drafts(drafts) = self else { return None };
        drafts.binary_search_by(|draft| draft.key.cmp(key)).ok().map(|position| &drafts[position])
    }
}

impl Draft {
    /// The value to write. It is empty unless the draft sets a file.
    pub(super) fn value(&self) -> &[u8] {
        self.content.as_ref().map(DraftContent::bytes).unwrap_or_default()
    }
}

impl DraftContent {
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Self::Value(text) => text.as_bytes(),
            Self::Base64(bytes) => bytes,
        }
    }
}

/// Creates etcd's error "Invalid field".
pub(super) fn invalid(cause: impl Into<Vec<u8>>) -> ApiError {
    ApiError::without_index(209, cause)
}

/// Reads a key as the routes for browsing send it. It is converted to a path and back, so that it cannot name
/// the store's internal directory.
fn stored_key<'de, D: Deserializer<'de>>(json: D) -> Result<Key, D::Error> {
    let text = String::deserialize(json)?;
    let path = key_encoding::to_wire(&text);
    Key::parse(&key_encoding::to_tree(&path))
        .map_err(|reason| D::Error::custom(format_args!("the key {reason}")))
}

fn decoded<'de, D: Deserializer<'de>>(json: D) -> Result<Vec<u8>, D::Error> {
    STANDARD.decode(String::deserialize(json)?).map_err(|_| D::Error::custom("expected Base64"))
}
