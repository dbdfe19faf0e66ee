//! Which signals reach a command, and how often.

use rustix::process::Signal;

use super::Site;
use crate::support::launcher::signal_process;

#[test]
fn a_server_below_a_start_script_is_asked_to_stop_only_once() {
    for (signal, name, inner) in [
        (Signal::TERM, "TERM", ""),
        (Signal::INT, "INT", ""),
        (Signal::TERM, "TERM", "setsid"),
        (Signal::TERM, "TERM", "spinney lock /job --ttl 600 --"),
    ] {
        let site = Site::new();
        site.script(
            "server",
            "for s in INT TERM; do trap \"echo $s >> log\" $s; done; echo up >> log; await done",
        );
        // The witness is in another session, so it is signalled only when the supervisor stops all that the
        // start script has left behind. A second signal to the server would be sent at the same time.
        site.script("witness", "trap 'echo asked >> seen; exit' TERM; echo up >> seen; idle");
        site.script("start", "setsid sh witness & env --default-signal=INT \"$@\" & wait");
        let mut job =
            site.start(&format!("spinney register /key 1 --kill-after 10m -- sh start {inner} sh server"));
        site.wait_for("log", "up");
        site.wait_for("seen", "up");

        job.signal(signal);
        site.wait_for("seen", "asked");
        site.wait_for("log", name);
        site.touch("done");
        job.status();
        assert_eq!(site.read("log"), format!("up\n{name}\n"), "{inner}");
    }
}

#[test]
fn the_stop_signal_is_sent_for_a_restart_and_for_each_sigterm() {
    let site = Site::new();
    site.store.set("/app/a", 1).unwrap();
    site.script("job", "trap 'echo stop >> log' USR1; echo start >> log; await done$APP__A");
    let mut job = site.start(
        "spinney run --env /app --on-change restart --quiet-for 0 --stop-signal usr1 --kill-after 10m -- sh job",
    );
    site.wait_for("log", "start");

    site.store.set("/app/a", 2).unwrap();
    site.wait_for("log", "stop");
    site.touch("done1");
    site.wait_for("log", "stop\nstart");

    for logged in ["stop\nstart\nstop", "stop\nstart\nstop\nstop"] {
        job.signal(Signal::TERM);
        site.wait_for("log", logged);
    }
    site.touch("done2");
    assert_eq!(job.code(), Some(0));
}

#[test]
fn rare_signals_are_forwarded_and_do_not_kill_the_wrapper() {
    // 40 is a real-time signal.
    let names = "ALRM VTALRM PROF XCPU ABRT URG PWR 40";
    let site = Site::new();
    site.script(
        "job",
        &format!("for s in {names}; do trap \"echo $s >> log\" $s; done; echo up >> log; await done"),
    );
    let mut job = site.start("spinney lock /job --ttl 600 -- sh job");
    site.wait_for("log", "up");

    for name in names.split(' ') {
        signal_process(&job.0, name);
        site.wait_for("log", name);
    }
    site.touch("done");
    assert_eq!(job.code(), Some(0));
}
