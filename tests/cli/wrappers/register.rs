//! `register`: the key follows the command and the check.

use std::fs;

use rustix::process::Signal;

use super::Site;
use crate::support::wait_until;

fn value(site: &Site) -> Option<String> {
    site.store.get_latest("/web/1").ok().map(|node| node.text().unwrap().to_owned())
}

fn wait_for_value(site: &Site, expected: Option<&str>) {
    wait_until(format_args!("the value is {expected:?}"), || value(site).as_deref() == expected);
}

#[test]
fn the_key_follows_the_check_and_is_deleted_before_the_command_ends() {
    let site = Site::new();
    site.script("job", "trap 'await done; exit 6' TERM; echo up > log; idle");
    let mut job = site
        .start("spinney register /web/1 h:80 --ttl 600 --check 'test -e ok' --check-interval 50ms -- sh job");
    site.wait_for("stderr", "the check has failed; /web/1 is not registered until it passes");
    assert_eq!(value(&site), None);
    site.touch("ok");
    wait_for_value(&site, Some("h:80"));
    fs::remove_file(site.path("ok")).unwrap();
    wait_for_value(&site, None);
    site.touch("ok");
    wait_for_value(&site, Some("h:80"));

    site.wait_for("log", "up");
    job.signal(Signal::TERM);
    wait_for_value(&site, None);
    site.touch("done");
    assert_eq!(job.code(), Some(6));
}

#[test]
fn the_key_ends_with_the_command() {
    let site = Site::new();
    site.script("job", "await done");
    let mut job = site.start("spinney register /web/1 h:80 --ttl 600 -- sh job");
    wait_for_value(&site, Some("h:80"));
    site.touch("done");
    assert_eq!(job.code(), Some(0));
    wait_for_value(&site, None);
}

#[test]
fn without_a_command_the_key_stays_until_a_signal_and_yields_to_another_writer() {
    let site = Site::new();
    let mut job = site.start("spinney register /web/1 h:80 --ttl 600");
    wait_for_value(&site, Some("h:80"));
    site.store.set("/web/1", "other").unwrap();
    site.wait_for("stderr", "another client has written /web/1");
    assert_eq!(value(&site).as_deref(), Some("other"));
    site.store.delete("/web/1").unwrap();
    wait_for_value(&site, Some("h:80"));
    job.signal(Signal::TERM);
    assert_eq!(job.code(), Some(143));
    wait_for_value(&site, None);
}

#[test]
#[ignore = "long"]
fn a_check_that_hangs_is_killed() {
    let site = Site::new();
    let _job = site.start("spinney register /web/1 h:80 --ttl 5 --check 'sleep 300'");
    site.wait_for("stderr", "the check has failed");
}

#[test]
fn sigint_and_sigquit_delete_the_key_while_the_command_drains() {
    for signal in [Signal::INT, Signal::QUIT] {
        let site = Site::new();
        site.script("job", "trap 'await done; exit 6' INT QUIT; echo up > log; idle");
        let mut job = site.start("spinney register /web/1 h:80 --ttl 600 -- sh job");
        wait_for_value(&site, Some("h:80"));
        site.wait_for("log", "up");

        job.signal(signal);
        wait_for_value(&site, None);
        site.touch("done");
        assert_eq!(job.code(), Some(6));
    }
}

#[test]
fn the_history_names_the_host_of_the_wrapper() {
    let site = Site::new();
    // Replacing a permanent key is an edit that the history keeps.
    site.store.set("/web/1", "old").unwrap();
    let job = site.start("spinney register /web/1 h:80 --ttl 600");
    wait_for_value(&site, Some("h:80"));

    let name = format!("{}:{}", rustix::system::uname().nodename().to_string_lossy(), job.0.id());
    let (_, history) = site.run("spinney history /web/1");
    assert!(history.contains(&name), "{history}");
}

#[test]
fn the_key_needs_every_check_to_pass() {
    let site = Site::new();
    site.touch("a");
    site.touch("b");
    let _job = site.start(
        "spinney register /web/1 h:80 --ttl 600 --check 'test -e a' --check 'test -e b' --check-interval 50ms",
    );
    for name in ["a", "b"] {
        wait_for_value(&site, Some("h:80"));
        fs::remove_file(site.path(name)).unwrap();
        wait_for_value(&site, None);
        site.touch(name);
    }
}
