//! Rolling upgrades from the previous release.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdout, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use spinney::Store;

use super::content::{Content, ROOT, assert_same, force_snapshot, metric};
use super::programs::counter::{
    self, COUNTERS, FINISHES, NAME_VARIABLE, OUTPUT_PREFIX, QUEUE, ROLE_VARIABLE, Role, WRITES,
};
use super::{OldRelease, records_facts, upgrade};
use crate::own::run;
use crate::processes::cluster::{Cluster, url};
use crate::processes::roles::member_list;
use crate::processes::rolling::restart_each;
use crate::servers::patient_client;
use crate::support::addresses::free_addresses;
use crate::support::launcher::{Launch as _, Process, ignored_test};
use crate::support::{directory, wait_until};

/// A process that runs [`counter`].
struct Counter {
    name: String,
    child: Process,
    output: BufReader<ChildStdout>,
}

impl Counter {
    /// Starts the program of `old`, or else of this version.
    fn start(old: Option<&OldRelease>, name: &str, role: &Role) -> Self {
        let (release, mut command) = match old {
            Some(old) => ("old", old.program("counter")),
            None => ("new", ignored_test("processes::upgrades::rolling::child")),
        };
        let name = format!("{release}-{name}");
        command.env(ROLE_VARIABLE, json!(role).to_string()).env(NAME_VARIABLE, &name);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).launch();
        Self { name, output: BufReader::new(child.stdout.take().unwrap()), child }
    }

    /// Starts a mirror that knows only one member.
    fn mirror(old: Option<&OldRelease>, cluster: &Cluster, member: usize) -> Self {
        let role = Role::Mirror { url: url(cluster.members[member].clients) };
        Self::start(old, &format!("mirror-{member}"), &role)
    }

    fn key(&self) -> String {
        format!("{COUNTERS}/{}", self.name)
    }

    /// Returns the name and the last value of the counter.
    fn stop_counting(&mut self) -> (String, u64) {
        writeln!(self.child.stdin.as_ref().unwrap()).unwrap();
        (self.name.clone(), self.next_output().as_u64().unwrap())
    }

    /// Ends the process, and returns its copy of all counters.
    fn finish(mut self) -> Value {
        drop(self.child.stdin.take());
        self.next_output()
    }

    fn next_output(&mut self) -> Value {
        let mut lines = (&mut self.output).lines().map(Result::unwrap);
        let output = lines.find_map(|line| line.split_once(OUTPUT_PREFIX)?.1.parse().ok());
        output.unwrap_or_else(|| panic!("{} has failed", self.name))
    }
}

/// Runs the counter, if [`Counter::start`] has started this process.
#[test]
#[ignore = "runs in a child process"]
fn child() {
    if std::env::var_os(NAME_VARIABLE).is_some() {
        counter::main();
    }
}

/// Waits until each counter has made each kind of write again, and is registered.
fn wait_for_writes(cluster: &Cluster, counters: &[Counter]) {
    let count = |counter: &Counter| cluster.value(0, &counter.key()).map_or(0, |text| text.parse().unwrap());
    let counts: Vec<usize> = counters.iter().map(count).collect();
    for (counter, before) in counters.iter().zip(counts) {
        let name = &counter.name;
        wait_until(format!("{name} counts on"), || count(counter) > before + WRITES.len());
        wait_until(format!("{name} is registered"), || {
            cluster.value(0, &format!("/work/running/{name}")).is_some()
        });
    }
}

/// Each server has a mirror of each version, before and after its own upgrade. Two further members, one of each version,
/// write through the library.
#[test]
#[ignore = "long"]
fn writes_of_clients_members_and_mirrors_are_applied_once() {
    let Some(old) = OldRelease::from_env() else { return };
    let mut cluster = Cluster::of_version(&old.cli);
    cluster.has_unwatched_changes = true;
    let (files, addresses) = (directory(), free_addresses(2));
    let roles = [0, 1].map(|number| Role::Member {
        data: files.path().join(format!("embedded-{number}")),
        listen: addresses[number].to_string(),
        join: cluster.members[0].peers.to_string(),
    });
    let mut counters =
        vec![Counter::start(Some(&old), "member-0", &roles[0]), Counter::start(None, "member-1", &roles[1])];
    for member in 0..3 {
        counters.extend([Some(&old), None].map(|release| Counter::mirror(release, &cluster, member)));
    }
    wait_for_writes(&cluster, &counters);

    let mut counts = BTreeMap::new();
    let changes = restart_each(&mut cluster, 1, |cluster, member| {
        if member < 2 {
            assert!(!records_facts(cluster, member));
        } else {
            wait_until("facts are recorded", || records_facts(cluster, member));
        }
        wait_for_writes(cluster, &counters);

        if member == 1 {
            let mut old_member = counters.remove(0);
            counts.extend([old_member.stop_counting()]);
            old_member.finish();
            counters.push(Counter::start(None, "member-0", &roles[0]));
        } else if member == 2 {
            counts.extend(counters.iter_mut().map(Counter::stop_counting));
        }
    });

    for (name, &count) in &counts {
        let key = format!("{COUNTERS}/{name}");
        let own = changes.iter().filter(|change| change.key == key);
        let values = Vec::from_iter(own.map(|change| change.value.as_ref().unwrap().parse::<u64>().unwrap()));
        assert_eq!(values, Vec::from_iter(1..=count), "{name}");
    }
    assert_each_task_is_finished_once(&cluster);
    counters.into_iter().for_each(|counter| assert_eq!(counter.finish(), json!(counts)));
}

