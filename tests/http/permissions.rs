//! Authorization by password: the requests that each user may send, on all routes.

use std::net::SocketAddr;

use serde_json::json;
use spinney::Store;
use spinney::http::Running;

use crate::harness::{basic, call_as, manage, serve};

const UNAUTHORIZED: u16 = 401;

/// Server with the users `root` and `amy`. Amy may read and write `/app/*` and the directory `/exact` itself, and
/// read `/public/*`. Guests may read `/public/*`.
struct Protected {
    store: Store,
    address: SocketAddr,
    _running: Running,
}

impl Protected {
    fn start() -> Self {
        let store = Store::in_memory();
        for key in ["/app/a", "/apple", "/exact/a", "/exactly", "/public/a"] {
            store.set(key, 1).unwrap();
        }
        let (running, address) = serve(&store);
        let app = json!({"read": ["/app/*", "/exact", "/public/*"], "write": ["/app/*", "/exact"]});
        manage(address, "roles/app", json!({"role": "app", "permissions": {"kv": app}}));
        let guest = json!({"read": ["/public/*"]});
        manage(address, "roles/guest", json!({"role": "guest", "permissions": {"kv": guest}}));
        manage(address, "users/root", json!({"user": "root", "password": "root"}));
        manage(address, "users/amy", json!({"user": "amy", "password": "amy", "roles": ["app"]}));
        manage(address, "enable", json!({}));
        Self { store, address, _running: running }
    }

    /// Sends a request such as `GET /version`, and returns the status of the response.
    fn status(&self, authorization: &str, request: &str) -> u16 {
        let (method, target) = request.split_once(' ').unwrap();
        call_as(self.address, authorization, method, target, None).0
    }
}

#[test]
fn requests_beyond_the_roles_of_a_user_are_refused_and_change_nothing() {
    let server = Protected::start();
    let (amy, index) = (basic("amy:amy"), server.store.index());
    assert_eq!(server.status(&amy, "GET /v2/keys/exact"), 200);
    for user in [amy.as_str(), ""] {
        assert_eq!(server.status(user, "GET /v2/keys/public/a"), 200);
        for request in [
            // Read permission does not imply write permission.
            "PUT /v2/keys/public/a",
            "POST /v2/keys/public/queue",
            "DELETE /v2/keys/public/a",
            // Similar names do not match a pattern.
            "GET /v2/keys/apple",
            "GET /v2/keys/exactly",
            // The permission for a directory does not cover its content.
            "GET /v2/keys/exact/a",
            "GET /v2/keys/exact?recursive=true",
            "DELETE /v2/keys/exact?recursive=true",
            "GET /spinney/v1/settings/exact",
            "GET /spinney/v1/queues/exact",
            "GET /spinney/v1/tasks/exact",
            "POST /spinney/v1/tasks/exact?cancel=a",
            "POST /spinney/v1/tasks/public?retry_failed=true",
            &format!("POST /spinney/v1/revert/exact?index={index}"),
            // These need the role `root`.
            "GET /v2/auth/users",
            "GET /v2/auth/roles/app",
            "PUT /v2/auth/users/amy",
            "DELETE /v2/auth/enable",
            "POST /v2/members",
            "PUT /v2/members/1",
            "DELETE /v2/members/1",
            "PUT /spinney/v1/leader",
            "GET /spinney/v1/snapshot",
        ] {
            assert_eq!(server.status(user, request), UNAUTHORIZED, "{user:?}: {request}");
        }
        for transaction in [
            json!({"operations": [{"remove": "/exact", "recursive": true}]}),
            json!({"operations": [{"set": "/public/a", "value": "2"}], "dry_run": true}),
        ] {
            let (status, _) =
                call_as(server.address, user, "POST", "/spinney/v1/txn", Some(transaction.clone()));
            assert_eq!(status, UNAUTHORIZED, "{user:?}: {transaction}");
        }
    }
    assert_eq!(server.store.index(), index);
}

#[test]
fn invalid_credentials_lack_even_the_permissions_of_guests() {
    let server = Protected::start();
    for invalid in ["Bearer root", "Basic !", &basic("root"), &basic("root:"), &basic("bob:root")] {
        for request in ["GET /v2/keys/public/a", "GET /v2/auth/users"] {
            assert_eq!(server.status(invalid, request), UNAUTHORIZED, "{invalid}: {request}");
        }
    }
}

