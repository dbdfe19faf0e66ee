//! The service of examples/nginx: its commands as they are printed, and its failures under traffic.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use tempfile::TempDir;

use super::cluster::{Cluster, json};
use crate::servers::{clear_variables, installed};
use crate::skipped;
use crate::support::addresses::free_addresses;
use crate::support::http_client::Client;
use crate::support::launcher::{Launch as _, Process, signal_process};
use crate::support::run::Run as _;
use crate::support::transcripts::transcript;
use crate::support::{becomes_true, directory};

const PAGE: &str = "examples/nginx/README.md";
const FILES: [&str; 4] = ["backend.sh", "register.sh", "proxy.conf.j2", "job.sh"];
const SECTIONS: [&str; 4] = ["Pass a password", "Two backends", "The proxy", "A job"];
const BACKENDS: [&str; 2] = ["web1", "web2"];

/// Pause between two requests, and between two checks of a condition.
const PAUSE: Duration = Duration::from_millis(20);

/// Shell function that gives commands more time. A write that has timed out may not print the same when it is retried.
const LONG_TIMEOUTS: &str = r#"spinney() { command spinney --timeout 1m --total-timeout 1m "$@"; }"#;

/// A job that does not exit by itself and ignores SIGTERM, as does its child. Both have the file `guard` locked, so a
/// second job finds out whether any process of the first is left. It ends with the directory of the test.
const STUBBORN_JOB: &str = r#"
trap '' TERM
exec 9>> guard
flock -n 9 || echo "$SPINNEY_LOCK_TOKEN" >> overlaps
while [ -e job.sh ]; do sleep 0.2; done &
echo "$SPINNEY_LOCK_TOKEN $$" >> jobs
wait
"#;

/// A shell in an empty directory, with a service manager for the commands that end with `&`.
struct Host {
    directory: TempDir,
    /// Addresses of the page, each with that of the test.
    addresses: Vec<(String, SocketAddr)>,
    variables: Vec<(String, String)>,
    services: Vec<Service>,
}

struct Service {
    command: String,
    /// `None` while the service is kept down.
    child: Option<Process>,
}

impl Host {
    fn new(members: &[SocketAddr]) -> Self {
        let ports = [8000, 8001, 8002, 2379, 12379, 22379].map(|port| format!("127.0.0.1:{port}"));
        let addresses = ports.into_iter().zip(free_addresses(3).into_iter().chain(members.iter().copied()));
        let programs = Path::new(env!("CARGO_BIN_EXE_spinney")).parent().unwrap().display();
        let path = format!("{programs}:{}:/usr/sbin", std::env::var("PATH").unwrap());
        let variables = vec![
            ("PATH".to_owned(), path),
            ("ETCDCTL_ENDPOINTS".to_owned(), format!("http://{}", members[0])),
        ];
        Self { directory: directory(), addresses: addresses.collect(), variables, services: Vec::new() }
    }

