//! Prints requests as curl commands, for `--debug`.

use super::endpoint::Endpoint;
use super::request::Request;
use crate::compat::strconv::quote;

/// Prints a curl command that is equivalent to `request` to stderr. A password in the body is redacted.
pub(super) fn show(request: &Request, endpoint: &Endpoint, url: &str) {
    let body = request.body.as_ref().map(|body| body.shown.as_ref().unwrap_or(&body.text));
    let body = body.map(|text| format!(" -d {}", quote(text))).unwrap_or_default();
    let socket = endpoint.socket().map(|path| format!(" --unix-socket {}", quote(path))).unwrap_or_default();
    eprintln!("cURL Command: curl{socket} -X {} {url}{body}", request.method);
}
