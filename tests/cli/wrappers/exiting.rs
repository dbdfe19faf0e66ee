//! The processes of a command exit before the next holder starts, whatever happens to the wrapper.

use rustix::process::{Pid, Signal, kill_process};

use super::{LONG, Running, Site, is_alive};
use crate::servers::installed;
use crate::support::wait_until;

/// Wrappers whose command has a process group of its own, and which would wait ten minutes for it.
const INNER: &str =
    "spinney register /key 1 --kill-after 10m -- spinney lock /inner --ttl 600 --kill-after 10m --";

/// Starts a job that survives SIGTERM, with one child in its group and one in another group. Returns all three.
fn start_stubborn(site: &Site, wrappers: &str) -> (Running, [Pid; 3]) {
    site.script("child", "trap '' TERM; echo $$ > $1; idle");
    let job = "trap 'echo TERM >> log' TERM; sh child near & timeout 300 sh child far &
               echo $PPID > supervisor; echo $$ > first; await done";
    site.script("job", job);
    (site.start(&format!("{wrappers} sh job")), ["first", "near", "far"].map(|name| site.pid(name)))
}

fn take_the_lock(site: &Site) {
    let next = site.store.lock("/job").ttl(LONG).acquire().wait_timeout(LONG / 5);
    assert!(next.unwrap().is_some());
}

#[test]
fn what_the_command_leaves_behind_ends_before_the_release() {
    let site = Site::new();
    let (mut job, processes) =
        start_stubborn(&site, "spinney lock /job --ttl 600 --leave-daemons --kill-after 200ms --");
    site.touch("done");
    take_the_lock(&site);
    assert_eq!(processes.map(is_alive), [false; 3]);
    assert_eq!(job.code(), Some(125));
}

#[test]
fn a_daemon_stays_on_request() {
    let site = Site::new();
    site.script("daemon", "echo $$ > pid; await done");
    site.script("job", "setsid sh daemon & await pid");
    assert_eq!(site.start("spinney lock /job --ttl 600 --leave-daemons -- sh job").code(), Some(0));
    let daemon = site.pid("pid");
    assert!(is_alive(daemon));
    kill_process(daemon, Signal::KILL).unwrap();
}

#[test]
fn the_lock_is_kept_for_a_daemon_until_the_wrapper_is_stopped() {
    let site = Site::new();
    site.script("daemon", "echo $$ > pid; idle");
    site.script("job", "setsid sh daemon & await pid");
    let mut job = site.start("spinney lock /job --ttl 600 -- sh job");
    site.wait_for("stderr", "use --leave-daemons");
    assert_eq!(site.contenders(), 1);

    job.signal(Signal::TERM);
    assert_eq!((job.code(), is_alive(site.pid("pid"))), (Some(125), false));
}

#[test]
fn the_daemon_of_a_reload_stays_even_if_the_reload_is_cut_short() {
    for (last_line, succeeds) in [("true", true), ("kill -9 $$", false)] {
        let site = Site::new();
        site.script("daemon", "echo $$ > pid; await done; echo alive > log");
        site.script("reload", &format!("setsid sh daemon & await pid; {last_line}"));
        site.touch("in");
        // `render` refuses an empty store.
        site.store.set("/app/port", 80).unwrap();

        let mut render = site.start("spinney render in out --reload 'exec sh reload'");
        assert_eq!(render.status().success(), succeeds);
        site.touch("done");
        site.wait_for("log", "alive");
    }
}

/// Starts a job with two workers in other sessions. Like `su`, the job waits for the first. The second has
/// detached by a double fork. Both ignore SIGTERM.
fn start_in_other_sessions(site: &Site, inner: &str) -> (Running, [Pid; 2]) {
    site.script("worker", "trap '' TERM; echo $$ > $1; idle");
    let job = "echo $PPID > supervisor; echo $$ > main
               setsid sh -c 'sh worker detached &'; setsid sh worker awaited; true";
    site.script("job", job);
    let wrapper = site.start(&format!("spinney lock /job --ttl 600 --kill-after 200ms -- {inner} sh job"));
    (wrapper, ["awaited", "detached"].map(|name| site.pid(name)))
}