    fn shell(&self, command: &str) -> Command {
        let mut shell = Command::new("sh");
        clear_variables(&mut shell);
        shell.args(["-c", command]).envs(self.variables.iter().cloned()).current_dir(&self.directory);
        shell
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).unwrap_or_default()
    }

    fn with_own_addresses(&self, text: String) -> String {
        self.addresses.iter().fold(text, |text, (shown, own)| text.replace(shown, &own.to_string()))
    }

    /// Copies the scripts and the template of the example into the directory.
    fn copy_example(&self) {
        let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/nginx");
        for name in FILES {
            let text = fs::read_to_string(example.join(name)).unwrap();
            fs::write(self.directory.path().join(name), self.with_own_addresses(text)).unwrap();
        }
    }

    /// Runs the commands of a section. The first `cat` of a file creates it.
    fn follow(&mut self, page: &str, title: &str) {
        for (command, printed) in transcript(page, title) {
            let [command, printed] = [command, printed].map(|text| self.with_own_addresses(text));
            let file = command.strip_prefix("cat ").map(|name| self.directory.path().join(name));
            if let Some(file) = file.filter(|file| !file.exists()) {
                fs::write(file, printed).unwrap();
            } else if let Some((name, value)) =
                command.strip_prefix("export ").and_then(|rest| rest.split_once('='))
            {
                self.variables.push((name.to_owned(), value.to_owned()));
            } else if let Some(command) = command.strip_suffix(" &") {
                self.add(command);
            } else {
                // The page shows the output after the services have started.
                let mut output = Vec::new();
                self.comes(|host| {
                    output = host.shell(&format!("{LONG_TIMEOUTS}; {{ {command}; }} 2>&1")).run().stdout;
                    output == printed.as_bytes()
                });
                assert_eq!(String::from_utf8_lossy(&output), printed, "{command}");
            }
        }
    }

    fn add(&mut self, command: &str) {
        self.services.push(Service { command: command.to_owned(), child: None });
        self.start(self.services.len() - 1);
    }

    /// Returns the first service whose command contains `text`.
    fn service(&self, text: &str) -> usize {
        self.services.iter().position(|service| service.command.contains(text)).unwrap()
    }

    fn start(&mut self, service: usize) {
        let log = File::options().create(true).append(true).open(self.directory.path().join("log")).unwrap();
        let mut shell = self.shell(&format!("exec {}", self.services[service].command));
        shell.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.services[service].child = Some(shell.launch());
    }

    /// Kills the process `victim`, or else the service's own. The service has to exit, and is kept down.
    fn kill(&mut self, service: usize, victim: Option<u32>) {
        let child = self.services[service].child.as_mut().unwrap();
        let victim = victim.unwrap_or(child.id()).to_string();
        Command::new("kill").args(["-s", "KILL", &victim]).run();
        assert!(
            becomes_true(|| child.try_wait().unwrap().is_some()),
            "the service has outlived process {victim}"
        );
        self.services[service].child = None;
    }

    /// Waits until `holds`, and restarts the services that exit meanwhile. Returns false after the timeout.
    fn comes(&mut self, mut holds: impl FnMut(&Self) -> bool) -> bool {
        becomes_true(|| {
            thread::sleep(PAUSE);
            for service in 0..self.services.len() {
                if self.services[service]
                    .child
                    .as_mut()
                    .is_some_and(|child| child.try_wait().unwrap().is_some())
                {
                    self.start(service);
                }
            }
            holds(self)
        })
    }

    fn wait_until(&mut self, what: &str, holds: impl FnMut(&Self) -> bool) {
        assert!(self.comes(holds), "this never came: {what}");
    }

    /// Returns the token and the process id of each job that has started.
    fn jobs(&self) -> Vec<(u64, u32)> {
        let job = |line: &str| {
            line.split_once(' ').map(|(token, pid)| (token.parse().unwrap(), pid.parse().unwrap()))
        };
        self.read("jobs").lines().filter_map(job).collect()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if thread::panicking() {
            println!("the services said:\n{}", self.read("log"));
        }
        let _ = fs::remove_file(self.directory.path().join("job.sh"));
        for child in self.services.iter_mut().rev().filter_map(|service| service.child.as_mut()) {
            if child.try_wait().unwrap().is_none() {
                // SIGKILL would leave the workers of nginx behind.
                signal_process(child, "TERM");
                becomes_true(|| child.try_wait().unwrap().is_some());
                child.kill_and_wait();
            }
        }
    }
}

/// Builds the service as the page does. The host is dropped first, while the cluster still runs.
fn build() -> Option<(Cluster, Host)> {
    let has_nginx = installed("nginx").is_some() || Path::new("/usr/sbin/nginx").exists();
    if !has_nginx || installed("curl").is_none() || installed("flock").is_none() {
        skipped("nginx, curl or flock");
        return None;
    }
    let cluster = Cluster::of_three(&[]);
    let mut host = Host::new(&cluster.addresses());
    host.copy_example();
    SECTIONS.iter().for_each(|title| host.follow(PAGE, title));
    Some((cluster, host))
}

#[test]
fn the_transcript_of_a_template_is_correct() {
    let server = crate::servers::Server::spinney(&[]);
    let mut host = Host::new(&[server.url.strip_prefix("http://").unwrap().parse().unwrap()]);
    host.follow("docs/reference/templates.md", "Render a file");
}

