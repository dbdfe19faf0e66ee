//! Stop, upgrade, start: this version reads from directories, backups and caches what the release that wrote them has read.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::content::{self, Content, ROOT, Reading, assert_same, force_snapshot};
use super::programs::{cache, settings};
use super::{OldRelease, shops, start_upgraded, succeed};
use crate::processes::cluster::{outcome, url};
use crate::servers::{LONG_TIMEOUTS, Server, spinney};
use crate::support::{directory, wait_until};

/// Stops a server with `signal`, and returns its directory.
pub(super) fn stop(server: Server, signal: &str) -> TempDir {
    server.signal(signal);
    let (status, said, directory) = server.wait();
    assert!(status.success() || signal == "KILL", "{said}");
    directory
}

/// Writes to an upgraded store, up to a snapshot. Its indexes must go on from `last_index`.
fn write_again(old: &OldRelease, content: &mut Content, servers: &[SocketAddr], last_index: u64) {
    let first_index = content.write(servers[0], "upgraded");
    assert!(first_index > last_index, "index {first_index} follows {last_index}");
    force_snapshot(old, servers);
}

/// Writes a key, and returns its index.
fn last_write(server: SocketAddr) -> u64 {
    content::succeed(server, None, "PUT", "/v2/keys/last", "value=1")["node"]["modifiedIndex"]
        .as_u64()
        .unwrap()
}

#[test]
#[ignore = "long"]
fn a_standalone_store_opens_after_a_stop() {
    upgrade_standalone_store("TERM");
}

#[test]
#[ignore = "long"]
fn a_standalone_store_opens_after_a_kill() {
    upgrade_standalone_store("KILL");
}

fn upgrade_standalone_store(signal: &str) {
    let Some(old) = OldRelease::from_env() else { return };
    let server = Server::serve(old.program("spinney"), directory(), old.flags());
    let mut content = Content::create(&old, &[server.address()]);
    let expected = content.read_all(server.address());
    let last_index = last_write(server.address());

    let server = Server::serve(spinney(), stop(server, signal), old.flags());
    assert_same(&expected, &content.read_all(server.address()));
    check_further_use(&old, &mut content, server, last_index);
}

/// Checks that a standalone store takes writes, and keeps them and the old data in a snapshot of this version.
fn check_further_use(old: &OldRelease, content: &mut Content, server: Server, last_index: u64) {
    let before = content.read_state(server.address());
    write_again(old, content, &[server.address()], last_index);
    let expected = content.read_state(server.address());
    assert_kept(&before, &expected);

    let server = Server::serve(spinney(), stop(server, "KILL"), old.flags());
    assert_same(&expected, &content.read_state(server.address()));
}

/// Checks that further batches have left the earlier ones as they were.
#[track_caller]
fn assert_kept(before: &Reading, after: &Reading) {
    let mut after = after.clone();
    after.retain(|request, _| before.contains_key(request));
    assert_same(before, &after);
}

#[test]
#[ignore = "long"]
fn a_cluster_opens_after_a_stop() {
    upgrade_cluster("TERM");
}

#[test]
#[ignore = "long"]
fn a_cluster_opens_after_a_kill() {
    upgrade_cluster("KILL");
}

fn upgrade_cluster(signal: &str) {
    let Some(old) = OldRelease::from_env() else { return };
    let mut cluster = old.cluster(3);
    let servers = cluster.addresses();
    (0..3).for_each(|member| cluster.wait_until_no_problems(member));
    let mut content = Content::create(&old, &servers);
    let expected = Vec::from_iter(servers.iter().map(|&server| content.read_all(server)));
    let members = cluster.listed(0);
    let last_index = last_write(servers[0]);

    for member in 0..3 {
        if signal == "KILL" { cluster.kill(member) } else { cluster.stop(member) }
    }
    start_upgraded(&mut cluster, 0..3);
    for member in 0..3 {
        assert_same(&expected[member], &content.read_all(servers[member]));
        assert_eq!(cluster.listed(member), members);
        cluster.wait_until_no_problems(member);
    }

    let before = content.read_state(servers[0]);
    write_again(&old, &mut content, &servers, last_index);
    let expected = content.read_state(servers[0]);
    assert_kept(&before, &expected);
    (0..3).for_each(|member| cluster.kill(member));
    start_upgraded(&mut cluster, 0..3);
    servers.iter().for_each(|&server| assert_same(&expected, &content.read_state(server)));
}

