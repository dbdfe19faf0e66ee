//! The KV service.

use serde_json::{Value, json};

use super::requests::{by_both, etcd_error, key, keys_of, merged, pair, range, revision};
use crate::support::v3_client::{Client, b64, items, number, text};

#[test]
fn clients_and_the_library_have_the_same_keys() {
    by_both(|store, client| {
        assert_eq!(client.put_key("/app/port", "80"), 2);
        assert_eq!(store.get("/app/port").unwrap().text(), Some("80"));
        store.set("/app/port", "8080").unwrap();
        let put = client.call("kv/put", merged(pair("/app/port", "1"), json!({"prev_kv": true}))).unwrap();
        let metadata = json!({"create_revision": "2", "mod_revision": "3", "version": "2"});
        assert_eq!(put["prev_kv"], merged(pair("/app/port", "8080"), metadata));
        assert!(put["header"]["cluster_id"].is_string() && put["header"]["member_id"].is_string(), "{put}");

        client.put_key("/app", &"large".repeat(100));
        let deleted =
            client.call("kv/deleterange", merged(range("/", "0"), json!({"prev_kv": true}))).unwrap();
        assert_eq!((revision(&deleted), number(&deleted["deleted"])), (6, 2));
        assert_eq!(keys_of(&deleted["prev_kvs"]), ["/app", "/app/port"]);
        assert_eq!(text(&deleted["prev_kvs"][0]["value"]), "large".repeat(100));
        assert_eq!(revision(&client.call("kv/deleterange", range("/", "0")).unwrap()), 6);
    });
}

/// The length of a message takes a second byte from 128 on, and values over 256 bytes are not copied.
#[test]
fn a_range_has_each_value_whatever_its_length() {
    by_both(|store, client| {
        let values: Vec<_> = (1..300).map(|length| format!("{length:x<length$}")).collect();
        for value in &values {
            store.set(format!("/{:03}", value.len()), value.as_str()).unwrap();
        }
        let response = client.call("kv/range", range("/", "0")).unwrap();
        let read: Vec<_> = items(&response["kvs"]).iter().map(|pair| text(&pair["value"])).collect();
        assert_eq!(read, values);
    });
}

#[test]
fn a_range_counts_then_filters_then_sorts_then_limits() {
    by_both(|_, client| {
        for (key, value) in [("c", "2"), ("a", "9"), ("d", "1"), ("b", "2"), ("a", "3")] {
            client.put_key(key, value);
        }
        for (options, keys, more) in [
            (json!({}), "abcd", false),
            (json!({"limit": 2}), "ab", true),
            (json!({"limit": 4}), "abcd", false),
            (json!({"limit": -1}), "abcd", false),
            (json!({"limit": 1, "count_only": true}), "", false),
            (json!({"limit": 3, "sort_order": "DESCEND"}), "dcb", true),
            (json!({"sort_target": "CREATE"}), "cadb", false),
            (json!({"sort_target": "MOD", "sort_order": "DESCEND"}), "abdc", false),
            (json!({"sort_target": "VERSION", "sort_order": "ASCEND"}), "bcda", false),
            (json!({"sort_target": "VALUE", "sort_order": "DESCEND", "keys_only": true}), "abcd", false),
            (json!({"sort_target": "VALUE", "sort_order": "ASCEND", "limit": 1}), "d", true),
            (json!({"sort_target": "VALUE", "limit": 1}), "b", true),
            (
                json!({"sort_target": "CREATE", "sort_order": "DESCEND", "max_create_revision": 4, "limit": 1}),
                "d",
                true,
            ),
            (json!({"min_mod_revision": 5, "limit": 2}), "ab", false),
            (json!({"min_create_revision": 3, "max_mod_revision": 5}), "bd", false),
        ] {
            let response = client.call("kv/range", merged(range("a", "z"), options.clone())).unwrap();
            let found =
                (keys_of(&response["kvs"]).concat(), response["more"] == true, number(&response["count"]));
            assert_eq!(found, (keys.to_owned(), more, 4), "{options}");
            let has_values = options["keys_only"].is_null();
            assert!(
                items(&response["kvs"]).iter().all(|kv| kv["value"].is_string() == has_values),
                "{options}"
            );
        }
    });
}

