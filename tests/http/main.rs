//! The HTTP API: conformance with etcd v2, watches, transactions, TLS, limits, and misbehaving clients.
//!
//! A test belongs here if it sends HTTP requests to a server in this process.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod auth_differential;
mod bad_clients;
#[cfg(feature = "ui")]
mod browsing;
mod buffers;
mod conformance;
mod connections;
mod differential;
mod etcd;
mod go_json;
mod guards;
mod harness;
mod history;
mod hosts;
#[cfg(unix)]
mod manual;
mod permissions;
mod queues;
#[cfg(feature = "testing")]
mod quorum;
mod replay;
mod server;
mod snapshots;
#[cfg(feature = "testing")]
mod stalled_disk;
#[path = "../support/mod.rs"]
mod support;
#[cfg(feature = "tls")]
mod tls;
mod transactions;
#[cfg(unix)]
mod unix_socket;
// The client of these tests is that of hyper, which `ui` adds.
#[cfg(all(feature = "v3", feature = "ui"))]
mod v3;
mod verdicts;
mod watch;
