//! Upgrades from the real binaries of earlier releases.
//!
//! ```text
//!   stopped    stop, upgrade, start: the fixtures of every release open whole
//!   fixture    the archives in fixtures/, with the data that a release has written and read
//!   recorder   makes a release write its fixtures
//!   rolling    one member at a time, from the previous release
//!   refusal    members of older releases cannot share a cluster with this version
//!   content    what these tests write and read
//!   shops      queues, secrets and held keys, which only the library can write
//!   programs/  small applications, which `.ci/run` also compiles with the library of a release
//! ```
//! The steps `upgrades` and `refusal` of `.ci/run` build an [`OldRelease`]. Without one, only `stopped` runs.

mod content;
mod fixture;
mod programs {
    #[allow(dead_code, reason = "only earlier releases run it")]
    mod backup;
    pub(super) mod cache;
    pub(super) mod counter;
    pub(super) mod settings;
    pub(super) mod shop;
}
#[cfg(target_os = "linux")]
mod recorder;
mod refusal;
mod rolling;
mod shops;
mod stopped;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use super::cluster::{Cluster, outcome, url};
use super::operations::LIMITS;
use crate::servers::{LONG_TIMEOUTS, Server};
use crate::support::launcher::clean_command;

/// The release whose CLI is in `SPINNEY_OLD_PROGRAM`. That path ends with the version, as in `old/0.11/spinney`, and
/// the other programs are in the same directory.
#[derive(Clone)]
pub(super) struct OldRelease {
    pub(super) cli: PathBuf,
    /// 11 for version 0.11.
    minor: u32,
}

impl OldRelease {
    pub(super) fn from_env() -> Option<Self> {
        let Some(cli) = std::env::var_os("SPINNEY_OLD_PROGRAM").map(PathBuf::from) else {
            eprintln!("skipped: SPINNEY_OLD_PROGRAM names no earlier version");
            return None;
        };
        // `--version` would not do, because 0.2 prints 0.1.0.
        let version = cli.parent().unwrap().file_name().unwrap().to_str().unwrap();
        let minor = version.strip_prefix("0.").expect("a directory such as 0.11").parse().unwrap();
        Some(Self { cli, minor })
    }

    /// Returns a command that runs `spinney`, or one of `old_programs` in .ci/lib/versions.sh.
    pub(super) fn program(&self, name: &str) -> Command {
        clean_command(self.cli.with_file_name(name))
    }

    /// Returns the flags of `serve`. Version 0.1 has no flags for limits.
    fn flags(&self) -> &'static [&'static str] {
        if self.minor >= 2 { &LIMITS } else { &[] }
    }

    /// Starts a new cluster of this release.
    fn cluster(&self, members: usize) -> Cluster {
        let mut cluster = Cluster::prepared(members, self.flags());
        cluster.members.iter_mut().for_each(|member| member.program = Some(self.cli.clone()));
        cluster.bootstrap();
        cluster
    }
}

/// Starts members that have stopped with this version, and waits until the cluster is healthy.
fn start_upgraded(cluster: &mut Cluster, members: impl IntoIterator<Item = usize>) {
    for member in members {
        cluster.members[member].program = None;
        cluster.start(member, "new");
    }
    cluster.wait_until_healthy();
}

/// Restarts a running member with this version.
pub(super) fn upgrade(cluster: &mut Cluster, member: usize) {
    cluster.stop(member);
    start_upgraded(cluster, [member]);
    (0..3).for_each(|member| cluster.wait_until_no_problems(member));
}

/// Whether writes through `member` record what a key is. Without that record, a key with a TTL that has been edited counts
/// as a registration, which a revert leaves alone.
pub(super) fn records_facts(cluster: &Cluster, member: usize) -> bool {
    let put =
        |form| content::succeed(cluster.members[member].clients, None, "PUT", "/v2/keys/probe/offer", form);
    let index = put("value=first&ttl=3600")["node"]["modifiedIndex"].to_string();
    put("value=second&ttl=3600&prevValue=first");
    cluster.run(member, &["revert", "/probe", "--to", &index]);
    cluster.value(member, "/probe/offer").unwrap() == "first"
}

/// Stops a server with `signal`, and returns its directory.
fn stop(server: Server, signal: &str) -> TempDir {
    server.signal(signal);
    let (status, said, directory) = server.wait();
    assert!(status.success() || signal == "KILL", "{said}");
    directory
}

fn client(mut cli: Command, server: SocketAddr) -> Command {
    cli.args(LONG_TIMEOUTS).args(["--no-sync", "--endpoints", &url(server)]);
    cli
}

/// Renders the file `template` in `directory`. Returns whether `cli` has succeeded, and the text of the output file.
fn render(cli: Command, server: SocketAddr, directory: &Path, reload: &str) -> (bool, String) {
    let words = ["render", "template", "out", "--reload", reload];
    let (code, _, err) = outcome(client(cli, server).current_dir(directory).args(words));
    println!("render: {code:?} {err}");
    (code == Some(0), std::fs::read_to_string(directory.join("out")).unwrap())
}

/// Returns the report on the settings in `/app`. A server has no settings of its own, so it reads the stored record.
fn settings_report(server: &Server) -> Value {
    content::succeed(server.address(), None, "GET", "/spinney/v1/settings/app", "")
}

/// Runs a command that must succeed, and returns its stdout.
#[track_caller]
fn succeed(command: &mut Command) -> String {
    let (code, out, err) = outcome(command);
    assert_eq!(code, Some(0), "{command:?}: {out}{err}");
    out
}
