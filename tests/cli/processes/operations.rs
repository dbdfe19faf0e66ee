//! All operations of an administrator on one running cluster, one after the other, while clients write.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;

use super::cluster::{Cluster, call, json, spinney, url};
use super::counters::{self, Counted};
use super::load::Load;
use super::watchers::{self, WatchedChange};
use super::{moving, storm};
use crate::servers::Server;
use crate::support::addresses::free_address;
use crate::support::run::Run as _;
use crate::support::small_file_system::SmallFileSystem;
use crate::support::{directory, directory_bytes, wait_until};

/// Number of acknowledged writes to wait for after each step.
const PROGRESS: usize = 100;

/// Maximum time between two acknowledged writes. A longer one is a stall.
const GAP_MAX: Duration = Duration::from_secs(15);

/// Number of members that take part at some time.
const MEMBERS: usize = 5;

/// Limits with which a log needs few writes for a new segment, and for a snapshot. The history has capacity for the
/// changes by which the watcher may be behind.
pub(super) const LIMITS: [&str; 12] = [
    "--key-bytes",
    "256",
    "--value-bytes",
    "32K",
    "--transaction-bytes",
    "64K",
    "--segment-bytes",
    "256K",
    "--log-bytes",
    "1M",
    "--history-bytes",
    "4M",
];

/// Size of the disk of a member. It is large enough that only the phase of the full disks fills it.
const DISK_BYTES: u64 = 64 << 20;

/// Size of a value that fills the log.
const LARGE_VALUE_BYTES: usize = 8 << 10;

/// Number of large values that are several times as large as a log may be.
const LARGE_WRITES: usize = 600;

/// Disks of the members: small file systems if the test may mount them, or else directories.
struct Disks {
    /// Empty if mounting is not permitted.
    mounted: Vec<SmallFileSystem>,
    directory: TempDir,
}

impl Disks {
    fn new() -> Self {
        let directory = directory();
        let paths = (0..MEMBERS).map(|member| directory.path().join(member.to_string()));
        let mount = |path: PathBuf| {
            fs::create_dir(&path).unwrap();
            SmallFileSystem::mount(DISK_BYTES, &path)
        };
        let mounted = paths.map(mount).collect::<Vec<_>>().into_iter().flatten().collect();
        Self { mounted, directory }
    }

    fn path(&self, member: usize) -> PathBuf {
        self.directory.path().join(member.to_string())
    }

    /// Gives a member an empty data directory on its disk.
    fn clear(&self, member: usize, data: &Path) {
        let target = self.path(member).join("data");
        let _ = (fs::remove_dir_all(&target), fs::remove_file(data));
        fs::create_dir(&target).unwrap();
        std::os::unix::fs::symlink(&target, data).unwrap();
    }
}

/// Writes to a file until its disk is full.
fn fill(path: &Path) {
    let mut file = File::options().create(true).append(true).open(path).unwrap();
    let error = loop {
        if let Err(error) = file.write_all(&[0; 4 << 10]) {
            break error;
        }
    };
    assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
}

/// Content of a backup.
struct Backup {
    /// Time at which it began, in nanoseconds since the start of the load.
    begun: u64,
    index: u64,
    files: BTreeMap<String, (String, u64)>,
}

/// Operations on a cluster under load.
struct Operations<'a> {
    cluster: &'a mut Cluster,
    load: &'a Load,
    disks: &'a Disks,
    /// Present members of the cluster.
    members: Vec<usize>,
    /// Flags with the secret of the members.
    secret: Vec<String>,
    /// Name and end of each finished phase.
    phases: Vec<(&'static str, u64)>,
}

