//! `GET /spinney/v1/locks/DIR`: lists the locks in a directory with their holders and waiters. It also lists
//! registrations, which are leased keys that do not belong to a lock, and the leases of etcd's v3 API.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::BrowseRequest;
use super::nodes::{NodeFormat, PREVIEW_BYTES, is_kept_alive, preview};
use super::search::NODES_MAX;
use crate::http::v2::error::ApiError;
use crate::locks::listing::{self, LockListEntry, LockRole};
use crate::state::tree::v3::{self, LeaseId};

/// Lists the leased keys at and below the node of `request` that the user may read.
pub(super) fn list(request: &BrowseRequest<'_>) -> Result<Value, ApiError> {
    let &BrowseRequest { node: top, now, format: NodeFormat { root, settings, visible }, limit, .. } =
        request;
    let mut nodes = std::iter::once(top).chain(visible.below(top));
    let entries = nodes.by_ref().take(NODES_MAX).flat_map(|node| listing::at(root, node, now));
    let mut readable = entries.filter(|entry| visible.contains(&entry.file) && is_kept_alive(&entry.file));

    let mut locks = BTreeMap::<_, Vec<_>>::new();
    let mut registrations = Vec::new();
    let mut keys_by_lease = BTreeMap::<LeaseId, usize>::new();
    for LockListEntry { key, state, mode, token, value, age_ms, lease, file, .. } in
        readable.by_ref().take(limit)
    {
        if let Some(id) = file.lease() {
            *keys_by_lease.entry(id).or_default() += 1;
        }
        let Some(token) = token else {
            registrations.push(preview(request, &file));
            continue;
        };
        let shown_value = if settings.masks(&file) { None } else { Some(format!("{value:.PREVIEW_BYTES$}")) };
        let lease_deadline = file.lease().and_then(|id| v3::lease(root, id)).map(|lease| lease.deadline);
        locks.entry(key).or_default().push(json!({
            "key": file.key().as_str(),
            "token": token.get(),
            "mode": mode,
            "holds": state == LockRole::Holds,
            "value": shown_value,
            "since": age_ms.map(|age_ms| now.get().saturating_sub(age_ms)),
            "expires": file.deadline().or(lease_deadline).map(|deadline| deadline.get()),
            "modified": file.modified().get(),
            "lease": lease,
        }));
    }

    // Tell the client if the list was cut short, by the limit on either results or visited nodes.
    let mut stopped = if readable.next().is_some() {
        Some("matches")
    } else if nodes.next().is_some() {
        Some("work")
    } else {
        None
    };

    // A lease without keys belongs to no directory, so only a complete list of the whole store includes it.
    if stopped.is_none() && top.key().is_root() && visible.may_read_all_below(top.key()) {
        for lease in v3::leases(root) {
            if keys_by_lease.len() >= limit && !keys_by_lease.contains_key(&lease.id) {
                stopped = Some("matches");
                break;
            }
            keys_by_lease.entry(lease.id).or_default();
        }
    }
    let leases = keys_by_lease.into_iter().filter_map(|(id, keys)| {
        let lease = v3::lease(root, id)?;
        Some(json!({"id": format!("{id:016x}"), "ttl": lease.ttl_s, "expires": lease.deadline.get(), "keys": keys}))
    });

    let locks = locks.iter().map(|(key, all)| json!({"key": key.as_str(), "contenders": all}));
    Ok(json!({
        "locks": Vec::from_iter(locks),
        "registrations": registrations,
        "leases": Vec::from_iter(leases),
        "stopped": stopped,
    }))
}
