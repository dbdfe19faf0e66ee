#![no_main]

#[path = "../bodies/v3_key.rs"]
mod v3_key;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| v3_key::run(bytes));
