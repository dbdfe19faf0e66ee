//! The Maintenance and Cluster services, and the methods that are refused.

use serde_json::json;

use super::requests::{by_both, revision};
use crate::support::v3_client::{Client, number};

#[test]
fn a_store_without_a_cluster_is_its_only_member_and_leader() {
    by_both(|store, client| {
        let status = client.call("maintenance/status", json!({})).unwrap();
        let id = json!(store.status().member.get().to_string());
        assert_eq!((&status["version"], &status["leader"]), (&json!("3.6.0"), &id));
        assert_eq!((&status["header"]["member_id"], revision(&status)), (&id, 1));
        assert!(number(&status["dbSize"]) > 0 && status["errors"].is_null(), "{status}");
        assert!(number(&status["dbSizeQuota"]) > number(&status["dbSize"]), "{status}");
        assert_eq!(status["storageVersion"], "3.6.0");

        let members = &client.call("cluster/member/list", json!({"linearizable": true})).unwrap()["members"];
        assert_eq!((&members[0]["ID"], &members[0]["peerURLs"]), (&id, &json!(["http://127.0.0.1:2380"])));
        assert!(members[0]["clientURLs"][0].is_string() && members[1].is_null(), "{members}");
        assert!(client.call("maintenance/alarm", json!({})).unwrap()["alarms"].is_null());
        client.call("maintenance/defragment", json!({})).unwrap();
    });
}

#[test]
fn both_apis_show_the_same_cluster_id() {
    let (_store, _running, address) = super::serve();
    let header = &Client::json(address).call("maintenance/status", json!({})).unwrap()["header"];
    let id: u64 = header["cluster_id"].as_str().unwrap().parse().unwrap();
    let response =
        crate::support::http_client::Client::new(address).unwrap().call("GET", "/v2/keys", None).unwrap();
    assert_eq!(response.head.header("x-etcd-cluster-id"), Some(&*format!("{id:x}")));
}

#[test]
fn a_refusal_names_the_command_that_does_the_work() {
    by_both(|_, client| {
        for (grpc, json, command) in [
            ("/etcdserverpb.Maintenance/Downgrade", "/v3beta/maintenance/downgrade", "`spinney export`"),
            ("/etcdserverpb.KV/RangeStream", "/v3/kv/rangestream", "Range with a limit"),
        ] {
            let error = client.call(if client.is_grpc() { grpc } else { json }, json!({})).unwrap_err();
            assert!(error.code == 12 && error.message.contains(command), "{error:?}");
        }
        assert_eq!(client.call("maintenance/alarm", json!({"action": "ACTIVATE"})).unwrap_err().code, 12);
    });
}
