//! `lock` and `locks`: the queue, and signals.

use std::os::unix::process::ExitStatusExt as _;

use rustix::process::Signal;
use serde_json::Value;

use super::{LONG, Site};

#[test]
fn a_rust_holder_and_the_command_exclude_each_other() {
    let site = Site::new();
    site.script("job", "echo $SPINNEY_LOCK_TOKEN > token; await done");
    let lock = site.store.lock("/job").ttl(LONG);
    let first = lock.clone().acquire().wait().unwrap();
    assert_eq!(site.run("spinney lock --try /job -- sh job"), (123, String::new()));
    let mut job = site.start("spinney lock --ttl 600 /job -- sh job");
    site.wait_for_contenders(2);
    assert_eq!(site.read("token"), "");

    let first_token = first.token().get();
    drop(first);
    site.wait_for("token", "\n");
    assert!(site.read("token").trim().parse::<u64>().unwrap() > first_token);
    assert!(lock.clone().try_acquire().wait().unwrap().is_none());
    site.touch("done");
    assert_eq!(job.code(), Some(0));
    assert!(lock.try_acquire().wait().unwrap().is_some());
}

#[test]
fn shared_locks_and_semaphores_are_those_of_the_library() {
    let site = Site::new();
    let _reader = site.store.lock("/read").shared().ttl(LONG).acquire().wait().unwrap();
    let _permit = site.store.semaphore("/two", 2).ttl(LONG).acquire().wait().unwrap();
    for (flags, code) in [
        ("/read --shared", 0),
        ("/read", 123),
        ("/two --permits 2", 0),
        ("/two --permits 2 -- spinney lock --try /two --permits 2", 123),
        ("/two --permits 3", 125),
    ] {
        assert_eq!(site.run(&format!("spinney lock --try --ttl 600 {flags} -- true")).0, code, "{flags}");
    }
}

#[test]
fn a_signal_ends_the_wait_and_frees_the_place() {
    let site = Site::new();
    let _holder = site.store.lock("/job").ttl(LONG).acquire().wait().unwrap();
    for (signal, ending) in [(Signal::INT, (None, Some(2))), (Signal::TERM, (Some(143), None))] {
        let mut waiter = site.start("spinney lock --ttl 600 /job -- touch ran");
        site.wait_for_contenders(2);
        waiter.signal(signal);
        let status = waiter.status();
        assert_eq!((status.code(), status.signal()), ending);
        site.wait_for_contenders(1);
    }
    assert!(!site.path("ran").exists());
}

#[test]
fn a_waiter_that_loses_its_place_joins_the_queue_again() {
    let site = Site::new();
    let holder = site.store.lock("/job").ttl(LONG).acquire().wait().unwrap();
    let mut waiter = site.start("spinney lock --ttl 600 /job -- true");
    site.wait_for_contenders(2);
    site.store.delete(site.store.get_latest("/job").unwrap().children().last().unwrap().key()).unwrap();
    site.wait_for("stderr", "still waiting for the lock");
    drop(holder);
    assert_eq!(waiter.code(), Some(0));
}

#[test]
fn signals_reach_the_command_through_nested_wrappers_and_the_lock_stays_until_its_end() {
    let site = Site::new();
    site.script(
        "job",
        "for s in HUP USR1 TERM; do trap \"echo $s >> log\" $s; done; echo up >> log; await done; exit 7",
    );
    let mut job = site
        .start("env --default-signal=HUP spinney lock --ttl 600 /job -- spinney register /key 1 -- sh job");
    site.wait_for("log", "up");
    for (signal, name) in [(Signal::HUP, "HUP"), (Signal::USR1, "USR1"), (Signal::TERM, "TERM")] {
        job.signal(signal);
        site.wait_for("log", name);
    }
    assert_eq!(site.contenders(), 1);
    site.touch("done");
    assert_eq!((job.code(), site.read("log").as_str()), (Some(7), "up\nHUP\nUSR1\nTERM\n"));
}

#[test]
fn under_nohup_the_command_ignores_sighup() {
    let line = "nohup spinney lock --ttl 600 /job -- sh -c 'kill -HUP $$; echo alive'";
    assert_eq!(Site::new().run(line), (0, "alive\n".to_owned()));
}

#[test]
fn holders_waiters_and_registrations_are_listed() {
    let site = Site::new();
    assert_eq!(site.run("spinney locks /job"), (0, String::new()));
    let read = site.store.lock("/job").shared().ttl(LONG);
    let readers = ["a", "b\n"].map(|name| read.clone().value(name).acquire().wait().unwrap());
    let _writer = site.start("spinney lock --ttl 600 /job -- true");
    site.wait_for_contenders(3);
    let _late = site.start("spinney lock --ttl 600 --shared /job -- true");
    site.wait_for_contenders(4);
    // The id of an older client has no time.
    site.store.create_in_order("/old", format!("exclusive {:032x}\nold", u128::MAX / 3)).unwrap();
    site.store.set("/plain", 1).unwrap();
    let _here = crate::support::register(&site.store, "/web/1", "h:80", LONG);

    let entries: Vec<Value> = serde_json::from_str(&site.run("spinney locks -o json").1).unwrap();
    let summary = |entry: &Value| {
        let has_age = entry["age_ms"].as_u64().is_some_and(|age| age < 600_000);
        format!("{} {} {} {has_age}", entry["key"], entry["state"], entry["mode"]).replace('"', "")
    };
    let expected = [
        "/job holds shared true",
        "/job holds shared true",
        "/job waits exclusive true",
        "/job waits shared true",
        "/old holds exclusive false",
        "/web/1 registered null false",
    ];
    assert_eq!(entries.iter().map(summary).collect::<Vec<_>>(), expected);
    let text = site.run("spinney locks").1;
    let lines: Vec<_> = text.lines().collect();
    assert!(
        lines[1].starts_with(&format!("/job  holds  shared  token {}  age ", readers[1].token())),
        "{text}"
    );
    assert!(lines[1].ends_with(r#" s  "b\n""#) && lines[5] == r#"/web/1  registered  "h:80""#, "{text}");
}
