//! `GET /spinney/v1/settings/DIR`: returns the [`Overview`] of the typed settings that applications read from
//! a directory. The user needs read permission for the whole directory. The response contains no values,
//! unless an application's validation quotes a value in its rejection message.
//!
//! With `outline=true`, the response is the key's [`Outline`] instead, which tells, among other things, which
//! values are secret. The outline requires only read permission for the key itself.

use std::collections::BTreeSet;

use axum::http::request::Parts;
use axum::http::{Method, StatusCode};

use crate::http::auth::{Access, Requester};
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
    let access = if is_outline { Access::Read } else { Access::ReadAll };
    let mut permissions = Requester::new(context, parts).local_permissions().await;
    permissions.check_v2_path(access, path)?;
    let key = parse_key(path)?;

    let body = if is_outline {
        let mut outline = Outline::with_history(context.store(), &key);
        // The error of a failed comparison quotes the value without its facts, so the client asks here.
        if context.store().get(&key).is_ok_and(|node| node.is_secret()) {
            outline.secrets.insert(key.clone());
        }
        if permissions.refresh(context.store()).check_v2_path(Access::ReadAll, path).is_err() {
            // The user may not read the keys below this one, so reveal only whether the key itself is secret.
            let secrets = if outline.is_secret(&key) { BTreeSet::from([key]) } else { BTreeSet::new() };
            outline = Outline { secrets, ..Outline::default() };
        }
        serde_json::to_vec(&outline)
    } else {
        serde_json::to_vec(&Overview::read(context.store(), &key))
    };
    permissions.refresh(context.store()).check_v2_path(access, path)?;
    Ok(body.expect("strings and numbers can be encoded"))
}
