#![no_main]

#[path = "../bodies/mirror.rs"]
mod mirror;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| mirror::run(bytes));
