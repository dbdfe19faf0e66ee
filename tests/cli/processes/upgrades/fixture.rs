//! [`Fixture`]: files that the real binary of a release has written, and what that binary has read from them.
//!
//! Each fixture is an archive such as `fixtures/0.11/cluster_killed.tar.xz`. `tar -xOf ARCHIVE readings.json` prints its
//! readings. A fixture never changes, and does not depend on the day or the machine:
//!
//! - TTLs last for a century. The exception is the record of the job in each shop, since 0.11: the library gives it
//!   ten years, and the readings of that release differ once it has expired.
//! - The addresses of members have port 0, at which nothing can listen. Members find each other as after a move.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tempfile::TempDir;

use super::content::{Content, Reading};
use super::succeed;
use crate::processes::cluster::Cluster;
use crate::support::directory;

pub(super) const READINGS_FILE: &str = "readings.json";

/// Returns the path of the fixture `name` of the version 0.`minor`.
pub(super) fn archive(minor: u32, name: &str) -> PathBuf {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/processes/upgrades/fixtures");
    fixtures.join(format!("0.{minor}/{name}.tar.xz"))
}

/// An unpacked copy of a fixture.
pub(super) struct Fixture<R> {
    pub(super) files: TempDir,
    pub(super) readings: R,
}

impl<R: DeserializeOwned> Fixture<R> {
    pub(super) fn unpack(minor: u32, name: &str) -> Self {
        let (archive, files) = (archive(minor, name), directory());
        assert!(archive.exists(), "{} is missing: run `.ci/record 0.{minor}`", archive.display());
        succeed(
            Command::new("tar").args(["--no-same-owner", "-xf"]).arg(archive).arg("-C").arg(files.path()),
        );

        let readings = serde_json::from_slice(&fs::read(files.path().join(READINGS_FILE)).unwrap()).unwrap();
        Self { files, readings }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.files.path().join(name)
    }

    /// Returns members on free addresses, which are not started, and have the data directories of this fixture.
    pub(super) fn cluster(&self, members: usize, flags: &[&str]) -> Cluster {
        let cluster = Cluster::prepared(members, flags);
        for member in 0..members {
            fs::rename(self.path(&cluster.members[member].name), cluster.data(member)).unwrap();
        }
        cluster
    }
}

/// The readings of a standalone store in `data`, of the members in `n1` to `n3`, or of a store that was backed up.
#[derive(Serialize, Deserialize)]
pub(super) struct StoreReadings {
    pub(super) content: Content,
    /// What each server has responded. A backup has the state without the past.
    pub(super) responses: Vec<Reading>,
    /// The names and ids of the members.
    pub(super) members: Vec<(String, String)>,
    /// The index of the last write.
    pub(super) last_index: u64,
}

/// The readings of a standalone store in `data`, whose settings have refused the last edit.
#[derive(Serialize, Deserialize)]
pub(super) struct SettingsReadings {
    /// What the program `settings` has printed.
    pub(super) state: Value,
    pub(super) report: Value,
}

/// The readings of two caches of a mirror of the member in `n1`.
#[derive(Serialize, Deserialize)]
pub(super) struct CacheReadings {
    pub(super) content: Content,
    /// The name of each cache, with what the program `cache` has printed without a server.
    pub(super) offline: Vec<(String, Value)>,
}
