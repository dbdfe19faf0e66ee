//! The transcripts in README.md and docs/, which tests run again.

use std::net::SocketAddr;
use std::path::Path;
use std::thread;

use super::http_client::Client;
use super::wait_until;

/// A command, and the output that follows it.
pub(crate) type Step = (String, String);

/// The transcript in the section `title` of `page`, which is a path from the root of the project. `^C` counts as a command.
pub(crate) fn transcript(page: &str, title: &str) -> Vec<Step> {
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page)).unwrap();
    let section = text.split(&format!("\n## {title}\n")).nth(1);
    let section = section.unwrap_or_else(|| panic!("{page} has no section {title:?}"));
    let section = section.split("\n## ").next().unwrap();
    let blocks = section.split("```console\n").skip(1).map(|block| block.split("```").next().unwrap());
    let mut steps: Vec<Step> = Vec::new();
    for line in blocks.flat_map(str::lines) {
        match line.strip_prefix("$ ") {
            Some(command) => steps.push((command.to_owned(), String::new())),
            None if line == "^C" => steps.push((line.to_owned(), String::new())),
            None => steps.last_mut().unwrap().1.push_str(&format!("{line}\n")),
        }
    }
    assert!(!steps.is_empty(), "{page} has no transcript in section {title:?}");
    steps
}

/// Runs the steps of a client of the server at `address`, and compares their output. A command that waits for a change runs beside
/// those that follow it.
pub(crate) fn play(steps: &[Step], address: SocketAddr, run: impl Fn(&str) -> String + Sync) {
    thread::scope(|scope| {
        let mut waiting = Vec::new();
        for (command, printed) in steps {
            if command.contains("wait=true") || command.contains(" watch ") {
                let before = watchers(address);
                waiting.push((scope.spawn(|| run(command)), printed));
                wait_until("the watch has begun", || watchers(address) > before);
            } else {
                assert_eq!(comparable(&run(command)), comparable(printed), "{command}");
            }
        }
        for (terminal, printed) in waiting {
            assert_eq!(comparable(&terminal.join().unwrap()), comparable(printed));
        }
    });
}

/// Number of watches that wait on a server.
fn watchers(address: SocketAddr) -> u64 {
    let mut client = Client::new(address).unwrap();
    let reply = client.call("GET", "/v2/stats/store", None).unwrap();
    let stats: serde_json::Value = serde_json::from_slice(&reply.body).unwrap();
    stats["watchers"].as_u64().unwrap()
}

/// Removes timestamps and remaining TTLs from `text`, because they differ from run to run.
fn comparable(text: &str) -> String {
    let text = match text.split_once("\"expiration\":\"") {
        Some((before, after)) => format!("{before}{}", after.split_once('"').unwrap().1),
        None => text.to_owned(),
    };
    match text.split_once(" s left)") {
        Some((before, after)) => format!("{}{after}", before.trim_end_matches(|c: char| c.is_ascii_digit())),
        None => text,
    }
}
