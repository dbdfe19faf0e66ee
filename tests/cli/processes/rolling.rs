//! Rolling restarts and upgrades while clients write.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use spinney::{Error, Store, TableTransaction};

use super::cluster::{Cluster, call, spinney, url};
use super::counters::{self, COUNTERS};
use super::operations::LIMITS;
use super::roles::member_list;
use super::watchers;
use crate::own::run;
use crate::servers::LONG_TIMEOUTS;
use crate::support::wait_until;

/// Number of acknowledged writes to wait for after each step.
const PROGRESS: usize = 100;

#[test]
#[ignore = "long"]
fn writes_are_applied_once_during_a_rolling_restart() {
    restart_each(Cluster::of_three(&[]), &[None, None]);
}

/// The client sorts the members by their URLs, so the one that is away here comes first.
#[test]
#[ignore = "long"]
fn commands_work_while_the_first_member_is_away() {
    let cluster = Cluster::of_three(&[]);
    let mut members = [0, 1, 2];
    members.sort_by_key(|&member| url(cluster.members[member].clients));
    let [away, contacted, other] = members;
    // Like a machine that is switched off, a stopped process does not even refuse connections.
    cluster.signal(away, "STOP");
    wait_until("the others have a leader", || cluster.set(contacted, "/a", "1"));

    for words in [&["rm", "/a"][..], &["mk", "/a", "2"], &["mkdir", "/b"]] {
        succeed(&cluster, contacted, words);
    }
    succeed(&cluster, contacted, &["member", "transfer", &cluster.members[other].name]);
}

/// Runs a command at a member, and returns its output.
fn succeed(cluster: &Cluster, member: usize, words: &[&str]) -> String {
    let endpoint = url(cluster.members[member].clients);
    let words = [&["--endpoints", &endpoint][..], &LONG_TIMEOUTS, words].concat();
    let (code, out, err) = run(spinney(), &words, "");
    assert_eq!(code, 0, "{words:?}: {err}");
    out
}

/// All members are upgraded, and clients use the features that the previous version had. That version must then
/// read the log, and in the second round a snapshot.
///
/// Needs the previous version in `SPINNEY_OLD_PROGRAM`.
#[test]
#[ignore = "long"]
fn an_upgrade_alone_allows_a_downgrade_to_the_previous_version() {
    let Some(old) = std::env::var_os("SPINNEY_OLD_PROGRAM") else {
        eprintln!("skipped: SPINNEY_OLD_PROGRAM names no earlier version");
        return;
    };
    let mut cluster = Cluster::prepared(3, &LIMITS);
    cluster.members.iter_mut().for_each(|member| member.program = Some(old.clone().into()));
    cluster.bootstrap();

    for round in ["log", "snapshot"] {
        switch_all(&mut cluster, None);
        grant_lease(&cluster);
        let key = format!("/{round}");
        for words in [
            &["set", &key, "kept"][..],
            &["set", "--ttl", "600", "/session", "1"],
            &["lock", "/lock", "--", "true"],
            &["register", "/services/web", "here", "--", "sleep", "1"],
            &["role", "add", round],
            &["user", "add", &format!("{round}:password")],
            &["user", "grant", round, "--roles", round],
        ] {
            succeed(&cluster, 0, words);
        }
        if round == "snapshot" {
            write_until_all_have_a_snapshot(&cluster);
        }

        switch_all(&mut cluster, Some(&old));
        for member in 0..3 {
            assert_eq!(cluster.value(member, &key).as_deref(), Some("kept"));
            assert!(succeed(&cluster, member, &["user", "get", round]).contains(&format!("Roles:  {round}")));
        }
        grant_lease(&cluster);
    }
}

