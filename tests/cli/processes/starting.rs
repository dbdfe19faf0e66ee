//! Members that are started with a wrong directory, a changed list of members or without the others, and the
//! lines of their logs.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};

use super::cluster::{Cluster, call, json, spinney, url};
use crate::servers::patient_client;
use crate::support::addresses::free_address;
use crate::support::directories::replace_by_copy;
use crate::support::directory;
use crate::support::run::Run as _;
use crate::support::wait_until;

#[test]
fn a_directory_of_another_member_is_refused() {
    let mut cluster = Cluster::of_three(&[]);
    assert!(cluster.set(0, "/a", "1"));
    (0..3).for_each(|member| cluster.wait_until_no_problems(member));
    cluster.stop(2);
    // As after a restore of the wrong disk: the third member has the directory of the second, which runs.
    let (own, kept) = (cluster.data(2), cluster.data(2).with_extension("kept"));
    fs::rename(&own, &kept).unwrap();
    replace_by_copy(&own, &cluster.data(1));
    cluster.start(2, "new");
    assert_eq!(cluster.wait_for_exit(2), Some(1), "{}", cluster.said(2));
    let why = "belongs to member n2, and not to n3, another member of its cluster: set the name n2, or use the directory of n3";
    assert!(cluster.said(2).contains(why), "{}", cluster.said(2));

    fs::remove_dir_all(&own).unwrap();
    fs::rename(&kept, &own).unwrap();
    cluster.start(2, "new");
    cluster.wait_until_healthy();
    assert!(cluster.set(1, "/a", "2"), "the second member still takes part");
}

#[test]
#[ignore = "long"]
fn a_member_without_a_quorum_does_not_log_that_it_serves_clients() {
    const SERVES: &str = "serves clients on http://";
    let mut cluster = Cluster::of_three(&[]);
    assert!(cluster.set(0, "/a", "1"));
    (0..3).for_each(|member| assert!(cluster.said(member).contains(SERVES), "{}", cluster.said(member)));
    (0..3).for_each(|member| cluster.kill(member));
    let before = cluster.said(0).len();
    cluster.start(0, "new");
    wait_until("the member waits", || cluster.said(0)[before..].contains("waiting for a majority"));
    assert!(!cluster.said(0)[before..].contains(SERVES), "{}", cluster.said(0));
    cluster.start(1, "new");
    wait_until("clients are served", || cluster.said(0)[before..].contains(SERVES));
}

/// Waits until the member at `address` tells monitoring that it is not healthy, because of `reason`, and has no leader.
fn assert_alerts(address: SocketAddr, reason: &str) {
    wait_until(format!("/health says: {reason}"), || {
        call(address, "GET", "/health", None).is_ok_and(|response| {
            assert_eq!((response.head.status, &json(&response)["health"]), (503, &"false".into()));
            response.text().contains(reason)
        })
    });
    let metrics = call(address, "GET", "/metrics", None).unwrap().text();
    assert!(metrics.contains("\netcd_server_has_leader 0\n"), "{metrics}");
}

/// Sends a request for `/a`, and returns its connection.
fn begin_read(address: SocketAddr) -> TcpStream {
    let mut connection = TcpStream::connect(address).unwrap();
    connection.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
    connection.write_all(b"GET /v2/keys/a HTTP/1.0\r\n\r\n").unwrap();
    connection
}

fn response_of(mut connection: TcpStream) -> String {
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    response
}

#[test]
#[ignore = "long"]
fn a_member_without_a_quorum_responds_to_monitoring_and_lets_clients_wait() {
    let mut cluster = Cluster::of_three(&[]);
    cluster.kill(0);
    wait_until("the others write", || cluster.set(1, "/a", "newer"));
    (1..3).for_each(|member| cluster.kill(member));
    let clients = cluster.members[0].clients;
    let metrics = free_address(&clients.ip().to_string());
    cluster.start_with(0, "new", &["--listen-metrics-urls", &url(metrics)]);
    assert_alerts(metrics, "has not caught up");
    assert_eq!(call(metrics, "GET", "/v2/keys/a", None).unwrap().head.status, 404);
    let waiting = begin_read(clients);
    assert_alerts(clients, "has not caught up");
    cluster.stop(0);
    let response = response_of(waiting);
    assert!(response.starts_with("HTTP/1.0 503") && response.contains("is stopping"), "{response}");

    cluster.start_with(0, "new", &["--listen-metrics-urls", &url(metrics)]);
    assert_alerts(metrics, "has not caught up");
    let waiting = begin_read(clients);
    cluster.start(1, "new");
    let response = response_of(waiting);
    assert!(response.contains("\"value\":\"newer\""), "{response}");
    wait_until("it is healthy", || call(metrics, "GET", "/health", None).unwrap().head.status == 200);
    let keys = call(metrics, "GET", "/v2/keys/a", None).unwrap();
    assert_eq!((keys.head.status, keys.text().as_str()), (404, "404 page not found\n"));
}

