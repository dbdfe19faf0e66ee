#![no_main]

#[path = "../bodies/file.rs"]
#[expect(dead_code, reason = "each format has a target of its own")]
mod file;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| file::json(bytes));