#[test]
fn a_revoked_permission_and_a_replaced_password_end_at_once() {
    let server = Protected::start();
    let amy = basic("amy:amy");
    assert_eq!(server.status(&amy, "PUT /v2/keys/app/a"), 200);
    manage(server.address, "roles/app", json!({"role": "app", "revoke": {"kv": {"write": ["/app/*"]}}}));
    assert_eq!(server.status(&amy, "PUT /v2/keys/app/a"), UNAUTHORIZED);

    assert_eq!(server.status(&amy, "GET /v2/keys/app/a"), 200);
    manage(server.address, "users/amy", json!({"user": "amy", "password": "new"}));
    assert_eq!(server.status(&amy, "GET /v2/keys/app/a"), UNAUTHORIZED);
    assert_eq!(server.status(&basic("amy:new"), "GET /v2/keys/app/a"), 200);
}

#[test]
fn guests_start_without_permissions_and_the_usual_revocation_succeeds() {
    let store = Store::in_memory();
    store.set("/a", 1).unwrap();
    let (_running, address) = serve(&store);
    manage(address, "users/root", json!({"user": "root", "password": "root"}));
    manage(address, "enable", json!({}));
    for method in ["GET", "PUT", "DELETE"] {
        let (status, error) = call_as(address, "", method, "/v2/keys/a", None);
        assert_eq!(status, UNAUTHORIZED);
        assert!(error["cause"].as_str().unwrap().contains("the role guest"), "{error}");
    }

    let revoke = |kv| json!({"role": "guest", "revoke": {"kv": kv}});
    manage(address, "roles/guest", revoke(json!({"write": ["/*"]})));
    manage(address, "roles/guest", revoke(json!({"read": ["/*"]})));
    let mistyped = Some(revoke(json!({"read": ["/public"]})));
    assert_eq!(call_as(address, &basic("root:root"), "PUT", "/v2/auth/roles/guest", mistyped).0, 400);
}

#[test]
fn a_permission_on_one_key_covers_no_subtree() {
    let server = Protected::start();
    let grant = json!({"read": ["/exact"], "write": ["/exact", "/apple"]});
    manage(server.address, "roles/guest", json!({"role": "guest", "grant": {"kv": grant}}));
    for user in [basic("amy:amy").as_str(), ""] {
        for request in [
            "GET /v2/keys/exact?recursive=true",
            "GET /v2/keys/exact?recursive=true&wait=true&waitIndex=1",
            "GET /spinney/v1/history/exact?recursive=true",
            "DELETE /v2/keys/exact?recursive=true",
            // The keys in a directory expire with it.
            "PUT /v2/keys/exact?dir=true&prevExist=true&ttl=1",
            "PUT /v2/keys/exact?prevExist=true&ttl=1",
        ] {
            assert_eq!(server.status(user, request), UNAUTHORIZED, "{user:?}: {request}");
        }
    }
    assert_eq!(server.status("", "PUT /v2/keys/apple?prevExist=true&ttl=100&refresh=true"), 200);
    assert_eq!(server.status(&basic("amy:amy"), "PUT /v2/keys/app/?dir=true&prevExist=true&ttl=100"), 200);
}

#[test]
fn a_user_who_may_only_write_learns_no_value() {
    let server = Protected::start();
    manage(server.address, "roles/app", json!({"role": "app", "grant": {"kv": {"write": ["/drop/*"]}}}));
    let call = |method, target: &str, body| {
        server.store.set("/drop/a", "hunter2").unwrap();
        let (status, response) = call_as(server.address, &basic("amy:amy"), method, target, body);
        assert!(!response.to_string().contains("hunter2"), "{method} {target}: {response}");
        status
    };
    for (method, query, status) in [
        ("PUT", "value=1", 200),
        ("PUT", "refresh=true&ttl=100", 200),
        ("PUT", "value=1&prevIndex=1", 412),
        ("DELETE", "", 200),
        // Even the status would tell whether a guess is right.
        ("PUT", "value=1&prevValue=guess", UNAUTHORIZED),
        ("PUT", "value=1&prevValue=hunter2", UNAUTHORIZED),
        ("DELETE", "prevValue=guess", UNAUTHORIZED),
    ] {
        assert_eq!(call(method, &format!("/v2/keys/drop/a?{query}"), None), status, "{method} {query}");
    }
    let transaction = json!({"operations": [{"set": "/drop/a", "value": "1"}]});
    assert_eq!(call("POST", "/spinney/v1/txn", Some(transaction)), 200);
}

#[test]
fn a_removed_role_leaves_no_trace_on_its_users() {
    let server = Protected::start();
    let root = basic("root:root");
    assert_eq!(server.status(&root, "DELETE /v2/auth/roles/app"), 200);
    assert_eq!(
        call_as(server.address, &root, "GET", "/v2/auth/users/amy", None),
        (200, json!({"user": "amy"}))
    );

    manage(server.address, "roles/app", json!({"role": "app", "permissions": {"kv": {"read": ["/*"]}}}));
    assert_eq!(server.status(&basic("amy:amy"), "GET /v2/keys/app/a"), UNAUTHORIZED);
}
