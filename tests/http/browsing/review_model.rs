//! A seeded test of reviews. It makes random edits, deletions, copies, renames and reverts while another client
//! interferes. A save must make exactly the changes that its review has named, or none.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use spinney::Store;

use super::Site;
use super::review::TTL;
use crate::support::{Random, is_long_run, seeds};

const ROUNDS: usize = 100;

/// For each node, its value unless it is a directory, and whether it has a TTL.
type StoreContent = BTreeMap<String, (Option<String>, bool)>;

fn content_of(store: &Store) -> StoreContent {
    let view = store.view();
    let nodes = view.root().descendants();
    nodes
        .map(|node| (node.key().to_string(), (node.text().map(str::to_owned), node.deadline().is_some())))
        .collect()
}

fn random_key(random: &mut Random) -> String {
    (0..=random.below(3)).map(|_| ["/a", "/b", "/c"][random.below(3) as usize]).collect()
}

fn random_intent(site: &Site, random: &mut Random) -> Value {
    let key = random_key(random);
    match random.below(8) {
        0 => json!({"copy": {"from": key, "to": random_key(random)}}),
        1 => json!({"rename": {"from": key, "to": random_key(random)}}),
        2 => json!({"expire": {"key": key, "ttl": random.below(2) * TTL.as_secs()}}),
        3 | 4 => {
            let key = if random.one_in(3) { "/" } else { &key[..2] };
            json!({"revert": {"key": key, "index": random.below(site.store.index().get()) + 1}})
        }
        _ => json!({"drafts": Vec::from_iter((0..=random.below(3)).map(|_| random_draft(site, random)))}),
    }
}

fn random_draft(site: &Site, random: &mut Random) -> Value {
    let key = random_key(random);
    if site.store.get(&key).is_ok_and(|node| node.is_dir() || random.one_in(2)) {
        return site.draft(&key, None);
    }

    let mut draft = site.draft(&key, Some(&random.next_u64().to_string()));
    if random.one_in(3) {
        draft["ttl"] = (random.below(2) * TTL.as_secs()).into();
    }
    draft
}

/// Applies the changes that `review` names to `content`, and checks its old values and its counts on the way.
fn apply_review(review: &Value, content: &mut StoreContent) {
    let entry_of = |node: &Value| {
        node.as_object().map(|_| (node["value"].as_str().map(str::to_owned), node["expires"].is_u64()))
    };
    let count_files = |content: &StoreContent| content.values().filter(|(value, _)| value.is_some()).count();
    let mut created = 0;
    let mut changed = 0;
    let mut deleted = 0;

    for change in review["changes"].as_array().unwrap() {
        let key = change["key"].as_str().unwrap();
        assert_eq!(content.get(key), entry_of(&change["before"]).as_ref(), "{change}");

        let Some(after) = entry_of(&change["after"]) else {
            let files = count_files(content);
            content.retain(|other, _| other != key && !other.starts_with(&format!("{key}/")));
            let removed = files - count_files(content);
            assert_eq!(change["content"]["keys"].as_u64().unwrap_or(1), removed as u64, "{change}");
            deleted += removed;
            continue;
        };

        for (slash, _) in key.match_indices('/').skip(1) {
            content.entry(key[..slash].to_owned()).or_insert((None, false));
        }
        let is_file = after.0.is_some();
        match content.insert(key.to_owned(), after) {
            None => created += usize::from(is_file),
            Some(_) => changed += usize::from(is_file),
        }
    }
    assert_eq!(
        ["created", "changed", "deleted"].map(|name| &review["keys"][name]),
        [created, changed, deleted]
    );
}

#[test]
fn a_save_makes_exactly_the_changes_that_its_review_has_named() {
    for seed in seeds(0..if is_long_run() { 40 } else { 1 }) {
        // With small transactions, many writes take several parts. With no watch history, reverts use the edits.
        let builder = Store::builder().transaction_bytes(if seed % 2 == 0 { 100 } else { 1 << 20 });
        let site = Site::of(builder.history(if seed % 4 < 2 { 1_000 } else { 0 }).open().unwrap());
        site.store.set("/a/a/a", "first").unwrap();
        let mut random = Random::new(seed + 1);
        let mut saves = 0;

        for round in 0..ROUNDS {
            let intent = random_intent(&site, &mut random);
            let index = site.store.index();
            let (status, review) = site.try_review(&intent);
            let context = format!("seed {seed}, round {round}: {intent}: {review}");
            assert!(status < 500 && site.store.index() == index, "{context}");
            if review["token"].is_null() {
                continue;
            }

            let key = random_key(&mut random);
            let has_interfered = match random.below(6) {
                0 => site.store.set(key, round).is_ok(),
                1 => site.store.remove(key).recursive().send().is_ok(),
                _ => false,
            };

            let mut expected = content_of(&site.store);
            if site.confirm(&intent, &review) == 200 {
                apply_review(&review, &mut expected);
                saves += 1;
            } else {
                assert!(has_interfered, "{context}");
            }
            assert_eq!(content_of(&site.store), expected, "{context}");
        }
        assert!(saves > ROUNDS / 5, "seed {seed}: only {saves} writes were made");
    }
}
