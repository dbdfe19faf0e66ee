//! The event queue of a wrapper or supervisor process. Signals, messages and wake-ups of futures all arrive
//! in this queue, so that the main loop can wait for them in one place.

use std::io;
use std::sync::Arc;
use std::task::Wake;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use signal_hook::consts::{SIGCHLD, SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
use signal_hook::iterator::Signals;

use super::{ControlMessage, now};
use crate::base::os::calls::unix::is_ignored;
use crate::base::os::threads::spawn;

/// An event that wakes the main loop of a wrapper or supervisor.
pub(super) enum WrapEvent {
    /// This process received the signal with this number.
    Signal(i32),
    /// The supervisor received a message from its wrapper.
    ControlMessage(ControlMessage),
    /// A future is ready to be polled again, or the wait has timed out.
    Wake,
}

/// The queue on which the main loop waits. It is unbounded, but stays short, because the loop blocks on
/// nothing else while a command runs.
pub(super) struct EventQueue {
    pub(super) sender: Sender<WrapEvent>,
    receiver: Receiver<WrapEvent>,
}

impl EventQueue {
    /// Creates the queue, and installs signal handlers. From then on, the handled signals arrive as events
    /// instead of having their default effect.
    pub(super) fn new() -> io::Result<Arc<Self>> {
        let mut handled = vec![SIGCHLD, SIGCONT, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH];
        // Under `nohup`, SIGHUP is ignored. Installing a handler would undo that, both for this process and
        // for the command that it starts.
        if !is_ignored(SIGHUP) {
            handled.push(SIGHUP);
        }
        let mut signals = Signals::new(handled)?;
        for signal in other_forwarded_signals() {
            if !is_ignored(signal) {
                // An error is harmless: emulators reserve some real-time signals, which then never arrive.
                let _ = signals.add_signal(signal);
            }
        }

        let (sender, receiver) = unbounded();
        let queue = sender.clone();
        spawn("spinney-signal", move || {
            for signal in signals.forever() {
                if queue.send(WrapEvent::Signal(signal)).is_err() {
                    break;
                }
            }
        })?;
        Ok(Arc::new(Self { sender, receiver }))
    }

    /// Waits for the next event. Returns [`WrapEvent::Wake`] if the monotonic clock reaches `until` first.
    pub(super) fn next(&self, until: Option<Duration>) -> WrapEvent {
        let timeout = until.map_or(Duration::MAX, |until| until.saturating_sub(now()));
        self.receiver.recv_timeout(timeout).unwrap_or(WrapEvent::Wake)
    }
}

impl Wake for EventQueue {
    fn wake(self: Arc<Self>) {
        let _ = self.sender.send(WrapEvent::Wake);
    }
}

/// Returns the less common signals that a wrapper forwards to its command. The signals that are missing here
/// either cannot be handled, or concern this process itself, as SIGSEGV, SIGPIPE and SIGTTIN do.
fn other_forwarded_signals() -> Vec<i32> {
    use libc::{SIGABRT, SIGALRM, SIGIO, SIGPROF, SIGTSTP, SIGURG, SIGVTALRM, SIGXCPU};

    let signals = [SIGABRT, SIGALRM, SIGIO, SIGPROF, SIGTSTP, SIGURG, SIGVTALRM, SIGXCPU].into_iter();
    #[cfg(target_os = "linux")]
    let signals = signals.chain([libc::SIGPWR]).chain(libc::SIGRTMIN()..=libc::SIGRTMAX());
    signals.collect()
}
