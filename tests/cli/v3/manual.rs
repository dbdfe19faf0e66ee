//! The transcripts of docs/guides/coming-from-etcd.md and README.md, with the real etcdctl.

use serde_json::json;

use crate::servers::Server;
use crate::support::v3_client::{Client, b64};
use crate::support::wait_until;

#[cfg(target_os = "linux")]
#[test]
#[ignore = "long"]
fn the_sessions_with_etcdctl_are_correct() {
    use crate::servers::installed;
    use crate::support::transcripts::{Shell, transcript};

    /// The id of the lease in the tour.
    const LEASE: &str = "694d7a3b1c2e0f05";

    let Some(etcdctl) = installed("curl").and(installed("etcdctl")) else {
        return crate::skipped("etcdctl, or curl");
    };
    let etcdctl = format!("{} --dial-timeout 1m --command-timeout 1m", etcdctl.display());
    for (page, title) in [
        ("docs/guides/coming-from-etcd.md", "Use etcdctl"),
        ("tests/cli/transcripts.md", "A tour with etcdctl"),
        ("README.md", "With etcd's clients"),
    ] {
        let server = Server::spinney(&[]);
        let mut shell = Shell::with_server(server.address());
        shell.install("etcdctl", &format!(r#"ETCDCTL_ENDPOINTS=127.0.0.1:2379 exec {etcdctl} "$@""#));

        let steps = transcript(page, title);
        let grant = steps.iter().position(|(command, _)| command.contains("lease grant"));
        let (before_grant, from_grant) = steps.split_at(grant.unwrap_or(steps.len()));
        shell.play(before_grant);
        if let [(command, printed), rest @ ..] = from_grant {
            let output = shell.output_of(command);
            let id = output.split(' ').nth(1).unwrap();
            assert_eq!(output.replace(id, LEASE), *printed);
            shell.replace(LEASE, id);
            shell.play(rest);
        }
    }
}

#[test]
fn an_existing_store_gets_v3_by_the_flag_that_the_refusal_names() {
    let read = |server: &Server| Client::grpc(server.address()).call("kv/range", json!({"key": b64("/a")}));
    let restart = |server: Server, flags| {
        server.signal("TERM");
        Server::spinney_in(server.wait().2, flags)
    };
    let server = Server::spinney(&["--enable-v3=false"]);
    server.request("PUT", "/v2/keys/a", "value=1");
    let server = restart(server, &[]);
    let refusal = read(&server).unwrap_err();
    assert!(refusal.code == 9 && refusal.message.contains("--enable-v3"), "{refusal:?}");

    let server = restart(server, &["--enable-v3"]);
    wait_until("v3 is enabled", || read(&server).is_ok());
    let existing = json!([{"key": b64("/a"), "create_revision": "1", "mod_revision": "1", "version": "1", "value": b64("1")}]);
    assert_eq!(read(&restart(server, &[])).unwrap()["kvs"], existing);
}
