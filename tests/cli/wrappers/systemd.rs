//! The systemd units in examples/deploy.

use rustix::process::Signal;

use super::Site;
use crate::servers::installed;
use crate::support::wait_until;

const WRAPPED: &str = include_str!("../../../examples/deploy/systemd/wrapped.service");
const APPLICATION: &str = include_str!("../../../examples/deploy/systemd/web.service");
const SERVER: &str = include_str!("../../../examples/deploy/systemd/spinney.service");

#[test]
fn systemd_accepts_the_units() {
    if installed("systemd-analyze").is_none() {
        return crate::skipped("systemd-analyze");
    }

    let site = Site::new();
    // systemd checks that the program of a unit exists.
    let program = env!("CARGO_BIN_EXE_spinney");
    for unit in [WRAPPED, APPLICATION, SERVER] {
        let unit = unit.replace("/usr/local/bin/spinney", program).replace("/usr/local/bin/web", program);
        // systemd before 251 does not know this specifier.
        let unit = unit.replace("%d", "/run/credentials/%n");
        std::fs::write(site.path("web.service"), unit).unwrap();
        let (code, said) = site.run("systemd-analyze verify ./web.service");
        assert!(code == 0 && !said.contains("web.service"), "{said}");
    }
}

#[test]
fn the_command_of_the_unit_runs_and_stops_with_a_status_that_the_unit_accepts() {
    let site = Site::new();
    site.store.set("/app/a", 1).unwrap();
    site.script("job", "echo start $APP__A > log; idle");

    let unit = WRAPPED.replace("\\\n", "");
    let setting = |name| unit.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    let line = setting("ExecStart=").replace("/usr/local/bin/web", "sh job").replace("/usr/local/bin/", "");
    let mut service = site.start(&line.replace("%H", "host").replace("%C", "."));
    site.wait_for("log", "start 1");
    wait_until("the key is registered", || site.store.get("/services/web/host").is_ok());

    service.signal(Signal::TERM);
    assert_eq!(service.code(), setting("SuccessExitStatus=").parse().ok());
}
