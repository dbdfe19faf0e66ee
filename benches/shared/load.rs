//! Load generator. Requests are prepared in advance, and responses are hardly parsed, because clients and
//! servers share the machine. One thread drives all connections. Each connection has one request in progress.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use mio::{Events, Interest, Poll, Token};

use super::Result;

/// Maximum time until a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Encodes a request. `form` is its body; empty for none.
pub(crate) fn request(method: &str, target: &str, form: &str) -> Vec<u8> {
    let body = match form {
        "" => "\r\n".to_owned(),
        form => format!(
            "Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
            form.len()
        ),
    };
    format!("{method} {target} HTTP/1.1\r\nHost: localhost\r\n{body}").into_bytes()
}

pub(crate) fn is_healthy(address: SocketAddr) -> bool {
    let status =
        Connection::new(address).and_then(|mut connection| connection.call(&request("GET", "/health", "")));
    status.is_ok_and(|status| status == 200)
}

/// Measures the number of responses per second. The connections are spread over `servers`. Each starts at
/// another position of `requests`.
pub(crate) fn rate(
    servers: &[SocketAddr],
    connections: usize,
    slice: Duration,
    requests: &[Vec<u8>],
) -> Result<f64> {
    let mut next: Vec<usize> = (0..connections).map(|number| number * 37).collect();
    let mut request_of = |number: usize| {
        next[number] += 1;
        requests[next[number] % requests.len()].as_slice()
    };
    let mut crowd = Crowd::connect(servers, connections)?;
    for number in 0..connections {
        crowd.send(number, request_of(number))?;
    }
    let (started, mut responses) = (Instant::now(), 0);
    let elapsed = loop {
        let elapsed = started.elapsed();
        if elapsed >= slice {
            break elapsed;
        }
        crowd.poll(|number, status| match status {
            200 | 201 => {
                responses += 1;
                Ok(Some(request_of(number)))
            }
            status => Err(format!("status {status}").into()),
        })?;
    };
    Ok(f64::from(responses) / elapsed.as_secs_f64())
}

/// Formats a number of connections for the title of a row.
pub(crate) fn connections(count: usize) -> String {
    format!("{count} connection{}", if count == 1 { "" } else { "s" })
}

/// Writes `keys` keys.
pub(crate) fn fill(server: SocketAddr, keys: usize) -> Result<()> {
    const CLIENTS: usize = 64;
    let mut crowd = Crowd::connect(&[server], CLIENTS)?;
    let (mut sent, mut responses) = (0, 0);
    for client in 0..CLIENTS.min(keys) {
        crowd.send(client, &put(sent))?;
        sent += 1;
    }
    while responses < keys {
        crowd.poll(|_, _| {
            responses += 1;
            let next = (sent < keys).then(|| put(sent));
            sent += usize::from(next.is_some());
            Ok(next)
        })?;
    }
    Ok(())
}

/// Encodes a request that writes the n-th key.
pub(crate) fn put(n: usize) -> Vec<u8> {
    request("PUT", &name(n), "value=a+value+of+some+thirty+bytes+or+so")
}

/// Returns the path of the n-th key.
pub(crate) fn name(n: usize) -> String {
    format!("/v2/keys/bench/{:03}/{n:07}", n % 1000)
}

/// A blocking connection.
pub(crate) struct Connection {
    stream: TcpStream,
    incoming: Incoming,
}

impl Connection {
    pub(crate) fn new(server: SocketAddr) -> Result<Self> {
        Self::with_space(server, 16 << 10)
    }

    /// Connects with a small buffer, for clients that get only short responses.
    pub(crate) fn small(server: SocketAddr) -> Result<Self> {
        Self::with_space(server, 512)
    }

    /// Sets the read timeout.
    pub(crate) fn set_timeout(&mut self, timeout: Duration) -> Result<()> {
        Ok(self.stream.set_read_timeout(Some(timeout))?)
    }

    fn with_space(server: SocketAddr, bytes: usize) -> Result<Self> {
        let stream = TcpStream::connect(server)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(Self { stream, incoming: Incoming::with_space(bytes) })
    }

    /// Sends `request`. Returns the status of the complete response.
    pub(crate) fn call(&mut self, request: &[u8]) -> Result<u16> {
        self.send(request)?;
        self.read_response()
    }

    pub(crate) fn send(&mut self, request: &[u8]) -> Result<()> {
        Ok(self.stream.write_all(request)?)
    }

    /// Reads a response. Returns its status.
    pub(crate) fn read_response(&mut self) -> Result<u16> {
        loop {
            if let Some(status) = self.incoming.take_response()? {
                return Ok(status);
            }
            self.incoming.read(&mut self.stream)?;
        }
    }

    /// Reads the head of a response.
    pub(crate) fn head(&mut self) -> Result<()> {
        while self.incoming.head()?.is_none() {
            self.incoming.read(&mut self.stream)?;
        }
        Ok(())
    }
}

/// Connections that one thread drives with nonblocking I/O.
pub(crate) struct Crowd {
    poll: Poll,
    events: Events,
    members: Vec<Member>,
}

struct Member {
    stream: mio::net::TcpStream,
    incoming: Incoming,
}

