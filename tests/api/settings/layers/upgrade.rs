//! Stored variants keep the values that version 0.6 or 0.7 has given them.
//!
//! These tests imitate the earlier runs.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::settings::{Live, Secret};
use spinney::{Error, Store};

use super::assert_contains;
use super::files::Files;
use crate::support::wait_until;

const RECORD: &str = "/_spinney/settings/%2Fapp/1";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Listen {
    #[serde(alias = "web")]
    Http {
        allow: Option<String>,
        key: Option<Secret<String>>,
    },
    Grpc {
        allow: Option<String>,
        key: Option<Secret<String>>,
    },
    Strict {
        allow: String,
        key: Secret<String>,
    },
}

/// An enum with one variant is merged key by key, as all enums were in 0.6.
#[derive(Deserialize)]
#[serde(untagged)]
enum AsIn06 {
    Any {
        #[serde(rename = "key")]
        _key: Option<Secret<String>>,
    },
}

fn grpc(allow: Option<&str>, key: Option<&str>) -> Listen {
    Listen::Grpc { allow: allow.map(Into::into), key: key.map(|key| key.to_owned().into()) }
}

struct Program {
    store: Store,
    files: Files,
}

impl Program {
    fn new(file: Value, stored: Value) -> Self {
        let store = Store::in_memory();
        store.txn().write("/app", &stored).commit().unwrap();
        Self { store, files: Files::new(&[file]) }
    }

    /// Leaves the record of an earlier version that has read the settings as `T`.
    fn after_run_as<T: DeserializeOwned + Send + Sync + 'static>(file: Value, stored: Value) -> Self {
        let program = Self::new(file, stored);
        program.stop(program.start::<T>().unwrap());
        let mut record = program.store.get(RECORD).unwrap().value().to_vec();
        let list = record.windows(10).position(|name| name == b"variants-1").unwrap();
        record[list] = b'x';
        program.store.put(RECORD).value(record).send().unwrap();
        program
    }

    fn start<T: DeserializeOwned + Send + Sync + 'static>(&self) -> Result<Live<T>, Error> {
        self.files.add_to(self.store.settings("/app")).start().wait()
    }

    fn stop<T>(&self, live: Live<T>) {
        drop(live);
        wait_until("the record has ended", || self.store.get(RECORD).unwrap().value()[0] == 2);
        wait_until("the warnings have ended", || self.warnings().is_empty());
    }

    /// Also checks that a guess about version 0.6 fires no alert.
    #[track_caller]
    fn assert_warns(&self, warning: &str) {
        assert_contains(self.warnings(), warning);
        #[cfg(feature = "http")]
        if self.warnings().contains("as it would in") {
            assert_contains(
                crate::settings::keys::Api::start(&self.store).metrics(),
                "\nspinney_warnings 0\n",
            );
        }
    }

    fn warnings(&self) -> String {
        self.store.status().warnings.concat()
    }

    /// Starts twice, because the second start has only the record of this version.
    #[track_caller]
    fn assert_reads(&self, expected: &Listen, warning: Option<&str>) {
        for _ in 0..2 {
            let live = self.start::<Listen>().unwrap();
            assert_eq!(*live.load(), *expected);
            match warning {
                Some(warning) => self.assert_warns(warning),
                None => assert_eq!(self.warnings(), ""),
            }
            self.stop(live);
        }
    }
}

fn staff() -> Value {
    json!({"kind": "Http", "allow": "staff"})
}

#[test]
fn the_same_keys_keep_the_meaning_of_the_version_that_ran_last() {
    let of_0_6 = Program::after_run_as::<AsIn06>(staff(), json!({"kind": "Grpc"}));
    of_0_6.assert_reads(&grpc(Some("staff"), None), Some("still takes /app/allow from the file"));
    Program::after_run_as::<Listen>(staff(), json!({"kind": "Grpc"})).assert_reads(&grpc(None, None), None);
    Program::new(staff(), json!({"kind": "Grpc"})).assert_reads(&grpc(None, None), None);
}

#[test]
fn the_encoding_of_an_inheritance_is_stable() {
    let program = Program::after_run_as::<AsIn06>(staff(), json!({"kind": "Grpc"}));
    let _live = program.start::<Listen>().unwrap();
    let record = program.store.get(RECORD).unwrap();
    let entry = format!("/_spinney/variants-1/kept/{}\0", crc32fast::hash(b"/kind\0Http\0Grpc/allow"));
    assert_contains(String::from_utf8_lossy(record.value()), &entry);
}

