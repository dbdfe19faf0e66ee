//! [`Deployment`]: three replicas of the service, which a test can stop and start one by one.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use spinney::settings::Applied;
use tempfile::TempDir;

use super::replica::{Release, Replica};
use super::service::{Options, ReplicaState, Response, Role, Schema};
use super::writer::Writer;
use crate::processes::cluster::{Cluster, call, json, url};
use crate::support::addresses::{free_addresses, initial_members};
use crate::support::{becomes_true, directory, wait_until};

pub(super) const REPLICAS: usize = 3;

/// The only member with a guard. The others have none, so that a typo can be stored while any one member is down.
pub(super) const GUARDED_MEMBER: usize = 2;

/// The only mirror without a cache file. Each of its starts is like that of a new pod.
pub(super) const UNCACHED_MIRROR: usize = 2;

pub(super) struct Deployment {
    /// The replicas that are running, by their number.
    running: BTreeMap<usize, Replica>,
    roles: Vec<Role>,
    /// The servers that mirrors connect to. `None` if the replicas are members.
    servers: Option<Cluster>,
    request_timeout: Duration,
    /// The first values of the earlier replicas that start from now on. Each takes the fields that its type has.
    pub(super) first_values: Option<Value>,
    /// Number of names that [`Deployment::new_database`] has returned.
    databases: u32,
    _files: TempDir,
}

impl Deployment {
    /// Starts replicas that form a cluster of their own.
    pub(super) fn of_members(release: Release) -> Self {
        let files = directory();
        let peers = initial_members(REPLICAS);
        let mut roles = Vec::new();
        for ((name, listen), clients) in peers.iter().zip(free_addresses(REPLICAS)) {
            let data = files.path().join(name);
            roles.push(Role::Member { data, listen: listen.clone(), peers: peers.clone(), clients });
        }
        Self::launch(release, roles, None, files)
    }

    /// Starts one server for each of `server_releases`, and replicas that are spread over them as mirrors.
    pub(super) fn of_mirrors(release: Release, server_releases: &[Release]) -> Self {
        let mut servers = Cluster::prepared(server_releases.len(), &[]);
        for (server, release) in servers.members.iter_mut().zip(server_releases) {
            if *release == Release::Earlier {
                server.program = Some(std::env::var_os("SPINNEY_OLD_PROGRAM").unwrap().into());
            }
        }
        servers.bootstrap();

        let files = directory();
        let mut roles = Vec::new();
        for number in 0..REPLICAS {
            let server = &servers.members[number % server_releases.len()];
            let path = files.path().join(format!("cache-{number}"));
            let cache = if number == UNCACHED_MIRROR { None } else { Some(path) };
            roles.push(Role::Mirror { url: url(server.clients), cache });
        }
        Self::launch(release, roles, Some(servers), files)
    }

    fn launch(release: Release, roles: Vec<Role>, servers: Option<Cluster>, files: TempDir) -> Self {
        let mut deployment = Self {
            running: BTreeMap::new(),
            roles,
            servers,
            request_timeout: Duration::from_secs(30),
            first_values: None,
            databases: 0,
            _files: files,
        };
        for number in 0..REPLICAS {
            let replica = deployment.spawn(number, release, Schema::Original);
            deployment.running.insert(number, replica);
        }
        deployment.write_first_settings();
        deployment.wait_for_value("database", "db-0");
        deployment.wait_for_reports();
        deployment
    }

    /// Writes settings for [`Schema::Original`], with a trap in their history: for each other version, there is an
    /// earlier state that it can read, and that names a retired database. A start that goes back too far finds it.
    fn write_first_settings(&self) {
        // The result is of no use yet, but the call waits until the new cluster has a leader.
        self.newest_write();
        let writer = self.writer();
        for command in [
            "set /app/database retired",
            "set /app/workers 20",
            "set /app/retries 1",
            "set /app/timeout_seconds 1",
            "set /app/timeout 1s",
            "set /app/timeout 30",
            "rm /app/retries",
            "rm /app/timeout_seconds",
            "set /app/database db-0",
        ] {
            writer.edit_without_warning(&command.split(' ').collect::<Vec<_>>());
        }
    }

    fn spawn(&self, number: usize, release: Release, schema: Schema) -> Replica {
        let options = Options {
            name: format!("n{}", number + 1),
            role: self.roles[number].clone(),
            schema,
            has_guard: self.has_mirrors() || number == GUARDED_MEMBER,
            first_values: if release == Release::Earlier { self.first_values.clone() } else { None },
            request_timeout: self.request_timeout,
        };
        Replica::spawn(release, &options)
    }

