//! `GET /spinney/v1/locks/DIR`: lists the locks in a directory with their holders and waiters. It also lists
//! registrations, which are leased keys that do not belong to a lock.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::BrowseRequest;
use super::nodes::{PREVIEW_BYTES, preview};
use super::search::NODES_MAX;
use crate::http::v2::error::ApiError;
use crate::locks::listing::{self, LockListEntry, LockRole};

/// Lists the leased keys at and below the node of `request` that the user may read.
pub(super) fn list(request: &BrowseRequest<'_>) -> Result<Value, ApiError> {
    let &BrowseRequest { node: top, now, settings, visible, limit, .. } = request;
    let mut nodes = std::iter::once(top).chain(visible.below(top));
    let entries = nodes.by_ref().take(NODES_MAX).flat_map(|node| listing::at(node, now));
    let mut readable = entries.filter(|entry| visible.contains(&entry.file));

    let mut locks = BTreeMap::<_, Vec<_>>::new();
    let mut registrations = Vec::new();
    for LockListEntry { key, state, mode, token, value, age_ms, file, .. } in readable.by_ref().take(limit) {
        let Some(token) = token else {
            registrations.push(preview(request, &file));
            continue;
        };
        let shown_value =
            if settings.is_secret(file.key()) { None } else { Some(format!("{value:.PREVIEW_BYTES$}")) };
        locks.entry(key).or_default().push(json!({
            "key": file.key().as_str(),
            "token": token.get(),
            "mode": mode,
            "holds": state == LockRole::Holds,
            "value": shown_value,
            "since": age_ms.map(|age_ms| now.get().saturating_sub(age_ms)),
            "expires": file.deadline().map(|deadline| deadline.get()),
        }));
    }

    // Tell the client if the list was cut short, by the limit on either results or visited nodes.
    let stopped = if readable.next().is_some() {
        Some("matches")
    } else if nodes.next().is_some() {
        Some("work")
    } else {
        None
    };
    let locks = locks.iter().map(|(key, all)| json!({"key": key.as_str(), "contenders": all}));
    Ok(json!({"locks": Vec::from_iter(locks), "registrations": registrations, "stopped": stopped}))
}
