//! Client of `/spinney/v1/verdict`, which etcd does not have.
//!
//! Each write asks the server for a hint whether it has changed any settings. A command requests the verdict only if
//! it has, so all other commands send no more requests than etcdctl does.

use hyper::HeaderMap;
use hyper::header::HeaderName;
use serde::Deserialize;

use super::cluster::Cluster;
use super::deadline::Deadline;
use super::error::ClientError;
use super::history::{Reverted, parse};
use super::keys::path_in;
use super::request::Request;
use crate::base::model::key::Key;
use crate::compat::key_encoding;
use crate::compat::url::escape_query;
use crate::settings::Verdict;

/// Header in which a write asks for a hint, and in which the response contains it.
pub(super) const X_SPINNEY_VERDICT: HeaderName = HeaderName::from_static("x-spinney-verdict");

/// The changes after the index `previous`, up to and including `index`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeRange {
    previous: u64,
    index: u64,
}

/// The server's answer to the question whether a write has changed any settings.
#[derive(Clone, Copy, Debug)]
pub(super) enum VerdictHint {
    NoSettings,
    Settings(ChangeRange),
}

impl VerdictHint {
    /// Reads the hint of a response. etcd and earlier versions of Spinney send none.
    pub(super) fn parse(headers: &HeaderMap) -> Option<Self> {
        let text = headers.get(X_SPINNEY_VERDICT)?.to_str().ok()?;
        if text == "none" {
            return Some(Self::NoSettings);
        }
        let number = |name: &str| text.split('&').find_map(|pair| pair.strip_prefix(name)?.parse().ok());
        Some(Self::Settings(ChangeRange { previous: number("previous=")?, index: number("index=")? }))
    }
}

/// Summary of the successful writes of a command. Most commands make one, but an import can make many.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Writes {
    pub(crate) count: usize,
    /// Range from the first to the last write that has changed settings. `None` if no write has.
    pub(crate) of_settings: Option<ChangeRange>,
    /// Whether a write went to a server that does not support verdicts.
    pub(crate) lacks_hint: bool,
}

impl Writes {
    pub(super) fn record(&mut self, hint: Option<VerdictHint>) {
        self.count += 1;
        match hint {
            None => self.lacks_hint = true,
            Some(VerdictHint::NoSettings) => {}
            Some(VerdictHint::Settings(range)) => match &mut self.of_settings {
                Some(earlier) => earlier.index = range.index,
                None => self.of_settings = Some(range),
            },
        }
    }
}

/// The verdicts on an edit: one for each directory of settings that the edit has changed.
#[derive(Debug, Deserialize)]
pub(crate) struct VerdictReply {
    pub(crate) verdicts: Vec<Verdict>,
    /// Whether a verdict was left out because the user may not read its directory.
    pub(crate) is_incomplete: bool,
}

impl Cluster {
    /// Returns the verdicts on changes at and below `key`. The server waits up to 2 seconds for the replicas.
    pub(crate) fn verdicts(
        &self,
        key: &[u8],
        changes: ChangeRange,
        deadline: Deadline,
    ) -> Result<VerdictReply, ClientError> {
        let query = format!("previous={}&index={}", changes.previous, changes.index);
        let request = Request::new("GET", path_in("/spinney/v1/verdict", key)).query(query).wait();
        let reply = self.send(&request, deadline)?;
        if reply.status == 401 {
            // The user may write the key, but may not read any of the directories.
            return Ok(VerdictReply { verdicts: Vec::new(), is_incomplete: true });
        }
        parse(&reply)
    }

    /// Undoes the edit that `verdict` is about. Fails with code 101 if the directory was edited again since.
    pub(crate) fn take_back(&self, verdict: &Verdict, deadline: Deadline) -> Result<Reverted, ClientError> {
        // The note leaves out the replicas' reason, because that can quote a value.
        let note = format!("Take back edit {}, which replicas refuse", verdict.index);
        let note = escape_query(note.as_bytes());
        let query = format!("index={}&unchanged_since={}&note={note}", verdict.previous, verdict.index);
        let path = path_in("/spinney/v1/revert", &whole_directory(&verdict.directory));
        // If the first attempt succeeded without a response, a retry would mistake it for another client's edit.
        parse(&self.send(&Request::new("POST", path).query(query).once(true).wait().edit(), deadline)?)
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
