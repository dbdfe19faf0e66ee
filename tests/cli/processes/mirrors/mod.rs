//! A service grows from three replicas to a hundred and shrinks again, many times. Each replica is a process with a
//! mirror, and a third of them end by SIGKILL.

mod footprint;
mod journal;
mod replica;

use std::path::PathBuf;

use spinney::Store;
use spinney::settings::Live;
use tempfile::TempDir;

use super::cluster::{Cluster, json, url};
use crate::support::{becomes_true, directory, wait_until};
use footprint::Footprint;
use journal::{Event, Journal};
use replica::{App, Options, Replica, connector, with_retries};

/// Number of replicas that stay.
const FEW: usize = 3;

/// Interval between the iterations of all replicas together. So the load does not rise with their number.
const ITERATION_INTERVAL_MS: u64 = 15;

/// Minimum number of jobs while all replicas run.
const JOBS_MIN: usize = 3;

/// Interval between the rounds in which the holder of the lock is killed. Each of them takes a TTL.
const ROUNDS_PER_KILLED_HOLDER: u32 = 3;

/// The replicas, and the mirror of an operator who edits their settings.
struct Service {
    urls: Vec<String>,
    replicas: Vec<Replica>,
    started: u32,
    settings: Live<App>,
    edits: u64,
    journal: Journal,
    _operator: Store,
    directory: TempDir,
}

