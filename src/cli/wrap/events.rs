//! [`Events`]: the one queue at which a wrapper or a supervisor waits.

use std::io;
use std::sync::Arc;
use std::task::Wake;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use signal_hook::consts::{SIGCHLD, SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
use signal_hook::iterator::Signals;

use super::{Order, now};
use crate::base::os::calls::unix::is_ignored;
use crate::base::os::threads::spawn;

/// Reason to look at the state again.
pub(super) enum Event {
    Signal(i32),
    Order(Order),
    /// A waker was called, or the time is over.
    Wake,
}

/// Queue of events. Its owner never blocks on anything else while a command runs, so it stays short.
pub(super) struct Events {
    pub(super) sender: Sender<Event>,
    receiver: Receiver<Event>,
}

impl Events {
    /// Returns a queue that gets the signals of this process, in place of their default effect.
    pub(super) fn new() -> io::Result<Arc<Self>> {
        let handled = [SIGCHLD, SIGCONT, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH];
        // A handler would undo `nohup`, for the command too.
        let mut signals = Signals::new(handled.into_iter().chain((!is_ignored(SIGHUP)).then_some(SIGHUP)))?;
        let (sender, receiver) = unbounded();
        let queue = sender.clone();
        spawn("spinney-signal", move || {
            let _ = signals.forever().try_for_each(|signal| queue.send(Event::Signal(signal)));
        })?;
        Ok(Arc::new(Self { sender, receiver }))
    }

    /// Waits for the next event, but not beyond the time `until`.
    pub(super) fn next(&self, until: Option<Duration>) -> Event {
        let timeout = until.map_or(Duration::MAX, |until| until.saturating_sub(now()));
        self.receiver.recv_timeout(timeout).unwrap_or(Event::Wake)
    }
}

impl Wake for Events {
    fn wake(self: Arc<Self>) {
        let _ = self.sender.send(Event::Wake);
    }
}
