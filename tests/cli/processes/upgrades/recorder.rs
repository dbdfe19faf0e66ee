//! Makes the real binaries of a release write its fixtures. `.ci/record` prepares the machine, and runs these tests.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use serde::Serialize;
use serde_json::{Value, json};

use super::content::{self, Content, ROOT, Reading, force_snapshot};
use super::fixture::{CacheReadings, READINGS_FILE, SettingsReadings, StoreReadings, archive};
use super::shops::write_shop;
use super::{OldRelease, client, render, settings_report, stop, succeed};
use crate::processes::cluster::{Cluster, STEADY_LEADER, url};
use crate::servers::Server;
use crate::support::{directory, wait_until};

/// Members listen for their peers on this port, and advertise port 0. `.ci/record` redirects their connections.
const PEER_PORT: u16 = 2380;

/// Returns the release to record, unless it is older than the version 0.`first_minor`.
fn release_since(first_minor: u32) -> Option<OldRelease> {
    std::env::var_os("SPINNEY_RECORD")?;
    OldRelease::from_env().filter(|old| old.minor >= first_minor)
}

/// Packs `files` and `readings` as the fixture `name`.
fn save(old: &OldRelease, name: &str, files: &Path, readings: &impl Serialize) {
    fs::write(files.join(READINGS_FILE), serde_json::to_vec_pretty(readings).unwrap()).unwrap();

    // No file may name a directory of this machine, or the address at which a member has listened.
    let mut grep = Command::new("grep");
    grep.args(["-rlF", "-e", &format!("127.0.0.2:{PEER_PORT}"), "-e"]).arg(std::env::temp_dir());
    let found = grep.arg("-e").arg(old.cli.parent().unwrap()).arg(files).output().unwrap();
    assert_eq!(found.status.code(), Some(1), "{found:?}");

    let archive = archive(old.minor, name);
    fs::create_dir_all(archive.parent().unwrap()).unwrap();
    let mut tar = Command::new("tar");
    tar.args(["--create", "--xz", "--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner"]);
    let names = fs::read_dir(files).unwrap().map(|entry| entry.unwrap().file_name());
    let names = BTreeSet::from_iter(names);
    succeed(tar.arg("--file").arg(archive).arg("-C").arg(files).args(names));
}

fn start_standalone(old: &OldRelease) -> Server {
    Server::serve(old.program("spinney"), directory(), old.flags())
}

/// Starts a cluster that stores only addresses with port 0.
fn start_cluster(old: &OldRelease, members: usize) -> Cluster {
    let mut cluster = Cluster::prepared(members, &[old.flags(), STEADY_LEADER].concat());
    for (number, member) in (2..).zip(&mut cluster.members) {
        member.program = Some(old.cli.clone());
        member.peers = SocketAddr::from(([127, 0, 0, number], PEER_PORT));
    }

    let initial = cluster.initial_cluster().replace(&format!(":{PEER_PORT}"), ":0");
    let flags = ["--initial-cluster", &initial, "--advertise-client-urls", "http://127.0.0.1:0"];
    (0..members).for_each(|member| cluster.start_with(member, "new", &flags));
    cluster.wait_until_healthy();
    (0..members).for_each(|member| cluster.wait_until_no_problems(member));
    cluster
}

/// Stops all members with `signal`, and moves their data directories into `files`.
fn stop_cluster(mut cluster: Cluster, signal: &str, files: &Path) {
    for member in 0..cluster.members.len() {
        if signal == "KILL" {
            cluster.kill(member)
        } else {
            cluster.stop(member)
        }
        fs::rename(cluster.data(member), files.join(&cluster.members[member].name)).unwrap();
    }
}

/// Fills the new store of `servers`, and reads it back through each of them with `read`.
fn fill(
    old: &OldRelease,
    servers: &[SocketAddr],
    read: fn(&Content, SocketAddr) -> Reading,
) -> StoreReadings {
    let content = Content::create(old, servers);
    let responses = servers.iter().map(|&server| read(&content, server)).collect();
    let last = content::succeed(servers[0], None, "PUT", "/v2/keys/last", "value=1");
    let last_index = last["node"]["modifiedIndex"].as_u64().unwrap();
    StoreReadings { content, responses, members: Vec::new(), last_index }
}

#[test]
#[ignore = "records fixtures"]
fn standalone_stores() {
    let Some(old) = release_since(1) else { return };
    for (name, signal) in [("standalone_stopped", "TERM"), ("standalone_killed", "KILL")] {
        let server = start_standalone(&old);
        let readings = fill(&old, &[server.address()], Content::read_all);
        save(&old, name, stop(server, signal).path(), &readings);
    }
}

#[test]
#[ignore = "records fixtures"]
fn clusters() {
    let Some(old) = release_since(1) else { return };
    for (name, signal) in [("cluster_stopped", "TERM"), ("cluster_killed", "KILL")] {
        let (cluster, files) = (start_cluster(&old, 3), directory());
        let mut readings = fill(&old, &cluster.addresses(), Content::read_all);
        readings.members = cluster.listed(0);
        stop_cluster(cluster, signal, files.path());
        save(&old, name, files.path(), &readings);
    }
}

