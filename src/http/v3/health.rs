//! gRPC's standard health service, `grpc.health.v1.Health`, which probes and load balancers call.
//!
//! As in etcd, only the empty service name is known. It stands for the whole server, which is reported as
//! serving even without a leader. The service requires no authentication, and also responds while the v3 API
//! is off.

use std::future::pending;

use super::call::{Call, IncomingCall, ResponseFuture, with_timeout};
use super::wire::messages::{HealthCheckRequest, HealthCheckResponse, ServingStatus};
use super::wire::{self, Code, Requests, Responses, Status};
use crate::http::transport::waiting::WaitsForEvents;

/// The common path prefix of this service's methods.
pub(super) const PATH_PREFIX: &str = "/grpc.health.v1.Health/";

pub(super) async fn check(_: Call, request: HealthCheckRequest) -> Result<HealthCheckResponse, Status> {
    if !request.service.is_empty() {
        return Err(Status::new(Code::NotFound, "unknown service"));
    }
    Ok(HealthCheckResponse { status: ServingStatus::Serving })
}

/// Sends the status, and keeps the stream open until the server stops.
///
/// This does not use [`IncomingCall::stream`], which closes the streams of unauthenticated clients.
pub(super) fn watch(incoming: IncomingCall) -> ResponseFuture {
    let IncomingCall { call, encoding, body, .. } = incoming;
    Box::pin(async move {
        let permit = call.context.health_watch_permit().ok_or(Status::TOO_MANY_REQUESTS)?;
        let mut requests = Requests::<HealthCheckRequest>::new(encoding, body);
        let request = with_timeout(Some(call.context.limits().body_timeout), requests.next()).await?;
        let is_known = request.unwrap_or_default().service.is_empty();
        let status = if is_known { ServingStatus::Serving } else { ServingStatus::ServiceUnknown };

        let report = async move |responses: Responses<HealthCheckResponse>| {
            let _permit = permit;
            responses.send(&HealthCheckResponse { status }).await;
            pending().await
        };
        let body = wire::stream_body(encoding, call.context.memory().clone(), pending(), report).await?;
        let mut response = encoding.response(body);
        response.extensions_mut().insert(WaitsForEvents);
        Ok(response)
    })
}