/// Finishes the tasks that the counters have left in their queue, and then checks all tasks.
fn assert_each_task_is_finished_once(cluster: &Cluster) {
    let connector = Store::connector([url(cluster.members[0].clients)]);
    let store = connector.request_timeout(Duration::from_secs(60)).connect().unwrap();
    store.latest().wait().unwrap();
    let queue = store.queue(QUEUE).unwrap();
    while !queue.is_empty() {
        counter::finish_task(&store, &queue.claim().wait().unwrap()).unwrap();
    }

    let finishes = store.list(FINISHES).unwrap();
    assert!(!finishes.is_empty());
    finishes.iter().for_each(|task| assert_eq!(task.text(), Some("1"), "{}", task.key()));
}

fn make_leader(cluster: &Cluster, member: usize) {
    cluster.run(member, &["--username", ROOT, "member", "transfer", &cluster.members[member].name]);
}

/// Member 0 is upgraded, and the others are not. Each version leads in turn.
#[test]
#[ignore = "long"]
fn both_versions_apply_all_writes_and_snapshots_of_the_other() {
    let Some(old) = OldRelease::from_env() else { return };
    let mut cluster = old.cluster(3);
    let servers = cluster.addresses();
    let mut content = Content::create(&old, &servers);
    upgrade(&mut cluster, 0);

    for (leader, absent, batches) in [(0, 2, ["a", "b"]), (1, 0, ["c", "d"])] {
        make_leader(&cluster, leader);
        content.write(servers[0], batches[0]);
        content.write(servers[1], batches[1]);
        let expected = content.read_state(servers[leader]);
        servers.iter().for_each(|&server| assert_same(&expected, &content.read_state(server)));

        // The others drop the part of the log that the absent member needs, so it gets a snapshot.
        cluster.stop(absent);
        let others = Vec::from_iter(servers.iter().copied().filter(|&server| server != servers[absent]));
        force_snapshot(&others);
        let dropped = metric(others[0], "spinney_saved_index");
        (0..2).for_each(|_| force_snapshot(&others));
        cluster.start(absent, "new");
        cluster.wait_until_healthy();
        assert_same(&expected, &content.read_state(servers[absent]));
        assert!(metric(servers[absent], "spinney_saved_index") >= dropped, "{}", cluster.said(absent));
        (0..3).for_each(|member| cluster.wait_until_no_problems(member));
    }
}

#[test]
#[ignore = "long"]
fn after_the_upgrade_an_old_mirror_is_served_and_an_old_member_is_refused() {
    let Some(old) = OldRelease::from_env() else { return };
    let mut cluster = old.cluster(3);
    (0..3).for_each(|member| upgrade(&mut cluster, member));
    wait_until("facts are recorded", || records_facts(&cluster, 0));

    let mut mirror = Counter::mirror(Some(&old), &cluster, 0);
    wait_for_writes(&cluster, std::slice::from_ref(&mirror));
    mirror.stop_counting();
    mirror.finish();

    let late = cluster.new_member();
    cluster.members[late].program = Some(old.cli.clone());
    cluster.start(late, "existing");
    let advice = "all members run 0.12 or later, and the new member cannot apply their log: upgrade it";
    wait_until("the refusal", || cluster.said(late).contains(advice));
    assert_eq!(cluster.listed(0).len(), 3);
}

#[test]
#[ignore = "long"]
fn commands_work_at_each_stage() {
    let Some(old) = OldRelease::from_env() else { return };
    let mut cluster = old.cluster(3);
    let versions =
        [concat!(" version=", env!("CARGO_PKG_VERSION")).to_owned(), format!(" version=0.{}.", old.minor)];

    for member in 0..3 {
        upgrade(&mut cluster, member);
        wait_until("the list shows the progress", || {
            let list = member_list(&cluster, &["--roles"]);
            let has_version =
                |(at, line): &(usize, &str)| line.contains(&versions[usize::from(*at > member)]);
            list.lines().enumerate().filter(has_version).count() == 3
        });

        cluster.run(0, &["lock", "/lock", "--", "true"]);
        cluster.run(2, &["register", "/services/web", "here", "--", "sleep", "1"]);

        let index = 1_000_000 * (member + 1);
        let file = format!(r#"{{"//": {{"index": {index}}}, "index": "{index}"}}"#);
        let words =
            ["--endpoints", &url(cluster.members[0].clients), "--no-sync", "import", "--yes", "/", "-"];
        let (code, out, err) = run(patient_client(), &words, &file);
        assert!(code == 0 && out.ends_with(&format!("the index is {index}\n")), "{out}{err}");
        (0..3).for_each(|at| assert_eq!(cluster.value(at, "/index?quorum=true"), Some(index.to_string())));
    }
}
