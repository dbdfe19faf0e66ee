//! Members of a cluster: what they report, tokens of other members, and clients that require a leader.

use std::net::{SocketAddr, TcpListener};

use serde_json::{Value, json};
use spinney::http::Running;
use spinney::testing::Cluster;

use super::requests::{etcd_error, key, merged};
use crate::harness::{self, call_as};
use crate::support::v3_client::{Client, Error, Stream, b64, items, number};
use crate::support::{make_leader, wait_until, with_quick_sizes};

/// Starts three members with v3, and a server for each.
fn start() -> (Cluster, [Running; 3], [SocketAddr; 3]) {
    let cluster = Cluster::start_with(3, with_quick_sizes).unwrap();
    for member in 0..3 {
        wait_until("v3 is enabled", || cluster.store(member).enable_v3().is_ok());
    }
    let servers = [0, 1, 2].map(|member| harness::serve(&cluster.store(member)).0);
    let addresses = servers.each_ref().map(|server| server.addresses()[0]);
    (cluster, servers, addresses)
}

/// Retries `attempt` while it is `Unavailable`: on a busy machine, there can be an election at any time.
fn settled<T>(mut attempt: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    let mut result = None;
    wait_until("a leader answers", || !matches!(result.insert(attempt()), Err(Error { code: 14, .. })));
    result.unwrap()
}

/// Does the same as [`settled`], for an attempt that must succeed.
fn retry<T>(attempt: impl FnMut() -> Result<T, Error>) -> T {
    settled(attempt).unwrap()
}

#[test]
fn each_member_reports_the_leader_its_term_and_all_members() {
    let (cluster, _servers, addresses) = start();
    let handles = [0, 1, 2].map(|member| cluster.store(member).cluster().unwrap());
    let ids = handles.each_ref().map(|member| json!(member.member_id().get().to_string()));
    let clients = addresses.map(Client::grpc);
    // At least one of these begins a term.
    [0, 1].into_iter().for_each(|member| make_leader(&cluster.store(member)));
    let mut cluster_ids = Vec::new();
    for (client, id) in clients.iter().zip(&ids) {
        let mut status = Value::Null;
        wait_until("the member knows the leader and its term", || {
            status = client.call("maintenance/status", json!({})).unwrap();
            cluster.leader().is_some_and(|leader| {
                let term = json!(handles[leader].term().get().to_string());
                status["leader"] == ids[leader]
                    && status["raftTerm"] == term
                    && status["header"]["raft_term"] == term
            })
        });
        assert_eq!(status["header"]["member_id"], *id);
        cluster_ids.push(status["header"]["cluster_id"].take());
    }
    assert!(cluster_ids.iter().all(|id| id.is_string() && *id == cluster_ids[0]), "{cluster_ids:?}");

    wait_until("the list has the URL of each member", || {
        let list = retry(|| clients[2].call("cluster/member/list", json!({"linearizable": true})));
        ids.iter().zip(addresses).all(|(id, address)| {
            let urls = json!([format!("http://{address}")]);
            items(&list["members"]).iter().any(|member| member["ID"] == *id && member["clientURLs"] == urls)
        })
    });
}

#[test]
fn only_a_learner_is_listed_as_one() {
    let (cluster, _servers, addresses) = start();
    let learner = cluster.store(cluster.add_learner().unwrap());
    let id = json!(learner.cluster().unwrap().member_id().get().to_string());
    let (_server, address) = harness::serve(&learner);
    for (client, is_learner) in [(Client::grpc(addresses[0]), false), (Client::json(address), true)] {
        let list = retry(|| client.call("cluster/member/list", json!({"linearizable": true})));
        let learners = items(&list["members"]).iter().filter(|member| member["isLearner"] == true);
        assert_eq!(learners.map(|member| &member["ID"]).collect::<Vec<_>>(), [&id], "{list}");
        assert_eq!(client.call("maintenance/status", json!({})).unwrap()["isLearner"] == true, is_learner);
    }
}

