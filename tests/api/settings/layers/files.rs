//! Several settings files.

use std::fs;
use std::path::PathBuf;

use serde::Deserialize;
use serde_json::{Value, json};
use spinney::settings::{Origin, SettingsBuilder};
use tempfile::TempDir;

use super::{App, Net, assert_contains, with_defaults};
use crate::any_store;
use crate::support::{directory, wait_until};

/// The files `0.json`, `1.json` and so on.
pub(super) struct Files {
    directory: TempDir,
    count: usize,
}

impl Files {
    pub(super) fn new(contents: &[Value]) -> Self {
        let files = Self { directory: directory(), count: contents.len() };
        contents.iter().enumerate().for_each(|(number, content)| files.write(number, content));
        files
    }

    pub(super) fn path(&self, number: usize) -> PathBuf {
        self.directory.path().join(format!("{number}.json"))
    }

    pub(super) fn write(&self, number: usize, text: impl ToString) {
        let draft = self.directory.path().join("draft");
        fs::write(&draft, text.to_string()).unwrap();
        fs::rename(draft, self.path(number)).unwrap();
    }

    pub(super) fn add_to<T: Send + Sync + 'static>(
        &self,
        settings: SettingsBuilder<T>,
    ) -> SettingsBuilder<T> {
        (0..self.count)
            .fold(settings, |settings, number| settings.file(self.path(number), str::parse::<Value>))
    }
}

#[test]
fn all_files_are_merged_and_followed() {
    let files = Files::new(&[json!({"network": {"host": "far", "port": 1}}), json!({"net": {"port": 2}})]);
    let store = any_store();
    let app = files.add_to(with_defaults(&store)).start().wait().unwrap();
    assert_eq!(app.load().net, Net { host: "far".into(), port: 2 });
    assert_eq!(app.origin("net/host"), Origin::File(files.path(0)));
    assert_eq!(app.origin("net/port"), Origin::File(files.path(1)));

    files.write(1, "{}");
    wait_until("the first file shows", || app.load().net.port == 1);
    files.write(0, "{}");
    wait_until("the defaults show", || *app.load() == App::default());
}

#[test]
fn an_invalid_file_holds_back_the_other_files_but_not_the_store() {
    let files = Files::new(&[json!({}), json!({})]);
    let store = any_store();
    let check = |app: &App| if app.workers > 0 { Ok(()) } else { Err("no workers") };
    let app = files.add_to(with_defaults(&store)).check(check).start().wait().unwrap();
    let expect_problem = |text: &str, key: &str, reason: &str| {
        files.write(0, text);
        wait_until(reason, || app.problem().is_some_and(|problem| problem.reason.contains(reason)));
        let problem = app.problem().unwrap();
        assert_eq!(problem.key, key);
        assert!(problem.reason.contains("0.json") && !problem.reason.contains("1.json"), "{problem}");
    };

    expect_problem(r#"{"workers": 0}"#, "/app", "no workers");
    expect_problem("{", "/app", "cannot be parsed");
    files.write(1, json!({"banner": "new"}));
    expect_problem(r#"{"workers": "many"}"#, "/app/workers", "not a whole number");
    app.update(|app| app.net.port = 81).wait().unwrap();
    assert_eq!((app.load().net.port, app.load().banner.as_deref()), (81, Some("hello")));

    files.write(0, json!({"workers": 3}));
    wait_until("the edits apply", || app.load().workers == 3 && app.problem().is_none());
    assert_eq!(app.load().banner.as_deref(), Some("new"));
}

#[test]
fn an_empty_or_missing_file_holds_nothing_back() {
    let files = Files::new(&[json!({})]);
    files.write(1, "# Nothing.");
    let store = any_store();
    let settings = files.add_to(with_defaults(&store)).file(files.path(1), str::parse::<toml::Table>);
    let app = settings.optional_file(files.path(2), str::parse::<toml::Table>).start().wait().unwrap();
    files.write(0, json!({"workers": 3}));
    wait_until("the edit applies", || app.load().workers == 3);
    assert_eq!(app.problem(), None);
}

#[test]
fn a_toml_error_has_its_cause_but_no_value() {
    let files = Files::new(&[]);
    let error = |text: &str| {
        files.write(0, text);
        with_defaults(&any_store())
            .file(files.path(0), str::parse::<toml::Table>)
            .start()
            .wait()
            .unwrap_err()
            .to_string()
    };
    assert_contains(error("a = 1\na = 2"), "line 2, column 1: duplicate key");
    for secret in ["sesame", "123456789012345678901234567890"] {
        assert!(!error(&format!("password = {secret}")).contains(secret));
    }
}

#[test]
fn null_removes_only_an_option() {
    #[derive(Deserialize)]
    struct Outer {
        #[serde(flatten)]
        app: App,
    }
    let files = Files::new(&[json!({"banner": null, "net": null, "workers": null})]);
    let store = any_store();
    let expected = App { banner: None, ..App::default() };
    assert_eq!(*files.add_to(with_defaults(&store)).start().wait().unwrap().load(), expected);
    let outer = files.add_to(store.settings::<Outer>("/app").defaults(App::default()));
    assert_eq!(outer.start().wait().unwrap().load().app, expected);
}

#[test]
fn a_refused_update_names_the_file_with_the_value() {
    let files = Files::new(&[json!({"limits": {"paid": 2}}), json!({"workers": 1})]);
    let store = any_store();
    let app = files.add_to(with_defaults(&store)).start().wait().unwrap();
    let error = app.update(|app| _ = app.limits.remove("paid")).wait().unwrap_err();
    assert_contains(error, &format!("delete this value in the file {}", files.path(0).display()));
}

#[cfg(target_os = "linux")]
#[test]
fn more_files_need_no_more_watchers() {
    if !crate::support::in_own_process() {
        return;
    }
    let files = Files::new(&vec![json!({}); 8]);
    let store = spinney::Store::in_memory();
    let _app = files.add_to(with_defaults(&store)).start().wait().unwrap();
    let targets =
        fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    assert_eq!(targets.filter(|target| target.as_os_str() == "anon_inode:inotify").count(), 1);
}
