//! A scripted mirror: it sends the frames that it is told to, and keeps all bytes that it gets.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine as _;
use spinney::internals::mirror::{
    self, CallOutput, ConnectionId, FRAME_BYTES_MAX, Hello, Image, ImageLoader, MirrorCall, Position,
    Prefixes, Request, ToMember, ToMirror, Welcome,
};
use spinney::internals::tree::{Command, Facts, PutCommand, PutMode, Value};
use spinney::{Change, Error, Index, Timestamp};

use super::key;
use crate::support::http_client::HANG_TIMEOUT;

pub(super) struct Wire {
    pub(super) stream: TcpStream,
    /// All bytes after the response, of which the first `decoded` are done.
    pub(super) received: Vec<u8>,
    decoded: usize,
    /// Number of frames with a lineage so far.
    pub(super) lineages: usize,
    /// Content that the frames so far have had.
    pub(super) images: Vec<Image>,
    pub(super) changes: Vec<Arc<Change>>,
    pub(super) positions: Vec<Position>,
    /// Newest log time of the member.
    pub(super) time: Timestamp,
    loader: ImageLoader,
    requests: u64,
}

/// Returns the `Hello` of a new mirror.
pub(super) fn hello(prefixes: &[&str]) -> Hello {
    static CONNECTIONS: AtomicU64 = AtomicU64::new(1);
    Hello {
        connection: ConnectionId(CONNECTIONS.fetch_add(1, Ordering::Relaxed).into()),
        name: "by hand".to_owned(),
        prefixes: Prefixes::try_from(prefixes.iter().map(|prefix| key(prefix)).collect::<Vec<_>>()).unwrap(),
        position: None,
        fence: None,
        timeout_ms: 60_000,
    }
}

pub(super) fn put(path: &str, value: impl AsRef<[u8]>) -> PutCommand {
    PutCommand {
        key: key(path),
        mode: PutMode::Set,
        value: Value::new(value.as_ref()),
        ttl_ms: None,
        dir: false,
        refresh: false,
        omits_value: false,
        facts: Facts::DATA,
    }
}

pub(super) fn set(path: &str, value: impl AsRef<[u8]>) -> MirrorCall {
    MirrorCall::Write(Command::Put(put(path, value)))
}

/// Returns the value of the header `Authorization` for `name:password`.
pub(super) fn basic(user: &str) -> String {
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(user))
}

impl Wire {
    /// Connects as a guest, and waits for the first position.
    pub(super) fn mirror(address: SocketAddr, prefixes: &[&str]) -> Self {
        Self::upgrade(address, None).unwrap().ready(hello(prefixes))
    }

    /// Requests the upgrade. The error is the status of a refusal.
    pub(super) fn upgrade(address: SocketAddr, user: Option<&str>) -> Result<Self, u16> {
        Self::upgrade_to(mirror::UPGRADE, address, user)
    }