    pub(super) fn has_mirrors(&self) -> bool {
        self.servers.is_some()
    }

    pub(super) fn running_replicas(&self) -> usize {
        self.running.len()
    }

    /// Returns a value for `/app/database` that was never used before, so that it identifies one edit.
    pub(super) fn new_database(&mut self) -> String {
        self.databases += 1;
        format!("db-{}", self.databases)
    }

    /// Starts a replica that is not running, and returns its first state or its error.
    pub(super) fn start(&mut self, number: usize, release: Release, schema: Schema) -> Response {
        let replica = self.spawn(number, release, schema);
        let response = replica.request_state();
        println!("replica {number} starts as {schema:?} of {release:?}: {response:?}");
        if response.is_ok() {
            self.running.insert(number, replica);
        } else {
            replica.stop();
        }
        self.wait_for_reports();
        response
    }

    pub(super) fn stop(&mut self, number: usize) {
        self.running.remove(&number).unwrap().stop();
        self.wait_for_reports();
    }

    pub(super) fn kill(&mut self, number: usize) {
        drop(self.running.remove(&number).unwrap());
        self.wait_for_reports();
    }

    /// Kills the servers, so that mirrors have only their cache files.
    pub(super) fn kill_servers(&mut self) {
        let servers = self.servers.as_mut().unwrap();
        for server in 0..servers.members.len() {
            servers.kill(server);
        }
        // A mirror waits this long for a server before it uses its cache.
        self.request_timeout = Duration::from_millis(500);
    }

    /// Starts a replica, stops it again, and returns the state that it had. This needs no server.
    pub(super) fn run_once(&self, number: usize, release: Release, schema: Schema) -> Response {
        let replica = self.spawn(number, release, schema);
        let response = replica.request_state();
        replica.stop();
        response
    }

    /// Returns a writer that uses a running member without a guard.
    pub(super) fn writer(&self) -> Writer {
        let Some(servers) = &self.servers else {
            return self.writer_at_member(*self.running.keys().next().unwrap());
        };
        Writer { address: servers.members[0].clients }
    }

    pub(super) fn writer_at_member(&self, number: usize) -> Writer {
        let Role::Member { clients, .. } = self.roles[number] else { panic!("a mirror serves no clients") };
        Writer { address: clients }
    }

    /// Waits until all running replicas accept the current content, and have `expected` as the value of `field`.
    #[track_caller]
    pub(super) fn wait_for_value(&self, field: &str, expected: impl Into<Value>) {
        let expected = expected.into();
        self.wait_for_all(&format!("{field} is {expected}"), |state| {
            state.values[field] == expected && state.refused_key.is_none()
        });
    }

    /// Waits until the store lists exactly the running replicas, and they have reported on the newest write.
    ///
    /// Reports are written in the background. Without this wait, the numbers in a verdict would depend on timing.
    #[track_caller]
    pub(super) fn wait_for_reports(&self) {
        let newest = self.newest_write();
        let is_current = |report: &Applied| {
            let refused = report.problem.as_ref().map_or(0, |problem| problem.index.get());
            report.index.get().max(refused) >= newest
        };
        self.wait_for_all("the reports are complete", |state| {
            let mut reachable = state.reports.iter().filter(|report| report.is_reachable);
            // A report stands for one member, or for all mirrors of a server.
            let listed: u64 = reachable.clone().map(|report| report.mirrors.max(1)).sum();
            listed == self.running.len() as u64 && reachable.all(is_current)
        });
    }

    #[track_caller]
    pub(super) fn wait_for_all(&self, what: &str, holds: impl Fn(&ReplicaState) -> bool) {
        for (number, replica) in &self.running {
            let has_come = becomes_true(|| holds(&replica.request_state().unwrap()));
            assert!(
                has_come,
                "waited in vain until {what}: replica {number} has {:?}",
                replica.request_state()
            );
        }
    }

    /// Waits until the cluster has a leader, and returns the index of the newest key in `/app`, or 0 if there is none.
    fn newest_write(&self) -> u64 {
        let address = self.writer().address;
        let mut listing = Value::Null;
        wait_until("a linearizable read", || {
            let Ok(response) = call(address, "GET", "/v2/keys/app?quorum=true", None) else { return false };
            listing = json(&response);
            matches!(response.head.status, 200 | 404)
        });
        let keys = listing["node"]["nodes"].as_array().into_iter().flatten();
        keys.map(|key| key["modifiedIndex"].as_u64().unwrap()).max().unwrap_or(0)
    }
}
