//! Stop, upgrade, start: this version reads from directories, backups and caches what the release that wrote them has read.
//!
//! Each test takes a [`Fixture`] of all releases that could write it. The argument `step` of a test selects every
//! n-th release, from the previous one backwards. The quick run only opens and compares, because further writes up to a
//! snapshot take seconds of CPU time for each store.

use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::Duration;

use tempfile::TempDir;

use super::content::{self, Content, Reading, assert_same, force_snapshot};
use super::fixture::{CacheReadings, Fixture, SettingsReadings, StoreReadings};
use super::programs::{cache, settings};
use super::{render, settings_report, shops, start_upgraded, stop, succeed};
use crate::processes::cluster::{STEADY_LEADER, url};
use crate::processes::operations::LIMITS;
use crate::servers::{Server, spinney};
use crate::support::{directory, is_long_run, quick_and_long};

/// So many releases are tested at a time, because a test mostly waits for an election or an expiry.
const RELEASES_AT_A_TIME: usize = 4;

/// Calls `test` with every `step`-th of the releases since 0.`first_minor`: with 11 for version 0.11.
fn for_releases(first_minor: u32, step: usize, test: impl Fn(u32) + Sync) {
    let this_minor: u32 = env!("CARGO_PKG_VERSION_MINOR").parse().unwrap();
    let releases = Vec::from_iter((first_minor..this_minor).rev().step_by(step));
    let test = &test;
    for releases in releases.chunks(RELEASES_AT_A_TIME) {
        thread::scope(|scope| {
            for &minor in releases {
                // The message of a panic names its thread.
                let thread = thread::Builder::new().name(format!("release 0.{minor}"));
                thread.spawn_scoped(scope, move || test(minor)).unwrap();
            }
        });
    }
}

/// Starts a server with the directory `data` in `files`.
fn serve(files: TempDir) -> Server {
    Server::serve(spinney(), files, &LIMITS)
}

fn restore(backup: &Path) -> Server {
    let restored = directory();
    let data = restored.path().join("data");
    succeed(spinney().args(["snapshot", "restore"]).arg(backup).arg("--data-dir").arg(data));
    serve(restored)
}

/// Writes to an upgraded store, up to a snapshot, and returns its new state. Its indexes must go on from `last_index`,
/// and the earlier batches must stay as they were.
fn write_again(content: &mut Content, servers: &[SocketAddr], last_index: u64) -> Reading {
    let before = content.read_state(servers[0]);
    let first_index = content.write(servers[0], "upgraded");
    assert!(first_index > last_index, "index {first_index} follows {last_index}");
    force_snapshot(servers);

    let after = content.read_state(servers[0]);
    let mut kept = after.clone();
    kept.retain(|request, _| before.contains_key(request));
    assert_same(&before, &kept);
    after
}

/// Checks that a standalone store takes writes, and keeps them and the old data in a snapshot of this version.
fn check_further_use(server: Server, StoreReadings { mut content, last_index, .. }: StoreReadings) {
    if !is_long_run() {
        return;
    }
    let expected = write_again(&mut content, &[server.address()], last_index);
    let server = serve(stop(server, "KILL"));
    assert_same(&expected, &content.read_state(server.address()));
}

fn a_standalone_store_opens_after_a_stop(step: usize) {
    for_releases(1, step, |minor| upgrade_standalone_store(Fixture::unpack(minor, "standalone_stopped")));
}

quick_and_long!(a_standalone_store_opens_after_a_stop, usize::MAX, 1);

fn a_standalone_store_opens_after_a_kill(step: usize) {
    for_releases(1, step, |minor| upgrade_standalone_store(Fixture::unpack(minor, "standalone_killed")));
}

quick_and_long!(a_standalone_store_opens_after_a_kill, 1, 1);

fn upgrade_standalone_store(Fixture { files, readings }: Fixture<StoreReadings>) {
    let server = serve(files);
    assert_same(&readings.responses[0], &readings.content.read_all(server.address()));
    check_further_use(server, readings);
}

fn a_cluster_opens_after_a_stop(step: usize) {
    for_releases(1, step, |minor| upgrade_cluster(Fixture::unpack(minor, "cluster_stopped")));
}

quick_and_long!(a_cluster_opens_after_a_stop, usize::MAX, 1);

fn a_cluster_opens_after_a_kill(step: usize) {
    for_releases(1, step, |minor| upgrade_cluster(Fixture::unpack(minor, "cluster_killed")));
}

quick_and_long!(a_cluster_opens_after_a_kill, usize::MAX, 1);

fn upgrade_cluster(fixture: Fixture<StoreReadings>) {
    let mut cluster = fixture.cluster(3, &[&LIMITS[..], STEADY_LEADER].concat());
    let StoreReadings { mut content, responses, members, last_index } = fixture.readings;
    let servers = cluster.addresses();
    start_upgraded(&mut cluster, 0..3);
    for member in 0..3 {
        cluster.wait_until_no_problems(member);
        assert_same(&responses[member], &content.read_all(servers[member]));
        assert_eq!(cluster.listed(member), members);
    }

    if !is_long_run() {
        return;
    }
    let expected = write_again(&mut content, &servers, last_index);
    (0..3).for_each(|member| cluster.kill(member));
    start_upgraded(&mut cluster, 0..3);
    servers.iter().for_each(|&server| assert_same(&expected, &content.read_state(server)));
}

