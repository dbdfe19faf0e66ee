//! Members in child processes. Each reads commands from its standard input, and responds on its standard error.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{BufRead, BufReader, Write};
use std::process::ChildStdin;
use std::sync::mpsc;
use std::time::Duration;

use spinney::testing::internals::Links;
use spinney::{Error, Store};

use crate::support::launcher::Process;
use crate::support::member_builders::{MemberBuilders, spawned_member};
use crate::support::{retry_while_locked, wait_until};

/// Size of the log that triggers a snapshot.
pub(crate) const LOG_BYTES: u64 = 16 << 20;

/// Returns the segment size of a member. The sizes differ, so a message may be larger than a segment of its receiver.
pub(crate) fn segment_bytes(member: usize) -> u32 {
    256 << 10 << (2 * member)
}

/// Prefix that distinguishes responses from other output.
const RESPONSE_PREFIX: &str = "@ ";

/// Maximum number of pending writes.
const IN_FLIGHT_MAX: usize = 2048;

const VALUE_BYTES: usize = 100;

/// Maximum time for a response: a million writes on a busy machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// Maximum time for one write: the transfer of a snapshot and of the log after it, on a busy machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Status of a member.
#[derive(Debug)]
pub(crate) struct Facts {
    pub(crate) is_leader: bool,
    pub(crate) applied: u64,
    /// Log index of the newest snapshot.
    pub(crate) saved: u64,
    pub(crate) log_bytes: u64,
    pub(crate) files: usize,
}

/// Processes of three members, and the links between them.
pub(crate) struct Processes {
    running: Vec<Option<Running>>,
    pub(crate) links: Links,
    members: MemberBuilders,
}

struct Running {
    child: Process,
    words: ChildStdin,
    responses: mpsc::Receiver<String>,
}

impl Processes {
    pub(crate) fn start() -> Self {
        let mut members = MemberBuilders::new(3, |builder| builder);
        let (links, proxies) = Links::between(&members.listening).unwrap();
        for ((_, address), proxy) in members.peers.iter_mut().zip(proxies) {
            *address = proxy.to_string();
        }
        let running = (0..3).map(|_| None).collect();
        let mut processes = Self { links, members, running };
        (0..3).for_each(|member| processes.start_member(member));
        processes
    }

    pub(crate) fn start_member(&mut self, member: usize) {
        self.begin_start(member);
        self.wait_until_open(member);
    }

    pub(crate) fn wait_until_open(&self, member: usize) {
        assert_eq!(self.response(member, "start"), "open");
    }

    /// Starts a member whose store may take a while to open.
    pub(crate) fn begin_start(&mut self, member: usize) {
        let mut child = self.members.spawn(member, "process::a_member");
        let (words, said) = (child.stdin.take().unwrap(), child.stderr.take().unwrap());
        let (sender, responses) = mpsc::channel();
        std::thread::spawn(move || {
            for line in BufReader::new(said).lines().map_while(Result::ok) {
                match line.strip_prefix(RESPONSE_PREFIX) {
                    Some(response) => drop(sender.send(response.to_owned())),
                    None => println!("n{} says: {line}", member + 1),
                }
            }
        });
        self.running[member] = Some(Running { child, words, responses });
    }

    /// Sends a command to a member, and waits for its response.
    pub(crate) fn request(&mut self, member: usize, what: &str) -> String {
        writeln!(self.running[member].as_mut().unwrap().words, "{what}").unwrap();
        self.response(member, what)
    }

    fn response(&self, member: usize, what: &str) -> String {
        let responses = &self.running[member].as_ref().unwrap().responses;
        let response = responses.recv_timeout(RESPONSE_TIMEOUT);
        response.unwrap_or_else(|error| panic!("member {member} does not answer to {what:?}: {error}"))
    }

    pub(crate) fn facts(&mut self, member: usize) -> Facts {
        let response = self.request(member, "facts");
        let numbers: Vec<u64> = response.split(' ').map(|number| number.parse().unwrap()).collect();
        let [is_leader, applied, saved, log_bytes, files] = numbers[..] else { panic!("{response}") };
        Facts { is_leader: is_leader == 1, applied, saved, log_bytes, files: files as usize }
    }

