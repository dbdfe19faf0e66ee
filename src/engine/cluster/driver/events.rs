//! Events and channels between the driver and the other threads of its member.

use std::time::Instant;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::consensus::voters::Intent;
use crate::consensus::wal::WalError;
use crate::engine::cluster::local::pending_requests::PendingRequest;
use crate::engine::result::responder::Responder;
use crate::state::replica::{BackgroundJob, CapturedSnapshot, JobResult, SyncJob};

/// An event that another thread of this process sends to the driver. Network events use a separate channel.
pub(crate) enum DriverEvent {
    Request(HandleRequest),
    Synced(Result<u64, WalError>),
    JobDone(JobResult),
}

/// A request that a call on the store passes to the driver.
pub(crate) enum HandleRequest {
    Submit { request: PendingRequest, deadline: Instant },
    Capture { responder: Responder<Option<CapturedSnapshot>> },
    TakeSnapshot { responder: Responder<Result<(), String>> },
    SetIntent(Intent),
    Close,
}

/// The channels on which the driver sends work to the threads that do disk I/O. Dropping them ends those
/// threads.
pub(crate) struct Workers {
    pub(crate) syncs: Sender<SyncJob>,
    pub(crate) jobs: Sender<BackgroundJob>,
}

/// Wakes the tick thread, so that it runs the driver now instead of at the next tick.
#[derive(Clone)]
pub(crate) struct WakeSignal(Sender<()>);

impl WakeSignal {
    pub(crate) fn new() -> (Self, Receiver<()>) {
        let (sender, receiver) = bounded(1);
        (Self(sender), receiver)
    }

    pub(crate) fn wake(&self) {
        // The channel holds one signal. If it is full, the thread is about to wake.
        let _ = self.0.try_send(());
    }
}
