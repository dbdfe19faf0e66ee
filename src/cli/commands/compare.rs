//! Compares the statuses of servers for `cluster-health`, to find out whether they belong to the same cluster
//! and agree about its state. Each function returns the lines to print.

use std::collections::BTreeMap;

use serde::Deserialize;

/// Status of the server at one URL, from `/spinney/v1/status`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
pub(super) struct ServerStatus {
    #[serde(skip)]
    pub(super) url: String,
    cluster: String,
    member: String,
    /// The time at which the server started. It distinguishes two processes that claim to be the same member.
    started: String,
    leader: Option<String>,
    term: u64,
    /// Log index of the last applied log entry.
    applied: u64,
    /// If the server's log has no space for more data, the reason why.
    full: Option<String>,
    /// Whether the member has just joined, and will become a voter once it has caught up with the leader.
    #[serde(default)]
    awaits_vote: bool,
    #[serde(default)]
    voter_problems: Vec<String>,
}

/// Lists the clusters that the servers belong to, if there are several.
pub(super) fn different_clusters(servers: &[ServerStatus]) -> Vec<String> {
    let mut clusters = BTreeMap::<&str, Vec<&str>>::new();
    for server in servers {
        clusters.entry(&server.cluster).or_default().push(&server.url);
    }
    if clusters.len() < 2 {
        return Vec::new();
    }

    let heading =
        format!("these are {} different clusters, which do not see each other's writes:", clusters.len());
    let mut lines = vec![heading];
    for (cluster, urls) in &clusters {
        lines.push(format!("cluster {cluster} is served by {}", urls.join(" ")));
    }
    lines
}

/// Lists the members whose logs have no space for data.
pub(super) fn full_logs(servers: &[ServerStatus]) -> Vec<String> {
    let full = servers.iter().filter_map(|server| Some((&server.member, server.full.as_ref()?)));
    full.map(|(member, why)| format!("the log of member {member} is full: {why}")).collect()
}

/// Lists the new members that are not voters yet. Until they are, they do not count towards the quorum if
/// another member stops.
pub(super) fn new_members(servers: &[ServerStatus]) -> Vec<String> {
    let new = servers.iter().filter(|server| server.awaits_vote);
    new.map(|server| format!("member {} is new: it gets a vote when it has caught up", server.member))
        .collect()
}

/// Lists the warnings about voters and conflicting data. Members mostly repeat each other, so only the first
/// member with the most warnings is quoted.
pub(super) fn voter_problems(servers: &[ServerStatus]) -> Vec<String> {
    let Some(server) = servers.iter().rev().max_by_key(|server| server.voter_problems.len()) else {
        return Vec::new();
    };
    let member = &server.member;
    server.voter_problems.iter().map(|problem| format!("member {member} warns: {problem}")).collect()
}

/// Lists the members that run twice, disagree with their cluster about the leader, or lag behind.
///
/// `before` contains the statuses from a moment ago. A member lags behind if it has still not applied the log
/// entries that another member had applied by then.
pub(super) fn differences(before: &[ServerStatus], now: &[ServerStatus]) -> Vec<String> {
    let mut lines = Vec::new();
    for (at, server) in now.iter().enumerate() {
        let ServerStatus { cluster, member, url, term, applied, .. } = server;
        let in_same_cluster = |other: &&ServerStatus| other.cluster == *cluster;

        let duplicate = now[..at]
            .iter()
            .filter(in_same_cluster)
            .find(|other| other.member == *member && other.started != server.started);
        if let Some(other) = duplicate {
            lines.push(format!("two servers claim to be member {member}: {} and {url}", other.url));
        } else if let Some(other) = now.iter().find(in_same_cluster)
            && other.leader != server.leader
        {
            let follows = |server: &ServerStatus| match &server.leader {
                Some(leader) => format!("follows {leader} in term {}", server.term),
                None => format!("knows no leader in term {}", server.term),
            };
            lines.push(format!(
                "member {} {}, member {member} {}",
                other.member,
                follows(other),
                follows(server)
            ));
        }

        // `max_by_key` returns the last of equal items, so reverse the order to name the first such server.
        let furthest = before.iter().rev().filter(in_same_cluster).max_by_key(|other| other.applied);
        if let Some(other) = furthest
            && other.applied > *applied
        {
            let missing = other.applied - applied;
            lines.push(format!(
                "member {member} is {missing} log entries behind member {}, in term {term}",
                other.member
            ));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(url: &str, cluster: &str, member: &str) -> ServerStatus {
        ServerStatus {
            url: url.to_owned(),
            cluster: cluster.to_owned(),
            member: member.to_owned(),
            started: url.to_owned(),
            leader: Some("1".to_owned()),
            term: 3,
            applied: 100,
            ..ServerStatus::default()
        }
    }

    #[test]
    fn members_that_agree_are_not_listed() {
        let servers = [server("a", "c1", "1"), server("b", "c1", "2")];
        assert!(different_clusters(&servers).is_empty());
        assert!(differences(&servers, &servers).is_empty());
        // One server may have several URLs.
        let again = ServerStatus { url: "A".to_owned(), ..servers[0].clone() };
        assert!(differences(&servers, &[servers[0].clone(), again]).is_empty());
    }

    #[test]
    fn different_clusters_are_listed_with_their_servers() {
        let servers = [server("a", "c2", "1"), server("b", "c1", "2"), server("c", "c2", "3")];
        assert_eq!(
            different_clusters(&servers),
            [
                "these are 2 different clusters, which do not see each other's writes:",
                "cluster c1 is served by b",
                "cluster c2 is served by a c"
            ]
        );
    }

    #[test]
    fn members_without_a_vote_are_listed() {
        let new = ServerStatus { awaits_vote: true, ..server("b", "c1", "2") };
        let listed = new_members(&[server("a", "c1", "1"), new]);
        assert_eq!(listed, ["member 2 is new: it gets a vote when it has caught up"]);
    }

    #[test]
    fn members_that_disagree_or_are_behind_are_listed() {
        let before = [server("a", "c1", "1"), server("b", "c1", "2"), server("c", "c1", "3")];
        let mut now = before.clone();
        now[1].leader = None;
        now[1].term = 5;
        now[2].applied = 40;
        assert_eq!(
            differences(&before, &now),
            [
                "member 1 follows 1 in term 3, member 2 knows no leader in term 5",
                "member 3 is 60 log entries behind member 1, in term 3"
            ]
        );
        now[1] = server("b", "c1", "1");
        assert_eq!(differences(&before[..2], &now[..2]), ["two servers claim to be member 1: a and b"]);
        // If one member has only just applied more entries, the others do not count as lagging.
        let mut ahead = before.clone();
        ahead[0].applied = 120;
        assert!(differences(&before, &ahead).is_empty());
    }
}
