//! Tests of mirrors, which follow a cluster without being members, and of the members that serve them.
//!
//! The tests in `member/` write the frames of the protocol themselves, so they can send input that a real mirror never
//! would. Those in `client/` use `Store::connect`. `store_url.rs` opens all kinds of stores from URLs, and shuts them down.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod client;
mod jobs;
mod locks;
mod member;
mod outages;
mod store_url;
#[path = "../support/mod.rs"]
mod support;
