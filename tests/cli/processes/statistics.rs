//! `/v2/stats` of a cluster, on the leader and on followers.

use serde_json::Value;

use super::cluster::{Cluster, STEADY_LEADER, json};
use crate::support::wait_until;

fn told(cluster: &Cluster, member: usize, what: &str) -> (u16, Value) {
    let response = cluster.request(member, "GET", &format!("/v2/stats/{what}"), None).unwrap();
    (response.head.status, json(&response))
}

/// Converts a time to text that sorts by time.
fn moment(time: &Value) -> String {
    let text = time.as_str().unwrap().trim_end_matches('Z');
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    format!("{seconds}.{fraction:0<9}")
}

/// Checks that the statistics of `members` name `leader`, and returns the start of its term.
fn check_leader(cluster: &Cluster, members: &[usize], leader: usize) -> String {
    let ids = cluster.listed(leader);
    let id = |member: usize| {
        let name = &cluster.members[member].name;
        ids.iter().find(|(listed, _)| listed == name).unwrap().1.clone()
    };
    for &member in members {
        let (_, own) = told(cluster, member, "self");
        assert_eq!(own["name"], cluster.members[member].name.as_str());
        assert_eq!(own["id"], id(member).as_str());
        let state = if member == leader { "StateLeader" } else { "StateFollower" };
        assert_eq!((&own["state"], &own["leaderInfo"]["leader"]), (&state.into(), &id(leader).into()));
        let (status, followers) = told(cluster, member, "leader");
        if member == leader {
            let known: Vec<_> = followers["followers"].as_object().unwrap().keys().cloned().collect();
            let mut expected: Vec<_> = (0..3).filter(|&other| other != leader).map(id).collect();
            expected.sort_unstable();
            assert_eq!((status, &followers["leader"], known), (200, &id(leader).into(), expected));
        } else {
            assert_eq!((status, &followers["message"]), (403, &"not current leader".into()));
        }
    }
    moment(&told(cluster, leader, "self").1["leaderInfo"]["startTime"])
}

/// Checks the counters of replication on the leader and the followers.
fn check_replication(cluster: &Cluster, leader: usize) {
    let number = |told: &Value, what: &str| told[what].as_f64().unwrap_or(0.0);
    let others: Vec<_> = (0..3).filter(|&other| other != leader).collect();
    wait_until("writes appear in the rates", || {
        (0..50).for_each(|n| assert!(cluster.set(leader, "/a", &n.to_string())));
        let (_, sends) = told(cluster, leader, "self");
        let receive = |&other: &usize| {
            let (_, own) = told(cluster, other, "self");
            number(&own, "recvPkgRate") > 0.0
                && number(&own, "recvBandwidthRate") > number(&own, "recvPkgRate")
        };
        number(&sends, "sendPkgRate") > 0.0
            && number(&sends, "sendBandwidthRate") > number(&sends, "sendPkgRate")
            && others.iter().all(receive)
    });
    let (_, sends) = told(cluster, leader, "self");
    let received: f64 =
        others.iter().map(|&other| number(&told(cluster, other, "self").1, "recvAppendRequestCnt")).sum();
    // One follower has each write before the next one begins. The other one may get several in one message.
    assert!(number(&sends, "sendAppendRequestCnt") >= 50.0 && received >= 50.0, "{sends} {received}");

    let (_, told) = told(cluster, leader, "leader");
    for (_, follower) in told["followers"].as_object().unwrap() {
        let latency = |what: &str| number(&follower["latency"], what);
        let (least, mean, most) = (latency("minimum"), latency("average"), latency("maximum"));
        assert!(0.0 < least && least <= mean && mean <= most && most < 60_000.0, "{told}");
        assert!(least <= latency("current") && latency("current") <= most, "{told}");
        assert!(latency("standardDeviation") <= most, "{told}");
        // A follower may acknowledge several messages at once, so the count has no lower bound but one.
        assert!(follower["counts"]["success"].as_u64() > Some(0), "{told}");
        assert!(follower["counts"]["fail"].is_u64(), "{told}");
    }
}

#[test]
#[ignore = "long"]
fn all_members_report_the_leader_and_its_start() {
    let mut cluster = Cluster::of_three(STEADY_LEADER);
    let leader = cluster.leader(&[0, 1, 2]);
    (0..3).for_each(|member| cluster.wait_until_no_problems(member));
    let before = check_leader(&cluster, &[0, 1, 2], leader);
    // A member counts the requests of its clients.
    assert!(cluster.set((leader + 1) % 3, "/a", "1"));
    assert_eq!(told(&cluster, (leader + 1) % 3, "store").1["setsSuccess"], 1);

    check_replication(&cluster, leader);

    cluster.kill(leader);
    let rest: Vec<_> = (0..3).filter(|&member| member != leader).collect();
    let mut next = leader;
    wait_until("both know the new leader", || {
        next = cluster.leader(&rest);
        next != leader && rest.iter().all(|&member| cluster.leader(&[member]) == next)
    });
    let since = check_leader(&cluster, &rest, next);
    assert!(since > before, "{since} is after {before}");
}
