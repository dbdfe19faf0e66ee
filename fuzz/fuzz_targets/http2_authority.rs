#![no_main]

#[path = "../bodies/http2_authority.rs"]
mod http2_authority;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| http2_authority::run(bytes));
