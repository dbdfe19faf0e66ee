//! `/spinney/v1/verdict`, the hint in the response to a write, and the metrics about settings.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use spinney::Store;
use spinney::settings::Live;

use crate::harness::serve;
use crate::support::http_client::Client;
use crate::support::wait_until;

/// Follows `directory` as numbers. There is no guard, so a bad edit reaches the store.
fn follow(store: &Store, directory: &str) -> Live<BTreeMap<String, u32>> {
    store.set(format!("{directory}/pool"), 20).unwrap();
    store.settings(directory).start().wait().unwrap()
}

/// Polls until all verdicts are final, which can take several requests on a busy machine.
fn final_verdicts(client: &mut Client, target: &str) -> Value {
    let mut body = Value::Null;
    wait_until("the verdicts are final", || {
        let response = client.call("GET", &format!("/spinney/v1/verdict{target}"), None).unwrap();
        assert_eq!(response.head.status, 200, "{}", response.text());
        body = serde_json::from_slice(&response.body).unwrap();
        body["verdicts"].as_array().unwrap().iter().all(|verdict| verdict["is_final"] == true)
    });
    body
}

#[cfg(feature = "connect")]
fn connect(address: std::net::SocketAddr, name: &str) -> Store {
    let connector = Store::connector([format!("http://{address}")]).name(name);
    connector.request_timeout(crate::support::http_client::HANG_TIMEOUT).connect().unwrap()
}

#[cfg(feature = "connect")]
fn overview(client: &mut Client, directory: &str) -> Value {
    let response = client.call("GET", &format!("/spinney/v1/settings{directory}"), None).unwrap();
    serde_json::from_slice(&response.body).unwrap()
}

/// Sends a write that requests a hint, and returns the hint.
fn hint(client: &mut Client, method: &str, target: &str, body: &str) -> String {
    client.send(method, target, &[("X-Spinney-Verdict", "ask")], Some(body.as_bytes())).unwrap();
    client.read_response(method).unwrap().head.header("X-Spinney-Verdict").unwrap().to_owned()
}

#[test]
fn the_hint_of_a_write_leads_to_its_verdict() {
    let store = Store::in_memory();
    let _app = follow(&store, "/app");
    let (_server, address) = serve(&store);
    let mut client = Client::new(address).unwrap();

    let body =
        json!({"operations": [{"set": "/app/pool", "value": "2O"}, {"set": "/app/size", "value": "1"}]});
    let query = hint(&mut client, "POST", "/spinney/v1/txn", &body.to_string());
    let verdict = &final_verdicts(&mut client, &format!("/?{query}"))["verdicts"][0];
    assert_eq!(query, format!("previous={}&index={}", verdict["previous"], verdict["index"]));
    assert_eq!(verdict["refusing"], 1);
    assert_eq!(verdict["refusals"][0]["key"], "/app/pool");

    let query =
        hint(&mut client, "POST", &format!("/spinney/v1/revert/app?index={}", verdict["previous"]), "");
    assert_eq!(final_verdicts(&mut client, &format!("/app/pool?{query}"))["verdicts"][0]["applied"], 1);

    assert_eq!(hint(&mut client, "PUT", "/v2/keys/apple?value=1", ""), "none");
    let unasked = client.call("PUT", "/v2/keys/app/pool", Some("value=1")).unwrap();
    assert_eq!(unasked.head.header("X-Spinney-Verdict"), None);
}

#[test]
fn invalid_requests_are_refused() {
    let (_server, address) = serve(&Store::in_memory());
    let mut client = Client::new(address).unwrap();
    for (query, code) in [("", 203), ("index=x", 203), ("index=1&previous=1", 209), ("index=999999", 209)] {
        let text = client.call("GET", &format!("/spinney/v1/verdict/app?{query}"), None).unwrap().text();
        assert!(text.starts_with(&format!("{{\"errorCode\":{code},")), "{query}: {text}");
    }
    assert_eq!(client.call("POST", "/spinney/v1/verdict/app?index=1", None).unwrap().head.status, 405);
}

#[test]
fn a_user_gets_only_the_verdicts_of_directories_that_it_may_wholly_read() {
    let store = Store::in_memory();
    let _replicas = [follow(&store, "/app"), follow(&store, "/private")];
    let (_server, address) = serve(&store);
    let mut client = Client::new(address).unwrap();
    let read = ["/app/*", "/private", "/private/pool"];
    for (path, body) in [
        ("users/root", json!({"user": "root", "password": "root"})),
        ("roles/guest", json!({"role": "guest", "permissions": {"kv": {"read": read, "write": []}}})),
        ("enable", json!({})),
    ] {
        let response = client.call("PUT", &format!("/v2/auth/{path}"), Some(&body.to_string())).unwrap();
        assert!(response.head.status < 300, "{}", response.text());
    }

    let index = store.txn().set("/app/pool", "x").set("/private/pool", "x").commit().unwrap()[1].index();
    let body = final_verdicts(&mut client, &format!("/?index={index}"));
    assert_eq!(body["verdicts"][0]["directory"], "/app");
    assert!(body["is_incomplete"] == true && !body.to_string().contains("private"), "{body}");
    for key in ["/private", "/private/pool", "/no-settings"] {
        let response = client.call("GET", &format!("/spinney/v1/verdict{key}?index={index}"), None).unwrap();
        assert_eq!(response.head.status, 401, "{key}");
    }
}

