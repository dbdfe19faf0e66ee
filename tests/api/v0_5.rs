//! API compatibility test for version 0.5. It uses the only public item that 0.5 (commit 73ab2c3c) added to 0.4, so
//! it stops compiling if the library loses that item. `v0_2.rs` to `v0_4.rs` cover the older items.
//!
//! The function repeats the signature of its namesake in 0.5, and calls it. It therefore stands for all arguments
//! that an application can pass. Nothing here runs.
//!
//! If this file does not compile, fix the library: add the new name or path beside the old one.

#![allow(dead_code, reason = "the code is only compiled")]
#![allow(deprecated, reason = "former names have to work")]

fn set_notice_handler(handler: impl Fn(&str) + Send + Sync + 'static) {
    spinney::set_notice_handler(handler)
}
