//! Describes a planned write: totals for all of it, the reasons for caution, and one page of its changes.

use serde::Serialize;
use serde_json::{Value, json};

use super::expiry::{self, InheritedExpiry};
use super::plan::{PlanOutcome, WritePlan, replaced_nodes, subtree};
use super::request::{Intent, Relocation, ReviewRequest};
use crate::base::model::event::Effect;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::{Children, Node};
use crate::http::ui::browse::edits::last_edit_of;
use crate::http::ui::browse::nodes::{ChangeFormat, NodeFormat, PREVIEW_BYTES, is_kept_alive};
use crate::http::ui::browse::read_limit;
use crate::http::ui::browse::visible::Visibility;
use crate::http::v2::error::ApiError;
use crate::locks::listing;
use crate::settings::Outline;
use crate::state::tree::{EditLimits, EditLog, EditSource, is_edit};
use crate::store::{Store, View};

/// A report names at most this many of the locks and registrations that would end, and counts the others.
const LISTED_LEASED_KEYS_MAX: usize = 50;

/// The numbers of files that a write affects. Existing files count only if the user may read them.
#[derive(Default, Serialize)]
struct ReviewTotals {
    created: usize,
    changed: usize,
    deleted: usize,
    /// The deleted files that a process keeps alive.
    ending: usize,
    /// The changed files that a process keeps alive now, but that would no longer end with that process.
    detached: usize,
    /// For a revert, the keys that have changed after the edit that the user wants to undo.
    later: usize,
    /// For a copy or rename, the files that are not copied because a process keeps them alive.
    skipped: usize,
}

/// Builds the response to a request for a review.
pub(super) fn describe(
    store: &Store,
    request: &ReviewRequest,
    planned: &PlanOutcome,
    visible: &Visibility,
) -> Result<Value, ApiError> {
    let (PlanOutcome::Ready(WritePlan { view, .. }) | PlanOutcome::Conflicts { view, .. }) = planned;
    let settings = match request.intent {
        Intent::Undo { .. } | Intent::Revert { .. } => Outline::with_history(store, "/"),
        _ => Outline::read(view, "/"),
    };
    let nodes = NodeFormat { root: view.root(), settings: &settings, visible };

    let mut body = match planned {
        PlanOutcome::Ready(plan) => describe_plan(store, request, plan, nodes)?,
        PlanOutcome::Conflicts { keys, is_done, .. } => {
            let mut format = ChangeFormat::new(nodes, request.reveal);
            let conflicts = keys.iter().map(|key| {
                json!({
                    "key": key.as_str(),
                    "node": view.root().descendant(key).map(|node| format.stored(node)),
                    "edit": last_edit_of(store, view, key, visible),
                })
            });
            json!({"conflicts": Vec::from_iter(conflicts), "done": is_done})
        }
    };
    body["index"] = view.index().get().into();
    body["now"] = store.now().get().into();
    Ok(body)
}

fn describe_plan(
    store: &Store,
    request: &ReviewRequest,
    plan: &WritePlan,
    nodes: NodeFormat<'_>,
) -> Result<Value, ApiError> {
    let (mut totals, ending) = count_files(&plan.effects, nodes.visible);

    // The changes that the user does not expect come first, so that they are on the first page.
    let chosen = ChosenEdit::of(store, &request.intent)?;
    let count_later = |effect| chosen.as_ref().map_or(0, |edit| edit.count_later(effect, &plan.view));
    let mut listed: Vec<_> = plan.effects.iter().map(|effect| (effect, count_later(effect))).collect();
    listed.sort_by_key(|(effect, later)| (*later == 0, effect.removed.is_none()));
    totals.later = listed.iter().map(|(_, later)| later).sum();

    if let Intent::Copy(Relocation { from, .. }) | Intent::Rename(Relocation { from, .. }) = &request.intent {
        totals.skipped = subtree(&plan.view.get(from)?).filter(|node| node.is_kept_alive()).count();
    }

    let mut format = ChangeFormat::new(nodes, request.reveal);
    let mut changes = Vec::new();
    for (Effect { change, .. }, later) in
        listed.into_iter().skip(request.offset).take(read_limit(request.limit)?)
    {
        let mut fields = format.change(change);
        let inherited = InheritedExpiry::of(&request.intent, plan, change);
        fields["expires_with"] = json!(inherited.expires_with);
        fields["outlives"] = inherited.outlives.into();
        if later > 0 {
            fields["later"] = later.into();
        }
        if change.prev_node.as_ref().is_some_and(Node::is_dir) {
            fields["content"] = describe_content(&plan.view.get(change.key())?, nodes.visible);
        }
        changes.push(fields);
    }

    let mut queues_left_alone = match &request.intent {
        Intent::Revert { key, index, .. } => store.queues_left_alone(key, *index),
        _ => Vec::new(),
    };
    queues_left_alone.retain(|queue| nodes.visible.may_read_all_below(queue));

    let (expires_with, outlives) = expiry::summarize(&request.intent, plan);
    let mut removed = plan.effects.iter().filter_map(|effect| effect.removed.as_ref());
    Ok(json!({
        "token": plan.token,
        "total": plan.effects.len(),
        "changes": changes,
        "keys": totals,
        "expires_with": expires_with,
        "outlives": outlives,
        "ending": Vec::from_iter(ending.into_iter().map(|file| describe_ending(file, &plan.view, nodes.settings))),
        "unreadable": removed.any(|dir| !nodes.visible.may_read_all_below(dir.key())),
        "recorded": plan.effects.iter().any(is_edit),
        "queues_left_alone": queues_left_alone,
        "transactions": plan.parts.len(),
        "revertible": fits_history(plan, store.engine().config().edits),
    }))
}

