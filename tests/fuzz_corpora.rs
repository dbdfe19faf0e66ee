//! Replays the inputs that the fuzzer has collected. This needs neither a nightly compiler nor libFuzzer.
//!
//! `fuzz/README.md` explains where the files come from, and how to find more.

use std::path::Path;

#[path = "../fuzz/bodies"]
mod bodies {
    pub(crate) mod command;
    #[cfg(feature = "cli")]
    pub(crate) mod duration;
    #[cfg(feature = "cli")]
    pub(crate) mod file;
    #[cfg(feature = "cluster")]
    pub(crate) mod frame;
    #[cfg(feature = "cluster")]
    pub(crate) mod handshake;
    #[cfg(feature = "v3")]
    pub(crate) mod http2_authority;
    #[cfg(feature = "http")]
    pub(crate) mod http_request;
    pub(crate) mod image;
    #[cfg(feature = "testing")]
    pub(crate) mod joining;
    pub(crate) mod key;
    #[cfg(feature = "testing")]
    pub(crate) mod log_recovery;
    #[cfg(feature = "testing")]
    pub(crate) mod message;
    #[cfg(feature = "connect")]
    pub(crate) mod mirror;
    #[cfg(feature = "cli")]
    pub(crate) mod pem;
    #[cfg(feature = "cli")]
    pub(crate) mod proxy_events;
    #[cfg(feature = "cli")]
    pub(crate) mod settings_json;
    #[cfg(feature = "testing")]
    pub(crate) mod snapshot;
    pub(crate) mod tree_model;
    #[cfg(feature = "v3")]
    pub(crate) mod v3_call;
    pub(crate) mod v3_key;
    #[cfg(feature = "v3")]
    pub(crate) mod v3_message;
}

#[test]
fn key() {
    replay("key", bodies::key::run);
}

#[test]
fn command() {
    replay("command", bodies::command::run);
}

#[test]
#[ignore = "long"]
fn tree_model() {
    replay("tree_model", bodies::tree_model::run);
}

#[test]
fn image() {
    replay("image", bodies::image::run);
}

#[cfg(feature = "testing")]
#[test]
fn log_recovery() {
    replay("log_recovery", bodies::log_recovery::run);
}

#[cfg(feature = "testing")]
#[test]
fn snapshot() {
    replay("snapshot", bodies::snapshot::run);
}

#[cfg(feature = "cluster")]
#[test]
fn frame() {
    replay("frame", bodies::frame::run);
}

#[cfg(feature = "cluster")]
#[test]
fn handshake() {
    replay("handshake", bodies::handshake::run);
}

#[cfg(feature = "testing")]
#[test]
fn message() {
    replay("message", bodies::message::run);
}

#[cfg(feature = "testing")]
#[test]
#[ignore = "long"]
fn joining() {
    replay("joining", bodies::joining::run);
}

#[cfg(feature = "http")]
#[test]
fn http_request() {
    replay("http_request", bodies::http_request::run);
}

#[cfg(feature = "cli")]
#[test]
fn env_file() {
    replay("env_file", bodies::file::env);
}

#[cfg(feature = "cli")]
#[test]
fn properties_file() {
    replay("properties_file", bodies::file::properties);
}

#[cfg(feature = "cli")]
#[test]
fn yaml_file() {
    replay("yaml_file", bodies::file::yaml);
}

#[cfg(feature = "cli")]
#[test]
fn json_file() {
    replay("json_file", bodies::file::json);
}

#[cfg(feature = "cli")]
#[test]
fn settings_json() {
    replay("settings_json", bodies::settings_json::run);
}

#[cfg(feature = "cli")]
#[test]
fn duration() {
    replay("duration", bodies::duration::run);
}

#[cfg(feature = "cli")]
#[test]
fn pem() {
    replay("pem", bodies::pem::run);
}

#[cfg(feature = "cli")]
#[test]
fn proxy_events() {
    replay("proxy_events", bodies::proxy_events::run);
}

#[cfg(feature = "connect")]
#[test]
fn mirror() {
    replay("mirror", bodies::mirror::run);
}

#[cfg(feature = "v3")]
#[test]
fn http2_authority() {
    replay("http2_authority", bodies::http2_authority::run);
}

#[cfg(feature = "v3")]
#[test]
fn v3_call() {
    replay("v3_call", bodies::v3_call::run);
}

#[test]
fn v3_key() {
    replay("v3_key", bodies::v3_key::run);
}

#[cfg(feature = "v3")]
#[test]
fn v3_message() {
    replay("v3_message", bodies::v3_message::run);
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
