//! Faulty links between members, which also work if the members are separate processes. Each member is reached through
//! a proxy. Each direction between two members is a [`FaultyLine`] with its own faults, no matter which of the two opened the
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

use crate::support::faulty_line::FaultyLine;
use crate::support::proxy::Proxy;

/// Timeout for the first message of a caller.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);

/// Links between the initial members of a cluster, which are numbered from 0.
pub(crate) struct Links {
    /// Indexed first by the member that sends, and then by the member that receives.
    lines: Arc<Vec<Vec<Arc<FaultyLine>>>>,
    proxies: Vec<Proxy>,
}

impl Links {
    /// Creates the links between members that listen at these addresses. The first one has the id 1.
    pub(crate) fn between(members: &[SocketAddr]) -> Self {
        let new_lines = || members.iter().map(|_| Arc::default()).collect();
        let lines: Arc<Vec<Vec<Arc<FaultyLine>>>> = Arc::new(members.iter().map(|_| new_lines()).collect());
        let proxies = (0..).zip(members).map(|(receiver, &address)| {
            let lines = Arc::clone(&lines);
            let of_caller = move |caller: &TcpStream| {
                let hello = greeting(caller).ok()?;
                let Some(sender) = Hello::decode(&hello).ok()?.from.get().checked_sub(1) else {
                    // A server that joins, or probes initial members, has no id yet. Its connections have no faults.
                    return Some([Arc::default(), Arc::default()]);
                };
                let sender = usize::try_from(sender).ok().filter(|sender| *sender < lines.len())?;
                Some([&lines[sender][receiver], &lines[receiver][sender]].map(Arc::clone))
            };
            Proxy::with_lines(address, Box::new(of_caller))
        });
        Self { proxies: proxies.collect(), lines }
    }

    /// Address at which the other members reach this one.
    pub(crate) fn address(&self, member: usize) -> SocketAddr {
        self.proxies[member].address()
    }

    /// Line from `sender` to `receiver`.
    pub(crate) fn line(&self, sender: usize, receiver: usize) -> &FaultyLine {
        &self.lines[sender][receiver]
    }

    /// Lines from each of `senders` to each of `receivers`.
    pub(crate) fn lines<'a>(
        &'a self,
        senders: &'a [usize],
        receivers: &'a [usize],
    ) -> impl Iterator<Item = &'a FaultyLine> {
        senders.iter().flat_map(move |&sender| {
            let others = receivers.iter().filter(move |&&receiver| receiver != sender);
            others.map(move |&receiver| self.line(sender, receiver))
        })
    }

    /// Ends all faults.
    pub(crate) fn heal(&self) {
        self.lines.iter().flatten().for_each(|line| line.heal());
    }

    /// Number of connections so far.
    pub(crate) fn connection_count(&self) -> usize {
        self.proxies.iter().map(Proxy::connection_count).sum()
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
