//! `export` from a cluster that has lost its quorum.

use super::cluster::{Cluster, outcome, url};
use crate::servers::patient_client;
use crate::support::wait_until;

#[test]
#[ignore = "long"]
fn a_member_without_a_quorum_exports_its_keys_on_request() {
    let mut cluster = Cluster::of_three(&[]);
    assert!(cluster.set(0, "/app/port", "8080"));
    wait_until("the member has the key", || cluster.value(0, "/app/port").is_some());
    cluster.kill(1);
    cluster.kill(2);

    let endpoint = url(cluster.members[0].clients);
    let export =
        |flags: &[&str]| outcome(patient_client().args(["--endpoints", &endpoint, "export"]).args(flags));
    wait_until("the export is refused", || export(&["/"]).2.contains("add --stale"));
    let (code, out, err) = export(&["--stale", "--format", "yaml", "/"]);
    assert_eq!((code, out.as_str(), err.as_str()), (Some(0), "app:\n  port: \"8080\"\n", ""));
}
