//! Prevents a watch from failing over to a server that holds unrelated data.
//!
//! A watch resumes at an index, which is only meaningful on one timeline of one store. So servers report the
//! *lineage* of their data, which identifies that timeline, and the client compares the lineage between
//! responses.

use std::cell::RefCell;

use hyper::HeaderMap;
use hyper::header::HeaderName;

use super::endpoint::Endpoint;
use super::error::ClientError;
use crate::base::model::lineage::Lineage;
use crate::engine::mirror::protocol::check_succession;

/// A client sends this header to request the server's lineage. The response returns the lineage in the same
/// header.
pub(super) const X_SPINNEY_LINEAGE: HeaderName = HeaderName::from_static("x-spinney-lineage");

/// Remembers the lineage of the store that this command has watched so far.
#[derive(Default)]
pub(super) struct FollowedStore(RefCell<Option<Lineage>>);

impl FollowedStore {
    pub(super) fn is_known(&self) -> bool {
        self.0.borrow().as_ref().is_some_and(Lineage::is_known)
    }

    /// Checks that a response comes from the same store as the earlier responses, or from a later restore or
    /// recovery of it, and remembers the store. Responses of etcd and of older Spinney versions always pass,
    /// because they do not identify their store.
    pub(super) fn check(&self, endpoint: &Endpoint, headers: &HeaderMap) -> Result<(), ClientError> {
        let offered = headers.get(X_SPINNEY_LINEAGE).and_then(|value| value.to_str().ok()?.parse().ok());
        let Some(offered) = offered else { return Ok(()) };

        let mut seen = self.0.borrow_mut();
        if let Err(foreign) = check_succession(seen.as_ref(), Some(&offered)) {
            // Print a warning now, because the returned error is shown only if all other endpoints fail too.
            eprintln!("spinney: skipping {endpoint}: it has {foreign}");
            let way_out = "check --endpoints, or start the command again to watch that data";
            return Err(ClientError::Message(format!("{endpoint} has other data; {way_out}")));
        }
        *seen = Some(offered);
        Ok(())
    }
}
