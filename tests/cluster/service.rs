//! `examples/service.rs` runs as one process, as three replicas that replace each other, and as mirrors.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::support::addresses::own_host;
use crate::support::launcher::{Launch as _, Process, ignored_test};
use crate::support::{comes, directory};

#[path = "../../examples/service.rs"]
#[allow(dead_code, reason = "the child process has a `main` of its own")]
mod example;

/// Variable with the host and the argument of the example in a child process.
const CHILD_VARIABLE: &str = "SPINNEY_TEST_SERVICE";

/// Runs the example, if [`Service::start`] has started this process.
#[test]
#[ignore = "runs in a child process"]
fn replica() {
    if let Ok(settings) = std::env::var(CHILD_VARIABLE) {
        let (host, argument) = settings.split_once(' ').unwrap();
        example::run(argument, host).unwrap();
    }
}

/// The processes of the example, with their directories and logs.
struct Service {
    host: String,
    running: Vec<Process>,
    root: TempDir,
}

impl Service {
    fn new() -> Self {
        Self { host: own_host(), root: directory(), running: Vec::new() }
    }

    /// Starts the example, and returns the id of its process.
    fn start(&mut self, argument: &str) -> u32 {
        let mut command = ignored_test("service::replica");
        command.env(CHILD_VARIABLE, format!("{} {argument}", self.host)).env("TMPDIR", self.root.path());
        self.spawn(&mut command)
    }

    fn spawn(&mut self, command: &mut Command) -> u32 {
        let log = File::options().create(true).append(true).open(self.log()).unwrap();
        self.running.push(command.stdout(log.try_clone().unwrap()).stderr(log).launch());
        self.running.last().unwrap().id()
    }

    fn log(&self) -> PathBuf {
        self.root.path().join("log")
    }

    fn said(&self) -> String {
        std::fs::read_to_string(self.log()).unwrap()
    }

    fn wait_until(&self, what: &str, holds: impl FnMut() -> bool) {
        assert!(comes(holds), "this never came: {what}\n{}", self.said());
    }

    /// Waits until each of the processes with these numbers has run the job for exactly these processes.
    fn wait_for_jobs(&self, numbers: &[u32]) {
        let all = BTreeSet::from_iter(numbers.iter().map(|number| format!("/services/web-{number}")));
        let all = format!(" for {}", Vec::from_iter(all).join(" "));
        for number in numbers {
            let runs = format!("web-{number} runs the job");
            self.wait_until(&format!("{runs}{all}"), || {
                self.said().lines().any(|line| line.contains(&runs) && line.ends_with(&all))
            });
        }
    }

    /// Lets the job run each second, by an edit at the port of replica 1.
    fn edit(&self) {
        let edit = "PUT /v2/keys/app/job_seconds?value=1";
        self.wait_until("an edit", || self.ask(1, edit).starts_with("HTTP/1.0 20"));
    }

    /// Checks that no process has ended, and that each holder of the lock had a token of its own. A second cluster would
    /// repeat the tokens of the first.
    fn assert_is_one_service(&mut self) {
        let said = self.said();
        let tokens: Vec<_> = said.split("with token ").skip(1).map(|rest| rest.split(' ').next()).collect();
        assert_eq!(BTreeSet::from_iter(&tokens).len(), tokens.len(), "{said}");
        assert!(self.running.iter_mut().all(|child| child.try_wait().unwrap().is_none()), "{said}");
    }

    /// Returns the whole response of a replica to a request without a body. Empty if there is none.
    fn ask(&self, number: u16, request: &str) -> String {
        let mut response = String::new();
        if let Ok(mut stream) = TcpStream::connect((self.host.as_str(), 8000 + number)) {
            let _ = write!(stream, "{request} HTTP/1.0\r\n\r\n")
                .and_then(|()| stream.read_to_string(&mut response));
        }
        response
    }
}

/// Starts the replicas in `order`. The one process runs until the first replica takes its directory.
fn grow(order: [u16; 3], is_together: bool) {
    let mut service = Service::new();
    service.start("1/1");
    service.wait_until("a job of the one process", || service.said().contains("web-1 runs the job"));
    service.edit();
    let mut has_first = false;
    for number in order {
        if number == 1 {
            drop(service.running.remove(0));
            has_first = true;
        }
        service.start(&format!("{number}/3"));
        if !is_together && has_first {
            service.wait_until("the replica serves", || !service.ask(number, "GET /version").is_empty());
        } else if !is_together {
            let directory = service.root.path().join(format!("service-{number}"));
            service.wait_until("the replica waits", || directory.exists());
            // Time in which two replicas would begin a cluster of their own.
            std::thread::sleep(std::time::Duration::from_secs(1));
        }
    }
    service.wait_for_jobs(&[1, 2, 3]);
    for number in 1..=3 {
        assert!(service.ask(number, "GET /v2/keys/app/job_seconds").contains(r#""value":"1""#), "{order:?}");
        service.wait_until("all replicas have published their URLs", || {
            let members = service.ask(number, "GET /v2/members");
            (8001..=8003).all(|port| members.contains(&format!("http://{}:{port}", service.host)))
        });
    }
    service.assert_is_one_service();
}

#[test]
#[ignore = "long"]
fn one_process_becomes_three_replicas_in_each_order() {
    for orders in [[[1, 2, 3], [2, 3, 1], [3, 1, 2]], [[1, 3, 2], [2, 1, 3], [3, 2, 1]]] {
        std::thread::scope(|scope| {
            orders.into_iter().for_each(|order| drop(scope.spawn(move || grow(order, false))))
        });
    }
    grow([1, 2, 3], true);
}

#[test]
#[ignore = "long"]
fn three_replicas_are_replaced_by_three_with_new_names() {
    let mut service = Service::new();
    (1..=3).for_each(|number| _ = service.start(&format!("{number}/3")));
    service.edit();
    for new in 4..=6 {
        service.start(&format!("{new}/3"));
        service.wait_until("the new replica is up", || service.said().contains(&format!("web-{new} is up")));
        drop(service.running.remove(0));
        // The registration of the old replica outlasts its vote.
        service.wait_for_jobs(&[new - 2, new - 1, new]);
    }
    assert!(service.ask(6, "GET /v2/keys/app/job_seconds").contains(r#""value":"1""#));
    service.assert_is_one_service();
}

#[cfg(feature = "cli")]
#[test]
#[ignore = "long"]
fn mirrors_of_the_program_come_and_go() {
    let mut service = Service::new();
    let url = format!("http://{}:8001", service.host);
    let mut serve = Command::new(env!("CARGO_BIN_EXE_spinney"));
    service.spawn(serve.env_clear().current_dir(service.root.path()).args([
        "serve",
        "--listen-client-urls",
        &url,
    ]));
    service.edit();
    let mut mirrors = Vec::from_iter((0..4).map(|_| service.start(&url)));
    service.wait_for_jobs(&mirrors);

    drop(service.running.remove(1));
    mirrors[0] = service.start(&url);
    service.wait_for_jobs(&mirrors);
    service.assert_is_one_service();
}
