//! What the fuzzer has found worth keeping, replayed on every run: no nightly compiler, no libFuzzer.
//!
//! `fuzz/README.md` says how the files came about and how to fuzz on.

#![expect(clippy::unwrap_used, reason = "what is not as expected fails the test")]

use std::path::Path;

#[path = "../fuzz/bodies/command.rs"]
mod command;
#[cfg(feature = "cli")]
#[path = "../fuzz/bodies/duration.rs"]
mod duration;
#[cfg(feature = "cli")]
#[path = "../fuzz/bodies/file.rs"]
mod file;
#[cfg(feature = "cluster")]
#[path = "../fuzz/bodies/frame.rs"]
mod frame;
#[cfg(feature = "cluster")]
#[path = "../fuzz/bodies/handshake.rs"]
mod handshake;
#[cfg(feature = "v3")]
#[path = "../fuzz/bodies/http2_authority.rs"]
mod http2_authority;
#[cfg(feature = "http")]
#[path = "../fuzz/bodies/http_request.rs"]
mod http_request;
#[path = "../fuzz/bodies/image.rs"]
mod image;
#[cfg(feature = "cluster")]
#[path = "../fuzz/bodies/joining.rs"]
mod joining;
#[path = "../fuzz/bodies/key.rs"]
mod key;
#[path = "../fuzz/bodies/log_recovery.rs"]
mod log_recovery;
#[path = "../fuzz/bodies/message.rs"]
mod message;
#[cfg(feature = "connect")]
#[path = "../fuzz/bodies/mirror.rs"]
mod mirror;
#[cfg(feature = "cli")]
#[path = "../fuzz/bodies/pem.rs"]
mod pem;
#[cfg(feature = "cli")]
#[path = "../fuzz/bodies/proxy_events.rs"]
mod proxy_events;
#[cfg(feature = "cli")]
#[path = "../fuzz/bodies/settings_json.rs"]
mod settings_json;
#[path = "../fuzz/bodies/snapshot.rs"]
mod snapshot;
#[path = "../fuzz/bodies/tree_model.rs"]
mod tree_model;
#[cfg(feature = "v3")]
#[path = "../fuzz/bodies/v3_call.rs"]
mod v3_call;
#[path = "../fuzz/bodies/v3_key.rs"]
mod v3_key;
#[cfg(feature = "v3")]
#[path = "../fuzz/bodies/v3_message.rs"]
mod v3_message;

#[test]
fn key() {
    replay("key", key::run);
}

#[test]
fn command() {
    replay("command", command::run);
}

#[test]
#[ignore = "long"]
fn tree_model() {
    replay("tree_model", tree_model::run);
}

#[test]
fn image() {
    replay("image", image::run);
}

#[test]
fn log_recovery() {
    replay("log_recovery", log_recovery::run);
}

#[test]
fn snapshot() {
    replay("snapshot", snapshot::run);
}

#[cfg(feature = "cluster")]
#[test]
fn frame() {
    replay("frame", frame::run);
}

#[cfg(feature = "cluster")]
#[test]
fn handshake() {
    replay("handshake", handshake::run);
}

#[test]
fn message() {
    replay("message", message::run);
}

#[cfg(feature = "cluster")]
#[test]
#[ignore = "long"]
fn joining() {
    replay("joining", joining::run);
}

#[cfg(feature = "http")]
#[test]
fn http_request() {
    replay("http_request", http_request::run);
}

#[cfg(feature = "cli")]
#[test]
fn env_file() {
    replay("env_file", file::env);
}

#[cfg(feature = "cli")]
#[test]
fn properties_file() {
    replay("properties_file", file::properties);
}

#[cfg(feature = "cli")]
#[test]
fn yaml_file() {
    replay("yaml_file", file::yaml);
}

#[cfg(feature = "cli")]
#[test]
fn json_file() {
    replay("json_file", file::json);
}

#[cfg(feature = "cli")]
#[test]
fn settings_json() {
    replay("settings_json", settings_json::run);
}

#[cfg(feature = "cli")]
#[test]
fn duration() {
    replay("duration", duration::run);
}

#[cfg(feature = "cli")]
#[test]
fn pem() {
    replay("pem", pem::run);
}

#[cfg(feature = "cli")]
#[test]
fn proxy_events() {
    replay("proxy_events", proxy_events::run);
}

#[cfg(feature = "connect")]
#[test]
fn mirror() {
    replay("mirror", mirror::run);
}

#[cfg(feature = "v3")]
#[test]
fn http2_authority() {
    replay("http2_authority", http2_authority::run);
}

#[cfg(feature = "v3")]
#[test]
fn v3_call() {
    replay("v3_call", v3_call::run);
}

#[test]
fn v3_key() {
    replay("v3_key", v3_key::run);
}

#[cfg(feature = "v3")]
#[test]
fn v3_message() {
    replay("v3_message", v3_message::run);
}

fn replay(target: &str, run: impl Fn(&[u8])) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(target);
    let mut files: Vec<_> = corpus.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    assert!(!files.is_empty(), "{} is empty", corpus.display());
    for file in files {
        println!("{}", file.display());
        run(&std::fs::read(file).unwrap());
    }
}
