//! `cluster-health`: checks the health of each member, as etcdctl does, and compares the members.
//!
//! The comparison is needed because an endpoint may belong to a different cluster, or a member may be
//! partitioned from the others, while each server still reports itself as healthy.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::thread;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use crate::cli::args::ClusterHealth;
use crate::cli::client::{ClientError, Deadline, Endpoint, Member, Request, Transport};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, exit};
use crate::cli::signals;

/// If the members disagree, wait this long before comparing them again. It is enough for a healthy member to
/// apply the log entries that the others have applied already.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);

pub(crate) fn run(context: &CommandContext, health: &ClusterHealth) -> Result<(), CommandFailure> {
    if health.forever {
        signals::exit_on_interrupt()?;
    }

    // /health needs no authentication, so the requests have no credentials.
    let transport = context.transport()?;
    let cluster = context.cluster_as_given()?;
    let members = match cluster.members(context.deadline()) {
        Ok(members) => members,
        Err(error) => {
            writeln!(io::stdout(), "cluster may be unhealthy: failed to list members")?;
            return Err(CommandFailure::server(&error));
        }
    };

    loop {
        let mut urls = Vec::new();
        let healthy = check_all(&transport, &members, &mut urls)?;
        // Also compare the endpoints that the user gave, because they may belong to a different cluster.
        let other_urls: Vec<_> = cluster.urls().into_iter().filter(|url| !urls.contains(url)).collect();
        urls.extend(other_urls);
        let agree = compare(&transport, &urls)?;

        let verdict = match healthy {
            0 => "unavailable",
            healthy if healthy == members.len() && agree => "healthy",
            _ => "degraded",
        };
        let mut out = io::stdout().lock();
        writeln!(out, "cluster is {verdict}")?;
        if !health.forever {
            return if verdict == "healthy" {
                Ok(())
            } else {
                Err(CommandFailure::silent(exit::NOT_HEALTHY))
            };
        }

        writeln!(out, "\nnext check after 10 second...\n")?;
        out.flush()?;
        drop(out);
        thread::sleep(Duration::from_secs(10));
    }
}

/// Checks each member. Returns the number of healthy members, and adds the URL of each member that responded
/// to `urls`.
fn check_all(
    transport: &Transport,
    members: &[Member],
    urls: &mut Vec<String>,
) -> Result<usize, CommandFailure> {
    let mut healthy = 0;
    for member in members {
        healthy += usize::from(check(transport, member, urls)?);
    }
    Ok(healthy)
}

/// Tries each URL of `member` until one responds, and adds that URL to `urls`. Prints the result, and returns
/// whether the member is healthy.
fn check(transport: &Transport, member: &Member, urls: &mut Vec<String>) -> Result<bool, CommandFailure> {
    let mut out = io::stdout().lock();
    let Member { id, client_urls, .. } = member;
    if client_urls.is_empty() {
        writeln!(out, "member {id} is unreachable: no available published client urls")?;
        return Ok(false);
    }

    for url in client_urls {
        match unhealthy_reason(transport, url) {
            Ok(reason) => {
                urls.push(url.clone());
                if reason.is_none() && is_absent_at(transport, url, id) {
                    let why = "another member answers there, and has no connection to this one";
                    writeln!(out, "failed to check the health of member {id} on {url}: {why}")?;
                    continue;
                }
                match &reason {
                    None => writeln!(out, "member {id} is healthy: got healthy result from {url}")?,
                    Some(reason) => {
                        writeln!(out, "member {id} is unhealthy: got unhealthy result from {url}{reason}")?;
                    }
                }
                return Ok(reason.is_none());
            }
            Err(error) => writeln!(out, "failed to check the health of member {id} on {url}: {error}")?,
        }
    }
    writeln!(out, "member {id} is unreachable: [{}] are all unreachable", client_urls.join(" "))?;
    Ok(false)
}

