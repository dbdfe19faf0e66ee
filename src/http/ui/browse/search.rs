//! `GET /spinney/v1/search/DIR?q=TEXT`: finds the nodes whose key or value contains a text, ignoring case.

use serde_json::{Value, json};

use super::BrowseRequest;
use super::nodes::{PREVIEW_BYTES, preview};
use crate::base::node::Node;
use crate::http::v2::error::ApiError;

/// Maximum number of nodes that one request searches. With [`SEARCHED_BYTES_MAX`], it keeps a search below about a
/// second.
pub(super) const NODES_MAX: usize = 2_000_000;

/// Maximum size of the keys and values that one request searches.
const SEARCHED_BYTES_MAX: usize = 256 << 20;

/// Maximum length of the search text. It is limited because the time spent on each node grows with this
/// length. It fits the 256 characters of the page's search box in any script.
pub(super) const TEXT_BYTES_MAX: usize = 1024;

/// An excerpt of a value starts this many characters before the match, which is few enough that a narrow row
/// still shows the match.
const CONTEXT_CHARACTERS: usize = 30;

/// Searches the descendants of the requested node, in a consistent view of the tree. If a limit ends the
/// search early, the response says which one in its field `stopped`.
pub(super) fn search(request: &BrowseRequest<'_>) -> Result<Value, ApiError> {
    let text = request.parameters.0.first("q").and_then(|text| str::from_utf8(text).ok());
    let text = text.filter(|text| (1..=TEXT_BYTES_MAX).contains(&text.len())).map(lower_case);
    let invalid = || {
        ApiError::without_index(
            209,
            format!("the search text must have 1 to {TEXT_BYTES_MAX} bytes of UTF-8"),
        )
    };
    let text = text.ok_or_else(invalid)?;

    let mut matches = Vec::new();
    let mut searched = 0;
    let mut bytes = 0;
    let mut stopped = None;
    for node in request.format.visible.below(request.node) {
        if searched >= NODES_MAX || bytes >= SEARCHED_BYTES_MAX {
            stopped = Some("work");
            break;
        }
        searched += 1;
        bytes += node.key().len() + node.value().len();

        // Ignore matches in secret values, because repeated searches would let a client guess the secret.
        let mut excerpt = excerpt(node, &text);
        if excerpt.is_some() && request.format.settings.masks(node) {
            excerpt = None;
        }
        if excerpt.is_none() && !ends_in_name(node, &text) {
            continue;
        }

        if matches.len() == request.limit {
            stopped = Some("matches");
            break;
        }
        let mut found = preview(request, node);
        found["excerpt"] = excerpt.into();
        matches.push(found);
    }
    Ok(json!({"matches": matches, "searched": searched, "stopped": stopped}))
}

/// Returns true if the key of `node` contains `text`, and the match ends in the key's last segment or at the
/// slash before it. This keeps a match in a directory's name from also matching everything below the
/// directory. `text` must be in lower case.
fn ends_in_name(node: &Node, text: &str) -> bool {
    let start = node.key().len().saturating_sub(node.name().len() + text.len());
    lower_case(node.key()).rfind(text).is_some_and(|found| found >= start)
}

/// Returns the part of the value around the first match of `text`, which is in lower case.
fn excerpt(node: &Node, text: &str) -> Option<String> {
    let value = String::from_utf8_lossy(node.value());
    let found = lower_case(&value).find(text)?;
    let start = value[..found].char_indices().nth_back(CONTEXT_CHARACTERS - 1).map_or(0, |(start, _)| start);
    Some(value[start..].chars().take(PREVIEW_BYTES).collect())
}

/// Converts `text` to lower case, except for the few letters whose length in bytes would change. So a position in
/// the result is also a position in `text`.
pub(super) fn lower_case(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let convert = |letter: char| {
        letter.to_lowercase().next().filter(|lower| lower.len_utf8() == letter.len_utf8()).unwrap_or(letter)
    };
    text.chars().map(convert).collect()
}
