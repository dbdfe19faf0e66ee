//! Client of `/spinney/v1/settings`, which etcd does not have.

use super::cluster::ClusterClient;
use super::deadline::Deadline;
use super::error::ClientError;
use super::history::parse;
use super::keys::path_in;
use super::request::Request;
use crate::settings::{Outline, Overview};

impl ClusterClient {
    /// Returns, for each service replica that reads its settings from `dir`, which edit it has applied or
    /// refused.
    pub(crate) fn settings(&self, dir: &[u8], deadline: Deadline) -> Result<Overview, ClientError> {
        parse(&self.send(&Request::new("GET", path_in("/spinney/v1/settings", dir)), deadline)?)
    }

    /// Fetches a description of the settings at, above and below `key`, which tells for example which keys
    /// are secrets. The result is empty for etcd and older Spinney versions, which lack this route.
    pub(crate) fn outline(&self, key: &[u8], deadline: Deadline) -> Result<Outline, ClientError> {
        let request =
            Request::new("GET", path_in("/spinney/v1/settings", key)).query("outline=true".to_owned());
        let reply = self.send(&request, deadline)?;
        if reply.status == 404 { Ok(Outline::default()) } else { parse(&reply) }
    }
}
