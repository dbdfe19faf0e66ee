//! The units, variables and commands that the manual gives to operators. The tests have no copies of their own.

use anyhow::{Context, Result, ensure};

pub const SERVER_UNIT: &str = include_str!("../../../../examples/deploy/systemd/spinney.service");
pub const WEB_UNIT: &str = include_str!("../../../../examples/deploy/systemd/web.service");
pub const WRAPPED_UNIT: &str = include_str!("../../../../examples/deploy/systemd/wrapped.service");

const DEPLOYMENT: &str = include_str!("../../../../docs/operations/deployment.md");
const SECURITY: &str = include_str!("../../../../docs/operations/security.md");

/// Returns the content of `/etc/web/env` for the mode whose store URL begins with `scheme`.
pub fn web_variables(scheme: &str) -> Result<&'static str> {
    code_block(DEPLOYMENT, &format!("SPINNEY_STORE={scheme}:"))
}

/// Returns the variable and the flags with which a server fits into 256 MiB.
pub fn small_server_options() -> Result<(&'static str, &'static str)> {
    let command = code_block(DEPLOYMENT, "MALLOC_ARENA_MAX=")?;
    command.trim().split_once(" spinney serve ").context("the example for 256 MiB does not start a server")
}

/// Returns the arguments of the commands that enable authentication, and then create the user `web`.
pub fn authentication_commands() -> Result<Vec<Vec<&'static str>>> {
    let enable = code_block(SECURITY, "$ spinney user add root:")?;
    let add_web = code_block(SECURITY, "$ spinney -u root:PASSWORD role add web")?;
    let commands = enable.lines().chain(add_web.lines()).filter_map(|line| line.strip_prefix("$ spinney "));
    Ok(commands.map(|command| command.split(' ').map(|word| word.trim_matches('\'')).collect()).collect())
}

/// Applies the replacements in order. Fails if one finds nothing, because the original must have changed.
pub fn adapt(original: &str, replacements: &[(&str, &str)]) -> Result<String> {
    let mut text = original.to_owned();
    for (from, to) in replacements {
        ensure!(text.contains(from), "there is no `{from}` to replace in:\n{text}");
        text = text.replace(from, to);
    }
    Ok(text)
}

/// Returns the first fenced block of `page` whose code begins with `start`.
fn code_block(page: &'static str, start: &str) -> Result<&'static str> {
    let blocks = page.split("```").skip(1).step_by(2);
    blocks
        .filter_map(|block| block.split_once('\n'))
        .map(|(_language, code)| code)
        .find(|code| code.starts_with(start))
        .with_context(|| format!("no block of code in the manual begins with `{start}`"))
}
