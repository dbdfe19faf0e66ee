//! [`Returns`]: the writes that return tasks to their queue, and for which nobody waits.
//!
//! A worker that drops a claim expects its next claim to find that task. But a claim is planned from the local tree, so it has
//! to wait until those writes are applied.

use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::{Poll, Waker};

use parking_lot::Mutex;

use crate::engine::{SubmitMode, wake_all};
use crate::state::tree::{Command, Transaction};
use crate::store::Store;

#[derive(Default)]
pub(super) struct Returns(Mutex<ReturnCounts>);

#[derive(Default)]
struct ReturnCounts {
    sent: u64,
    done: u64,
    waiting: Vec<Waker>,
}

impl Returns {
    /// Submits `writes`. If one fails, its task returns as a lost one once its contender is gone.
    pub(super) fn send(
        self: &Arc<Self>,
        store: &Store,
        writes: impl IntoIterator<Item = Transaction>,
        mode: SubmitMode,
    ) {
        let engine = store.engine();
        for write in writes {
            self.0.lock().sent += 1;
            let returns = Arc::clone(self);
            engine.submit_with::<()>(Command::Transaction(write), engine.deadline(), mode).forward(
                move |_| {
                    let mut counts = returns.0.lock();
                    counts.done += 1;
                    let waiting = mem::take(&mut counts.waiting);
                    drop(counts);
                    wake_all(waiting);
                },
            );
        }
    }

    /// Waits for the writes that have been sent so far.
    pub(super) async fn settled(&self) {
        let sent = self.0.lock().sent;
        poll_fn(|context| {
            let mut counts = self.0.lock();
            if counts.done >= sent {
                return Poll::Ready(());
            }
            if counts.waiting.last().is_none_or(|last| !last.will_wake(context.waker())) {
                counts.waiting.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }
}
