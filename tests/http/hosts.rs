//! The hosts that a server accepts without a list. The rule is the same for all listeners.

use std::net::SocketAddr;

use axum::body::Body;
use axum::http::Request;
use serde_json::json;
use spinney::Store;
use spinney::http::Server;
use tower_service::Service as _;

use crate::harness::{self, basic, manage};
use crate::support::http_client::Client;

const REFUSED: u16 = 421;

fn status(address: SocketAddr, target: &str, host: &str, header: &str) -> u16 {
    let mut client = Client::new(address).unwrap();
    let head = format!("GET {target} HTTP/1.1\r\nHost: {host}:2379\r\n{header}");
    client.send_raw(format!("{}\r\n\r\n", head.trim_end()).as_bytes()).unwrap();
    client.head().unwrap().status
}

#[test]
fn only_names_that_a_foreign_site_can_have_are_refused() {
    let (_running, address) =
        harness::start(Server::new(Store::in_memory()).client_urls(["http://db.example.com:1"]));
    let own = ["DB.example.com", "db.example.com.", "10.0.0.1", "[::1]", "LocalHost.", "app.localhost"];
    let private = ["spinney", "my_db", "db.LOCAL", "host.docker.internal", "db.prod.svc", "db.home.arpa"];
    for host in own.into_iter().chain(private) {
        assert_eq!(status(address, "/v2/keys", host, ""), 200, "{host}");
    }
    let similar =
        ["localhost.example", "127.0.0.1.example", "a.db.example.com", "db.svc.example", "a.nonlocal"];
    for host in similar.into_iter().chain(["other.example", "other.example."]) {
        assert_eq!(status(address, "/v2/keys", host, ""), REFUSED, "{host}");
    }
}

#[test]
fn only_a_header_that_no_page_can_send_excuses_a_foreign_host() {
    let (_running, address) = harness::serve(&Store::in_memory());
    for (header, expected) in [
        ("Connection: Upgrade\r\nUpgrade: spinney-mirror/3", 200),
        ("Connection: Upgrade\r\nUpgrade: websocket", REFUSED),
        ("Content-Type: application/grpc", REFUSED),
        ("User-Agent: spinney/1", REFUSED),
        // Without authentication, any credentials would do.
        (&format!("Authorization: {}", basic("any:any")), REFUSED),
    ] {
        assert_eq!(status(address, "/v2/keys", "other.example", header), expected, "{header}");
    }
}

#[test]
fn with_authentication_only_guests_need_a_known_host() {
    let (_running, address) = harness::serve(&Store::in_memory());
    manage(address, "users/root", json!({"user": "root", "password": "root"}));
    manage(address, "enable", json!({}));
    let statuses = || {
        [String::new(), basic("root:root"), basic("root:wrong"), "token".to_owned()]
            .map(|user| status(address, "/v2/keys/", "other.example", &format!("Authorization: {user}")))
    };
    assert_eq!(statuses(), [401, 200, 401, 401]);
    assert_eq!(status(address, "/v2/machines", "other.example", ""), 200);

    manage(address, "roles/guest", json!({"role": "guest", "grant": {"kv": {"read": ["/*"]}}}));
    assert_eq!(statuses(), [REFUSED, 200, 401, 401]);
}

#[cfg(feature = "cluster")]
#[test]
fn a_name_that_only_the_member_advertises_is_accepted() {
    let directory = crate::support::directory();
    let builder = crate::support::small_builder().dir(directory.path()).member("a");
    let store = builder.listen("127.0.0.1:0").client_url("http://a.example.com:2379").open().unwrap();
    let (_running, address) = harness::serve(&store);
    crate::support::wait_until("the name", || status(address, "/version", "a.example.com", "") == 200);
    assert_eq!(status(address, "/version", "other.example", ""), REFUSED);
}

#[test]
fn a_router_accepts_all_hosts_because_it_may_be_served_over_tls() {
    let request = Request::get("/v2/keys").header("Host", "other.example").body(Body::empty()).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let response = runtime.block_on(Server::new(Store::in_memory()).router().call(request));
    assert_eq!(response.unwrap().status(), 200);
}
