//! [`Cluster`]: three members of the example on loopback, and their configuration.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::path::{self, Path};
use std::process::{self, Command};

use anyhow::{Result, ensure};

use crate::client::LOGIN_TIME;
use crate::member::Member;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// A buffer that is still filling looks like a leak. At their defaults, the log and Raft's cache of its entries would
/// grow for longer than the soak lasts. With these limits, each bounded buffer is full after the first minute.
const LIMITS: [&str; 6] = [
    // The log is cut back every few seconds, and Raft's cache with it. A killed member then needs a snapshot.
    "log_bytes=64K",
    "segment_bytes=64K",
    // Each write must fit into a segment.
    "value_bytes=16K",
    "transaction_bytes=16K",
    // The clients make about 150 changes and 45 edits a second.
    "history=1000",
    "edits=1000",
];

/// glibc's allocator has bounded buffers too. These options make a member's memory follow what it has allocated.
const ALLOCATOR_OPTIONS: [&str; 5] = [
    // One heap for all threads, as docs/operations/deployment.md advises.
    "glibc.malloc.arena_max=1",
    // By default, each thread keeps up to seven freed blocks of each small size, about 240 KiB in all. Rare sizes make
    // these caches fill for a very long time.
    "glibc.malloc.tcache_count=0",
    // Large buffers go back to the system when they are freed. In the heap, they would leave holes that hide a leak.
    "glibc.malloc.mmap_threshold=16384",
    // The heap keeps no spare room at its end, because large buffers would be placed there after all.
    "glibc.malloc.top_pad=0",
    "glibc.malloc.trim_threshold=16384",
];

/// These ports lie below those of the project's other tests, and below those that Linux gives to outgoing connections.
/// So neither takes the port of a member that is down.
const PORTS: Range<u16> = 10_000..20_000;

pub struct Cluster {
    pub members: Vec<Member>,
}

impl Cluster {
    /// Starts the program `example` three times, with its data in `directory`, and waits until all members are up.
    pub fn start(example: &Path, directory: &Path) -> Result<Self> {
        let ports = free_ports(2 * NAMES.len())?;
        let (client_ports, peer_ports) = ports.split_at(NAMES.len());
        let peers: Vec<String> =
            NAMES.iter().zip(peer_ports).map(|(name, port)| format!("{name}=127.0.0.1:{port}")).collect();
        let options = format!("peers={}&{}", peers.join(","), LIMITS.join("&"));

        let mut members = Vec::new();
        for (name, &port) in NAMES.into_iter().zip(client_ports) {
            let mut command = Command::new(path::absolute(example)?);
            command
                .current_dir(directory)
                .env_clear()
                .env("SPINNEY_STORE", format!("member:{name}?name={name}&{options}"))
                .env("PORT", port.to_string())
                .env("LOGIN_SECONDS", LOGIN_TIME.as_secs().to_string())
                .env("GLIBC_TUNABLES", ALLOCATOR_OPTIONS.join(":"));
            members.push(Member::spawn(name, port, &directory.join(name), command)?);
        }

        members.iter().try_for_each(Member::wait_until_up)?;
        Ok(Self { members })
    }

    /// Returns the member whose process lasts for the whole soak. Only this process can show a slow leak.
    pub fn steady(&self) -> &Member {
        &self.members[0]
    }

    /// Returns the members that are restarted.
    pub fn restarted(&self) -> [&Member; 2] {
        [&self.members[1], &self.members[2]]
    }

    /// Stops all members, and checks their logs.
    pub fn stop(&self) -> Result<()> {
        self.members.iter().try_for_each(Member::stop)?;
        self.members.iter().try_for_each(Member::check_no_panic)
    }
}

/// Returns `count` free ports. The search begins at a port that depends on the process id, so that two soaks can run
/// at the same time.
fn free_ports(count: usize) -> Result<Vec<u16>> {
    let candidates = PORTS.cycle().skip(process::id() as usize * count % PORTS.len()).take(PORTS.len());
    let is_free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    let ports: Vec<u16> = candidates.filter(is_free).take(count).collect();
    ensure!(ports.len() == count, "fewer than {count} of the ports {PORTS:?} are free");
    Ok(ports)
}