#[test]
fn a_member_that_never_starts_is_added_updated_and_removed() {
    // With a single voter, no election can interrupt a change.
    let cluster = Cluster::start_with(1, with_quick_sizes).unwrap();
    wait_until("v3 is enabled", || cluster.store(0).enable_v3().is_ok());
    let (_server, address) = harness::serve(&cluster.store(0));
    let listeners = [0, 1].map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
    let urls =
        listeners.each_ref().map(|listener| json!([format!("http://{}", listener.local_addr().unwrap())]));

    for client in Client::both(address) {
        let call = |method, request: Value| settled(|| client.call(method, request.clone()));
        let added = call("cluster/member/add", json!({"peerURLs": urls[0], "isLearner": true})).unwrap();
        let id = &added["member"]["ID"];
        assert_eq!(added["member"], json!({"ID": id, "peerURLs": urls[0], "isLearner": true}));
        assert_eq!(added["members"][1], added["member"]);

        let taken = etcd_error(9, "Peer URLs already exists");
        assert_eq!(call("cluster/member/add", json!({"peerURLs": urls[0]})), taken);
        let behind = etcd_error(9, "can only promote a learner member which is in sync with leader");
        assert_eq!(call("cluster/member/promote", json!({"ID": id})), behind);
        let no_voter = etcd_error(9, "bad leader transferee");
        assert_eq!(call("maintenance/transfer-leadership", json!({"targetID": id})), no_voter);

        // An update is idempotent.
        for _ in 0..2 {
            let updated = call("cluster/member/update", json!({"ID": id, "peerURLs": urls[1]})).unwrap();
            assert_eq!(updated["members"][1]["peerURLs"], urls[1]);
        }

        let removed = call("cluster/member/remove", json!({"ID": id})).unwrap();
        assert_eq!(items(&removed["members"]).len(), 1);
    }
}

#[test]
fn a_learner_has_the_hash_of_the_others_and_can_lead_after_its_promotion() {
    let (cluster, _servers, addresses) = start();
    let client = Client::grpc(addresses[0]);
    let revision = retry(|| client.call("kv/put", key("a")))["header"]["revision"].take();
    let hash = client.call("maintenance/hashkv", json!({})).unwrap()["hash"].take();

    let learner = cluster.store(cluster.add_learner().unwrap());
    let (_server, address) = harness::serve(&learner);
    for address in [addresses[1], addresses[2], address] {
        let member = Client::json(address);
        retry(|| member.call("kv/put", key("a")));
        assert_eq!(member.call("maintenance/hashkv", json!({"revision": revision})).unwrap()["hash"], hash);
    }

    // The second promotion finds a voter, as a script does if the member has promoted itself.
    let learner = learner.cluster().unwrap();
    let id = learner.member_id().get();
    for _ in 0..2 {
        wait_until("the promotion succeeds", || {
            client.call("cluster/member/promote", json!({"ID": id})).is_ok()
        });
    }
    wait_until("the former learner leads", || {
        client.call("maintenance/transfer-leadership", json!({"targetID": id})).is_ok() && learner.is_leader()
    });
}

#[test]
#[ignore = "long"]
fn a_lease_keeps_running_through_an_election() {
    let (cluster, _servers, addresses) = start();
    make_leader(&cluster.store(0));
    let client = Client::grpc(addresses[1]);
    let grant = |ttl: u32, name: &str| {
        let id = retry(|| client.call("lease/grant", json!({"TTL": ttl})))["ID"].take();
        let put = client.call("kv/put", merged(key(name), json!({"lease": id})));
        put.is_ok().then_some(id)
    };
    let left = |id: &Value| number(&retry(|| client.call("lease/timetolive", json!({"ID": id})))["TTL"]);
    let exists = |name: &str| !retry(|| client.call("kv/range", key(name)))["kvs"].is_null();
    let mut long = None;
    wait_until("the long lease has its key", || long.insert(grant(3_600, "long")).is_some());
    let long = long.flatten().unwrap();
    wait_until("it has run for a while", || left(&long) <= 3_596);
    wait_until("the short lease has its key", || grant(3, "short").is_some());

    cluster.kill(0);
    // etcd's new leader would begin with the whole TTL.
    assert!((3_000..=3_597).contains(&left(&long)));
    wait_until("the new leader ends the short lease", || !exists("short"));
    assert!(exists("long"));
}