#[test]
#[ignore = "long"]
fn the_transcripts_of_a_service_with_nginx_are_correct() {
    let Some((_cluster, mut host)) = build() else { return };
    let written_at =
        |host: &Host, name| fs::metadata(host.directory.path().join(name)).unwrap().modified().unwrap();
    fs::write(host.directory.path().join("before"), "").unwrap();
    host.follow(PAGE, "Change the password");

    // The second backend waits for all of its seven seconds. A busy machine can only lengthen that time.
    let delay = written_at(&host, "web2/users").duration_since(written_at(&host, "before")).unwrap();
    assert!(delay > Duration::from_millis(6_900), "{delay:?}");
}

/// Requests to the proxy, one after the other.
#[derive(Default)]
struct Traffic {
    /// Number of each response, or error.
    outcomes: Mutex<BTreeMap<String, usize>>,
    has_ended: AtomicBool,
}

/// Ends the traffic, also after a panic.
struct Ending<'a>(&'a Traffic);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Ordering::Relaxed);
    }
}

impl Traffic {
    fn run(&self, proxy: SocketAddr) {
        while !self.has_ended.load(Ordering::Relaxed) {
            let response = Client::new(proxy).and_then(|mut client| client.call("GET", "/", None));
            let outcome = response.map_or_else(|error| error.to_string(), |response| response.text());
            *self.outcomes.lock().unwrap().entry(outcome).or_default() += 1;
            thread::sleep(PAUSE);
        }
    }

    fn responses_from(&self, backend: &str) -> usize {
        self.outcomes.lock().unwrap().get(&format!("hello from {backend}\n")).copied().unwrap_or(0)
    }

    /// Waits until the proxy has the backends in its file, and each has served more requests.
    fn wait_for(&self, host: &mut Host, backends: &[&str]) {
        host.wait_until(&format!("proxy.conf has just {backends:?}"), |host| {
            BACKENDS.iter().all(|name| host.read("proxy.conf").contains(name) == backends.contains(name))
        });
        self.wait_for_responses(host, backends);
    }

    fn wait_for_responses(&self, host: &mut Host, backends: &[&str]) {
        for backend in backends {
            let before = self.responses_from(backend);
            host.wait_until(&format!("{backend} answers"), |_| self.responses_from(backend) > before + 3);
        }
    }

    /// Returns the failed requests since the last call.
    fn failures(&self) -> BTreeMap<String, usize> {
        let mut outcomes = self.outcomes.lock().unwrap();
        let (good, bad) =
            std::mem::take(&mut *outcomes).into_iter().partition(|(text, _)| text.starts_with("hello"));
        *outcomes = good;
        bad
    }
}

/// Returns the state and the parent of a process, unless it is gone.
fn process(pid: u32) -> Option<(char, u32)> {
    let line = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = line.rsplit(')').next()?.split_whitespace();
    Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
}

fn is_running(pid: u32) -> bool {
    process(pid).is_some_and(|(state, _)| state != 'Z')
}

/// Returns the wrapper of a command: the parent of its supervisor.
fn wrapper_of(pid: u32) -> Option<u32> {
    Some(process(process(pid)?.1)?.1)
}

/// Returns the index at which a backend has registered, unless its key is missing.
fn registration(cluster: &Cluster, backend: &str) -> Option<u64> {
    let response =
        cluster.request(0, "GET", &format!("/v2/keys/services/web/{backend}?quorum=true"), None).ok()?;
    json(&response)["node"]["createdIndex"].as_u64()
}

/// Process of a backend that gets SIGKILL.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    Backend,
    Run,
    Register,
    /// `render`, and then the backend while no `render` runs.
    Render,
}

fn kill_a_backend(
    cluster: &Cluster,
    host: &mut Host,
    traffic: &Traffic,
    victim: Victim,
    [dead, other]: [&str; 2],
) {
    let registered = registration(cluster, other);
    traffic.wait_for(host, &BACKENDS);
    let (service, render) = (host.service(dead), host.service("--watch"));
    let nginx: u32 = host.read(&format!("{dead}/nginx.pid")).trim().parse().unwrap();
    if victim == Victim::Render {
        host.kill(render, None);
    }
    match victim {
        Victim::Backend | Victim::Render => host.kill(service, Some(nginx)),
        Victim::Run => host.kill(service, Some(wrapper_of(nginx).unwrap())),
        Victim::Register => host.kill(service, None),
    }
    host.wait_until("the backend has ended", |_| !is_running(nginx));
    if victim == Victim::Render {
        traffic.wait_for_responses(host, &[other]);
        host.start(render);
    }
    traffic.wait_for(host, &[other]);
    host.start(service);
    traffic.wait_for(host, &BACKENDS);

    // If the machine stalls for the TTL, the other key expires too, and the proxy may have only the dead backend.
    let failures = traffic.failures();
    let has_stalled = registered.is_none() || registration(cluster, other) != registered;
    assert!(failures.is_empty() || has_stalled, "{victim:?}: {failures:?}");
}