fn backups_of_a_standalone_store_are_restored(step: usize) {
    for_releases(1, step, |minor| {
        let Fixture { files, readings } = Fixture::unpack(minor, "standalone_backups");
        let restored = restore(&files.path().join("backup"));
        assert_restored(&readings, &serve(files));
        assert_restored(&readings, &restored);
        check_further_use(restored, readings);
    });
}

quick_and_long!(backups_of_a_standalone_store_are_restored, usize::MAX, 1);

fn a_backup_of_a_running_cluster_is_restored(step: usize) {
    for_releases(2, step, |minor| {
        let fixture = Fixture::unpack(minor, "cluster_backup");
        let restored = restore(&fixture.path("backup"));
        assert_restored(&fixture.readings, &restored);
        check_further_use(restored, fixture.readings);
    });
}

quick_and_long!(a_backup_of_a_running_cluster_is_restored, 4, 1);

#[track_caller]
fn assert_restored(readings: &StoreReadings, server: &Server) {
    let actual = readings.content.read_state(server.address());
    assert_same(&content::without_deadlines(&readings.responses[0]), &content::without_deadlines(&actual));
}

#[test]
fn queues_secrets_and_held_keys_stay_in_use() {
    with_upgraded_shops(shops::check_use);
}

#[test]
fn a_revert_recognises_queues_and_held_keys() {
    with_upgraded_shops(shops::check_revert);
}

/// Calls `check` with servers that have read `/shop` from a log, a backup and a snapshot.
fn with_upgraded_shops(check: fn(&Server)) {
    for_releases(11, 1, |minor| {
        check(&serve(Fixture::<()>::unpack(minor, "shop_log").files));
        let fixture = Fixture::<()>::unpack(minor, "shop_snapshot");
        check(&restore(&fixture.path("backup")));
        check(&serve(fixture.files));
    });
}

fn settings_keep_their_records_and_last_good_values(step: usize) {
    for_releases(2, step, |minor| {
        let Fixture { files, readings: SettingsReadings { state, report } } =
            Fixture::unpack(minor, "settings");
        let server = Server::serve(spinney(), files, &[]);
        // Later versions report further fields.
        let mut upgraded = settings_report(&server);
        upgraded.as_object_mut().unwrap().retain(|field, _| report.get(field).is_some());
        assert_same(
            &Reading::from([("report".to_owned(), report)]),
            &Reading::from([("report".to_owned(), upgraded)]),
        );

        let files = stop(server, "TERM");
        assert_eq!(settings::run(&files.path().join("data"), &[]), state);
    });
}

quick_and_long!(settings_keep_their_records_and_last_good_values, 4, 1);

fn a_mirror_starts_from_its_cache(step: usize) {
    // A mirror waits for its timeout before it uses the cache.
    const OFFLINE: Duration = Duration::from_millis(500);
    const ONLINE: Duration = Duration::from_secs(60);

    for_releases(3, step, |minor| {
        let mut fixture = Fixture::<CacheReadings>::unpack(minor, "caches");
        let mut cluster = fixture.cluster(1, &LIMITS);
        let server = cluster.members[0].clients;
        let url = url(server);
        for (name, expected) in &fixture.readings.offline {
            assert_eq!(&cache::run(&url, &fixture.path(name), OFFLINE), expected);
        }

        if !is_long_run() {
            return;
        }
        // The mirror accepts the upgraded server as the source of its cache, and saves the new content.
        start_upgraded(&mut cluster, [0]);
        assert!(cluster.set(0, "/app/workers", "30"));
        fixture.readings.content.write(server, "upgraded");
        let online = cache::run(&url, &fixture.path("refused"), ONLINE);
        assert!(
            online["values"]["workers"] == 30 && online["keys"]["/data/upgraded"].is_string(),
            "{online}"
        );
        cluster.stop(0);
        assert_eq!(cache::run(&url, &fixture.path("refused"), OFFLINE), online);
    });
}

quick_and_long!(a_mirror_starts_from_its_cache, 4, 1);

fn render_remembers_its_store_and_a_pending_reload(step: usize) {
    let other = Server::spinney(&[]);
    content::succeed(other.address(), None, "PUT", "/v2/keys/port", "value=1");

    for_releases(3, step, |minor| {
        let fixture = Fixture::<()>::unpack(minor, "render");
        let render = |server, reload| render(spinney(), server, fixture.files.path(), reload);
        assert_eq!(render(other.address(), "false"), (false, "port=80".to_owned()));

        let mut cluster = fixture.cluster(1, &LIMITS);
        let server = cluster.members[0].clients;
        start_upgraded(&mut cluster, [0]);
        assert_eq!(render(server, "touch reloaded"), (true, "port=80".to_owned()));
        assert!(fixture.path("reloaded").exists());
        assert!(cluster.set(0, "/port", "81"));
        assert_eq!(render(server, "true"), (true, "port=81".to_owned()));
    });
}

quick_and_long!(render_remembers_its_store_and_a_pending_reload, usize::MAX, 1);
