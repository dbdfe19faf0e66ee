//! `GET /spinney/v1/nodes/KEY`: a node and a page of its children. Other routes describe nodes in the same way.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::Request;
use crate::base::node::leased::is_leased;
use crate::base::node::{Children, Node};
use crate::compat::{json_writer, key_encoding};
use crate::http::v2::error::ApiError;
use crate::state::tree::v3;

/// Approximate size of a value in a list: more than a row shows.
pub(super) const PREVIEW_BYTES: usize = 200;

/// Describes the node of `request` with its whole value, and the children that the request asks for.
pub(super) fn page(request: &Request<'_>) -> Result<Value, ApiError> {
    let &Request { node, visible, parameters, limit, .. } = request;
    let mut body = json!({"node": describe(request, node, node.value().len(), parameters.flag("reveal")?)});
    let Some(children) = node.entries() else { return Ok(body) };
    // The visible children are ranges of positions, so a page needs no pass over the children before it.
    let ranges = if !visible.may_read_below(node.key()) {
        let seen = children.iter().enumerate().filter(|(_, child)| visible.has(child));
        seen.map(|(position, _)| position..position + 1).collect()
    } else if let Some(reserved) = node.descendant(key_encoding::RESERVED).filter(|_| node.key().is_root()) {
        let position = position(children, reserved.name());
        vec![0..position, position + 1..children.len()]
    } else {
        Vec::from_iter(Some(0..children.len()))
    };
    let count_before = |end: usize| ranges.iter().map(|range| (range.start..range.end.min(end)).len()).sum();
    let total: usize = count_before(children.len());
    let offset = match parameters.0.first("from") {
        Some(name) => count_before(position(children, &key_encoding::to_tree(name))),
        None => parameters.number("offset", 209)?.unwrap_or(0).min(total as u64) as usize,
    };
    let positions = ranges.into_iter().flatten().skip(offset).take(limit);
    let page = positions.filter_map(|position| children.iter_from(position).next());
    body["children"] = page.map(|child| preview(request, child)).collect();
    (body["total"], body["offset"]) = (total.into(), offset.into());
    Ok(body)
}

/// Returns the number of children whose names sort before `name`.
fn position(children: &Children<Node>, name: &str) -> usize {
    let (mut low, mut high) = (0, children.len());
    while low < high {
        let middle = low.midpoint(high);
        let is_before = children.iter_from(middle).next().is_some_and(|child| child.name() < name);
        (low, high) = if is_before { (middle + 1, high) } else { (low, middle) };
    }
    low
}

/// Describes a visible node for a list.
pub(super) fn preview(request: &Request<'_>, node: &Node) -> Value {
    describe(request, node, PREVIEW_BYTES, false)
}

/// Describes a visible node with about `value_bytes` of its value. A secret needs `reveal`.
fn describe(request: &Request<'_>, node: &Node, value_bytes: usize, reveal: bool) -> Value {
    let (key, visible) = (node.key(), request.visible);
    let mut fields = json!({"key": key.as_str(), "dir": node.is_dir().then_some(true)});
    if visible.may_read(key) {
        fields["created"] = node.created().get().into();
        fields["modified"] = node.modified().get().into();
        fields["expires"] = node.deadline().map(|deadline| deadline.get()).into();
    }
    if let Some(children) = node.entries() {
        // The count of the root would include the reserved directory.
        fields["count"] = (visible.may_read_below(key) && !key.is_root()).then(|| children.len()).into();
        return fields;
    }
    let is_secret = request.settings.is_secret(node.key());
    fields["v3"] = v3::other_key(key).map(|key| key_encoding::to_tree(&key).into_owned()).into();
    fields["size"] = node.value().len().into();
    fields["leased"] = is_leased(node).then_some(true).into();
    fields["secret"] = is_secret.then_some(true).into();
    if reveal || !is_secret {
        let (shown, rest) = json_writer::split(node.value(), value_bytes);
        fields["cut"] = (!rest.is_empty()).then_some(true).into();
        match str::from_utf8(shown) {
            Ok(text) => fields["value"] = text.into(),
            Err(_) => fields["base64"] = STANDARD.encode(shown).into(),
        }
    }
    fields
}
