//! A loop over channels: the minimum cost of an event for listeners that each have a queue, as watches do.

use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, bounded};

/// The default size of a watch's buffer.
const CAPACITY: usize = 128;

/// Both ends of one channel for each listener.
pub(crate) struct Channels {
    senders: Vec<Sender<Arc<[u8]>>>,
    receivers: Vec<Receiver<Arc<[u8]>>>,
}

impl Channels {
    pub(crate) fn new(count: usize) -> Self {
        let (senders, receivers) = (0..count).map(|_| bounded(CAPACITY)).unzip();
        Self { senders, receivers }
    }

    /// Sends the event to all channels.
    pub(crate) fn notify(&self, event: &Arc<[u8]>) {
        for sender in &self.senders {
            sender.try_send(Arc::clone(event)).expect("the channels are drained after each event");
        }
    }

    /// Takes all queued events.
    pub(crate) fn drain(&self) {
        for receiver in &self.receivers {
            receiver.try_iter().for_each(drop);
        }
    }
}
