//! Reads from a member that has lost its quorum.

use std::thread;
use std::time::Duration;

use crate::harness;
use crate::support::cluster::start_cluster;
use crate::support::http_client::Client;
use crate::support::wait_until;

/// Requests whose response must contain all acknowledged writes.
const LINEARIZABLE: [&str; 4] = [
    "/v2/keys/a?quorum=true",
    "/spinney/v1/history/a?quorum=true",
    "/spinney/v1/history/a?index=1000000",
    "/spinney/v1/snapshot",
];

/// Requests whose response may be stale.
const LOCAL: [&str; 3] = ["/v2/keys/a", "/v2/keys/a?quorum=false", "/spinney/v1/history/a"];

#[test]
fn only_linearizable_reads_need_a_quorum() {
    let cluster = start_cluster(2, |builder| builder.request_timeout(Duration::from_millis(500)));
    wait_until("a write within the timeout", || cluster.store(0).set("/a", "1").is_ok());
    let (_running, address) = harness::serve(&cluster.store(0));
    let get = |target| Client::new(address).unwrap().call("GET", target, None).unwrap();
    wait_until("a linearizable read within the timeout", || get(LINEARIZABLE[0]).head.status == 200);

    cluster.stop(1);
    thread::scope(|scope| {
        for target in LINEARIZABLE {
            scope.spawn(move || {
                let response = get(target);
                assert_eq!(response.head.status, 500, "{target}: {}", response.text());
                assert!(response.text().contains("\"errorCode\":300"), "{target}: {}", response.text());
            });
        }
    });
    for target in LOCAL {
        let response = get(target);
        assert!(response.text().contains("\"value\":\"1\""), "{target}: {}", response.text());
    }
}
