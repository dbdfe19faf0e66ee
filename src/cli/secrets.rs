//! Redacts secret values in the output of commands, unless `--reveal` is set. A key is secret if an application's
//! settings declare it with the type `Secret`.

use super::client::{ClientError, ClusterClient, ErrorBody, KeysResponse, ResponseNode};
use super::context::CommandContext;
use super::terminal;
use crate::settings::Outline;
use crate::store::Store;
use crate::typed::secret::REDACTED;

/// The set of keys whose values are redacted in the output. The default mask redacts nothing.
#[derive(Default)]
pub(crate) struct SecretMask {
    outline: Outline,
    /// True if it is unknown which keys are secret.
    hides_all: bool,
}

impl SecretMask {
    /// Fetches the set of secret keys at or below `key` from the server. If that fails, for example because the user
    /// may only write, the mask redacts every value.
    pub(crate) fn new(context: &CommandContext, cluster: &ClusterClient, key: &[u8]) -> Self {
        if context.global.reveal {
            return Self::default();
        }
        match cluster.outline(key, context.deadline()) {
            Ok(outline) => Self { outline, hides_all: false },
            Err(_) => Self { hides_all: true, ..Self::default() },
        }
    }

    /// Like [`SecretMask::new`], but finds the secret keys in a local `store` instead of querying a server.
    pub(crate) fn of_store(context: &CommandContext, store: &Store, key: &str) -> Self {
        if context.global.reveal {
            return Self::default();
        }
        Self { outline: Outline::read(&store.view(), key), hides_all: false }
    }

    pub(crate) fn hides(&self, key: &str) -> bool {
        self.hides_all || self.outline.is_secret(key)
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

    /// Redacts the new and the previous value in the response to a write.
    pub(crate) fn redact_write(&self, response: &mut KeysResponse) {
        // A removal has no new value.
        if !response.node.value.is_empty() {
            self.redact(&mut response.node);
        }
        if let Some(previous) = &mut response.prev_node {
            self.redact(previous);
        }
    }

    /// Removes the cause from the error of a failed comparison with `key`, because it quotes the stored value.
    pub(crate) fn redact_comparison(&self, key: &str, error: &mut ClientError) {
        // Code 101 is etcd's "Compare failed".
        if let ClientError::Refused(ErrorBody { code: 101, cause, .. }) = error
            && self.hides(key)
        {
            REDACTED.clone_into(cause);
        }
    }
}
