//! The client's types for HTTP requests and responses.

use super::verdict::VerdictHint;

/// An HTTP request that names no server, so that it can be sent to any endpoint.
pub(crate) struct Request {
    pub(super) method: &'static str,
    /// The absolute path of the URL, not yet percent-encoded.
    pub(super) path: Vec<u8>,
    /// The query string, already percent-encoded, without the `?`.
    pub(super) query: String,
    pub(super) body: Option<Body>,
    /// True if the server may take long to respond, as for a watch. `--timeout` then does not apply.
    pub(super) wait: bool,
    /// True if the request must not reach a second endpoint, because a first attempt that seemed to
    /// fail may have been applied.
    pub(super) once: bool,
    /// True if the request changes keys. It then asks the server whether those keys are the settings of a
    /// program.
    pub(super) is_edit: bool,
}

/// Body of a request.
pub(super) struct Body {
    pub(super) content_type: &'static str,
    pub(super) text: String,
    /// If the body can contain a password, a redacted copy for `--debug` to print. Such a body is also never
    /// sent to an unknown server after a redirect.
    pub(super) shown: Option<String>,
}

/// Response of an endpoint.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    /// The store's index (its change counter), from the `X-Etcd-Index` header.
    pub(crate) index: Option<u64>,
    /// For a write, whether it changed the settings of a program. `None` if the server did not say.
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

    /// Marks the body as containing a password, and sets the redacted text that `--debug` prints in its
    /// place.
    pub(super) fn shown_as(mut self, text: String) -> Self {
        if let Some(body) = &mut self.body {
            body.shown = Some(text);
        }
        self
    }

    /// If `once` is true, forbids sending the request again after it may have reached a server.
    pub(crate) fn once(mut self, once: bool) -> Self {
        self.once = once;
        self
    }

    /// Marks the request as a write of keys, so that the command can later check whether programs that use
    /// those keys as settings have accepted it.
    pub(crate) fn edit(mut self) -> Self {
        self.is_edit = true;
        self
    }

    /// Exempts the request from `--timeout`, because the server may take long to respond.
    pub(crate) fn wait(mut self) -> Self {
        self.wait = true;
        self
    }
}
