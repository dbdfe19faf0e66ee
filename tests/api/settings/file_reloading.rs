//! Unusual files and deployments, and many settings that share the watcher of their store.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use spinney::Store;
use spinney::settings::{Live, SettingsBuilder};

use crate::support::{directory, wait_until};

type Numbers = BTreeMap<String, u32>;

/// Like a YAML parser, this returns `null` for a text that has only comments.
fn parse(text: &str) -> serde_json::Result<Value> {
    if text.lines().all(|line| line.is_empty() || line.starts_with('#')) {
        Ok(Value::Null)
    } else {
        text.parse()
    }
}

fn rate(rate: u32) -> String {
    json!({"rate": rate}).to_string()
}

fn replace(path: &Path, text: &str) {
    fs::write(path.with_extension("new"), text).unwrap();
    fs::rename(path.with_extension("new"), path).unwrap();
}

fn with_file(store: &Store, path: &Path) -> SettingsBuilder<Numbers> {
    store.settings("/app").defaults(json!({"rate": 0})).file(path, parse)
}

/// Creates a file with the rate 1, and follows it.
fn start(store: &Store, path: &Path) -> Live<Numbers> {
    replace(path, &rate(1));
    with_file(store, path).start().wait().unwrap()
}

fn wait_for(app: &Live<Numbers>, rate: u32) {
    wait_until(format_args!("the rate is {rate}"), || app.load()["rate"] == rate && app.problem().is_none());
}

#[test]
fn a_file_with_only_comments_has_no_values() {
    let (data, store) = (directory(), Store::in_memory());
    let path = data.path().join("app");
    replace(&path, "# rate: 5\n");
    let app = with_file(&store, &path).start().wait().unwrap();
    assert_eq!(app.load()["rate"], 0);

    replace(&path, &rate(5));
    wait_for(&app, 5);
    fs::write(&path, "# rate: 5\n").unwrap();
    wait_for(&app, 0);
}

#[cfg(target_os = "linux")]
#[test]
fn a_truncated_file_keeps_its_values_but_a_rename_can_empty_it() {
    let (data, store) = (directory(), Store::in_memory());
    let path = data.path().join("app");
    let app = start(&store, &path);
    fs::write(&path, "").unwrap();
    wait_until("the file is refused", || {
        app.problem().is_some_and(|it| it.reason.contains("emptied in place"))
    });
    assert_eq!(app.load()["rate"], 1);

    replace(&path, "# Nothing.");
    wait_for(&app, 0);
}

/// `tar x` sets the modification times after it has written the files.
#[test]
fn a_new_modification_time_is_not_an_unfinished_write() {
    let (data, store) = (directory(), Store::in_memory());
    let path = data.path().join("app");
    let app = start(&store, &path);
    for (number, touched) in [(2, data.path()), (3, &path)] {
        fs::remove_file(&path).unwrap();
        fs::write(&path, rate(number)).unwrap();
        File::open(touched).unwrap().set_modified(UNIX_EPOCH).unwrap();
        wait_for(&app, number);
    }
}

