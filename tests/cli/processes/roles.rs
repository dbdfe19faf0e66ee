//! `member list --roles`, and the other places that show a member's version.

use super::cluster::{Cluster, spinney, url};
use crate::support::run::Run as _;
use crate::support::wait_until;

const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(super) fn member_list(cluster: &Cluster, flags: &[&str]) -> String {
    let endpoint = url(cluster.members[0].clients);
    let output = spinney().args(["--endpoints", &endpoint, "member", "list"]).args(flags).run();
    String::from_utf8(output.stdout).unwrap()
}

/// Waits until the lines have these endings, followed by the version of each member that is reachable.
fn wait_for_lines(cluster: &Cluster, endings: [&str; 2]) {
    let endings = endings.map(|end| {
        format!("{end} version={}", if end.ends_with("isReachable=true") { VERSION } else { "unknown" })
    });
    wait_until(format!("the lines {endings:?}"), || {
        let list = member_list(cluster, &["--roles"]);
        list.lines().count() == 2 && list.lines().zip(&endings).all(|(line, end)| line.ends_with(end))
    });
}

#[test]
fn roles_and_absent_standbys_are_listed_only_on_request() {
    let mut cluster = Cluster::prepared(1, &["--voters", "1"]);
    cluster.bootstrap();
    let standby = cluster.new_member();
    cluster.start(standby, "existing");
    let voter = " isLeader=true role=voter isReachable=true";
    wait_for_lines(&cluster, [voter, " isLeader=false role=standby isReachable=true"]);

    cluster.kill(standby);
    wait_for_lines(&cluster, [voter, " role=standby isReachable=false"]);
    wait_until("the plain list ends with the voter", || {
        member_list(&cluster, &[]).ends_with(" isLeader=true\n")
    });

    // Although the plain list omits the standby, it can be removed.
    let endpoint = url(cluster.members[0].clients);
    wait_until("the standby is removed", || {
        spinney().args(["--endpoints", &endpoint, "member", "remove", "n2"]).run();
        member_list(&cluster, &["--roles"]).lines().count() == 1
    });
}

#[test]
fn roles_show_the_missing_voter_of_a_cluster_without_a_leader() {
    let mut cluster = Cluster::prepared(2, &[]);
    cluster.bootstrap();
    cluster.kill(1);
    let endings = [" isLeader=false role=voter isReachable=true", " role=voter isReachable=false"];
    wait_for_lines(&cluster, endings);

    // After a restart, the member does not become ready for clients, but still reports the roles.
    cluster.kill(0);
    cluster.start(0, "existing");
    wait_for_lines(&cluster, endings);
}

#[test]
fn a_member_reports_its_version() {
    let mut cluster = Cluster::prepared(1, &[]);
    cluster.bootstrap();
    let metrics = cluster.request(0, "GET", "/metrics", None).unwrap().text();
    assert!(metrics.contains(&format!("\nspinney_build_info{{version=\"{VERSION}\"}} 1\n")), "{metrics}");
    let said = cluster.said(0);
    assert!(said.contains(&format!("this is Spinney {VERSION}\n")), "{said}");
}
