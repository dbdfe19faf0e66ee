//! Tells a mirror the store's lineage, which identifies the cluster that the data comes from.

use std::io;

use super::socket::MirrorSocket;
use crate::base::model::lineage::Lineage;
use crate::engine::mirror::protocol::{self, ToMirror};
use crate::store::Store;

/// Sends the store's lineage (the origin of its data) to one mirror, and remembers what was last sent.
pub(super) struct LineageAnnouncer {
    /// Whether the mirror's protocol version includes the `Lineage` frame. A mirror built with Spinney 0.3
    /// does not know that frame, and would close the connection.
    is_understood: bool,
    announced: Option<Lineage>,
}

impl LineageAnnouncer {
    pub(super) fn new(protocol: &str) -> Self {
        Self { is_understood: protocol != protocol::UPGRADE_1, announced: None }
    }

    /// Returns true if the mirror understands lineages but has not been sent one yet. This happens with a new
    /// store, whose lineage is only created together with its first change.
    pub(super) fn is_pending(&self) -> bool {
        self.is_understood && self.announced.is_none()
    }

    /// Sends the lineage of `store`, unless it was already sent or the mirror is too old to understand it.
    pub(super) async fn announce(&mut self, store: &Store, socket: &mut MirrorSocket<'_>) -> io::Result<()> {
        if self.is_understood
            && let Some(lineage) = store.served_lineage()
            && self.announced.as_ref() != Some(&lineage)
        {
            self.announced = Some(lineage.clone());
            socket.send(&ToMirror::Lineage(lineage)).await?;
        }
        Ok(())
    }
}
