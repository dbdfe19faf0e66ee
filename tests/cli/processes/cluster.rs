//! Clusters of `spinney serve` processes.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use spinney::testing::internals::Links;
use tempfile::TempDir;

use crate::servers::{patient_client, set_sizes_of_run};
pub(crate) use crate::support::addresses::url;
use crate::support::addresses::{free_address, unique_host};
use crate::support::http_client::{Client, Response};
pub(crate) use crate::support::launcher::spinney;
use crate::support::launcher::{Launch as _, Process, clean_command, signal_process};
use crate::support::run::Run as _;
use crate::support::{MALLOC_VARIABLES, becomes_true, directory, directory_on_disk, wait_until};

/// Timeout of a request. It is longer than the timeout of the members.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// Flags for an election timeout that no pause of a busy machine reaches, for tests in which the leader must stay.
pub(crate) const STEADY_LEADER: &[&str] = &["--election-timeout", "1500"];

/// A member, running or not.
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) clients: SocketAddr,
    /// Address for other members.
    pub(crate) peers: SocketAddr,
    /// Address of the proxy through which other members reach this one, if there is one.
    proxy: Option<SocketAddr>,
    /// Program of another version that this member runs.
    pub(crate) program: Option<PathBuf>,
    child: Option<Process>,
}

/// Members of one cluster.
pub(crate) struct Cluster {
    pub(crate) members: Vec<Member>,
    host: String,
    directory: TempDir,
    pub(crate) flags: Vec<String>,
    /// Whether the test makes changes that watchers do not get: renewals, or writes of hidden keys.
    pub(crate) has_unwatched_changes: bool,
    links: Option<Links>,
}

impl Cluster {
    /// Starts a new cluster of three members.
    pub(crate) fn of_three(flags: &[&str]) -> Self {
        let mut cluster = Self::prepared(3, flags);
        cluster.bootstrap();
        cluster
    }

    /// Starts a new cluster of three members that run `program`, the executable of another version.
    pub(crate) fn of_version(program: &Path) -> Self {
        let mut cluster = Self::prepared(3, &[]);
        cluster.members.iter_mut().for_each(|member| member.program = Some(program.to_owned()));
        cluster.bootstrap();
        cluster
    }

    /// Starts a new cluster of `count` members, whose connections can be disturbed.
    pub(crate) fn linked(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::prepared(count, flags);
        // Faults should also happen during fsyncs.
        cluster.directory = directory_on_disk();
        let addresses: Vec<_> = cluster.members.iter().map(|member| member.peers).collect();
        let (links, proxies) = Links::between(&addresses).unwrap();
        for (member, proxy) in cluster.members.iter_mut().zip(proxies) {
            member.proxy = Some(proxy);
        }
        cluster.links = Some(links);
        cluster.bootstrap();
        cluster
    }

    /// Returns `count` members that are not started.
    pub(crate) fn prepared(count: usize, flags: &[&str]) -> Self {
        let flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        let (members, directory) = (Vec::new(), directory());
        let mut cluster = Self {
            members,
            host: unique_host(),
            directory,
            flags,
            has_unwatched_changes: false,
            links: None,
        };
        for _ in 0..count {
            cluster.new_member();
        }
        cluster
    }

    pub(crate) fn bootstrap(&mut self) {
        (0..self.members.len()).for_each(|member| self.start(member, "new"));
        self.wait_until_healthy();
    }

    /// Adds a member, without starting it.
    pub(crate) fn new_member(&mut self) -> usize {
        let (clients, peers) = (free_address(&self.host), free_address(&self.host));
        let name = format!("n{}", self.members.len() + 1);
        self.members.push(Member { name, clients, peers, proxy: None, program: None, child: None });
        self.members.len() - 1
    }

    /// Returns the connections between the members.
    pub(crate) fn links(&self) -> &Links {
        self.links.as_ref().expect("a cluster that is linked")
    }

    pub(crate) fn data(&self, member: usize) -> PathBuf {
        self.directory.path().join(&self.members[member].name)
    }

    fn log(&self, member: usize) -> PathBuf {
        self.directory.path().join(format!("{}.log", self.members[member].name))
    }