#[test]
fn a_token_is_valid_on_each_member_even_if_that_is_behind() {
    let (cluster, _servers, addresses) = start();
    let manage = |resource: &str, body: Value| {
        let (root, target) = (format!("Basic {}", b64("root:root")), format!("/v2/auth/{resource}"));
        // A retry of a change that has been applied is a conflict.
        wait_until(resource, || call_as(addresses[0], &root, "PUT", &target, Some(body.clone())).0 < 500);
    };
    manage("users/root", json!({"user": "root", "password": "root"}));
    manage("enable", json!({}));
    let clients = addresses.map(Client::grpc);
    assert_eq!(retry(|| clients[2].call("auth/status", json!({})))["enabled"], true);

    cluster.isolate(&[2]);
    retry(|| clients[0].call("auth/status", json!({})));
    manage("users/amy", json!({"user": "amy", "password": "amy", "roles": ["root"]}));
    let login = retry(|| clients[0].call("auth/authenticate", json!({"name": "amy", "password": "amy"})));
    let amy = clients.each_ref().map(|client| client.with("token", login["token"].as_str().unwrap()));
    // This member has not heard of the user, so it cannot tell yet whether the token is invalid.
    let error = amy[2].with("grpc-timeout", "200m").call("kv/range", key("a")).unwrap_err();
    assert!([4, 14].contains(&error.code), "{error:?}");
    cluster.heal();
    for client in amy.iter().rev() {
        retry(|| client.call("kv/put", key("a")));
    }
    let forged = clients[2].with("token", "forged");
    wait_until("the refusal", || forged.call("kv/put", key("a")) == etcd_error(16, "invalid auth token"));
}

/// Begins a stream, and reads its first response.
fn open(client: &Client, method: &str, request: Value) -> Stream {
    retry(|| {
        let mut stream = client.stream(method);
        stream.send(request.clone());
        stream.next().map(|_| stream)
    })
}

/// Begins a call for the lock `job`, and waits until its key is in the queue.
fn contend(client: &Client) -> Stream {
    retry(|| {
        let lease = number(&client.call("lease/grant", json!({"TTL": 3_600}))?["ID"]);
        let mut call = client.stream("lock/lock");
        call.send(json!({"name": b64("job"), "lease": lease}));
        call.close();
        let has_joined =
            || !retry(|| client.call("kv/range", key(format!("job/{lease:x}"))))["kvs"].is_null();
        wait_until("the key is in the queue", || call.has_responded() || has_joined());
        if call.has_responded() { Err(call.next().unwrap_err()) } else { Ok(call) }
    })
}

#[test]
#[ignore = "long"]
fn a_member_without_a_leader_ends_only_the_calls_that_require_one() {
    let (cluster, _servers, addresses) = start();
    let [grpc, json] = Client::both(addresses[0]);
    retry(|| grpc.call("kv/put", key("job/holder")));
    let watch = json!({"create_request": key("a")});
    let ordinary_watches = [&grpc, &json].map(|client| open(client, "watch", watch.clone()));
    let requiring = [grpc.with("hasleader", "true"), json.with("grpc-metadata-hasleader", "true")];
    let (mut streams, mut locks) = (Vec::new(), Vec::new());
    for client in &requiring {
        streams.push(open(client, "watch", watch.clone()));
        streams.push(open(client, "lease/keepalive", json!({"ID": 9})));
        streams.push(open(client, "election/observe", json!({"name": b64("job")})));
        locks.push(contend(client));
    }

    cluster.isolate(&[0]);
    let no_leader = etcd_error(14, "no leader");
    for mut stream in streams {
        assert_eq!(stream.next().err(), no_leader.clone().err());
    }
    for mut lock in locks {
        // A read of the queue may have been in progress, and have timed out.
        assert_eq!(lock.next().unwrap_err().code, 14);
    }
    wait_until("the member misses its leader", || {
        grpc.call("maintenance/status", json!({})).unwrap()["errors"] == json!(["etcdserver: no leader"])
    });
    let local = merged(key("a"), json!({"serializable": true}));
    grpc.call("kv/range", local.clone()).unwrap();
    for client in &requiring {
        assert_eq!(
            [client.call("kv/range", local.clone()), client.call("watch", watch.clone())],
            [no_leader.clone(), no_leader.clone()]
        );
    }

    cluster.heal();
    retry(|| requiring[0].call("kv/put", key("a")));
    for mut stream in ordinary_watches {
        assert_eq!(stream.next().unwrap().unwrap()["events"][0]["kv"]["key"], b64("a"));
    }
}
