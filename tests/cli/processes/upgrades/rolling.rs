//! Rolling upgrades from the previous release.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdout, Stdio};

use serde_json::{Value, json};

use super::content::{Content, ROOT, assert_same, metric};
use super::programs::counter::{self, KEY_VARIABLE, OUTPUT_PREFIX, URL_VARIABLE};
use super::{OldRelease, start_upgraded};
use crate::own::run;
use crate::processes::cluster::{Cluster, url};
use crate::processes::roles::member_list;
use crate::processes::rolling::restart_each;
use crate::servers::patient_client;
use crate::support::launcher::{Launch as _, Process, ignored_test};
use crate::support::wait_until;

/// A process that runs [`counter`].
struct Mirror {
    key: String,
    child: Process,
    output: BufReader<ChildStdout>,
}

impl Mirror {
    /// Starts a mirror of `old`, or else of this version, that knows only one member.
    fn start(old: Option<&OldRelease>, cluster: &Cluster, member: usize) -> Self {
        let (release, mut command) = match old {
            Some(old) => ("old", old.program("counter")),
            None => ("new", ignored_test("processes::upgrades::rolling::child")),
        };
        let key = format!("/mirrors/{release}-{member}");
        command.env(URL_VARIABLE, url(cluster.members[member].clients)).env(KEY_VARIABLE, &key);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).launch();
        Self { key, output: BufReader::new(child.stdout.take().unwrap()), child }
    }

    fn wait_for_writes(&self, cluster: &Cluster) {
        let count = || cluster.value(0, &self.key).map_or(0, |value| value.parse::<u64>().unwrap());
        let wanted = count() + 5;
        wait_until(format!("{} counts on", self.key), || count() >= wanted);
    }

    /// Returns the last value that the mirror has written.
    fn stop_counting(&mut self) -> u64 {
        writeln!(self.child.stdin.as_ref().unwrap()).unwrap();
        self.next_output().as_u64().unwrap()
    }

    /// Ends the process, and returns its copy of all counters.
    fn finish(mut self) -> Value {
        drop(self.child.stdin.take());
        self.next_output()
    }

    fn next_output(&mut self) -> Value {
        let mut lines = (&mut self.output).lines().map(Result::unwrap);
        let output = lines.find_map(|line| line.split_once(OUTPUT_PREFIX)?.1.parse().ok());
        output.unwrap_or_else(|| panic!("the mirror of {} has failed", self.key))
    }
}

/// Runs the counter, if [`Mirror::start`] has started this process.
#[test]
#[ignore = "runs in a child process"]
fn child() {
    if std::env::var_os(KEY_VARIABLE).is_some() {
        counter::main();
    }
}

/// Each member has a mirror of each version, before and after its own upgrade.
#[test]
#[ignore = "long"]
fn writes_of_clients_and_mirrors_are_applied_once() {
    let Some(old) = OldRelease::from_env() else { return };
    let mut cluster = Cluster::of_version(&old.cli);
    let mut mirrors = Vec::new();
    for member in 0..3 {
        mirrors.extend([Some(&old), None].map(|release| Mirror::start(release, &cluster, member)));
    }
    mirrors.iter().for_each(|mirror| mirror.wait_for_writes(&cluster));

    let mut counts = BTreeMap::new();
    let changes = restart_each(&mut cluster, 1, |cluster, member| {
        mirrors.iter().for_each(|mirror| mirror.wait_for_writes(cluster));
        if member == 2 {
            counts.extend(mirrors.iter_mut().map(|mirror| (mirror.key.clone(), mirror.stop_counting())));
        }
    });

    for mirror in mirrors {
        let own = changes.iter().filter(|change| change.key == mirror.key);
        let values = Vec::from_iter(own.map(|change| change.value.as_ref().unwrap().parse::<u64>().unwrap()));
        assert_eq!(values, Vec::from_iter(1..=counts[&mirror.key]), "{}", mirror.key);
        assert_eq!(mirror.finish(), json!(counts));
    }
}

fn upgrade(cluster: &mut Cluster, member: usize) {
    cluster.stop(member);
    start_upgraded(cluster, [member]);
    (0..3).for_each(|member| cluster.wait_until_no_problems(member));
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
        content.force_snapshot(&others);
        let dropped = metric(others[0], "spinney_saved_index");
        (0..2).for_each(|_| content.force_snapshot(&others));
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
    let mut attempt = 0;
    wait_until("the cluster prunes directories", || {
        attempt += 1;
        cluster.run(0, &["register", &format!("/pool/{attempt}/web"), "here", "--", "sleep", "0.2"]);
        !cluster.run(0, &["ls", "--quorum", "/pool"]).contains(&format!("/pool/{attempt}\n"))
    });

    let mut mirror = Mirror::start(Some(&old), &cluster, 0);
    mirror.wait_for_writes(&cluster);
    mirror.stop_counting();
    mirror.finish();

    let late = cluster.new_member();
    cluster.members[late].program = Some(old.cli.clone());
    cluster.start(late, "existing");
    wait_until("the refusal", || cluster.said(late).contains("upgrade it"));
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
