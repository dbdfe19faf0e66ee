//! `/spinney/v1/cluster`.

use serde_json::json;

use super::Site;

#[test]
fn a_store_without_a_cluster_is_its_only_voter() {
    let site = Site::with(&["/a"]);
    let cluster = site.get("cluster");
    let (id, urls) = (&cluster["member"], [format!("http://{}", site.address)]);
    let member = json!({"id": id, "name": "default", "role": "voter", "reachable": true, "lag": 0, "mirrors": 0,
        "client_urls": urls, "peer_urls": []});
    assert_eq!(
        (&cluster["members"], &cluster["leader"], &cluster["problems"]),
        (&json!([member]), id, &json!([]))
    );
    assert_eq!((&cluster["counters"]["files"], &cluster["counters"]["commits"]), (&json!(1), &json!(null)));
}

#[cfg(feature = "cluster")]
#[test]
fn an_absent_learner_is_a_problem_with_a_remedy() {
    use crate::support::wait_until;

    let directory = tempfile::tempdir().unwrap();
    let builder = spinney::Store::builder().dir(directory.path()).member("n1").listen("127.0.0.1:0");
    let site = Site::of(builder.request_timeout(crate::support::http_client::HANG_TIMEOUT).open().unwrap());
    site.store.set("/a", 1).unwrap();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    site.store.cluster().unwrap().add("n2", [silent.local_addr().unwrap().to_string()]).unwrap();
    wait_until("the problem is reported", || {
        let is_it = |problem: &serde_json::Value| {
            problem["text"].as_str().unwrap().starts_with("member n2 is unreachable")
                && problem["remedy"].as_str().unwrap().starts_with("Start")
        };
        site.get("cluster")["problems"].as_array().unwrap().iter().any(is_it)
    });
    let cluster = site.get("cluster");
    let members = cluster["members"].as_array().unwrap().iter();
    let members: Vec<_> =
        members.map(|member| json!([member["name"], member["role"], member["reachable"]])).collect();
    assert_eq!(members, [json!(["n1", "voter", true]), json!(["n2", "learner", false])]);
    assert!(cluster["counters"]["commits"].as_u64() > Some(0), "{cluster}");
}

#[cfg(feature = "testing")]
#[test]
fn each_member_knows_the_lag_and_the_mirrors_of_all() {
    let cluster = crate::support::cluster::start_cluster(3, |builder| builder);
    let sites: Vec<_> = cluster.running().map(Site::of).collect();
    for site in &sites {
        crate::support::wait_until("the others have answered", || {
            let is_known = |member: &serde_json::Value| member["lag"] == 0 && member["mirrors"] == 0;
            site.get("cluster")["members"]
                .as_array()
                .unwrap()
                .iter()
                .filter(|member| is_known(member))
                .count()
                == 3
        });
    }
}