impl Service {
    fn new(cluster: &Cluster) -> Self {
        let (urls, directory) = (cluster.addresses().into_iter().map(url).collect::<Vec<_>>(), directory());
        let operator = connector(&urls).connect().unwrap();
        let settings = with_retries(|| operator.settings("/app").start().wait());
        let journal = Journal::open(&directory.path().join("journal"));
        Self {
            urls,
            replicas: Vec::new(),
            started: 0,
            settings,
            edits: 0,
            journal,
            _operator: operator,
            directory,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Edits the settings for a service of `replicas`, and waits until the running ones have applied them.
    fn edit(&mut self, replicas: usize, jobs_hang: bool) {
        self.edits += 1;
        let (edit, pause_ms) = (self.edits, replicas as u64 * ITERATION_INTERVAL_MS);
        let index =
            with_retries(|| self.settings.update(move |app| *app = App { edit, pause_ms, jobs_hang }).wait());
        with_retries(|| self.settings.applied(index).wait());
    }

    /// Starts replicas until there are `count`, and waits until all have the newest settings.
    fn grow(&mut self, count: usize) {
        self.edit(count, false);
        while self.replicas.len() < count {
            self.started += 1;
            let is_killed = self.replicas.len() >= FEW && self.started.is_multiple_of(3);
            let (number, urls, journal) = (self.started, self.urls.clone(), self.path("journal"));
            self.replicas
                .push(Replica::start(Options { number, urls, journal, is_killed }, &self.path("log")));
        }
        self.wait_for_followers();
    }

    fn wait_for_followers(&mut self) {
        let (newest, count) = (self.edits, self.replicas.len());
        self.wait_until("each replica follows the edit", |service| {
            service.journal.count(|event| matches!(*event, Event::Follows { edit, .. } if edit == newest))
                == count
        });
    }

    /// Waits until the members have summed up the reports of all mirrors, and of no others.
    fn wait_for_summaries(&mut self) {
        self.wait_until("the members count their mirrors", |service| {
            let rows = with_retries(|| service.settings.members());
            rows.iter().map(|row| row.mirrors).sum::<u64>() == service.replicas.len() as u64 + 1
        });
    }

    fn wait_for_jobs(&mut self) {
        let is_job = |event: &Event| matches!(event, Event::LockWasHeld { .. });
        let count = self.journal.count(is_job) + JOBS_MIN;
        self.wait_until("jobs run", |service| service.journal.count(is_job) >= count);
    }

    /// Ends replicas until there are `count`.
    fn shrink(&mut self, count: usize) {
        self.replicas[count..].iter_mut().for_each(Replica::end);
        self.wait_until("replicas end", |service| {
            service.replicas[count..].iter_mut().all(Replica::has_exited)
        });
        self.replicas.truncate(count);
    }

    /// Grows to `count` replicas, edits their settings, and shrinks again.
    fn round(&mut self, count: usize, kills_holder: bool) {
        self.grow(count);
        self.wait_for_summaries();
        self.wait_for_jobs();
        self.edit(count, kills_holder);
        self.wait_for_followers();
        if kills_holder {
            let hangs = Event::JobHangs { edit: self.edits };
            self.wait_until("a job hangs", |service| service.journal.events().contains(&hangs));
        }
        self.shrink(FEW);
        self.wait_for_summaries();
    }

    /// Waits until `holds` returns true. Fails as soon as a replica does.
    fn wait_until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        let has_failed = |service: &mut Self| service.replicas.iter_mut().any(Replica::has_failed);
        let has_come = becomes_true(|| {
            // Most conditions cost a request or a system call for each replica.
            std::thread::sleep(std::time::Duration::from_millis(ITERATION_INTERVAL_MS));
            holds(self) || has_failed(self)
        });
        let said = std::fs::read_to_string(self.path("log")).unwrap();
        assert!(has_come && !has_failed(self), "this never came: {what}\n{said}");
    }
}

/// Returns the values that a member has below `/written`.
fn written(cluster: &Cluster, member: usize) -> Vec<String> {
    let mut nodes = None;
    wait_until("a linearizable read", || {
        let response = cluster.request(member, "GET", "/v2/keys/written?quorum=true", None);
        nodes = response.ok().and_then(|response| json(&response)["node"]["nodes"].as_array().cloned());
        nodes.is_some()
    });
    nodes.unwrap().iter().map(|node| node["value"].as_str().unwrap().to_owned()).collect()
}

/// Removes the keys of the service, and sets the counter of its jobs to 0.
fn reset(cluster: &Cluster) {
    for directory in ["app", "jobs", "services", "written"] {
        wait_until("a directory is deleted", || {
            let response =
                cluster.request(0, "DELETE", &format!("/v2/keys/{directory}?recursive=true"), None);
            response.is_ok_and(|response| matches!(response.head.status, 200 | 404))
        });
    }
    wait_until("the counter is set", || cluster.set(0, "/jobs/count", "0"));
    (0..3).for_each(|member| wait_until("the counter is 0", || counter(cluster, member) == Some(0)));
}

fn counter(cluster: &Cluster, member: usize) -> Option<u64> {
    cluster.value(member, "/jobs/count?quorum=true")?.parse().ok()
}

fn footprints(cluster: &Cluster) -> [Footprint; 3] {
    [0, 1, 2].map(|member| Footprint::of(cluster, member))
}

#[test]
#[ignore = "long"]
fn mirrors_come_and_go_and_leave_nothing_behind() {
    const MANY: usize = 100;
    const ROUNDS: u32 = 10;
    let cluster = Cluster::of_three(&[]);
    (0..3).for_each(|member| cluster.wait_until_no_problems(member));
    reset(&cluster);
    let before = footprints(&cluster);

    let mut service = Service::new(&cluster);
    service.grow(FEW);
    service.round(MANY, true);
    let after_first = footprints(&cluster);
    for round in 1..ROUNDS {
        service.round(MANY, round.is_multiple_of(ROUNDS_PER_KILLED_HOLDER));
    }
    service.wait_for_jobs();
    for (now, first) in footprints(&cluster).iter().zip(&after_first) {
        assert!(now.has_memory_of(first), "{first:?} has become {now:?}");
    }
    service.shrink(0);
    let events = service.journal.events().to_vec();
    drop(service);

    journal::check_settings(&events);
    for member in 0..3 {
        journal::check_writes(&events, &written(&cluster, member));
        wait_until("the counter", || {
            counter(&cluster, member).map(|counter| journal::check_jobs(&events, counter)).is_some()
        });
    }
    wait_until("the registrations and the lock are gone", || {
        let keys = cluster.request(0, "GET", "/v2/keys/?recursive=true&quorum=true", None);
        keys.is_ok_and(|keys| keys.head.status == 200 && !keys.text().contains("\"ttl\""))
    });
    reset(&cluster);
    let is_clean = || footprints(&cluster).iter().zip(&before).all(|(now, before)| now.is_as(before));
    assert!(becomes_true(is_clean), "{before:#?} has become {:#?}", footprints(&cluster));
}
