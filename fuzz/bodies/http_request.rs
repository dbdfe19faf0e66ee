//! Sends requests to the router of an in-memory store. Each gets a valid response, and none writes to the
//! reserved directory.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use axum::body::{Body, Bytes};
use axum::http::{Method, Request, Response};
use http_body_util::BodyExt;
use spinney::Store;
use spinney::http::{Limits, Server};
use tower_service::Service;

/// Maximum number of requests in an input, so that no input takes long.
const REQUESTS_MAX: usize = 16;

pub(crate) fn run(bytes: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async {
        let store = Store::in_memory();
        let mut limits = Limits::default();
        limits.body_bytes = 4096;
        let mut router = Server::new(store.clone()).limits(limits).router();
        let mut auth = false;
        for text in split(bytes).take(REQUESTS_MAX) {
            let Some(request) = request(text) else { continue };
            let (path, method) = (request.uri().path().to_owned(), request.method().clone());
            // Hashing a password takes longer than everything else together.
            if request.uri().path().to_ascii_lowercase().contains("users") && method == Method::PUT {
                continue;
            }
            auth |= path.contains("auth") || path.contains('%');
            let before = store.index();
            let response = router.call(request).await.unwrap();
            check(&method, response).await;
            assert!(store.index() >= before, "the index never goes back");
            assert!(auth || store.get("/_spinney").is_err(), "only auth writes there");
        }
    });
}

/// Checks the status, the headers and the JSON of a response.
async fn check(method: &Method, response: Response<Body>) {
    let status = response.status().as_u16();
    assert!(
        [200, 201, 204, 301, 400, 401, 403, 404, 405, 409, 412, 413, 415, 500, 501, 503].contains(&status),
        "{status}"
    );
    let is_json = response.headers().get("content-type").is_some_and(|value| value == "application/json");
    let has_index = response.headers().contains_key("x-etcd-index");
    assert!(!has_index || response.headers().contains_key("x-etcd-cluster-id"));
    let mut body = response.into_body();
    let Some(first) = first_of(&mut body) else { return };
    if is_json && method != Method::HEAD && !first.is_empty() {
        let text = std::str::from_utf8(&first).expect("JSON is text");
        serde_json::from_str::<serde_json::Value>(text).expect("JSON is JSON");
    }
}

/// Returns the first part of a body. `None` if the body is empty or waits for events.
fn first_of(body: &mut Body) -> Option<Bytes> {
    let mut frame = pin!(body.frame());
    match frame.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Some(frame)) => frame.ok()?.into_data().ok(),
        Poll::Ready(None) | Poll::Pending => None,
    }
}

/// Splits the input into requests, at lines with a single dot.
fn split(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(bytes);
    std::iter::from_fn(move || {
        let text = rest?;
        let end = text.windows(3).position(|window| window == b"\n.\n");
        rest = end.map(|end| &text[end + 3..]);
        Some(&text[..end.unwrap_or(text.len())])
    })
}

/// Parses `METHOD TARGET`, headers as `Name: value`, an empty line, and the body.
fn request(text: &[u8]) -> Option<Request<Body>> {
    let (head, body) = match text.windows(2).position(|window| window == b"\n\n") {
        Some(end) => (&text[..end], &text[end + 2..]),
        None => (text, &b""[..]),
    };
    let mut lines = head.split(|&byte| byte == b'\n');
    let mut first = lines.next()?.splitn(2, |&byte| byte == b' ');
    let mut request = Request::builder().method(first.next()?).uri(first.next()?);
    for line in lines {
        let colon = line.windows(2).position(|window| window == b": ")?;
        request = request.header(&line[..colon], &line[colon + 2..]);
    }
    request.body(Body::from(body.to_vec())).ok()
}
