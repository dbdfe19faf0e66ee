//! A member that lags because of its disk sheds its HTTP clients, but only while another member can serve them.

use std::io::{ErrorKind, Read as _};
use std::net::TcpListener;

use spinney::Store;
use spinney::http::{Running, Server};
use spinney::testing::Cluster;
use spinney::testing::internals::Syncs;

use super::helpers::{for_three_elections, problems_at, start_healthy, wait_for_problem, with_small_logs};
use super::logs::write_batch;
use crate::support::cluster::wait_for_leader;
use crate::support::http_client::{Client, Response};
use crate::support::wait_until;

/// The HTTP/2 preface, and an empty SETTINGS frame.
const HTTP2_HANDSHAKE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The headers by which a member recognizes the CLI, the proxy and the web page, as 0.7 sends them.
const OWN_CLIENTS: [(&str, &str); 3] = [
    ("User-Agent", "spinney/0.7.0"),
    ("Via", "1.1 balancer, 1.1 spinney-0123456789abcdef"),
    ("X-Spinney-Same-Origin", "1"),
];

/// Three members with HTTP servers. All have applied `/a = old`.
struct Served {
    // This field is dropped first, because a server cannot stop while its disk is blocked.
    cluster: Cluster,
    servers: Vec<Running>,
}

/// Connections that wait at one member.
struct OpenClients {
    watch: Client,
    /// Without chunked encoding, only a reset tells that the response is incomplete.
    watch_of_http_1_0: Client,
    http2: Client,
}

