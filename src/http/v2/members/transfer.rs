//! `PUT /spinney/v1/leader`: transfers leadership, which etcd's v2 API cannot do.
//!
//! ```text
//!   {"member": "2"}    id or name of a member; {} leaves the choice to the leader
//!     ──► the new leader, as in `GET /v2/members/leader`
//! ```

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use serde::Deserialize;

use super::data::{MemberChange, MembersAndLeader, change_members};
use super::{error_response, list, refuse_unless_root, spawn_error};
use crate::base::model::ids::MemberId;
use crate::consensus::raft::LeaderError;
use crate::error::Error;
use crate::http::context::ApiContext;
use crate::http::transport::response::{self, ApiResponse, X_ETCD_CLUSTER_ID};

/// The JSON body of a request to transfer leadership.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct TransferRequest {
    /// The id or name of the new leader. With `None`, the current leader chooses.
    member: Option<String>,
}

/// Handles a request to transfer leadership.
pub(in crate::http) async fn handle(context: &ApiContext, parts: &Parts, body: &mut Body) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, Method::PUT.as_str()) {
        return response;
    }
    let mut response = match refuse_unless_root(context, parts).await {
        Some(refusal) => refusal,
        None => transfer(context, body).await.unwrap_or_else(|error| error),
    };
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, context.cluster_id());
    response
}

async fn transfer(context: &ApiContext, body: &mut Body) -> Result<ApiResponse, ApiResponse> {
    let body = context
        .read_body(body)
        .await
        .map_err(|error| response::message(error.status(), error.to_string()))?;
    let request = match &*body {
        b"" => TransferRequest::default(),
        body => serde_json::from_slice(body)
            .map_err(|error| response::message(StatusCode::BAD_REQUEST, error.to_string()))?,
    };

    let find = |name: String| {
        let member = find_member(&MembersAndLeader::of(context), &name);
        member.ok_or_else(|| response::message(StatusCode::NOT_FOUND, format!("No such member: {name}")))
    };
    let successor = request.member.map(find).transpose()?;

    match change_members(context, MemberChange::Transfer(successor)).await.map_err(spawn_error)? {
        // `Pointless` means that the requested member is already the leader, which counts as success.
        Ok(_) | Err(Error::Denied { reason: LeaderError::Pointless }) => Ok(list(context, b"/leader", None)),
        Err(error) => Err(error_response(&error, successor.unwrap_or_default())),
    }
}

/// Finds a member by its id, or else by its name.
fn find_member(MembersAndLeader { members, .. }: &MembersAndLeader, name: &str) -> Option<MemberId> {
    let by_id = members.iter().find(|member| member.id.to_string() == name);
    by_id.or_else(|| members.iter().find(|member| member.name == name)).map(|member| member.id)
}
