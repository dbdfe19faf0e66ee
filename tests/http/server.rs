//! The API of `Server`: runtimes, listeners, names, CORS, metrics and shutdown.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::thread;

use crate::harness;
use crate::support::addresses::listener;
use crate::support::http_client::{Client, Response};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use spinney::Store;
use spinney::http::{Cors, Server};
use tower_service::Service;

#[test]
fn run_serves_on_the_callers_runtime_until_its_future_completes() {
    let listener = listener();
    let address = listener.local_addr().unwrap();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let serving = thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let until = async move {
            let _ = stopped.await;
        };
        runtime.block_on(Server::new(Store::in_memory()).listen(listener).run(until))
    });
    let mut client = Client::new(address).unwrap();
    assert_eq!(client.call("PUT", "/v2/keys/a", Some("value=1")).unwrap().head.status, 201);
    let mut watch = Client::new(address).unwrap();
    watch.send("GET", "/v2/keys/a?wait=true", &[], None).unwrap();
    assert_eq!(watch.head().unwrap().status, 200);
    stop.send(()).unwrap();
    serving.join().unwrap().unwrap();
    assert!(watch.chunk().is_err(), "the response is aborted, not complete");
    assert!(client.is_closed());
}

/// A failed start drops the server's own runtimes, which tokio forbids for its runtimes in an async context.
#[test]
fn start_and_stop_work_within_another_runtime() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        assert!(Server::new(Store::in_memory()).start().is_err());
        let running = Server::new(Store::in_memory()).listen(listener()).start().unwrap();
        let mut client = Client::new(running.addresses()[0]).unwrap();
        assert_eq!(client.call("GET", "/version", None).unwrap().head.status, 200);
        running.stop();
    });
}

#[test]
fn wait_returns_after_a_stopper_has_stopped_the_server() {
    let running = Server::new(Store::in_memory()).listen(listener()).start().unwrap();
    let stopper = running.stopper();
    let waiting = thread::spawn(move || running.wait());
    stopper.stop();
    stopper.stop();
    waiting.join().unwrap();
}

#[test]
fn a_server_without_listeners_does_not_start() {
    let error = Server::new(Store::in_memory()).start().unwrap_err();
    assert_eq!(
        (error.kind(), &*error.to_string()),
        (ErrorKind::InvalidInput, "there is no listener to serve on")
    );
}

#[test]
fn a_server_serves_on_all_listeners() {
    let (one, two) = (listener(), listener());
    let server = Server::new(Store::in_memory()).listen(one).listen(two).name("m1");
    let running = server.peer_urls(["http://127.0.0.1:7001"]).start().unwrap();
    let [one, two] = running.addresses() else { panic!() };
    for address in [one, two] {
        let response = Client::new(*address).unwrap().call("GET", "/v2/members", None).unwrap();
        let expected = format!(
            "{{\"members\":[{{\"id\":\"1\",\"name\":\"m1\",\"peerURLs\":[\"http://127.0.0.1:7001\"],\
             \"clientURLs\":[\"http://{one}\",\"http://{two}\"]}}]}}\n"
        );
        assert_eq!(response.text(), expected);
    }
    let server = Server::new(Store::in_memory()).client_urls(["http://z:2", "http://a:1"]);
    let (_running, address) = harness::start(server);
    let response = Client::new(address).unwrap().call("GET", "/v2/machines", None).unwrap();
    assert_eq!(response.text(), "http://a:1, http://z:2");
}

#[test]
fn responses_have_cors_headers_only_for_listed_origins() {
    let cors = Cors::Origins(vec!["http://a.example".to_owned()]);
    let (_running, address) = harness::start(Server::new(Store::in_memory()).cors(cors));
    let mut client = Client::new(address).unwrap();
    for (origin, expected) in
        [(Some("http://a.example"), Some("http://a.example")), (Some("http://b"), None), (None, None)]
    {
        for method in ["GET", "OPTIONS"] {
            let headers: Vec<_> = origin.map(|origin| ("Origin", origin)).into_iter().collect();
            client.send(method, "/version", &headers, None).unwrap();
            let response = client.read_response(method).unwrap();
            assert_eq!(response.head.status, if origin == expected { 200 } else { 403 });
            assert_eq!(response.head.header("Access-Control-Allow-Origin"), expected, "{method} {origin:?}");
            assert_eq!(response.head.header("Access-Control-Allow-Methods").is_some(), expected.is_some());
        }
    }
}

