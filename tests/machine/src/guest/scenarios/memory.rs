//! The scenario `memory`: three servers with the manual's options for 256 MiB stay within that `MemoryMax`.
//!
//! The tree is filled, deleted and refilled with values of different sizes. A full leader restarts. A follower
//! with a full tree then receives another, almost full tree as a snapshot, and so holds two. The machine has no swap.
//!
//! The servers peak at about 120 MiB, besides the page cache.

use std::fs;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};

use crate::client::{Client, Outcome};
use crate::deploy::{self, SERVERS};
use crate::host::progress;
use crate::manual;
use crate::memory_usage::MemoryUsage;
use crate::unit::{Unit, check_state, stop_cleanly, systemctl};
use crate::wait::wait_until;

const MEMORY_MAX_MIB: u64 = 256;

/// A server logs this at its start if its limits need more memory than its cgroup allows.
const SMALL_MEMORY_NOTE: &str = "note: the cgroup limits memory to";

const SMALL_VALUE_BYTES: usize = 100;
const MEDIUM_VALUE_BYTES: usize = 10_000;
/// The manual's formula covers values of up to this size.
const LARGE_VALUE_BYTES: usize = 1 << 20;

/// Smaller values are written in transactions of about this size, which is much faster than one by one.
const TRANSACTION_BYTES: usize = 100_000;

/// This many transactions are several times as much as the tree can hold, or as the log keeps for a follower.
const TRANSACTIONS_MAX: usize = 2_000;

pub fn run() -> Result<()> {
    let servers = Servers::start()?;

    fill("/first", SMALL_VALUE_BYTES)?;
    let leader = leader()?;
    servers.stop(leader)?;
    servers.start_and_catch_up(leader)?;
    progress(format!("the leader {} restarted with a full tree", leader.name));

    replace_tree_without_a_follower(&servers)?;

    remove("/small")?;
    fill("/last", LARGE_VALUE_BYTES)?;
    servers.check_memory()?;
    check_note()
}

/// Stops a follower, replaces all keys, and checks that the follower catches up from a snapshot.
fn replace_tree_without_a_follower(servers: &Servers) -> Result<()> {
    // The first server has to keep running, because all writes go through it.
    let leader = leader()?;
    let follower = if leader == SERVERS[2] { SERVERS[1] } else { SERVERS[2] };
    servers.stop(follower)?;

    remove("/first")?;
    fill("/large", LARGE_VALUE_BYTES)?;
    remove("/large")?;

    // A full tree would refuse the overwrites below, so keep room for them.
    write_large_value("/room/1")?;
    write_large_value("/room/2")?;
    write_large_value("/room/3")?;
    fill("/medium", MEDIUM_VALUE_BYTES)?;
    remove("/medium/odd")?;
    fill("/small", SMALL_VALUE_BYTES)?;
    remove("/room")?;
    overwrite_until_log_is_replaced(SERVERS.into_iter().filter(|&unit| unit != follower))?;

    servers.start_and_catch_up(follower)?;
    let line = follower.wait_for_log("installed a snapshot")?;
    let (_, bytes) = newest_file(follower, ".snap")?;
    progress(format!(
        "the follower {} caught up from a snapshot of {} MiB: {line}",
        follower.name,
        bytes >> 20
    ));
    Ok(())
}

/// The running servers, with a record of the memory of each.
struct Servers {
    usage: [Arc<MemoryUsage>; 3],
}

impl Servers {
    fn start() -> Result<Self> {
        let (variable, flags) = manual::small_server_options()?;
        let service_lines = format!("MemoryMax={MEMORY_MAX_MIB}M\nEnvironment={variable}");

        // Only the diagnostic log mentions snapshots.
        deploy::servers(&format!("{flags} --log-level debug"), &service_lines)?;
        deploy::reload()?;
        let usage = SERVERS.map(MemoryUsage::record);
        systemctl(&["start"], &SERVERS)?;

        for unit in SERVERS {
            let limit = fs::read_to_string(unit.cgroup().join("memory.max"))?;
            ensure!(limit.trim() == (MEMORY_MAX_MIB << 20).to_string(), "memory.max is {limit}");
        }
        progress(format!("three servers run with MemoryMax={MEMORY_MAX_MIB}M, {variable} and {flags}"));
        Ok(Self { usage })
    }

    fn stop(&self, unit: Unit) -> Result<()> {
        for usage in &self.usage {
            usage.sample()?;
        }
        stop_cleanly(&[unit])
    }

    fn start_and_catch_up(&self, unit: Unit) -> Result<()> {
        // Pages that are still cached from the previous run would not count against the new cgroup.
        rustix::fs::sync();
        fs::write("/proc/sys/vm/drop_caches", "1")?;
        systemctl(&["start"], &[unit])?;
        wait_for_equal_trees()
    }

