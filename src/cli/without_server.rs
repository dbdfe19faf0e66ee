//! Stubs that replace the `serve` module when the binary is built as a client only. `serve` and `proxy` then
//! fail with a message that names the missing feature.

use super::args::Serve;
use super::failure::CommandFailure;

fn needs_server() -> CommandFailure {
    CommandFailure::plain(
        "this spinney was built as a client; for `serve` and `proxy`, build it with --features cli",
    )
}

pub(super) fn run(_: &Serve, _: &[String]) -> Result<(), CommandFailure> {
    Err(needs_server())
}

pub(super) mod proxy {
    use crate::cli::args::Proxy;
    use crate::cli::context::CommandContext;
    use crate::cli::failure::CommandFailure;

    pub(crate) fn run(_: &CommandContext, _: &Proxy) -> Result<(), CommandFailure> {
        Err(super::needs_server())
    }
}

pub(super) mod config_file {
    use std::ffi::OsString;
    use std::path::Path;

    pub(crate) fn flags<'a>(
        _: &Path,
        _: impl Fn(&str) -> Option<&'a clap::Arg>,
    ) -> Result<(Vec<OsString>, Vec<String>), String> {
        Ok(Default::default())
    }
}

pub(super) mod etcd_flags {
    use clap::{ArgMatches, Command};

    use crate::cli::failure::CommandFailure;

    pub(crate) fn define(program: Command) -> Command {
        program
    }

    pub(crate) fn review(_: &ArgMatches) -> Result<Vec<String>, CommandFailure> {
        Ok(Vec::new())
    }

    pub(crate) fn unknown_variables(_: &Command) -> Vec<String> {
        Vec::new()
    }
}
