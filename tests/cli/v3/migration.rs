//! Follows docs/guides/coming-from-etcd.md with a real etcd that has users, leases and a watching client.

use serde_json::{Value, json};

use crate::servers::{Server, installed};
use crate::skipped;
use crate::support::addresses::{exclusive_host, free_address};
use crate::support::directory;
use crate::support::launcher::start_etcd;
use crate::support::transcripts::Shell;
use crate::support::v3_client::{Client, b64};

const PAGE: &str = "docs/guides/coming-from-etcd.md";

const AS_ROOT: &str = "etcdctl --endpoints $OLD --user root:PASSWORD";
const AS_ANNA: &str = "etcdctl --endpoints $OLD --user anna:PASSWORD";

/// Like a controller, this script lists its keys, watches from that revision, and starts over when the watch ends.
/// Its arguments are the command that runs etcdctl.
const CONTROLLER: &str = r#"for round in $(seq 100); do
    revision=$("$@" get --prefix /app/ -w fields | tee -a controller.log | sed -n "s/^.Revision. : //p")
    [ -z "$revision" ] || "$@" watch --prefix /app/ --rev $((revision + 1)) >> controller.log
    sleep 0.2
done"#;

/// Writes the 300 keys of the page. One deletion of `/gone/` or of
/// the lease of `/events/` exceeds the default transaction limit.
fn fill(client: &Client) {
    for lease in ["1", "2"] {
        client.call("lease/grant", json!({"ID": lease, "TTL": "3600"})).unwrap();
    }

    let put = |key: &[u8], lease: &str| -> Value {
        json!({"request_put": {"key": b64(key), "value": b64(key), "lease": lease}})
    };
    let odd = [&b"greeting"[..], b"/app", b"/app/", b"/app//x", b"/_spinney/users", b"\xff"];
    let mut puts = odd.map(|key| put(key, "0")).to_vec();
    for (name, count, lease) in
        [("many", 33, "0"), ("gone", 130, "0"), ("events", 130, "1"), ("lock", 1, "2")]
    {
        puts.extend((0..count).map(|n| put(format!("/{name}/{n}").as_bytes(), lease)));
    }
    for puts in puts.chunks(100) {
        assert_eq!(client.call("kv/txn", json!({"success": puts})).unwrap()["succeeded"], true);
    }
}

#[test]
#[ignore = "long"]
fn keys_users_and_a_watching_client_move_from_etcd_as_described() {
    let (Some(back), Some(etcdctl)) = (Server::etcd(), installed("etcdctl")) else {
        return skipped("etcd, or etcdctl");
    };
    let Some(host) = exclusive_host() else { return };
    let mut shell = Shell::start();
    shell.replace("127.0.0.1", &host);
    shell.install(
        "etcdctl",
        &format!(r#"exec {} --dial-timeout 1m --command-timeout 1m "$@""#, etcdctl.display()),
    );
    shell.install("controller", CONTROLLER);
    let data = directory();
    let address = format!("{host}:2379").parse().unwrap();
    let mut etcd = start_etcd(&data.path().join("etcd"), address, free_address(&host)).unwrap();
    fill(&Client::grpc(address));

    shell.follow(PAGE, "v3, step 1: prepare a private copy");
    for words in [
        "user add root:PASSWORD",
        "role add app",
        "role grant-permission app --prefix readwrite /app/",
        "user add anna:PASSWORD",
        "user grant-role anna app",
        "auth enable",
    ] {
        shell.run(&format!("etcdctl --endpoints $OLD {words} >> users.log 2>&1"));
    }
    shell.run(&format!("controller {AS_ANNA} 2> controller-errors.log & true"));

    shell.follow(PAGE, "v3, step 2: copy the keys");
    shell.expect("ls -l copy.sock", "srwx------…");
    shell.expect(&format!("{AS_ROOT} del --prefix /gone/"), "130");
    shell.expect(&format!("{AS_ANNA} put /app/during 1"), "OK");
    shell.expect("grep -o -m 1 /app/during controller.log", "/app/during");

    shell.follow(PAGE, "v3, step 3: stop the writers");
    shell.run(&format!("SEEN=$({AS_ANNA} get /app/ -w fields | sed -n 's/^.Revision. : //p')"));
    etcd.kill_and_wait();
    shell.follow(PAGE, "v3, step 4: switch");

    // No watcher silently misses a change.
    shell.expect("grep -o -m 1 /app/port controller.log", "/app/port");
    let resume = format!("{AS_ANNA} watch /app/port --rev $((SEEN + 1))");
    shell.expect(&format!("{resume} 2>&1 | grep -o -m 1 compacted"), "compacted");

    // What was closed is closed.
    shell.expect(&format!("{AS_ANNA} get greeting 2>&1 | tail -n 1"), "…permission denied");
    shell.expect("etcdctl --endpoints $OLD get greeting 2>&1 | tail -n 1", "…user name is empty");
    shell.expect("spinney --endpoints $OLD get /many/1", "Error:  110: …");

    // The deleted keys and those with a lease are gone, and two are new.
    shell.expect(&format!("{AS_ROOT} get --prefix '' --limit 1 -w fields | grep Count"), r#""Count" : 41"#);

    shell.run(&format!("BACK={}", back.url));
    shell.follow(PAGE, "v3: return to etcd");
}
