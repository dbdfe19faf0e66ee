#![no_main]

#[path = "../bodies/pem.rs"]
mod pem;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| pem::run(bytes));
