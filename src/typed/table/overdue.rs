//! Keeps a store that is cut off from serving an entry whose time is up.
//!
//! An expiry is a write, so it does not reach such a store. The store cannot know whether the entry has been renewed
//! meanwhile, so the read fails instead of finding nothing.

use std::sync::Arc;
use std::time::Duration;

use crate::base::node::Node;
use crate::base::node::unrecorded::may_be_renewed;
use crate::error::Error;
use crate::store::Store;

/// An expiry takes less than this to reach a healthy store.
const TOLERANCE: Duration = Duration::from_secs(1);

/// Fails if `entry` should have expired. Registrations are exempt, so that an outage does not empty service discovery.
/// `has_ttl` tells whether the table is from `with_ttl`.
pub(super) fn check(store: &Store, has_ttl: bool, entry: &Node) -> Result<(), Error> {
    let Some(deadline) = entry.deadline() else { return Ok(()) };
    let engine = store.engine();
    let is_overdue = || engine.now() > deadline.after(TOLERANCE);
    let fails = if engine.is_mirror() {
        // Only the reader can tell what a key of 0.11 is. The deadline of a directory may have been renewed unnoticed.
        let is_data = if may_be_renewed(entry) { has_ttl } else { !entry.is_kept_alive() };
        is_data && is_overdue() && engine.is_behind()
    } else {
        engine.is_member() && !entry.is_kept_alive() && is_overdue()
    };
    if fails {
        Err(Error::Unavailable { may_have_applied: false, cause: Arc::new(Error::NoLeader) })
    } else {
        Ok(())
    }
}
