//! [`FollowedStore`]: keeps a watch from continuing in the history of another store when it changes its endpoint.

use std::cell::RefCell;

use hyper::HeaderMap;
use hyper::header::HeaderName;

use super::endpoint::Endpoint;
use super::error::ClientError;
use crate::base::model::lineage::Lineage;
use crate::engine::mirror::protocol::check_succession;

/// In a request, asks for the lineage of the server's data. In the response, contains it.
pub(super) const X_SPINNEY_LINEAGE: HeaderName = HeaderName::from_static("x-spinney-lineage");

/// The lineage of the store that this command has watched so far.
#[derive(Default)]
pub(super) struct FollowedStore(RefCell<Option<Lineage>>);

impl FollowedStore {
    /// Checks the lineage in the `headers` of a response, and remembers it. etcd and earlier versions name none.
    pub(super) fn check(&self, endpoint: &Endpoint, headers: &HeaderMap) -> Result<(), ClientError> {
        let offered = headers.get(X_SPINNEY_LINEAGE).and_then(|value| value.to_str().ok()?.parse().ok());
        let Some(offered) = offered else { return Ok(()) };

        let mut seen = self.0.borrow_mut();
        if let Err(foreign) = check_succession(seen.as_ref(), Some(&offered)) {
            // The error is shown only if no other endpoint works.
            eprintln!("spinney: skipping {endpoint}: it has {foreign}");
            let way_out = "check --endpoints, or start the command again to watch that data";
            return Err(ClientError::Message(format!("{endpoint} has other data; {way_out}")));
        }
        *seen = Some(offered);
        Ok(())
    }
}