    fn check_memory(&self) -> Result<()> {
        wait_for_equal_trees()?;
        for (unit, usage) in SERVERS.iter().zip(&self.usage) {
            let peaks = usage.sample()?;
            progress(format!(
                "{}: anonymous memory peaked at {} MiB, memory.peak is {} MiB, {} OOM events",
                unit.name,
                peaks.anonymous_bytes >> 20,
                peaks.total_bytes >> 20,
                peaks.oom_events
            ));
            ensure!(peaks.oom_events == 0, "{} has run out of memory", unit.name);
        }
        check_state(&SERVERS, "active")
    }
}

/// Checks that no server has warned about its memory so far, that the manual's limits are the defaults here, and that a
/// server with a larger limit warns.
fn check_note() -> Result<()> {
    for unit in SERVERS {
        let log = unit.log()?;
        ensure!(log.contains("leader"), "the log of {} is incomplete:\n{log}", unit.name);
        ensure!(!log.contains(SMALL_MEMORY_NOTE), "{} has warned about the manual's limits", unit.name);
    }

    let (_, manual_flags) = manual::small_server_options()?;
    for (flags, expected) in [
        ("", format!("so the defaults are {manual_flags}")),
        ("--tree-bytes 200M", format!("{SMALL_MEMORY_NOTE} {MEMORY_MAX_MIB} MiB")),
    ] {
        deploy::servers(flags, &format!("MemoryMax={MEMORY_MAX_MIB}M"))?;
        deploy::reload()?;
        systemctl(&["restart"], &SERVERS[..1])?;
        progress(format!("with the flags `{flags}`, a server logs: {}", SERVERS[0].wait_for_log(&expected)?));
    }
    Ok(())
}

/// Writes values of this size until the tree is full. They alternate between the subdirectories `even` and `odd`,
/// so that removing one of them leaves gaps all over the heap.
fn fill(directory: &str, value_bytes: usize) -> Result<()> {
    let value = "x".repeat(value_bytes);
    let keys_per_transaction = TRANSACTION_BYTES.div_ceil(value_bytes);
    let key = |number: usize| format!("{directory}/{}/{number}", ["even", "odd"][number % 2]);

    let client = Client::new(SERVERS[0]);
    for transaction in 0..TRANSACTIONS_MAX {
        let first = transaction * keys_per_transaction;
        let write = || client.set_all((first..first + keys_per_transaction).map(key), &value);
        if wait_until("a write is answered", write)? == Outcome::TreeIsFull {
            ensure!(first > 0, "the tree was full before {directory} was written");
            let tree_mib = client.metric("spinney_tree_bytes")? >> 20;
            progress(format!(
                "the tree refused writes at {tree_mib} MiB, after {first} values of {value_bytes} bytes"
            ));
            return Ok(());
        }
    }
    bail!("the tree has never refused a write")
}

fn remove(directory: &str) -> Result<()> {
    wait_until(&format!("{directory} is removed"), || Client::new(SERVERS[0]).remove(directory))
}

fn write_large_value(key: &str) -> Result<()> {
    let value = "x".repeat(LARGE_VALUE_BYTES);
    wait_until("a write is accepted", || Client::new(SERVERS[0]).set(key, &value))
}

/// Overwrites a key until the units have dropped all log segments that they have now. A follower can then get
/// the present keys only from a snapshot.
fn overwrite_until_log_is_replaced(units: impl Iterator<Item = Unit>) -> Result<()> {
    let mut last_segments = Vec::new();
    for unit in units {
        let (name, _) = newest_file(unit, ".wal")?;
        last_segments.push(unit.data_directory().join(name));
    }

    for _ in 0..TRANSACTIONS_MAX {
        if !last_segments.iter().any(|path| path.exists()) {
            return Ok(());
        }
        write_large_value("/overwritten")?;
    }
    bail!("the servers have never dropped their old segments")
}

/// Returns the name and size of the unit's newest segment or snapshot. Their names are ascending numbers.
fn newest_file(unit: Unit, suffix: &str) -> Result<(String, u64)> {
    let file = unit.files()?.into_iter().rfind(|(name, _)| name.ends_with(suffix));
    file.with_context(|| format!("{} has no file that ends in {suffix}", unit.name))
}

fn leader() -> Result<Unit> {
    let is_leader = |unit: &Unit| Client::new(*unit).metric("etcd_server_is_leader").is_ok_and(|is| is == 1);
    wait_until("the servers have a leader", || SERVERS.into_iter().find(is_leader).context("none has"))
}

fn wait_for_equal_trees() -> Result<()> {
    wait_until("all servers have the same index and size", || {
        let mut trees = Vec::new();
        for client in SERVERS.map(Client::new) {
            trees.push((client.metric("spinney_index")?, client.metric("spinney_tree_bytes")?));
        }
        ensure!(trees.iter().all(|tree| *tree == trees[0]), "they have {trees:?}");
        Ok(())
    })
}
