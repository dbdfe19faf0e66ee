//! [`Footprint`]: the resources of a member that mirrors could leave behind.

use std::fs;

use crate::processes::cluster::Cluster;

/// Size of a few directories below `/_spinney`, which the first mirror creates for all.
const SHARED_TREE_BYTES_MAX: u64 = 2_000;

/// Growth of memory that is no leak: the variation of the allocator, and the share of each log entry in the tree, the
/// history and the cache of the log. A busy machine takes longer, and so writes more entries.
const VARIATION_BYTES_MAX: u64 = 4 << 20;
const ENTRY_BYTES_MAX: u64 = 1 << 10;

#[derive(Debug)]
pub(super) struct Footprint {
    threads: u64,
    /// Open descriptors, except for the files of the log, whose number varies.
    descriptors: usize,
    mirrors: u64,
    watchers: u64,
    files: u64,
    ttl_keys: u64,
    tree_bytes: u64,
    /// Resident memory without mapped files.
    own_bytes: u64,
    log_entries: u64,
}

impl Footprint {
    pub(super) fn of(cluster: &Cluster, member: usize) -> Self {
        let process = format!("/proc/{}", cluster.pid(member));
        let descriptors = fs::read_dir(format!("{process}/fd")).unwrap();
        // A descriptor may be closed while the directory is read.
        let targets = descriptors.filter_map(|descriptor| fs::read_link(descriptor.ok()?.path()).ok());
        let data = cluster.data(member).canonicalize().unwrap();
        let descriptors = targets.filter(|target| !target.starts_with(&data)).count();
        let status = fs::read_to_string(format!("{process}/status")).unwrap();
        let metrics = cluster.request(member, "GET", "/metrics", None).unwrap().text();
        Self {
            threads: number(&status, "Threads:"),
            descriptors,
            mirrors: number(&metrics, "spinney_mirrors "),
            watchers: number(&metrics, "spinney_watchers "),
            files: number(&metrics, "spinney_files "),
            ttl_keys: number(&metrics, "spinney_ttl_keys "),
            tree_bytes: number(&metrics, "spinney_tree_bytes "),
            own_bytes: number(&status, "RssAnon:") << 10,
            log_entries: number(&metrics, "spinney_applied_index "),
        }
    }

    /// Whether the memory has grown only by the writes since `earlier`.
    pub(super) fn has_memory_of(&self, earlier: &Self) -> bool {
        let written = (self.log_entries - earlier.log_entries) * ENTRY_BYTES_MAX;
        self.own_bytes <= earlier.own_bytes + written + VARIATION_BYTES_MAX
    }

    /// Whether nothing is left since `before`. Memory is not compared: the allocator keeps what the peak has needed.
    pub(super) fn is_as(&self, before: &Self) -> bool {
        let counts = |of: &Self| [of.mirrors, of.watchers, of.ttl_keys];
        counts(self) == counts(before)
            // The mark of the settings is meant to outlast the mirrors.
            && self.files == before.files + 1
            && self.threads <= before.threads
            && self.descriptors <= before.descriptors
            && self.tree_bytes <= before.tree_bytes + SHARED_TREE_BYTES_MAX
    }
}

/// Returns the number in the line that begins with `name`.
fn number(text: &str, name: &str) -> u64 {
    let rest = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    rest.split_whitespace().next().unwrap().parse().unwrap()
}
