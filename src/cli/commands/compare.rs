//! Comparison of servers for `cluster-health`: whether they are members of one cluster, and agree.

use std::collections::BTreeMap;

use serde::Deserialize;

/// Status of the server at one URL, from `/spinney/v1/status`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
pub(super) struct ServerStatus {
    #[serde(skip)]
    pub(super) url: String,
    cluster: String,
    member: String,
    /// Start of the server.
    started: String,
    leader: Option<String>,
    term: u64,
    /// Position of the last applied log entry.
    applied: u64,
    /// Reason why its log has no space for data.
    full: Option<String>,
    /// Whether the member is new, and gets a vote when it has caught up.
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
    let lines =
        clusters.iter().map(|(cluster, urls)| format!("cluster {cluster} is served by {}", urls.join(" ")));
    let different =
        format!("these are {} different clusters, which do not see each other's writes:", clusters.len());
    std::iter::once(different).chain(lines).collect()
}

/// Lists the members whose logs have no space for data.
pub(super) fn full_logs(servers: &[ServerStatus]) -> Vec<String> {
    let full = servers.iter().filter_map(|server| Some((&server.member, server.full.as_ref()?)));
    full.map(|(member, why)| format!("the log of member {member} is full: {why}")).collect()
}

/// Lists the members that have no vote yet. Until they have, they do not replace a member that stops.
pub(super) fn new_members(servers: &[ServerStatus]) -> Vec<String> {
    let new = servers.iter().filter(|server| server.awaits_vote);
    new.map(|server| format!("member {} is new: it gets a vote when it has caught up", server.member))
        .collect()
}

/// Lists the problems with the number of voters, as the first member that has any reports them.
pub(super) fn voter_problems(servers: &[ServerStatus]) -> Vec<String> {
    let reporter = servers.iter().filter(|server| !server.voter_problems.is_empty()).take(1);
    let lines = reporter
        .flat_map(|server| server.voter_problems.iter().map(move |problem| (&server.member, problem)));
    lines.map(|(member, problem)| format!("member {member} warns: {problem}")).collect()
}

/// Lists the members of one cluster that disagree about the leader, or are behind. `before` has the statuses
/// of a moment ago: by now, each member should have applied what any member had applied then.
pub(super) fn differences(before: &[ServerStatus], now: &[ServerStatus]) -> Vec<String> {
    let mut lines = Vec::new();
    for (at, server) in now.iter().enumerate() {
        let ServerStatus { cluster, member, url, term, applied, .. } = server;
        let others = |other: &&ServerStatus| other.cluster == *cluster;
        if let Some(other) = now[..at]
            .iter()
            .filter(others)
            .find(|other| other.member == *member && other.started != server.started)
        {
            lines.push(format!("two servers are member {member}: {} and {url}", other.url));
        } else if let Some(other) = now.iter().find(others).filter(|first| first.leader != server.leader) {
            let follows = |server: &ServerStatus| match &server.leader {
                Some(leader) => format!("follows {leader} in term {}", server.term),
                None => format!("knows no leader in term {}", server.term),
            };
            let (one, two) = (follows(other), follows(server));
            lines.push(format!("member {} {one}, member {member} {two}", other.member));
        }
        let furthest = before.iter().rev().filter(others).max_by_key(|other| other.applied);
        if let Some(other) = furthest.filter(|other| other.applied > *applied) {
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
        (now[1].leader, now[1].term) = (None, 5);
        now[2].applied = 40;
        assert_eq!(
            differences(&before, &now),
            [
                "member 1 follows 1 in term 3, member 2 knows no leader in term 5",
                "member 3 is 60 log entries behind member 1, in term 3"
            ]
        );
        now[1] = server("b", "c1", "1");
        assert_eq!(differences(&before[..2], &now[..2]), ["two servers are member 1: a and b"]);
        // A member that has just applied more is no sign that the others are behind.
        let mut ahead = before.clone();
        ahead[0].applied = 120;
        assert!(differences(&before, &ahead).is_empty());
    }
}
