//! `snapshot`: backups of a running server.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::thread;

use crate::own::{good, on, run, with_services};
use crate::servers::{LONG_TIMEOUTS, Server, patient_client, signal_process, spinney};
use crate::support::run::wait_for_exit;
use crate::support::{directory, now, wait_until};

/// Returns the names of the files in a directory.
fn names(directory: &Path) -> Vec<String> {
    let files = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn a_backup_is_replaced_only_by_one_that_continues_its_data() {
    let (lost, empty, scratch) = (with_services(), Server::spinney(&[]), directory());
    let file = scratch.path().join("a.snap");
    let save = |server| on(server, &["snapshot", "save", text(&file)]);
    for _ in 0..2 {
        let (code, _, err) = save(&lost);
        assert_eq!((code, err.as_str()), (0, ""));
    }
    assert_eq!(names(scratch.path()), ["a.snap"]);
    let only_good_one = fs::read(&file).unwrap();

    empty.raise_index(100);
    let (code, _, err) = save(&empty);
    let kept = scratch.path().join(&names(scratch.path())[1]);
    assert!(code == 0 && err.contains("the data of another store") && err.contains(text(&kept)), "{err}");
    assert!(text(&kept).starts_with(text(&file)));
    assert_eq!(fs::read(kept).unwrap(), only_good_one);

    fs::write(&file, "something else").unwrap();
    assert!(save(&empty).2.contains("is not a backup that can be read"));
    assert_eq!(names(scratch.path()).len(), 3);
}

#[test]
fn a_stale_backup_requires_root_too() {
    let (server, scratch) = (with_services(), directory());
    let file = scratch.path().join("a.snap");
    good(&server, &["user", "add", "root:secret"]);
    good(&server, &["auth", "enable"]);

    let (code, _, err) = on(&server, &["snapshot", "save", "--stale", text(&file)]);
    assert!(code == 4 && err.contains("Only users with the role root") && !file.exists(), "{err}");
    good(&server, &["-u", "root:secret", "snapshot", "save", "--stale", text(&file)]);
}

#[test]
fn a_snapshot_restores_everything_to_a_server() {
    let server = with_services();
    let (scratch, user) = (directory(), "root:secret");
    let (file, data) = (scratch.path().join("a.snap"), scratch.path().join("data"));
    good(&server, &["set", "/app/_hidden", "h"]);
    good(&server, &["set", "--ttl", "1000", "/app/lock", "me"]);
    good(&server, &["mkdir", "--ttl", "1000", "/session"]);
    server.request("PUT", "/v2/keys/app/binary", "value=%FF%00");
    on(&server, &["user", "add", user]);
    on(&server, &["auth", "enable"]);

    let saved = good(&server, &["-u", user, "snapshot", "save", text(&file)]);
    assert!(
        saved.starts_with(&format!("{} has cluster ", text(&file))) && saved.contains(" keys\n"),
        "{saved}"
    );
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    }
    let (_, status, _) = run(spinney(), &["snapshot", "status", text(&file)], "");
    let cluster = saved.split(' ').nth(3).unwrap();
    assert!(status.starts_with(&format!("cluster: {cluster}\nindex: ")), "{status}");
    assert!(
        status.ends_with(&format!("size: {} bytes\nchecksums: valid\n", fs::metadata(&file).unwrap().len()))
    );
    let (_, json, _) = run(spinney(), &["-o", "json", "snapshot", "status", text(&file)], "");
    assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap()["cluster"], cluster);

    let restore = ["snapshot", "restore", text(&file), "--data-dir", text(&data)];
    let (code, out, err) = run(spinney(), &restore, "");
    assert!(code == 0 && err.is_empty() && out.contains("; the next index is "), "{out}{err}");
    let (code, _, err) = run(spinney(), &restore, "");
    assert!(code == 1 && err.contains("holds a store already; restore to a new directory"), "{err}");
    let other = scratch.path().join("other");
    fs::write(&other, "{}\n".repeat(100)).unwrap();
    let (code, _, err) = run(spinney(), &["snapshot", "status", text(&other)], "");
    assert_eq!((code, err), (1, format!("{} is not a backup of Spinney\n", other.display())));

    let restored = Server::spinney_in(scratch, &[]);
    assert_ne!(on(&restored, &["user", "list"]).0, 0, "authentication is enabled there");
    assert_eq!(good(&restored, &["-u", user, "get", "/app/_hidden"]), "h\n");
    let both = |words: &[&str]| {
        let words = [&["-u", user], words].concat();
        [good(&server, &words), good(&restored, &words)]
    };
    for words in [&["user", "list"][..], &["role", "list"], &["ls", "-r", "-p", "--sort", "/"]] {
        let [here, there] = both(words);
        assert_eq!(here, there, "{words:?}");
    }
    for tree in both(&["tree", "/"]) {
        assert_eq!(tree.matches(" s left)").count(), 2, "{tree}");
    }
}

