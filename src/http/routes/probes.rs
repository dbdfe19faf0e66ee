//! `/livez` and `/readyz`, which tell an orchestrator whether to restart this member, and whether to send
//! clients to it. They require no authentication.
//!
//! As in etcd, a probe consists of named checks. `/readyz/NAME` runs one of them, `?exclude=NAME` skips one,
//! and `?verbose` lists the results even if all checks pass.

use axum::http::{Method, StatusCode, Uri};

use super::status::{query_values, why_no_linearizable_read};
use crate::http::context::ApiContext;
use crate::http::route::Probe;
use crate::http::transport::response::{self, ApiResponse};
use crate::store::Store;

/// The state of the member that a probe examines.
#[derive(Clone, Copy)]
pub(crate) enum ProbedMember<'a> {
    /// The member serves no clients yet, for this reason.
    #[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only the CLI listens that early"))]
    Starting(&'a str),
    Serving(&'a ApiContext),
}

#[derive(Clone, Copy)]
enum ProbeCheck {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

const LIVENESS_CHECKS: &[(&str, ProbeCheck)] = &[("serializable_read", ProbeCheck::SerializableRead)];

const READINESS_CHECKS: &[(&str, ProbeCheck)] = &[
    ("data_corruption", ProbeCheck::DataCorruption),
    ("serializable_read", ProbeCheck::SerializableRead),
    ("linearizable_read", ProbeCheck::LinearizableRead),
    ("non_learner", ProbeCheck::NonLearner),
];

/// Handles a probe. `rest` is the path after `/livez` or `/readyz`, which may select a single check.
pub(crate) async fn handle(
    member: ProbedMember<'_>,
    method: &Method,
    uri: &Uri,
    probe: Probe,
    rest: &[u8],
) -> ApiResponse {
    let mut checks = match probe {
        Probe::Liveness => LIVENESS_CHECKS.to_vec(),
        Probe::Readiness => READINESS_CHECKS.to_vec(),
    };
    if let Some(selected) = rest.strip_prefix(b"/") {
        checks.retain(|(name, _)| name.as_bytes() == selected);
        if checks.is_empty() {
            return response::not_found();
        }
    } else {
        let excluded = query_values(uri, "exclude");
        checks.retain(|(name, _)| !excluded.iter().any(|excluded| excluded == name));
    }
    if let Some(response) = response::unless_allowed(method, "GET") {
        return response;
    }

    let mut report = String::new();
    let mut has_failed = false;
    for (name, check) in checks {
        let failure = match member {
            ProbedMember::Serving(context) => check.failure(context).await,
            // A member that waits for its peers is alive. Restarting it would only delay the cluster.
            ProbedMember::Starting(_) if probe == Probe::Liveness => None,
            ProbedMember::Starting(reason) => check.is_read().then(|| reason.to_owned()),
        };
        has_failed |= failure.is_some();
        report += &match failure {
            Some(reason) => format!("[-]{name} failed: {reason}\n"),
            None => format!("[+]{name} ok\n"),
        };
    }

    if has_failed {
        return response::error_text(StatusCode::SERVICE_UNAVAILABLE, report + "\n");
    }
    if query_values(uri, "verbose").is_empty() {
        report.clear();
    }
    // etcd sends a success with the same headers as an error.
    response::error_text(StatusCode::OK, report + "ok\n")
}

impl ProbeCheck {
    fn is_read(self) -> bool {
        matches!(self, Self::SerializableRead | Self::LinearizableRead)
    }

    /// Runs the check, and returns the reason if it fails.
    async fn failure(self, context: &ApiContext) -> Option<String> {
        match self {
            Self::DataCorruption => context.read_state(Store::log_failure).await,
            Self::SerializableRead => {
                // A local read cannot fail. But it hangs if the store is deadlocked, and the probe times out.
                drop(context.store().view());
                None
            }
            Self::LinearizableRead => why_no_linearizable_read(context).await,
            Self::NonLearner => is_learner(context.store()).then(|| "not supported for learner".to_owned()),
        }
    }
}

#[cfg_attr(not(feature = "cluster"), expect(unused_variables, reason = "only a cluster has learners"))]
fn is_learner(store: &Store) -> bool {
    #[cfg(feature = "cluster")]
    if let Some(cluster) = store.cluster() {
        return cluster.members().iter().any(|member| member.id == cluster.member_id() && !member.is_voter);
    }
    false
}
