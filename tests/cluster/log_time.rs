//! A store whose log time has fallen behind the wall clock, as after a suspension of its machine.

use std::time::Duration;

use spinney::Store;
use spinney::testing::Cluster;

use crate::start_cluster;

const SUSPENSION: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
const JOB_RECORD_TTL: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

fn suspended_member() -> Cluster {
    let cluster = start_cluster(1, |builder| builder);
    cluster.store(0).set("/before", "1").unwrap();
    cluster.set_clock_ahead(0, SUSPENSION);
    cluster.store(0).set("/after", "1").unwrap();
    cluster
}

fn time_warning(store: &Store) -> Option<String> {
    store.status().warnings.into_iter().find(|warning| warning.starts_with("the store's time is"))
}

#[test]
fn a_lag_is_a_warning_only_while_a_key_has_a_ttl() {
    let cluster = suspended_member();
    let store = cluster.store(0);
    assert_eq!(time_warning(&store), None);

    store.put("/session").value("1").ttl(DAY).send().unwrap();
    let warning = time_warning(&store).unwrap();
    assert!(
        warning.contains("behind this machine's clock, so jobs run late") && warning.contains("clock-lag")
    );
    assert!(!store.status().problems.contains(&warning));

    store.delete("/session").unwrap();
    assert_eq!(time_warning(&store), None);
}

/// After a snapshot no entry is replayed, so the timer wheel has only a rough idea of the first deadline.
#[test]
fn a_restart_drops_the_lag_unless_a_deadline_is_within_a_year() {
    for (ttl, keeps_lag) in [(JOB_RECORD_TTL, false), (367 * DAY, false), (364 * DAY, true)] {
        for takes_snapshot in [false, true] {
            let cluster = suspended_member();
            cluster.store(0).put("/record").value("1").ttl(ttl).send().unwrap();
            if takes_snapshot {
                cluster.store(0).snapshot().unwrap();
            }
            cluster.stop(0);

            let store = cluster.restart(0, false).unwrap();
            store.set("/restarted", "1").unwrap();
            assert_eq!(time_warning(&store).is_some(), keeps_lag, "{ttl:?}, snapshot: {takes_snapshot}");
            assert!(store.get("/record").is_ok());
        }
    }
}
