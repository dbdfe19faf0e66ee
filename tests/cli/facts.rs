//! The commands treat each key as what it is: data, kept alive, part of a queue, or secret.

use std::fs;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::http::Running;
use spinney::settings::Secret;
use spinney::{Claim, Queue, Store, TaskState};
use tempfile::TempDir;

use crate::history::serve;
use crate::own::{Outcome, run};
use crate::servers::patient_client;
use crate::support::{backup_of, directory, register};

const LONG: Duration = Duration::from_secs(600);

/// A store with a server, and a directory in which commands run.
struct Site {
    store: Store,
    url: String,
    scratch: TempDir,
    _server: Running,
}

impl Site {
    fn new() -> Self {
        let store = Store::in_memory();
        let (server, url) = serve(&store);
        Self { store, url, scratch: directory(), _server: server }
    }

    /// Runs the command `line`. Its editor runs the script `editor.sh`.
    fn run(&self, line: &str, stdin: &str) -> Outcome {
        let mut command = patient_client();
        command
            .current_dir(self.scratch.path())
            .env("VISUAL", "sh editor.sh")
            .args(["--endpoints", &self.url]);
        run(command, &Vec::from_iter(line.split(' ')), stdin)
    }

    /// Runs a command that must succeed, and returns its stdout.
    fn good(&self, line: &str) -> String {
        self.good_with(line, "")
    }

    fn good_with(&self, line: &str, stdin: &str) -> String {
        let (code, out, err) = self.run(line, stdin);
        assert_eq!(code, 0, "{line}: {out}{err}");
        out
    }

    /// Edits the directory `key` with a script for `sed`.
    fn edit(&self, key: &str, script: &str) -> Outcome {
        let editor = format!("sed '{script}' \"$1\" > edited && cat edited > \"$1\"");
        fs::write(self.scratch.path().join("editor.sh"), editor).unwrap();
        self.run(&format!("edit {key}"), "")
    }

    /// Saves a backup, and returns the start of the command that restores a directory from it.
    fn backup(&self) -> String {
        self.good("snapshot save all.snap");
        format!("snapshot restore {} --yes --prefix", self.scratch.path().join("all.snap").display())
    }

    fn push(&self, dir: &str, tasks: &[u32]) {
        let queue = self.store.queue::<u32>(dir).unwrap();
        tasks.iter().for_each(|task| queue.push(task).wait().unwrap());
    }

    /// Checks that the command masks each secret, which begins with `hunter`, and that there is one.
    #[track_caller]
    fn masks(&self, line: &str) {
        let (_, out, err) = self.run(line, "");
        assert_masked(&(out + &err));
    }
}

#[track_caller]
fn assert_masked(shown: &str) {
    assert!(shown.contains("[secret]") && !shown.contains("hunter"), "{shown}");
}

/// Finishes all tasks of a queue, and returns them.
fn drain(store: &Store, dir: &str) -> Vec<u32> {
    let queue = store.queue::<u32>(dir).unwrap();
    let mut tasks = Vec::new();
    for _ in store.list(format!("{dir}/order")).unwrap() {
        let claim = queue.claim().wait().unwrap();
        tasks.push(*claim.task());
        store.transact(|txn| txn.finish(&claim)).wait().unwrap();
    }
    tasks
}

