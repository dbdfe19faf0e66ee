//! Warns about a list that is probably misread: keys that look like an edit of single items replace it, or a variable
//! has broken it.

use super::{LISTED_MAX, without_secret_names};
use crate::base::model::key::{self, Key};
use crate::settings::layers::overlay::edits_single_items;
use crate::settings::layers::stack::LayerValues;
use crate::settings::reader::SettingsReader;
use crate::settings::reader::value::ValueInfo;
use crate::typed::convert::content::{self, Children, Content};
use crate::typed::convert::json;
use crate::typed::convert::shape::ShapeKind;
use crate::typed::convert::source::{Layer, is_variable_for};

pub(super) fn replaced_lists(reader: &SettingsReader, active: &ValueInfo) -> Vec<String> {
    let stack = active.merged.stack();
    let mut warnings = Vec::new();
    for upper in stack.iter().filter(|values| !values.layer().is_serialized()) {
        let advice = if upper.layer() == Layer::Environment && !stack.rules.variables_edit_items {
            "let the program call `match_variables`"
        } else {
            "add what is missing"
        };
        for key in replaced_by(reader, active, upper) {
            let shown = without_secret_names(reader, active, key.clone());
            // The name of a variable repeats the names in its key.
            let source = if shown == key { upper.name_at(reader.settings_type, &key) } else { upper.name() };
            warnings.push(format!(
                "the list {shown} has only the items and fields from {source}, and none from the layers below; \
                 {advice}, or write the list as JSON if it is complete",
            ));
        }
    }
    warnings.truncate(LISTED_MAX);
    warnings
}

/// Returns the keys of the lists that `upper` seems to have replaced by accident.
fn replaced_by(reader: &SettingsReader, active: &ValueInfo, upper: &LayerValues) -> Vec<Key> {
    let stack = active.merged.stack();
    let layer = upper.layer();
    let mut below = None;
    let mut found = Vec::new();
    let mut open = Vec::from_iter(upper.content().as_directory().map(|children| (String::new(), children)));
    while let Some((path, items)) = open.pop() {
        if !items.is_empty() && items.keys().all(|name| name.parse::<usize>().is_ok()) {
            let below = below.get_or_insert_with(|| stack.only(|lower| lower < layer).overlay());
            let Some((names, lower)) = find(below, &path) else { continue };
            let in_json = json::list_in(lower);
            let is_replaced = match lower {
                Content::Value(_) => in_json.is_some(),
                _ if stack.rules.edits_any_item(layer) => false,
                Content::List(lower) => !edits_single_items(layer, items, lower),
                _ => {
                    layer.is_variables()
                        && reader.settings_type.shape_for_report(&names).kind == ShapeKind::List
                }
            };
            if is_replaced {
                if looks_like_edit(layer, items, in_json.as_ref().unwrap_or(lower)) {
                    found.extend(content::below(active.node.key(), &names.join("/")));
                }
                continue;
            }
        }
        for (name, child) in items {
            open.extend(child.as_directory().map(|children| (format!("{path}/{name}"), children)));
        }
    }
    found
}

/// Returns the part of `content` at `path`, which may be spelt as in a variable, and its real names.
pub(super) fn find<'a>(mut content: &'a Content, path: &'a str) -> Option<(Vec<&'a str>, &'a Content)> {
    let mut names = Vec::new();
    for mut name in key::parts(path) {
        if !content.contains(name) {
            name = content.as_directory()?.keys().find(|own| is_variable_for(name, own))?;
        }
        content = content.child(name)?;
        names.push(name);
    }
    Some((names, content))
}

/// Whether each of the `items` of `layer` seems to change the item with its number in the list `lower`, or to
/// follow the last item.
///
/// Over three servers with a host and a password, `1/password` alone looks like an edit. `0/host` together with
/// `0/password` does not, because that is a complete list of one server.
fn looks_like_edit(layer: Layer, items: &Children, lower: &Content) -> bool {
    if !items.contains_key("0") {
        let follows_item = |number: usize| lower.contains(&number.saturating_sub(1).to_string());
        // The names of in-order keys have leading zeros.
        return items.keys().all(|name| !name.starts_with('0') && name.parse().is_ok_and(follows_item));
    }
    items.iter().all(|(number, item)| {
        let Some(replaced) = lower.child(number) else { return false };
        let values = item.leaves().count();
        if layer == Layer::Store {
            // `Live::update` also stores shorter lists, and items without their `None`s.
            return item.lacks_field_of(replaced) && (values == 1 || 2 * values <= replaced.leaves().count());
        }
        let is_single_field = items.len() == 1 && item.as_directory().is_some() && values == 1;
        item.lacks_field_of(replaced) || is_single_field && lower.contains("1")
    })
}

/// Warns about each variable that `list_separator` has split although quotes or brackets enclose it, as in `[a,b]`.
pub(super) fn broken_lists(reader: &SettingsReader, active: &ValueInfo) -> Vec<String> {
    let environments = active.merged.stack().iter().filter_map(LayerValues::environment);
    let names = environments.flat_map(|environment| environment.broken_lists(reader.settings_type));
    let warning = |name| {
        format!(
            "the environment variable {name} is no JSON list, so its quotes or brackets have become part of its items; \
             remove them, or write the list as JSON"
        )
    };
    names.take(LISTED_MAX).map(warning).collect()
}
