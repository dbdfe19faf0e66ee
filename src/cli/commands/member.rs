//! `member`: lists, adds, removes and updates members, and transfers leadership.

use std::io::{self, Write as _};

use serde::Deserialize;

use crate::cli::args::MemberCommand;
use crate::cli::client::{ClientError, ClusterClient, Endpoint, Member, Request};
use crate::cli::context::CommandContext;
use crate::cli::failure::CommandFailure;
use crate::cli::terminal;
use crate::compat::strconv::quote;

pub(crate) fn run(context: &CommandContext, command: &MemberCommand) -> Result<(), CommandFailure> {
    match command {
        MemberCommand::List { roles, names } => list(context, &names.names, *roles),
        MemberCommand::Add(names) => add(context, &names.names),
        MemberCommand::Remove(names) => remove(context, &names.names),
        MemberCommand::Update(names) => update(context, &names.names),
        MemberCommand::Transfer(names) => transfer(context, &names.names),
    }
}

fn list(context: &CommandContext, names: &[String], with_roles: bool) -> Result<(), CommandFailure> {
    if !names.is_empty() {
        return Err(CommandFailure::plain("No arguments accepted"));
    }

    let members = if with_roles { members_with_roles(context)? } else { members_with_leader(context)? };
    let mut out = io::stdout().lock();
    for member in members {
        let id = &member.id;
        let peers = member.peer_urls.join(",");
        let role = if with_roles { role_fields(context, &member)? } else { String::new() };
        if member.name.is_empty() {
            writeln!(out, "{id}[unstarted]: peerURLs={peers}{role}")?;
        } else {
            let name = &member.name;
            let clients = member.client_urls.join(",");
            let is_leader = member.is_leader;
            writeln!(
                out,
                "{id}: name={name} peerURLs={peers} clientURLs={clients} isLeader={is_leader}{role}"
            )?;
        }
    }
    Ok(())
}

/// Fetches the members and their leader with the same requests as etcdctl. Fails if there is no leader.
fn members_with_leader(context: &CommandContext) -> Result<Vec<Member>, CommandFailure> {
    let cluster = context.cluster()?;
    let deadline = context.deadline();
    let mut members = cluster.members(deadline).map_err(CommandFailure::plain)?;
    let leader = cluster.leader(deadline);
    let leader =
        leader.map_err(|error| CommandFailure::plain(format_args!("Failed to get leader:  {error}")))?;
    for member in &mut members {
        member.is_leader = member.id == leader.id;
    }
    Ok(members)
}

/// Fetches the members with their roles. An operator needs the roles most when quorum is lost, so this sends
/// no other request: a member that has restarted without a quorum would not respond to other requests.
fn members_with_roles(context: &CommandContext) -> Result<Vec<Member>, CommandFailure> {
    context.cluster_as_given()?.members_with_roles(context.deadline()).map_err(CommandFailure::plain)
}

/// Returns the text that `--roles` appends to the line of a member.
fn role_fields(context: &CommandContext, member: &Member) -> Result<String, CommandFailure> {
    let Some(is_voter) = member.is_voter else {
        return Err(CommandFailure::plain("The server does not report roles: omit --roles"));
    };
    let role = if is_voter { "voter" } else { "standby" };
    let version = version_of(context, member)?.unwrap_or_else(|| "unknown".to_owned());
    Ok(format!(" role={role} isReachable={} version={}", member.is_reachable, terminal::name(&version)))
}

/// Fetches the Spinney version of `member` from its client URLs. Returns `None` if the member does not
/// respond.
fn version_of(context: &CommandContext, member: &Member) -> Result<Option<String>, CommandFailure> {
    #[derive(Deserialize)]
    struct VersionStatus {
        member: String,
        name: String,
        version: String,
    }

    // Each absent member could cost a timeout.
    if !member.is_reachable {
        return Ok(None);
    }

    let transport = context.transport()?;
    let request = Request::new("GET", "/spinney/v1/status");
    let mut statuses = member.client_urls.iter().filter_map(|url| {
        let response = transport.send(&Endpoint::parse(url).ok()?, &request, context.deadline()).ok()?;
        serde_json::from_slice::<VersionStatus>(&response.body).ok()
    });
    // A URL with `localhost`, or that of a load balancer, may lead to another member.
    let status = statuses.find(|status| status.member == member.id && status.name == member.name);
    Ok(status.map(|status| status.version))
}

