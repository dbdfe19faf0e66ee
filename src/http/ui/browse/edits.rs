//! `GET /spinney/v1/edits/KEY`: a page of the edits at and below a key, each with a page of its changes.
//!
//! Unlike `/spinney/v1/history`, this route keeps all bytes, marks secrets, and shows a user the readable
//! part of any directory.

use axum::http::request::Parts;
use serde_json::{Value, json};

use super::nodes::{ChangeFormat, NodeFormat};
use super::visible::Visibility;
use super::{ParameterReader, parameters, parse_key, read_limit};
use crate::base::model::edit::{Author, Edit};
use crate::base::model::event::{Action, Change};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::http::context::ApiContext;
use crate::http::transport::response::ApiResponse;
use crate::http::v2::error::ApiError;
use crate::settings::Outline;
use crate::state::watch::Filter;
use crate::store::{Store, View};

/// The number of changes that a response lists for each edit. An import can consist of many thousands.
const CHANGES_PER_EDIT: usize = 10;

/// Responds with the edits of the key at `path`, which need not exist any more.
pub(super) async fn list(context: &ApiContext, parts: &Parts, path: &[u8]) -> Result<ApiResponse, ApiError> {
    let key = parse_key(path)?;
    let visible = Visibility::near(context, parts, &key).await?;
    context.ensure_store_initialized().await;

    let store = context.store().clone();
    let uri = parts.uri.clone();
    context.threads().run(move || page(&store, &key, visible, uri.query()).map(super::json)).await?
}

fn page(store: &Store, key: &Key, mut visible: Visibility, query: Option<&str>) -> Result<Value, ApiError> {
    let parameters = parameters(query)?;
    let parameters = ParameterReader(&parameters);
    let limit = read_limit(parameters.number("limit", 209)?)?;
    let offset = parameters.number("offset", 209)?.unwrap_or(0).try_into().unwrap_or(usize::MAX);
    let until = Index::new(parameters.number("until", 203)?.unwrap_or(u64::MAX));
    let hidden = parameters.0.first("hidden").is_none() || parameters.flag("hidden")?;

    let view = store.view_with_edits();
    visible.refresh(store)?;

    // Fetch one edit more than requested, to find out whether there is another page.
    let filter = Filter { key: key.clone(), recursive: true, hidden };
    let is_shown = |change: &Change| filter.matches_key(change) && visible.contains(&change.node);
    let mut edits: Vec<_> =
        store.engine().state().edits().edits(until.min(view.index()), is_shown).take(limit + 1).collect();
    let has_more = edits.len() > limit;
    edits.truncate(limit);

    let nodes =
        NodeFormat { root: view.root(), settings: &Outline::with_history(store, key), visible: &visible };
    let mut format = ChangeFormat::new(nodes, parameters.flag("reveal")?);
    let mut described = Vec::new();
    for edit in &edits {
        let changes = edit.changes.iter().skip(offset).take(CHANGES_PER_EDIT);
        let mut fields = heading(edit);
        fields["previous"] = edit.previous.get().into();
        if let Ok(whole) = store.whole_edit(edit.index) {
            fields["undoable"] = is_undoable(&whole, &visible).then_some(true).into();
            fields["partial"] = is_partial(&whole, key, &visible).then_some(true).into();
        }
        fields["total"] = edit.changes.len().into();
        fields["changes"] = changes.map(|change| format.change(change)).collect();
        described.push(fields);
    }
    Ok(json!({"index": view.index().get(), "now": store.now().get(), "more": has_more, "edits": described}))
}

/// Describes who made the change `index` and when, as far as the store remembers. This costs a binary search.
pub(super) fn origin_of(store: &Store, index: Index) -> Option<Value> {
    let edit = store.engine().state().edits().edit_of(index);
    if let Some(edit) = edit {
        return Some(heading(&edit));
    }

    // A renewal, or the write of a key that is kept alive, is not an edit, but the watch history may still know its time.
    let recent = store.newest_until(index);
    let change = recent.changes.iter().find(|change| change.index() == index)?;
    Some(json!({"index": index.get(), "time": change.time.get()}))
}

/// Describes the write that has made `key` what it is in `view`, if the history knows it and the user may see it.
pub(super) fn last_edit_of(store: &Store, view: &View, key: &Key, visible: &Visibility) -> Option<Value> {
    let node = view.root().descendant(key);
    if let Some(file) = node.filter(|node| !node.is_dir()) {
        return origin_of(store, file.modified()).filter(|_| visible.contains(file));
    }
    if !visible.may_read(key) && !visible.may_read_some_below(key) {
        return None;
    }

    let filter = Filter { key: key.clone(), recursive: true, hidden: true };
    let is_shown = |change: &Change| filter.matches_key(change) && visible.contains(&change.node);
    let edit = store.engine().state().edits().edits(view.index(), is_shown).next()?;

    // The end of a key that a process has kept alive is no edit.
    let last = edit.changes.last()?;
    if node.is_none() && !(last.action.is_removal() && key.is_within(last.key())) {
        return None;
    }
    let mut fields = heading(&edit);
    fields["expired"] = (last.action == Action::Expire).then_some(true).into();
    Some(fields)
}

fn heading(edit: &Edit) -> Value {
    json!({
        "index": edit.index.get(),
        "time": edit.time.get(),
        "author": edit.author.as_ref().map(Author::name),
        "author_kind": edit.author.as_ref().map(Author::kind),
        "note": edit.note,
    })
}

/// Whether the user may undo `whole`, an edit with all its changes. Nobody can undo an expiry.
fn is_undoable(whole: &Edit, visible: &Visibility) -> bool {
    whole.changes.iter().all(|change| change.action != Action::Expire && visible.may_undo(change))
}

/// Whether `whole` has also changed keys beside `viewed`, as a rename does. Only the keys that the user may see count.
fn is_partial(whole: &Edit, viewed: &Key, visible: &Visibility) -> bool {
    whole.changes.iter().any(|change| !change.key().is_nested_with(viewed) && visible.contains(&change.node))
}
