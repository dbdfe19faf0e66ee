//! Three replicas in processes of their own replace each other, with ever new names and empty directories. Meanwhile
//! each of them writes, and runs a job under a lock. A learner watches all of it.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use spinney::{Builder, Store};
use tempfile::TempDir;

use crate::support::addresses::{free_address, unique_host};
use crate::support::launcher::{Launch as _, Process, ignored_test};
use crate::support::run::wait_for_exit;
use crate::support::{MALLOC_VARIABLES, becomes_true, directory, small_builder};

/// Variable with the options of a child process: directory, name, address and those to join at, each on a line.
const CHILD_VARIABLE: &str = "SPINNEY_TEST_REPLICA";

const REPLACEMENTS: usize = 30;

/// Name of the learner.
const WITNESS: &str = "witness";

/// Writes a line to the log of all processes, in one piece.
fn say(line: &str) {
    std::io::stderr().write_all(format!("{line}\n").as_bytes()).unwrap();
}

/// Runs a replica, if [`Service::start`] has started this process. A line on its standard input ends it.
#[test]
#[ignore = "runs in a child process"]
fn replica() {
    let Ok(options) = std::env::var(CHILD_VARIABLE) else { return };
    let lines: Vec<_> = options.lines().collect();
    let [directory, name, address, ref others @ ..] = lines[..] else { panic!("{options}") };
    let builder = small_builder()
        .dir(directory)
        .member(name)
        .listen(address)
        .voters(3)
        .request_timeout(Duration::from_secs(20));
    let builder = others.iter().copied().fold(builder, Builder::join);
    let store = if name == WITNESS { builder.learner() } else { builder }.open().unwrap();
    let (is_over, mut order) = (AtomicBool::new(false), String::new());
    let rounds = || {
        (0..)
            .take_while(|_| !is_over.load(Ordering::Relaxed))
            .inspect(|_| std::thread::sleep(Duration::from_millis(30)))
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let keys = rounds().map(|n| format!("/writes/{name}/{n}"));
            keys.filter(|key| store.set(key, "1").is_ok())
                .for_each(|key| say(&format!("acknowledged {key}")));
        });
        scope.spawn(|| rounds().for_each(|_| drop(run_job(&store))));
        say(&format!("ready {name}"));
        std::io::stdin().read_line(&mut order).unwrap();
        is_over.store(true, Ordering::Relaxed);
    });
    if order == "leave\n" {
        store.cluster().unwrap().leave().unwrap();
    }
    store.close();
}

/// Counts up by a read and a write, which only the lock keeps apart from those of others.
fn run_job(store: &Store) -> Result<(), spinney::Error> {
    let Some(lock) = store.lock("/lock").ttl(Duration::from_secs(2)).try_acquire().wait()? else {
        return Ok(());
    };
    let token = lock.token();
    say(&format!("begin {token}"));
    let count: u64 =
        store.latest().wait()?.get("/count").map_or(0, |node| node.text().unwrap().parse().unwrap());
    say(&format!("end {token}"));
    store.txn().check_held(&lock).set("/count", count + 1).commit()?;
    say(&format!("counted {token} {}", count + 1));
    Ok(())
}

struct Replica {
    name: String,
    address: SocketAddr,
    child: Process,
}

impl Replica {
    /// Number of threads, and private memory in KiB.
    fn size(&self) -> (u64, u64) {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let number =
            |name| status.split_once(name).unwrap().1.split_whitespace().next().unwrap().parse().unwrap();
        (number("Threads:"), number("RssAnon:"))
    }
}

struct Service {
    /// Oldest first.
    running: VecDeque<Replica>,
    host: String,
    root: TempDir,
}

impl Service {
    /// Starts a replica, and waits until its store is open. It asks at the address of one that has ended first.
    fn start(&self, name: &str, address: SocketAddr, ended: Option<SocketAddr>) -> Replica {
        let mut options = format!("{}\n{name}\n{address}", self.root.path().join(name).display());
        let others = ended.into_iter().chain(self.running.iter().map(|replica| replica.address));
        others.for_each(|other| options += &format!("\n{other}"));
        let log = File::options().create(true).append(true).open(self.log()).unwrap();
        let mut command = ignored_test("voters::processes::replica");
        command.env(CHILD_VARIABLE, options).envs(MALLOC_VARIABLES);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).launch();
        let replica = Replica { name: name.to_owned(), address, child };
        self.wait_until(name, |said| said.contains(&format!("acknowledged /writes/{name}/")));
        replica
    }

    /// Ends the oldest replica by this order, or by `kill -9`, and deletes its directory. Returns its address.
    fn stop_oldest(&mut self, order: Option<&str>) -> SocketAddr {
        let mut replica = self.running.pop_front().unwrap();
        if let Some(order) = order {
            writeln!(replica.child.stdin.as_ref().unwrap(), "{order}").unwrap();
            assert!(
                wait_for_exit(&mut replica.child).is_some_and(|status| status.success()),
                "{}",
                self.errors()
            );
        }
        let (address, directory) = (replica.address, self.root.path().join(&replica.name));
        drop(replica);
        std::fs::remove_dir_all(directory).unwrap();
        address
    }

    fn log(&self) -> PathBuf {
        self.root.path().join("log")
    }

    fn said(&self) -> String {
        std::fs::read_to_string(self.log()).unwrap()
    }

    fn errors(&self) -> String {
        let is_usual = |line: &&str| {
            ["acknowledged", "begin", "end", "counted"].iter().any(|word| line.starts_with(word))
        };
        self.said().lines().filter(|line| !is_usual(line)).collect::<Vec<_>>().join("\n")
    }

    fn wait_until(&self, what: &str, holds: impl Fn(&str) -> bool) {
        let holds = || {
            std::thread::sleep(Duration::from_millis(20));
            holds(&self.said())
        };
        assert!(becomes_true(holds), "this never came: {what}\n{}", self.errors());
    }
}