#[test]
fn earlier_revisions_are_readable_until_a_compaction() {
    by_both(|_, client| {
        let at =
            |revision: i64| client.call("kv/range", merged(range("a", "z"), json!({"revision": revision})));
        let compact = |revision: i64| client.call("kv/compaction", json!({"revision": revision}));
        client.put_key("a", "1");
        client.put_key("b", "1");
        client.call("kv/deleterange", key("a")).unwrap();
        for (wanted, keys) in [(1, ""), (2, "a"), (3, "ab"), (4, "b"), (-1, "b")] {
            let response = at(wanted).unwrap();
            assert_eq!((keys_of(&response["kvs"]).concat(), revision(&response)), (keys.to_owned(), 4));
        }
        let future = etcd_error(11, "mvcc: required revision is a future revision");
        assert_eq!([at(5), compact(5)], [future.clone(), future]);
        assert_eq!(revision(&compact(3).unwrap()), 4);
        let compacted = etcd_error(11, "mvcc: required revision has been compacted");
        assert_eq!([at(2), compact(3)], [compacted.clone(), compacted]);
        assert_eq!(keys_of(&at(3).unwrap()["kvs"]), ["a", "b"]);

        let ops =
            json!([{"request_put": key("c")}, {"request_range": merged(key("a"), json!({"revision": 3}))}]);
        assert_eq!(client.call("kv/txn", json!({"success": ops})).unwrap_err().code, 12);
        assert_eq!(client.all_keys(), ["b"]);
    });
}

#[test]
fn each_operation_of_a_transaction_has_the_revision_after_it() {
    by_both(|_, client| {
        client.put_key("a", "old");
        let nested = json!({
            "compare": [{"key": b64("a"), "target": "VALUE", "value": b64("old")}],
            "success": [{"request_range": key("a")}],
        });
        let ops = json!([
            {"request_delete_range": key("missing")},
            {"request_put": pair("a", "new")},
            {"request_range": merged(key("a"), json!({"revision": 2}))},
            {"request_txn": nested},
        ]);
        let request =
            json!({"compare": [{"key": b64("a"), "target": "VERSION", "version": 0}], "failure": ops});
        let response = client.call("kv/txn", request).unwrap();
        let read = |value, revision: &str, version: &str| {
            let metadata = json!({"create_revision": "2", "mod_revision": revision, "version": version});
            json!({"response_range": {"header": {"revision": "3"}, "kvs": [merged(pair("a", value), metadata)], "count": "1"}})
        };
        let expected = json!([
            {"response_delete_range": {"header": {"revision": "2"}}},
            {"response_put": {"header": {"revision": "3"}}},
            read("old", "2", "1"),
            {"response_txn": {"header": {}, "succeeded": true, "responses": [read("new", "3", "2")]}},
        ]);
        assert_eq!(
            (&response["responses"], &response["succeeded"], revision(&response)),
            (&expected, &Value::Null, 3)
        );
    });
}

#[test]
fn of_several_errors_a_request_gets_the_one_that_etcd_reports() {
    by_both(|_, client| {
        let put = |more: Value| json!({"request_put": merged(key("a"), more)});
        let (plain, kept) = (put(json!({})), put(json!({"value": b64("v"), "ignore_value": true})));
        let lost = json!({"ignore_value": true, "lease": 7});
        for (request, expected) in [
            (json!({"compare": [{}], "failure": vec![&kept; 129]}), "too many operations in txn request"),
            (
                json!({"success": [{"request_txn": {"success": vec![&kept; 128]}}]}),
                "too many operations in txn request",
            ),
            (
                json!({"success": vec![json!({"request_txn": {"compare": vec![range("a", "b"); 100]}}); 4]}),
                "too many operations in txn request",
            ),
            (json!({"compare": [{}], "success": [kept]}), "key is not provided"),
            (json!({"success": [{"request_range": {}}, kept]}), "key is not provided"),
            (
                json!({"success": [plain, plain], "failure": [kept, {"request_range": {}}]}),
                "value is provided",
            ),
            (json!({"success": [put(json!({"lease": 7, "ignore_lease": true}))]}), "lease is provided"),
            (json!({"success": [{}]}), "key not found"),
            (
                json!({"failure": [plain, {"request_delete_range": range("a", "b")}]}),
                "duplicate key given in txn request",
            ),
            (json!({"success": [put(lost.clone())]}), "key not found"),
        ] {
            assert_eq!(client.call("kv/txn", request.clone()), etcd_error(3, expected), "{request}");
        }
        assert_eq!(client.call("kv/put", merged(key("a"), lost)), etcd_error(5, "requested lease not found"));
        for method in ["kv/put", "kv/range", "kv/deleterange"] {
            assert_eq!(client.call(method, json!({})), etcd_error(3, "key is not provided"));
        }
        assert_eq!(
            client.call("kv/put", pair("a", &"v".repeat((1 << 20) + 1))),
            etcd_error(3, "request is too large")
        );
        let long = client.call("kv/put", key("a".repeat(100_000))).unwrap_err();
        assert!(long.code == 3 && long.message.contains("key_bytes"), "{long:?}");
        assert_eq!(client.put_key("a", ""), 2, "no request has written");
    });
}

