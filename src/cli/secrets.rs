//! Redacts secret values in the output of commands, unless `--reveal` is set. A value is secret if it was written as a
//! secret, which the server reports with its node, or if settings or a table declare its key as one.

use super::client::{ClientError, ClusterClient, ErrorBody, KeysResponse, ResponseNode};
use super::context::CommandContext;
use super::terminal;
use crate::base::model::key::Key;
use crate::settings::Outline;
use crate::store::Store;
use crate::typed::secret::REDACTED;

/// Decides which values are redacted in the output. The default mask redacts only those that were written as secrets.
#[derive(Default)]
pub(crate) struct SecretMask {
    outline: Outline,
    /// True if it is unknown which keys are secret.
    hides_all: bool,
    /// True with `--reveal`.
    reveals: bool,
}

impl SecretMask {
    /// Fetches the set of secret keys at or below `key` from the server. If that fails, for example because the user
    /// may only write, the mask redacts every value.
    pub(crate) fn new(context: &CommandContext, cluster: &ClusterClient, key: &[u8]) -> Self {
        if context.global.reveal {
            return Self::of(context, Outline::default());
        }
        match cluster.outline(key, context.deadline()) {
            Ok(outline) => Self::of(context, outline),
            Err(_) => Self { hides_all: true, ..Self::default() },
        }
    }

    /// Like [`SecretMask::new`], but finds the secret keys in a local `store` instead of querying a server.
    pub(crate) fn of_store(context: &CommandContext, store: &Store, key: &Key) -> Self {
        let view = store.view();
        let mut outline = Outline::read(&view, key);
        // The error of a failed comparison quotes the value without its facts.
        if view.get(key).is_ok_and(|node| node.is_secret()) {
            outline.secrets.insert(key.clone());
        }
        Self::of(context, outline)
    }

    /// Returns the mask for the keys that `outline` declares as secret.
    pub(crate) fn of(context: &CommandContext, outline: Outline) -> Self {
        Self { outline, hides_all: false, reveals: context.global.reveal }
    }

    /// Whether to redact a value of `key`. `is_secret` tells whether the value was written as a secret.
    pub(crate) fn hides(&self, key: &str, is_secret: bool) -> bool {
        !self.reveals && (is_secret || self.hides_all || self.outline.is_secret(key))
    }

    /// Returns `value` quoted and shortened for display, or a placeholder if the mask [hides](Self::hides) it.
    pub(crate) fn excerpt(&self, key: &str, is_secret: bool, value: &[u8]) -> String {
        if self.hides(key, is_secret) { REDACTED.to_owned() } else { terminal::excerpt(value) }
    }

    /// Replaces the secret values in `node` and its descendants with a placeholder.
    pub(crate) fn redact(&self, node: &mut ResponseNode) {
        if !node.dir && self.hides(&node.key, node.is_secret) {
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
            && self.hides(key, false)
        {
            REDACTED.clone_into(cause);
        }
    }
}
