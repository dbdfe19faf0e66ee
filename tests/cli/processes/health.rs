//! Unhealthy members: what `/health`, `cluster-health` and the errors of writes say of them.

use std::fs;

use super::cluster::{Cluster, STEADY_LEADER, json, spinney, url};
use super::encryption::with_certificates;
use crate::servers::{Server, patient_client};
use crate::support::certificates::Authority;
use crate::support::run::Run as _;
use crate::support::wait_until;

/// Runs `spinney cluster-health` with these members as endpoints. Returns exit code and stdout.
pub(super) fn cluster_health(cluster: &Cluster, members: &[usize]) -> (Option<i32>, String) {
    let endpoints: Vec<_> = members.iter().map(|&member| url(cluster.members[member].clients)).collect();
    let output = spinney().args(["--endpoints", &endpoints.join(","), "cluster-health"]).run();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

/// Removes the data of a running member, which may create a spare segment meanwhile.
fn remove_directory(cluster: &Cluster, member: usize) {
    wait_until("the directory is removed", || fs::remove_dir_all(cluster.data(member)).is_ok());
}

#[test]
#[ignore = "long"]
fn a_member_whose_directory_was_removed_says_so_and_leads_no_more() {
    let cluster = Cluster::of_three(&[]);
    let all = [0, 1, 2];
    assert_eq!(cluster_health(&cluster, &all).0, Some(0));
    let lost = cluster.leader(&all);
    remove_directory(&cluster, lost);

    // Without a write, too.
    let why = "it was removed while the store was open";
    wait_until("it is not healthy", || !cluster.is_healthy(lost));
    let health = json(&cluster.request(lost, "GET", "/health", None).unwrap());
    assert!(health["health"] == "false" && health["reason"].as_str().unwrap().contains(why), "{health}");

    // A second after the others have committed without it, the member sheds its clients instead of failing their writes.
    let write = cluster.request(lost, "PUT", "/v2/keys/a", Some("value=1"));
    let endpoint = url(cluster.members[lost].clients);
    let refused = patient_client().args(["--endpoints", &endpoint, "--no-sync", "set", "/a", "1"]).run();
    let err = String::from_utf8(refused.stderr).unwrap();
    let sheds = err.contains("this member has fallen behind");
    assert!(refused.status.code() == Some(4) && (err.contains(why) || sheds), "{err}");
    match write {
        Ok(write) => {
            let cause = json(&write)["cause"].to_string();
            assert!(write.head.status == 500 && cause.contains(why), "{}", write.text());
        }
        Err(error) => assert!(sheds, "{error}"),
    }

    let rest: Vec<_> = all.into_iter().filter(|&member| member != lost).collect();
    wait_until("another member leads", || cluster.set(rest[0], "/a", "1"));
    let (code, out) = cluster_health(&cluster, &rest);
    assert!(code == Some(5) && out.contains(why) && out.ends_with("cluster is degraded\n"), "{out}");
}

#[test]
fn a_member_whose_disk_has_failed_exits_with_an_error() {
    let mut cluster = Cluster::of_three(&[]);
    remove_directory(&cluster, 0);
    wait_until("the log has failed", || {
        cluster
            .request(0, "GET", "/health", None)
            .is_ok_and(|health| health.text().contains("it was removed"))
    });
    cluster.signal(0, "TERM");
    assert_eq!(cluster.wait_for_exit(0), Some(1), "{}", cluster.said(0));
    assert!(cluster.said(0).contains("may lack the newest writes"), "{}", cluster.said(0));
    // Other problems, such as an unreachable member, are no errors.
    cluster.stop(1);
}

#[test]
fn a_server_without_a_cluster_whose_disk_has_failed_exits_with_an_error() {
    let server = Server::spinney(&[]);
    wait_until("the directory is removed", || fs::remove_dir_all(server.data()).is_ok());
    server.signal("TERM");
    let (status, log, _) = server.wait();
    assert!(status.code() == Some(1) && log.contains("may lack the newest writes"), "{status}: {log}");
}

#[test]
#[cfg(target_os = "linux")]
fn a_server_exits_by_itself_when_its_log_fails() {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let server = Server::spinney(&[]);
    server.request("PUT", "/v2/keys/a", "value=1");
    // From now on, each write to the log fails.
    let limit = Rlimit { current: Some(1), maximum: Some(1) };
    prlimit(Pid::from_raw(server.pid() as i32), Resource::Fsize, limit).unwrap();
    let refusal = server.request("PUT", "/v2/keys/a", "value=2");
    assert!(refusal.contains("errorCode"), "{refusal}");

    let (status, log, directory) = server.wait();
    assert!(status.code() == Some(1) && log.contains("the write-ahead log has failed"), "{status}: {log}");
    let value = Server::spinney_in(directory, &[]).request("GET", "/v2/keys/a", "");
    assert!(value.contains(r#""value":"1""#), "{value}");
}

#[test]
fn each_member_logs_a_change_of_the_leader() {
    let mut cluster = Cluster::of_three(&[]);
    let old = cluster.leader(&[0, 1, 2]);
    let rest = [(old + 1) % 3, (old + 2) % 3];
    cluster.kill(old);
    wait_until("both name the new leader last", || {
        let name = format!("n{}", cluster.leader(&rest) + 1);
        let logged = |member| {
            cluster
                .said(member)
                .lines()
                .rev()
                .find_map(|line| Some(line.split_once("the leader is ")?.1.to_owned()))
        };
        rest.iter().all(|member| logged(*member).as_ref() == Some(&name))
    });
}

#[test]
fn cluster_health_tells_clusters_apart() {
    let mut cluster = Cluster::of_three(&[]);
    assert!(cluster.set(0, "/a", "1"));
    let apart = (cluster.leader(&[0, 1, 2]) + 1) % 3;
    let rest: Vec<_> = (0..3).filter(|&member| member != apart).collect();
    cluster.stop(apart);
    let recovered = spinney().args(["recover", "--yes"]).arg(cluster.data(apart)).run();
    let warnings = String::from_utf8(recovered.stderr).unwrap();
    assert!(recovered.status.success() && warnings.matches(" seems to run at ").count() == 2, "{warnings}");
    // The others would stop for the recovered data, so an unrelated store takes the address instead.
    fs::remove_dir_all(cluster.data(apart)).unwrap();
    // With the others in this flag, the member would refuse to serve beside them.
    // With its former name, it would know that it has lost its disk.
    let own = cluster.initial_cluster().split(',').nth(apart).unwrap().to_owned();
    let alone = format!("other={}", own.split_once('=').unwrap().1);
    cluster.members[apart].name = "other".into();
    cluster.start_with(apart, "new", &["--initial-cluster", &alone]);
    wait_until("it serves a cluster of its own", || cluster.set(apart, "/b", "1"));

    for members in [vec![0, 1, 2], rest, vec![apart, (apart + 1) % 3]] {
        let (code, out) = cluster_health(&cluster, &members);
        assert!(code == Some(5) && out.contains("2 different clusters"), "{members:?}: {out}");
        let served = format!(" is served by {}\n", url(cluster.members[apart].clients));
        assert!(out.contains(&served) && out.ends_with("cluster is degraded\n"), "{members:?}: {out}");
    }
}

#[test]
#[ignore = "long"]
fn the_alerts_of_the_manual_read_metrics_that_exist() {
    let authority = Authority::new("members");
    let mut cluster = with_certificates(&authority, 3);
    cluster.flags.extend(STEADY_LEADER.iter().map(ToString::to_string));
    cluster.bootstrap();
    let leader = cluster.leader(&[0, 1, 2]);
    let alerts =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/deploy/alerts.yaml")).unwrap();
    let rules: Vec<_> = alerts.lines().filter_map(|line| line.trim().strip_prefix("expr: ")).collect();
    assert_eq!(rules.len(), 11);
    let metrics = cluster.request(leader, "GET", "/metrics", None).unwrap().text();
    let words = rules.iter().flat_map(|rule| rule.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
    for name in words.filter(|word| word.starts_with("spinney_") || word.starts_with("etcd_")) {
        assert!(metrics.lines().any(|line| line.starts_with(name)), "{name} is not in {metrics}");
    }
    // The leader knows the lag of each member.
    for member in &cluster.members {
        let lag = format!("spinney_member_lag_entries{{member=\"{}\"}} ", member.name);
        assert!(metrics.contains(&lag), "{metrics}");
    }
    let leads = format!("spinney_member_is_leader{{member=\"{}\"}} 1\n", cluster.members[leader].name);
    assert!(metrics.contains(&leads), "{metrics}");
}

#[test]
fn a_dead_member_is_not_healthy_although_its_url_responds() {
    let mut cluster = Cluster::prepared(3, &[]);
    let shared = url(cluster.members[0].clients);
    cluster.flags.extend(["--advertise-client-urls".to_owned(), shared]);
    cluster.bootstrap();
    wait_until("the cluster is healthy", || cluster_health(&cluster, &[0]).0 == Some(0));

    let unreachable = format!("member {} is unreachable", cluster.id(0, 2));
    cluster.kill(2);
    wait_until("only the dead member is reported", || {
        let (code, out) = cluster_health(&cluster, &[0]);
        code == Some(5) && out.contains(&unreachable) && out.matches("is healthy").count() == 2
    });
}
