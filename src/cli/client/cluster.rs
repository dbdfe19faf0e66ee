//! Sends requests to a cluster, and fails over to the next endpoint if one does not respond.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::Seek as _;

use super::deadline::Deadline;
use super::endpoint::Endpoint;
use super::error::{ClientError, ConnectionFault, Refusal};
use super::request::{Reply, Request};
use super::transport::Transport;
use super::verdict::Writes;

/// A client of a cluster. It knows the URLs of the servers (the endpoints), and tries them in turn.
pub(crate) struct ClusterClient {
    transport: Box<Transport>,
    endpoints: RefCell<Vec<Endpoint>>,
    /// The position in `endpoints` of the server that responded last. The next request tries that server
    /// first. `None` until one of them has responded.
    pinned: Cell<Option<usize>>,
    /// The text of `--message`. It is sent with each write of keys, and appears in the history of edits.
    pub(crate) note: Option<String>,
    /// A summary of the successful writes since the last [`ClusterClient::take_writes`]. The command uses it
    /// to ask whether programs have accepted their changed settings.
    writes: RefCell<Writes>,
}

impl ClusterClient {
    pub(crate) fn new(transport: Transport, endpoints: Vec<Endpoint>, note: Option<String>) -> Self {
        transport.trust(&endpoints);
        Self {
            transport: Box::new(transport),
            endpoints: RefCell::new(endpoints),
            pinned: Cell::new(None),
            note,
            writes: RefCell::default(),
        }
    }

    /// Returns the summary of the writes that have succeeded since the last call.
    pub(crate) fn take_writes(&self) -> Writes {
        self.writes.take()
    }

    /// Returns the URLs of the endpoints, joined by `separator`.
    pub(crate) fn endpoints(&self, separator: &str) -> String {
        self.urls().join(separator)
    }

    /// Returns the URLs of the endpoints.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.endpoints.borrow().iter().map(Endpoint::to_string).collect()
    }

    /// Fetches the list of members, and uses their client URLs as the endpoints from now on. If the user has
    /// given a Unix socket, the endpoints are kept, because the list never contains sockets.
    pub(crate) fn synchronize(&self, deadline: Deadline) -> Result<(), ClientError> {
        let members = self.members(deadline)?;
        if self.endpoints.borrow().iter().any(|endpoint| endpoint.socket().is_some()) {
            return Ok(());
        }

        let mut urls: Vec<_> = members.into_iter().flat_map(|member| member.client_urls).collect();
        urls.sort_unstable();
        if urls.is_empty() {
            return Err(ClientError::NoEndpoints);
        }

        let mut known = self.urls();
        known.sort_unstable();
        if urls != known {
            let responder = self.pinned.get().map(|number| self.endpoints.borrow()[number].without_user());
            let endpoints = urls.iter().map(|url| Endpoint::parse(url).map_err(ClientError::Message));
            self.endpoints.replace(endpoints.collect::<Result<_, _>>()?);
            self.transport.trust(&self.endpoints.borrow());
            self.pinned.set(urls.iter().position(|url| Some(url) == responder.as_ref()));
        }
        Ok(())
    }

    /// Sends the request to one endpoint after the other, until one responds with a status below 500. A
    /// request that is marked `once` moves on only if no connection was made, and fails with a single error.
    pub(crate) fn send(&self, request: &Request, deadline: Deadline) -> Result<Reply, ClientError> {
        let endpoints = self.endpoints.borrow();
        if request.once && self.pinned.get().is_none() && endpoints.len() > 1 {
            // A server that hangs would use up the only attempt, so let a harmless read find one that responds.
            // If there is none, the request itself reports that.
            let _ = self.members(deadline);
        }

        let mut errors = Vec::new();
        for step in 0..endpoints.len() {
            let number = (self.pinned.get().unwrap_or(0) + step) % endpoints.len();
            let endpoint = &endpoints[number];
            let error = match self.transport.send(endpoint, request, deadline) {
                Ok(Reply { status, body, .. }) if status >= 500 => {
                    ClientError::server(endpoint.to_string(), status, &body)
                }
                Ok(reply) => {
                    self.pinned.set(Some(number));
                    if request.is_edit && matches!(reply.status, 200 | 201) {
                        self.writes.borrow_mut().record(reply.hint);
                    }
                    return Ok(reply);
                }
                Err(ClientError::Deadline) => return Err(ClientError::Deadline),
                Err(error) => error,
            };
            let is_unsent =
                matches!(error, ClientError::Connection { fault: ConnectionFault::Unreachable, .. });
            if request.once && !is_unsent {
                return Err(error);
            }
            errors.push(error);
        }

        if errors.is_empty() {
            return Err(ClientError::NoEndpoints);
        }
        Err(if request.once { errors.swap_remove(0) } else { ClientError::Cluster(errors) })
    }

    /// Downloads the response body of `request` into `file`.
    ///
    /// If an endpoint fails, even halfway through, the download starts over at the next one. It gives up
    /// early if a server rejects the request or the file cannot be written. The error lists the URL and the
    /// failure of each endpoint that was tried.
    pub(crate) fn download(
        &self,
        request: &Request,
        file: &mut File,
    ) -> Result<(), Vec<(String, ClientError)>> {
        let endpoints = self.endpoints.borrow();
        let mut errors = Vec::new();
        for step in 0..endpoints.len() {
            let endpoint = &endpoints[(self.pinned.get().unwrap_or(0) + step) % endpoints.len()];

            // Discard whatever an earlier attempt has written.
            let emptied = file.set_len(0).and_then(|()| file.rewind()).map_err(ClientError::FileWrite);
            let result = emptied.and_then(|()| self.transport.download(endpoint, request, file));

            let is_permanent = match &result {
                Ok(reply) => reply.status < 500,
                Err(error) => matches!(error, ClientError::FileWrite(_)),
            };
            let error = match result {
                Ok(Reply { status: 200, .. }) => return Ok(()),
                Ok(reply) => refusal(&reply),
                Err(error) => error,
            };
            errors.push((endpoint.to_string(), error));
            if is_permanent {
                break;
            }
        }
        Err(errors)
    }
}

/// Converts an error response from one of Spinney's own routes (`/spinney/v1/…`) to a [`ClientError`].
pub(super) fn refusal(reply: &Reply) -> ClientError {
    match serde_json::from_slice::<Refusal>(&reply.body) {
        Ok(refusal) if refusal.code > 0 => ClientError::Refused(refusal),
        // An error response from a proxy contains a message, but no error code.
        Ok(refusal) if !refusal.message.is_empty() => ClientError::Message(refusal.message),
        _ => ClientError::UnexpectedStatus(reply.status),
    }
}
