//! Client of `/spinney/v1/settings`, which etcd does not have.

use super::cluster::Cluster;
use super::deadline::Deadline;
use super::error::ClientError;
use super::history::parse;
use super::keys::path_in;
use super::request::Request;
use crate::settings::{Outline, Overview};

impl Cluster {
    /// Returns the state of the settings in the directory `dir` on all replicas.
    pub(crate) fn settings(&self, dir: &[u8], deadline: Deadline) -> Result<Overview, ClientError> {
        parse(&self.send(&Request::new("GET", path_in("/spinney/v1/settings", dir)), deadline)?)
    }

    /// Returns the outline of the settings around `key`. That of etcd and of earlier versions is empty.
    pub(crate) fn outline(&self, key: &[u8], deadline: Deadline) -> Result<Outline, ClientError> {
        let request =
            Request::new("GET", path_in("/spinney/v1/settings", key)).query("outline=true".to_owned());
        let reply = self.send(&request, deadline)?;
        if reply.status == 404 { Ok(Outline::default()) } else { parse(&reply) }
    }
}
