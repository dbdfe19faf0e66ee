//! `user`: manages users, their passwords and roles.

use std::io::{self, Write as _};

use crate::cli::args::UserCommand;
use crate::cli::client::{ClientError, ClusterClient, Deadline};
use crate::cli::context::{self, CommandContext};
use crate::cli::failure::CommandFailure;

pub(crate) fn run(context: &CommandContext, command: &UserCommand) -> Result<(), CommandFailure> {
    match command {
        UserCommand::Add(names) => add(context, name(&names.names)?),
        UserCommand::Get(names) => get(context, name(&names.names)?),
        UserCommand::List(names) => list(context, &names.names, ClusterClient::users),
        UserCommand::Remove(names) => remove(context, name(&names.names)?),
        UserCommand::Grant(grant) => change_roles(context, &grant.names, &grant.roles, true),
        UserCommand::Revoke(grant) => change_roles(context, &grant.names, &grant.roles, false),
        UserCommand::Passwd(names) => change_password(context, name(&names.names)?),
    }
}

fn name(names: &[String]) -> Result<&str, CommandFailure> {
    match names {
        [name] => Ok(name),
        _ => Err(CommandFailure::plain("Please provide a username")),
    }
}

fn add(context: &CommandContext, argument: &str) -> Result<(), CommandFailure> {
    let cluster = context.cluster_for_auth()?;
    let deadline = context.deadline();
    let (user, password) = context::user_and_password(argument, "New password: ").map_err(password_error)?;
    cluster.add_user(&user, &password, deadline).map_err(CommandFailure::plain)?;
    writeln!(io::stdout(), "User {user} created")?;
    Ok(())
}

fn get(context: &CommandContext, user: &str) -> Result<(), CommandFailure> {
    let cluster = context.cluster_for_auth()?;
    let (user, roles) = cluster.user(user, context.deadline()).map_err(CommandFailure::plain)?;
    writeln!(io::stdout(), "User: {user}\nRoles: {roles}")?;
    Ok(())
}

/// Prints all users or roles. `read` returns their names.
pub(super) fn list(
    context: &CommandContext,
    arguments: &[String],
    read: fn(&ClusterClient, Deadline) -> Result<Vec<String>, ClientError>,
) -> Result<(), CommandFailure> {
    if !arguments.is_empty() {
        return Err(CommandFailure::plain("No arguments accepted"));
    }
    let cluster = context.cluster_for_auth()?;
    let mut out = io::stdout().lock();
    for name in read(&cluster, context.deadline()).map_err(CommandFailure::plain)? {
        writeln!(out, "{name}")?;
    }
    Ok(())
}

fn remove(context: &CommandContext, user: &str) -> Result<(), CommandFailure> {
    let cluster = context.cluster_for_auth()?;
    cluster.remove_user(user, context.deadline()).map_err(CommandFailure::plain)?;
    writeln!(io::stdout(), "User {user} removed")?;
    Ok(())
}

fn change_roles(
    context: &CommandContext,
    names: &[String],
    roles: &[String],
    grant: bool,
) -> Result<(), CommandFailure> {
    if roles.is_empty() {
        return Err(CommandFailure::plain("No roles specified; please use `--roles`"));
    }
    let user = name(names)?;
    let cluster = context.cluster_for_auth()?;
    cluster.grant_user(user, roles, grant, context.deadline()).map_err(CommandFailure::plain)?;
    writeln!(io::stdout(), "User {user} updated")?;
    Ok(())
}

fn change_password(context: &CommandContext, user: &str) -> Result<(), CommandFailure> {
    let cluster = context.cluster_for_auth()?;
    let deadline = context.deadline();
    let password = context::ask_password("New password: ").map_err(password_error)?;
    cluster.change_password(user, &password, deadline).map_err(CommandFailure::plain)?;
    writeln!(io::stdout(), "Password updated")?;
    Ok(())
}

fn password_error(error: io::Error) -> CommandFailure {
    CommandFailure::plain(format_args!("Error reading password: {error}"))
}