#[test]
fn a_pipe_keeps_its_values_while_other_files_reload() {
    let (data, store) = (directory(), Store::in_memory());
    let path = data.path().join("app");
    replace(&path, &rate(1));
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(br#"{"pin": 7}"#).unwrap();
    drop(writer);
    let app = with_file(&store, &path)
        .file(format!("/dev/fd/{}", reader.as_raw_fd()), parse)
        .start()
        .wait()
        .unwrap();
    drop(reader);

    replace(&path, &rate(2));
    wait_for(&app, 2);
    assert_eq!(app.load()["pin"], 7);
}

/// Root can watch any directory, so the watcher's unit tests inject this failure too.
#[test]
fn a_file_is_followed_in_a_directory_that_cannot_be_listed() {
    let (data, store) = (directory(), Store::in_memory());
    let path = data.path().join("app");
    fs::set_permissions(&data, PermissionsExt::from_mode(0o311)).unwrap();
    let app = start(&store, &path);
    replace(&path, &rate(2));
    wait_for(&app, 2);
    fs::set_permissions(&data, PermissionsExt::from_mode(0o700)).unwrap();
}

#[test]
fn a_blocked_parser_delays_no_other_settings() {
    let (data, store) = (directory(), Store::in_memory());
    let path = data.path().join("app");
    let quick = start(&store, &path);
    let (enter, entered) = crossbeam_channel::unbounded();
    let (release, released) = crossbeam_channel::unbounded::<()>();
    let parse_slowly = move |text: &str| {
        if text == rate(2) {
            enter.send(()).unwrap();
            let _ = released.recv();
        }
        parse(text)
    };
    let slow = store.settings("/slow").file(&path, parse_slowly).start().wait().unwrap();

    replace(&path, &rate(2));
    entered.recv_timeout(Duration::from_secs(60)).unwrap();
    replace(&path, &rate(3));
    wait_for(&quick, 3);
    drop(release);
    wait_for(&slow, 3);
}

#[cfg(target_os = "linux")]
#[test]
fn two_settings_follow_one_file_under_different_names() {
    let (data, store) = (directory(), Store::in_memory());
    let [path, link] = ["app", "link"].map(|name| data.path().join(name));
    let first = start(&store, &path);
    fs::hard_link(&path, &link).unwrap();
    let second = with_file(&store, &link).start().wait().unwrap();

    fs::write(&link, rate(2)).unwrap();
    wait_for(&first, 2);
    wait_for(&second, 2);
    drop(first);
    fs::write(&path, rate(3)).unwrap();
    wait_for(&second, 3);
}

#[cfg(target_os = "linux")]
#[test]
fn the_settings_of_a_store_share_one_watcher_that_ends_with_them() {
    if !crate::support::in_own_process() {
        return;
    }
    let instances = || {
        let targets =
            fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
        targets.filter(|target| target.as_os_str() == "anon_inode:inotify").count()
    };
    let threads = || {
        let names = crate::support::store_threads().into_iter().map(|(_, name)| name);
        names.filter(|name| name == "spinney-files" || name == "spinney-reload").count()
    };
    let (data, store) = (directory(), Store::in_memory());
    let paths = Vec::from_iter((0..8).map(|number| data.path().join(number.to_string())));

    for _ in 0..2 {
        let mut apps = Vec::from_iter(paths.iter().map(|path| start(&store, path)));
        assert_eq!(instances(), 1);
        apps.truncate(4);
        paths.iter().for_each(|path| replace(path, &rate(2)));
        apps.iter().for_each(|app| wait_for(app, 2));
        wait_until("idle settings have no thread of their own", || threads() == 1);

        drop(apps);
        wait_until("the watcher ends", || instances() == 0 && threads() == 0);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn each_name_of_a_file_waits_for_the_writer() {
    let (data, store) = (directory(), Store::in_memory());
    let [path, link] = ["app", "link"].map(|name| data.path().join(name));
    let _first = start(&store, &path);
    fs::hard_link(&path, &link).unwrap();
    let second = with_file(&store, &link).start().wait().unwrap();

    let mut writer = File::create(&path).unwrap();
    writer.write_all(rate(2).as_bytes()).unwrap();
    wait_until("the writer is a problem", || second.problem().is_some());
    assert_eq!(second.load()["rate"], 1);
    drop(writer);
    wait_for(&second, 2);
}

#[cfg(all(target_os = "linux", feature = "client"))]
#[test]
fn an_edit_applies_once_descriptors_are_available_again() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    if !crate::support::in_own_process() {
        return;
    }
    let (data, store) = (directory(), Store::in_memory());
    let [path, next] = ["app", "next"].map(|name| data.path().join(name));
    let app = start(&store, &path);
    fs::write(&next, rate(2)).unwrap();

    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: Some(0), ..limit }).unwrap();
    fs::rename(&next, &path).unwrap();
    wait_until("the file is unreadable", || app.problem().is_some());
    setrlimit(Resource::Nofile, limit).unwrap();
    wait_for(&app, 2);
}

/// Returns the event mask of each inotify watch of this process.
#[cfg(target_os = "linux")]
fn watch_masks() -> Vec<u32> {
    let descriptors = fs::read_dir("/proc/self/fdinfo").unwrap();
    let text = String::from_iter(descriptors.filter_map(|entry| fs::read_to_string(entry.ok()?.path()).ok()));
    let masks = text.split_whitespace().filter_map(|word| word.strip_prefix("mask:"));
    masks.map(|mask| u32::from_str_radix(mask, 16).unwrap()).collect()
}

#[cfg(target_os = "linux")]
#[test]
fn neither_reads_nor_a_log_further_up_cause_events() {
    if crate::support::in_own_process() {
        let (data, store) = (directory(), Store::in_memory());
        let _app = start(&store, &data.path().join("app"));
        let watches_for = |events: u32| watch_masks().into_iter().filter(|mask| mask & events != 0).count();
        assert_eq!(watches_for(libc::IN_OPEN | libc::IN_ACCESS | libc::IN_CLOSE_NOWRITE), 0);
        assert_eq!(watches_for(libc::IN_MODIFY), 2, "only the file and its directory need writes");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_polled_file_needs_no_watch() {
    if crate::support::in_own_process() {
        let (data, store) = (directory(), Store::in_memory());
        let path = data.path().join("app");
        replace(&path, &rate(1));
        let app = with_file(&store, &path).poll_files().start().wait().unwrap();
        replace(&path, &rate(2));
        wait_for(&app, 2);
        assert!(watch_masks().is_empty());
    }
}

#[test]
fn the_tenants_of_one_file_share_a_few_threads() {
    const TENANTS: usize = 100;
    let (data, store) = (directory(), Store::in_memory());
    let path = data.path().join("app");
    replace(&path, &rate(1));
    let (sender, threads) = crossbeam_channel::unbounded();
    let parse_and_tell = move |text: &str| {
        if text == rate(2) {
            let _ = sender.send(std::thread::current().id());
        }
        parse(text)
    };
    let tenants = Vec::from_iter((0..TENANTS).map(|number| {
        store
            .settings(format!("/tenants/{number}"))
            .file(&path, parse_and_tell.clone())
            .start()
            .wait()
            .unwrap()
    }));

    replace(&path, &rate(2));
    tenants.iter().for_each(|tenant| wait_for(tenant, 2));
    // On a busy machine, idle threads may end and be replaced meanwhile.
    assert!(threads.try_iter().collect::<std::collections::HashSet<_>>().len() < TENANTS / 2);
}
