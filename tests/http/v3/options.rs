//! Configurable limits, unknown enum values, and gRPC's health service.

use std::time::Duration;

use serde_json::json;
use spinney::Store;
use spinney::http::Server;

use super::requests::{by_both, etcd_error, key, keys_of, merged, range, revision};
use super::serve_with;
use crate::harness::{self, manage};
use crate::support::v3_client::{Client, b64, items};

#[test]
fn an_idle_watch_gets_progress_at_the_configured_interval() {
    let (_store, _running, address) = serve_with(|limits| limits.v3_progress_interval = Duration::ZERO);
    let mut watch = Client::grpc(address).stream("watch");
    watch.send(json!({"create_request": {"key": b64("a"), "progress_notify": true}}));

    let created = watch.next().unwrap().unwrap();
    let progress = watch.next().unwrap().unwrap();
    assert_eq!(revision(&progress), revision(&created));
}

#[test]
fn a_token_expires_after_the_configured_lifetime() {
    for (seconds, extends, error) in [(0, false, Some(16)), (0, true, Some(16)), (u64::MAX, true, None)] {
        let (_store, _running, address) = serve_with(|limits| {
            limits.v3_token_lifetime = Duration::from_secs(seconds);
            limits.v3_extends_tokens = extends;
        });
        manage(address, "users/root", json!({"user": "root", "password": "root"}));
        manage(address, "enable", json!({}));

        let client = Client::grpc(address);
        let login = client.call("auth/authenticate", json!({"name": "root", "password": "root"})).unwrap();
        let read = client.with("token", login["token"].as_str().unwrap()).call("kv/range", key("a"));
        assert_eq!(read.err().map(|error| error.code), error);
    }
}

