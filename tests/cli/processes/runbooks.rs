//! etcd's procedures for changing members and for backups, carried out with the real etcdctl.

use super::cluster::{Cluster, spinney, url};
use crate::servers::etcdctl;
use crate::skipped;
use crate::support::run::Run as _;
use crate::support::wait_until;

/// Runs etcdctl at a member. Returns its standard output if it succeeds, and otherwise its error.
fn etcdctl_at(cluster: &Cluster, member: usize, words: &[&str]) -> Result<String, String> {
    let endpoint = url(cluster.members[member].clients);
    let flags = ["--endpoints", &endpoint, "--dial-timeout=30s", "--command-timeout=30s"];
    let output = etcdctl().unwrap().env("ETCDCTL_API", "3").args(flags).args(words).run();
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        Err(String::from_utf8(output.stderr).unwrap())
    }
}

#[test]
fn etcdctl_moves_a_cluster_to_a_new_member_and_saves_a_backup() {
    if etcdctl().is_none() {
        return skipped("etcdctl");
    }
    let mut cluster = Cluster::prepared(1, &[]);
    cluster.bootstrap();
    wait_until("a key is written", || etcdctl_at(&cluster, 0, &["put", "/a", "1"]).is_ok());
    let (_, old_id) = cluster.listed(0).remove(0);
    let refusal = etcdctl_at(&cluster, 0, &["member", "remove", &old_id]).unwrap_err();
    assert!(refusal.contains("not enough started members"), "{refusal}");

    // Add a learner. The printed settings are those with which the member is started below.
    let new = cluster.new_member();
    let peer_url = url(cluster.members[new].peers);
    let added =
        etcdctl_at(&cluster, 0, &["member", "add", "n2", "--learner", "--peer-urls", &peer_url]).unwrap();
    let new_id = added.split_whitespace().nth(1).unwrap();
    assert!(added.contains(&format!("ETCD_INITIAL_CLUSTER=\"{}\"", cluster.initial_cluster())), "{added}");

    cluster.start(new, "existing");
    wait_until("the learner is promoted", || etcdctl_at(&cluster, 0, &["member", "promote", new_id]).is_ok());
    wait_until("the new member leads", || {
        // etcdctl fails if an election has already had the same effect.
        let _ = etcdctl_at(&cluster, 0, &["move-leader", new_id]);
        cluster.leader(&[new]) == new
    });
    wait_until("the old member is removed", || {
        let _ = etcdctl_at(&cluster, new, &["member", "remove", &old_id]);
        cluster.listed(new) == [("n2".to_owned(), new_id.to_owned())]
    });

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup.db");
    let file = file.to_str().unwrap();
    wait_until("a backup is saved", || etcdctl_at(&cluster, new, &["snapshot", "save", file]).is_ok());
    assert!(spinney().args(["snapshot", "status", file]).run().status.success());

    let restored = directory.path().join("restored");
    assert!(
        spinney().args(["snapshot", "restore", file, "--data-dir"]).arg(&restored).run().status.success()
    );
    assert_eq!(spinney::Store::open(restored).unwrap().get("/a").unwrap().text(), Some("1"));
}

#[test]
#[ignore = "long"]
fn a_learner_gets_no_vote_until_it_is_promoted() {
    if etcdctl().is_none() {
        return skipped("etcdctl");
    }
    for flags in [&[][..], &["--voters", "3"]] {
        let mut cluster = Cluster::prepared(1, flags);
        cluster.bootstrap();
        let new = cluster.new_member();
        let peer_url = url(cluster.members[new].peers);
        etcdctl_at(&cluster, 0, &["member", "add", "n2", "--learner", "--peer-urls", &peer_url]).unwrap();
        let listed = |cluster: &Cluster| etcdctl_at(cluster, 0, &["member", "list"]).unwrap();

        // The learner starts, restarts, and starts without its disk.
        for is_wiped in [false, true, false] {
            cluster.start(new, "existing");
            // A member that is due for a vote serves clients only once it has it.
            wait_until("the learner serves", || cluster.set(new, "/a", "1"));
            std::thread::sleep(std::time::Duration::from_millis(500));
            let client_url = url(cluster.members[new].clients);
            assert!(listed(&cluster).ends_with(&format!(", {client_url}, true\n")), "{}", listed(&cluster));
            cluster.kill(new);
            wait_until("the first member writes alone", || cluster.set(0, "/a", "2"));
            if is_wiped {
                std::fs::remove_dir_all(cluster.data(new)).unwrap();
            }
        }

        cluster.start(new, "existing");
        wait_until("the learner serves", || cluster.set(new, "/a", "3"));
        let id = cluster.id(0, new);
        wait_until("it is promoted", || etcdctl_at(&cluster, 0, &["member", "promote", &id]).is_ok());
        assert!(!listed(&cluster).contains("true"), "{}", listed(&cluster));
    }
}
