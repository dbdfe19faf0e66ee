//! Invariants 5 to 7: the keys that a replica reports, compared with the model of the layers.

use std::collections::BTreeSet;

use serde_json::Value;
use spinney::Store;
use spinney::settings::Live;

use super::layers::{DIR, Keys, Layers, NEWER, decoded};
use super::shapes::SECRET;
use super::{Settings, are_nested, current_names, files};
use crate::settings::keys::Api;
use crate::support::Random;

pub(super) fn check<T: Settings>(
    api: &Api,
    store: &Store,
    live: &Live<T>,
    layers: &Layers,
    random: &mut Random,
) {
    live.applied(store.index()).wait().unwrap();
    let (stored, overview) = (files(store), api.get(DIR));
    let context = || format!("{overview:#}\nstored: {stored:?}\n{layers:#?}");
    let paths =
        |field: &str| overview[field].as_object().unwrap().keys().map(|key| key[DIR.len()..].to_owned());
    let is_buffered = ["Flattened", "Tagged"].iter().any(|name| std::any::type_name::<T>().ends_with(name));

    // An empty directory provides no key below it.
    let closed = |(path, value): (&String, &Option<String>)| {
        format!("{path}{}", if value.is_some() { "" } else { "/." })
    };
    let layers_in_order = [
        ("environment", &layers.variables),
        ("store", &stored),
        ("environment-default", &layers.defaults),
        ("file", &layers.in_file),
    ]
    .map(|(name, layer)| (name, plain_paths(layer.iter().map(closed))));
    let origin =
        |path: &str| layers_in_order.iter().find(|(_, layer)| has(layer, path)).map(|(name, _)| *name);
    let value = Keys::of(&*live.load()).files("");
    let in_value = plain_paths(value.keys());
    // This list is read, but not written, if it is empty.
    let is_read = |path: &str| has(&in_value, path) || path == "/origins";
    for path in paths("keys").filter(|path| !path.is_empty()) {
        let reported: Vec<_> = overview["keys"][format!("{DIR}{path}")].as_object().unwrap().keys().collect();
        // A buffer also gets the keys of another variant in a lower layer.
        let is_in_buffer =
            is_buffered || ["/auth", "/retry", "/ports"].iter().any(|name| path.starts_with(name));
        // A lower layer can have a value in a list or variant that a higher layer replaces.
        let is_replaced = reported == ["default"]
            && matches!(origin(&path), Some("file" | "environment-default"))
            && path.split('/').count() > 2;
        assert!(
            reported == [origin(&path).unwrap_or("default")] || is_replaced,
            "invariant 5: {path}\n{}",
            context()
        );
        assert!(
            is_in_buffer || reported == ["default"] || is_read(&path),
            "invariant 5: {path} is not read\n{}",
            context()
        );
    }
    let listed = plain_paths(paths("keys"));
    // A `null` in a file is no key.
    let is_null = |path: &str| {
        let find = |file| path.split('/').skip(1).try_fold(file, |dir: &Value, name| dir.get(decoded(name)));
        layers.file.as_ref().and_then(find).is_some_and(Value::is_null)
    };
    for path in value.keys().filter(|path| (!is_buffered || origin(path).is_some()) && !is_null(path)) {
        assert!(has(&listed, path), "invariant 5: {path} is not listed\n{}", context());
    }

    let newer = stored.keys().filter(|path| !is_buffered && path.ends_with(NEWER)).cloned();
    assert_eq!(paths("unknown").collect::<BTreeSet<_>>(), newer.collect(), "invariant 6\n{}", context());

    // Outside of buffers, this also holds for values that no layer has yet.
    let other = std::iter::repeat_with(|| T::random(random)).find(T::is_expressible).unwrap();
    let is_traced = |path: &str| !is_buffered && !path.starts_with("/auth");
    let future = Keys::of(&other).files("").into_iter().filter(|(path, _)| is_traced(path));
    let patterns = api.get(&format!("{DIR}?outline=true"))["secrets"].as_array().unwrap().clone();
    for (path, text) in
        stored.clone().into_iter().chain(future).filter_map(|(path, text)| Some((path, text?)))
    {
        let key = format!("{DIR}{path}").to_lowercase();
        let is_masked =
            patterns.iter().map(|pattern| pattern.as_str().unwrap().to_lowercase()).any(|pattern| {
                pattern.split('/').count() <= key.split('/').count()
                    && pattern.split('/').zip(key.split('/')).all(|(part, name)| part == "*" || part == name)
            });
        let is_right = if text.starts_with(SECRET) { is_masked } else { !is_masked || !is_traced(&path) };
        assert!(is_right, "invariant 7: {path} with {patterns:?}\n{}", context());
    }
}

/// Whether one of `paths`, which are [`plain`], is at, above or below `path`.
fn has(paths: &[String], path: &str) -> bool {
    let path = plain(path);
    paths.iter().any(|other| are_nested(other, &path))
}

fn plain_paths(paths: impl Iterator<Item = impl AsRef<str>>) -> Vec<String> {
    paths.map(|path| plain(path.as_ref())).collect()
}

/// Returns `path` without the differences between aliases, and between the spellings of variables.
fn plain(path: &str) -> String {
    current_names(path).to_lowercase().replace('-', "_")
}