/// Counts the files that `effects` create, change and delete. Also returns the first leased files that end.
fn count_files<'a>(effects: &'a [Effect], visible: &Visibility) -> (ReviewTotals, Vec<&'a Node>) {
    let mut totals = ReviewTotals::default();
    let mut ending = Vec::new();
    for effect in effects {
        let change = &effect.change;
        if change.prev_node.is_none() && !change.node.is_dir() {
            totals.created += 1;
        }

        for old in replaced_nodes(effect).filter(|old| !old.is_dir() && visible.contains(old)) {
            if change.action.is_removal() {
                totals.deleted += 1;
                totals.ending += usize::from(is_kept_alive(old));
                if is_kept_alive(old) && ending.len() < LISTED_LEASED_KEYS_MAX {
                    ending.push(old);
                }
            } else {
                totals.changed += 1;
                totals.detached += usize::from(is_kept_alive(old) && change.node.lease().is_none());
            }
        }
    }
    (totals, ending)
}

/// Counts what the user can see below `dir`, at any depth.
fn describe_content(dir: &Node, visible: &Visibility) -> Value {
    let mut files = 0_usize;
    let mut directories = 0_usize;
    let mut bytes = 0;
    for node in visible.below(dir) {
        if node.is_dir() {
            directories += 1;
        } else {
            files += 1;
            bytes += node.value().len();
        }
    }
    json!({"keys": files, "directories": directories, "size": bytes})
}

/// Describes the lock, the registration or the queue to which the leased `file` belongs.
fn describe_ending(file: &Node, view: &View, settings: &Outline) -> Value {
    if let Some(queue) = listing::queue_of_workers(view.root(), file.key()) {
        return json!({"key": queue.key().as_str(), "state": "works"});
    }

    // Only the directory of a lock tells whether a contender holds it or waits for it.
    let parent = key::parent(file.key()).and_then(|path| view.root().descendant(path));
    let mut entries =
        [file].into_iter().chain(parent).flat_map(|node| listing::at(view.root(), node, view.time()));
    let Some(entry) = entries.find(|entry| entry.file.is_same(file)) else {
        return json!({"key": file.key().as_str(), "state": listing::LockRole::Registered});
    };

    let value = if settings.masks(file) { None } else { Some(format!("{:.PREVIEW_BYTES$}", entry.value)) };
    json!({"key": entry.key.as_str(), "state": entry.state, "value": value})
}

/// Whether the edit log would keep all that is needed to undo `plan`. This is found out by recording the plan
/// in an empty log with the same limits, so that the result cannot differ from what the store does.
fn fits_history(plan: &WritePlan, limits: EditLimits) -> bool {
    let mut log = EditLog::new(limits, plan.view.index());
    let mut remaining = &plan.effects[..];
    for part in &plan.parts {
        let (effects, rest) = remaining.split_at(part.operations().count());
        log.record(effects, 0, Some(EditSource::default()));
        remaining = rest;
    }

    let has_lost_content = |effect: &Effect| {
        effect.change.action.is_removal() && effect.change.node.is_dir() && effect.removed.is_none()
    };
    log.since(plan.view.index()).is_ok_and(|mut kept| !kept.any(has_lost_content))
}

/// The oldest edit that a revert undoes. The revert also undoes whatever has happened to its key since.
struct ChosenEdit<'a> {
    key: &'a Key,
    index: Index,
    /// The node at `key` just after the edit.
    result: Option<Node>,
}

impl<'a> ChosenEdit<'a> {
    fn of(store: &Store, intent: &'a Intent) -> Result<Option<Self>, ApiError> {
        let Intent::Revert { key, edit: Some(index), .. } = intent else { return Ok(None) };
        Ok(Some(Self { key, index: *index, result: store.get_at(key, *index)? }))
    }

    /// Counts the keys in `effect` that were written or deleted after this edit. A directory that is deleted
    /// or restored counts only if it is empty, because otherwise its keys stand for it.
    fn count_later(&self, effect: &Effect, current: &View) -> usize {
        let is_leaf = |node: &Node| node.entries().is_none_or(Children::is_empty);
        let key = effect.change.key();
        if !key.is_within(self.key) {
            return 0;
        }
        let after_edit = self.result.as_ref().and_then(|top| top.descendant(&key[self.key.len()..]));

        match &effect.change.prev_node {
            None => usize::from(after_edit.is_some_and(is_leaf) && current.root().descendant(key).is_none()),
            // A new TTL does not change the index of a directory.
            Some(dir) if dir.is_dir() && effect.removed.is_none() => {
                usize::from(after_edit.is_none_or(|then| then.deadline() != dir.deadline()))
            }
            Some(_) => {
                replaced_nodes(effect).filter(|old| is_leaf(old) && old.modified() > self.index).count()
            }
        }
    }
}
