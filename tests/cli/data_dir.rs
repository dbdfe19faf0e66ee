//! `get`, `ls`, `set` and `rm` with `--data-dir`, and what root may do to the directory of a service.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use spinney::Store;
use tempfile::TempDir;

use crate::own::{Outcome, run};
use crate::servers::{LONG_TIMEOUTS, spinney};
use crate::support::cluster::start_cluster;
use crate::support::directories::files_in;
use crate::support::{directory, retry_while_locked, small_builder};

const COMMANDS: [&str; 4] = ["get /app/port", "ls /app", "set /app/port 1", "rm /app/port"];

fn offline(path: &Path, words: &str) -> Outcome {
    let words: Vec<_> = words.split(' ').chain(["--data-dir", path.to_str().unwrap()]).collect();
    run(spinney(), &words, "from stdin")
}

fn assert_refused(path: &Path, words: &str, reason: &str) {
    let (code, out, err) = offline(path, words);
    assert!(code == 1 && out.is_empty() && err.contains(reason), "{words}: {code} {out} {err}");
}

fn open(path: &Path) -> Store {
    retry_while_locked(|| small_builder().dir(path).open()).unwrap()
}

fn stopped_store() -> TempDir {
    let data = directory();
    let store = open(data.path());
    store.set("/app/port", 80).unwrap();
    store.set("/app/db/binary", &b"a\xe2\x82"[..]).unwrap();
    store.set("/app/_hidden", "x").unwrap();
    store.put("/empty").dir().send().unwrap();
    data
}

#[test]
#[ignore = "long"]
fn the_commands_print_the_same_as_with_a_server() {
    for format in ["json", "simple", "extended"] {
        let (data, served) = (stopped_store(), stopped_store());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let _server = spinney::http::Server::new(open(served.path())).listen(listener).start().unwrap();

        for words in [
            "get",
            "get app//./port/",
            "get /app",
            "get /app/_hidden",
            "get /app/db/binary",
            "get /none/a",
            "get /app/port/a",
            "ls",
            "ls -p /app",
            "ls -r --sort /",
            "ls /app/port",
            "set --swap-with-index 4 /app/port 81",
            "set --swap-with-index 4 --swap-with-value 80 /app/port 82",
            "set --swap-with-value 81 /app/port 82",
            "set /app/port",
            "set /new/a 1",
            "set /app 1",
            "set / 1",
            "set /_spinney/a 1",
            "get --at 4 /app/port",
            "get --at 4 /new/a",
            "rm /app",
            "rm --dir /app",
            "rm -r --with-index 4 /app",
            "rm --dir /empty",
            "rm --with-index 1 /new/a",
            "rm --with-value 2 /new/a",
            "rm -r --with-value 1 /new/a",
            "rm /app/port",
            "rm /app/port",
            "rm -r /app",
            "rm -r /",
            "ls -r",
        ] {
            let words = format!("-o {format} {words}");
            let mut client = spinney();
            client.args(["--endpoints", &url]).args(LONG_TIMEOUTS);
            let expected = run(client, &words.split(' ').collect::<Vec<_>>(), "from stdin");
            assert_eq!(offline(data.path(), &words), expected, "{words}");
        }
    }
}

#[test]
fn the_program_finds_the_repaired_keys_with_their_note_and_ttl() {
    let data = stopped_store();
    assert_eq!(offline(data.path(), "set -m repair /app/port 81").0, 0);
    assert_eq!(offline(data.path(), "rm -r /app/db").0, 0);
    assert_eq!(offline(data.path(), "ls /app").1, "/app/port\n");
    assert!(offline(data.path(), "-o extended set --ttl 3600 /session x").1.contains("TTL: 3600\n"));

    let store = open(data.path());
    assert_eq!(store.get("/app/port").unwrap().text(), Some("81"));
    assert!(store.edits("/app").wait().unwrap().iter().any(|edit| edit.note.as_deref() == Some("repair")));
    assert!(store.get("/session").unwrap().deadline().is_some());
}

