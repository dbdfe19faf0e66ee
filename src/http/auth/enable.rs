//! `/v2/auth/enable`: turns authorization on and off.

use axum::http::{Method, StatusCode};

use super::failure::AuthError;
use super::json_line;
use super::record::{GUEST, ROOT, Role};
use super::registry::{RecordKind, Registry};
use crate::http::context::ApiContext;
use crate::http::transport::response::{self, ApiResponse};

pub(super) async fn handle(context: &ApiContext, method: &Method) -> Result<ApiResponse, AuthError> {
    let registry = Registry(context.store());
    let is_enabled = registry.is_enabled();
    if *method == Method::GET {
        return Ok(json_line(StatusCode::OK, format!("{{\"enabled\":{is_enabled}}}").into_bytes()));
    }

    if *method == Method::DELETE {
        if !is_enabled {
            return Err(conflict("already disabled"));
        }
        registry.set_enabled(false).await?;
    } else {
        if is_enabled {
            return Err(conflict("already enabled"));
        }
        enable(&registry).await?;
    }
    Ok(response::json(StatusCode::OK, ""))
}

/// Turns authorization on, which requires the user `root`. If the role `guest` is missing, it is created with
/// access to all keys, so requests without credentials keep working.
async fn enable(registry: &Registry<'_>) -> Result<(), AuthError> {
    if registry.user(ROOT.as_bytes()).is_none() {
        return Err(conflict("No root user available, please create one"));
    }

    if registry.role(GUEST.as_bytes()).is_none() {
        let guest = Role::for_all_keys(GUEST);
        match registry.add(RecordKind::Roles, GUEST.as_bytes(), &guest).await {
            // A conflict is harmless: it means that another request has just created the role.
            Ok(()) | Err(AuthError::Refused { status: StatusCode::CONFLICT, .. }) => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(registry.set_enabled(true).await?)
}

fn conflict(message: &str) -> AuthError {
    AuthError::auth(StatusCode::CONFLICT, message)
}
