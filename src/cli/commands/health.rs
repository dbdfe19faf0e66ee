//! `cluster-health`: checks the health of each member, as etcdctl does, and compares the members.
//!
//! The comparison is needed because an endpoint may belong to a different cluster, or a member may be
//! partitioned from the others, while each server still reports itself as healthy.

use std::io::{self, Write as _};
use std::thread;
use std::time::Duration;

use serde_json::Value;

use super::compare::{ServerStatus, differences, different_clusters, full_logs, new_members, voter_problems};
use crate::cli::args::ClusterHealth;
use crate::cli::client::{ClientError, Deadline, Endpoint, Member, Request, Transport};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, exit};
use crate::cli::interrupt;

/// If the members disagree, wait this long before comparing them again. It is enough for a healthy member to
/// apply the log entries that the others have applied already.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);

pub(crate) fn run(context: &CommandContext, health: &ClusterHealth) -> Result<(), CommandFailure> {
    if health.forever {
        interrupt::exit_cleanly()?;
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
    let reply = transport.send(&endpoint, &Request::new("GET", "/health"), Deadline::NEVER);
    let reply = reply.map_err(|error| match error {
        // Match etcdctl's output, in which Go's HTTP client puts the request before the error.
        ClientError::Connection { what, .. } => format!("Get \"{url}/health\": {what}"),
        error => error.to_string(),
    })?;

    let answer: Value = serde_json::from_slice(&reply.body).map_err(|error| error.to_string())?;
    let health = &answer["health"];
    if health == "true" || *health == Value::Bool(true) {
        return Ok(None);
    }
    let reason = answer["reason"].as_str().filter(|reason| !reason.is_empty());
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
        let reply = transport.send(&endpoint, &request, Deadline::NEVER).ok()?;
        let mut status: ServerStatus = serde_json::from_slice(&reply.body).ok()?;
        status.url.clone_from(url);
        Some(status)
    };
    urls.iter().filter_map(status).collect()
}
