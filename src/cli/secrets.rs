//! [`Mask`]: hides the values that settings read as a `Secret`, in output to a terminal.

use std::io::{self, IsTerminal as _};

use super::client::{Cluster, Node};
use super::context::CommandContext;
use super::failure::Failure;
use super::terminal;
use crate::settings::{Outline, REDACTED};
use crate::store::Store;

/// Keys whose values are not shown. The default has none.
#[derive(Default)]
pub(crate) struct Mask(Outline);

impl Mask {
    /// Returns the mask for `key` and the keys below it. It is empty for a pipe, and with `--reveal`.
    pub(crate) fn new(context: &CommandContext, cluster: &Cluster, key: &[u8]) -> Result<Self, Failure> {
        let read = || cluster.outline(key, context.deadline()).map_err(|error| Failure::server(&error));
        Ok(Self(is_needed(context).then(read).transpose()?.unwrap_or_default()))
    }

    /// As [`Mask::new`], for a store of this process.
    pub(crate) fn of_store(context: &CommandContext, store: &Store, key: &str) -> Self {
        if is_needed(context) { Self(Outline::read(&store.view(), key)) } else { Self::default() }
    }

    pub(crate) fn hides(&self, key: &str) -> bool {
        self.0.is_secret(key)
    }

    /// Returns the value at `key` as [`terminal::excerpt`] does, unless it is hidden.
    pub(crate) fn excerpt(&self, key: &str, value: &[u8]) -> String {
        if self.hides(key) { REDACTED.to_owned() } else { terminal::excerpt(value) }
    }

    /// Replaces the hidden values at and below `node`.
    pub(crate) fn node(&self, node: &mut Node) {
        if !node.dir && self.hides(&node.key) {
            REDACTED.clone_into(&mut node.value);
        }
        node.nodes.iter_mut().for_each(|child| self.node(child));
    }
}

fn is_needed(context: &CommandContext) -> bool {
    !context.global.reveal && io::stdout().is_terminal()
}