#[cfg(feature = "testing")]
#[test]
fn a_member_responds_for_an_edit_that_was_just_made_through_another() {
    use crate::support::cluster::{start_cluster, wait_for_leader};

    let cluster = start_cluster(3, |builder| builder);
    let leader = wait_for_leader(&cluster);
    let _app = follow(&cluster.store(leader), "/app");
    let (_server, address) = serve(&cluster.store((leader + 1) % 3));
    let mut client = Client::new(address).unwrap();
    for pool in 0..10 {
        let index = crate::support::retry_while_locked(|| cluster.store(leader).set("/app/pool", pool))
            .unwrap()
            .index();
        let body = final_verdicts(&mut client, &format!("/app?index={index}"));
        assert_eq!(body["verdicts"][0]["index"], index.get(), "{body}");
    }
}

#[test]
fn metrics_count_refusing_replicas_without_naming_their_directory() {
    let store = Store::in_memory();
    let _replicas = [follow(&store, "/app"), follow(&store, "/private")];
    let (_server, address) = serve(&store);
    let mut client = Client::new(address).unwrap();
    for (value, refusing) in [("2O", 1), ("20", 0)] {
        store.set("/private/pool", value).unwrap();
        wait_until(format_args!("{refusing} of 2 replicas refuse"), || {
            let metrics = client.call("GET", "/metrics", None).unwrap().text();
            assert!(!metrics.contains("private"));
            metrics.contains("\nspinney_settings_replicas 2\n")
                && metrics.contains(&format!("\nspinney_settings_replicas_refusing {refusing}\n"))
        });
    }
}

#[cfg(feature = "connect")]
#[test]
fn a_guard_of_other_settings_does_not_keep_a_refused_edit_but_one_of_the_same_keys_does() {
    let store = Store::in_memory();
    let _unguarded = follow(&store, "/plain");
    store.txn().set("/app/pool", 1).set("/other/pool", 1).commit().unwrap();
    let (_server, address) = serve(&store);
    let mut client = Client::new(address).unwrap();
    let mirror = connect(address, "web-1");
    let _guarded = ["/app", "/other"]
        .map(|dir| mirror.settings::<BTreeMap<String, u32>>(dir).guard().start().wait().unwrap());
    wait_until("the mirror is known", || {
        ["/app", "/other"].iter().all(|dir| overview(&mut client, dir)["replicas"][0]["has_guard"] == true)
    });

    let edit = store.txn().set("/app/pool", "x").set("/other/pool", 2).set("/plain/pool", "x");
    let target = format!("/?index={}", edit.commit().unwrap()[0].index());
    let verdicts = final_verdicts(&mut client, &target)["verdicts"].take();
    assert_eq!([0, 1, 2].map(|position| &verdicts[position]["take_back"]), [true, false, false]);
    assert_eq!(verdicts[0]["lagging"][0]["names"], json!(["web-1"]));
    assert_eq!(verdicts[2]["stays_because"], "no replica that refuses it has a guard");

    let newer = connect(address, "web-2");
    let _texts = newer.settings::<BTreeMap<String, String>>("/app").guard().start().wait().unwrap();
    wait_until("the edit is meant for the newer version", || {
        let verdict = &final_verdicts(&mut client, &target)["verdicts"][0];
        verdict["take_back"] == false
            && verdict["stays_because"] == "another replica with a guard may have applied it"
    });
}

#[cfg(all(feature = "connect", feature = "settings-file"))]
#[test]
fn the_mirror_with_a_misspelt_key_is_named_and_a_large_group_only_in_part() {
    #[derive(serde::Deserialize)]
    struct App {
        #[serde(rename = "pool")]
        _pool: Option<u32>,
    }
    let (_server, address) = serve(&Store::in_memory());
    let mut client = Client::new(address).unwrap();
    let directory = crate::support::directory();
    let _replicas = Vec::from_iter((10..22).map(|number| {
        let path = directory.path().join(format!("{number}.json"));
        std::fs::write(&path, if number == 21 { r#"{"pol": 1}"# } else { r#"{"pool": 1}"# }).unwrap();
        let mirror = connect(address, &format!("web-{number}"));
        let settings = mirror.settings::<App>("/app").file(path, |text| serde_json::from_str::<Value>(text));
        (settings.start().wait().unwrap(), mirror)
    }));

    wait_until("all mirrors are known", || overview(&mut client, "/app")["replicas"][0]["mirrors"] == 12);
    let overview = overview(&mut client, "/app");
    assert_eq!(overview["replicas"][0]["names"].as_array().unwrap().len(), 10);
    assert_eq!(overview["unknown_local"][0]["replicas"][0]["names"], json!(["web-21"]));
}
