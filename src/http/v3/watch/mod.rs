//! The service Watch: a stream on which a client creates and cancels watches, and gets their events.
//!
//! ```text
//!   requests, timer ─► Session ─► responses
//!                       │   ▲
//!                  read ▼   │ wake
//!                     a Cursor for each watch
//! ```
//! The [`Session`] decides, without a socket or a clock. It reads events only when the client can take them, so a slow
//! client has no queue and delays no other. If it falls behind the history, its watch is canceled as compacted.

mod ready;
mod session;
#[cfg(test)]
mod tests;
mod watcher;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{self, MissedTickBehavior};

use self::session::{Admitted, Session};
use super::Call;
use super::auth::{Access, Caller};
use super::header::header;
use super::wire::messages::{ResponseHeader, WatchRequest, WatchResponse};
use super::wire::{Requests, Responses, Status};
use crate::state::tree::v3::KeyRange;

/// Interval between the notifications of a watch with `progress_notify` and no events. The value is etcd's.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Size of a watch's keys that counts as one more watch towards `Limits::waits`, which so bounds their memory.
const KEY_BYTES_PER_PERMIT: usize = 8 << 10;

/// Serves a stream until the client leaves. That the client closes its own side does not end it.
pub(super) async fn watch(
    call: Call,
    mut requests: Requests<WatchRequest>,
    responses: Responses<WatchResponse>,
) -> Result<(), Status> {
    let caller = Caller::of(&call.context, &call.parts).await;
    let mut session = Session::new(Arc::clone(call.store().revisions()));
    let mut timer = time::interval_at(time::Instant::now() + NOTIFY_INTERVAL, NOTIFY_INTERVAL);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let batch = poll_fn(|context| {
            while session.takes_input() {
                if timer.poll_tick(context).is_ready() {
                    session.notify_progress();
                } else if let Poll::Ready(Some(request)) = requests.poll_next(context)? {
                    let is_first = session.is_empty();
                    session.handle(request, |range| admit(&call, &caller, range, is_first));
                } else {
                    break;
                }
            }
            session.poll_responses(context)
        });
        let (batch, header) = (batch.await?, header(&call.context, 0));
        for mut response in batch {
            response.header = ResponseHeader { revision: response.header.revision, ..header };
            responses.send(&response).await;
        }
    }
}

/// Decides whether the client may watch `range`. The first watch uses the permit of the stream.
fn admit(
    call: &Call,
    caller: &Result<Caller, Status>,
    range: &KeyRange,
    is_first: bool,
) -> Result<Admitted, Status> {
    caller.as_ref().map_err(Status::clone)?.rights(&call.context)?.check(Access::Read, range)?;
    let count = usize::from(!is_first) + (range.key.len() + range.end.len()) / KEY_BYTES_PER_PERMIT;
    let permit = call.context.further_watch_permits(count).ok_or(Status::TOO_MANY_REQUESTS)?;
    Ok(Admitted { compacted: call.store().compacted(), _permit: Some(permit) })
}
