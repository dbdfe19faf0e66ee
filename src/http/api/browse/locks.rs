//! `GET /spinney/v1/locks/DIR`: locks with their holders and waiters, and registrations.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::Request;
use super::nodes::{PREVIEW_BYTES, preview};
use crate::http::api::error::ApiError;
use crate::locks::listing::{self, Entry, State};

/// Lists the leased keys at and below the node of `request` that the user may read.
pub(super) fn list(request: &Request<'_>) -> Result<Value, ApiError> {
    let &Request { node: top, now, .. } = request;
    let mut readable = listing::list(top, now).into_iter().filter_map(|entry| {
        let listed = top.descendant(&entry.key[top.key().len()..])?;
        let node = entry.token.map_or(Some(listed), |token| listed.child(&format!("{:020}", token.get())))?;
        request.visible.has(node).then_some((entry, node))
    });
    let (mut locks, mut registrations) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for (Entry { key, state, mode, token, value, age_ms, .. }, node) in readable.by_ref().take(request.limit)
    {
        let Some(token) = token else {
            registrations.push(preview(request, node));
            continue;
        };
        locks.entry(key).or_default().push(json!({
            "key": node.key().as_str(),
            "token": token.get(),
            "mode": mode,
            "holds": matches!(state, State::Holds),
            "value": format!("{value:.PREVIEW_BYTES$}"),
            "since": age_ms.map(|age_ms| now.get().saturating_sub(age_ms)),
            "expires": node.deadline().map(|deadline| deadline.get()),
        }));
    }
    let locks =
        Vec::from_iter(locks.iter().map(|(key, all)| json!({"key": key.as_str(), "contenders": all})));
    Ok(json!({"locks": locks, "registrations": registrations, "stopped": readable.next().map(|_| "matches")}))
}
