//! Updates of sets, and of lists that resemble sets.

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};
use spinney::Store;

#[test]
fn an_update_of_a_hash_set_changes_few_keys() {
    type Blocked = BTreeMap<String, HashSet<(String, u16)>>;
    let item = |port| (format!("host-{port}"), port);
    let store = Store::in_memory();
    let mut expected = Blocked::from([("eu".to_owned(), (0..50).map(item).collect())]);
    store.txn().write("/blocked", &expected).commit().unwrap();
    let blocked = store.settings::<Blocked>("/blocked").start().wait().unwrap();

    for ports in [&[50][..], &[7], &[8, 51], &[50], &[52]] {
        let toggle = move |blocked: &mut Blocked| {
            let set = blocked.get_mut("eu").unwrap();
            *set = &*set ^ &ports.iter().copied().map(item).collect();
        };
        blocked.update(toggle).wait().unwrap();
        toggle(&mut expected);
        assert_eq!(*blocked.load(), expected);

        // At worst, the two keys of the last item move into a gap.
        let changes = store.edits("/blocked").wait().unwrap().pop().unwrap().changes;
        assert!(changes.len() <= 3, "{ports:?}: {changes:?}");
    }
}

#[test]
fn a_list_that_sorts_itself_keeps_its_duplicates_and_its_order() {
    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    #[serde(from = "Vec<String>")]
    struct ByLength(Vec<String>);

    impl From<Vec<String>> for ByLength {
        fn from(mut words: Vec<String>) -> Self {
            words.sort_by_key(String::len);
            Self(words)
        }
    }
    let store = Store::in_memory();
    store.txn().write("/words", &["ccc", "a", "b"]).commit().unwrap();
    let words = store.settings::<ByLength>("/words").start().wait().unwrap();
    words.update(|words| words.0.insert(2, "a".to_owned())).wait().unwrap();
    assert_eq!(words.load().0, ["a", "b", "a", "ccc"]);

    store.txn().write("/words", &["a", "b", "ccc"]).commit().unwrap();
    // The type would read this order back differently.
    words.update(|words| words.0.reverse()).wait().unwrap_err();
    words.update(|words| words.0.swap(0, 1)).wait().unwrap();
    assert_eq!(words.load().0, ["b", "a", "ccc"]);
}
