//! Arguments of `user`, `role` and `auth`.

use clap::{Args, Subcommand};

use super::Names;

#[derive(Subcommand)]
#[command(
    disable_help_subcommand = true,
    after_help = "Examples:\n  spinney user add alice\n  spinney user grant alice --roles editor"
)]
pub(crate) enum UserCommand {
    /// Add a user; prompts for the password if none is given
    #[command(
        override_usage = "spinney user add <USER>[:<PASSWORD>]",
        after_help = "Examples:\n  spinney user add alice\n  spinney user add alice:secret"
    )]
    Add(Names),
    /// Show the roles of a user
    #[command(override_usage = "spinney user get <USER>", after_help = "Examples:\n  spinney user get alice")]
    Get(Names),
    /// List the users
    #[command(after_help = "Examples:\n  spinney user list")]
    List(Names),
    /// Remove a user
    #[command(
        override_usage = "spinney user remove <USER>",
        after_help = "Examples:\n  spinney user remove alice"
    )]
    Remove(Names),
    /// Grant roles to a user
    #[command(
        override_usage = "spinney user grant --roles <ROLE> <USER>",
        after_help = "Examples:\n  spinney user grant alice --roles editor --roles reader"
    )]
    Grant(GrantUser),
    /// Revoke roles from a user
    #[command(
        override_usage = "spinney user revoke --roles <ROLE> <USER>",
        after_help = "Examples:\n  spinney user revoke alice --roles editor"
    )]
    Revoke(GrantUser),
    /// Change the password of a user; prompts for the new one
    #[command(
        override_usage = "spinney user passwd <USER>",
        after_help = "Examples:\n  spinney user passwd alice"
    )]
    Passwd(Names),
}

#[derive(Args, Debug)]
pub(crate) struct GrantUser {
    #[arg(hide = true)]
    pub(crate) names: Vec<String>,
    /// Name of a role; repeat the flag for several roles
    #[arg(long, value_name = "ROLE")]
    pub(crate) roles: Vec<String>,
}

#[derive(Subcommand)]
#[command(
    disable_help_subcommand = true,
    after_help = "Examples:\n  spinney role add editor\n  spinney role grant editor --path '/app/*' --readwrite"
)]
pub(crate) enum RoleCommand {
    /// Add a role
    #[command(
        override_usage = "spinney role add <ROLE>",
        after_help = "Examples:\n  spinney role add editor"
    )]
    Add(Names),
    /// Show the permissions of a role
    #[command(
        override_usage = "spinney role get <ROLE>",
        after_help = "Examples:\n  spinney role get editor"
    )]
    Get(Names),
    /// List the roles
    #[command(after_help = "Examples:\n  spinney role list")]
    List(Names),
    /// Remove a role
    #[command(
        override_usage = "spinney role remove <ROLE>",
        after_help = "Examples:\n  spinney role remove editor"
    )]
    Remove(Names),
    /// Grant a role access to keys
    #[command(
        override_usage = "spinney role grant --path <PATTERN> <--read|--write|--readwrite> <ROLE>",
        after_help = "Examples:\n  spinney role grant editor --path '/app/*' --readwrite"
    )]
    Grant(GrantRole),
    /// Revoke a role's access to keys
    #[command(
        override_usage = "spinney role revoke --path <PATTERN> <--read|--write|--readwrite> <ROLE>",
        after_help = "Examples:\n  spinney role revoke editor --path '/app/*' --write"
    )]
    Revoke(GrantRole),
}

#[derive(Args, Debug)]
pub(crate) struct GrantRole {
    #[arg(hide = true)]
    pub(crate) names: Vec<String>,
    /// A key, or a prefix of keys that ends with *
    #[arg(long, value_name = "PATTERN")]
    pub(crate) path: Option<String>,
    /// Read access
    #[arg(long)]
    pub(crate) read: bool,
    /// Write access
    #[arg(long)]
    pub(crate) write: bool,
    /// Read and write access
    #[arg(long, alias = "rw")]
    pub(crate) readwrite: bool,
}

#[derive(Subcommand)]
#[command(disable_help_subcommand = true, after_help = "Examples:\n  spinney auth enable")]
pub(crate) enum AuthCommand {
    /// Enable authentication; the user root must exist
    #[command(
        after_help = "Clients without a password then have the role guest, which starts without permissions.\n\n\
            Examples:\n  spinney user add root\n  spinney auth enable"
    )]
    Enable(Names),
    /// Disable authentication: every client may read and write all keys
    #[command(after_help = "Examples:\n  spinney -u root auth disable")]
    Disable(Names),
}