#[test]
#[ignore = "long"]
fn backups_of_a_standalone_store_are_restored() {
    let Some(old) = OldRelease::from_env() else { return };
    let server = Server::serve(old.program("spinney"), directory(), old.flags());
    let mut content = Content::create(&old, &[server.address()]);
    let expected = content.read_state(server.address());
    let last_index = last_write(server.address());
    let original = stop(server, "TERM");
    let (data, file) = (original.path().join("data"), original.path().join("backup"));

    let copy = directory();
    let mut backup = old.program("spinney");
    succeed(
        backup.args(["backup", "--data-dir"]).arg(&data).arg("--backup-dir").arg(copy.path().join("data")),
    );
    assert_restored(&expected, &content.read_state(Server::serve(spinney(), copy, old.flags()).address()));

    succeed(old.program("backup").args([&data, &file]));
    let server = restore(&old, &file);
    assert_restored(&expected, &content.read_state(server.address()));
    check_further_use(&old, &mut content, server, last_index);
}

#[test]
#[ignore = "long"]
fn a_backup_of_a_running_cluster_is_restored() {
    let Some(old) = OldRelease::from_env().filter(|old| old.minor >= 2) else { return };
    let cluster = old.cluster(3);
    let servers = cluster.addresses();
    let mut content = Content::create(&old, &servers);
    let expected = content.read_state(servers[0]);
    let last_index = last_write(servers[0]);

    let files = directory();
    let file = files.path().join("backup");
    let mut save = client(old.program("spinney"), servers[1]);
    succeed(save.args(["--username", ROOT, "snapshot", "save"]).arg(&file));
    drop(cluster);

    let server = restore(&old, &file);
    assert_restored(&expected, &content.read_state(server.address()));
    check_further_use(&old, &mut content, server, last_index);
}

#[track_caller]
fn assert_restored(expected: &Reading, actual: &Reading) {
    assert_same(&content::without_deadlines(expected), &content::without_deadlines(actual));
}

pub(super) fn restore(old: &OldRelease, file: &Path) -> Server {
    let restored = directory();
    succeed(
        spinney().args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(restored.path().join("data")),
    );
    Server::serve(spinney(), restored, old.flags())
}

pub(super) fn client(mut cli: Command, server: SocketAddr) -> Command {
    cli.args(LONG_TIMEOUTS).args(["--no-sync", "--endpoints", &url(server)]);
    cli
}

#[test]
#[ignore = "long"]
fn queues_secrets_and_held_keys_stay_in_use() {
    let Some(old) = OldRelease::from_env().filter(|old| old.minor >= 11) else { return };
    shops::with_upgraded_shops(&old, shops::check_use);
}

#[test]
#[ignore = "long"]
fn a_revert_recognises_queues_and_held_keys() {
    let Some(old) = OldRelease::from_env().filter(|old| old.minor >= 11) else { return };
    shops::with_upgraded_shops(&old, shops::check_revert);
}

#[test]
#[ignore = "long"]
fn settings_keep_their_records_and_last_good_values() {
    let Some(old) = OldRelease::from_env().filter(|old| old.minor >= 2) else { return };
    let files = directory();
    let data = files.path().join("data");
    let edits = ["/app/database=db", "/app/workers=20", "/app/typo=1", "/app/workers=2O"];
    let state: Value = succeed(old.program("settings").arg(&data).args(edits)).parse().unwrap();
    assert_eq!(state, json!({"values": {"database": "db", "workers": 20}, "refused_key": "/app/workers"}));

    // A server has no settings of its own, so its report comes from the stored record.
    let report =
        |server: &Server| content::succeed(server.address(), None, "GET", "/spinney/v1/settings/app", "");
    let server = Server::serve(old.program("spinney"), files, &[]);
    let expected = report(&server);
    println!("{expected}");
    let server = Server::serve(spinney(), stop(server, "TERM"), &[]);
    // Later versions report further fields.
    let mut upgraded = report(&server);
    upgraded.as_object_mut().unwrap().retain(|field, _| expected.get(field).is_some());
    assert_same(
        &Reading::from([("report".to_owned(), expected)]),
        &Reading::from([("report".to_owned(), upgraded)]),
    );

    let _files = stop(server, "TERM");
    assert_eq!(settings::run(&data, &[]), state);
}

