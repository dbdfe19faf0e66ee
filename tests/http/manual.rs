//! Transcripts of curl in the manual: the test runs each command and compares its output.

use std::process::{Command, Stdio};

use crate::harness::serve;
use crate::support::run::Run as _;
use crate::support::transcripts::{play, transcript};
use spinney::Store;

/// Address of the server in the manual.
const ADDRESS: &str = "127.0.0.1:2379";

#[test]
fn curl_prints_what_the_manual_shows() {
    if Command::new("curl").arg("--version").stdout(Stdio::null()).status().is_err() {
        return eprintln!("skipped: curl is not installed");
    }
    for title in ["With curl", "Transactions"] {
        let (_running, address) = serve(&Store::in_memory());
        play(&transcript("docs/reference/http-api.md", title), address, |command| {
            let command = command.replace(ADDRESS, &address.to_string());
            let output = Command::new("sh").args(["-c", &command]).run();
            String::from_utf8(output.stdout).unwrap()
        });
    }
}