#[test]
fn monitoring_gets_responses_before_the_store_is_open() {
    // The member waits for its secret, as it would for a large directory.
    let scratch = directory();
    let secret = scratch.path().join("secret");
    assert!(Command::new("mkfifo").arg(&secret).run().status.success());
    let mut cluster = Cluster::prepared(1, &["--peer-secret-file", secret.to_str().unwrap()]);
    cluster.start(0, "new");
    assert_alerts(cluster.members[0].clients, "is opening its data directory");
    let address = cluster.members[0].clients;
    for (path, status) in [("/livez", 200), ("/health?serializable=true", 200), ("/readyz", 503)] {
        assert_eq!(call(address, "GET", path, None).unwrap().head.status, status, "{path}");
    }

    // A gRPC client gets no handshake, so that it sends its calls to other members.
    let mut grpc = TcpStream::connect(address).unwrap();
    grpc.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    grpc.set_read_timeout(Some(crate::support::http_client::HANG_TIMEOUT)).unwrap();
    assert_eq!(grpc.read(&mut [0]).unwrap(), 0);

    let waiting = begin_read(cluster.members[0].clients);
    fs::write(&secret, "a secret of many words").unwrap();
    let response = response_of(waiting);
    assert!(response.contains("Key not found"), "{response}");
}

#[test]
fn the_log_names_the_present_members_if_the_flag_has_others() {
    const IGNORED: &str = "--initial-cluster is ignored after the first start";
    let mut cluster = Cluster::prepared(1, &[]);
    cluster.start(0, "new");
    cluster.wait_until_healthy();
    cluster.stop(0);
    // With a new name, the flag has the same members as the cluster.
    let data = cluster.data(0);
    cluster.members[0].name = "renamed".to_owned();
    fs::rename(data, cluster.data(0)).unwrap();
    cluster.start(0, "new");
    cluster.wait_until_healthy();
    assert!(!cluster.said(0).contains(IGNORED), "{}", cluster.said(0));

    let endpoint = url(cluster.members[0].clients);
    let added = patient_client()
        .args(["--endpoints", &endpoint, "--no-sync", "member", "add", "n2", "http://127.0.0.1:1"])
        .run();
    assert!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
    cluster.stop(0);
    cluster.start(0, "new");
    cluster.wait_until_healthy();
    let present = format!("{IGNORED}; the members are 127.0.0.1:1 (not started yet), renamed\n");
    assert!(cluster.said(0).contains(&present), "{}", cluster.said(0));
}

#[test]
fn initial_members_without_commas_between_them_are_rejected() {
    let scratch = directory();
    for separator in [" ", ";", "; "] {
        let members = format!("n1=http://127.0.0.1:1{separator}n2=http://127.0.0.1:2");
        let mut command = spinney();
        command.args(["serve", "--name", "n1", "--listen-client-urls", "http://127.0.0.1:0", "--data-dir"]);
        let output = command.arg(scratch.path().join("n1")).args(["--initial-cluster", &members]).run();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(1) && said.contains("should be separated by commas"), "{said}");
    }
}

#[test]
fn a_limit_on_the_size_of_files_is_reported() {
    let scratch = directory();
    let mut shell = Command::new("sh");
    shell.args(["-c", "ulimit -f 20; exec \"$0\" \"$@\""]).arg(spinney().get_program());
    shell.args(["serve", "--listen-client-urls", "http://127.0.0.1:0", "--data-dir"]);
    let output = shell.arg(scratch.path().join("data")).stdin(Stdio::null()).run();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.code() == Some(1) && said.contains("File too large"),
        "{:?}: {said}",
        output.status
    );
}

/// Three members that are not started yet. The first has run alone, and has written `/a`.
fn after_one_server() -> Cluster {
    let cluster = Cluster::prepared(3, &[]);
    spinney::Store::open(cluster.data(0)).unwrap().set("/a", "1").unwrap();
    cluster
}

#[test]
fn one_server_becomes_three_although_the_others_start_first() {
    let mut cluster = after_one_server();
    for member in [1, 2] {
        cluster.start(member, "auto");
        wait_until("the member waits", || {
            cluster.said(member).contains("the data directory is empty: waiting")
        });
    }
    cluster.start(0, "auto");
    (0..3).for_each(|member| cluster.wait_until_no_problems(member));
    wait_until("the data is kept", || cluster.value(2, "/a?quorum=true").as_deref() == Some("1"));

    let endpoint = url(cluster.members[0].clients);
    wait_until("a member is removed by its name", || {
        spinney().args(["--endpoints", &endpoint, "--no-sync", "member", "remove", "n3"]).run();
        cluster.listed(0).iter().map(|(name, _)| name).eq(["n1", "n2"])
    });
}

#[test]
fn a_former_single_server_exits_beside_a_cluster_of_its_peers() {
    let mut cluster = after_one_server();
    cluster.start(1, "new");
    cluster.start(2, "new");
    wait_until("two of three begin a cluster", || cluster.set(1, "/b", "1"));
    cluster.start(0, "new");
    assert_eq!(cluster.wait_for_exit(0), Some(1), "{}", cluster.said(0));
    let said = cluster.said(0);
    assert!(
        said.contains("has found one of its peers in another cluster") && said.contains("stop both clusters"),
        "{said}"
    );
    assert!(!said.contains("serves clients") && !said.contains("delete"), "{said}");
}
