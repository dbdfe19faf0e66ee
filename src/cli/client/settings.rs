//! Client of `/spinney/v1/settings` and `/spinney/v1/verdict`, which etcd does not have.
//!
//! A *verdict* tells whether the running instances of an application (its *replicas*) have applied an edit of
//! their settings. A header in the response to each write reports whether the write has changed any settings.
//! A command requests the verdict only in that case, so all other commands send no more requests than etcdctl
//! does.

use hyper::HeaderMap;
use hyper::header::HeaderName;
use serde::Deserialize;

use super::cluster::ClusterClient;
use super::error::ClientError;
use super::history::parse;
use super::keys::path_in;
use super::request::{Deadline, Request};
use crate::base::model::key::Key;
use crate::compat::key_encoding;
use crate::settings::{Outline, Overview, Verdict};

/// A write sends this header to learn whether it changes an application's settings. The server responds in
/// the same header.
pub(super) const X_SPINNEY_VERDICT: HeaderName = HeaderName::from_static("x-spinney-verdict");

/// The changes after the index `previous`, up to and including `index`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeRange {
    previous: u64,
    index: u64,
}

/// The server's report on whether a write has changed any settings.
#[derive(Clone, Copy, Debug)]
pub(super) enum VerdictHint {
    NoSettings,
    Settings(ChangeRange),
}

impl VerdictHint {
    /// Parses the `X-Spinney-Verdict` header of a response. Returns `None` if it is invalid or missing, as
    /// with etcd.
    pub(super) fn parse(headers: &HeaderMap) -> Option<Self> {
        let text = headers.get(X_SPINNEY_VERDICT)?.to_str().ok()?;
        if text == "none" {
            return Some(Self::NoSettings);
        }
        let number = |name: &str| text.split('&').find_map(|pair| pair.strip_prefix(name)?.parse().ok());
        Some(Self::Settings(ChangeRange { previous: number("previous=")?, index: number("index=")? }))
    }
}

/// Summary of the successful writes of a command. Most commands make one write, but an import can make many.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteSummary {
    pub(crate) count: usize,
    /// Range from the first to the last write that has changed settings. `None` if no write has.
    pub(crate) settings_changes: Option<ChangeRange>,
}

impl WriteSummary {
    /// Adds a successful write to the summary. `hint` tells whether the write changed settings.
    pub(super) fn record(&mut self, hint: Option<VerdictHint>) {
        self.count += 1;
        match hint {
            // etcd sends no hint, and has no settings.
            None | Some(VerdictHint::NoSettings) => {}
            Some(VerdictHint::Settings(range)) => match &mut self.settings_changes {
                Some(earlier) => earlier.index = range.index,
                None => self.settings_changes = Some(range),
            },
        }
    }
}

/// The server's report on whether service replicas have applied an edit. It contains one verdict for each
/// directory of settings that the edit changed.
#[derive(Debug, Deserialize)]
pub(crate) struct VerdictResponse {
    pub(crate) verdicts: Vec<Verdict>,
    /// Whether a verdict was left out because the user may not read its directory.
    pub(crate) is_incomplete: bool,
}

impl ClusterClient {
    /// Fetches whether the replicas whose settings are affected by `changes` at or below `key` have applied
    /// those changes. The server waits up to 2 seconds for the replicas to report.
    pub(crate) fn verdicts(
        &self,
        key: &[u8],
        changes: ChangeRange,
        deadline: Deadline,
    ) -> Result<VerdictResponse, ClientError> {
        let query = format!("previous={}&index={}", changes.previous, changes.index);
        let request =
            Request::new("GET", path_in("/spinney/v1/verdict", key)).query(query).without_header_timeout();
        let response = self.send(&request, deadline)?;
        if response.status == 401 {
            // The user may write the key, but may not read any of the affected settings directories.
            return Ok(VerdictResponse { verdicts: Vec::new(), is_incomplete: true });
        }
        parse(&response)
    }

    /// Returns, for each service replica that reads its settings from `dir`, which edit it has applied or
    /// refused.
    pub(crate) fn settings(&self, dir: &[u8], deadline: Deadline) -> Result<Overview, ClientError> {
        parse(&self.send(&Request::new("GET", path_in("/spinney/v1/settings", dir)), deadline)?)
    }

    /// Fetches a description of the settings at, above and below `key`, which tells for example which keys
    /// are secrets. The result is empty for etcd, which lacks this route.
    pub(crate) fn outline(&self, key: &[u8], deadline: Deadline) -> Result<Outline, ClientError> {
        let request =
            Request::new("GET", path_in("/spinney/v1/settings", key)).query("outline=true".to_owned());
        let response = self.send(&request, deadline)?;
        if response.status == 404 { Ok(Outline::default()) } else { parse(&response) }
    }
}

/// Returns the path for a request about everything in `directory`. It ends with a slash, because the usual permission
/// `/app/*` covers `/app/`, but not `/app`.
pub(crate) fn whole_directory(directory: &Key) -> Vec<u8> {
    let mut path = key_encoding::to_wire(directory).into_owned();
    if !directory.is_root() {
        path.push(b'/');
    }
    path
}