impl Crowd {
    /// Opens `count` connections, spread over `servers`.
    pub(crate) fn connect(servers: &[SocketAddr], count: usize) -> Result<Self> {
        let connections = servers.iter().cycle().take(count).map(|server| Connection::new(*server));
        Self::of(connections.collect::<Result<_>>()?)
    }

    /// Takes over open connections, with the input that they have buffered.
    pub(crate) fn of(connections: Vec<Connection>) -> Result<Self> {
        let poll = Poll::new()?;
        let mut members = Vec::with_capacity(connections.len());
        for (number, Connection { stream, incoming }) in connections.into_iter().enumerate() {
            stream.set_nonblocking(true)?;
            let mut stream = mio::net::TcpStream::from_std(stream);
            poll.registry().register(&mut stream, Token(number), Interest::READABLE)?;
            members.push(Member { stream, incoming });
        }
        Ok(Self { poll, events: Events::with_capacity(members.len().max(1)), members })
    }

    /// Sends a request. It has to fit into the socket buffer.
    pub(crate) fn send(&mut self, number: usize, request: &[u8]) -> Result<()> {
        self.members[number].send(request)
    }

    /// Waits for input and reads it. Calls `on_response` for each response, with the number of its connection
    /// and its status. The result is the next request of that connection.
    pub(crate) fn poll<T: AsRef<[u8]>>(
        &mut self,
        mut on_response: impl FnMut(usize, u16) -> Result<Option<T>>,
    ) -> Result<()> {
        self.poll.poll(&mut self.events, Some(RESPONSE_TIMEOUT))?;
        if self.events.is_empty() {
            return Err("the server does not answer".into());
        }
        for event in &self.events {
            let Token(number) = event.token();
            let member = &mut self.members[number];
            if let Some(status) = member.read_response()?
                && let Some(request) = on_response(number, status)?
            {
                member.send(request.as_ref())?;
            }
        }
        Ok(())
    }
}

impl Member {
    fn send(&mut self, request: &[u8]) -> Result<()> {
        match self.stream.write(request)? {
            sent if sent == request.len() => Ok(()),
            _ => Err("the system has no room for a request".into()),
        }
    }

    /// Returns the status of the response if it is complete. No other response follows before the next
    /// request.
    fn read_response(&mut self) -> Result<Option<u16>> {
        loop {
            match self.incoming.read(&mut self.stream) {
                Ok(()) => {}
                Err(error) if is_later(&*error) => return Ok(None),
                Err(error) => return Err(error),
            }
            if let Some(status) = self.incoming.take_response()? {
                return Ok(Some(status));
            }
        }
    }
}

fn is_later(error: &(dyn std::error::Error + 'static)) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Buffer and parser of responses.
struct Incoming {
    buffer: Vec<u8>,
    filled: usize,
    /// Head of the current response, once it is complete.
    head: Option<Head>,
}

#[derive(Clone, Copy)]
struct Head {
    status: u16,
    /// Length of the head.
    bytes: usize,
    /// `Content-Length` of the body; `None` for a chunked one.
    length: Option<usize>,
}

impl Incoming {
    fn with_space(bytes: usize) -> Self {
        Self { buffer: vec![0; bytes], filled: 0, head: None }
    }

    /// Removes the first response from the buffer, if it is complete.
    fn take_response(&mut self) -> Result<Option<u16>> {
        let Some(head) = self.head()? else { return Ok(None) };
        let end = match head.length {
            Some(length) => head.bytes + length,
            // The last chunk ends the input, because no other response follows before the next request.
            None if self.buffer[head.bytes..self.filled].ends_with(b"0\r\n\r\n") => self.filled,
            None => return Ok(None),
        };
        if end > self.filled {
            return Ok(None);
        }
        self.buffer.copy_within(end..self.filled, 0);
        self.filled -= end;
        self.head = None;
        Ok(Some(head.status))
    }

    /// Returns the head of the current response, if it is complete. It is parsed once.
    fn head(&mut self) -> Result<Option<Head>> {
        if self.head.is_none() {
            self.head = Head::read(&self.buffer[..self.filled])?;
        }
        Ok(self.head)
    }

    fn read(&mut self, stream: &mut impl Read) -> Result<()> {
        if self.filled == self.buffer.len() {
            self.buffer.resize(self.filled * 2, 0);
        }
        match stream.read(&mut self.buffer[self.filled..])? {
            0 => Err("the server hung up".into()),
            read => {
                self.filled += read;
                Ok(())
            }
        }
    }
}

impl Head {
    fn read(bytes: &[u8]) -> Result<Option<Self>> {
        const END: &[u8; 4] = b"\r\n\r\n";
        const LENGTH: &str = "content-length: ";
        let Some(end) = bytes.windows(END.len()).position(|window| window == END) else { return Ok(None) };
        let text = std::str::from_utf8(&bytes[..end])?;
        let status = text.get(9..12).ok_or("no status")?.parse()?;
        let says_length =
            |line: &&str| line.get(..LENGTH.len()).is_some_and(|name| name.eq_ignore_ascii_case(LENGTH));
        let length = text.lines().find(says_length).map(|line| line[LENGTH.len()..].parse()).transpose()?;
        Ok(Some(Self { status, bytes: end + END.len(), length }))
    }
}
