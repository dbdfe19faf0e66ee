//! Rejected connections to the port for members, and their log lines.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;

use tempfile::TempDir;

use super::cluster::{Cluster, spinney, url};
use crate::support::addresses::{free_address, unique_host};
use crate::support::launcher::{Launch as _, Process};
use crate::support::run::Run as _;
use crate::support::wait_until;

/// A member of a foreign cluster, whose initial members include the address of n1. It is killed when it is
/// dropped.
struct ForeignMember {
    _process: Process,
    _directory: TempDir,
}

impl ForeignMember {
    fn start(cluster: &Cluster, flags: &[&str]) -> Self {
        let own = crate::support::directory();
        let free = free_address(&unique_host());
        let initial_members = format!("n1={},n9={}", url(cluster.members[0].peers), url(free));
        let mut command = spinney();
        command.args(["serve", "--name", "n9", "--listen-client-urls", "http://127.0.0.1:0", "--data-dir"]);
        command.arg(own.path()).args([
            "--initial-cluster-state=new",
            "--initial-cluster",
            &initial_members,
            "--listen-peer-urls",
            &url(free),
        ]);
        let child = command.args(flags).stdin(Stdio::null()).stderr(Stdio::null()).launch();
        Self { _process: child, _directory: own }
    }
}

/// Sends an HTTP request to the port for members, and waits until the member closes the connection.
fn send_http(member: SocketAddr) {
    let mut connection = TcpStream::connect(member).unwrap();
    connection.set_read_timeout(Some(super::cluster::TIMEOUT)).unwrap();
    let _ = connection.write_all(&b"GET / HTTP/1.1\r\nHost: member\r\n\r\n".repeat(8));
    let _ = connection.read_to_end(&mut Vec::new());
}

/// Returns the number of connections that a member has rejected.
pub(crate) fn rejected_connections(cluster: &Cluster, member: usize) -> u64 {
    metric(cluster, member, "spinney_peer_rejected_connections_total")
}

/// Returns a metric of a member.
pub(crate) fn metric(cluster: &Cluster, member: usize, name: &str) -> u64 {
    let metrics = cluster.request(member, "GET", "/metrics", None).unwrap().text();
    let line = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap().parse().unwrap()
}

#[test]
#[ignore = "long"]
fn rejected_connections_are_counted_and_logged_once_for_each_reason() {
    let directory = crate::support::directory();
    let secret = directory.path().join("secret");
    std::fs::write(&secret, "a secret of many words\n").unwrap();
    let cluster = Cluster::of_three(&["--peer-secret-file", secret.to_str().unwrap()]);
    (0..3).for_each(|member| cluster.wait_until_no_problems(member));
    let before = cluster.said(0);

    let other_secret = directory.path().join("other");
    std::fs::write(&other_secret, "another one of many words\n").unwrap();
    let joining = |secret: &[&str]| {
        let mut command = spinney();
        command.args(["serve", "--name", "n4", "--listen-client-urls", "http://127.0.0.1:0", "--data-dir"]);
        command.arg(directory.path().join("n4")).args(["--listen-peer-urls", "127.0.0.1:0"]).args(secret);
        command.args(["--initial-cluster-state", "existing", "--initial-cluster"]);
        command.arg(format!("n1={}", url(cluster.members[0].peers)));
        assert_eq!(command.run().status.code(), Some(1));
    };
    for _ in 0..3 {
        // Health checks do this all the time, so it is not logged.
        drop(TcpStream::connect(cluster.members[0].peers).unwrap());
        send_http(cluster.members[0].peers);
        joining(&[]);
        joining(&["--peer-secret-file", other_secret.to_str().unwrap()]);
    }
    {
        let _foreign = ForeignMember::start(&cluster, &["--peer-secret-file", secret.to_str().unwrap()]);
        wait_until("the foreign member connects again and again", || {
            rejected_connections(&cluster, 0) >= 12 + 5
        });
    }

    let reasons = [
        "not the protocol of cluster members",
        "refused: only one of the members has a secret",
        "refused: the secrets differ",
        "refused: the members belong to different clusters",
    ];
    let said = || cluster.said(0)[before.len()..].to_owned();
    wait_until("each reason is logged", || reasons.iter().all(|reason| said().contains(reason)));
    for _ in 0..3 {
        send_http(cluster.members[0].peers);
    }
    // After the member has stopped, its log is complete.
    let mut cluster = cluster;
    cluster.stop(0);
    let said = cluster.said(0)[before.len()..].to_owned();
    for reason in reasons {
        let lines =
            said.lines().filter(|line| line.contains("rejected a connection") && line.contains(reason));
        assert_eq!(lines.count(), 1, "{reason}: {said}");
    }
    assert_eq!(said.matches("rejected a connection").count(), reasons.len(), "{said}");
}

#[test]
#[ignore = "long"]
fn members_with_different_tokens_reject_each_other() {
    let cluster = Cluster::of_three(&["--initial-cluster-token", "one"]);
    let ids = |said: &str| said.split(" in cluster ").nth(1).map(|rest| rest[..32].to_owned()).unwrap();
    let id = ids(&cluster.said(0));
    assert!((1..3).all(|member| ids(&cluster.said(member)) == id));

    // The foreign cluster has the same initial members and addresses, but another token.
    let mut other = Cluster::of_three(&[]);
    let before = ids(&other.said(0));
    other.kill(0);
    std::fs::remove_dir_all(other.data(0)).unwrap();
    let said = other.said(0).len();
    other.start_with(0, "new", &["--initial-cluster-token", "two"]);
    wait_until("the member has another cluster id", || other.said(0)[said..].contains(" in cluster "));
    assert_ne!(ids(&other.said(0)[said..]), before);
    wait_until("the others reject the member", || {
        let reason = "the members belong to different clusters";
        other.said(1).contains(reason) && other.said(0)[said..].contains(reason)
    });
    assert!(!other.is_healthy(0) && other.set(1, "/a", "1"));
    assert!(other.value(0, "/a").is_none());
}
