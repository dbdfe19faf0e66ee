//! Request for any endpoint, and its response.

use super::verdict::VerdictHint;

/// HTTP request without a server.
pub(crate) struct Request {
    pub(super) method: &'static str,
    /// Path from the root of the server, without escapes.
    pub(super) path: Vec<u8>,
    /// Escaped query.
    pub(super) query: String,
    pub(super) body: Option<Body>,
    /// Whether the response may take any time, as for a watch.
    pub(super) wait: bool,
    /// Whether only one endpoint gets the request. A retry would fail if the first endpoint has applied it.
    pub(super) once: bool,
    /// Whether the request changes keys. The server is then asked whether those belong to settings.
    pub(super) is_edit: bool,
}

/// Body of a request.
pub(super) struct Body {
    pub(super) content_type: &'static str,
    pub(super) text: String,
    /// Text that `--debug` prints instead of a body with a password.
    pub(super) shown: Option<String>,
}

/// Response of an endpoint.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    /// Index of the store, from the response headers.
    pub(crate) index: Option<u64>,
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
            wait: false,
            once: false,
            is_edit: false,
        }
    }

    pub(super) fn query(mut self, query: String) -> Self {
        self.query = query;
        self
    }

    pub(super) fn form(mut self, text: String) -> Self {
        self.body = Some(Body { content_type: "application/x-www-form-urlencoded", text, shown: None });
        self
    }

    pub(crate) fn json(mut self, text: String) -> Self {
        self.body = Some(Body { content_type: "application/json", text, shown: None });
        self
    }

    /// Sets the text that `--debug` prints instead of a body with a password.
    pub(super) fn shown_as(mut self, text: String) -> Self {
        if let Some(body) = &mut self.body {
            body.shown = Some(text);
        }
        self
    }

    pub(crate) fn once(mut self, once: bool) -> Self {
        self.once = once;
        self
    }

    /// Marks the request as one that changes keys, so that the command's verdict covers it.
    pub(crate) fn edit(mut self) -> Self {
        self.is_edit = true;
        self
    }

    pub(crate) fn wait(mut self) -> Self {
        self.wait = true;
        self
    }
}
