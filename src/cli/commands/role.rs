//! `role`: manages roles and their permissions.

use std::io::{self, Write as _};

use super::user;
use crate::cli::args::{GrantRole, RoleCommand};
use crate::cli::client::{Access, ClusterClient};
use crate::cli::context::CommandContext;
use crate::cli::failure::CommandFailure;
use crate::compat::url::clean_path;

pub(crate) fn run(context: &CommandContext, command: &RoleCommand) -> Result<(), CommandFailure> {
    match command {
        RoleCommand::Add(names) => add(context, name(&names.names)?),
        RoleCommand::Get(names) => get(context, name(&names.names)?),
        RoleCommand::List(names) => user::list(context, &names.names, ClusterClient::roles),
        RoleCommand::Remove(names) => remove(context, name(&names.names)?),
        RoleCommand::Grant(grant) => change(context, grant, true),
        RoleCommand::Revoke(grant) => change(context, grant, false),
    }
}

fn name(names: &[String]) -> Result<&str, CommandFailure> {
    match names {
        [name] => Ok(name),
        _ => Err(CommandFailure::plain("Please provide a role name")),
    }
}

fn add(context: &CommandContext, role: &str) -> Result<(), CommandFailure> {
    let cluster = context.cluster_for_auth()?;
    let deadline = context.deadline();
    if cluster.role(role, deadline).is_ok() {
        return Err(CommandFailure::plain(format_args!("Role {role} already exists")));
    }
    cluster.add_role(role, deadline).map_err(CommandFailure::plain)?;
    writeln!(io::stdout(), "Role {role} created")?;
    Ok(())
}

fn get(context: &CommandContext, role: &str) -> Result<(), CommandFailure> {
    let cluster = context.cluster_for_auth()?;
    let role = cluster.role(role, context.deadline()).map_err(CommandFailure::plain)?;
    let mut out = io::stdout().lock();
    writeln!(out, "Role: {}", role.role)?;
    for (title, patterns) in [("Read", role.permissions.kv.read), ("Write", role.permissions.kv.write)] {
        writeln!(out, "KV {title}:")?;
        for pattern in patterns.unwrap_or_default() {
            writeln!(out, "\t{pattern}")?;
        }
    }
    Ok(())
}

fn remove(context: &CommandContext, role: &str) -> Result<(), CommandFailure> {
    let cluster = context.cluster_for_auth()?;
    cluster.remove_role(role, context.deadline()).map_err(CommandFailure::plain)?;
    writeln!(io::stdout(), "Role {role} removed")?;
    Ok(())
}

/// Grants a role access to a path if `grant` is true, and revokes that access otherwise.
fn change(context: &CommandContext, change: &GrantRole, grant: bool) -> Result<(), CommandFailure> {
    let path = change.path.as_deref().unwrap_or_default();
    if path.is_empty() {
        return Err(CommandFailure::plain("No path specified; please use `--path`"));
    }
    let clean = String::from_utf8_lossy(&clean_path(path.as_bytes())).into_owned();
    if clean != path {
        return Err(CommandFailure::plain(format_args!("Not canonical path; please use `--path={clean}`")));
    }
    let access = match (change.read, change.write, change.readwrite) {
        (true, false, false) => Access::Read,
        (false, true, false) => Access::Write,
        (false, false, true) => Access::ReadWrite,
        _ => {
            return Err(CommandFailure::plain(
                "Please specify exactly one of --read, --write or --readwrite",
            ));
        }
    };
    let role = name(&change.names)?;

    let cluster = context.cluster_for_auth()?;
    let deadline = context.deadline();
    let before = cluster.role(role, deadline).map_err(CommandFailure::plain)?;
    let after = cluster.grant_role(role, path, access, grant, deadline).map_err(CommandFailure::plain)?;

    let mut out = io::stdout().lock();
    if before == after {
        let done = if grant { "granted" } else { "revoked" };
        write!(out, "Role unchanged; already {done}")?;
    }
    writeln!(out, "Role {role} updated")?;
    Ok(())
}