/// A program of this version uses tables through a mirror, while its servers are upgraded from a version before 0.10.
///
/// Needs that version in `SPINNEY_OLD_PROGRAM`.
#[test]
#[ignore = "long"]
fn only_an_update_that_keeps_a_deadline_needs_all_members_upgraded() {
    let Some(old) = std::env::var_os("SPINNEY_OLD_PROGRAM") else {
        eprintln!("skipped: SPINNEY_OLD_PROGRAM names no earlier version");
        return;
    };
    let mut cluster = Cluster::of_version(old.as_ref());
    // Uses each new call through `member`, and returns the result of the update that keeps a deadline.
    let use_tables = |cluster: &Cluster, member: usize, updates: bool| {
        let connector = Store::connector([url(cluster.members[member].clients)]);
        let store = connector.request_timeout(Duration::from_secs(60)).connect().unwrap();
        let lists = store.table::<Vec<u8>>("/lists").unwrap();
        let logins = store.table::<Vec<u8>>("/logins").unwrap().with_ttl(Duration::from_secs(3_600));
        let append = |list: &mut Option<Vec<u8>>| list.get_or_insert_default().push(1);
        let write = |txn: &mut TableTransaction| {
            txn.update(&lists, "a", append)?;
            txn.insert(&logins, "a", &vec![0])
        };
        wait_until("a transaction commits", || store.transact(write).wait().is_ok());
        if updates { logins.update("a", append).wait() } else { Ok(()) }
    };

    for upgraded in 0..3 {
        for member in 0..3 {
            let refused = use_tables(&cluster, member, true);
            assert!(
                matches!(refused, Err(Error::NotUpgraded { .. })),
                "{upgraded} are upgraded: {refused:?}"
            );
        }
        switch(&mut cluster, upgraded, None);
    }
    use_tables(&cluster, 0, false).unwrap();
    switch(&mut cluster, 2, Some(&old));
    use_tables(&cluster, 2, false).unwrap();

    switch(&mut cluster, 2, None);
    wait_until("the update is applied", || use_tables(&cluster, 0, true).is_ok());
    wait_until("the server logs it", || cluster.said(0).contains("going back to Spinney 0.9"));

    // The earlier version refuses the directory, and does it no harm.
    wait_until("the update has reached the member", || cluster.value(2, "/logins/a/1").is_some());
    cluster.kill(2);
    cluster.members[2].program = Some(old.into());
    cluster.start(2, "new");
    wait_until("the earlier version stops or is refused", || {
        let said = cluster.said(2);
        said.contains("damaged") || said.contains("no protocol version in common")
    });
    assert!(!cluster.is_healthy(2), "{}", cluster.said(2));
    cluster.kill(2);
    cluster.members[2].program = None;
    cluster.start(2, "new");
    wait_until("the member serves again", || use_tables(&cluster, 2, true).is_ok());
}

/// Restarts a member with `program`. `None` is this version.
fn switch(cluster: &mut Cluster, member: usize, program: Option<&OsStr>) {
    cluster.stop(member);
    cluster.members[member].program = program.map(PathBuf::from);
    cluster.start(member, "new");
    cluster.wait_until_healthy();
    cluster.wait_until_no_problems(member);
}

/// Restarts one member after the other with `program`. `None` is this version.
fn switch_all(cluster: &mut Cluster, program: Option<&OsStr>) {
    for member in 0..3 {
        switch(cluster, member, program);

        let upgraded = cluster.members.iter().filter(|member| member.program.is_none()).count();
        wait_until("the list shows the progress", || {
            let list = member_list(cluster, &["--roles"]);
            let current = concat!(" version=", env!("CARGO_PKG_VERSION"), "\n");
            list.matches(current).count() == upgraded && !list.contains("version=unknown")
        });
    }
}

fn write_until_all_have_a_snapshot(cluster: &Cluster) {
    let value = "x".repeat(30_000);
    wait_until("all members have a snapshot", || {
        cluster.set(0, "/filler", &value);
        let metrics = |member| cluster.request(member, "GET", "/metrics", None).unwrap().text();
        (0..3).all(|member| !metrics(member).contains("\nspinney_saved_index 0\n"))
    });
}