    pub(super) fn upgrade_to(protocol: &str, address: SocketAddr, user: Option<&str>) -> Result<Self, u16> {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        let user = user.map(|user| format!("Authorization: {}\r\n", basic(user))).unwrap_or_default();
        let path = mirror::PATH;
        let head = format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: upgrade\r\nUpgrade: {protocol}\r\n{user}\r\n"
        );
        stream.write_all(head.as_bytes()).unwrap();
        // Nothing follows status 101 until the mirror has spoken.
        let mut response = Vec::new();
        while !response.windows(4).any(|end| end == b"\r\n\r\n") {
            assert!(read_more(&mut stream, &mut response), "the server closes without a response");
        }
        let status = str::from_utf8(&response[9..12]).unwrap().parse().unwrap();
        let (received, images, changes, positions, time, loader) = Default::default();
        let wire = Self {
            stream,
            received,
            decoded: 0,
            images,
            changes,
            positions,
            time,
            loader,
            requests: 0,
            lineages: 0,
        };
        if status == 101 { Ok(wire) } else { Err(status) }
    }

    /// Sends `hello`. The error is the reason of a refusal.
    pub(super) fn greet(&mut self, hello: Hello) -> Result<Welcome, Error> {
        self.send(&ToMember::Hello(hello));
        match self.next() {
            Some(ToMirror::Welcome(welcome)) => Ok(welcome),
            Some(ToMirror::Goodbye(Some(failure))) => Err(failure.into()),
            other => panic!("{other:?}"),
        }
    }

    /// Sends `hello`, and waits for the first position.
    pub(super) fn ready(mut self, hello: Hello) -> Self {
        let index = self.greet(hello).unwrap().index;
        self.read_until(index);
        self
    }

    pub(super) fn send(&mut self, frame: &ToMember) {
        let mut bytes = Vec::new();
        mirror::encode(frame, &mut bytes).unwrap();
        self.stream.write_all(&bytes).unwrap();
    }

    /// Reads the next frame other than the lineage. Returns `None` at the end of the connection.
    pub(super) fn next(&mut self) -> Option<ToMirror> {
        let (frame, bytes) = loop {
            match mirror::decode(&self.received[self.decoded..], FRAME_BYTES_MAX).unwrap() {
                Some(decoded) => break decoded,
                None if read_more(&mut self.stream, &mut self.received) => {}
                None => return None,
            }
        };
        self.decoded += bytes;
        match &frame {
            ToMirror::Lineage(_) => {
                self.lineages += 1;
                return self.next();
            }
            ToMirror::Image(part) => self.images.extend(self.loader.add(part.clone()).unwrap()),
            ToMirror::Changes(changes) => {
                self.changes.extend(changes.changes.iter().cloned());
                self.positions.extend(changes.position);
                self.time = changes.time;
            }
            _ => {}
        }
        Some(frame)
    }

    pub(super) fn position(&self) -> Position {
        *self.positions.last().unwrap()
    }

    /// Reads until the position has reached `index`.
    pub(super) fn read_until(&mut self, index: Index) {
        while self.positions.last().is_none_or(|position| position.index < index) {
            let frame = self.next();
            assert!(matches!(frame, Some(ToMirror::Image(_) | ToMirror::Changes(_))), "{frame:?}");
        }
    }

    /// Reads until the connection closes. Returns the reason in its `Goodbye`, if it has one.
    pub(super) fn read_to_goodbye(&mut self) -> Option<Option<Error>> {
        match std::iter::from_fn(|| self.next()).last() {
            Some(ToMirror::Goodbye(reason)) => Some(reason.map(Error::from)),
            _ => None,
        }
    }

    /// Sends a request with plenty of time.
    pub(super) fn submit(&mut self, call: MirrorCall) {
        self.submit_until(call, self.time.after(HANG_TIMEOUT));
    }

    pub(super) fn submit_until(&mut self, call: MirrorCall, deadline: Timestamp) {
        self.requests += 1;
        self.send(&ToMember::Request(Request { number: self.requests, deadline, call }));
    }

    /// Reads until the next response.
    pub(super) fn next_response(&mut self) -> Result<CallOutput, Error> {
        loop {
            match self.next() {
                Some(ToMirror::Response(response)) => return response.result.map_err(Error::from),
                Some(ToMirror::Image(_) | ToMirror::Changes(_)) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    pub(super) fn call(&mut self, call: MirrorCall) -> Result<CallOutput, Error> {
        self.submit(call);
        self.next_response()
    }

    pub(super) fn has_received(&self, text: &str) -> bool {
        self.received.windows(text.len()).any(|bytes| bytes == text.as_bytes())
    }
}

/// Returns false at the end of the connection.
fn read_more(stream: &mut TcpStream, received: &mut Vec<u8>) -> bool {
    let mut bytes = [0; 16 << 10];
    let count = match stream.read(&mut bytes) {
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => 0,
        // A read with a timeout fails with this error when the process was stopped.
        Err(error) if error.kind() == std::io::ErrorKind::Interrupted => return true,
        count => count.unwrap(),
    };
    received.extend_from_slice(&bytes[..count]);
    count > 0
}