    /// Waits until one of `members` leads, and returns it.
    pub(crate) fn leader(&mut self, members: &[usize]) -> usize {
        let mut leader = None;
        wait_until("a leader", || {
            leader = members.iter().copied().find(|&member| self.facts(member).is_leader);
            leader.is_some()
        });
        leader.unwrap()
    }

    /// Kills a member with SIGKILL.
    pub(crate) fn kill(&mut self, member: usize) {
        let mut running = self.running[member].take().unwrap();
        running.child.kill().unwrap();
        running.child.wait().unwrap();
    }

    /// Returns the size of the newest snapshot of a member.
    pub(crate) fn snapshot_bytes(&self, member: usize) -> u64 {
        self.file_bytes(member, ".snap")
    }

    /// Returns the size of the partial snapshot that a member is receiving.
    pub(crate) fn received_bytes(&self, member: usize) -> u64 {
        self.file_bytes(member, ".snap.received.tmp")
    }

    fn file_bytes(&self, member: usize, ending: &str) -> u64 {
        let files = self.members.path(member).read_dir().unwrap().filter_map(Result::ok);
        let files = files.filter(|file| file.file_name().to_string_lossy().ends_with(ending));
        files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).max().unwrap_or(0)
    }
}

/// Runs the member of a child process.
#[test]
#[ignore = "the member that the tests here start"]
fn a_member() {
    let Some((member, builder)) = spawned_member() else { return };
    let builder = builder.segment_bytes(segment_bytes(member)).log_bytes(LOG_BYTES);
    let builder = builder.value_bytes(64 << 10).transaction_bytes(128 << 10);
    // A write waits for the member that catches up, if the quorum needs that member.
    let builder = builder.request_timeout(REQUEST_TIMEOUT);
    let store = retry_while_locked(|| builder.clone().open()).unwrap();

    eprintln!("{RESPONSE_PREFIX}open");
    for line in std::io::stdin().lines().map_while(Result::ok) {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["write", below, writes, keys] => {
                write(&store, below, writes.parse().unwrap(), keys.parse().unwrap());
                eprintln!("{RESPONSE_PREFIX}done");
            }
            ["digest"] => eprintln!("{RESPONSE_PREFIX}{}", digest(&store)),
            ["facts"] => {
                let (status, cluster) = (store.status(), store.cluster().unwrap());
                let log = status.log.unwrap();
                let (leads, applied, saved) =
                    (u8::from(cluster.is_leader()), log.applied.get(), log.saved.get());
                eprintln!("{RESPONSE_PREFIX}{leads} {applied} {saved} {} {}", log.bytes, status.files);
            }
            _ => panic!("{line}"),
        }
    }
}

/// Makes `writes` pipelined writes, to `keys` keys in turn.
fn write(store: &Store, below: &str, writes: usize, keys: usize) {
    let mut in_flight = VecDeque::new();
    for n in 0..writes {
        let key = format!("/{below}/{:03}/{:06}", n % keys % 1000, n % keys);
        let value = format!("{n:0VALUE_BYTES$}");
        in_flight.push_back((n, key.clone(), store.put(key).value(value).submit()));
        let left = if n + 1 == writes { 0 } else { IN_FLIGHT_MAX };
        while in_flight.len() > left {
            let (n, key, pending) = in_flight.pop_front().unwrap();
            pending
                .wait()
                .unwrap_or_else(|error| panic!("write {n} of {key}: {error:?}, {:?}", store.status()));
        }
    }
}

/// Returns a hash of all nodes with their indexes, after a linearizable read.
fn digest(store: &Store) -> String {
    let latest = |store: &Store| store.get_latest("/");
    while let Err(Error::Unavailable { .. } | Error::NoLeader) = latest(store) {}
    let view = store.view();
    let mut hash = DefaultHasher::new();
    for node in view.root().descendants_with_hidden() {
        (node.key().as_str(), node.text(), node.created().get(), node.modified().get()).hash(&mut hash);
    }
    format!("{} {}", view.index().get(), hash.finish())
}
