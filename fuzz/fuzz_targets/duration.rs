#![no_main]

#[path = "../bodies/duration.rs"]
mod duration;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| duration::run(bytes));
