//! Pins the stored encodings of high-water marks, copies, counts and names, because later versions have to
//! read them, and tests their size limits.

use crate::base::model::codec;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::model::settings_fallback::SettingsProgress;
use crate::settings::Problem;
use crate::settings::reports::fleet::history::DirectoryHistory;
use crate::settings::reports::fleet::{ReplicaGroup, copies, high_water_mark};
use crate::settings::reports::origin::ReportedOrigin;
use crate::settings::reports::summary::{MirrorCounts, MirrorNames};
use crate::store::Store;

fn dir() -> Key {
    Key::parse("/a").unwrap()
}

/// Sets a setting to `value`, overwrites it with a typo, and tries to save a fallback copy of the settings
/// from before the typo. Returns the index at which `value` was written.
fn save_copy_of(store: &Store, value: &str) -> Index {
    let kept = store.set("/a/b", value).unwrap().index();
    let typo = store.set("/a/b", "typo").unwrap().index();
    copies::save(store, &dir(), &DirectoryHistory::read(store, &dir(), kept, typo), kept).unwrap();
    kept
}

#[test]
fn the_encodings_of_high_water_marks_and_copies_are_stable() {
    let store = Store::in_memory();
    store.txn().advance_index(8).commit().unwrap();
    let kept = save_copy_of(&store, "v");
    high_water_mark::submit(&store, &dir(), kept).unwrap().wait().unwrap();

    assert_eq!(store.get("/_spinney/applied/%2Fa").unwrap().value(), b"9");
    assert_eq!(
        store.get("/_spinney/copies/%2Fa/9").unwrap().value(),
        b"\x01\x09\x09\x02\x02/a\x00\x04/a/b\x01\x01v"
    );
}

#[test]
fn the_encoding_of_counts_is_stable_and_drops_groups_beyond_the_size_limit() {
    let problem = Some(Problem { key: dir(), index: Index::new(9), reason: "x".to_owned() });
    let group = ReplicaGroup {
        count: 2,
        progress: SettingsProgress { active: Index::new(7), problem },
        has_guard: true,
    };
    let counts = MirrorCounts { groups: vec![group], others: 3, names: MirrorNames::default() };
    assert_eq!(counts.clone().encode(100), b"\x06\x01\x02\x07\x01\x02/a\x09\x01x\x01\x03");
    assert_eq!(counts.encode(10), b"\x06\x00\x05");
}

#[test]
fn a_directory_has_three_copies_at_most_and_none_that_is_larger_than_a_value() {
    let store = Store::builder().value_bytes(100).open().unwrap();
    save_copy_of(&store, &"v".repeat(100));
    assert!(copies::list(&store.view(), &dir()).is_empty());

    for value in ["1", "2", "3", "4"] {
        save_copy_of(&store, value);
    }
    assert_eq!(copies::list(&store.view(), &dir()).len(), 3);
}

#[test]
fn a_copy_that_could_not_be_saved_again_waits_for_its_mirrors_to_return() {
    let store = Store::builder().edits(1).history(1).open().unwrap();
    let kept = save_copy_of(&store, "v");
    store.set("/other", 1).unwrap();
    let expires = || store.get(format!("/_spinney/copies/%2Fa/{kept}")).unwrap().deadline().is_some();

    copies::discard(&store, &dir(), kept);
    store.put("/other").value(1).submit().wait().unwrap();
    assert!(expires());
    copies::save(&store, &dir(), &DirectoryHistory::default(), kept).unwrap();
    assert!(!expires());
}

#[test]
fn only_the_high_water_mark_of_a_deleted_directory_is_evicted() {
    let store = Store::in_memory();
    for n in 0..4_096 {
        store.txn().set(format!("/{n}"), 1).set(format!("/_spinney/applied/%2F{n}"), 1).commit().unwrap();
    }
    let applied = store.set("/a/b", 1).unwrap().index();
    assert!(high_water_mark::submit(&store, &dir(), applied).is_none());

    store.delete("/7").unwrap();
    high_water_mark::submit(&store, &dir(), applied).unwrap().wait().unwrap();
    assert_eq!(high_water_mark::read(&store.view(), &dir()), Some(applied));
    assert!(store.get("/_spinney/applied/%2F7").is_err());
}

#[test]
fn a_directory_gets_a_mark_if_its_only_known_edit_is_a_later_deletion() {
    let store = Store::builder().edits(1).history(1).open().unwrap();
    assert!(high_water_mark::submit(&store, &dir(), store.index()).is_none());

    let applied = store.set("/a/b", 1).unwrap().index();
    store.set("/other", 1).unwrap();
    store.remove("/a").recursive().submit().wait().unwrap();
    high_water_mark::submit(&store, &dir(), applied).unwrap().wait().unwrap();
    assert_eq!(high_water_mark::read(&store.view(), &dir()), Some(applied));
}

#[cfg(feature = "http")]
#[test]
fn a_replica_of_0_11_with_first_values_finds_its_record_and_counts_as_no_use() {
    use crate::base::model::settings_fallback::{FallbackRequest, SavedState};
    use crate::settings::reports::keys::KeyReport;
    use crate::settings::reports::record::{self, SettingsRecord};

    let store = Store::in_memory();
    let index = store.set("/a/_first_values", "format 1\n").unwrap().index();
    let record = SettingsRecord::new(&store.get("/a").unwrap(), &Default::default(), index, None, false);
    let origins = [(Key::parse("/a/tls").unwrap(), ReportedOrigin::FirstValue)].into();
    let keys = KeyReport { origins, ..KeyReport::default() }.encode();
    record.submit(&store, &dir(), "/_spinney/settings/%2Fa/1", &keys).wait().unwrap();

    let saved = record::load_saved(&store, &dir(), &SavedState { index, record: Some("1".to_owned()) });
    assert_eq!(saved.unwrap().child("_first_values").unwrap().text(), Some("format 1\n"));

    for (reason, floor) in [("was this directory used?", Index::default()), ("a typo", index)] {
        let problem = Problem { key: dir(), index: store.index(), reason: reason.to_owned() };
        let request = FallbackRequest { directory: dir(), problem, cached: Vec::new() };
        assert_eq!(crate::settings::plan_for_mirror(&store, &request).floor, Some(floor), "{reason}");
    }
}

#[test]
fn an_origin_is_stored_as_its_name_even_if_it_is_unknown() {
    for (origin, name) in [
        (ReportedOrigin::Default, "default"),
        (ReportedOrigin::File, "file"),
        (ReportedOrigin::EnvironmentDefault, "environment-default"),
        (ReportedOrigin::FirstValue, "first-value"),
        (ReportedOrigin::Store, "store"),
        (ReportedOrigin::Environment, "environment"),
        (ReportedOrigin::Override, "override"),
        (ReportedOrigin::Unknown("vault".to_owned()), "vault"),
    ] {
        let bytes = codec::encode(&name);
        assert_eq!(codec::encode(&origin), bytes, "{name}");
        assert!(codec::decode::<ReportedOrigin>(&bytes).unwrap() == origin, "{name}");
    }
}