/// Requests `/health` from the member at `url`. Returns `None` if the member is healthy. Otherwise returns a
/// suffix for the output line: `: REASON`, or an empty string if the member gave no reason.
fn unhealthy_reason(transport: &Transport, url: &str) -> Result<Option<String>, String> {
    let endpoint = Endpoint::parse(url)?;
    let response = transport.send(&endpoint, &Request::new("GET", "/health"), Deadline::NEVER);
    let response = response.map_err(|error| match error {
        // Match etcdctl's output, in which Go's HTTP client puts the request before the error.
        ClientError::Connection { what, .. } => format!("Get \"{url}/health\": {what}"),
        error => error.to_string(),
    })?;

    let body: Value = serde_json::from_slice(&response.body).map_err(|error| error.to_string())?;
    let health = &body["health"];
    if health == "true" || *health == Value::Bool(true) {
        return Ok(None);
    }
    let reason = body["reason"].as_str().filter(|reason| !reason.is_empty());
    Ok(Some(reason.map(|reason| format!(": {reason}")).unwrap_or_default()))
}

/// Returns true if the server at `url` neither is the member `id` nor is connected to that member. Members
/// may share a URL, such as `localhost` or that of a load balancer, so a response does not prove that a
/// member is alive.
fn is_absent_at(transport: &Transport, url: &str, id: &str) -> bool {
    let Ok(endpoint) = Endpoint::parse(url) else { return false };
    let Ok(members) = transport.members_with_roles(&endpoint) else { return false };

    match members.iter().find(|member| member.id == id) {
        // A server that reports no roles, such as etcd, reports no connections either.
        Some(member) => member.is_voter.is_some() && !member.is_reachable,
        None => true,
    }
}

/// Compares the statuses of the servers at `urls`, and prints any problems. Returns true if there are none.
fn compare(transport: &Transport, urls: &[String]) -> Result<bool, CommandFailure> {
    let mut servers = statuses(transport, urls);
    let mut lines = different_clusters(&servers);
    if !differences(&servers, &servers).is_empty() {
        // The difference may be transient, caused by an election or a write in progress. Wait, and compare
        // again.
        thread::sleep(CATCH_UP_TIME);
        let before = std::mem::replace(&mut servers, statuses(transport, urls));
        lines.extend(differences(&before, &servers));
    }
    lines.extend(full_logs(&servers));
    lines.extend(new_members(&servers));
    lines.extend(voter_problems(&servers));

    let mut out = io::stdout().lock();
    for line in &lines {
        writeln!(out, "{line}")?;
    }
    Ok(lines.is_empty())
}

/// Fetches the status of each server in `urls`. Skips servers that do not respond, or that do not support
/// Spinney's status route.
fn statuses(transport: &Transport, urls: &[String]) -> Vec<ServerStatus> {
    let status = |url: &String| {
        let endpoint = Endpoint::parse(url).ok()?;
        let request = Request::new("GET", "/spinney/v1/status");
        let response = transport.send(&endpoint, &request, Deadline::NEVER).ok()?;
        let mut status: ServerStatus = serde_json::from_slice(&response.body).ok()?;
        status.url.clone_from(url);
        Some(status)
    };
    urls.iter().filter_map(status).collect()
}

/// Status of the server at one URL, from `/spinney/v1/status`. The functions below compare these statuses, and
/// return the lines to print.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
struct ServerStatus {
    #[serde(skip)]
    url: String,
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
fn different_clusters(servers: &[ServerStatus]) -> Vec<String> {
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
fn full_logs(servers: &[ServerStatus]) -> Vec<String> {
    let full = servers.iter().filter_map(|server| Some((&server.member, server.full.as_ref()?)));
    full.map(|(member, why)| format!("the log of member {member} is full: {why}")).collect()
}

/// Lists the new members that are not voters yet. Until they are, they do not count towards the quorum if
/// another member stops.
fn new_members(servers: &[ServerStatus]) -> Vec<String> {
    let new = servers.iter().filter(|server| server.awaits_vote);
    new.map(|server| format!("member {} is new: it gets a vote when it has caught up", server.member))
        .collect()
}

/// Lists the warnings about voters and conflicting data. Members mostly repeat each other, so only the first
/// member with the most warnings is quoted.
fn voter_problems(servers: &[ServerStatus]) -> Vec<String> {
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
fn differences(before: &[ServerStatus], now: &[ServerStatus]) -> Vec<String> {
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
