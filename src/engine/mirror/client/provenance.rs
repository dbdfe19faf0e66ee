//! [`Provenance`]: whose data a mirror has, and whose data may replace it.
//!
//! Content is replaced only by the same lineage at the same or a later index, or by the result of a later restore or
//! recovery. Otherwise one emptied server could reset the settings of a whole fleet.

use super::{Greeting, Setback};
use crate::base::model::lineage::Lineage;
use crate::engine::mirror::protocol::{ForeignData, Position, check_succession};

/// The place of some content in the history of a store.
#[derive(Clone, Debug)]
pub(super) struct Provenance {
    /// `None` if the content came from a member of 0.3, or from a store without any change.
    pub(super) lineage: Option<Lineage>,
    pub(super) position: Position,
}

impl Provenance {
    /// Checks that the member that has sent `greeting` can continue the content.
    pub(super) fn check_member(&self, greeting: &Greeting) -> Result<(), Setback> {
        let (own, welcome) = (self.position, &greeting.welcome);
        check_succession(self.lineage.as_ref(), greeting.lineage.as_ref())?;

        // Without a leader, a member may just be lagging, or be the remainder of a cluster that was replaced.
        let is_other = own.cluster != welcome.cluster;
        let is_behind = welcome.index < own.index || (is_other && welcome.index == own.index);
        if !welcome.has_leader && (is_other || is_behind) {
            return Err(Setback::Passing("it has no leader".to_owned()));
        }

        if is_behind {
            let (found, seen) = (welcome.index, own.index);
            return Err(Setback::Foreign(format!(
                "it is at index {found}, and this mirror has seen index {seen}"
            )));
        }
        // A member of 0.3 names no lineage. It cannot belong to a cluster that a later version has created, though.
        if greeting.is_old_member && self.lineage.as_ref().is_some_and(Lineage::is_stamped) {
            return Err(ForeignData::Stranger.into());
        }
        Ok(())
    }

    /// Checks that an image of `lineage` at `position` may replace the content.
    pub(super) fn check_image(&self, lineage: Option<&Lineage>, position: Position) -> Result<(), Setback> {
        check_succession(self.lineage.as_ref(), lineage)?;

        // Watchers could not be told of other content at the same index.
        let own = self.position;
        let has_forked = own.newest.zip(position.newest).is_some_and(|(own, other)| own != other);
        if own.index == position.index && (has_forked || own.cluster != position.cluster) {
            let why = format!("it is at index {}, but has other changes than this mirror", own.index);
            return Err(Setback::Foreign(why));
        }
        Ok(())
    }
}

impl From<ForeignData> for Setback {
    fn from(foreign: ForeignData) -> Self {
        Self::Foreign(format!("it has {foreign}"))
    }
}
