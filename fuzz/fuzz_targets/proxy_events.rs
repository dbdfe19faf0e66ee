#![no_main]

#[path = "../bodies/proxy_events.rs"]
mod proxy_events;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| proxy_events::run(bytes));