#[test]
fn reads_and_refused_flags_change_no_file() {
    let data = stopped_store();
    let before = files_in(data.path());
    for flag in ["--endpoints=unix:none", "--username=a:b", "--timeout=2s", "--verify", "--debug"] {
        assert_refused(data.path(), &format!("set /a 1 {flag}"), "needs a server");
    }
    assert_refused(data.path(), "get --quorum /app/port", "--quorum");

    let mut command = spinney();
    command.env("ETCDCTL_ENDPOINTS", "unix:none").current_dir(&data);
    assert_eq!(run(command, &["get", "--data-dir", ".", "/app/port"], ""), (0, "80\n".into(), "".into()));
    assert!(files_in(data.path()) == before);
}

#[test]
fn a_mistyped_path_gets_no_store() {
    let empty = directory();
    for words in COMMANDS {
        assert_refused(&empty.path().join("typo"), words, "No such file or directory");
        assert_refused(empty.path(), words, "is not a data directory");
    }
    assert_eq!(fs::read_dir(&empty).unwrap().count(), 0);
}

#[test]
fn a_directory_in_use_is_refused() {
    let data = directory();
    let _store = open(data.path());
    for words in COMMANDS {
        assert_refused(data.path(), words, "to reach a running server, use --endpoints");
    }
}

#[test]
fn the_directory_of_a_member_is_only_read() {
    let cluster = start_cluster(2, |builder| builder);
    cluster.store(0).set("/a", 1).unwrap();
    // A later entry records that the first one is committed.
    cluster.store(0).set("/b", 2).unwrap();
    (0..2).for_each(|member| cluster.stop(member));

    let before = files_in(&cluster.path(0));
    for words in ["set /a 2", "rm /a"] {
        assert_refused(&cluster.path(0), words, "it belongs to a cluster; to write to a cluster");
    }
    let (code, out, err) = offline(&cluster.path(0), "get /a");
    assert!(code == 0 && out == "1\n" && err.contains("index"), "{out}{err}");
    assert!(files_in(&cluster.path(0)) == before);
}

#[test]
fn root_leaves_all_files_to_the_user_of_the_program() {
    const USER: u32 = 12345;
    let data = stopped_store();
    let files = || fs::read_dir(&data).unwrap().map(|file| file.unwrap().path());
    if files().any(|file| chown(file, Some(USER), None).is_err()) {
        return eprintln!("skipped: this test needs root");
    }
    assert_refused(data.path(), "set /a 1", "sudo -u '#12345'");

    // Without its lock file, the command is certain to create a file.
    fs::remove_file(data.path().join("lock")).unwrap();
    chown(&data, Some(USER), None).unwrap();
    assert_eq!(offline(data.path(), "set /a 1").0, 0);
    assert!(files().all(|file| file.metadata().unwrap().uid() == USER));
}

/// The user and the group of a service.
const SERVICE: u32 = 12345;

// Commands for `run_on`, which appends the directory.
const IMPORT: &str = "import --yes /app a.json --data-dir";
const IMPORT_DRY_RUN: &str = "import --dry-run /app a.json --data-dir";
const RESTORE: &str = "snapshot restore a.snap --data-dir";
const BACKUP: &str = "backup --data-dir source --backup-dir";

