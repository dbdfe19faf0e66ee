#![no_main]

#[path = "../bodies/settings_json.rs"]
mod settings_json;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| settings_json::run(bytes));