#[test]
fn a_guard_or_a_node_in_the_way_is_a_failed_precondition() {
    by_both(|store, client| {
        let check =
            |app: Option<&spinney::Node>| app.map_or(Ok(()), |_| Err("/app is ≥ 100 % full".to_owned()));
        let _guard = store.guard("/app", check).wait().unwrap();
        store.set("/dir/_%value/file", "1").unwrap();
        for (name, reason) in [("/app/port", "/app is ≥ 100 % full"), ("/dir", "/dir/_%value is in the way")]
        {
            let error = client.call("kv/put", key(name)).unwrap_err();
            assert!(error.code == 9 && error.message.contains(reason), "{error:?}");
        }
        assert!(client.all_keys().is_empty());
    });
}

#[test]
fn the_keys_of_apisix_can_be_written() {
    by_both(|_, client| {
        let keys = ["consumers/", "consumers/amy", "consumers/amy/credentials/1", "routes/", "routes/1"];
        let keys = keys.map(|key| format!("/apisix/{key}"));
        keys.iter().for_each(|key| _ = client.put_key(key, "init_dir"));
        assert_eq!(client.all_keys(), keys);
    });
}

#[test]
fn one_range_may_exceed_the_buffers_but_a_transaction_cannot_multiply_it() {
    let (store, _running, address) = super::serve_with(|limits| limits.buffer_bytes = 100_000);
    let names: Vec<_> = (0..2_000).map(|n| format!("/many/{n:04}")).collect();
    for name in &names {
        store.set(name, "value").unwrap();
    }
    let (client, read) = (Client::grpc(address), json!({"request_range": range("/", "0")}));
    assert_eq!(client.all_keys(), names);

    let error = client.call("kv/txn", json!({"success": [read, read]})).unwrap_err();
    assert!(
        error.code == 8 && error.message.contains("buffer_bytes") && !error.message.contains("applied"),
        "{error:?}"
    );
    let error =
        client.call("kv/txn", json!({"success": [read, read, {"request_put": key("/a")}]})).unwrap_err();
    assert!(error.message.contains("was applied") && store.get("/a").is_ok(), "{error:?}");
}

#[cfg(feature = "testing")]
#[test]
fn only_serializable_reads_work_without_a_quorum() {
    use crate::support::cluster::start_cluster;
    use crate::support::wait_until;

    let timeout = std::time::Duration::from_millis(500);
    let cluster = start_cluster(2, move |builder| builder.request_timeout(timeout));
    wait_until("v3 is enabled", || cluster.store(0).enable_v3().is_ok());
    wait_until("a write within the timeout", || cluster.store(0).set("/a", "1").is_ok());
    let (_running, address) = crate::harness::serve(&cluster.store(0));
    let client = Client::grpc(address);
    cluster.stop(1);

    let local = merged(key("/a"), json!({"serializable": true}));
    assert_eq!(keys_of(&client.call("kv/range", local.clone()).unwrap()["kvs"]), ["/a"]);
    client.call("kv/txn", json!({"success": [{"request_range": local}]})).unwrap();
    let mixed = json!({"success": [{"request_range": local}], "failure": [{"request_range": key("/a")}]});
    for (method, request) in [("kv/range", key("/a")), ("kv/txn", mixed), ("kv/put", key("/a"))] {
        let result = client.call(method, request);
        assert!(
            [etcd_error(14, "no leader"), etcd_error(14, "request timed out")].contains(&result),
            "{result:?}"
        );
    }
}
