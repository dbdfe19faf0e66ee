//! [`Provenance`]: where a mirror's data came from, and which data may replace it.
//!
//! Content is replaced only by the same lineage at the same or a later index, or by the result of a later restore or
//! recovery. Otherwise one emptied server could reset the settings of a whole fleet.

use super::{ConnectError, Greeting};
use crate::base::model::lineage::Lineage;
use crate::engine::mirror::protocol::{ForeignData, Position, check_succession};

/// Identifies the store that a mirror's data came from, and the point in that store's timeline.
#[derive(Clone, Debug)]
pub(super) struct Provenance {
    /// Identifies the store. `None` if the data came from a cache of format 1, or from a store that was never
    /// written to.
    pub(super) lineage: Option<Lineage>,
    pub(super) position: Position,
}

impl Provenance {
    /// Checks that the member that sent `greeting` has the same data as the mirror, or a valid successor of
    /// it.
    pub(super) fn check_member(&self, greeting: &Greeting) -> Result<(), ConnectError> {
        let own = self.position;
        let welcome = &greeting.welcome;
        check_succession(self.lineage.as_ref(), greeting.lineage.as_ref())?;

        // The member's data may be older than the mirror's, or from another cluster. If the member has no
        // leader, treat that as a transient error, because it may just be lagging, or be left over from a
        // cluster that was replaced.
        let is_other = own.cluster != welcome.cluster;
        let is_behind = welcome.index < own.index || (is_other && welcome.index == own.index);
        if !welcome.has_leader && (is_other || is_behind) {
            return Err(ConnectError::Transient("it has no leader".to_owned()));
        }

        if is_behind {
            return Err(ConnectError::Foreign(format!(
                "it is at index {}, and this mirror has seen index {}",
                welcome.index, own.index
            )));
        }

        Ok(())
    }

    /// Checks that an image from a member may replace the mirror's data. `lineage` identifies the store that
    /// the copy comes from, and `position` the point in that store's timeline.
    pub(super) fn check_image(
        &self,
        lineage: Option<&Lineage>,
        position: Position,
    ) -> Result<(), ConnectError> {
        check_succession(self.lineage.as_ref(), lineage)?;

        // Refuse different data at the same index, because there would be no new index at which to notify
        // watchers.
        let own = self.position;
        let has_diverged = own.newest.zip(position.newest).is_some_and(|(own, other)| own != other);
        if own.index == position.index && (has_diverged || own.cluster != position.cluster) {
            let why = format!("it is at index {}, but has other changes than this mirror", own.index);
            return Err(ConnectError::Foreign(why));
        }
        Ok(())
    }
}

impl From<ForeignData> for ConnectError {
    fn from(foreign: ForeignData) -> Self {
        Self::Foreign(format!("it has {foreign}"))
    }
}
