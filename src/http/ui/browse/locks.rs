//! `GET /spinney/v1/locks/DIR`: locks with their holders and waiters, and registrations.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::Request;
use super::nodes::{PREVIEW_BYTES, preview};
use super::search::NODES_MAX;
use crate::http::v2::error::ApiError;
use crate::locks::listing::{self, Entry, State};

/// Lists the leased keys at and below the node of `request` that the user may read.
pub(super) fn list(request: &Request<'_>) -> Result<Value, ApiError> {
    let &Request { node: top, now, settings, visible, limit, .. } = request;
    let mut nodes = std::iter::once(top).chain(visible.below(top));
    let entries = nodes.by_ref().take(NODES_MAX).flat_map(|node| listing::at(node, now));
    let mut readable = entries.filter(|entry| visible.has(&entry.file));
    let (mut locks, mut registrations) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for Entry { key, state, mode, token, value, age_ms, file, .. } in readable.by_ref().take(limit) {
        let Some(token) = token else {
            registrations.push(preview(request, &file));
            continue;
        };
        locks.entry(key).or_default().push(json!({
            "key": file.key().as_str(),
            "token": token.get(),
            "mode": mode,
            "holds": state == State::Holds,
            "value": (!settings.is_secret(file.key())).then(|| format!("{value:.PREVIEW_BYTES$}")),
            "since": age_ms.map(|age_ms| now.get().saturating_sub(age_ms)),
            "expires": file.deadline().map(|deadline| deadline.get()),
        }));
    }
    let stopped = readable.next().map(|_| "matches").or(nodes.next().map(|_| "work"));
    let locks = locks.iter().map(|(key, all)| json!({"key": key.as_str(), "contenders": all}));
    Ok(json!({"locks": Vec::from_iter(locks), "registrations": registrations, "stopped": stopped}))
}