#[test]
#[ignore = "long"]
fn a_token_in_use_outlasts_its_lifetime() {
    let (_store, _running, address) = serve_with(|limits| limits.v3_token_lifetime = Duration::from_secs(5));
    manage(address, "users/root", json!({"user": "root", "password": "root"}));
    manage(address, "enable", json!({}));
    let client = Client::grpc(address);
    let login = client.call("auth/authenticate", json!({"name": "root", "password": "root"})).unwrap();
    let client = client.with("token", login["token"].as_str().unwrap());

    for _ in 0..60 {
        client.call("kv/range", key("a")).unwrap();
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn a_store_that_stays_open_to_guests_has_a_warning_while_it_is_served() {
    let (store, running, address) = serve_with(|_| {});
    manage(address, "users/root", json!({"user": "root", "password": "root"}));
    manage(address, "enable", json!({}));
    assert_eq!(store.status().warnings, [""; 0]);

    manage(address, "roles/guest", json!({"role": "guest", "grant": {"kv": {"write": ["/*"]}}}));
    assert!(store.status().warnings[0].starts_with("anyone can still change all keys"));
    let metrics = crate::support::http_client::Client::new(address).unwrap().call("GET", "/metrics", None);
    assert!(metrics.unwrap().text().contains("\nspinney_warnings 1\n"));

    drop(running);
    crate::support::wait_until("the warning ends", || store.status().warnings.is_empty());
}

#[test]
fn a_whole_number_may_have_a_fraction_of_zero() {
    let (_store, _running, address) = serve_with(|_| {});
    let grant = |ttl: f64| Client::json(address).call("lease/grant", json!({"TTL": ttl}));
    assert_eq!(grant(500.0).unwrap()["TTL"], "500");
    assert_eq!(grant(500.5).unwrap_err().code, 3);
}

#[test]
fn an_expired_token_only_renews_leases_and_ends_with_its_password_or_user() {
    let (store, _running, address) = serve_with(|limits| limits.v3_token_lifetime = Duration::ZERO);
    manage(address, "users/root", json!({"user": "root", "password": "root"}));
    manage(address, "users/amy", json!({"user": "amy", "password": "amy", "roles": ["root"]}));
    let root = Client::json(address).with("authorization", &format!("Basic {}", b64("root:root")));
    root.call("auth/enable", json!({})).unwrap();
    root.grant(1);

    // Like a restarted server, this one has never seen the token.
    let (_other, other) = harness::start(Server::new(store));
    let log_in = |password: &str| {
        let login = root.call("auth/authenticate", json!({"name": "amy", "password": password})).unwrap();
        Client::json(other).with("authorization", login["token"].as_str().unwrap())
    };
    let renew = |client: &Client| client.call("lease/keepalive", json!({"ID": 1}));
    let invalid = etcd_error(16, "invalid auth token");

    let amy = log_in("amy");
    assert_eq!(renew(&amy).unwrap()["TTL"], "3600");
    for method in ["kv/range", "kv/put", "lease/grant", "lease/revoke", "lease/timetolive", "auth/user/list"]
    {
        assert_eq!(amy.call(method, merged(key("a"), json!({"ID": 1}))), invalid, "{method}");
    }

    manage(address, "users/amy", json!({"user": "amy", "password": "amy"}));
    root.call("auth/user/changepw", json!({"name": "amy", "password": "amy"})).unwrap();
    assert_eq!(renew(&amy).unwrap()["TTL"], "3600");
    root.call("auth/user/changepw", json!({"name": "amy", "password": "new"})).unwrap();
    assert_eq!(renew(&amy), invalid);

    let amy = log_in("new");
    root.call("auth/user/delete", json!({"name": "amy"})).unwrap();
    assert_eq!(renew(&amy), invalid);
}

#[test]
fn unknown_enum_values_are_treated_as_in_etcd() {
    by_both(|_, client| {
        let first = client.put_key("a", "2");
        client.put_key("b", "1");

        let read = |options| client.call("kv/range", merged(range("a", "c"), options));
        let unsorted = read(json!({"sort_order": 9, "sort_target": "VALUE"})).unwrap();
        assert_eq!(keys_of(&unsorted["kvs"]), ["a", "b"]);
        assert_eq!(read(json!({"sort_target": -1})), etcd_error(3, "invalid sort option"));

        for (name, comparison, holds) in [
            ("a", json!({"result": 9, "target": "VALUE"}), true),
            ("missing", json!({"result": 9, "target": "VALUE"}), false),
            ("missing", json!({"result": 9, "target": "MOD"}), true),
            ("a", json!({"result": "EQUAL", "target": 9}), true),
            ("a", json!({"result": "GREATER", "target": 9}), false),
        ] {
            let request = json!({"compare": [merged(key(name), comparison)]});
            let response = client.call("kv/txn", request.clone()).unwrap();
            assert_eq!(response["succeeded"] == true, holds, "{request}");
        }

        let mut watch = client.stream("watch");
        watch.send(json!({"create_request": {"key": b64("a"), "start_revision": first, "filters": [9]}}));
        assert_eq!(watch.next().unwrap().unwrap()["created"], true);
        assert_eq!(items(&watch.next().unwrap().unwrap()["events"]).len(), 1);
    });
}

#[test]
fn the_health_service_responds_even_while_v3_is_off() {
    let (running, address) = harness::serve(&Store::in_memory());
    let client = Client::grpc(address);
    let check = |service| client.call("/grpc.health.v1.Health/Check", json!({"service": service}));
    assert_eq!(check(""), Ok(json!({"status": "SERVING"})));
    assert_eq!(check("other").unwrap_err().code, 5);

    let mut watches = Vec::new();
    for (service, status) in [("", "SERVING"), ("other", "SERVICE_UNKNOWN")] {
        let mut watch = client.stream("/grpc.health.v1.Health/Watch");
        watch.send(json!({"service": service}));
        watch.close();
        assert_eq!(watch.next(), Ok(Some(json!({"status": status}))));
        watches.push(watch);
    }

    running.stop();
    for mut watch in watches {
        assert!(watch.next().is_err());
    }
}
