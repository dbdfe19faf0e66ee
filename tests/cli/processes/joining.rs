//! New members of a cluster with authentication.

use super::cluster::Cluster;
use crate::support::wait_until;

/// Starts a member with an empty directory, which must be refused. Returns the commands that its log
/// recommends, without `spinney -u root`.
fn recommended(cluster: &mut Cluster, member: usize) -> Vec<String> {
    let before = cluster.said(member).len();
    cluster.start(member, "existing");
    assert_eq!(cluster.wait_for_exit(member), Some(1), "{}", cluster.said(member));
    let said = cluster.said(member)[before..].to_owned();
    assert!(said.contains("--peer-secret-file") && !said.contains("--initial-cluster"), "{said}");
    said.split("`spinney -u root ").skip(1).map(|rest| rest.split('`').next().unwrap().to_owned()).collect()
}

#[test]
#[ignore = "long"]
fn with_authentication_root_decides_which_members_join() {
    let mut cluster = Cluster::of_three(&[]);
    cluster.run(0, &["user", "add", "root:pw"]);
    cluster.run(0, &["role", "add", "guest"]);
    cluster.run(0, &["role", "grant", "guest", "--path", "/a", "--readwrite"]);
    cluster.run(0, &["auth", "enable"]);
    let new = cluster.new_member();
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.data(2)).unwrap();

    // A further member, and one that has lost its disk.
    for (member, changes) in [(new, 1), (2, 2)] {
        let commands = recommended(&mut cluster, member);
        assert_eq!(commands.len(), changes, "{commands:?}");
        for command in commands {
            let words: Vec<_> = ["-u", "root:pw"].into_iter().chain(command.split(' ')).collect();
            cluster.run(0, &words);
        }
        cluster.start(member, "existing");
        wait_until("it takes part", || cluster.set(member, "/a", "1"));
    }
    cluster.wait_until_no_problems(new);
    assert_eq!(cluster.listed(0).len(), 4);
    // A member needs no consent to start again.
    cluster.stop(new);
    cluster.start(new, "existing");
    cluster.wait_until_no_problems(new);
}