fn add(context: &CommandContext, names: &[String]) -> Result<(), CommandFailure> {
    let [name, url] = names else {
        return Err(CommandFailure::plain("Provide a name and a single member peerURL"));
    };

    let cluster = context.cluster()?;
    let deadline = context.deadline();
    let added = cluster.add_member(url, deadline).map_err(write_failure(&cluster))?;
    let mut out = io::stdout().lock();
    writeln!(out, "Added member named {name} with ID {} to cluster", added.id)?;

    // Print the environment variables with which to start the new member.
    let members = cluster.members(deadline).map_err(CommandFailure::plain)?;
    let urls = members.iter().flat_map(|member| {
        let name = if member.id == added.id { name } else { &member.name };
        member.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    let urls = urls.collect::<Vec<_>>().join(",");
    writeln!(out, "\nETCD_NAME={}", quote(name))?;
    writeln!(out, "ETCD_INITIAL_CLUSTER={}", quote(&urls))?;
    writeln!(out, "ETCD_INITIAL_CLUSTER_STATE=\"existing\"")?;
    Ok(())
}

fn remove(context: &CommandContext, names: &[String]) -> Result<(), CommandFailure> {
    let [wanted] = names else {
        return Err(CommandFailure::plain("Provide a single member ID"));
    };

    let cluster = context.cluster()?;
    let deadline = context.deadline();
    let mut members = cluster.members(deadline);
    if members.as_ref().is_ok_and(|members| find_id(members, wanted).is_none()) {
        // The wanted member may be an absent standby, which the plain list omits.
        members = cluster.members_with_roles(deadline);
    }
    let members = members.map_err(|error| {
        CommandFailure::plain(format_args!("Error while verifying ID against known members: {error}"))
    })?;
    let Some(id) = find_id(&members, wanted) else {
        let mut message = format!("Couldn't find a member in the cluster with an ID of {wanted}.");
        // If the argument looks like an ID, the message stays exactly as in etcdctl. Otherwise it was meant
        // as a name, so list the valid names.
        if u64::from_str_radix(wanted, 16).is_err() {
            let label =
                |member: &Member| if member.name.is_empty() { &member.id } else { &member.name }.clone();
            let labels: Vec<_> = members.iter().map(label).collect();
            message += &format!("\nThe members are: {}", terminal::list(&labels));
        }
        return Err(CommandFailure::plain(message));
    };

    if let Err(error) = cluster.remove_member(id, deadline) {
        eprint!("Received an error trying to remove member {id}: ");
        if cluster.has_unconfirmed_write() {
            return Err(write_failure(&cluster)(error));
        }
        // etcdctl prints no line break here.
        eprint!("{error}");
        return Err(CommandFailure::silent(1));
    }
    writeln!(io::stdout(), "Removed member {id} from cluster")?;
    Ok(())
}

fn update(context: &CommandContext, names: &[String]) -> Result<(), CommandFailure> {
    let [id, urls] = names else {
        return Err(CommandFailure::plain(
            "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)",
        ));
    };
    let cluster = context.cluster()?;
    let urls: Vec<_> = urls.split(',').collect();
    cluster.update_member(id, &urls, context.deadline()).map_err(write_failure(&cluster))?;
    writeln!(io::stdout(), "Updated member with ID {id} in cluster")?;
    Ok(())
}

/// Returns the function that converts the error of a write to `cluster`.
fn write_failure(cluster: &ClusterClient) -> impl Fn(ClientError) -> CommandFailure {
    |error| CommandFailure::plain(error).with_outcome(cluster, "`spinney member list` shows it")
}

/// Looks up a member by ID or, failing that, by name, and returns its ID. Returns `None` if no member
/// matches, or if several share the name.
fn find_id<'a>(members: &'a [Member], wanted: &str) -> Option<&'a str> {
    if let Some(member) = members.iter().find(|member| member.id == wanted) {
        return Some(&member.id);
    }

    let named: Vec<_> = members.iter().filter(|member| !wanted.is_empty() && member.name == wanted).collect();
    match named[..] {
        [member] => Some(&member.id),
        _ => None,
    }
}

pub(crate) fn transfer(context: &CommandContext, names: &[String]) -> Result<(), CommandFailure> {
    let successor = match names {
        [] => None,
        [member] => Some(member.as_str()),
        _ => return Err(CommandFailure::plain("Provide at most one member, by its ID or name")),
    };
    let cluster = context.cluster()?;
    let leader = cluster.transfer(successor, context.deadline()).map_err(write_failure(&cluster))?;
    writeln!(io::stdout(), "Member {} ({}) leads the cluster", leader.id, leader.name)?;
    Ok(())
}
