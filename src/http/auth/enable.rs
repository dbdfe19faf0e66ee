//! `/v2/auth/enable`: turns authorization on and off.

use axum::http::{Method, StatusCode};

use super::administration::{Administrator, RecordChanges};
use super::failure::AuthError;
use super::json_line;
use super::record::{GUEST, ROOT, Role};
use super::registry::{RecordKind, Registry};
use crate::http::transport::response::{self, ApiResponse};

pub(super) fn status(registry: &Registry) -> ApiResponse {
    json_line(StatusCode::OK, format!("{{\"enabled\":{}}}", registry.is_enabled()).into_bytes())
}

/// Handles a `PUT` or a `DELETE`.
pub(super) async fn handle(
    administrator: Administrator<'_>,
    method: &Method,
) -> Result<ApiResponse, AuthError> {
    administrator.change(if *method == Method::DELETE { disable } else { enable }).await?;
    Ok(response::json(StatusCode::OK, ""))
}

/// Turns authorization on, which requires the user `root`. If the role `guest` is missing, it is created with
/// access to all keys, so requests without credentials keep working.
fn enable(registry: &Registry, changes: &mut RecordChanges) -> Result<(), AuthError> {
    if registry.is_enabled() {
        return Err(conflict("already enabled"));
    }
    if registry.user(ROOT.as_bytes()).is_none() {
        return Err(conflict("No root user available, please create one"));
    }

    changes.rely_on(RecordKind::Users, ROOT.as_bytes());
    if !registry.contains(RecordKind::Roles, GUEST.as_bytes()) {
        changes.put(RecordKind::Roles, GUEST.as_bytes(), &Role::for_all_keys(GUEST))?;
    }
    changes.set_enabled(true);
    Ok(())
}

fn disable(registry: &Registry, changes: &mut RecordChanges) -> Result<(), AuthError> {
    if !registry.is_enabled() {
        return Err(conflict("already disabled"));
    }
    changes.set_enabled(false);
    Ok(())
}

fn conflict(message: &str) -> AuthError {
    AuthError::auth(StatusCode::CONFLICT, message)
}