#[test]
fn an_edited_key_with_a_ttl_is_data_and_a_key_that_is_kept_alive_is_not() {
    let site = Site::new();
    site.good("set --ttl 600 /site/banner sunday");
    let before = site.store.index();
    site.good("update --ttl 600 /site/banner monday");
    let _host = register(&site.store, "/site/host", "up", LONG);
    let banner = |dir: &str| site.store.get(format!("{dir}/banner")).unwrap().text().unwrap().to_owned();

    let (code, _, err) = site.run("export /site", "");
    assert!(code == 1 && err.contains("1 key with a TTL"), "{err}");
    let diff = site.good(&format!("diff /site --from {before}"));
    assert_eq!(diff, "- /site/banner = \"sunday\"\n+ /site/banner = \"monday\"\n");

    site.good_with("import --yes /copy -", &site.good("export --all /site"));
    assert!(banner("/copy") == "monday" && site.store.get("/copy/host").is_err());
    site.good_with("import --yes /site -", r#"{"banner": "friday"}"#);
    assert_eq!(banner("/site"), "friday");
    assert_eq!(site.run("import --yes /site -", r#"{"host": "down"}"#).0, 1);

    site.good("set --ttl 600 /site/banner sunday");
    site.good("update --ttl 600 /site/banner monday");
    let other = Site::new();
    other.good(&format!("{} /site", site.backup()));
    assert!(
        other.store.get("/site/banner").unwrap().deadline().is_some()
            && other.store.get("/site/host").is_err()
    );
}

#[test]
fn a_queue_below_the_named_directory_is_left_alone() {
    let site = Site::new();
    site.store.set("/shop/port", 80).unwrap();
    site.push("/shop/mail", &[1, 2]);
    let (file, restore, index) = (site.good("export /shop"), site.backup(), site.store.index());
    assert_eq!(site.good_with("import --yes --prune /shop -", &file), "/shop already matches the file\n");
    assert_eq!(drain(&site.store, "/shop/mail"), [1, 2]);

    for waiting in [&[][..], &[3]] {
        for (line, stdin) in [
            ("import --yes /shop -", file.as_str()),
            ("import --yes --prune /shop -", &file),
            ("import --yes --prune --hidden /shop -", r#"{"port": 80}"#),
            (&format!("{restore} /shop --prune"), ""),
            (&format!("revert /shop --to {index}"), ""),
        ] {
            site.store.set("/shop/port", 81).unwrap();
            site.push("/shop/mail", waiting);
            let out = site.good_with(line, stdin);
            assert!(out.contains("left the queue /shop/mail alone"), "{line}: {out}");
            assert_eq!(site.store.get("/shop/port").unwrap().text(), Some("80"), "{line}");
            assert_eq!(drain(&site.store, "/shop/mail"), waiting, "{line}");
        }
    }
    let out = site.good(&format!("revert /shop --to {index} --dry-run"));
    assert!(out.contains("left the queue /shop/mail alone"), "{out}");

    site.push("/shop/mail", &[4]);
    let (code, out, err) = site.edit("/shop", "/mail/d; s/80/82/");
    assert!(code == 0 && out.contains("left the queue /shop/mail alone"), "{out}{err}");
    assert_eq!(drain(&site.store, "/shop/mail"), [4]);
}

#[test]
fn a_named_queue_is_replaced_and_its_inside_is_refused() {
    let site = Site::new();
    site.push("/mail", &[1, 2]);
    let (file, restore) = (site.good("export /mail"), site.backup());
    drain(&site.store, "/mail");

    for (line, stdin) in [("import --yes /mail -", file.as_str()), (&format!("{restore} /mail"), "")] {
        site.push("/mail", &[3]);
        let _claim = site.store.queue::<u32>("/mail").unwrap().claim().wait().unwrap();
        site.good_with(line, stdin);
        site.push("/mail", &[4]);
        assert_eq!(drain(&site.store, "/mail"), [1, 2, 4], "{line}");
    }

    for line in
        ["import --yes /mail/tasks -", "import --yes /mail/claims/new -", &format!("{restore} /mail/order")]
    {
        let (code, _, err) = site.run(line, r#"{"a": 1}"#);
        assert!(code == 1 && err.contains("belongs to the queue /mail,"), "{line}: {err}");
    }
    let (code, _, err) = site.run("import --yes /mail -", r#"{"tasks": {"a": 1}}"#);
    assert!(code == 1 && err.contains("only some of its keys"), "{err}");

    let cut = r#"{"_spinney_queue": "2", "order": {"00000000000000000001": "2/a//5//0/0/0/waiting"}}"#;
    let (code, _, err) = site.run("import --yes /mail -", cut);
    assert!(code == 1 && err.contains("the task a, but not its content"), "{err}");

    site.store.set("/shop/order/first", "a book").unwrap();
    let (code, _, err) = site.run("import --yes /shop -", &file);
    assert!(code == 1 && err.contains("/shop/order holds other data"), "{err}");
}

#[test]
fn a_copied_queue_is_a_queue_with_its_tasks_in_their_order() {
    let old = Site::new();
    old.store.txn().advance_index(1_000).commit().unwrap();
    old.push("/shop/drained", &[9]);
    drain(&old.store, "/shop/drained");
    old.push("/shop/mail", &[1, 2, 3]);

    let (file, all) = (old.good("export /shop"), old.good("export --all --format yaml /shop"));
    for (line, stdin) in [
        ("import --yes /shop -", file.as_str()),
        ("import --yes --format yaml /shop -", &all),
        (&format!("{} /", old.backup()), ""),
    ] {
        let new = Site::new();
        new.good_with(line, stdin);
        assert_eq!(new.store.index().get() > 1_000, stdin == all, "only --all raises the index");
        new.push("/shop/mail", &[4]);
        let out = new.good_with("import --yes --prune /shop -", "{}");
        assert!(out.contains("queue /shop/mail alone") && out.contains("queue /shop/drained alone"), "{out}");
        assert_eq!(drain(&new.store, "/shop/mail"), [1, 2, 3, 4], "{line}");
    }

    let data = old.scratch.path().join("data");
    let (code, _, err) =
        run(patient_client(), &["import", "--yes", "--data-dir", data.to_str().unwrap(), "/", "-"], &file);
    assert_eq!(code, 0, "{err}");
    assert_eq!(drain(&Store::open(data).unwrap(), "/mail"), [1, 2, 3]);
}

#[test]
fn a_queue_in_an_export_of_0_11_is_recognised_and_two_empty_lists_are_not() {
    let site = Site::new();
    let file = r#"{
        "mail": {
            "claims": {"00000000000000000022": "1 1 4"},
            "order": {"00000000000000000022": "1a2b3c4d5e60123456789abcdef"},
            "tasks": {"1a2b3c4d5e60123456789abcdef": "7"},
            "workers": {}
        },
        "app": {"order": [], "tasks": []}
    }"#;
    site.good_with("import --yes / -", file);
    assert!(site.store.get("/mail/claims").is_err());
    assert_eq!(tasks(&site.store.queue("/mail").unwrap())[0].attempts, 1);
    assert_eq!(drain(&site.store, "/mail"), [7]);
    assert!(site.good_with("import --yes / -", file).contains("left the queue /mail alone"));

    site.good_with("import --yes / -", r#"{"app": {"tasks": ["a"]}}"#);
    assert_eq!(site.store.get("/app/tasks/0").unwrap().text(), Some("a"));
}

fn claim(queue: &Queue<u32>) -> Claim<u32> {
    queue.try_claim().wait().unwrap().expect("a task is free")
}

fn tasks(queue: &Queue<u32>) -> Vec<spinney::queue::Task<u32>> {
    queue.tasks().unwrap().map(Result::unwrap).collect()
}

/// Fills `/shop/mail` with a failed, a running, a blocked and a delayed task, and ready ones with awkward ids.
fn with_all_states(site: &Site) -> (Queue<u32>, Claim<u32>) {
    site.store.txn().advance_index(1_000).commit().unwrap();
    let queue = site.store.queue::<u32>("/shop/mail").unwrap();
    queue.task(&1).id("a/b").group("g/1").push().wait().unwrap();
    let failed = claim(&queue);
    site.store.transact(|txn| txn.fail(&failed, "no /such\n\"file\": ü")).wait().unwrap();
    queue.task(&2).id("_running").group("g/1").push().wait().unwrap();
    drop(claim(&queue));
    let running = claim(&queue);
    queue.task(&3).group("g/1").push().wait().unwrap();
    queue.task(&4).after(LONG).push().wait().unwrap();
    for id in ["50%", "%2F", "with space", "größe", "..", "_secrets", "_spinney_queue", "0", "true", "a.b"]
    {
        queue.task(&5).id(id).push().wait().unwrap();
    }
    (queue, running)
}

#[test]
fn a_copy_keeps_the_state_of_each_task_and_frees_a_running_one() {
    let old = Site::new();
    let (queue, running) = with_all_states(&old);
    let mut expected = tasks(&queue);
    expected[1].state = TaskState::Ready;

    // These ids look like a list.
    let numbered = old.store.queue::<u32>("/shop/numbered").unwrap();
    (0..2).for_each(|id| drop(numbered.task(&id).id(id.to_string()).push().wait().unwrap()));

    let mut copies = vec![(format!("{} /shop", old.backup()), String::new())];
    for (format, flags) in [("json", ""), ("json", " --all"), ("yaml", ""), ("toml", "")] {
        let file = old.good(&format!("export --format {format}{flags} /shop"));
        copies.push((format!("import --yes --format {format} /shop -"), file));
    }
    for (line, file) in copies {
        assert!(old.good_with(&line, &file).contains("already"), "{line}");
        assert!(running.lock().is_held());

        let new = Site::new();
        new.good_with(&line, &file);
        assert!(new.good_with(&line, &file).contains("already"), "{line}");
        let copy = new.store.queue::<u32>("/shop/mail").unwrap();
        assert_eq!(tasks(&copy), expected, "{line}");
        assert_eq!(tasks(&new.store.queue("/shop/numbered").unwrap()), tasks(&numbered), "{line}");
        assert_eq!(drain(&new.store, "/shop/numbered"), [0, 1]);

        let held = claim(&copy);
        assert_eq!((held.id(), held.attempts()), ("_running", 3));
        assert!(held.lock().token() > running.lock().token(), "{line}");
        assert_eq!(claim(&copy).id(), "50%", "the group still blocks its next task");
    }
}

#[test]
fn the_tokens_of_a_task_keep_growing_in_a_younger_store() {
    let old = Site::new();
    let (_queue, running) = with_all_states(&old);
    let file = old.good("export /shop/mail");

    let new = Site::new();
    let queue = new.store.queue::<u32>("/mail").unwrap();
    let mut tokens = vec![running.lock().token()];
    let mut finish = |store: &Store, queue: &Queue<u32>| {
        let held = claim(queue);
        assert_eq!(held.id(), "_running");
        tokens.push(held.lock().token());
        store.transact(|txn| txn.finish(&held)).wait().unwrap();
    };
    for is_younger in [true, false] {
        assert_eq!(new.good_with("import --yes /mail -", &file).contains("the index rises"), is_younger);
        finish(&new.store, &queue);
    }
    new.good_with("import --yes /mail -", &file);
    let (index, backup) = (new.store.index(), backup_of(&new.store));
    finish(&new.store, &queue);
    new.store.revert("/mail", index).wait().unwrap();
    finish(&new.store, &queue);

    let data = new.scratch.path().join("data");
    Store::restore(&backup[..], &data).unwrap();
    let restored = Store::open(data).unwrap();
    finish(&restored, &restored.queue("/mail").unwrap());
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[test]
fn the_mark_of_a_queue_names_the_form_of_its_tickets() {
    let site = Site::new();
    let mark = || {
        serde_json::from_str::<serde_json::Value>(&site.good("export /mail")).unwrap()["_spinney_queue"]
            .take()
    };
    site.push("/mail", &[1]);
    assert_eq!(mark(), "1");
    let _running = claim(&site.store.queue("/mail").unwrap());
    assert_eq!(mark(), "2");

    for export in ["export /mail", "export --all /mail"] {
        let newer = site.good(export).replace(r#""_spinney_queue": "2""#, r#""_spinney_queue": "3""#);
        let (code, _, err) = site.run("import --yes /copy -", &newer);
        assert!(code == 1 && err.contains("unknown format") && site.store.get("/copy").is_err(), "{err}");
    }
}

/// While a member of 0.11 is left, writes record no facts, and its own `export` marks nothing.
#[test]
fn a_queue_without_facts_is_recognised_by_a_ticket_of_form_2() {
    let site = Site::new();
    let ticket = "2/a%2Fb/g/5//1/0/7/claimed/ff";
    let file = format!(r#"{{"order": {{"00000000000000000022": "{ticket}"}}, "tasks": {{"a/b": "7"}}}}"#);
    site.good_with("import --yes /mail -", &file);
    assert!(site.good_with("import --yes --prune / -", "{}").contains("left the queue /mail alone"));
    assert_eq!(drain(&site.store, "/mail"), [7]);
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Login {
    user: String,
    password: Secret<String>,
}

fn login(password: &str) -> Login {
    Login { user: "amy".to_owned(), password: password.to_owned().into() }
}

/// Returns a site with secrets in settings, in a table and in a task below `/all`.
fn with_secrets() -> Site {
    let site = Site::new();
    site.store.txn().set("/all/app/user", "amy").set("/all/app/password", "hunter1").commit().unwrap();
    drop(site.store.settings::<Login>("/all/app").start().wait().unwrap());
    site.store.table("/all/logins").unwrap().insert("a", &login("hunter2")).wait().unwrap();
    site.store.queue("/all/mail").unwrap().push(&login("hunter3")).wait().unwrap();
    site
}

#[test]
fn the_secrets_of_a_removed_table_stay_masked() {
    let site = with_secrets();
    let index = site.store.index();
    site.good("rm --recursive /all/logins");
    site.masks("history /all/logins");
    site.masks(&format!("diff /all --from {index}"));
    site.masks(&format!("tree /all/logins --at {index}"));
    site.masks(&format!("revert /all --to {index} --dry-run"));
    assert!(site.good("history --reveal /all/logins").contains("hunter2"));
    site.masks(&format!("undo {}", index.next()));
}

#[test]
fn secrets_stay_masked_in_a_store_that_lacks_their_tables_and_settings() {
    let old = with_secrets();
    let mut copies = vec![(format!("{} /all", old.backup()), String::new())];
    for (format, flags) in [("json", ""), ("json", " --all"), ("yaml", ""), ("toml", " --all")] {
        let file = old.good(&format!("export --format {format}{flags} /all"));
        copies.push((format!("import --yes --format {format} /all -"), file));
    }

    for (line, file) in copies {
        let new = Site::new();
        let plan = new.good_with(&line, &file);
        assert_masked(&plan);
        assert!(plan.contains("amy"), "{plan}");
        new.good("rm --recursive /all/logins/_secrets");
        new.masks("tree /all");
        assert_eq!(new.good("get /all/app/password"), "hunter1\n");
        assert_eq!(new.good("export /all").matches("hunter").count(), 3);
    }
}

#[test]
fn a_flat_file_and_a_file_of_entries_carry_their_secrets() {
    let site = with_secrets();
    site.store
        .txn()
        .set("/json/_secrets/*", "")
        .set("/json/a%2Fb", r#"{"word":"hunter4"}"#)
        .commit()
        .unwrap();
    for (number, (flags, dir)) in [
        ("--format env", "/all/app"),
        ("--format env --env-prefix APP", "/all/app"),
        ("--format properties", "/all/app"),
        ("--entries", "/json"),
        ("--entries --format yaml", "/json"),
    ]
    .into_iter()
    .enumerate()
    {
        let file = site.good(&format!("export {flags} {dir}"));
        assert_masked(&site.good_with(&format!("import --yes {flags} /copy{number} -"), &file));
        site.masks(&format!("tree /copy{number}"));
    }

    let read: Login = serde_json::from_str(&site.good("export /all/app")).unwrap();
    assert!(read == login("hunter1"), "other programs see no mark");
}

#[test]
fn a_variable_that_repeats_a_secret_is_masked() {
    let site = with_secrets();
    for password in ["hunter1", "hunter5"] {
        let file = format!(
            "APP__PASSWORD={password}\nAPP__URL=db://amy:${{APP__PASSWORD}}@h\nAPP__USER=at-$APP__URL\n"
        );
        assert_masked(&site.good_with("import --yes --format env --env-prefix APP /all/app -", &file));
        site.masks("tree /all/app");
    }
}

#[test]
fn a_secret_variable_stays_masked_under_the_stored_spelling_of_its_name() {
    let site = with_secrets();
    let file = site.good("export --format env --env-prefix APP /all/app");
    site.store.set("/copy/Password", "none").unwrap();
    assert_masked(&site.good_with("import --yes --format env --env-prefix APP /copy -", &file));
    site.masks("tree /copy");
}

#[test]
fn a_write_over_a_copied_secret_shows_no_value() {
    let site = with_secrets();
    site.good_with("import --yes /copy -", &site.good("export /all/app"));
    let before = site.store.index();
    site.masks("set /copy/password hunter5");
    site.masks("set --swap-with-value wrong /copy/password hunter6");
    assert_masked(&site.good_with("import --yes /copy -", r#"{"password": "hunter7"}"#));
    site.masks(&format!("revert /copy --to {before}"));
    site.masks("rm /copy/password");
    site.masks("history /copy");
}

#[test]
fn a_renamed_secret_stays_masked_even_if_the_edit_is_taken_back() {
    let site = with_secrets();
    let (code, out, err) = site.edit("/all/app", "s/password/passwort/");
    assert_eq!(code, 0, "{err}");
    assert_masked(&out);
    assert_masked(&site.good_with("import --yes --prune /all/app -", r#"{"word": "hunter1"}"#));
    site.masks("tree /all/app");
    site.masks("history /all/app");

    // A mirror's guard sees an edit only after it is stored.
    site.store.txn().set("/guarded/user", "amy").set("/guarded/password", "hunter8").commit().unwrap();
    let mirror = Store::connector([&site.url]).request_timeout(LONG).connect().unwrap();
    let _live = mirror.settings::<Login>("/guarded").guard().start().wait().unwrap();
    let (code, out, err) =
        site.run("import --yes --prune /guarded -", r#"{"user": "amy", "word": "hunter8"}"#);
    assert!(code != 0 && site.store.get("/guarded/word").is_err(), "{out}{err}");
    assert_masked(&(out + &err));
    site.masks("history /guarded");
}

#[test]
fn a_restore_that_raises_the_index_succeeds_with_secrets_and_without_settings() {
    let old = Site::new();
    old.store.txn().advance_index(1_000).commit().unwrap();
    old.store.table("/logins").unwrap().insert("a", &login("hunter2")).wait().unwrap();
    old.push("/mail", &[1]);
    old.store.create_in_order("/log", "line").unwrap();
    assert_masked(&Site::new().good(&format!("{} /", old.backup())));
}

#[test]
fn the_marks_of_a_table_mask_an_entry_that_was_renamed_in_the_file() {
    let site = Site::new();
    let file = "[_secrets]\ntoken = \"\"\n[renamed]\ntoken = \"hunter2\"\nurl = \"https://example.com\"\n";
    let (code, out, err) = site.run("import --yes --format toml /hooks -", file);
    let shown = out + &err;
    assert!(
        code == 0 && shown.contains("example.com") && !shown.contains("hunter2") && !shown.contains("%5F"),
        "{shown}"
    );
}