    /// Returns the log of a member.
    pub(crate) fn said(&self, member: usize) -> String {
        fs::read_to_string(self.log(member)).unwrap_or_default()
    }

    /// Returns the URL of an address for members.
    fn peer_url(&self, address: SocketAddr) -> String {
        let has_tls = self.flags.iter().any(|flag| matches!(&**flag, "--peer-auto-tls" | "--peer-cert-file"));
        if has_tls { format!("https://{address}") } else { url(address) }
    }

    pub(crate) fn initial_cluster(&self) -> String {
        let each = self.members.iter().map(|member| {
            let address = member.proxy.unwrap_or(member.peers);
            format!("{}={}", member.name, self.peer_url(address))
        });
        each.collect::<Vec<_>>().join(",")
    }

    /// Starts a member, without waiting until it serves clients.
    pub(crate) fn start(&mut self, member: usize, state: &str) {
        self.start_with(member, state, &[]);
    }

    /// As [`Cluster::start`], with additional flags.
    pub(crate) fn start_with(&mut self, member: usize, state: &str, flags: &[&str]) {
        let log = File::options().create(true).append(true).open(self.log(member)).unwrap();
        let program = self.members[member].program.as_ref();
        let mut command = program.map_or_else(spinney, clean_command);
        set_sizes_of_run(command.envs(MALLOC_VARIABLES));
        command.args(["serve", "--initial-cluster-state", state, "--data-dir"]).arg(self.data(member));
        command.args(["--initial-cluster", &self.initial_cluster()]).args(&self.flags).args(flags);
        let peer_url = self.peer_url(self.members[member].peers);
        let Member { name, clients, child, .. } = &mut self.members[member];
        command.args(["--name", name, "--listen-client-urls", &url(*clients)]);
        command.args(["--listen-peer-urls", &peer_url]);
        *child = Some(command.stdin(Stdio::null()).stderr(log).launch());
    }

    #[cfg(all(target_os = "linux", feature = "connect"))]
    pub(crate) fn pid(&self, member: usize) -> u32 {
        self.members[member].child.as_ref().unwrap().id()
    }

    pub(crate) fn signal(&self, member: usize, signal: &str) {
        signal_process(self.members[member].child.as_ref().unwrap(), signal);
    }

    /// Kills a member with SIGKILL.
    pub(crate) fn kill(&mut self, member: usize) {
        self.members[member].child.take().unwrap().kill_and_wait();
    }

    /// Stops a member with SIGTERM, and waits for it to exit.
    pub(crate) fn stop(&mut self, member: usize) {
        self.signal(member, "TERM");
        assert_eq!(self.wait_for_exit(member), Some(0), "{}", self.said(member));
    }

