//! `auth`, `user` and `role`: enable or disable authentication, and manage users, roles and permissions.

use std::io::{self, Write as _};

use crate::base::problem::OPEN_TO_GUESTS;
use crate::cli::args::{AuthCommand, GrantRole, RoleCommand, UserCommand};
use crate::cli::client::{Access, ClientError, ClusterClient, Deadline};
use crate::cli::context::{self, CommandContext};
use crate::cli::failure::CommandFailure;
use crate::compat::url::clean_path;

pub(crate) fn auth(context: &CommandContext, command: &AuthCommand) -> Result<(), CommandFailure> {
    let (names, enable) = match command {
        AuthCommand::Enable(names) => (names, true),
        AuthCommand::Disable(names) => (names, false),
    };
    if !names.names.is_empty() {
        return Err(CommandFailure::plain("No arguments accepted"));
    }
    let cluster = context.cluster_for_auth()?;

    // etcd would create a missing role `guest` with all permissions. Without `root`, enabling fails anyway.
    if enable
        && cluster.role("guest", context.deadline()).is_err()
        && cluster.user("root", context.deadline()).is_ok()
    {
        cluster.add_role("guest", context.deadline()).map_err(write_failure(&cluster))?;
    }

    // Read the guest role first, because only root may read roles once authentication is enabled.
    let stays_open = enable && cluster.would_stay_open(context.deadline());
    cluster.enable_auth(enable, context.deadline()).map_err(write_failure(&cluster))?;
    writeln!(io::stdout(), "Authentication {}", if enable { "Enabled" } else { "Disabled" })?;
    if stays_open {
        eprintln!("warning: {OPEN_TO_GUESTS}");
    }
    Ok(())
}

pub(crate) fn user(context: &CommandContext, command: &UserCommand) -> Result<(), CommandFailure> {
    match command {
        UserCommand::Add(names) => add_user(context, user_name(&names.names)?),
        UserCommand::Get(names) => get_user(context, user_name(&names.names)?),
        UserCommand::List(names) => list(context, &names.names, ClusterClient::users),
        UserCommand::Remove(names) => remove_user(context, user_name(&names.names)?),
        UserCommand::Grant(grant) => change_roles(context, &grant.names, &grant.roles, true),
        UserCommand::Revoke(grant) => change_roles(context, &grant.names, &grant.roles, false),
        UserCommand::Passwd(names) => change_password(context, user_name(&names.names)?),
    }
}

fn user_name(names: &[String]) -> Result<&str, CommandFailure> {
    match names {
        [name] => Ok(name),
        _ => Err(CommandFailure::plain("Please provide a username")),
    }
}

fn add_user(context: &CommandContext, argument: &str) -> Result<(), CommandFailure> {
    let cluster = context.cluster_for_auth()?;
    let (user, password) = context::user_and_password(argument, "New password: ").map_err(password_error)?;
    // The v2 API would replace the password, and so hand the user's roles to someone else.
    if cluster.user(&user, context.deadline()).is_ok_and(|(name, _)| name == user) {
        return Err(CommandFailure::plain(format_args!(
            "User {user} already exists; to change the password, use `spinney user passwd`"
        )));
    }
    cluster.add_user(&user, &password, context.deadline()).map_err(write_failure(&cluster))?;
    writeln!(io::stdout(), "User {user} created")?;
    Ok(())
}

fn get_user(context: &CommandContext, user: &str) -> Result<(), CommandFailure> {
    let cluster = context.cluster_for_auth()?;
    let (user, roles) = cluster.user(user, context.deadline()).map_err(CommandFailure::plain)?;
    writeln!(io::stdout(), "User: {user}\nRoles: {roles}")?;
    Ok(())
}

/// Prints all users or roles. `read` returns their names.
fn list(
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

fn remove_user(context: &CommandContext, user: &str) -> Result<(), CommandFailure> {
    let cluster = context.cluster_for_auth()?;
    cluster.remove_user(user, context.deadline()).map_err(write_failure(&cluster))?;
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
    let user = user_name(names)?;
    let cluster = context.cluster_for_auth()?;
    if grant {
        // The v2 API accepts any name, and the user would get whichever role is later created under it.
        for role in roles {
            cluster.role(role, context.deadline()).map_err(|error| {
                let hint = if role.contains(',') { " Repeat --roles for each role." } else { "" };
                CommandFailure::plain(format_args!("{error}{hint}"))
            })?;
        }
    }
    cluster.grant_user(user, roles, grant, context.deadline()).map_err(write_failure(&cluster))?;
    writeln!(io::stdout(), "User {user} updated")?;
    Ok(())
}

fn change_password(context: &CommandContext, user: &str) -> Result<(), CommandFailure> {
    let cluster = context.cluster_for_auth()?;
    let password = context::prompt_password("New password: ").map_err(password_error)?;
    cluster.change_password(user, &password, context.deadline()).map_err(write_failure(&cluster))?;
    writeln!(io::stdout(), "Password updated")?;
    Ok(())
}

/// Returns the function that converts the error of a write to `cluster`.
fn write_failure(cluster: &ClusterClient) -> impl Fn(ClientError) -> CommandFailure {
    |error| CommandFailure::plain(error).with_outcome(cluster, "it is safe to repeat the command")
}

fn password_error(error: io::Error) -> CommandFailure {
    CommandFailure::plain(format_args!("Error reading password: {error}"))
}

pub(crate) fn role(context: &CommandContext, command: &RoleCommand) -> Result<(), CommandFailure> {
    match command {
        RoleCommand::Add(names) => add_role(context, role_name(&names.names)?),
        RoleCommand::Get(names) => get_role(context, role_name(&names.names)?),
        RoleCommand::List(names) => list(context, &names.names, ClusterClient::roles),
        RoleCommand::Remove(names) => remove_role(context, role_name(&names.names)?),
        RoleCommand::Grant(grant) => change_permissions(context, grant, true),
        RoleCommand::Revoke(grant) => change_permissions(context, grant, false),
    }
}

fn role_name(names: &[String]) -> Result<&str, CommandFailure> {
    match names {
        [name] => Ok(name),
        _ => Err(CommandFailure::plain("Please provide a role name")),
    }
}

fn add_role(context: &CommandContext, role: &str) -> Result<(), CommandFailure> {
    let cluster = context.cluster_for_auth()?;
    let deadline = context.deadline();
    if cluster.role(role, deadline).is_ok() {
        return Err(CommandFailure::plain(format_args!("Role {role} already exists")));
    }
    cluster.add_role(role, deadline).map_err(write_failure(&cluster))?;
    writeln!(io::stdout(), "Role {role} created")?;
    Ok(())
}

fn get_role(context: &CommandContext, role: &str) -> Result<(), CommandFailure> {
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

fn remove_role(context: &CommandContext, role: &str) -> Result<(), CommandFailure> {
    let cluster = context.cluster_for_auth()?;
    cluster.remove_role(role, context.deadline()).map_err(write_failure(&cluster))?;
    writeln!(io::stdout(), "Role {role} removed")?;
    Ok(())
}

/// Grants a role access to a path if `grant` is true, and revokes that access otherwise.
fn change_permissions(
    context: &CommandContext,
    change: &GrantRole,
    grant: bool,
) -> Result<(), CommandFailure> {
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
    let role = role_name(&change.names)?;

    let cluster = context.cluster_for_auth()?;
    cluster.grant_role(role, path, access, grant, context.deadline()).map_err(write_failure(&cluster))?;
    writeln!(io::stdout(), "Role {role} updated")?;
    Ok(())
}
