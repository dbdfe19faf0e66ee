//! Sends a request on an idle connection if there is one, and on a new connection otherwise.
//!
//! A server may close an idle connection at any moment, so a request on such a connection can fail although
//! the server is healthy. The request is then retried on the next connection, but only if none of it was sent.
//! Otherwise the server might execute a write twice.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::{Request, Response};
use tokio::time::timeout;

/// An HTTP/1.1 connection to a server, for one request at a time.
pub(crate) type HttpConnection = SendRequest<Full<Bytes>>;

/// The reason why a request received no response.
pub(crate) enum HttpSendError<E> {
    /// The caller's function for opening a connection failed with this error.
    Connect(E),
    /// The connection failed before any of the request was sent.
    NotSent { request: Box<Request<Full<Bytes>>>, error: hyper::Error },
    /// The connection failed later, so the server may have executed the request.
    NoResponse(hyper::Error),
    /// The head of the response did not arrive in time. The server may have executed the request.
    TimedOut,
}

/// Sends `request` on the first of the `idle` connections that is still open, or else on a new one from
/// `connect`. `head_timeout` limits the wait for the head of the response, but not the time to connect.
///
/// Returns the response along with its connection, which can be reused once the body has been read.
pub(crate) async fn send<E, F: Future<Output = Result<HttpConnection, E>>>(
    mut request: Request<Full<Bytes>>,
    idle: impl Iterator<Item = HttpConnection>,
    connect: impl FnOnce() -> F,
    head_timeout: Option<Duration>,
) -> Result<(Response<Incoming>, HttpConnection), HttpSendError<E>> {
    for connection in idle {
        match send_on(connection, request, head_timeout).await {
            Err(HttpSendError::NotSent { request: unsent, .. }) => request = *unsent,
            result => return result,
        }
    }

    let connection = connect().await.map_err(HttpSendError::Connect)?;
    send_on(connection, request, head_timeout).await
}

/// Makes one attempt to send `request`, and waits for the head of the response.
async fn send_on<E>(
    mut connection: HttpConnection,
    request: Request<Full<Bytes>>,
    head_timeout: Option<Duration>,
) -> Result<(Response<Incoming>, HttpConnection), HttpSendError<E>> {
    let response = connection.try_send_request(request);
    let result = match head_timeout {
        Some(limit) => timeout(limit, response).await.map_err(|_| HttpSendError::TimedOut)?,
        None => response.await,
    };

    match result {
        Ok(response) => Ok((response, connection)),
        Err(mut error) => Err(match error.take_message() {
            Some(request) => HttpSendError::NotSent { request: Box::new(request), error: error.into_error() },
            None => HttpSendError::NoResponse(error.into_error()),
        }),
    }
}
