//! Commands on a terminal, which the program `script` provides.

use std::io::Write as _;

use rustix::process::{Signal, kill_process};

use super::{Running, Site};
use crate::servers::installed;
use crate::support::wait_until;

const WRAPPERS: &str = "spinney lock --ttl 600 /job -- spinney register /key 1 --";

/// Runs `line` in bash on a terminal. Returns `None` if a program is not installed.
fn on_terminal(site: &Site, line: &str) -> Option<Running> {
    let found = installed("script").and(installed("bash"));
    found.or_else(|| {
        crate::skipped("script, or bash");
        None
    })?;
    site.script("session", &line.replace("spinney ", "spinney --total-timeout 60s "));
    Some(site.start("env --default-signal SHELL=/bin/sh script -qec 'exec bash session' /dev/null"))
}

fn press(terminal: &mut Running, keys: &str) {
    terminal.0.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
}

#[test]
fn the_command_reads_the_terminal_and_then_its_caller_does() {
    // With a redirection, the command gets the terminal only when it reads.
    for redirection in ["", "> /dev/null"] {
        let site = Site::new();
        site.script("job", "read word; echo job $word >> log");
        let line = format!("{WRAPPERS} sh job {redirection}; read word; echo caller $word >> log");
        let Some(mut terminal) = on_terminal(&site, &line) else { return };
        press(&mut terminal, "one\ntwo\n");
        site.wait_for("log", "job one\ncaller two\n");
        assert_eq!(terminal.code(), Some(0));
    }
}

#[test]
fn ctrl_c_ends_the_command_and_the_script_around_it() {
    for redirection in ["", "> /dev/null"] {
        let site = Site::new();
        site.script("job", "echo up >> log; exec sleep 300");
        let line = format!("{WRAPPERS} sh job {redirection}; echo further >> log");
        let Some(mut terminal) = on_terminal(&site, &line) else { return };
        site.wait_for("log", "up");
        press(&mut terminal, "\x03");
        assert_eq!((terminal.code(), site.read("log").as_str()), (Some(130), "up\n"));
        site.wait_for_contenders(0);
    }
}

#[test]
fn ctrl_z_returns_to_the_shell_and_fg_to_the_command() {
    let site = Site::new();
    site.script("job", "read word; echo job $word >> log; read word; echo job $word >> log");
    let line =
        format!("set -m; {WRAPPERS} sh job; echo stopped >> log; read word; echo shell $word >> log; fg");
    let Some(mut terminal) = on_terminal(&site, &line) else { return };
    for (keys, logged) in
        [("one\n", "job one"), ("\x1a", "stopped"), ("two\n", "shell two"), ("three\n", "job three")]
    {
        press(&mut terminal, keys);
        site.wait_for("log", logged);
    }
    assert_eq!(terminal.code(), Some(0));
}

#[test]
fn ctrl_c_deletes_the_registration_while_the_command_drains() {
    for wrappers in [WRAPPERS, "spinney register /key 1 --ttl 600 -- spinney lock --ttl 600 /job --"] {
        let site = Site::new();
        site.script("job", "trap 'echo INT >> log' INT; echo up >> log; await done");
        let Some(mut terminal) = on_terminal(&site, &format!("{wrappers} sh job")) else { return };
        site.wait_for("log", "up");
        wait_until("the key is registered", || site.store.get("/key").is_ok());

        press(&mut terminal, "\x03");
        wait_until("the key is deleted", || site.store.get("/key").is_err());
        site.wait_for("log", "INT");
        site.touch("done");
        assert_eq!((terminal.code(), site.read("log").as_str()), (Some(0), "up\nINT\n"));
    }
}

#[test]
fn ctrl_z_also_suspends_a_command_that_does_not_have_the_terminal() {
    let site = Site::new();
    site.script("job", "echo $$ > pid; exec sleep 300");
    let line = "set -m; spinney register /key 1 -- sh job; echo stopped >> log; read word; fg";
    let Some(mut terminal) = on_terminal(&site, line) else { return };
    let stat = format!("/proc/{}/stat", site.pid("pid").as_raw_pid());
    let is_suspended = || std::fs::read_to_string(&stat).unwrap().contains(") T ");

    press(&mut terminal, "\x1a");
    site.wait_for("log", "stopped");
    wait_until("the command is suspended", is_suspended);

    press(&mut terminal, "\n");
    wait_until("the command is resumed", || !is_suspended());
    press(&mut terminal, "\x03");
    assert_eq!(terminal.code(), Some(130));
}

#[test]
fn sigint_to_the_wrapper_does_not_reach_the_script_around_it() {
    let site = Site::new();
    site.script("start", "echo $$ > pid; exec \"$@\"");
    site.script("job", "exec cat > typed");
    let line = "trap 'echo INT >> log' INT; sh start spinney lock --ttl 600 /job -- sh job; echo $? >> log";
    let Some(mut terminal) = on_terminal(&site, line) else { return };
    press(&mut terminal, "one\n");
    site.wait_for("typed", "one");

    kill_process(site.pid("pid"), Signal::INT).unwrap();
    assert_eq!((terminal.code(), site.read("log").as_str()), (Some(0), "130\n"));
}
