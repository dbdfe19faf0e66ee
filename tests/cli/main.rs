//! Tests of the `spinney` binary: its commands compared with etcdctl, its server compared with etcd, and
//! clusters of processes.
//!
//! A test belongs here if it starts the binary.
//!
//! `UPDATE_SESSIONS=1 cargo test --all-features --test cli -- --include-ignored` records the sessions of
//! etcdctl with etcd again. Both must be installed.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

#[cfg(feature = "settings-file")]
mod daemon;
mod data_dir;
mod endpoints;
mod facts;
mod faults;
mod files;
mod files_of_programs;
mod guards;
mod history;
mod lists;
mod manual;
#[cfg(target_os = "linux")]
mod manual_clusters;
mod meaning;
mod migration;
mod names_and_nulls;
mod operating;
mod outgoing;
mod own;
mod processes;
mod queues;
mod rare_options;
#[cfg(all(target_os = "linux", feature = "settings-file"))]
mod readme;
mod refusals;
mod render;
#[cfg(target_os = "linux")]
mod resources;
#[cfg(target_os = "linux")]
mod runbook;
mod secrets;
mod servers;
mod service;
mod serving;
mod session;
#[cfg(feature = "settings-file")]
mod settings_files;
mod snapshots;
#[path = "../support/mod.rs"]
mod support;
mod tables;
mod terminal;
mod tls;
#[cfg(target_os = "linux")]
mod tutorial;
mod unix_socket;
mod v3;
mod verdicts;
mod watching;
mod web_page;
#[cfg(target_os = "linux")]
mod wrappers;

use servers::{Server, etcdctl, spinney};
use session::play_all;
use support::quick_and_long;

fn skipped(what: &str) {
    eprintln!("skipped: {what} is not installed");
}

#[test]
#[ignore = "long"]
fn etcdctl_with_etcd_matches_the_recorded_sessions() {
    let (Some(server), Some(_)) = (Server::etcd(), etcdctl()) else { return skipped("etcd, or etcdctl") };
    let record = std::env::var_os("UPDATE_SESSIONS").is_some();
    play_all(&server, &|| etcdctl().unwrap(), record, 1);
}

#[test]
#[ignore = "long"]
fn spinney_with_etcd_matches_the_recorded_sessions() {
    let Some(server) = Server::etcd() else { return skipped("etcd") };
    play_all(&server, &spinney, false, 1);
}

#[test]
#[ignore = "long"]
fn etcdctl_with_spinney_matches_the_recorded_sessions() {
    let Some(_) = etcdctl() else { return skipped("etcdctl") };
    play_all(&Server::spinney(&[]), &|| etcdctl().unwrap(), false, 1);
}

fn spinney_with_spinney_matches_the_recorded_sessions(step: usize) {
    play_all(&Server::spinney(&[]), &spinney, false, step);
}

quick_and_long!(spinney_with_spinney_matches_the_recorded_sessions, 4, 1);
