//! Sends requests to any endpoint of a cluster.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::Seek as _;

use super::deadline::Deadline;
use super::endpoint::Endpoint;
use super::error::{ClientError, Refusal};
use super::request::{Reply, Request};
use super::transport::Transport;
use super::verdict::Writes;

/// Known endpoints of a cluster.
pub(crate) struct Cluster {
    transport: Box<Transport>,
    endpoints: RefCell<Vec<Endpoint>>,
    /// Index of the endpoint that responded last, which gets the next request first.
    pinned: Cell<usize>,
    /// Note for each write of keys.
    pub(crate) note: Option<String>,
    /// Successful writes whose verdict the command has not yet asked for.
    writes: RefCell<Writes>,
}

impl Cluster {
    pub(crate) fn new(transport: Transport, endpoints: Vec<Endpoint>, note: Option<String>) -> Self {
        transport.trust(&endpoints);
        Self {
            transport: Box::new(transport),
            endpoints: RefCell::new(endpoints),
            pinned: Cell::new(0),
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
        let endpoints = self.endpoints.borrow();
        endpoints.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(separator)
    }

    /// Returns the URLs of the endpoints.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.endpoints.borrow().iter().map(Endpoint::to_string).collect()
    }

    /// Replaces the endpoints by the client URLs in the cluster's list of members. With a Unix socket, which no list has,
    /// the endpoints stay.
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
        let mut known: Vec<_> = self.endpoints.borrow().iter().map(Endpoint::to_string).collect();
        known.sort_unstable();
        if urls != known {
            let endpoints = urls.iter().map(|url| Endpoint::parse(url).map_err(ClientError::Message));
            self.endpoints.replace(endpoints.collect::<Result<_, _>>()?);
            self.transport.trust(&self.endpoints.borrow());
            self.pinned.set(0);
        }
        Ok(())
    }

    /// Sends the request to one endpoint after the other, until one responds. A request with `once` fails with the
    /// error of the first endpoint.
    pub(crate) fn send(&self, request: &Request, deadline: Deadline) -> Result<Reply, ClientError> {
        let endpoints = self.endpoints.borrow();
        let mut errors = Vec::new();
        for step in 0..endpoints.len() {
            let number = (self.pinned.get() + step) % endpoints.len();
            let endpoint = &endpoints[number];
            let error = match self.transport.send(endpoint, request, deadline) {
                Ok(Reply { status, body, .. }) if status >= 500 => {
                    ClientError::server(endpoint.to_string(), status, &body)
                }
                Ok(reply) => {
                    self.pinned.set(number);
                    if request.is_edit && matches!(reply.status, 200 | 201) {
                        self.writes.borrow_mut().record(reply.hint);
                    }
                    return Ok(reply);
                }
                Err(ClientError::Deadline) => return Err(ClientError::Deadline),
                Err(error) => error,
            };
            if request.once {
                return Err(error);
            }
            errors.push(error);
        }
        if errors.is_empty() { Err(ClientError::NoEndpoints) } else { Err(ClientError::Cluster(errors)) }
    }

    /// Fills `file` with the answer of one endpoint to `request`. If an endpoint fails, even in the middle, the
    /// next one is asked. A refusal or an error of the disk ends the attempts.
    pub(crate) fn download(
        &self,
        request: &Request,
        file: &mut File,
    ) -> Result<(), Vec<(String, ClientError)>> {
        let endpoints = self.endpoints.borrow();
        let mut errors = Vec::new();
        for endpoint in endpoints.iter().cycle().skip(self.pinned.get()).take(endpoints.len()) {
            let emptied = file.set_len(0).and_then(|()| file.rewind()).map_err(ClientError::Unwritten);
            let (error, is_last) =
                match emptied.and_then(|()| self.transport.download(endpoint, request, file)) {
                    Ok(Reply { status: 200, .. }) => return Ok(()),
                    Ok(reply) => (refusal(&reply), reply.status < 500),
                    Err(error) => {
                        let is_of_disk = matches!(error, ClientError::Unwritten(_));
                        (error, is_of_disk)
                    }
                };
            errors.push((endpoint.to_string(), error));
            if is_last {
                break;
            }
        }
        Err(errors)
    }
}

/// Returns the error in a response of an API that etcd does not have.
pub(super) fn refusal(reply: &Reply) -> ClientError {
    match serde_json::from_slice::<Refusal>(&reply.body) {
        Ok(refusal) if refusal.code > 0 => ClientError::Refused(refusal),
        // A proxy has only a message.
        Ok(refusal) if !refusal.message.is_empty() => ClientError::Message(refusal.message),
        _ => ClientError::UnexpectedStatus(reply.status),
    }
}