/// Checks that no job began during one that has counted, and that each has seen the one before. Returns the last count.
fn check_jobs(said: &str) -> u64 {
    let (mut newest, mut was_alone, mut tokens) = ("", BTreeMap::new(), BTreeMap::new());
    for line in said.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["begin", token] => newest = token,
            ["end", token] => drop(was_alone.insert(token, newest == token)),
            ["counted", token, count] => {
                assert!(was_alone[token], "another job has begun during {token}");
                let twice = tokens.insert(count.parse::<u64>().unwrap(), token.parse::<u64>().unwrap());
                assert_eq!(twice, None, "two jobs have counted to {count}");
            }
            _ => {}
        }
    }
    assert!(tokens.values().is_sorted() && tokens.len() > REPLACEMENTS, "{tokens:?}");
    *tokens.keys().next_back().unwrap()
}

#[test]
#[ignore = "long"]
fn three_replicas_replace_each_other_thirty_times() {
    let mut service = Service { running: VecDeque::new(), host: unique_host(), root: directory() };
    for n in 0..3 {
        let replica = service.start(&format!("first-{n}"), free_address(&service.host), None);
        service.running.push_back(replica);
    }
    let witness = service.start(WITNESS, free_address(&service.host), None);
    service.wait_until("the members are warm", |said| said.matches("acknowledged").count() > 1_000);
    let sizes =
        |service: &Service| service.running.iter().chain([&witness]).map(Replica::size).collect::<Vec<_>>();
    let before = sizes(&service);

    let mut last_ended = None;
    for n in 0..REPLACEMENTS {
        // Every third is killed, and of the others some leave. All of these go before and after their successors.
        let order = (n % 3 != 0).then_some(if n % 5 == 0 { "leave" } else { "close" });
        let is_old_first = n >= REPLACEMENTS / 2;
        if is_old_first {
            last_ended = Some(service.stop_oldest(order));
        }
        let address = last_ended.filter(|_| n % 4 == 2).unwrap_or_else(|| free_address(&service.host));
        let replica = service.start(&format!("web-{n}"), address, last_ended);
        service.wait_until("the store is open", |said| said.contains(&format!("ready web-{n}\n")));
        service.running.push_back(replica);
        if !is_old_first {
            last_ended = Some(service.stop_oldest(order));
        }
    }

    // A connection has one or two threads on each side, by who has dialled.
    let threads_max = before.iter().map(|(threads, _)| threads).max().unwrap() + 3;
    service.wait_until("no more threads", |_| {
        sizes(&service).iter().all(|(threads, _)| *threads <= threads_max)
    });
    let (after, said) = (sizes(&service), service.said());
    let said = &said[..=said.rfind('\n').unwrap()];
    let acknowledged: Vec<_> = said.lines().filter_map(|line| line.strip_prefix("acknowledged ")).collect();
    println!("{} writes; threads and KiB before {before:?}, after {after:?}", acknowledged.len());
    // Each key takes less than a KiB, with its entry in the leader's cache.
    let memory_max =
        before.iter().map(|(_, memory)| memory).max().unwrap() + acknowledged.len() as u64 + 4_096;
    assert!(after.iter().all(|(_, memory)| *memory <= memory_max), "{before:?} {after:?}");

    let checker = small_builder()
        .dir(service.root.path().join("checker"))
        .member("checker")
        .listen("127.0.0.1:0")
        .voters(3);
    let checker =
        checker.request_timeout(Duration::from_secs(20)).join(witness.address.to_string()).open().unwrap();
    let view = checker.latest().wait().unwrap();
    let lost: Vec<_> = acknowledged.iter().filter(|key| view.get(key).is_err()).collect();
    assert!(lost.is_empty(), "{lost:?}");
    assert!(view.get("/count").unwrap().text().unwrap().parse::<u64>().unwrap() >= check_jobs(said));
    super::wait_until("the newest replicas vote", || {
        super::names(&checker, true) == ["web-27", "web-28", "web-29"]
    });
    super::wait_until("at most 16 absent members", || super::names(&checker, false).len() <= 16 + 2);
}