#[test]
fn pages_of_other_origins_cannot_write_by_default() {
    let (_running, address) = harness::start(Server::new(Store::in_memory()));
    let mut client = Client::new(address).unwrap();
    for (origin, status) in [("http://elsewhere", 403), ("http://localhost", 201)] {
        client.send("PUT", "/v2/keys/a?value=1", &[("Origin", origin)], None).unwrap();
        let response = client.read_response("PUT").unwrap();
        assert_eq!(response.head.status, status, "{origin}: {}", response.text());
        assert_eq!(response.head.header("Access-Control-Allow-Origin"), None);
    }
}

#[test]
fn the_router_can_be_merged_into_an_axum_application() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let store = Store::in_memory();
        let mut application = axum::Router::new()
            .route("/hello", axum::routing::get(|| async { "hello" }))
            .merge(Server::new(store.clone()).router());
        for (target, expected) in
            [("/hello", StatusCode::OK), ("/v2/keys/a", StatusCode::NOT_FOUND), ("/version", StatusCode::OK)]
        {
            let request = Request::get(target).body(Body::empty()).unwrap();
            assert_eq!(application.call(request).await.unwrap().status(), expected, "{target}");
        }
        let request = Request::put("/v2/keys/a?value=1").body(Body::empty()).unwrap();
        assert_eq!(application.call(request).await.unwrap().status(), StatusCode::CREATED);
        assert_eq!(store.get("/a").unwrap().text(), Some("1"));
    });
}

/// Otherwise, the graceful shutdown of an axum application would never end.
#[test]
fn closing_the_store_ends_the_watches_of_a_router() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let store = Store::in_memory();
        let mut application = Server::new(store.clone()).router();
        let request = Request::get("/v2/keys/a?wait=true").body(Body::empty()).unwrap();
        let response = application.call(request).await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        store.close();
        axum::body::to_bytes(response.into_body(), 1000).await.expect_err("there was no event");
    });
}

#[test]
fn metrics_count_requests_and_report_the_store() {
    let store = Store::in_memory();
    let (_running, address) = harness::serve(&store);
    let mut client = Client::new(address).unwrap();
    client.call("PUT", "/v2/keys/a", Some("value=1")).unwrap();
    client.call("GET", "/v2/keys/nothing", None).unwrap();
    let metrics = client.call("GET", "/metrics", None).unwrap();
    assert!(metrics.head.header("Content-Type").unwrap().starts_with("text/plain; version=0.0.4"));
    for line in [
        "spinney_http_requests_total{code=\"201\",method=\"PUT\"} 1",
        "spinney_http_requests_total{code=\"404\",method=\"GET\"} 1",
        "spinney_index 4",
        "spinney_files 1",
        "# TYPE spinney_watchers gauge",
        "etcd_server_has_leader 1",
        "# TYPE etcd_server_version gauge",
        "etcd_server_leader_changes_seen_total 1",
        "etcd_server_proposals_pending 0",
        "etcd_http_received_total{method=\"GET\"} 1",
        "etcd_http_failed_total{code=\"404\",method=\"GET\"} 1",
        "etcd_http_successful_duration_seconds_count{method=\"PUT\"} 1",
        "etcd_debugging_store_writes_total{action=\"set\"} 1",
    ] {
        assert!(metrics.text().lines().any(|other| other == line), "{line}\n{}", metrics.text());
    }
    for method in ["HEAD", "POST", "ODD"] {
        assert_eq!(client.call(method, "/metrics", None).unwrap().head.status, 200, "{method}");
    }
}

/// A full store refuses writes, so it is not healthy.
#[test]
fn a_full_store_is_not_healthy() {
    let store = Store::builder().tree_bytes(1).open().unwrap();
    let (_running, address) = harness::serve(&store);
    let mut client = Client::new(address).unwrap();
    let response = client.call("GET", "/health", None).unwrap();
    assert_eq!((response.head.status, &*response.text()), (200, "{\"health\":\"true\"}"));
    client.call("PUT", "/v2/keys/a", Some("value=1")).unwrap();
    let response = client.call("GET", "/health", None).unwrap();
    let reason = "the tree is full (option `tree_bytes`): only deletes are accepted";
    let unhealthy = format!("{{\"health\":\"false\",\"reason\":\"{reason}\"}}\n");
    assert_eq!((response.head.status, &*response.text()), (503, &*unhealthy));
    let response = client.call("PUT", "/v2/keys/b", Some("value=1")).unwrap();
    assert_eq!(response.head.status, 500);
    assert!(
        response
            .text()
            .starts_with("{\"errorCode\":300,\"message\":\"Raft Internal Error\",\"cause\":\"no space: ")
    );
    let metrics = client.call("GET", "/metrics", None).unwrap().text();
    assert!(metrics.contains("\nspinney_writes_refused_total{reason=\"no_space\"} 1\n"), "{metrics}");
}

