//! Measures what the members use, and applies the rule of [`flatness`](crate::flatness) to each resource.
//!
//! Memory, threads and descriptors are those of the steady member. A directory outlives its process, so the disk
//! space is that of all members.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fmt, fs};

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::flatness::Trend;

/// Without a leak, the floor still moves by about 30 KiB, with the layout of the heap and the depth of the stacks.
const MEMORY_TOLERANCE_KIB: u64 = 64;

/// The three snapshots grow once, by 84 KiB in all, when the store's index passes 65,535 and takes two more bytes. At
/// full pace that happens in the eighth minute. The next such step is at four billion.
const DISK_TOLERANCE_KIB: u64 = 128;

/// Threads and descriptors come and go with connections, and a leader has more of them than a follower.
const COUNT_TOLERANCE: u64 = 2;

pub struct Sample {
    /// The requests that all members have answered so far.
    requests: u64,
    /// Anonymous memory, including what is swapped out.
    memory_kib: u64,
    disk_kib: u64,
    threads: u64,
    descriptors: u64,
}

impl Sample {
    pub fn take(cluster: &Cluster, requests: u64) -> Result<Self> {
        let process = cluster.steady().proc_directory()?;
        let status = fs::read_to_string(process.join("status"))?;
        let disks = cluster.members.iter().map(|member| disk_kib(&member.data_directory));

        Ok(Self {
            requests,
            memory_kib: field(&status, "RssAnon:")? + field(&status, "VmSwap:")?,
            disk_kib: disks.sum::<Result<u64>>()?,
            threads: field(&status, "Threads:")?,
            descriptors: fs::read_dir(process.join("fd"))?.count() as u64,
        })
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { requests, memory_kib, disk_kib, threads, descriptors } = self;
        write!(formatter, "{requests:6} requests, memory {memory_kib} KiB, disk {disk_kib} KiB, ")?;
        write!(formatter, "{threads} threads, {descriptors} descriptors")
    }
}

/// Returns the number in the line of `/proc/PID/status` that begins with `label`.
fn field(status: &str, label: &str) -> Result<u64> {
    let value = status.lines().find_map(|line| line.strip_prefix(label));
    Ok(value
        .with_context(|| format!("the status has no `{label}`"))?
        .trim_end_matches("kB")
        .trim()
        .parse()?)
}

/// Returns the space that is allocated for the files below `directory`.
fn disk_kib(directory: &Path) -> Result<u64> {
    let mut kib = 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => kib += disk_kib(&entry.path())?,
            // A block has 512 bytes.
            Ok(metadata) => kib += metadata.blocks() / 2,
            // The member has just renamed or deleted the file.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(kib)
}

/// Prints the trend of each resource, and fails unless all are flat.
pub fn check_flat(samples: &[Sample]) -> Result<()> {
    let trend_of = |value: fn(&Sample) -> u64| Trend::of(&samples.iter().map(value).collect::<Vec<_>>());
    let resources = [
        ("memory in KiB", trend_of(|sample| sample.memory_kib), MEMORY_TOLERANCE_KIB),
        ("disk in KiB", trend_of(|sample| sample.disk_kib), DISK_TOLERANCE_KIB),
        ("threads", trend_of(|sample| sample.threads), COUNT_TOLERANCE),
        ("descriptors", trend_of(|sample| sample.descriptors), COUNT_TOLERANCE),
    ];

    println!("The floors of the two halves of the last third:");
    let mut growing = Vec::new();
    for (name, trend, tolerance) in resources {
        let Trend { earlier, later } = trend;
        println!("  {name:14} {earlier:5} {later:5}   may grow by {tolerance}");
        if !trend.is_flat(tolerance) {
            growing.push(name);
        }
    }

    // A leak of one unit per request would grow just like the number of requests.
    let requests = trend_of(|sample| sample.requests).growth();
    let bytes_per_request = |tolerance_kib: u64| ((tolerance_kib + 1) * 1024) as f64 / requests as f64;
    println!(
        "The smallest leaks that this rule notices: {:.1} bytes of memory or {:.1} bytes of disk per request, \
         or one thread or descriptor in {} requests.",
        bytes_per_request(MEMORY_TOLERANCE_KIB),
        bytes_per_request(DISK_TOLERANCE_KIB),
        requests / (COUNT_TOLERANCE + 1),
    );

    ensure!(growing.is_empty(), "not flat in the last third: {}", growing.join(", "));
    Ok(())
}
