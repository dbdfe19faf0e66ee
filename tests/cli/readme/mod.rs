//! Runs the program of `README.md`, and the first programs of three guides, in a real shell, with the commands and the
//! output that their pages show.
//!
//! The files beside this one are exact copies of the programs. They are compiled into this test binary, because
//! a package of their own would build the whole crate again.

use crate::support::addresses::exclusive_host;
use crate::support::launcher::ignored_test;
use crate::support::transcripts::Shell;

/// Variable that tells this test binary to run a program.
const CHILD_VARIABLE: &str = "RUN_README_PROGRAM";

const SETTINGS_GUIDE: &str = "docs/guides/settings.md";
const CLUSTER_GUIDE: &str = "docs/guides/cluster.md";

/// Declares a module with the program in `$file`, and a test `run` through which a [`Shell`] starts the program.
macro_rules! program {
    ($name:ident, $file:literal) => {
        mod $name {
            pub(super) const SOURCE: &str = include_str!($file);

            include!($file);

            #[test]
            #[ignore = "runs in a child process"]
            fn run() {
                if std::env::var_os(super::CHILD_VARIABLE).is_some() {
                    main().unwrap();
                    // The test harness would add its summary to the program's output.
                    std::process::exit(0);
                }
            }
        }
    };
}

program!(first, "first.rs");
program!(config, "config.rs");
program!(subscription, "subscription.rs");
program!(peers, "peers.rs");

/// Starts a shell in which `cargo run` starts `program`, and `cargo build` does nothing.
fn start_shell(program: &str) -> Shell {
    let test = ignored_test(&format!("readme::{program}::run"));
    let arguments = Vec::from_iter(test.get_args().map(|argument| argument.to_str().unwrap())).join(" ");
    let run = format!(r#"{CHILD_VARIABLE}=1 exec "$TESTS" {arguments} --quiet 2>> stderr.log"#);

    let mut shell = Shell::start();
    shell.install("cargo", &format!("[ $1 = build ] || {run}"));
    shell.mask(without_harness_lines);
    shell
}

fn without_harness_lines(output: &str) -> String {
    let lines: Vec<_> = output.lines().filter(|line| !["", "running 1 test"].contains(line)).collect();
    lines.join("\n")
}

/// Follows the transcript in the section `title` of `page`, on a loopback address on which all ports are free. Returns
/// the shell, or `None` if the machine has no such address.
fn follow(program: &str, page: &str, title: &str) -> Option<Shell> {
    let host = exclusive_host()?;
    let mut shell = start_shell(program);
    shell.replace("127.0.0.1", &host);
    shell.run("export ETCDCTL_ENDPOINTS=http://127.0.0.1:2379");
    shell.follow(page, title);
    Some(shell)
}

/// Returns the code of each Rust example in the text of a page.
fn examples(page: &str) -> Vec<&str> {
    let blocks = page.split("```rust").skip(1).map(|block| block.split_once("```").unwrap().0);
    blocks.map(|block| block.split_once('\n').unwrap().1).collect()
}

#[test]
fn the_pages_show_exactly_the_tested_programs() {
    assert_eq!(examples(include_str!("../../../README.md")), [first::SOURCE]);
    for (page, source) in [
        (include_str!("../../../docs/guides/settings.md"), config::SOURCE),
        (include_str!("../../../docs/guides/subscriptions.md"), subscription::SOURCE),
        (include_str!("../../../docs/guides/cluster.md"), peers::SOURCE),
    ] {
        assert!(examples(page).contains(&source), "its guide does not show this program:\n{source}");
    }
}

#[test]
fn programs_print_what_their_comments_say_also_in_a_second_run() {
    for (program, source) in [("first", first::SOURCE), ("subscription", subscription::SOURCE)] {
        let (_, expected) = source.lines().find_map(|line| line.split_once("// prints: ")).unwrap();
        let mut shell = start_shell(program);
        for _ in 0..2 {
            shell.assert_prints("cargo run", expected);
        }
    }
}

#[test]
fn the_config_follows_a_file_and_a_key_and_refuses_a_bad_edit() {
    follow("config", SETTINGS_GUIDE, "A first program");
}

#[test]
fn a_peer_sees_the_writes_of_all_three() {
    follow("peers", CLUSTER_GUIDE, "Embed a member");
}

#[test]
fn a_peer_survives_a_restart_while_the_others_are_down() {
    let Some(mut shell) = follow("peers", CLUSTER_GUIDE, "Embed a member") else { return };
    let start = |name: &str| {
        let url = format!("member:data-{name}?name={name}&peers=$peers&request_timeout=500ms");
        format!(r#"SPINNEY_STORE="{url}" cargo run -q > {name}.log & {name}=$!"#)
    };
    shell.output_of("wait; rm a.log stderr.log");

    shell.run(&start("a"));
    shell.expect("grep -c '^the store is unavailable' stderr.log", "1");
    shell.run(&start("b"));
    shell.expect("sort a.log", "a has joined\nb has joined\nc has joined");
    shell.run("kill $a $b");
}
