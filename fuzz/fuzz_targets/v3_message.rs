#![no_main]

#[path = "../bodies/v3_message.rs"]
mod v3_message;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| v3_message::run(bytes));