impl Served {
    fn new(cluster: Cluster) -> Self {
        let serve = |store: Store| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            Server::new(store).listen(listener).start().unwrap()
        };
        let servers = cluster.running().map(serve).collect();
        wait_until("all members have published their client URLs", || {
            let members = cluster.store(0).cluster().unwrap().members();
            members.iter().all(|member| !member.client_urls.is_empty())
        });
        cluster.store(0).set("/a", "old").unwrap();
        for store in cluster.running() {
            store.get_latest("/a").unwrap();
        }
        Self { cluster, servers }
    }

    fn connect(&self, member: usize) -> Client {
        Client::new(self.servers[member].addresses()[0]).unwrap()
    }

    fn call_with(&self, member: usize, method: &str, target: &str, header: (&str, &str)) -> Option<Response> {
        let mut client = self.connect(member);
        client.send(method, target, &[header], None).ok()?;
        client.read_response(method).ok()
    }

    /// Sends a request as the CLI does, and retries it if the connection is reset.
    fn call(&self, member: usize, method: &str, target: &str) -> Response {
        let mut response = None;
        wait_until("a response", || {
            response = self.call_with(member, method, target, OWN_CLIENTS[0]);
            response.is_some()
        });
        response.unwrap()
    }

    fn connect_http2(&self, member: usize) -> Option<Client> {
        let mut client = self.connect(member);
        client.send_raw(HTTP2_HANDSHAKE).ok()?;
        client.stream().read_exact(&mut [0; 9]).ok()?;
        Some(client)
    }

    fn open_clients(&self, member: usize) -> OpenClients {
        let watch = |version| {
            let mut client = self.connect(member);
            let request = format!("GET /v2/keys/quiet?wait=true HTTP/{version}\r\nHost: localhost\r\n\r\n");
            client.send_raw(request.as_bytes()).unwrap();
            assert_eq!(client.head().unwrap().status, 200);
            client
        };
        OpenClients {
            watch: watch("1.1"),
            watch_of_http_1_0: watch("1.0"),
            http2: self.connect_http2(member).unwrap(),
        }
    }

    fn write_at_quorum(&self, stalled: usize) {
        wait_until("the quorum writes", || self.cluster.store((stalled + 1) % 3).set("/a", "new").is_ok());
    }

    fn assert_sheds(&self, member: usize, clients: &OpenClients) {
        for client in [&clients.watch, &clients.watch_of_http_1_0, &clients.http2] {
            assert_reset(client);
        }
        assert!(self.connect_http2(member).is_none());

        for (method, target) in [
            ("GET", "/v2/keys/a"),
            ("GET", "/v2/keys/a?wait=true"),
            ("DELETE", "/v2/keys/a"),
            ("DELETE", "/v2/members/1"),
            ("POST", "/v3/kv/range"),
            ("POST", "/spinney/v1/txn"),
            ("GET", "/spinney/v1/snapshot"),
        ] {
            let response = self.call(member, method, target);
            assert_eq!(
                (response.head.status, response.head.header("X-Spinney-Left-Behind")),
                (503, Some("true")),
                "{target}"
            );
            assert!(response.text().contains("has fallen behind"), "{target}");

            let status = |header| self.call_with(member, method, target, header).map(|it| it.head.status);
            assert_eq!(OWN_CLIENTS.map(status), [Some(503); 3], "{target}");
            let for_others = if target.starts_with("/spinney/") { Some(503) } else { None };
            assert_eq!(status(("User-Agent", "Patroni/3.0.2")), for_others, "{target}");
        }
        for (target, status) in
            [("/readyz", 503), ("/health", 503), ("/livez", 200), ("/metrics", 200), ("/v2/members", 200)]
        {
            assert_eq!(
                self.connect(member).call("GET", target, None).unwrap().head.status,
                status,
                "{target}"
            );
        }

        wait_for_problem(&self.cluster, member, "has fallen behind");
        assert_eq!(
            self.cluster.store(member).get("/a").unwrap().text(),
            Some("old"),
            "reads in the process go on"
        );
    }

    /// Waits until `member` serves reads again, and returns the first response.
    fn first_read(&self, member: usize) -> String {
        let mut text = String::new();
        wait_until("the member serves again", || {
            let response = self.call(member, "GET", "/v2/keys/a");
            text = response.text();
            response.head.status == 200
        });
        text
    }

    fn assert_recovers(&self, member: usize) {
        self.cluster.disk(member).set_syncs(Syncs::Normal);
        self.cluster.disk(member).set_full(false);
        assert!(self.first_read(member).contains(r#""value":"new""#));
        wait_until("HTTP/2 is served again", || self.connect_http2(member).is_some());
    }
}

fn assert_reset(client: &Client) {
    let end = client.stream().read_to_end(&mut Vec::new());
    assert_eq!(end.map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
}

#[test]
#[ignore = "long"]
fn a_follower_sheds_its_clients_while_its_fsyncs_or_writes_block() {
    for fault in [Syncs::Blocked, Syncs::BlockedWithWrites] {
        let served = Served::new(start_healthy(|builder| builder));
        let follower = (wait_for_leader(&served.cluster) + 1) % 3;
        let clients = served.open_clients(follower);
        served.cluster.disk(follower).set_syncs(fault);
        served.write_at_quorum(follower);
        served.assert_sheds(follower, &clients);
        served.assert_recovers(follower);
    }
}

/// The write of a client may block the very thread that serves its connection.
#[test]
#[ignore = "long"]
fn a_former_leader_sheds_its_clients_while_its_fsyncs_or_writes_block() {
    for fault in [Syncs::Blocked, Syncs::BlockedWithWrites] {
        let served = Served::new(start_healthy(|builder| builder));
        let leader = wait_for_leader(&served.cluster);
        let clients = served.open_clients(leader);
        let mut writer = served.connect(leader);
        served.cluster.disk(leader).set_syncs(fault);
        writer.send("PUT", "/v2/keys/b?value=1", &[], None).unwrap();
        assert_reset(&writer);
        served.write_at_quorum(leader);
        served.assert_sheds(leader, &clients);

        // A blocked member learns of commits only once per second.
        for_three_elections(|_| assert_eq!(served.call(leader, "GET", "/v2/keys/a").head.status, 503));
        served.assert_recovers(leader);
    }
}

#[test]
#[ignore = "long"]
fn a_follower_with_a_full_disk_sheds_its_clients_and_mirrors() {
    let served = Served::new(start_healthy(with_small_logs));
    let leader = wait_for_leader(&served.cluster);
    let follower = (leader + 1) % 3;
    let clients = served.open_clients(follower);
    let url = format!("http://{}", served.servers[follower].addresses()[0]);
    let mirror = Store::connect([url]).unwrap();

    served.cluster.disk(follower).set_full(true);
    wait_until("the follower has used up its reserve", || {
        write_batch(&served.cluster, leader, 0).unwrap();
        problems_at(&served.cluster, follower).iter().any(|problem| problem.starts_with("only deletes"))
    });
    served.write_at_quorum(follower);
    served.assert_sheds(follower, &clients);
    wait_until("the mirror has moved", || mirror.get("/a").unwrap().text() == Some("new"));
    served.assert_recovers(follower);
}

#[test]
#[ignore = "long"]
fn shedding_ends_with_the_quorum() {
    for fault in [Syncs::Blocked, Syncs::BlockedWithWrites] {
        let served = Served::new(start_healthy(|builder| builder));
        let follower = (wait_for_leader(&served.cluster) + 1) % 3;
        served.cluster.disk(follower).set_syncs(fault);
        served.write_at_quorum(follower);
        wait_for_problem(&served.cluster, follower, "has fallen behind");

        for other in [1, 2] {
            served.cluster.stop((follower + other) % 3);
        }
        assert!(served.first_read(follower).contains(r#""value":"old""#));
    }
}

#[test]
#[ignore = "long"]
fn no_member_sheds_while_all_disks_block() {
    for fault in [Syncs::Blocked, Syncs::BlockedWithWrites] {
        let served = Served::new(start_healthy(|builder| builder));
        let mut writer = served.connect(wait_for_leader(&served.cluster));
        (0..3).for_each(|n| served.cluster.disk(n).set_syncs(fault));
        writer.send("PUT", "/v2/keys/b?value=1", &[], None).unwrap();
        for_three_elections(|count| {
            let problems = problems_at(&served.cluster, count as usize % 3);
            assert!(problems.iter().all(|problem| !problem.contains("has fallen behind")), "{problems:?}");
        });
        for member in 0..3 {
            assert_eq!(served.call(member, "GET", "/v2/keys/a").head.status, 200);
        }
    }
}