    /// Waits until a member exits, and returns its exit code.
    pub(crate) fn wait_for_exit(&mut self, member: usize) -> Option<i32> {
        let child = &mut self.members[member].child;
        let mut ended = None;
        wait_until("a member ends", || {
            ended = child.as_mut().and_then(|child| child.try_wait().unwrap());
            ended.is_some()
        });
        *child = None;
        ended.and_then(|ended| ended.code())
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|member| member.clients).collect()
    }

    pub(crate) fn request(
        &self,
        member: usize,
        method: &str,
        target: &str,
        form: Option<&str>,
    ) -> io::Result<Response> {
        call(self.members[member].clients, method, target, form)
    }

    /// Returns the value of a key on a member.
    pub(crate) fn value(&self, member: usize, target: &str) -> Option<String> {
        let response = self.request(member, "GET", &format!("/v2/keys{target}"), None).ok()?;
        Some(json(&response)["node"]["value"].as_str()?.to_owned())
    }

    /// Writes the last change of a test, and returns its index. Watchers have to get all changes up to that
    /// index.
    ///
    /// Each member gets a write, so that writes which timed out there are applied before.
    pub(crate) fn set_last(&self, members: &[usize]) -> u64 {
        for &member in members {
            wait_until("the end marker", || self.set(member, "/end", "1"));
        }
        let end = self.request(members[0], "GET", "/v2/keys/end?quorum=true", None).unwrap();
        json(&end)["node"]["modifiedIndex"].as_u64().unwrap()
    }

    pub(crate) fn set(&self, member: usize, key: &str, value: &str) -> bool {
        let form = format!("value={value}");
        let response = self.request(member, "PUT", &format!("/v2/keys{key}"), Some(&form));
        if !response.as_ref().is_ok_and(|response| matches!(response.head.status, 200 | 201)) {
            println!("member {member} does not set {key}: {response:?}, and said {}", self.said(member));
            return false;
        }
        true
    }

    pub(crate) fn is_healthy(&self, member: usize) -> bool {
        self.request(member, "GET", "/health", None).is_ok_and(|response| response.head.status == 200)
    }

    /// Waits until all running members are healthy.
    pub(crate) fn wait_until_healthy(&self) {
        for member in 0..self.members.len() {
            if self.members[member].child.is_some() && !becomes_true(|| self.is_healthy(member)) {
                (0..self.members.len()).for_each(|member| self.print_state(member));
                panic!("{} is not well", self.members[member].name);
            }
        }
    }

    /// Prints the log and the statistics of a member.
    fn print_state(&self, member: usize) {
        println!("{} said {}", self.members[member].name, self.said(member));
        for target in ["/metrics", "/v2/stats/self", "/v2/members/leader"] {
            match self.request(member, "GET", target, None) {
                Ok(response) => println!("{target}: {}", response.text()),
                Err(error) => println!("{target}: {error}"),
            }
        }
    }

    /// Waits until a member reports no problem: it has a vote, reaches all others, and no change of members
    /// is in progress.
    pub(crate) fn wait_until_no_problems(&self, member: usize) {
        let name = &self.members[member].name;
        wait_until(format!("{name} has no problems"), || {
            let metrics = self.request(member, "GET", "/metrics", None);
            metrics.is_ok_and(|metrics| metrics.text().contains("\nspinney_problems 0\n"))
        });
    }

    /// Returns the names and ids in the list of a member.
    pub(crate) fn listed(&self, member: usize) -> Vec<(String, String)> {
        let Ok(response) = self.request(member, "GET", "/v2/members", None) else { return Vec::new() };
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let members = json(&response)["members"].as_array().cloned().unwrap_or_default();
        members.iter().map(|member| (text(&member["name"]), text(&member["id"]))).collect()
    }

    /// Returns the id of `member` in the list of the member `at`.
    pub(crate) fn id(&self, at: usize, member: usize) -> String {
        let name = &self.members[member].name;
        self.listed(at).into_iter().find(|(listed, _)| listed == name).unwrap().1
    }

    /// Runs `spinney` with a member as its only endpoint, and returns its stdout. The command must succeed.
    pub(crate) fn run(&self, member: usize, words: &[&str]) -> String {
        let endpoint = url(self.members[member].clients);
        let (code, out, err) =
            outcome(patient_client().args(["--endpoints", &endpoint, "--no-sync"]).args(words));
        assert_eq!(code, Some(0), "{words:?}: {err}");
        out
    }

    /// Waits until one of `members` knows the leader, and returns it.
    pub(crate) fn leader(&self, members: &[usize]) -> usize {
        let mut leader = None;
        wait_until("a leader", || {
            leader = members.iter().find_map(|&member| {
                let response = self.request(member, "GET", "/v2/members/leader", None).ok()?;
                let told = json(&response);
                self.members.iter().position(|member| told["name"] == member.name.as_str())
            });
            leader.is_some()
        });
        leader.unwrap()
    }
}

/// Runs a command to its end. Returns exit code, stdout and stderr.
pub(crate) fn outcome(command: &mut Command) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } = command.run();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (status.code(), text(stdout), text(stderr))
}

/// Sends a request on a new connection.
pub(crate) fn call(to: SocketAddr, method: &str, target: &str, form: Option<&str>) -> io::Result<Response> {
    let mut client = Client::new(to)?;
    client.stream().set_read_timeout(Some(TIMEOUT))?;
    client.call(method, target, form)
}

pub(crate) fn json(response: &Response) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_default()
}