/// Starts a server that sends `response` to one request and closes the connection.
fn fake_server(response: Vec<u8>) -> (String, thread::JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let serve = move || {
        let (mut connection, _) = listener.accept().unwrap();
        let head = BufReader::new(connection.try_clone().unwrap()).lines();
        assert!(head.map_while(Result::ok).any(|line| line.is_empty()));
        connection.write_all(&response).unwrap();
    };
    (url, thread::spawn(serve))
}

#[test]
fn a_file_appears_after_it_is_complete() {
    let server = with_services();
    let scratch = directory();
    let file = scratch.path().join("a.snap");
    good(&server, &["snapshot", "save", text(&file)]);
    let backup = fs::read(&file).unwrap();
    let half = &backup[..backup.len() / 2];
    let cut =
        [format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", backup.len()).as_bytes(), half].concat();
    let short =
        [format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", half.len()).as_bytes(), half].concat();
    let etcd = b"HTTP/1.1 404 Not Found\r\nX-Etcd-Cluster-Id: 1\r\nContent-Length: 4\r\n\r\nnone".to_vec();

    for (response, why) in [
        (cut.clone(), " bytes: EOF\n"),
        (short, "the server sent an incomplete backup"),
        (etcd, "The server cannot send backups: it is etcd, or an older version"),
    ] {
        let (url, serving) = fake_server(response);
        let words = ["--endpoints", &url, "--no-sync", "snapshot", "save", text(&file)];
        let (code, out, err) = run(patient_client(), &words, "");
        serving.join().unwrap();
        assert!(code > 0 && out.is_empty() && err.contains(why), "{out}{err}");
        assert!(fs::read(&file).unwrap() == backup, "the old file is unchanged");
        assert_eq!(names(scratch.path()), ["a.snap"]);
    }

    // The next endpoint sends a complete backup.
    let (url, serving) = fake_server(cut);
    let both = format!("{url},{}", server.url);
    let (code, _, err) =
        run(patient_client(), &["--endpoints", &both, "--no-sync", "snapshot", "save", text(&file)], "");
    serving.join().unwrap();
    assert_eq!((code, err.as_str()), (0, ""));
    assert_eq!(run(spinney(), &["snapshot", "status", text(&file)], "").0, 0);

    fs::write(&file, half).unwrap();
    let (code, out, err) = run(spinney(), &["snapshot", "status", text(&file)], "");
    assert!(code == 1 && out.is_empty() && err.starts_with(text(&file)), "{out}{err}");
    let data = scratch.path().join("data");
    let (code, _, _) = run(spinney(), &["snapshot", "restore", text(&file), "--data-dir", text(&data)], "");
    assert!(code == 1 && !data.exists());
}

#[test]
fn a_full_disk_and_missing_permissions_leave_no_file() {
    let server = Server::spinney(&[]);
    server.request("PUT", "/v2/keys/large", &format!("value={}", "x".repeat(100_000)));
    let scratch = directory();
    let file = scratch.path().join("a.snap");
    // The file size limit simulates a full disk.
    let mut shell = Command::new("sh");
    let program = spinney().get_program().to_owned();
    shell.args(["-c", "trap '' XFSZ; ulimit -f 20; exec \"$0\" \"$@\""]).arg(program).args(LONG_TIMEOUTS);
    let words = ["--endpoints", &server.url, "snapshot", "save", text(&file)];
    let (code, _, err) = run(shell, &words, "");
    assert!(code == 1 && err.starts_with(&format!("{}: File too large", text(&file))), "{err}");
    assert!(names(scratch.path()).is_empty());

    on(&server, &["user", "add", "root:secret"]);
    on(&server, &["auth", "enable"]);
    let (code, _, err) = on(&server, &["snapshot", "save", text(&file)]);
    assert!(
        code == 4 && err.contains("Only users with the role root may save a backup; use --username root"),
        "{err}"
    );
    for (path, why) in [("none/a.snap", "none: No such file"), ("", "is not a file")] {
        let (code, _, err) = on(&server, &["snapshot", "save", text(&scratch.path().join(path))]);
        assert!(code == 1 && err.contains(why), "{err}");
    }
    assert!(names(scratch.path()).is_empty());
}

#[test]
fn one_directory_is_restored_to_a_server() {
    let server = with_services();
    let scratch = directory();
    let file = scratch.path().join("a.snap");
    let restore = ["snapshot", "restore", text(&file), "--prefix", "/app"];
    good(&server, &["set", "/app/_hidden/key", "h"]);
    let started = now();
    good(&server, &["set", "--ttl", "1000", "/app/lock", "me"]);
    server.request("PUT", "/v2/keys/app/binary", "value=%FF%00");
    good(&server, &["snapshot", "save", text(&file)]);
    let before = good(&server, &["-o", "json", "ls", "-r", "--sort", "-p", "/app"]);

    good(&server, &["rm", "--recursive", "/app"]);
    good(&server, &["set", "/app/lock", "me"]);
    good(&server, &["set", "/app/new", "n"]);
    good(&server, &["set", "/other", "y"]);
    let (code, plan, _) = on(&server, &[&restore[..], &["--dry-run"]].concat());
    let seconds_left_min = 999 - started.elapsed().as_secs();
    let is_planned = |seconds: u64| plan.contains(&format!("+ /app/lock = \"me\" ({seconds} s left)\n"));
    assert!(code == 1 && (seconds_left_min..=1000).any(is_planned), "{plan}");
    let (code, _, err) = on(&server, &restore);
    assert!(code == 1 && err.contains("use --yes to go ahead"), "{err}");
    let done = good(&server, &[&restore[..], &["--yes", "--prune"]].concat());
    assert!(done.contains("- /app/new = \"n\"\n") && done.contains(" changes made; the index is "), "{done}");

    let keys = |text: &str| text.matches("\"key\"").count();
    assert_eq!(keys(&good(&server, &["-o", "json", "ls", "-r", "--sort", "-p", "/app"])), keys(&before));
    assert_eq!(good(&server, &["get", "/app/_hidden/key"]), "h\n");
    assert_eq!(good(&server, &["get", "/other"]), "y\n", "other keys are unchanged");
    assert!(good(&server, &["tree", "/app"]).contains("lock = \"me\" ("), "the key has its TTL again");
    let binary = server.request("DELETE", "/v2/keys/app/binary?prevValue=%FF%00", "");
    assert!(binary.contains("200 OK"), "{binary}");

    let (code, _, err) = on(&server, &["snapshot", "restore", text(&file), "--prefix", "/none"]);
    assert!(code == 1 && err.ends_with("a.snap has no key /none\n"), "{err}");
    let several = ["--data-dir", "x", "--initial-cluster", "a=http://h:1,b=http://h:2"];
    let (code, _, err) = run(spinney(), &[&restore[..3], &several].concat(), "");
    assert!(code == 1 && err.contains("a restored cluster starts with one"), "{err}");
    let (code, _, err) = run(spinney(), &restore[..3], "");
    assert!(code == 1 && err.starts_with("--data-dir or --prefix is missing"), "{err}");
}

#[test]
fn a_restore_of_a_directory_revives_no_expired_key() {
    let (server, scratch) = (with_services(), directory());
    let file = scratch.path().join("a.snap");
    good(&server, &["set", "--ttl", "2", "/app/token", "t"]);
    good(&server, &["snapshot", "save", text(&file)]);
    wait_until("the key to expire", || on(&server, &["get", "/app/token"]).0 != 0);

    good(&server, &["snapshot", "restore", text(&file), "--prefix", "/app", "--yes"]);
    assert_ne!(on(&server, &["get", "/app/token"]).0, 0);
}

#[test]
fn an_interrupted_save_leaves_no_file() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let scratch = directory();
    let mut command = patient_client();
    command.args(["--endpoints", &format!("http://{}", listener.local_addr().unwrap()), "--no-sync"]);
    let mut child = command.args(["snapshot", "save"]).arg(scratch.path().join("a.snap")).spawn().unwrap();
    // The server has not responded yet.
    let _connection = listener.accept().unwrap();
    assert_eq!(names(scratch.path()).len(), 1, "what has come is in a file of another name");
    signal_process(&child, "TERM");
    assert!(!wait_for_exit(&mut child).expect("it does not end").success());
    assert!(names(scratch.path()).is_empty());
}

#[test]
fn a_restore_of_a_directory_leaves_locks_and_registrations_alone() {
    let (store, scratch) = (spinney::Store::in_memory(), directory());
    let (_server, url) = crate::history::serve(&store);
    let file = scratch.path().join("a.snap");
    let snapshot =
        |words: &[&str]| run(patient_client(), &[&["--endpoints", &url, "snapshot"], words].concat(), "");
    let minute = std::time::Duration::from_secs(60);
    let lock = |key| store.lock(key).ttl(minute).acquire().wait().unwrap();
    let register = |key, value| crate::support::register(&store, key, value, minute);
    store.set("/app/port", "80").unwrap();
    let before =
        ([lock("/app/once"), lock("/app/job")], ["/app/gone", "/app/host"].map(|key| register(key, "old")));
    assert_eq!(snapshot(&["save", text(&file)]).0, 0);
    let keys = [before.0[0].key().clone(), before.0[1].key().clone(), before.1[0].key().clone()];
    drop(before);
    crate::support::wait_until("the keys are gone", || {
        keys.iter().all(|key| store.get(key).is_err()) && store.get("/app/host").is_err()
    });
    let (holder, _host) = (lock("/app/job"), register("/app/host", "new"));
    store.set("/app/port", "81").unwrap();

    let (code, out, err) = snapshot(&["restore", text(&file), "--prefix", "/app", "--yes", "--prune"]);
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    assert_eq!(store.get("/app/port").unwrap().text(), Some("80"));
    assert!(keys.iter().all(|key| store.get(key).is_err()), "{out}");
    assert!(
        store.get(holder.key()).is_ok() && store.get("/app/host").unwrap().text() == Some("new"),
        "{out}"
    );
    let (code, _, err) = snapshot(&["restore", text(&file), "--prefix", "/app/job", "--yes"]);
    assert!(code == 1 && err.starts_with("/app/job had only locks or registrations"), "{err}");
}

#[test]
fn no_restore_export_or_import_makes_a_key_with_a_v3_lease_permanent() {
    use crate::support::v3::{self, grant, put, put_with_lease, revoke, txn_of, value_and_lease};

    let (store, scratch) = (v3::open(spinney::Store::builder()), directory());
    let (_server, url) = crate::history::serve(&store);
    let command = |words: &[&str]| {
        let (code, out, err) = run(patient_client(), &[&["--endpoints", &url], words].concat(), "");
        assert_eq!(code, 0, "{words:?}: {out}{err}");
        (out, err)
    };
    let (backup, file) = (scratch.path().join("a.snap"), scratch.path().join("a.json"));
    v3::run(&store, grant(1));
    v3::run(
        &store,
        txn_of([put("/app/port", "80"), put("/app/taken", "old"), put_with_lease("/app/gone", "first", 1)]),
    );
    command(&["snapshot", "save", text(&backup)]);
    let (exported, notes) = command(&["export", "/app", "--all", "--format", "json"]);
    assert!(notes.contains("omitted 1 key with a lease of the v3 API"), "{notes}");
    fs::write(&file, exported).unwrap();
    v3::run(&store, revoke(1));
    v3::run(&store, grant(2));

    for words in
        [&["snapshot", "restore", text(&backup), "--prefix", "/app"][..], &["import", "/app", text(&file)]]
    {
        v3::run(
            &store,
            txn_of([
                put("/app/port", "81"),
                put_with_lease("/app/taken", "new", 2),
                put_with_lease("/app/new", "new", 2),
            ]),
        );
        command(&[words, &["--yes", "--prune"]].concat());
        let found =
            ["/app/port", "/app/gone", "/app/taken", "/app/new"].map(|key| value_and_lease(&store, key));
        let held = Some(("new".to_owned(), 2));
        assert_eq!(found, [Some(("80".to_owned(), 0)), None, held.clone(), held], "{words:?}");
    }
}

#[test]
fn a_restore_follows_a_file_that_a_leased_key_has_moved() {
    use crate::support::v3::{self, delete, grant, put, put_with_lease, txn_of, value_and_lease};

    let (store, scratch) = (v3::open(spinney::Store::builder()), directory());
    let (_server, url) = crate::history::serve(&store);
    let file = scratch.path().join("a.snap");
    let snapshot =
        |words: &[&str]| run(patient_client(), &[&["--endpoints", &url, "snapshot"], words].concat(), "");
    v3::run(&store, grant(1));
    v3::run(
        &store,
        txn_of([put("/app/down", "old"), put("/app/up", "old"), put_with_lease("/app/up/lock", "me", 1)]),
    );
    assert_eq!(snapshot(&["save", text(&file)]).0, 0);
    v3::run(&store, txn_of([delete("/app/up/lock"), put_with_lease("/app/down/lock", "me", 1)]));
    v3::run(&store, txn_of([put("/app/down", "new"), put("/app/up", "new")]));

    let (code, out, err) = snapshot(&["restore", text(&file), "--prefix", "/app", "--yes", "--prune"]);
    assert_eq!(code, 0, "{out}{err}");
    let found =
        ["/app/down", "/app/up", "/app/down/lock", "/app/up/lock"].map(|key| value_and_lease(&store, key));
    let old = Some(("old".to_owned(), 0));
    assert_eq!(found, [old.clone(), old, Some(("me".to_owned(), 1)), None]);
}

#[test]
fn a_plain_export_has_all_permanent_v3_keys() {
    use crate::support::v3::{self, put, txn_of, value_and_lease};

    const KEYS: [&str; 4] = ["/app/a", "/app/a/b", "/app/routes/", "/app//c"];
    let (source, scratch) = (v3::open(spinney::Store::builder()), directory());
    let (_server, url) = crate::history::serve(&source);
    v3::run(&source, txn_of(KEYS.map(|key| put(key, key))));
    for format in ["json", "yaml", "toml"] {
        let (code, out, err) =
            run(patient_client(), &["--endpoints", &url, "export", "/app", "--format", format], "");
        assert_eq!((code, err.as_str()), (0, ""), "{format}");
        let (target, file) =
            (v3::open(spinney::Store::builder()), scratch.path().join(format!("a.{format}")));
        fs::write(&file, out).unwrap();
        let (_server, url) = crate::history::serve(&target);
        let (code, out, err) =
            run(patient_client(), &["--endpoints", &url, "import", "/app", text(&file), "--yes"], "");
        assert!(code == 0 && !out.contains("hidden"), "{format}: {out}{err}");
        assert_eq!(
            KEYS.map(|key| value_and_lease(&target, key)),
            KEYS.map(|key| Some((key.to_owned(), 0))),
            "{format}"
        );
    }
}

#[test]
fn a_backup_and_a_cache_are_written_through_a_link_to_a_missing_file() {
    let server = Server::spinney(&[]);
    good(&server, &["set", "/app/port", "80"]);
    for name in ["backup", "cache"] {
        let volume = server.scratch().join(format!("{name}-volume"));
        let link = server.scratch().join(name);
        std::os::unix::fs::symlink(volume.join(name), &link).unwrap();
        let path = link.to_str().unwrap();
        let write = || match name {
            "backup" => on(&server, &["snapshot", "save", path]),
            _ => on(&server, &["run", "--env", "/app", "--cache", path, "--", "true"]),
        };

        let (_, _, err) = write();
        assert!(err.contains("-volume: No such file") && link.is_symlink() && !volume.exists(), "{err}");

        std::fs::create_dir(&volume).unwrap();
        assert_eq!(write().0, 0);
        assert!(link.is_symlink() && volume.join(name).is_file(), "{name}");
    }
}