#[test]
fn a_record_with_inherited_fields_does_not_expire() {
    let program = Program::after_run_as::<AsIn06>(staff(), json!({"kind": "Grpc"}));
    let without_inheritance = program.store.get(RECORD).unwrap();
    program.stop(program.start::<Listen>().unwrap());

    // This store has never had the directories, as if a variable had switched the variant.
    let store = Store::in_memory();
    let other = "/_spinney/settings/%2Fother/1";
    store.put(RECORD).value(program.store.get(RECORD).unwrap().value().to_vec()).send().unwrap();
    store.put(other).value(without_inheritance.value().to_vec()).send().unwrap();
    let _sweeps = store.settings::<u32>("/unrelated").defaults(0).start().wait().unwrap();
    wait_until("the sweep has run", || store.get(other).unwrap().deadline().is_some());
    assert_eq!(store.get(RECORD).unwrap().deadline(), None);
}

#[test]
fn the_warning_ends_once_the_inherited_fields_are_stored() {
    let program = Program::after_run_as::<AsIn06>(staff(), json!({"kind": "Grpc"}));
    let live = program.start::<Listen>().unwrap();
    live.update(|listen| *listen = grpc(Some("all"), None)).wait().unwrap();
    assert_eq!(program.warnings(), "");
    program.stop(live);
    program.assert_reads(&grpc(Some("all"), None), None);
}

#[test]
fn an_inheritance_outlasts_a_run_without_its_file_and_covers_no_new_field() {
    let program = Program::after_run_as::<AsIn06>(staff(), json!({"kind": "Grpc"}));
    program.stop(program.start::<Listen>().unwrap());
    program.files.write(0, json!({}));
    program.assert_reads(&grpc(None, None), None);
    program.files.write(0, json!({"kind": "Http", "allow": "staff", "key": "new"}));
    program.assert_reads(&grpc(Some("staff"), None), Some("still takes /app/allow from"));
}

#[test]
fn a_tag_that_was_edited_after_the_last_run_inherits_nothing() {
    let program = Program::after_run_as::<AsIn06>(staff(), json!({"kind": "Http"}));
    program.store.set("/app/kind", "Grpc").unwrap();
    program.assert_reads(&grpc(None, None), Some("does not take /app/allow"));
}

#[test]
fn a_file_that_was_edited_after_the_last_run_passes_on_nothing() {
    for (before, after) in [
        (json!({"kind": "Grpc", "allow": "all", "port": 1}), staff()),
        (json!({"kind": "Grpc", "allow": "all"}), json!({"kind": "Http", "allow": "staff", "port": 1})),
    ] {
        let program = Program::after_run_as::<Listen>(before, json!({"kind": "Grpc"}));
        program.files.write(0, after);
        program.assert_reads(&grpc(None, None), Some("does not take /app/allow"));
    }
}

#[test]
fn the_last_good_values_keep_their_inherited_fields() {
    let program = Program::after_run_as::<AsIn06>(staff(), json!({"kind": "Grpc"}));
    program.store.set("/app/kind", "typo").unwrap();
    program.assert_reads(&grpc(Some("staff"), None), Some("still takes /app/allow"));
}

#[test]
fn an_enum_with_a_secret_keeps_the_fields_that_its_run_must_have_read() {
    let required = Program::after_run_as::<AsIn06>(staff(), json!({"kind": "Strict", "key": "k"}));
    let strict = Listen::Strict { allow: "staff".into(), key: "k".to_owned().into() };
    required.assert_reads(&strict, Some("still takes /app/allow"));

    let file = json!({"kind": "Http", "allow": "staff", "key": "k"});
    let secret = Program::after_run_as::<AsIn06>(file.clone(), json!({"kind": "Grpc"}));
    secret.assert_reads(&grpc(Some("staff"), Some("k")), Some("still takes /app/allow, /app/key"));
    Program::after_run_as::<Listen>(file, json!({"kind": "Grpc"})).assert_reads(&grpc(None, None), None);
}

#[test]
fn a_record_that_cannot_decide_gives_the_value_of_0_7_and_a_warning() {
    let program = Program::after_run_as::<AsIn06>(staff(), json!({"kind": "Grpc", "key": "k"}));
    program.assert_reads(&grpc(None, Some("k")), Some("does not take /app/allow from the file"));
    program.files.write(0, json!({"kind": "Http"}));
    program.assert_reads(&grpc(None, Some("k")), None);
}

#[test]
fn a_deleted_secret_is_not_replaced_by_that_of_another_variant() {
    let stored = json!({"kind": "Strict", "allow": "all", "key": "own"});
    let program = Program::after_run_as::<Listen>(json!({"kind": "Http", "key": "other"}), stored.clone());
    program.store.delete("/app/key").unwrap();
    program.assert_reads(&Listen::deserialize(stored).unwrap(), Some("/app/key: the key is missing"));
}

#[test]
fn an_alias_of_a_variant_keeps_its_fields() {
    let file = json!({"kind": "web", "allow": "staff"});
    let expected = Listen::Http { allow: Some("staff".into()), key: None };
    Program::after_run_as::<AsIn06>(file.clone(), json!({"kind": "Http"})).assert_reads(&expected, None);
    Program::new(file, json!({"kind": "Http"})).assert_reads(&expected, None);
}