#[test]
fn workers_in_other_sessions_end_before_the_release_of_an_interrupted_job() {
    for victim in ["wrapper", "supervisor", "main"] {
        let site = Site::new();
        let (job, workers) = start_in_other_sessions(&site, "");
        if victim == "wrapper" {
            job.signal(Signal::TERM);
        } else {
            kill_process(site.pid(victim), Signal::KILL).unwrap();
        }

        take_the_lock(&site);
        assert_eq!(workers.map(is_alive), [false; 2], "{victim}");
        site.wait_for("stderr", "killed");
    }
}

#[test]
fn workers_in_other_sessions_end_after_a_kill_of_the_wrapper() {
    for inner in ["", INNER] {
        let site = Site::new();
        let (job, workers) = start_in_other_sessions(&site, inner);
        job.signal(Signal::KILL);
        wait_until("the workers end", || workers.map(is_alive) == [false; 2]);
    }
}

#[test]
fn a_child_that_the_wrapper_has_inherited_from_a_shell_is_left_alone() {
    let site = Site::new();
    site.script("neighbour", "echo $$ > pid; await done; echo alive > log");
    site.script("start", "setsid sh neighbour & await pid; exec \"$@\"");
    site.script("job", "echo $PPID > supervisor; idle");
    let mut job = site.start("sh start spinney lock /job --ttl 600 -- sh job");

    kill_process(site.pid("supervisor"), Signal::KILL).unwrap();
    assert_eq!(job.code(), Some(125));
    site.touch("done");
    site.wait_for("log", "alive");
}

#[test]
fn stopping_leftover_work_is_reported_without_its_arguments() {
    let site = Site::new();
    site.script("worker", "touch $1; idle");
    site.script("job", "sh worker hunter2 & await hunter2");
    for wrapper in
        ["lock /job --ttl 600 --leave-daemons", "lock /job --ttl 600 --wait-for-all 10ms", "register /key 1"]
    {
        let (code, said) = site.run(&format!("spinney {wrapper} -- sh job"));
        assert_eq!(code, 125, "{said}");
        assert!(said.contains("the command has left behind: sh (") && !said.contains("hunter2"), "{said}");
    }
}

#[test]
fn background_work_and_daemons_may_finish() {
    for wrapper in ["lock /job --ttl 600", "register /key 1 --wait-for-all 10m"] {
        let site = Site::new();
        site.script("worker", "sleep $1; echo done >> log");
        site.script("job", "sh worker 0.3 & setsid sh worker 0.5 &");
        let mut job = site.start(&format!("spinney {wrapper} -- sh job"));
        assert_eq!((job.code(), site.read("log").as_str()), (Some(0), "done\ndone\n"), "{wrapper}");
    }
}

/// Only root can start a process of another user. The simulated machine of the unit tests needs no privileges.
#[test]
fn the_lock_is_kept_for_a_process_that_may_not_be_signalled() {
    let site = Site::new();
    let without_right_to_kill = "setpriv --bounding-set -kill --inh-caps -kill";
    let as_nobody = "setpriv --reuid 65534";
    let is_root = rustix::process::geteuid().is_root();
    if !is_root || site.run(&format!("{without_right_to_kill} {as_nobody} true")).0 != 0 {
        return crate::skipped("setpriv with the rights of root");
    }

    site.script("job", &format!("setsid {as_nobody} sh -c 'echo up; read line' > log; true"));
    let mut job =
        site.start(&format!("{without_right_to_kill} spinney lock /job --ttl 600 --kill-after 0 -- sh job"));
    site.wait_for("log", "up");
    job.signal(Signal::TERM);
    site.wait_for("stderr", "not permitted to stop sh (");
    assert_eq!(site.contenders(), 1);

    // The worker exits at the end of its input.
    job.0.stdin = None;
    assert_eq!(job.code(), Some(143));
}

