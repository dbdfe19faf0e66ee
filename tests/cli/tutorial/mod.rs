//! Follows `docs/tutorial.md` in a real shell, with the commands and the output that the page shows.

mod deploys;
pub(crate) mod shell;

use std::io::{Write, read_to_string};
use std::net::TcpStream;

use shell::Shell;

const PAGE: &str = include_str!("../../../docs/tutorial.md");
const EXAMPLE: &str = include_str!("../../../examples/service.rs");

/// The titles of the steps. Each continues the one before it, except for the last.
const STEPS: [&str; 6] =
    ["One process", "A live edit", "A refused typo", "Three replicas", "A killed leader", "Mirrors"];

fn follow(steps: &[&str]) {
    let mut shell = Shell::start();
    for title in steps {
        shell.follow("docs/tutorial.md", title);
    }
}

#[test]
fn one_process_applies_an_edit_and_refuses_a_typo() {
    follow(&STEPS[..3]);
}

#[test]
fn an_open_request_is_answered_after_sigterm() {
    let mut shell = Shell::start();
    shell.follow("docs/tutorial.md", STEPS[0]);
    shell.expect("spinney ls /services", "/services/web-1");
    let address = shell.output_of("spinney get /services/web-1");
    let greet = |mut stream: TcpStream| {
        stream.write_all(b"you\n").unwrap();
        assert_eq!(read_to_string(stream).unwrap(), "Welcome, you\n");
    };
    // The service accepts connections in order, so the answer to the second one proves that it has the first.
    let [open, second] = [(); 2].map(|()| TcpStream::connect(address.trim()).unwrap());
    greet(second);

    shell.run("kill $web1");
    shell.expect("spinney ls /services | wc -l", "0");
    greet(open);
    shell.expect("tail -n 1 web-1.log", "web-1 has stopped");
}

#[test]
#[ignore = "long"]
fn three_replicas_take_over_the_data_and_survive_their_leader() {
    follow(&STEPS[..5]);
}

#[test]
#[ignore = "long"]
fn mirrors_report_a_typo_and_start_during_an_outage() {
    follow(&STEPS[5..]);
}

#[test]
fn each_transcript_of_the_page_belongs_to_a_tested_step() {
    let sections = PAGE.split("\n## ").filter(|section| section.contains("```console"));
    let titles: Vec<_> = sections.map(|section| section.lines().next().unwrap()).collect();
    assert_eq!(titles, STEPS);
}

#[test]
fn the_code_on_the_page_adds_up_to_the_example() {
    // The example's `main` is visible only so that these tests can call it.
    let mut rest = EXAMPLE.replace("pub(crate) ", "");
    for block in PAGE.split("```rust\n").skip(1) {
        let (code, _) = block.split_once("```").unwrap();
        assert!(rest.contains(code), "the example lacks:\n{code}");
        rest = rest.replacen(code, "", 1);
    }
    for line in rest.lines() {
        assert!(
            line.is_empty() || line.starts_with("//!") || line.starts_with("use "),
            "the page lacks: {line}"
        );
    }
}