impl Operations<'_> {
    /// Runs one phase. Afterwards the cluster is healthy, and clients write.
    fn phase<T>(&mut self, name: &'static str, operation: impl FnOnce(&mut Self) -> T) -> T {
        println!("{:.1} s: {name}", Duration::from_nanos(self.load.moment()).as_secs_f64());
        let result = operation(self);
        self.wait_until_healthy();
        self.load.progress(PROGRESS, &format!("after the phase: {name}"));
        self.phases.push((name, self.load.moment()));
        result
    }

    /// Waits as an administrator does before the next step.
    fn wait_until_healthy(&self) {
        self.cluster.wait_until_healthy();
        self.members.iter().for_each(|&member| self.cluster.wait_until_no_problems(member));
        let endpoint = url(self.cluster.members[self.members[0]].clients);
        wait_until("the cluster is healthy", || {
            let output = spinney().args(["--endpoints", &endpoint, "cluster-health"]).run();
            String::from_utf8_lossy(&output.stdout).ends_with("cluster is healthy\n")
        });
    }

    fn start(&mut self, member: usize) {
        let flags = LIMITS.into_iter().chain(self.secret.iter().map(String::as_str));
        self.cluster.start_with(member, "existing", &flags.collect::<Vec<_>>());
    }

    fn restart(&mut self, member: usize) {
        self.cluster.stop(member);
        self.load.progress(PROGRESS, "while a member is stopped");
        self.start(member);
        self.wait_until_healthy();
    }

    /// Returns the other members.
    fn others(&self, member: usize) -> Vec<usize> {
        self.members.iter().copied().filter(|&other| other != member).collect()
    }

    fn upgrade(&mut self) {
        for member in self.members.clone() {
            self.cluster.members[member].program = None;
            self.restart(member);
        }
    }

    fn grow(&mut self) {
        for member in self.members.len()..MEMBERS {
            let name = self.cluster.members[member].name.clone();
            let peers = url(self.cluster.members[member].peers);
            // The command is optional.
            let added = (member % 2 == 1)
                .then(|| self.cluster.run(self.members[0], &["member", "add", &name, &peers]));
            self.start(member);
            self.members.push(member);
            self.wait_until_healthy();
            if let Some(added) = added {
                let id = self.cluster.id(member, member);
                assert!(
                    added.contains(&format!("with ID {id} ")) && added.contains("=\"existing\""),
                    "{added}"
                );
            }
        }
    }

    /// Removes the leader, and the leader after it.
    fn shrink(&mut self) {
        while self.members.len() > 3 {
            let leader = self.cluster.leader(&self.members);
            let others = self.others(leader);
            let id = self.cluster.id(others[0], leader);
            self.cluster.run(others[0], &["member", "remove", &id]);
            assert_eq!(self.cluster.wait_for_exit(leader), Some(1), "{}", self.cluster.said(leader));
            self.members = others;
            self.wait_until_healthy();
        }
    }

    /// Replaces the leader's disk by an empty one.
    fn replace_disk(&mut self) {
        let member = self.cluster.leader(&self.members);
        self.cluster.kill(member);
        self.disks.clear(member, &self.cluster.data(member));
        self.load.progress(PROGRESS, "while a member has no disk");
        self.start(member);
    }

    /// Writes a large value through a member, if that succeeds at once.
    fn write_large(&self, member: usize) {
        let form = format!("value={}", "x".repeat(LARGE_VALUE_BYTES));
        let written = self.cluster.request(member, "PUT", "/v2/keys/large", Some(&form));
        let index = written.ok().and_then(|response| json(&response)["node"]["modifiedIndex"].as_u64());
        index.into_iter().for_each(|index| self.load.acknowledge(index));
    }

    /// Stops a member until the logs of the others no longer have what it lacks. Their disks must not fill up
    /// meanwhile.
    fn stop_for_long(&mut self) {
        let member = self.members[2];
        let others = self.others(member);
        self.cluster.stop(member);
        for _ in 0..LARGE_WRITES {
            self.write_large(others[0]);
            for &other in &others {
                let bytes = directory_bytes(&self.disks.path(other).join("data"));
                assert!(bytes < DISK_BYTES / 4 * 3, "{} has {bytes} bytes", self.cluster.members[other].name);
            }
        }
        self.start(member);
    }

    fn move_member(&mut self) {
        let member = self.members[1];
        self.cluster.stop(member);
        let address = free_address(&self.cluster.members[member].peers.ip().to_string());
        self.cluster.members[member].peers = address;
        self.start(member);
        wait_until("all members have the new address", || {
            let has_it = |&at: &usize| moving::peer_urls(self.cluster, at).contains(&url(address));
            self.members.iter().all(has_it)
        });
    }

    fn transfer_leadership(&mut self) {
        for &member in &self.members {
            let name = &self.cluster.members[member].name;
            let said = self.cluster.run(self.members[0], &["member", "transfer", name]);
            assert!(said.ends_with(&format!("({name}) leads the cluster\n")), "{said}");
            self.load.progress(PROGRESS, "with another leader");
        }
    }

    /// Saves a backup, verifies it, and restores it to a server of its own.
    fn back_up(&mut self) -> Backup {
        let (scratch, member) = (directory(), self.members[2]);
        let (file, data) = (scratch.path().join("backup.snap"), scratch.path().join("data"));
        let (file, data) = (file.to_str().unwrap(), data.to_str().unwrap());
        let begun = self.load.moment();
        self.cluster.run(member, &["snapshot", "save", file]);
        let status = self.cluster.run(member, &["snapshot", "status", file]);
        assert!(status.contains("\nchecksums: valid\n"), "{status}");
        let index = status.lines().find_map(|line| line.strip_prefix("index: ")).unwrap().parse().unwrap();
        self.cluster.run(member, &["snapshot", "restore", file, "--data-dir", data]);

        let server = Server::spinney_in(scratch, &[]);
        let address: SocketAddr = server.url.strip_prefix("http://").unwrap().parse().unwrap();
        let everything = call(address, "GET", "/v2/keys/?recursive=true", None).unwrap();
        let mut files = BTreeMap::new();
        storm::files(&json(&everything)["node"], &mut files);
        Backup { begun, index, files }
    }

    fn fill_disks(&mut self) {
        if self.disks.mounted.len() < MEMBERS {
            println!("skipped: mounting is not permitted here, so no disk is full");
            return;
        }
        for member in self.members.clone() {
            let others = self.others(member);
            let file = self.disks.path(member).join("other");
            // The log has capacity until its last segment is full.
            wait_until("the member reports its full disk", || {
                fill(&file);
                self.write_large(others[0]);
                let health = self.cluster.request(member, "GET", "/health", None);
                health.is_ok_and(|health| health.text().contains("No space left"))
            });
            wait_until("a member with room leads", || self.cluster.leader(&others) != member);
            self.load.progress(PROGRESS, "with a full disk");
            fs::remove_file(&file).unwrap();
            self.wait_until_healthy();
        }
    }

    /// Restarts each member twice, as the manual says.
    fn change_secret(&mut self, new: &str) {
        let new = ["--peer-secret-file".to_owned(), new.to_owned()];
        let previous = ["--previous-peer-secret-file".to_owned(), self.secret[1].clone()];
        for flags in [[&new[..], &previous].concat(), new.to_vec()] {
            self.secret = flags;
            self.members.clone().into_iter().for_each(|member| self.restart(member));
        }
    }
}

