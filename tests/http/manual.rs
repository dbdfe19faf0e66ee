//! The examples of the manual: the transcripts of curl, whose commands run here, and the Dockerfile.

use crate::harness::serve;
use crate::support::launcher::installed;
use crate::support::transcripts::{Shell, transcript};
use spinney::Store;

#[test]
fn curl_prints_what_the_manual_shows() {
    if installed("curl").is_none() {
        return eprintln!("skipped: curl is not installed");
    }
    for (page, title) in [
        ("docs/reference/http-api.md", "With curl"),
        ("docs/reference/http-api.md", "Transactions"),
        ("tests/http/transcripts.md", "A tour of the v2 API"),
    ] {
        let (_running, address) = serve(&Store::in_memory());
        Shell::with_server(address).play(&transcript(page, title));
    }
}

#[test]
fn the_image_is_built_with_the_rust_that_the_crate_requires() {
    let dockerfile = include_str!("../../examples/deploy/Dockerfile");
    assert!(dockerfile.contains(concat!("FROM rust:", env!("CARGO_PKG_RUST_VERSION"), "-")));
}
