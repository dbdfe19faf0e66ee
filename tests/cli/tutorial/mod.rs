//! Follows `docs/tutorial.md` in a real shell, with the commands and the output that the page shows.

mod deploys;
#[path = "../../../examples/service.rs"]
mod example;

use std::io::{Write, read_to_string};
use std::net::TcpStream;

use crate::support::addresses::exclusive_host;
use crate::support::launcher::ignored_test;
use crate::support::transcripts::Shell;

const PAGE: &str = include_str!("../../../docs/tutorial.md");
const EXAMPLE: &str = include_str!("../../../examples/service.rs");

/// The titles of the steps. Each continues the one before it, except for the last.
const STEPS: [&str; 6] =
    ["One process", "A live edit", "A refused typo", "Three replicas", "A killed leader", "Mirrors"];

/// Variable that tells this test binary to run the example.
const CHILD_VARIABLE: &str = "RUN_SERVICE_EXAMPLE";

/// Runs the example, if a [`Shell`] has started this process. `cargo test --tests` does not build examples.
#[test]
#[ignore = "runs in a child process"]
fn service() {
    if std::env::var_os(CHILD_VARIABLE).is_some() {
        example::main().unwrap();
    }
}

/// Starts a shell with the example as `./service`, and with a loopback address on which all ports are free.
fn start_shell() -> Option<Shell> {
    let host = exclusive_host()?;
    let mut shell = Shell::start();
    shell.replace("127.0.0.1", &host);

    let service = ignored_test("tutorial::service");
    let arguments = Vec::from_iter(service.get_args().map(|argument| argument.to_str().unwrap())).join(" ");
    shell.install("service", &format!(r#"{CHILD_VARIABLE}=1 exec "$TESTS" {arguments} > /dev/null"#));
    Some(shell)
}

fn follow(steps: &[&str]) {
    let Some(mut shell) = start_shell() else { return };
    for title in steps {
        shell.follow("docs/tutorial.md", title);
    }
}

#[test]
fn one_process_applies_an_edit_and_refuses_a_typo() {
    follow(&STEPS[..3]);
}

#[test]
fn an_open_request_is_served_after_sigterm() {
    let Some(mut shell) = start_shell() else { return };
    shell.follow("docs/tutorial.md", STEPS[0]);
    shell.expect("spinney ls /services", "/services/web-1");
    let address = shell.output_of("spinney get /services/web-1");
    let greet = |mut stream: TcpStream| {
        stream.write_all(b"you\n").unwrap();
        assert_eq!(read_to_string(stream).unwrap(), "Welcome, you\n");
    };
    // The service accepts connections in order, so the response to the second one proves that it has the first.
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
fn the_code_on_the_page_adds_up_to_the_example_without_its_tcp_server() {
    // The example's `main` is visible only so that these tests can call it.
    let mut rest = EXAMPLE.replace("pub(crate) ", "");
    let server_start = rest.find("/// Greets each client").unwrap();
    let server_end = rest.find("async fn log_settings").unwrap();
    rest.replace_range(server_start..server_end, "");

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
