//! The messages between the host and the guest. Each is one line of JSON on a virtual serial port.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{BufRead, Write};

use anyhow::Result;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{Files, Moment};

/// The name under which the guest finds the port.
pub const PORT_NAME: &str = "tests";

/// The CRC-32 of the value of each key.
pub type Checksums = BTreeMap<String, u32>;

/// What the guest has to do in one boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// Install and exercise the units, and then shut the machine down.
    InstallUnits,
    /// Check that the installed units have started by themselves.
    CheckUnitsAfterReboot,
    /// Fill three servers that have a memory limit.
    FillMemory,
    /// Report what the stores contain, and then write until the power is cut, at this moment or at any.
    WriteUntilCut(Option<Moment>),
    /// Only report what the stores contain.
    ReadStores,
}

/// The stores that run during a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Store {
    /// Three instances of `spinney.service`.
    Cluster,
    /// `web.service` with a standalone store.
    Standalone,
    /// The same with `durability=process`, so it acknowledges a write without waiting for an fsync.
    Control,
}

impl Store {
    pub const ALL: [Self; 3] = [Self::Cluster, Self::Standalone, Self::Control];
    pub const DURABLE: [Self; 2] = [Self::Cluster, Self::Standalone];
}

impl fmt::Display for Store {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Cluster => "the cluster",
            Self::Standalone => "the standalone store",
            Self::Control => "the control",
        })
    }
}

/// What the guest tells the host.
#[derive(Debug, Serialize, Deserialize)]
pub enum Report {
    /// A line for the host to print.
    Progress(String),
    /// The files that the last cut has left in the unit's data directory, before the unit starts again.
    Leftovers { unit: String, files: Files },
    /// What one of the store's units returns after it has started again.
    Content { store: Store, unit: String, checksums: Checksums },
    /// The store has acknowledged this write.
    Acknowledged { store: Store, key: String, checksum: u32 },
    /// All processes of the store are frozen for good, and the data directory of `unit` has these files.
    Frozen { store: Store, unit: String, files: Files },
    /// The task is complete, and the host may cut the power.
    Done,
    /// The task has failed, for this reason.
    Failed(String),
}

pub fn send(port: &mut impl Write, message: &impl Serialize) -> Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(port.write_all(&line)?)
}

/// Returns the next message, or `None` at the end. A power cut can leave an incomplete line, which is ignored.
pub fn receive<T: DeserializeOwned>(port: &mut impl BufRead) -> Result<Option<T>> {
    let mut line = Vec::new();
    port.read_until(b'\n', &mut line)?;
    if !line.ends_with(b"\n") {
        return Ok(None);
    }
    Ok(Some(serde_json::from_slice(&line)?))
}
