//! `/v2/auth/enable`: turns authorization on and off.

use axum::http::{Method, StatusCode};

use super::failure::Failure;
use super::json_line;
use super::record::{GUEST, ROOT, Role};
use super::registry::{RecordKind, Registry};
use crate::http::context::ApiContext;
use crate::http::transport::response::{self, ApiResponse};

pub(super) async fn handle(context: &ApiContext, method: &Method) -> Result<ApiResponse, Failure> {
    let registry = Registry(context.store());
    let is_enabled = registry.is_enabled();
    if *method == Method::GET {
        return Ok(json_line(StatusCode::OK, format!("{{\"enabled\":{is_enabled}}}").into_bytes()));
    }
    let conflict = |message| Err(Failure::auth(StatusCode::CONFLICT, message));
    if *method == Method::DELETE {
        if !is_enabled {
            return conflict("already disabled");
        }
        registry.set_enabled(false).await?;
    } else {
        if is_enabled {
            return conflict("already enabled");
        }
        if registry.user(ROOT.as_bytes()).is_none() {
            return conflict("No root user available, please create one");
        }
        if registry.role(GUEST.as_bytes()).is_none() {
            let guest = Role::for_all_keys(GUEST);
            match registry.add(RecordKind::Roles, GUEST.as_bytes(), &guest).await {
                // Another request has just created the same role.
                Ok(()) | Err(Failure::Refused { status: StatusCode::CONFLICT, .. }) => {}
                Err(failure) => return Err(failure),
            }
        }
        registry.set_enabled(true).await?;
    }
    Ok(response::json(StatusCode::OK, ""))
}
