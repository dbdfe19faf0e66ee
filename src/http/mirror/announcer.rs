//! [`LineageAnnouncer`]: tells a mirror whose data it gets.

use std::io;

use super::socket::Socket;
use crate::base::model::lineage::Lineage;
use crate::engine::mirror::protocol::{self, ToMirror};
use crate::store::Store;

/// Remembers which lineage one mirror was told.
pub(super) struct LineageAnnouncer {
    /// A mirror of 0.3 would end the connection after a frame that it does not know.
    is_understood: bool,
    announced: Option<Lineage>,
}

impl LineageAnnouncer {
    pub(super) fn new(protocol: &str) -> Self {
        Self { is_understood: protocol != protocol::UPGRADE_1, announced: None }
    }

    /// Whether the mirror still waits for a lineage. A new store gets its own with its first change.
    pub(super) fn is_pending(&self) -> bool {
        self.is_understood && self.announced.is_none()
    }

    /// Sends the lineage of `store`, unless the mirror knows it already.
    pub(super) async fn announce(&mut self, store: &Store, socket: &mut Socket<'_>) -> io::Result<()> {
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