/// Sends a request without a body that has these headers, and no others.
fn send(address: SocketAddr, request: &str, headers: &str) -> Response {
    let mut client = Client::new(address).unwrap();
    client.send_raw(format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).unwrap();
    client.read_response("GET").unwrap()
}

#[test]
fn a_page_that_rebinds_its_name_is_refused_by_the_host_whitelist() {
    let store = Store::in_memory();
    let server = || Server::new(store.clone()).host_whitelist(["localhost", "127.0.0.1"]);
    let (_running, address) = harness::start(server());
    for request in ["PUT /v2/keys/a?value=1", "GET /spinney/v1/snapshot", "OPTIONS /v2/keys", "GET /health"] {
        let response =
            send(address, request, "Host: other.example:2379\r\nOrigin: http://other.example:2379");
        assert_eq!(response.head.status, 421, "{request}");
        assert!(
            response.text().contains("\"other.example\"") && response.text().contains("`host_whitelist`")
        );
    }
    assert!(store.get("/a").is_err());
    let own = "Host: localhost:2379\r\nOrigin: http://localhost:2379";
    assert_eq!(send(address, "PUT /v2/keys/a?value=1", own).head.status, 201);

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for (host, status) in [("other.example", 421), ("127.0.0.1:80", 200)] {
        let request = Request::get("/v2/keys/a").header("Host", host).body(Body::empty()).unwrap();
        assert_eq!(runtime.block_on(server().router().call(request)).unwrap().status(), status, "{host}");
    }
}

#[test]
fn the_snapshot_is_closed_to_pages_that_are_not_listed_by_name() {
    let listed = Cors::Origins(vec!["http://a.example".to_owned()]);
    for (cors, origin, status, allowed) in [
        (Cors::Any, "\r\nOrigin: http://a.example", 403, None),
        (Cors::Any, "\r\nOrigin: null", 403, None),
        (Cors::Any, "\r\nOrigin: http://localhost", 200, None),
        (Cors::Any, "", 200, None),
        (listed.clone(), "\r\nOrigin: http://b.example", 403, None),
        (listed, "\r\nOrigin: http://a.example", 200, Some("http://a.example")),
    ] {
        let (_running, address) = harness::start(Server::new(Store::in_memory()).cors(cors));
        for request in
            ["GET /spinney/v1/snapshot", "GET /spinney/v1/snapsho%74", "OPTIONS /spinney/v1/snapshot"]
        {
            let head = send(address, request, &format!("Host: localhost{origin}")).head;
            let found = (head.status, head.header("Access-Control-Allow-Origin"));
            assert_eq!(found, (status, allowed), "{request} {origin}");
        }
    }
}

#[test]
fn all_other_routes_are_open_to_any_page() {
    let (_running, address) = harness::serve(&Store::in_memory());
    let own = ["history", "revert", "settings", "txn", "leader", "status"]
        .map(|name| format!("/spinney/v1/{name}"));
    let of_etcd = [
        "/v2/keys",
        "/v2/members",
        "/v2/auth/users",
        "/v2/stats/self",
        "/health",
        "/metrics",
        "/none",
        "//a",
    ];
    for path in own.iter().map(String::as_str).chain(of_etcd) {
        let head = send(address, &format!("GET {path}"), "Host: localhost\r\nOrigin: http://a.example").head;
        assert_ne!(head.status, 403, "{path}");
        assert_eq!(head.header("Access-Control-Allow-Origin"), Some("*"), "{path}");
    }
}

#[test]
fn by_default_a_loopback_listener_serves_no_foreign_host_or_origin() {
    let server = Server::new(Store::in_memory()).client_urls(["http://db.example:2379"]);
    let (_running, address) = harness::start(server);
    let nginx = include_str!("../../examples/deploy/nginx.conf");
    assert!(nginx.contains("proxy_set_header Sec-Spinney-Host-Checked 1;"));
    for (headers, status) in [
        ("Host: localhost:1", 200),
        ("Host: 127.0.0.1:1", 200),
        ("Host: db.example", 200),
        ("Host: other.example\r\nSec-Spinney-Host-Checked: 1", 200),
        ("Host: other.example", 421),
        // A page can set these headers.
        ("Host: other.example\r\nX-Forwarded-For: 127.0.0.1\r\nX-Spinney-Same-Origin: 1", 421),
        ("Host: localhost\r\nOrigin: http://other.example", 403),
    ] {
        for request in ["GET /v2/keys", "GET /v2/auth/users", "GET /spinney/v1/snapshot"] {
            assert_eq!(send(address, request, headers).head.status, status, "{request} {headers}");
        }
    }
}