#[test]
fn a_deleted_lock_kills_the_command_and_those_of_nested_wrappers() {
    for inner in ["", INNER] {
        let site = Site::new();
        let (mut job, processes) =
            start_stubborn(&site, &format!("spinney lock /job --ttl 600 --kill-after 10m -- {inner}"));
        site.store.remove("/job").recursive().send().unwrap();
        assert_eq!(job.code(), Some(124));
        assert_eq!(processes.map(is_alive), [false; 3]);
        site.wait_for("stderr", "spinney: stopped the command: the lock /job has expired or was deleted");
    }
}

#[test]
fn the_command_ends_after_a_kill_of_the_wrapper_while_the_lock_is_still_held() {
    for inner in ["", INNER] {
        let site = Site::new();
        let (job, processes) =
            start_stubborn(&site, &format!("spinney lock /job --ttl 600 --kill-after 200ms -- {inner}"));
        job.signal(Signal::KILL);
        wait_until("the processes end", || processes.map(is_alive) == [false; 3]);
        assert_eq!(site.contenders(), 1);
    }
}

#[test]
fn a_kill_of_the_wrapper_gives_the_command_time_to_clean_up() {
    let site = Site::new();
    site.script("job", "trap 'sleep 0.2; echo clean >> log; exit' TERM; echo up >> log; idle");
    let job = site.start("spinney lock /job --ttl 600 --kill-after 10m -- sh job");
    site.wait_for("log", "up");
    job.signal(Signal::KILL);
    site.wait_for("log", "clean");
}

#[test]
fn the_command_ends_before_the_release_after_a_kill_of_the_supervisor() {
    let site = Site::new();
    let (mut job, processes) = start_stubborn(&site, "spinney lock /job --ttl 600 --kill-after 10m --");
    kill_process(site.pid("supervisor"), Signal::KILL).unwrap();
    take_the_lock(&site);
    assert_eq!(processes.map(is_alive), [false; 3]);
    assert_eq!(job.code(), Some(125));
}

/// The flags leave six seconds between SIGKILL and the next holder, for a busy machine.
#[test]
#[ignore = "long"]
fn the_command_of_a_frozen_wrapper_ends_before_the_next_holder_starts() {
    let site = Site::new();
    let (mut job, processes) =
        start_stubborn(&site, &format!("spinney lock /job --ttl 20 --kill-after 0 -- {INNER}"));
    job.signal(Signal::STOP);
    take_the_lock(&site);
    assert_eq!(processes.map(is_alive), [false; 3]);
    job.signal(Signal::CONT);
    assert_eq!(job.code(), Some(124));
}

#[test]
#[ignore = "long"]
fn a_frozen_server_causes_sigterm_and_then_sigkill() {
    let site = Site::new();
    let (mut job, processes) = start_stubborn(&site, "spinney lock /job --ttl 30 --kill-after 10m --");
    site.server.signal("STOP");
    wait_until("the processes end", || processes.map(is_alive) == [false; 3]);
    site.server.signal("CONT");
    assert_eq!((job.code(), site.read("log").as_str()), (Some(124), "TERM\n"));
}

#[test]
fn as_process_1_a_wrapper_reaps_orphans_and_forwards_sigterm() {
    let (site, unshare) = (Site::new(), "unshare --user --map-root-user --pid --kill-child --mount-proc");
    if installed("unshare").is_none() || site.run(&format!("{unshare} true")).0 != 0 {
        return crate::skipped("unshare with user namespaces");
    }
    // A zombie would keep its directory in /proc.
    let job = "trap 'exit 9' TERM; (sleep 0.1 & echo $! > orphan)
               for i in $(seq 3000); do [ -e /proc/$(cat orphan) ] || break; sleep 0.1; done
               [ -e /proc/$(cat orphan) ] || { kill 1; idle; }";
    site.script("job", job);
    assert_eq!(site.run(&format!("{unshare} spinney lock /job --ttl 600 -- sh job")), (9, String::new()));
    assert_eq!(site.contenders(), 0);
}
