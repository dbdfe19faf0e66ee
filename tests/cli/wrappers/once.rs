//! `lock --once`: the same line on several hosts runs once per period.

use rustix::process::Signal;

use super::Site;

const LINE: &str = "spinney lock --ttl 600 --once 'every 365d' /job --";

#[test]
fn a_waiting_host_takes_over_after_a_failure_and_the_others_exit_quietly() {
    let site = Site::new();
    site.script("failing", "await fail; exit 3");
    site.script("job", "echo $SPINNEY_JOB_PERIOD >> runs");
    let mut failing = site.start(&format!("{LINE} sh failing"));
    site.wait_for_contenders(1);
    let [mut stopped, mut second, mut third] = [(); 3].map(|()| site.start(&format!("{LINE} sh job")));
    site.wait_for_contenders(4);

    stopped.signal(Signal::TERM);
    assert_eq!(stopped.code(), Some(143));
    site.touch("fail");
    assert_eq!([failing.code(), second.code(), third.code()], [Some(3), Some(0), Some(0)]);

    assert_eq!(site.run(&format!("{LINE} sh job")), (0, String::new()));
    let record = site.store.get_latest("/job/_done").unwrap();
    assert_eq!(site.read("runs"), format!("{}\n", record.text().unwrap()));
    assert_eq!(site.run("spinney lock --ttl 600 /job -- echo by hand"), (0, "by hand\n".to_owned()));
}

#[test]
fn bad_input_is_reported_once_and_runs_nothing() {
    let site = Site::new();
    site.store.set("/app/port", 80).unwrap();
    for (flags, said) in [
        ("--once 'every 0s' /job", "`every 10m`"),
        ("--once 'every 1h' --shared /job", "cannot be used with"),
        ("--once 'every 1h' --ttl 1 /job", "must be at least"),
        ("--once 'every 1h' /app", "/app/port is in its directory"),
    ] {
        let (code, output) = site.run(&format!("spinney lock {flags} -- touch ran"));
        assert!(code == 125 && output.matches(said).count() == 1, "{flags}: {code}: {output}");
    }
    assert!(!site.path("ran").exists());
}

#[test]
fn a_command_that_is_stopped_does_not_complete_its_period_by_exiting_with_0() {
    let site = Site::new();
    site.script("job", "trap 'exit 0' TERM; echo up >> log; idle");
    let mut stopped = site.start(&format!("{LINE} sh job"));
    site.wait_for("log", "up");

    stopped.signal(Signal::TERM);
    assert_eq!(stopped.code(), Some(143));
    site.wait_for("stderr", "does not count as done");
    assert_eq!(site.run(&format!("{LINE} echo again")), (0, "again\n".to_owned()));
}