pub(super) fn grant_lease(cluster: &Cluster) {
    wait_until("a lease is granted", || {
        let response = cluster.request(0, "POST", "/v3/lease/grant", Some(r#"{"TTL": 600}"#));
        response.is_ok_and(|response| response.head.status == 200)
    });
}

/// Upgrades the members, downgrades them to the earlier version, and upgrades them again.
///
/// Needs the variable `SPINNEY_OLD_PROGRAM` with the path of an earlier version, as `.ci/run upgrades` sets it.
#[test]
#[ignore = "long"]
fn writes_are_applied_once_during_a_rolling_upgrade_and_downgrade() {
    let Some(old) = std::env::var_os("SPINNEY_OLD_PROGRAM") else {
        eprintln!("skipped: SPINNEY_OLD_PROGRAM names no earlier version");
        return;
    };
    let cluster = Cluster::of_version(old.as_ref());
    // New clusters of version 0.1 start at index 0.
    (0..watchers::FIRST_INDEX).for_each(|n| assert!(cluster.set(0, "/before", &n.to_string())));
    restart_each(cluster, &[None, Some(old.into()), None]);
}

/// Needs `SPINNEY_OLD_PROGRAM`, as the test before. Members of version 0.1 would stop at the command that skips indexes,
/// so the import closes a small gap with writes, and reports a large one. Members of later versions know the command.
#[test]
#[ignore = "long"]
fn an_import_raises_the_index_during_an_upgrade() {
    let Some(old) = std::env::var_os("SPINNEY_OLD_PROGRAM") else {
        eprintln!("skipped: SPINNEY_OLD_PROGRAM names no earlier version");
        return;
    };
    let mut cluster = Cluster::of_version(old.as_ref());
    let import = |cluster: &Cluster, index: u64| {
        let file = format!(r#"{{"//": {{"index": {index}}}, "index": "{index}"}}"#);
        let words =
            ["--endpoints", &url(cluster.members[0].clients), "--no-sync", "import", "--yes", "/", "-"];
        let outcome = run(spinney(), &words, &file);
        let values = (0..3).map(|member| cluster.value(member, "/index?quorum=true"));
        assert!(values.into_iter().all(|value| value.as_deref() == Some(&index.to_string())), "{outcome:?}");
        cluster.wait_until_healthy();
        outcome
    };
    let upgrade = |cluster: &mut Cluster, member: usize| {
        cluster.stop(member);
        cluster.members[member].program = None;
        cluster.start(member, "new");
        cluster.wait_until_healthy();
        cluster.wait_until_no_problems(member);
    };
    upgrade(&mut cluster, 0);
    let (code, out, err) = import(&cluster, 500);
    assert!(code == 0 && out.ends_with("the index is 500\n"), "{out}{err}");
    let (code, out, err) = import(&cluster, 1_000_000);
    if is_first_version(&old) {
        assert!(code == 4 && err.contains("upgrade all members"), "{out}{err}");
    } else {
        assert!(code == 0 && out.ends_with("the index is 1000000\n"), "{out}{err}");
    }
    upgrade(&mut cluster, 1);
    upgrade(&mut cluster, 2);
    let (code, out, err) = import(&cluster, 2_000_000);
    assert!(code == 0 && out.ends_with("the index is 2000000\n"), "{out}{err}");
}

/// Needs `SPINNEY_OLD_PROGRAM`, as the tests before.
#[test]
#[ignore = "long"]
fn the_v3_api_is_served_only_if_all_members_know_it() {
    let Some(old) = std::env::var_os("SPINNEY_OLD_PROGRAM") else {
        eprintln!("skipped: SPINNEY_OLD_PROGRAM names no earlier version");
        return;
    };
    let cluster = Cluster::of_version(old.as_ref());
    wait_until("a write", || cluster.set(0, "/a", "1"));
    if knows_v3(&old) {
        v3_stays_on_during_the_upgrade_and_downgrade(cluster, &old);
    } else {
        v3_waits_for_the_last_upgrade_and_prevents_a_downgrade(cluster, &old);
    }
}

fn v3_stays_on_during_the_upgrade_and_downgrade(mut cluster: Cluster, old: &OsStr) {
    wait_until("the new cluster has enabled v3", || has_key(&cluster, 0));
    for program in [None, Some(PathBuf::from(old))] {
        for member in 0..3 {
            cluster.stop(member);
            cluster.members[member].program.clone_from(&program);
            cluster.start(member, "new");
            cluster.wait_until_healthy();
            cluster.wait_until_no_problems(member);
            wait_until("all members serve v3", || (0..3).all(|member| has_key(&cluster, member)));

            // Beside a member of 0.3, a lease must not enable grace periods. That member would stop at the
            // command, and a downgrade would be impossible.
            if program.is_none() && member < 2 {
                grant_lease(&cluster);
            }
        }
    }
}

fn v3_waits_for_the_last_upgrade_and_prevents_a_downgrade(mut cluster: Cluster, old: &OsStr) {
    for member in 0..3 {
        assert!(!has_key(&cluster, 0), "v3 is served beside a member of an earlier version");
        cluster.stop(member);
        cluster.members[member].program = None;
        cluster.start_with(member, "new", if member == 0 { &["--enable-v3"] } else { &[] });
        cluster.wait_until_healthy();
        cluster.wait_until_no_problems(member);
    }
    (0..3).for_each(|member| wait_until("v3 is served", || has_key(&cluster, member)));

    // The earlier version refuses the directory, and does it no harm.
    cluster.stop(2);
    cluster.members[2].program = Some(old.into());
    cluster.start(2, "new");
    assert_eq!(cluster.wait_for_exit(2), Some(1), "{}", cluster.said(2));
    cluster.members[2].program = None;
    cluster.start(2, "new");
    wait_until("v3 is served again", || has_key(&cluster, 2));
}

/// Whether a member's v3 API returns the value 1 for the key `/a`.
fn has_key(cluster: &Cluster, member: usize) -> bool {
    let response = call(cluster.members[member].clients, "POST", "/v3/kv/range", Some(r#"{"key": "L2E="}"#));
    response.is_ok_and(|response| response.text().contains(r#""value":"MQ==""#))
}

/// Whether `program` can serve the v3 API, as versions from 0.3 on can.
fn knows_v3(program: &OsStr) -> bool {
    let (_, help, _) = run(Command::new(program), &["serve", "--help"], "");
    help.contains("--enable-v3")
}

/// Whether `program` is version 0.1, which has no command `history`. Version 0.2 also prints 0.1.0 for `--version`.
fn is_first_version(program: &OsStr) -> bool {
    let (code, ..) = run(Command::new(program), &["history", "--help"], "");
    code != 0
}

/// Restarts the members one after the other with each of the programs. `None` is this version.
fn restart_each(mut cluster: Cluster, programs: &[Option<PathBuf>]) {
    let (counted, changes) = counters::during(&mut cluster, |cluster, load| {
        for (program, member) in
            programs.iter().flat_map(|program| (0..3).map(move |member| (program, member)))
        {
            load.progress(PROGRESS, "before a restart");
            cluster.stop(member);
            load.progress(PROGRESS, "while a member is away");
            cluster.members[member].program.clone_from(program);
            cluster.start(member, "new");
            cluster.wait_until_healthy();
            cluster.wait_until_no_problems(member);
        }
        load.progress(PROGRESS, "after all");
        vec![0, 1, 2]
    });
    // Each restart may cost a client a few attempts.
    let failed = counters::check(&counted, &changes);
    assert!(failed <= programs.len() * 3 * COUNTERS * 5, "{failed} attempts failed");
}
