//! Runs the program of a [`Release`] in an [`Installation`].

use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fmt, fs};

use serde_json::json;
use spinney_releases::{Observation, Script, leaves};
use tempfile::TempDir;

use crate::addresses::free_addresses;

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub enum Release {
    V0_6,
    V0_7,
    V0_8,
    V0_9,
    V0_10,
    V0_11,
    Current,
}

impl Release {
    /// The release with which CI compares. Those before it need the feature `older`.
    pub const PREVIOUS: Self = Self::V0_11;
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::V0_6 => "0.6",
            Self::V0_7 => "0.7",
            Self::V0_8 => "0.8",
            Self::V0_9 => "0.9",
            Self::V0_10 => "0.10",
            Self::V0_11 => "0.11",
            Self::Current => "current",
        })
    }
}

/// What a run leaves for the next run: data directories, settings files and a cache.
pub struct Installation {
    root: TempDir,
}

thread_local! {
    /// A thread runs one program at a time, so all its installations can have the same addresses.
    static ADDRESSES: Vec<SocketAddr> = free_addresses(3);
}

impl Installation {
    pub fn new(script: &Script) -> Self {
        let root = TempDir::new().unwrap();
        let files = root.path().join("files");
        fs::create_dir(&files).unwrap();
        for (number, part) in script.settings.iter().flat_map(|settings| &settings.files).enumerate() {
            fs::write(files.join(format!("{number}.json")), json!({"part": part}).to_string()).unwrap();
        }
        Self { root }
    }

    pub fn copy(&self) -> Self {
        let root = TempDir::new().unwrap();
        copy_directory(self.root.path(), root.path());
        Self { root }
    }

    /// Returns an observation for each step. If the program panics or hangs, the error has its stderr.
    pub fn run(&self, release: Release, script: &Script) -> Result<Vec<Observation>, String> {
        let name = format!("program_{release}").replace('.', "_");
        let mut command = Command::new(env::current_exe().unwrap().with_file_name(name));
        command.current_dir(&self.root).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        ADDRESSES.with(|addresses| command.args(addresses.iter().map(SocketAddr::to_string)));
        if let Some(settings) = &script.settings {
            for (prefix, part) in
                [("BELOW", &settings.environment_defaults), ("ABOVE", &settings.environment)]
            {
                for (path, text) in leaves(prefix, &json!({"part": part})) {
                    command.env(path.replace('/', "__").replace('-', "_").to_uppercase(), text);
                }
            }
        }

        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(&serde_json::to_vec(script).unwrap()).unwrap();
        let output = child.wait_with_output().unwrap();
        let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        let observations = Vec::from_iter(lines.map_while(Result::ok));
        if output.status.success() && observations.len() == script.steps.len() {
            return Ok(observations);
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(format!("the program of {release} has failed after {} steps:\n{stderr}", observations.len()))
    }
}

fn copy_directory(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            fs::create_dir(&target).unwrap();
            copy_directory(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}
