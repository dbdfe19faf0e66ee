//! The client's types for HTTP requests, responses and deadlines.

use std::cell::Cell;
use std::time::{Duration, Instant};

use hyper::header::HeaderValue;

use super::settings::VerdictHint;

/// An HTTP request that names no server, so that it can be sent to any endpoint.
pub(crate) struct Request {
    pub(super) method: &'static str,
    /// The absolute path of the URL, not yet percent-encoded.
    pub(super) path: Vec<u8>,
    /// The query string, already percent-encoded, without the `?`.
    query: String,
    pub(super) body: Option<Body>,
    /// True if the server may take long to respond, as for a watch. `--timeout` then does not apply.
    pub(super) skips_header_timeout: bool,
    /// For a watch, the lowest index of a change that it accepts. Zero means "from now on", until
    /// [`Request::record_start`] replaces it.
    pub(super) wait_index: Option<Cell<u64>>,
    /// True if the request must not reach a second endpoint, because a first attempt that seemed to
    /// fail may have been applied.
    pub(super) at_most_once: bool,
    /// True if the request changes keys. The server is then requested to report whether those keys are an
    /// application's settings.
    pub(super) is_edit: bool,
    /// True if the request goes without the user's password.
    pub(super) is_anonymous: bool,
}

/// Body of a request.
pub(super) struct Body {
    pub(super) content_type: &'static str,
    pub(super) text: String,
    /// If the body can contain a password, a redacted copy for `--debug` to print. Such a body is also never
    /// sent to an unknown server after a redirect.
    pub(super) redacted: Option<String>,
}

/// Response of an endpoint.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// The store's index (its change counter), from the `X-Etcd-Index` header.
    pub(crate) index: Option<u64>,
    /// The `X-Etcd-Cluster-Id` header.
    pub(super) cluster_id: Option<HeaderValue>,
    /// True if the member has refused the request without executing it, because its disk is full or stalled.
    pub(super) is_left_behind: bool,
    /// True if the member says that it has certainly not made the change, although the status leaves that open.
    pub(super) is_not_applied: bool,
    /// For a write, whether it changed an application's settings. `None` if the server did not say.
    pub(super) hint: Option<VerdictHint>,
    pub(crate) body: Vec<u8>,
}

impl Request {
    pub(crate) fn new(method: &'static str, path: impl Into<Vec<u8>>) -> Self {
        Self {
            method,
            path: path.into(),
            query: String::new(),
            body: None,
            skips_header_timeout: false,
            wait_index: None,
            at_most_once: false,
            is_edit: false,
            is_anonymous: false,
        }
    }

    pub(crate) fn query(mut self, query: String) -> Self {
        self.query = query;
        self
    }

    pub(super) fn form(mut self, text: String) -> Self {
        self.body = Some(Body { content_type: "application/x-www-form-urlencoded", text, redacted: None });
        self
    }

    pub(crate) fn json(mut self, text: String) -> Self {
        self.body = Some(Body { content_type: "application/json", text, redacted: None });
        self
    }

    /// Marks the body as containing a password, and sets the redacted text that `--debug` prints in its
    /// place.
    pub(super) fn redacted_as(mut self, text: String) -> Self {
        if let Some(body) = &mut self.body {
            body.redacted = Some(text);
        }
        self
    }

    /// If `at_most_once` is true, forbids a retry after the request may have reached a server.
    pub(crate) fn at_most_once(mut self, at_most_once: bool) -> Self {
        self.at_most_once = at_most_once;
        self
    }

    pub(super) fn anonymous(mut self, is_anonymous: bool) -> Self {
        self.is_anonymous = is_anonymous;
        self
    }

    /// Marks the request as a write of keys, so that the command can later check whether applications that
    /// use those keys as settings have accepted the write.
    pub(crate) fn edit(mut self) -> Self {
        self.is_edit = true;
        self
    }

    /// Exempts the request from `--timeout`, because the server may take long to respond.
    pub(crate) fn without_header_timeout(mut self) -> Self {
        self.skips_header_timeout = true;
        self
    }

    /// Makes the request a watch for the first change at or after `wait_index`.
    pub(super) fn watch(mut self, wait_index: u64) -> Self {
        self.wait_index = Some(Cell::new(wait_index));
        self.without_header_timeout()
    }

    /// Records that a server has accepted the request at `index`. A watch "from now on" resumes after that
    /// index when it is retried, and so misses no change in between.
    pub(super) fn record_start(&self, index: u64) {
        if let Some(wait_index) = &self.wait_index
            && wait_index.get() == 0
        {
            wait_index.set(index.saturating_add(1));
        }
    }

    /// Returns the query string, including the parameters of a watch.
    pub(super) fn full_query(&self) -> String {
        match &self.wait_index {
            Some(index) => format!("{}&wait=true&waitIndex={}", self.query, index.get()),
            None => self.query.clone(),
        }
    }
}

/// Time after which a command sends no more requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline(Option<Instant>);

impl Deadline {
    /// Returns the deadline that is `timeout` from now.
    #[allow(clippy::disallowed_methods, reason = "the timeout of a command does not affect a store")]
    pub(crate) fn after(timeout: Duration) -> Self {
        Self(Instant::now().checked_add(timeout))
    }

    /// A deadline that never passes. Watches use it, because they may wait indefinitely.
    pub(crate) const NEVER: Self = Self(None);

    /// Returns the remaining time, or `None` without a deadline.
    #[allow(clippy::disallowed_methods, reason = "the timeout of a command does not affect a store")]
    pub(crate) fn remaining(self) -> Option<Duration> {
        self.0.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }
}