/// Runs a command on the directory at `path`. All its inputs set `/app/port` to 80.
fn run_on(path: &Path, words: &str) -> Outcome {
    let inputs = directory();
    fs::write(inputs.path().join("a.json"), r#"{"port": 80}"#).unwrap();
    let source = open(&inputs.path().join("source"));
    source.set("/app/port", 80).unwrap();
    source.backup(&mut fs::File::create(inputs.path().join("a.snap")).unwrap()).unwrap();
    source.close();

    let mut command = spinney();
    command.current_dir(&inputs);
    run(command, &Vec::from_iter(words.split(' ').chain(path.to_str())), "")
}

/// Makes `path` a volume that the service uses through its group. Without root, this changes only the mode,
/// and returns false.
fn share_with_service(path: &Path) -> bool {
    fs::set_permissions(path, fs::Permissions::from_mode(0o770)).unwrap();
    if chown(path, Some(0), Some(SERVICE)).is_err() {
        return false;
    }
    for file in fs::read_dir(path).unwrap() {
        chown(file.unwrap().path(), Some(SERVICE), Some(SERVICE)).unwrap();
    }
    true
}

/// Returns the owner, the group and the mode of the directory at `path`, and of each of its files.
fn permissions_in(path: &Path) -> BTreeMap<PathBuf, [u32; 3]> {
    let files = fs::read_dir(path).unwrap().map(|file| file.unwrap().path());
    let with_permissions = |path: PathBuf| {
        let metadata = path.metadata().unwrap();
        (path, [metadata.uid(), metadata.gid(), metadata.mode()])
    };
    files.chain([path.to_owned()]).map(with_permissions).collect()
}

/// Like [`run_on`], and asserts that the command changes no file and no permission.
fn run_without_changes(path: &Path, words: &str) -> Outcome {
    let permissions = permissions_in(path);
    let files = files_in(path);
    let outcome = run_on(path, words);
    assert_eq!(permissions_in(path), permissions, "{words}");
    assert!(files_in(path) == files, "{words}");
    outcome
}

#[test]
fn root_leaves_a_volume_alone_that_a_service_uses_through_its_group() {
    let volume = stopped_store();
    if !share_with_service(volume.path()) {
        return eprintln!("skipped: this test needs root");
    }
    for words in [IMPORT, RESTORE, BACKUP, "recover --yes"] {
        let (code, _, err) = run_without_changes(volume.path(), words);
        assert!(code == 1 && err.contains("sudo -u '#12345'"), "{words}: {err}");
    }
}

#[test]
fn root_creates_a_store_in_an_empty_directory_of_a_group() {
    // No service opens a backup, so a warning would only fill the log of a cron job.
    for (words, warns) in [(IMPORT, true), (RESTORE, true), (BACKUP, false)] {
        for subdirectory in ["", "missing"] {
            let volume = directory();
            if !share_with_service(volume.path()) {
                return eprintln!("skipped: this test needs root");
            }
            let path = volume.path().join(subdirectory);
            let (code, _, err) = run_on(&path, words);
            assert_eq!((code, err.contains("chown -R USER")), (0, warns), "{words}: {err}");
            assert_eq!(offline(&path, "get /app/port").1, "80\n");
        }
    }
}

#[test]
fn root_restores_into_a_directory_that_is_prepared_for_the_service() {
    let prepared = directory();
    fs::set_permissions(&prepared, fs::Permissions::from_mode(0o700)).unwrap();
    if chown(&prepared, Some(SERVICE), None).is_err() {
        return eprintln!("skipped: this test needs root");
    }
    let (code, _, err) = run_on(prepared.path(), RESTORE);
    assert_eq!((code, err.as_str()), (0, ""));
    assert!(permissions_in(prepared.path()).into_values().all(|[owner, ..]| owner == SERVICE));
}

#[test]
fn a_dry_run_of_an_import_changes_nothing() {
    let without_keys = directory();
    open(without_keys.path()).close();

    for (volume, expected_code) in [(stopped_store(), 0), (without_keys, 1), (directory(), 1)] {
        share_with_service(volume.path());
        let (code, out, err) = run_without_changes(volume.path(), IMPORT_DRY_RUN);
        assert!(code == expected_code && out.contains("/app") && err.is_empty(), "{code} {out} {err}");
    }
}

#[test]
fn dry_runs_change_nothing_in_the_directory_of_a_member() {
    let cluster = start_cluster(2, |builder| builder);
    cluster.store(0).set("/a", 1).unwrap();
    // A later entry records that the first one is committed.
    cluster.store(0).set("/b", 2).unwrap();
    (0..2).for_each(|member| cluster.stop(member));
    let volume = cluster.path(0);
    share_with_service(&volume);

    let check_dry_runs = || {
        for (words, plan) in [("recover --dry-run", "kept: "), (IMPORT_DRY_RUN, "/app/port")] {
            let (code, out, err) = run_without_changes(&volume, words);
            assert!(code == 1 && out.contains(plan), "{words}: {code} {out} {err}");
        }
    };
    check_dry_runs();

    // The service could not open a lock file that root has created.
    fs::remove_file(volume.join("lock")).unwrap();
    check_dry_runs();
}
