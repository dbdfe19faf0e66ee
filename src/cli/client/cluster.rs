//! Sends requests to a cluster, and fails over to the next endpoint if one does not respond.
//!
//! The endpoints that the user gave come first. The URLs that members advertise are only a fallback, because
//! they may lead elsewhere: behind a tunnel, or on a spare server with a copy of production's configuration.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::Seek as _;

use hyper::header::HeaderValue;

use super::endpoint::Endpoint;
use super::error::{ClientError, ErrorBody};
use super::request::{Deadline, Request, Response};
use super::settings::WriteSummary;
use super::transport::Transport;
use crate::base::model::url::may_follow;

/// A client of a cluster. It knows the URLs of the servers (the endpoints), and tries them in turn.
pub(crate) struct ClusterClient {
    transport: Box<Transport>,
    /// The endpoints that the user gave, followed by those that members advertise.
    endpoints: RefCell<Vec<Endpoint>>,
    /// The number of endpoints that the user gave.
    given_count: usize,
    /// The position in `endpoints` of the server that responded last. The next request tries that server
    /// first. `None` until a server has responded.
    pinned: Cell<Option<usize>>,
    /// The id of the cluster that responded last.
    cluster_id: RefCell<Option<HeaderValue>>,
    /// The text of `--message`. It is sent with each write of keys, and appears in the history of edits.
    pub(crate) note: Option<String>,
    /// A summary of the successful writes since the last [`ClusterClient::take_writes`]. The command uses the
    /// summary to check whether applications have accepted their changed settings.
    writes: RefCell<WriteSummary>,
    /// See [`ClusterClient::has_unconfirmed_write`].
    has_unconfirmed_write: Cell<bool>,
}

impl ClusterClient {
    pub(crate) fn new(transport: Transport, endpoints: Vec<Endpoint>, note: Option<String>) -> Self {
        transport.trust(&endpoints);
        Self {
            transport: Box::new(transport),
            given_count: endpoints.len(),
            endpoints: RefCell::new(endpoints),
            pinned: Cell::new(None),
            cluster_id: RefCell::default(),
            note,
            writes: RefCell::default(),
            has_unconfirmed_write: Cell::new(false),
        }
    }

    /// Returns the summary of the writes that have succeeded since the last call.
    pub(crate) fn take_writes(&self) -> WriteSummary {
        self.writes.take()
    }

    /// Returns whether a write since the last [`ClusterClient::take_writes`] has changed an application's settings.
    pub(crate) fn has_changed_settings(&self) -> bool {
        self.writes.borrow().settings_changes.is_some()
    }

    /// Returns true if a server may have applied the latest write without confirming it. The write's error does not
    /// always show that: the next endpoint may have refused the retry, because the first attempt had succeeded.
    pub(crate) fn has_unconfirmed_write(&self) -> bool {
        self.has_unconfirmed_write.get()
    }

    /// Returns the URLs of the endpoints, joined by `separator`.
    pub(crate) fn endpoints(&self, separator: &str) -> String {
        self.urls().join(separator)
    }

