//! The calls with which operators change members, save backups and compare members.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use spinney::Store;

use super::requests::{by_both, etcd_error, key};
use crate::harness::manage;
use crate::support::v3_client::{Client, Error, Stream, number};
use crate::support::wait_until;

fn request_snapshot(client: &Client) -> Stream {
    let mut stream = client.stream("maintenance/snapshot");
    stream.send(json!({}));
    stream.close();
    stream
}

/// Downloads a snapshot like a client that relies on `remaining_bytes` to find its end.
fn download_snapshot(client: &Client) -> Result<Vec<u8>, Error> {
    let mut stream = request_snapshot(client);
    let mut file = Vec::new();
    while let Some(message) = stream.next()? {
        file.extend(STANDARD.decode(message["blob"].as_str().unwrap()).unwrap());
        if number(&message["remaining_bytes"]) == 0 {
            break;
        }
    }
    assert_eq!(stream.next(), Ok(None));
    Ok(file)
}

fn hash_at(client: &Client, revision: i64) -> Result<Value, Error> {
    client.call("maintenance/hashkv", json!({"revision": revision}))
}

#[test]
fn a_snapshot_is_a_backup_with_the_size_and_digest_that_etcdctl_expects() {
    by_both(|store, client| {
        let value = "v".repeat(600_000);
        store.set("/large", value.as_str()).unwrap();
        let file = download_snapshot(client).unwrap();

        let (content, digest) = file.split_at(file.len() - 32);
        assert_eq!(content.len() % 512, 0);
        assert_eq!(digest, &Sha256::digest(content)[..]);

        assert_eq!(Store::verify_backup(&file[..]).unwrap().files, 1);
        assert_eq!(Store::read_backup(&file[..]).unwrap().get("/large").unwrap().text(), Some(&*value));
    });
}

#[test]
fn a_snapshot_may_exceed_the_buffers_and_an_abandoned_one_blocks_no_other() {
    let (store, _running, address) = super::serve_with(|limits| limits.buffer_bytes = 1 << 20);
    for number in 0..30 {
        store.set(format!("/{number}"), "v".repeat(100_000)).unwrap();
    }

    // Abandon more downloads than the server sends at the same time.
    let client = Client::grpc(address);
    for _ in 0..5 {
        wait_until("a download begins", || request_snapshot(&client).next().is_ok());
    }
    wait_until("a download completes", || {
        download_snapshot(&client).is_ok_and(|file| file.len() > 3_000_000)
    });
}

#[test]
fn the_hash_at_a_revision_is_the_one_that_was_current_then() {
    by_both(|_, client| {
        let current_hash = || client.call("maintenance/hash", json!({})).unwrap()["hash"].take();
        let mut hashes = vec![current_hash()];

        // The second put changes only revisions, and the third moves the file of `/a` into a directory.
        for name in ["/a", "/a", "/a/b", "c"] {
            client.put_key(name, "1");
            assert!(!hashes.contains(&current_hash()), "{name}");
            hashes.push(current_hash());
        }
        client.call("kv/deleterange", key("/a")).unwrap();

        for (revision, hash) in (1..).zip(&hashes) {
            let response = hash_at(client, revision).unwrap();
            assert_eq!(response["hash"], *hash);
            assert_eq!(number(&response["hash_revision"]), revision);
            assert_eq!(number(&response["compact_revision"]), -1);
        }
        assert_eq!(hash_at(client, 7), etcd_error(11, "mvcc: required revision is a future revision"));

        client.call("kv/compaction", json!({"revision": 3})).unwrap();
        assert_eq!(hash_at(client, 2), etcd_error(11, "mvcc: required revision has been compacted"));
        let response = hash_at(client, 4).unwrap();
        assert_eq!(response["hash"], hashes[3]);
        assert_eq!(number(&response["compact_revision"]), 3);
    });
}

#[test]
fn the_hash_is_the_same_in_every_store_and_version() {
    by_both(|_, client| {
        client.put_key("/a", "1");
        assert_eq!(hash_at(client, 0).unwrap()["hash"], 1_485_348_007_u32);
    });
}

#[test]
fn invalid_changes_of_members_get_the_errors_of_etcd() {
    by_both(|store, client| {
        let id = store.status().member.get();
        let urls = json!(["http://127.0.0.1:1"]);
        for method in ["cluster/member/add", "cluster/member/update"] {
            for invalid in [json!([]), json!(["127.0.0.1:1"]), json!(["http://127.0.0.1"])] {
                let result = client.call(method, json!({"ID": id, "peerURLs": invalid}));
                assert_eq!(result, etcd_error(3, "given member URLs are invalid"));
            }
            let error = client.call(method, json!({"ID": id, "peerURLs": urls})).unwrap_err();
            assert!(error.code == 9 && error.message.contains("not a member of a cluster"), "{error:?}");
        }

        for method in ["cluster/member/promote", "cluster/member/update", "cluster/member/remove"] {
            let result = client.call(method, json!({"ID": 77, "peerURLs": urls}));
            assert_eq!(result, etcd_error(5, "member not found"));
        }

        let move_to = |id: u64| client.call("maintenance/transfer-leadership", json!({"targetID": id}));
        assert_eq!(move_to(77), etcd_error(9, "bad leader transferee"));
        move_to(id).unwrap();
    });
}

#[test]
fn administration_requires_the_role_root_even_of_a_user_who_may_write_all_keys() {
    let (_store, _running, address) = super::serve();
    let all_keys = json!({"kv": {"read": ["/*"], "write": ["/*"]}});
    manage(address, "roles/all", json!({"role": "all", "permissions": all_keys}));
    manage(address, "users/root", json!({"user": "root", "password": "root"}));
    manage(address, "users/amy", json!({"user": "amy", "password": "amy", "roles": ["all"]}));
    manage(address, "enable", json!({}));

    let guest = Client::grpc(address);
    let [root, amy] = ["root", "amy"].map(|name| {
        let login = guest.call("auth/authenticate", json!({"name": name, "password": name})).unwrap();
        guest.with("token", login["token"].as_str().unwrap())
    });

    for method in [
        "cluster/member/add",
        "cluster/member/promote",
        "cluster/member/update",
        "cluster/member/remove",
        "maintenance/transfer-leadership",
        "maintenance/snapshot",
        "maintenance/hash",
        "maintenance/hashkv",
        "maintenance/alarm",
    ] {
        let request = if method == "maintenance/alarm" { json!({"action": "DEACTIVATE"}) } else { json!({}) };
        assert_eq!(guest.call(method, request.clone()), etcd_error(3, "user name is empty"), "{method}");
        assert_eq!(amy.call(method, request), etcd_error(7, "permission denied"), "{method}");
    }

    download_snapshot(&root).unwrap();
    hash_at(&root, 0).unwrap();
    assert_eq!(root.call("cluster/member/remove", json!({"ID": 77})), etcd_error(5, "member not found"));
}
