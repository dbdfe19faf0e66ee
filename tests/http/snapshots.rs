//! `GET /spinney/v1/snapshot`: content, authorization and backpressure of backups.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::harness::serve;
use crate::support::http_client::{Client, Response};
use crate::support::wait_until;
use spinney::Store;

const PATH: &str = "/spinney/v1/snapshot";

/// Sends a request with `user` as its credentials, in the form `name:password`.
fn send(address: SocketAddr, method: &str, path: &str, user: Option<&str>, body: &str) -> Response {
    let mut client = Client::new(address).unwrap();
    let credentials = user.map(|user| format!("Basic {}", STANDARD.encode(user)));
    let headers: Vec<_> = credentials.iter().map(|user| ("Authorization", user.as_str())).collect();
    client.send(method, path, &headers, (!body.is_empty()).then_some(body.as_bytes())).unwrap();
    client.read_response(method).unwrap()
}

#[test]
fn a_backup_has_all_keys_and_requires_root() {
    let store = Store::in_memory();
    let (_server, address) = serve(&store);
    store.set("/_hidden/a", vec![0xff; 700_000]).unwrap();
    let open = send(address, "GET", PATH, None, "");
    assert_eq!((open.head.status, open.head.header("Content-Type")), (200, Some("application/octet-stream")));
    assert_eq!(open.head.header("X-Etcd-Index"), Some(store.index().to_string().as_str()));
    assert_eq!(send(address, "POST", PATH, None, "").head.status, 405);

    for (path, body) in [
        ("/v2/auth/users/root", r#"{"user": "root", "password": "rp"}"#),
        (
            "/v2/auth/roles/all",
            r#"{"role": "all", "permissions": {"kv": {"read": ["/*"], "write": ["/*"]}}}"#,
        ),
        ("/v2/auth/users/amy", r#"{"user": "amy", "password": "pw", "roles": ["all"]}"#),
        ("/v2/auth/enable", ""),
    ] {
        assert!(send(address, "PUT", path, None, body).head.status < 300, "{path}");
    }
    for user in [None, Some("amy:pw"), Some("root:wrong"), Some("nobody:rp")] {
        let refused = send(address, "GET", PATH, user, "");
        assert_eq!(refused.head.status, 401, "{user:?}");
        assert!(refused.text().starts_with(r#"{"errorCode":110,"#), "{}", refused.text());
    }
    let backup = send(address, "GET", PATH, Some("root:rp"), "");
    let info = Store::verify_backup(&backup.body[..]).unwrap();
    assert_eq!((info.index, info.files), (store.index(), store.status().files));
    let view = Store::read_backup(&backup.body[..]).unwrap();
    assert_eq!(view.get("/_hidden/a").unwrap().value().len(), 700_000);
    assert!(view.get("/_spinney/auth/users/amy").is_ok());
}

#[test]
fn slow_clients_block_only_other_backups() {
    let store = Store::in_memory();
    let (_server, address) = serve(&store);
    // The backup is larger than the socket buffers.
    for n in 0..14 {
        store.set(format!("/{n}"), vec![b'x'; 1 << 20]).unwrap();
    }
    let start = || {
        let mut client = Client::new(address).unwrap();
        client.send("GET", PATH, &[], None).unwrap();
        let status = client.head().unwrap().status;
        (client, status)
    };
    let mut slow: Vec<_> = (0..4).map(|_| start()).collect();
    assert!(slow.iter().all(|(_, status)| *status == 200));
    let refused = send(address, "GET", PATH, None, "");
    assert_eq!(refused.head.status, 503);
    assert!(refused.text().contains("4 backups are being sent already"), "{}", refused.text());
    // Other requests are served. The four backups do not have this write.
    assert_eq!(send(address, "PUT", "/v2/keys/late", None, "").head.status, 201);

    let (mut last, _) = slow.pop().unwrap();
    let mut backup = Vec::new();
    while let Some(chunk) = last.chunk().unwrap() {
        backup.extend(chunk);
    }
    assert_eq!(Store::verify_backup(&backup[..]).unwrap().files, 14);
    drop(slow);
    wait_until("free permits", || (0..4).map(|_| start()).all(|(_, status)| status == 200));
}