    /// Returns the URLs of the endpoints.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.endpoints.borrow().iter().map(Endpoint::to_string).collect()
    }

    /// Fetches the list of members, and appends those of their client URLs to the endpoints that the client [`may_follow`].
    pub(crate) fn sync_endpoints(&self, deadline: Deadline) -> Result<(), ClientError> {
        let members = self.members(deadline)?;
        let mut endpoints = self.endpoints.borrow_mut();
        let given: Vec<_> = endpoints.iter().map(Endpoint::without_user).collect();

        let mut urls: Vec<_> = members.iter().flat_map(|member| &member.client_urls).collect();
        urls.sort_unstable();
        urls.dedup();
        urls.retain(|url| given.iter().all(|given| given != *url && may_follow(given, url)));
        let advertised: Vec<_> = urls.into_iter().filter_map(|url| Endpoint::parse(url).ok()).collect();
        self.transport.trust(&advertised);

        // In a single-member cluster, the advertised URL would at best retry a failed request at the same
        // server. Without a cluster id, no URL could be verified.
        if members.len() > 1 && self.cluster_id.borrow().is_some() {
            endpoints.extend(advertised);
        }
        Ok(())
    }

    /// Sends the request to one endpoint after the other, until one responds with a status below 500. A
    /// request that is marked `at_most_once` fails over only if it was certainly not executed, and fails with
    /// a single error.
    pub(crate) fn send(&self, request: &Request, deadline: Deadline) -> Result<Response, ClientError> {
        let endpoints = self.endpoints.borrow();
        if request.at_most_once && self.pinned.get().is_none() && endpoints.len() > 1 {
            // A hung server would use up the only attempt, so first find a responsive server with a read. If
            // no server responds, the request itself reports the failure.
            let _ = self.members(deadline);
        }

        let is_write = request.method != "GET";
        if is_write {
            self.has_unconfirmed_write.set(false);
        }

        let mut errors = Vec::new();
        let mut may_use_advertised = true;
        for position in self.failover_order() {
            if position >= self.given_count && !may_use_advertised {
                continue;
            }
            match self.check_cluster(position, request, deadline) {
                Ok(()) => {}
                Err(ClientError::Deadline) => return Err(ClientError::Deadline),
                Err(error) => {
                    errors.push(error);
                    continue;
                }
            }

            // A write that was too late to be sent must not count as unconfirmed.
            if deadline.remaining().is_some_and(|time| time.is_zero()) {
                return Err(ClientError::Deadline);
            }

            let endpoint = &endpoints[position];
            let error = match self.transport.send(endpoint, request, deadline) {
                Ok(response) if response.status >= 500 => ClientError::server(endpoint, &response),
                Ok(response) => {
                    self.pinned.set(Some(position));
                    if response.cluster_id.is_some() {
                        self.cluster_id.replace(response.cluster_id.clone());
                    }
                    if request.is_edit && matches!(response.status, 200 | 201) {
                        self.writes.borrow_mut().record(response.hint);
                    }
                    return Ok(response);
                }
                Err(error) => error,
            };
            if is_write && error.is_unconfirmed() {
                self.has_unconfirmed_write.set(true);
            }
            if matches!(error, ClientError::Deadline) || request.at_most_once && !error.is_unexecuted() {
                return Err(error);
            }
            // A read-only proxy refuses a write with this status, and the write must not bypass the proxy.
            if matches!(error, ClientError::Server { status: 501, .. }) {
                may_use_advertised = false;
            }
            errors.push(error);
        }

        if errors.is_empty() {
            return Err(ClientError::NoEndpoints);
        }
        Err(if request.at_most_once { errors.swap_remove(0) } else { ClientError::Cluster(errors) })
    }

    /// Downloads the response body of `request` into `file`.
    ///
    /// If an endpoint fails, even halfway through, the download starts over at the next endpoint. It gives up
    /// early if a server rejects the request or the file cannot be written. The error lists the URL and the
    /// failure of each endpoint that was tried.
    pub(crate) fn download(
        &self,
        request: &Request,
        file: &mut File,
    ) -> Result<(), Vec<(String, ClientError)>> {
        let endpoints = self.endpoints.borrow();
        let mut errors = Vec::new();
        for position in self.failover_order() {
            let endpoint = &endpoints[position];
            if let Err(error) = self.check_cluster(position, request, Deadline::NEVER) {
                errors.push((endpoint.to_string(), error));
                continue;
            }

            // Discard whatever an earlier attempt has written.
            let emptied = file.set_len(0).and_then(|()| file.rewind()).map_err(ClientError::FileWrite);
            let result = emptied.and_then(|()| self.transport.download(endpoint, request, file));

            let is_permanent = match &result {
                Ok(response) => response.status < 500,
                Err(error) => matches!(error, ClientError::FileWrite(_)),
            };
            let error = match result {
                Ok(Response { status: 200, .. }) => return Ok(()),
                Ok(response) => refusal(&response),
                Err(error) => error,
            };
            errors.push((endpoint.to_string(), error));
            if is_permanent {
                break;
            }
        }
        Err(errors)
    }

    /// Returns the positions of all endpoints, beginning with the endpoint that responded last.
    fn failover_order(&self) -> impl Iterator<Item = usize> {
        let first = self.pinned.get().unwrap_or(0);
        (first..self.endpoints.borrow().len()).chain(0..first)
    }

    /// Checks that the endpoint at `position` belongs to the cluster that has responded so far. This
    /// takes a separate request, because the response to a write would reveal a foreign cluster only after
    /// the write.
    fn check_cluster(
        &self,
        position: usize,
        request: &Request,
        deadline: Deadline,
    ) -> Result<(), ClientError> {
        let expected = self.cluster_id.borrow();
        // A server that the user has not named gets the password only once it has shown the cluster's id. It has to do
        // so for each request of a watch, which can outlast the server at that address.
        let withholds_password = position >= self.given_count && self.transport.has_credentials();
        let is_watch = request.wait_index.is_some();
        let is_checked = self.pinned.get() == Some(position) && !(withholds_password && is_watch);
        if expected.is_none() || is_checked {
            return Ok(());
        }
        // A watch compares lineages if it can, so that it follows a restore, which changes the cluster id.
        if is_watch && self.transport.knows_lineage() && !withholds_password {
            return Ok(());
        }

        let endpoint = &self.endpoints.borrow()[position];
        let probe = Request::new("GET", "/v2/members").anonymous(withholds_password);
        let response = self.transport.send(endpoint, &probe, deadline)?;
        if response.cluster_id == *expected {
            return Ok(());
        }
        if response.status >= 500 {
            return Err(ClientError::server(endpoint, &response));
        }
        if withholds_password && response.cluster_id.is_none() {
            return Err(ClientError::Message(format!(
                "skipped {endpoint}, which shows no cluster id without a password; if it is a member, add it to --endpoints"
            )));
        }
        let flag = if position < self.given_count { "--endpoints" } else { "--advertise-client-urls" };
        Err(ClientError::Message(format!(
            "skipped {endpoint}, which belongs to another cluster; check {flag}"
        )))
    }
}

/// Converts an error response from one of Spinney's own routes (`/spinney/v1/…`) to a [`ClientError`].
pub(super) fn refusal(response: &Response) -> ClientError {
    match serde_json::from_slice::<ErrorBody>(&response.body) {
        Ok(refusal) if refusal.code > 0 => ClientError::Refused(refusal),
        // An error response from a proxy contains a message, but no error code.
        Ok(refusal) if !refusal.message.is_empty() => ClientError::Message(refusal.message),
        _ => ClientError::UnexpectedStatus(response.status),
    }
}
