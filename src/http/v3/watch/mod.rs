//! etcd's `Watch` service: a stream on which a client creates and cancels watches, and receives their events.
//!
//! Each watch is a *cursor*, a read position in the store's history of recent revisions.
//!
//! ```text
//!   requests, timer ─► WatchSession ─► responses
//!                         │   ▲
//!                    read ▼   │ wake
//!                     a Cursor for each watch
//! ```
//!
//! This file does the I/O. Start reading at [`WatchSession`], which contains the logic and uses no socket or
//! clock. It reads events only when the client is ready for them, so a slow client needs no queue and delays
//! nobody else. If a watch falls so far behind that the history has dropped its next event, it is canceled
//! with etcd's "compacted" error. `delivery.rs` explains how large responses are shared between streams.

mod delivery;
mod events;
mod session;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{self, MissedTickBehavior};

pub(crate) use self::delivery::SharedEvents;
use self::session::{WatchAdmission, WatchSession};
use super::Call;
use super::wire::messages::{ResponseHeader, WatchRequest, WatchResponse};
use super::wire::{Requests, Responses, Status};
use crate::http::auth::{Access, EffectivePermissions};
use crate::state::tree::v3::KeyRange;

/// Minimum interval between progress notifications, as in etcd.
const NOTIFY_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Maximum interval between progress notifications. It keeps the timer's deadline from overflowing.
const NOTIFY_INTERVAL_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// A watch takes one extra permit from `Limits::waits` for each block of this size in its key and range end.
/// The limit on the number of watches thereby also bounds their memory.
const KEY_BYTES_PER_PERMIT: usize = 8 << 10;

/// Serves a watch stream until the client disconnects. Events keep flowing if the client only closes its
/// sending side.
pub(super) async fn watch(
    call: Call,
    mut requests: Requests<WatchRequest>,
    responses: Responses<WatchResponse>,
) -> Result<(), Status> {
    // Wrong credentials do not end the stream, because etcd's clients expect each watch to be refused.
    let mut permissions = call.requester().local_permissions().await;
    let mut session = WatchSession::new(Arc::clone(call.store().revisions()));
    let interval = call.context.limits().v3_progress_interval.clamp(NOTIFY_INTERVAL_MIN, NOTIFY_INTERVAL_MAX);
    let mut timer = time::interval_at(time::Instant::now() + interval, interval);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        let batch = poll_fn(|context| {
            while session.accepts_input() {
                if timer.poll_tick(context).is_ready() {
                    session.notify_progress();
                } else if let Poll::Ready(Some(request)) = requests.poll_next(context)? {
                    let is_first = session.is_empty();
                    session.handle(request, |range| admit(&call, &permissions, range, is_first));
                } else {
                    break;
                }
            }
            session.poll_responses(context)
        });

        let mut batch = batch.await?;

        // Check the permissions after the events were read, so that no event newer than a revocation is sent.
        if call.requester().renew(&mut permissions).await {
            session.cancel_forbidden(&mut batch, |range| Ok(permissions.check_range(Access::Read, range)?));
        }

        // The session sets only the revision in each header, so fill in the other fields here.
        let header = call.header(0);
        for mut response in batch {
            response.fields.header = ResponseHeader { revision: response.fields.header.revision, ..header };
            call.context.shared_events.send(&responses, response).await?;
        }
    }
}

/// Checks that the client may watch `range`, and takes the permits that limit the number of watches. The
/// stream itself already holds one permit, which covers its first watch (`is_first`).
fn admit(
    call: &Call,
    permissions: &EffectivePermissions,
    range: &KeyRange,
    is_first: bool,
) -> Result<WatchAdmission, Status> {
    // Refresh a copy, so that the stream still notices the change and checks its other watches.
    permissions.clone().refresh(call.store()).check_range(Access::Read, range)?;

    let count = usize::from(!is_first) + (range.key.len() + range.end.len()) / KEY_BYTES_PER_PERMIT;
    let permit = call.context.further_watch_permits(count).ok_or(Status::TOO_MANY_REQUESTS)?;
    Ok(WatchAdmission {
        compacted: call.store().compacted(),
        _permit: Some(permit),
        _token: Arc::clone(&call.context.v3_watch_token),
    })
}