/// Waits until a job runs. Returns its process id, and the service of its `lock`.
fn running_job(host: &mut Host) -> (u32, usize) {
    let mut found = None;
    host.wait_until("a job runs", |host| {
        found = host.jobs().last().and_then(|&(_, pid)| {
            let lock = wrapper_of(pid)?;
            let is_lock = |service: &Service| service.child.as_ref().is_some_and(|child| child.id() == lock);
            Some((pid, host.services.iter().position(is_lock)?))
        });
        found.is_some()
    });
    found.unwrap()
}

fn kill_the_holder(host: &mut Host) {
    let (job, holder) = running_job(host);
    host.kill(holder, None);
    host.start(holder);
    host.wait_until("the next job runs", |host| host.jobs().last().unwrap().1 != job);
}

fn kill_the_leader(cluster: &mut Cluster, host: &mut Host, traffic: &Traffic) {
    let leader = cluster.leader(&[0, 1, 2]);
    cluster.kill(leader);
    host.wait_until("the others take writes", |_| cluster.set((leader + 1) % 3, "/other", "1"));
    traffic.wait_for(host, &BACKENDS);
    cluster.start(leader, "new");
    cluster.wait_until_healthy();
}

/// Freezes all members until the job has lost its lock.
fn freeze(cluster: &Cluster, host: &mut Host, traffic: &Traffic) {
    let (job, _) = running_job(host);
    (0..3).for_each(|member| cluster.signal(member, "STOP"));
    host.wait_until("the job is stopped", |_| !is_running(job));
    let responses = || BACKENDS.map(|backend| traffic.responses_from(backend)).iter().sum::<usize>();
    let before = responses();
    host.wait_until("the proxy answers without a cluster", |_| responses() > before + 10);
    (0..3).for_each(|member| cluster.signal(member, "CONT"));
    host.wait_until("the next job runs", |host| host.jobs().last().unwrap().1 != job);
    traffic.wait_for(host, &BACKENDS);
}

#[test]
#[ignore = "long"]
fn traffic_goes_on_and_no_jobs_overlap_through_all_failures() {
    let Some((mut cluster, mut host)) = build() else { return };
    fs::write(host.directory.path().join("job.sh"), STUBBORN_JOB).unwrap();
    let (job, _) = transcript(PAGE, "A job").pop().unwrap();
    // By default, SIGKILL comes about a second before the next job. A busy machine may stall for that long.
    (0..2).for_each(|_| host.add(&job.replace("spinney lock", "spinney lock --kill-after 100ms")));

    let (traffic, proxy) = (Traffic::default(), host.addresses[0].1);
    thread::scope(|scope| {
        let _ending = Ending(&traffic);
        scope.spawn(|| traffic.run(proxy));
        for (victim, backends) in [
            (Victim::Backend, ["web1", "web2"]),
            (Victim::Run, ["web2", "web1"]),
            (Victim::Register, ["web1", "web2"]),
            (Victim::Render, ["web2", "web1"]),
        ] {
            kill_a_backend(&cluster, &mut host, &traffic, victim, backends);
        }
        kill_the_leader(&mut cluster, &mut host, &traffic);
        kill_the_holder(&mut host);
        freeze(&cluster, &mut host, &traffic);
    });

    assert_eq!(traffic.failures(), BTreeMap::new());
    assert_eq!(host.read("overlaps"), "", "these tokens have found another job running");
    let tokens: Vec<_> = host.jobs().into_iter().map(|(token, _)| token).collect();
    assert!(tokens.len() >= 3 && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}
