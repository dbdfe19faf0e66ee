//! The faults that a proxy injects. A [`FaultyLine`] carries the data that flows in one direction between two programs.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// One direction between two programs. Its faults affect all their connections, no matter which side opened them.
#[derive(Default)]
pub(crate) struct FaultyLine {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    faults: Faults,
    /// Whether all connections are closed, new ones included.
    is_cut: bool,
    connections: Vec<Weak<Connection>>,
}

/// Faults of the data on a line.
#[derive(Clone, Copy, Default)]
struct Faults {
    /// Whether data is held back while the connections stay open, as in a network that drops all packets.
    frozen: bool,
    /// Delay of each piece of data.
    delay: Duration,
    /// Whether a bit of the next piece is flipped.
    corrupt_next: bool,
    /// Whether the connection is closed after half of the next piece.
    halve_next: bool,
    /// Maximum number of bytes per second; 0 for no limit.
    rate: u32,
}

impl FaultyLine {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes all open connections, and refuses new ones until [`FaultyLine::heal`] is called.
    pub(crate) fn cut(&self) {
        self.lock().is_cut = true;
        self.close_connections();
    }

    /// Closes all open connections, but accepts new ones.
    pub(crate) fn close_connections(&self) {
        let connections = std::mem::take(&mut self.lock().connections);
        connections.iter().filter_map(Weak::upgrade).for_each(|connection| connection.close());
    }

    /// Holds back all data, and closes no connection.
    pub(crate) fn freeze(&self) {
        self.lock().faults.frozen = true;
    }

    /// Delays each piece of data.
    pub(crate) fn delay(&self, delay: Duration) {
        self.lock().faults.delay = delay;
    }

    /// Limits the number of bytes per second.
    pub(crate) fn throttle(&self, rate: u32) {
        self.lock().faults.rate = rate;
    }

    /// Flips a bit of the next piece of data.
    pub(crate) fn corrupt_next(&self) {
        self.lock().faults.corrupt_next = true;
    }

    /// Passes on half of the next piece of data, and closes the connection.
    pub(crate) fn truncate_next(&self) {
        self.lock().faults.halve_next = true;
    }

    /// Ends all faults. Data that was held back is passed on.
    pub(crate) fn heal(&self) {
        let mut state = self.lock();
        state.faults = Faults::default();
        state.is_cut = false;
        self.changed.notify_all();
    }

    /// Adds a connection. Returns false if the line is cut.
    fn join(&self, connection: &Arc<Connection>) -> bool {
        let mut state = self.lock();
        if state.is_cut {
            return false;
        }
        state.connections.retain(|known| known.strong_count() > 0);
        state.connections.push(Arc::downgrade(connection));
        true
    }

    /// Returns the faults for the next piece of data. Waits while data is held back.
    fn next_faults(&self, connection: &Connection) -> Faults {
        let mut state = self.lock();
        while state.faults.frozen && !connection.is_closed() {
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        let next = state.faults;
        state.faults = Faults { corrupt_next: false, halve_next: false, ..next };
        next
    }
}

/// Connection between two ends, with a line for each direction.
pub(crate) struct Connection {
    ends: [TcpStream; 2],
    lines: [Arc<FaultyLine>; 2],
    is_closed: AtomicBool,
}

impl Connection {
    /// Returns `None` if a line is cut.
    pub(crate) fn new(
        caller: TcpStream,
        callee: TcpStream,
        lines: [Arc<FaultyLine>; 2],
    ) -> Option<Arc<Self>> {
        let _ = (caller.set_nodelay(true), callee.set_nodelay(true));
        let connection = Arc::new(Self { ends: [caller, callee], lines, is_closed: AtomicBool::new(false) });
        connection.lines.iter().all(|line| line.join(&connection)).then_some(connection)
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        for end in &self.ends {
            let _ = end.shutdown(Shutdown::Both);
        }
        for line in &self.lines {
            // Take the lock first. Otherwise, a thread could miss the notification between its check and its wait.
            let _state = line.lock();
            line.changed.notify_all();
        }
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Passes on the data of one direction, until either end closes.
    pub(crate) fn pass_on(&self, direction: usize) {
        let (mut from, mut to, line) =
            (&self.ends[direction], &self.ends[1 - direction], &self.lines[direction]);
        let mut bytes = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut bytes) {
            let faults = line.next_faults(self);
            if !faults.delay.is_zero() {
                std::thread::sleep(faults.delay);
            }
            if faults.rate > 0 {
                std::thread::sleep(Duration::from_secs(count as u64) / faults.rate);
            }
            if faults.corrupt_next {
                bytes[count / 2] ^= 1;
            }
            let passed = if faults.halve_next { count / 2 } else { count };
            if to.write_all(&bytes[..passed]).is_err() || faults.halve_next {
                break;
            }
        }
        // The other end receives all data before it sees the end of the connection.
        self.close();
    }
}