/// `spinney backup` writes the directory `data`, and the library writes the file `backup`.
#[test]
#[ignore = "records fixtures"]
fn backups_of_a_standalone_store() {
    let Some(old) = release_since(1) else { return };
    let (server, files) = (start_standalone(&old), directory());
    let readings = fill(&old, &[server.address()], Content::read_state);
    let original = stop(server, "TERM");
    let data = original.path().join("data");

    let mut backup = old.program("spinney");
    backup.args(["backup", "--data-dir"]).arg(&data);
    succeed(backup.arg("--backup-dir").arg(files.path().join("data")));
    succeed(old.program("backup").arg(&data).arg(files.path().join("backup")));
    save(&old, "standalone_backups", files.path(), &readings);
}

#[test]
#[ignore = "records fixtures"]
fn backup_of_a_running_cluster() {
    let Some(old) = release_since(2) else { return };
    let (cluster, files) = (start_cluster(&old, 3), directory());
    let mut readings = fill(&old, &cluster.addresses(), Content::read_state);
    readings.responses.truncate(1);

    let mut cli = client(old.program("spinney"), cluster.members[1].clients);
    succeed(cli.args(["--username", ROOT, "snapshot", "save"]).arg(files.path().join("backup")));
    save(&old, "cluster_backup", files.path(), &readings);
}

/// One store has `/shop` in its log. The other has it in a snapshot, and in the file `backup`.
#[test]
#[ignore = "records fixtures"]
fn shops() {
    let Some(old) = release_since(11) else { return };
    for (name, has_snapshot) in [("shop_log", false), ("shop_snapshot", true)] {
        let server = start_standalone(&old);
        write_shop(Some(&old), server.address(), "/shop");
        if has_snapshot {
            force_snapshot(&[server.address()]);
            let mut cli = client(old.program("spinney"), server.address());
            succeed(cli.args(["snapshot", "save"]).arg(server.scratch().join("backup")));
        }
        save(&old, name, stop(server, "KILL").path(), &());
    }
}

#[test]
#[ignore = "records fixtures"]
fn settings() {
    let Some(old) = release_since(2) else { return };
    let files = directory();
    let edits = ["/app/database=db", "/app/workers=20", "/app/typo=1", "/app/workers=2O"];
    let state: Value =
        succeed(old.program("settings").arg(files.path().join("data")).args(edits)).parse().unwrap();
    assert_eq!(state, json!({"values": {"database": "db", "workers": 20}, "refused_key": "/app/workers"}));

    let server = Server::serve(old.program("spinney"), files, &[]);
    let report = settings_report(&server);
    save(&old, "settings", stop(server, "TERM").path(), &SettingsReadings { state, report });
}

#[test]
#[ignore = "records fixtures"]
fn caches() {
    let Some(old) = release_since(3) else { return };
    let (cluster, files) = (start_cluster(&old, 1), directory());
    let server = cluster.members[0].clients;
    let content = Content::create(&old, &[server]);
    let run = |name: &str, timeout_ms: &str| -> Value {
        let mut program = old.program("cache");
        succeed(program.arg(url(server)).arg(files.path().join(name)).arg(timeout_ms)).parse().unwrap()
    };

    // One cache is from before a bad edit, and the other has seen it.
    assert!(cluster.set(0, "/app/workers", "20"));
    let online = run("good", "60000");
    assert!(online["keys"]["/data/log/_hidden"].is_string(), "{online}");
    fs::copy(files.path().join("good"), files.path().join("refused")).unwrap();
    assert!(cluster.set(0, "/app/workers", "2O"));
    run("refused", "60000");
    stop_cluster(cluster, "TERM", files.path());

    let offline = Vec::from(["good", "refused"].map(|name| (name.to_owned(), run(name, "500"))));
    for (_, state) in &offline {
        assert_eq!((&state["keys"], &state["values"]), (&online["keys"], &json!({"workers": 20})));
    }
    save(&old, "caches", files.path(), &CacheReadings { content, offline });
}

/// The file `out` is rendered from the member in `n1`, and its reload has failed.
#[test]
#[ignore = "records fixtures"]
fn rendered_file() {
    let Some(old) = release_since(3) else { return };
    let (cluster, files) = (start_cluster(&old, 1), directory());
    fs::write(files.path().join("template"), r#"port={{ get("/port") }}"#).unwrap();
    for port in 70..=80 {
        wait_until("a write", || cluster.set(0, "/port", &port.to_string()));
    }

    let rendered = render(old.program("spinney"), cluster.members[0].clients, files.path(), "false");
    assert_eq!(rendered, (false, "port=80".to_owned()));
    stop_cluster(cluster, "TERM", files.path());
    save(&old, "render", files.path(), &());
}
