//! Redacts secret values in output to a terminal. A key is secret if an application's settings declare it
//! with the type `Secret`.

use std::io::{self, IsTerminal as _};

use super::client::{ClusterClient, ResponseNode};
use super::context::CommandContext;
use super::failure::CommandFailure;
use super::terminal;
use crate::settings::Outline;
use crate::store::Store;
use crate::typed::secret::REDACTED;

/// The set of keys whose values are redacted in the output. The default mask redacts nothing.
#[derive(Default)]
pub(crate) struct SecretMask(Outline);

impl SecretMask {
    /// Fetches the set of secret keys at or below `key` from the server. If stdout is not a terminal, or
    /// `--reveal` is set, returns a mask that redacts nothing.
    pub(crate) fn new(
        context: &CommandContext,
        cluster: &ClusterClient,
        key: &[u8],
    ) -> Result<Self, CommandFailure> {
        if !is_needed(context) {
            return Ok(Self::default());
        }
        let outline =
            cluster.outline(key, context.deadline()).map_err(|error| CommandFailure::server(&error))?;
        Ok(Self(outline))
    }

    /// Like [`SecretMask::new`], but finds the secret keys in a local `store` instead of querying a server.
    pub(crate) fn of_store(context: &CommandContext, store: &Store, key: &str) -> Self {
        if is_needed(context) { Self(Outline::read(&store.view(), key)) } else { Self::default() }
    }

    pub(crate) fn hides(&self, key: &str) -> bool {
        self.0.is_secret(key)
    }

    /// Returns `value` quoted and shortened for display, or a placeholder if `key` is secret.
    pub(crate) fn excerpt(&self, key: &str, value: &[u8]) -> String {
        if self.hides(key) { REDACTED.to_owned() } else { terminal::excerpt(value) }
    }

    /// Replaces the secret values in `node` and its descendants with a placeholder.
    pub(crate) fn redact(&self, node: &mut ResponseNode) {
        if !node.dir && self.hides(&node.key) {
            REDACTED.clone_into(&mut node.value);
        }
        for child in &mut node.nodes {
            self.redact(child);
        }
    }
}

fn is_needed(context: &CommandContext) -> bool {
    !context.global.reveal && io::stdout().is_terminal()
}