/// With the variable `SPINNEY_OLD_PROGRAM`, the cluster starts with the previous release, and is upgraded.
#[test]
#[ignore = "long"]
fn writes_are_applied_once_during_all_operations() {
    let (disks, secrets) = (Disks::new(), directory());
    let [old_secret, new_secret] = ["old", "new"].map(|name| {
        let path = secrets.path().join(name);
        fs::write(&path, format!("the {name} secret of all members\n")).unwrap();
        path.to_str().unwrap().to_owned()
    });
    let secret = ["--peer-secret-file", &old_secret];
    let old_program = std::env::var_os("SPINNEY_OLD_PROGRAM").map(PathBuf::from);
    let mut cluster = Cluster::prepared(3, &[]);
    for member in 0..3 {
        cluster.members[member].program.clone_from(&old_program);
        disks.clear(member, &cluster.data(member));
        cluster.start_with(member, "new", &[&LIMITS[..], &secret].concat());
    }
    cluster.wait_until_healthy();
    for _ in 3..MEMBERS {
        let member = cluster.new_member();
        disks.clear(member, &cluster.data(member));
    }

    let (mut phases, mut backup, mut members) = (Vec::new(), None, Vec::new());
    let (counted, changes) = counters::during(&mut cluster, |cluster, load| {
        let secret = secret.map(str::to_owned).to_vec();
        let (members_at_first, disks) = (vec![0, 1, 2], &disks);
        let mut operations =
            Operations { cluster, load, disks, members: members_at_first, secret, phases: Vec::new() };
        if old_program.is_some() {
            operations.phase("upgrade", Operations::upgrade);
        }
        operations.phase("growth to five members", Operations::grow);
        operations.phase("removal of two leaders", Operations::shrink);
        operations.phase("replacement of a lost disk", Operations::replace_disk);
        operations.phase("long absence of a member", Operations::stop_for_long);
        operations.phase("move of a member", Operations::move_member);
        operations.phase("transfer of the leadership", Operations::transfer_leadership);
        backup = Some(operations.phase("backup", Operations::back_up));
        operations.phase("full disks", Operations::fill_disks);
        operations.phase("change of the secret", |operations| operations.change_secret(&new_secret));
        phases = operations.phases;
        members.clone_from(&operations.members);
        operations.members
    });
    counters::check(&counted, &changes);
    storm::are_equal(&cluster, &members, &changes);
    check_backup(&backup.unwrap(), &counted, &changes);
    check_gaps(&phases, &counted);
}

/// Checks that a backup has the state at its index, and all writes that were acknowledged before it began.
fn check_backup(backup: &Backup, counted: &[Counted], changes: &[WatchedChange]) {
    for (counter, counted) in counted.iter().enumerate() {
        let acknowledged = counted.acknowledged.partition_point(|&moment| moment < backup.begun);
        let (value, _) = &backup.files[&format!("/counter/{counter}")];
        assert!(value.parse::<usize>().unwrap() >= acknowledged, "{value} of {acknowledged}");
    }
    let included = changes.partition_point(|change| change.index <= backup.index);
    assert_eq!(backup.files, watchers::files_after(&changes[..included]));
}

/// Prints the longest time between two acknowledged writes for each phase, and checks that none is a stall.
fn check_gaps(phases: &[(&str, u64)], counted: &[Counted]) {
    let mut moments: Vec<_> = counted.iter().flat_map(|counted| &counted.acknowledged).copied().collect();
    moments.sort_unstable();
    let mut begun = 0;
    for (name, end) in phases {
        let pairs = moments.windows(2).filter(|pair| (begun..*end).contains(&pair[1]));
        let gap = Duration::from_nanos(pairs.map(|pair| pair[1] - pair[0]).max().unwrap());
        println!("{name}: at most {gap:.0?} between two acknowledged writes");
        assert!(gap < GAP_MAX, "no write for {gap:?} during the phase: {name}");
        begun = *end;
    }
}
