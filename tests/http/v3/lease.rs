//! The Lease service.

use serde_json::json;

use super::requests::{by_both, etcd_error, key, merged, revision};
use crate::support::v3_client::{b64, items, number};
use crate::support::wait_until;

#[test]
fn a_revocation_deletes_the_keys_of_its_lease_in_one_revision() {
    by_both(|_, client| {
        client.grant(7);
        assert_eq!(
            client.call("lease/grant", json!({"ID": 7, "TTL": 9})),
            etcd_error(9, "lease already exists")
        );
        for name in ["b", "a"] {
            client.call("kv/put", merged(key(name), json!({"lease": 7}))).unwrap();
        }
        client.put_key("c", "");
        let state = client.call("lease/timetolive", json!({"ID": 7, "keys": true})).unwrap();
        assert_eq!((&state["keys"], number(&state["grantedTTL"])), (&json!([b64("a"), b64("b")]), 3_600));
        assert!((3_000..3_600).contains(&number(&state["TTL"])), "{state}");

        assert_eq!(revision(&client.call("lease/revoke", json!({"ID": 7})).unwrap()), 5);
        assert_eq!(client.all_keys(), ["c"]);
        assert_eq!(client.call("lease/revoke", json!({"ID": 7})), etcd_error(5, "requested lease not found"));
        assert_eq!(number(&client.call("lease/timetolive", json!({"ID": 7})).unwrap()["TTL"]), -1);
    });
}

#[test]
fn a_grant_chooses_an_id_and_bounds_the_ttl() {
    by_both(|_, client| {
        let grant = |ttl: i64| client.call("lease/grant", json!({"TTL": ttl}));
        let ids = [9_000_000_000, 1_000, 5_000].map(|ttl| number(&grant(ttl).unwrap()["ID"]));
        assert!(ids.iter().all(|id| *id > 0), "{ids:?}");
        let list = client.call("lease/leases", json!({})).unwrap();
        let listed: Vec<_> = items(&list["leases"]).iter().map(|lease| number(&lease["ID"])).collect();
        assert_eq!(listed, [ids[1], ids[2], ids[0]]);
        assert_eq!(grant(9_000_000_001), etcd_error(11, "too large lease TTL"));
        assert_eq!([i64::MIN, 0, 1, 3].map(|ttl| number(&grant(ttl).unwrap()["TTL"])), [2, 2, 2, 3]);
    });
}

#[test]
fn a_stream_responds_to_each_renewal_in_order_and_ends_with_its_requests() {
    by_both(|_, client| {
        client.grant(1);
        let mut stream = client.stream("lease/keepalive");
        // These are more than a stream has in progress at a time.
        let ids = || (0..200).map(|n| n % 3);
        ids().for_each(|id| stream.send(json!({"ID": id})));
        stream.close();
        for id in ids() {
            let response = stream.next().unwrap().unwrap();
            let expected = (id, if id == 1 { 3_600 } else { 0 }, 1);
            assert_eq!((number(&response["ID"]), number(&response["TTL"]), revision(&response)), expected);
        }
        assert_eq!(stream.next(), Ok(None));
    });
}

#[test]
fn a_lease_without_renewals_ends_with_its_keys() {
    let (_store, _running, address) = super::serve();
    let client = crate::support::v3_client::Client::grpc(address);
    wait_until("a put within the TTL", || {
        let id = client.call("lease/grant", json!({"TTL": 2})).unwrap()["ID"].clone();
        client.call("kv/put", merged(key("a"), json!({"lease": id}))).is_ok()
    });
    wait_until("the key has ended", || client.all_keys().is_empty());
}
