//! Mirrors: stores that are no members, and the members that serve them.
//!
//! `member/` speaks the protocol by hand, so it can send what no mirror would. `client/` uses `Store::connect`.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod client;
mod locks;
mod member;
#[path = "../support/mod.rs"]
mod support;
