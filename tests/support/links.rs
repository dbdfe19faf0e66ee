//! Faulty links between members, which also work if the members are separate processes. Each member is reached through
//! a proxy. Each direction between two members is a [`Line`] with its own faults, no matter which of the two opened the
//! connection.
//!
//! ```text
//!   n1 ──► proxy of n2 ──► n2      the proxy reads the dialling member from the first message of the handshake
//! ```

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use spinney::internals::net::wire::{GREETING_BYTES, Hello};

use crate::support::line::Line;
use crate::support::proxy::Proxy;

/// Timeout for the first message of a caller.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);

/// Links between the initial members of a cluster, which are numbered from 0.
pub(crate) struct Links {
    /// Indexed first by the member that sends, and then by the member that receives.
    lines: Arc<Vec<Vec<Arc<Line>>>>,
    proxies: Vec<Proxy>,
}

impl Links {
    /// Creates the links between members that listen at these addresses. The first one has the id 1.
    pub(crate) fn between(members: &[SocketAddr]) -> Self {
        let new_lines = || members.iter().map(|_| Arc::default()).collect();
        let lines: Arc<Vec<Vec<Arc<Line>>>> = Arc::new(members.iter().map(|_| new_lines()).collect());
        let proxies = (0..).zip(members).map(|(listener, &address)| {
            let lines = Arc::clone(&lines);
            let of_caller = move |caller: &TcpStream| {
                let hello = greeting(caller).ok()?;
                let Some(speaker) = Hello::decode(&hello).ok()?.from.get().checked_sub(1) else {
                    // A server that joins, or probes initial members, has no id yet. Its connections have no faults.
                    return Some([Arc::default(), Arc::default()]);
                };
                let speaker = usize::try_from(speaker).ok().filter(|speaker| *speaker < lines.len())?;
                Some([&lines[speaker][listener], &lines[listener][speaker]].map(Arc::clone))
            };
            Proxy::of_lines(address, Box::new(of_caller))
        });
        Self { proxies: proxies.collect(), lines }
    }

    /// Address at which the other members reach this one.
    pub(crate) fn address(&self, member: usize) -> SocketAddr {
        self.proxies[member].address()
    }

    /// Line from `speaker` to `listener`.
    pub(crate) fn line(&self, speaker: usize, listener: usize) -> &Line {
        &self.lines[speaker][listener]
    }

    /// Lines from each of `speakers` to each of `listeners`.
    pub(crate) fn lines<'a>(
        &'a self,
        speakers: &'a [usize],
        listeners: &'a [usize],
    ) -> impl Iterator<Item = &'a Line> {
        speakers.iter().flat_map(move |&speaker| {
            let others = listeners.iter().filter(move |&&listener| listener != speaker);
            others.map(move |&listener| self.line(speaker, listener))
        })
    }

    /// Ends all faults.
    pub(crate) fn mend(&self) {
        self.lines.iter().flatten().for_each(|line| line.mend());
    }

    /// Number of connections so far.
    pub(crate) fn passed(&self) -> usize {
        self.proxies.iter().map(Proxy::passed).sum()
    }
}

/// Reads the first message of a caller, and leaves it in the socket.
fn greeting(caller: &TcpStream) -> io::Result<[u8; GREETING_BYTES]> {
    let mut bytes = [0; GREETING_BYTES];
    caller.set_read_timeout(Some(GREETING_TIMEOUT))?;
    for _ in 0..GREETING_TIMEOUT.as_millis() {
        match caller.peek(&mut bytes)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            GREETING_BYTES => {
                caller.set_read_timeout(None)?;
                return Ok(bytes);
            }
            // `peek` returns the same part again at once.
            _ => std::thread::sleep(Duration::from_millis(1)),
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}
