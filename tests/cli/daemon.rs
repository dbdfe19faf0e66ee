//! `examples/daemon.rs`, as an operator uses it: with real files, a second process and a crash.

use crate::support::launcher::ignored_test;
use crate::support::transcripts::Shell;

#[expect(dead_code, reason = "the test harness has the arguments that `main` would read")]
#[path = "../../examples/daemon.rs"]
mod example;

/// Runs the example, if a [`Shell`] has started this process. `cargo test --tests` does not build examples.
#[test]
#[ignore = "runs in a child process"]
fn child() {
    if let Ok(arguments) = std::env::var("ARGUMENTS_OF_DAEMON") {
        example::run(&Vec::from_iter(arguments.split_whitespace().map(str::to_owned))).unwrap();
    }
}

#[test]
fn the_daemon_follows_its_layers_and_survives_a_crash() {
    let mut shell = Shell::start();
    let child = ignored_test("daemon::child");
    let arguments = Vec::from_iter(child.get_args().map(|argument| argument.to_str().unwrap())).join(" ");
    shell.install("daemon", &format!(r#"ARGUMENTS_OF_DAEMON="$*" exec "$TESTS" {arguments} > /dev/null"#));
    shell.install("ctl", r#"exec spinney --endpoints unix:daemon-data/api.sock "$@""#);
    let start = ": > daemon.log; DAEMON_POOL__QUEUE=50 ./daemon --port 0 2>> daemon.log & true";
    let crash = "kill -9 $!; wait $! 2> /dev/null; true";
    let expect_workers = |shell: &mut Shell, workers: u32| {
        shell.expect(
            "grep ^pool daemon.log | tail -n 1",
            &format!("pool: {workers} workers, a queue of 50\n"),
        );
    };

    shell.run(
        r#"printf '[net]\nhost = "127.0.0.1"\nport = 1\n[pool]\nworkers = 3\nqueue = 7\n' > daemon.toml"#,
    );
    shell.run(start);
    expect_workers(&mut shell, 3);

    shell.run("echo 'pool.workers = 4' > local.toml");
    expect_workers(&mut shell, 4);
    shell.run("echo 'pool.workers = -1' > local.toml");
    shell.expect(
        "grep ^config daemon.log | tail -n 1",
        "config: not applied: /daemon/pool/workers: … (file local.toml)\n",
    );
    shell.expect("grep -c '^spinney: .*/daemon/pool/workers' daemon.log", "1\n");
    shell.run("echo 'pool.workers = 5' > local.toml");
    expect_workers(&mut shell, 5);

    shell.expect("ctl set /daemon/pool/workers 8", "8\n");
    expect_workers(&mut shell, 8);
    shell.expect("ctl set /daemon/pool/workers 0", "…at least one worker is needed) [0]\n");
    shell.expect(
        "ctl settings /daemon | grep ^/ | awk '{ print $2 }' | xargs",
        "file override environment store\n",
    );
    shell.expect(
        "ctl set /daemon/net/port 2 > /dev/null",
        "warning: a flag … overrides /daemon/net/port on 1 of 1 replica\n",
    );
    shell.expect("grep ^listener daemon.log", "listener: bound to 127.0.0.1:0\n");

    shell.run(crash);
    shell.run(start);
    expect_workers(&mut shell, 8);

    shell.run(crash);
    shell.run(r#""$PROGRAM" rm --data-dir daemon-data /daemon/pool/workers > /dev/null"#);
    shell.run(start);
    expect_workers(&mut shell, 5);
}
