#![no_main]

#[path = "../bodies/v3_call.rs"]
mod v3_call;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| v3_call::run(bytes));
