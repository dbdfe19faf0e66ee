//! Runs a mirror's connection attempts. Each attempt gets a short-lived thread, because resolving a name and
//! connecting are blocking calls.

use std::net::Shutdown;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use super::connection::{Connection, Socket};
use super::search::URGENT_PARALLEL_MAX;
use super::{Attempt, ConnectError, MirrorEngine, MirrorState};
use crate::base::model::ids::millis;
use crate::base::os::threads::spawn;
use crate::engine::mirror::protocol::ConnectionId;

/// Maximum number of threads for connection attempts. It is higher than the number of parallel attempts,
/// because the thread of a cancelled attempt cannot be interrupted while it is still resolving or connecting.
const THREADS_MAX: usize = 4 * URGENT_PARALLEL_MAX;

/// A handle to the thread that runs one connection attempt.
pub(super) struct Dialer {
    id: ConnectionId,
    /// The attempt's socket, while the thread waits for the member to respond. Shutting it down cancels the
    /// attempt.
    socket: Option<Socket>,
    /// True once the thread has reported the result of its attempt. It no longer blocks on the network, so it
    /// can be joined.
    pub(super) is_done: bool,
    pub(super) thread: JoinHandle<()>,
}

impl MirrorState {
    /// Closes the sockets of the connection and the connection attempts that the mirror has given up, so that
    /// their threads and members stop working on them.
    pub(super) fn close_unwanted_sockets(&mut self) {
        if self.session.connection().is_none() {
            self.accepted = None;
            if let Some(socket) = self.socket.take() {
                socket.shut_down(Shutdown::Both);
            }
        }

        self.dialers.retain(|dialer| !dialer.thread.is_finished());
        for dialer in &mut self.dialers {
            if !self.session.awaits_attempt(dialer.id)
                && let Some(socket) = dialer.socket.take()
            {
                socket.shut_down(Shutdown::Both);
            }
        }
    }

    fn dialer_mut(&mut self, id: ConnectionId) -> Option<&mut Dialer> {
        self.dialers.iter_mut().find(|dialer| dialer.id == id)
    }
}

impl MirrorEngine {
    /// Starts a thread for each connection attempt that the session wants to make now.
    pub(super) fn start_attempts(self: &Arc<Self>, inner: &mut MirrorState, now: Duration) {
        while let Some(attempt) = inner.session.next_attempt(now) {
            let started = if inner.dialers.len() < THREADS_MAX {
                let engine = Arc::clone(self);
                let attempt = attempt.clone();
                spawn("spinney-dial", move || engine.dial(attempt))
                    .map_err(|error| format!("cannot start a thread to connect: {error}"))
            } else {
                Err("earlier attempts to connect are still pending: check the name server".to_owned())
            };
            match started {
                Ok(thread) => {
                    let id = attempt.hello.connection;
                    inner.dialers.push(Dialer { id, socket: None, is_done: false, thread });
                }
                Err(why) => _ = inner.session.finish_attempt(now, attempt, Err(ConnectError::Transient(why))),
            }
        }
    }

    /// Runs one connection attempt. If the mirror decides to follow the member that answers, hands the
    /// connection to the reader thread.
    fn dial(&self, mut attempt: Attempt) {
        // A member without a leader responds only after `timeout_ms`. Keep that short enough for the response
        // to arrive before `connect` gives up.
        attempt.hello.timeout_ms = attempt.hello.timeout_ms.min(millis(self.config.request_timeout / 2));

        let id = attempt.hello.connection;
        let result = Connection::open(&attempt, &self.config.credentials, |socket| {
            self.step(|inner, _| {
                if let Some(dialer) = inner.dialer_mut(id) {
                    dialer.socket = Some(socket.clone());
                }
            });
        });

        let has_failed = self.step(|inner, now| {
            if let Some(dialer) = inner.dialer_mut(id) {
                dialer.socket = None;
                dialer.is_done = true;
            }
            match result {
                Ok((connection, greeting)) => {
                    if inner.session.finish_attempt(now, attempt, Ok(greeting)) {
                        inner.socket = Some(connection.socket.clone());
                        inner.accepted = Some((id, connection));
                    }
                }
                Err(error) => _ = inner.session.finish_attempt(now, attempt, Err(error)),
            }
            inner.session.connection().is_none() && !inner.session.is_closed()
        });
        if has_failed {
            self.trace_problems();
        }
    }
}
