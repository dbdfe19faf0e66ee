//! A member that its disk has left behind sends its HTTP clients away, but only while another member can serve them.

use std::io::{ErrorKind, Read as _};
use std::net::TcpListener;

use spinney::Store;
use spinney::http::{Running, Server};

use super::trio::{Trio, for_three_elections};
use crate::support::http_client::{Client, Reply};
use crate::support::slow_disk::Syncs;
use crate::support::wait_until;

/// The preface of HTTP/2, and an empty frame of settings.
const HTTP2_HANDSHAKE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Three members with HTTP servers. All have applied `/a = old`.
struct ServingTrio {
    // This field is dropped first, because a server cannot stop while its disk is blocked.
    trio: Trio,
    servers: Vec<Running>,
}

/// Connections that wait at one member.
struct OpenClients {
    watch: Client,
    /// Without chunked encoding, only a reset tells that the response is incomplete.
    watch_of_http_1_0: Client,
    http2: Client,
}

impl ServingTrio {
    fn new(trio: Trio) -> Self {
        let serve = |store: &Store| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            Server::new(store.clone()).listen(listener).start().unwrap()
        };
        let servers = trio.stores.iter().map(serve).collect();
        wait_until("all members have published their client URLs", || {
            let members = trio.stores[0].cluster().unwrap().members();
            members.iter().all(|member| !member.client_urls.is_empty())
        });
        trio.stores[0].set("/a", "old").unwrap();
        for store in &trio.stores {
            store.get_latest("/a").unwrap();
        }
        Self { trio, servers }
    }

    fn connect(&self, member: usize) -> Client {
        Client::new(self.servers[member].addresses()[0]).unwrap()
    }

    /// Repeats a request whose connection is reset.
    fn call(&self, member: usize, method: &str, target: &str) -> Reply {
        let mut reply = None;
        wait_until("a response", || {
            reply = self.connect(member).call(method, target, None).ok();
            reply.is_some()
        });
        reply.unwrap()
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
            let request = format!("GET /v2/keys/quiet?wait=true HTTP/{version}\r\nHost: test\r\n\r\n");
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

    fn write_at_majority(&self, sick: usize) {
        wait_until("the majority writes", || self.trio.stores[(sick + 1) % 3].set("/a", "new").is_ok());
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
            let reply = self.call(member, method, target);
            assert_eq!(
                (reply.head.status, reply.head.header("X-Spinney-Left-Behind")),
                (503, Some("true")),
                "{target}"
            );
            assert!(reply.text().contains("has fallen behind"), "{target}");
        }
        for (target, status) in
            [("/readyz", 503), ("/health", 503), ("/livez", 200), ("/metrics", 200), ("/v2/members", 200)]
        {
            assert_eq!(self.call(member, "GET", target).head.status, status, "{target}");
        }

        self.trio.wait_for_problem(member, "has fallen behind");
        assert_eq!(
            self.trio.stores[member].get("/a").unwrap().text(),
            Some("old"),
            "reads in the process go on"
        );
    }

    /// Waits until `member` serves reads again, and returns the first response.
    fn first_read(&self, member: usize) -> String {
        let mut text = String::new();
        wait_until("the member serves again", || {
            let reply = self.call(member, "GET", "/v2/keys/a");
            text = reply.text();
            reply.head.status == 200
        });
        text
    }

    fn assert_recovers(&self, member: usize) {
        self.trio.disks[member].set(Syncs::Normal);
        self.trio.disks[member].set_full(false);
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
        let cluster = ServingTrio::new(Trio::new());
        let follower = (cluster.trio.leader() + 1) % 3;
        let clients = cluster.open_clients(follower);
        cluster.trio.disks[follower].set(fault);
        cluster.write_at_majority(follower);
        cluster.assert_sheds(follower, &clients);
        cluster.assert_recovers(follower);
    }
}

/// The write of a client may block the very thread that serves its connection.
#[test]
#[ignore = "long"]
fn a_former_leader_sheds_its_clients_while_its_fsyncs_or_writes_block() {
    for fault in [Syncs::Blocked, Syncs::BlockedWithWrites] {
        let cluster = ServingTrio::new(Trio::new());
        let leader = cluster.trio.leader();
        let clients = cluster.open_clients(leader);
        let mut writer = cluster.connect(leader);
        cluster.trio.disks[leader].set(fault);
        writer.send("PUT", "/v2/keys/b?value=1", &[], None).unwrap();
        assert_reset(&writer);
        cluster.write_at_majority(leader);
        cluster.assert_sheds(leader, &clients);

        // A blocked member learns of commits only once per second.
        for_three_elections(|_| assert_eq!(cluster.call(leader, "GET", "/v2/keys/a").head.status, 503));
        cluster.assert_recovers(leader);
    }
}

#[test]
#[ignore = "long"]
fn a_follower_with_a_full_disk_sheds_its_clients_and_mirrors() {
    let cluster = ServingTrio::new(Trio::with_small_logs());
    let leader = cluster.trio.leader();
    let follower = (leader + 1) % 3;
    let clients = cluster.open_clients(follower);
    let url = format!("http://{}", cluster.servers[follower].addresses()[0]);
    let mirror = Store::connect([url]).unwrap();

    cluster.trio.disks[follower].set_full(true);
    wait_until("the follower has used up its reserve", || {
        cluster.trio.write(leader, 0).unwrap();
        cluster.trio.problems(follower).iter().any(|problem| problem.starts_with("only deletes"))
    });
    cluster.write_at_majority(follower);
    cluster.assert_sheds(follower, &clients);
    wait_until("the mirror has moved", || mirror.get("/a").unwrap().text() == Some("new"));
    cluster.assert_recovers(follower);
}

#[test]
#[ignore = "long"]
fn shedding_ends_with_the_majority() {
    for fault in [Syncs::Blocked, Syncs::BlockedWithWrites] {
        let cluster = ServingTrio::new(Trio::new());
        let follower = (cluster.trio.leader() + 1) % 3;
        cluster.trio.disks[follower].set(fault);
        cluster.write_at_majority(follower);
        cluster.trio.wait_for_problem(follower, "has fallen behind");

        for other in [1, 2] {
            cluster.trio.stores[(follower + other) % 3].close();
        }
        assert!(cluster.first_read(follower).contains(r#""value":"old""#));
    }
}

#[test]
#[ignore = "long"]
fn no_member_sheds_while_all_disks_block() {
    for fault in [Syncs::Blocked, Syncs::BlockedWithWrites] {
        let cluster = ServingTrio::new(Trio::new());
        let mut writer = cluster.connect(cluster.trio.leader());
        cluster.trio.disks.iter().for_each(|disk| disk.set(fault));
        writer.send("PUT", "/v2/keys/b?value=1", &[], None).unwrap();
        for_three_elections(|count| {
            let problems = cluster.trio.problems(count as usize % 3);
            assert!(problems.iter().all(|problem| !problem.contains("has fallen behind")), "{problems:?}");
        });
        for member in 0..3 {
            assert_eq!(cluster.call(member, "GET", "/v2/keys/a").head.status, 200);
        }
    }
}