#[test]
#[ignore = "long"]
fn a_mirror_starts_from_its_cache() {
    // A mirror waits for its timeout before it uses the cache.
    const OFFLINE: Duration = Duration::from_millis(500);
    const ONLINE: Duration = Duration::from_secs(60);

    let Some(old) = OldRelease::from_env().filter(|old| old.minor >= 3) else { return };
    let mut cluster = old.cluster(1);
    let server = cluster.members[0].clients;
    let mut content = Content::create(&old, &[server]);
    let (url, files) = (url(server), directory());
    let [good, refused] = ["good", "refused"].map(|name| files.path().join(name));
    let run_old = |file: &Path, timeout: Duration| -> Value {
        succeed(old.program("cache").arg(&url).arg(file).arg(timeout.as_millis().to_string()))
            .parse()
            .unwrap()
    };

    // One cache is from before a bad edit, and the other has seen it.
    assert!(cluster.set(0, "/app/workers", "20"));
    let online = run_old(&good, ONLINE);
    assert!(online["keys"]["/data/log/_hidden"].is_string(), "{online}");
    fs::copy(&good, &refused).unwrap();
    assert!(cluster.set(0, "/app/workers", "2O"));
    run_old(&refused, ONLINE);
    cluster.stop(0);

    for file in [&good, &refused] {
        let expected = run_old(file, OFFLINE);
        assert_eq!((&expected["keys"], &expected["values"]), (&online["keys"], &json!({"workers": 20})));
        assert_eq!(cache::run(&url, file, OFFLINE), expected);
    }

    // The mirror accepts the upgraded server as the source of its cache, and saves the new content.
    start_upgraded(&mut cluster, [0]);
    assert!(cluster.set(0, "/app/workers", "30"));
    content.write(server, "upgraded");
    let online = cache::run(&url, &refused, ONLINE);
    assert!(online["values"]["workers"] == 30 && online["keys"]["/data/upgraded"].is_string(), "{online}");
    cluster.stop(0);
    assert_eq!(cache::run(&url, &refused, OFFLINE), online);
}

#[test]
#[ignore = "long"]
fn render_remembers_its_store_and_a_pending_reload() {
    let Some(old) = OldRelease::from_env().filter(|old| old.minor >= 3) else { return };
    let mut cluster = old.cluster(1);
    let server = cluster.members[0].clients;
    let files = directory();
    fs::write(files.path().join("template"), r#"port={{ get("/port") }}"#).unwrap();
    let render = |cli: Command, server: SocketAddr, reload: &str| {
        let mut command = client(cli, server);
        let (code, _, err) =
            outcome(command.current_dir(&files).args(["render", "template", "out", "--reload", reload]));
        println!("render: {code:?} {err}");
        (code == Some(0), fs::read_to_string(files.path().join("out")).unwrap())
    };

    for port in 70..=80 {
        wait_until("a write", || cluster.set(0, "/port", &port.to_string()));
    }
    assert_eq!(render(old.program("spinney"), server, "false"), (false, "port=80".to_owned()));
    cluster.stop(0);

    let other = Server::spinney(&[]);
    content::succeed(other.address(), None, "PUT", "/v2/keys/port", "value=1");
    assert_eq!(render(spinney(), other.address(), "false"), (false, "port=80".to_owned()));

    start_upgraded(&mut cluster, [0]);
    assert_eq!(render(spinney(), server, "touch reloaded"), (true, "port=80".to_owned()));
    assert!(files.path().join("reloaded").exists());
    assert!(cluster.set(0, "/port", "81"));
    assert_eq!(render(spinney(), server, "true"), (true, "port=81".to_owned()));
}
