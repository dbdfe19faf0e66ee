//! `GET /spinney/v1/settings/DIR`: which members follow the settings in a directory, and which edit each of them has in
//! force. The request needs the permission to read the whole directory. The response has no values, except those that
//! a check mentions in its reason.

use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use serde::Serialize;

use super::auth;
use super::context::ApiContext;
use super::error::ApiError;
use super::keys::parse_key;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};
use crate::settings::{self, Applied};

#[derive(Serialize)]
struct Members {
    members: Vec<Applied>,
}

/// Handles a request about the settings in the directory at `path`.
pub(super) async fn handle(context: &ApiContext, parts: &Parts, path: &[u8]) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, Method::GET.as_str()) {
        return response;
    }
    let members = match parse_key(path) {
        _ if !auth::may_access(context, parts, path, true).await => Err(ApiError::unauthorized()),
        dir => dir.map(|dir| {
            let mut members = settings::members(context.store(), &dir);
            members.sort_by(|a, b| a.member.cmp(&b.member));
            members
        }),
    };
    let mut response = match members {
        Ok(members) => {
            let body = serde_json::to_vec(&Members { members }).expect("strings and numbers can be encoded");
            response::json(StatusCode::OK, body)
        }
        Err(error) => error.into_response(),
    };
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    response
}
