//! `GET /spinney/v1/search/DIR?q=TEXT`: the nodes with a text in their key or value.

use serde_json::{Value, json};

use super::Request;
use super::nodes::{PREVIEW_BYTES, preview};
use crate::base::node::Node;
use crate::http::v2::error::ApiError;

/// Maximum number of nodes that one request searches. With [`BYTES_MAX`], it keeps a search below about a second.
pub(super) const NODES_MAX: usize = 2_000_000;

/// Maximum size of the keys and values that one request searches.
const BYTES_MAX: usize = 256 << 20;

/// Maximum size of the text to search for. Each node costs time in proportion to it.
const TEXT_BYTES_MAX: usize = 256;

/// Number of characters of an excerpt before the match, so that a narrow row still shows the match.
const CONTEXT_CHARACTERS: usize = 30;

/// Searches below the node of `request`, which is a consistent view, until the end or a limit.
pub(super) fn search(request: &Request<'_>) -> Result<Value, ApiError> {
    let text = request.parameters.0.first("q").and_then(|text| str::from_utf8(text).ok());
    let text = text.filter(|text| (1..=TEXT_BYTES_MAX).contains(&text.len())).map(str::to_ascii_lowercase);
    let invalid = || ApiError::bad_request(209, format!("\"q\" needs 1 to {TEXT_BYTES_MAX} bytes of UTF-8"));
    let text = text.ok_or_else(invalid)?;
    let (mut matches, mut searched, mut bytes, mut stopped) = (Vec::new(), 0, 0, None);
    for node in request.visible.below(request.node) {
        if searched >= NODES_MAX || bytes >= BYTES_MAX {
            stopped = Some("work");
            break;
        }
        searched += 1;
        bytes += node.key().len() + node.value().len();
        // A match in a secret would let a client guess its value.
        let excerpt = excerpt(node, &text).filter(|_| !request.settings.is_secret(node.key()));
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

/// Whether the key of `node` has `text`, which is in lower case, ending in the name or at the slash before it.
fn ends_in_name(node: &Node, text: &str) -> bool {
    let start = node.key().len().saturating_sub(node.name().len() + text.len());
    node.key().to_ascii_lowercase().rfind(text).is_some_and(|found| found >= start)
}

/// Returns the part of the value around the first match of `text`, which is in lower case.
fn excerpt(node: &Node, text: &str) -> Option<String> {
    let value = String::from_utf8_lossy(node.value());
    let found = value.to_ascii_lowercase().find(text)?;
    let start = value[..found].char_indices().nth_back(CONTEXT_CHARACTERS - 1).map_or(0, |(start, _)| start);
    Some(value[start..].chars().take(PREVIEW_BYTES).collect())
}
