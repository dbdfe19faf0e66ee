//! `auth enable` and `auth disable`.

use std::io::{self, Write as _};

use crate::base::problem::OPEN_TO_GUESTS;
use crate::cli::args::AuthCommand;
use crate::cli::context::CommandContext;
use crate::cli::failure::CommandFailure;

pub(crate) fn run(context: &CommandContext, command: &AuthCommand) -> Result<(), CommandFailure> {
    let (names, enable) = match command {
        AuthCommand::Enable(names) => (names, true),
        AuthCommand::Disable(names) => (names, false),
    };
    if !names.names.is_empty() {
        return Err(CommandFailure::plain("No arguments accepted"));
    }
    let cluster = context.cluster_for_auth()?;

    // Read the guest role first, because only root may read roles once authentication is enabled.
    let stays_open = enable && cluster.would_stay_open(context.deadline());
    cluster.enable_auth(enable, context.deadline()).map_err(CommandFailure::plain)?;
    writeln!(io::stdout(), "Authentication {}", if enable { "Enabled" } else { "Disabled" })?;
    if stays_open {
        eprintln!("warning: {OPEN_TO_GUESTS}");
    }
    Ok(())
}
