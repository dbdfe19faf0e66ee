//! `GET /spinney/v1/settings/DIR`: the [`Overview`] of the settings in a directory. The request needs the permission to read
//! the whole directory. The response has no values, except those that a check mentions in its reason.
//!
//! With `outline=true`, the response is the [`Outline`] of any key that the user may read.

use axum::http::request::Parts;
use axum::http::{Method, StatusCode};

use crate::http::auth;
use crate::http::context::ApiContext;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};
use crate::http::v2::error::ApiError;
use crate::http::v2::keys::parse_key;
use crate::settings::{Outline, Overview};

/// Handles a request about the settings in the directory at `path`.
pub(crate) async fn handle(context: &ApiContext, parts: &Parts, path: &[u8]) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, Method::GET.as_str()) {
        return response;
    }
    let mut response = match body(context, parts, path).await {
        Ok(body) => response::json(StatusCode::OK, body),
        Err(error) => error.into_response(),
    };
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    response
}

async fn body(context: &ApiContext, parts: &Parts, path: &[u8]) -> Result<Vec<u8>, ApiError> {
    let is_outline =
        parts.uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "outline=true"));
    auth::authorize(context, parts, path, !is_outline).await?;
    let key = parse_key(path)?;
    let body = if is_outline {
        let mut outline = Outline::read(&context.store().view(), &key);
        if auth::authorize(context, parts, path, true).await.is_err() {
            // The user learns nothing about the keys below this one.
            let secrets = outline.is_secret(&key).then_some(key).into_iter().collect();
            outline = Outline { secrets, ..Outline::default() };
        }
        serde_json::to_vec(&outline)
    } else {
        serde_json::to_vec(&Overview::read(context.store(), &key))
    };
    Ok(body.expect("strings and numbers can be encoded"))
}
