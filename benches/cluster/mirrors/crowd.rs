//! [`Crowd`]: thousands of light mirrors on one thread. As many real ones would have two threads each.
//!
//! A light mirror sends what a real one sends that follows settings and registers its address. It decodes each frame,
//! but keeps only its position. It has no timeouts, and moves to another member without a pause.

use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use socket2::SockRef;
use spinney::internals::mirror::{
    self, Changes, ConnectionId, FRAME_BYTES_MAX, Hello, MirrorCall, PATH, Position, Prefixes, Report,
    ReportedSettings, Request, ToMember, ToMirror, UPGRADE,
};
use spinney::internals::tree::{Command, Facts, PutCommand, PutMode, Value};
use spinney::{Index, Key, Timestamp};

use crate::Result;

/// Directory of the settings that all mirrors follow.
pub(super) const SETTINGS: &str = "/app";

/// Maximum time for each operation of the whole crowd.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Interval between polls. Without it, each frame would wake this thread, at the cost of its sender.
const POLL_INTERVAL: Duration = Duration::from_micros(100);

/// TTL of the registered keys. None expires during the benchmark.
const TTL_MS: u64 = 3_600_000;

/// Light mirrors, and the number of frames that they got.
pub(super) struct Crowd {
    poll: Poll,
    events: Events,
    mirrors: Vec<Mirror>,
    /// Members to which the mirrors move if they lose their connection.
    others: Vec<SocketAddr>,
    seen: Seen,
}

/// Frames of all mirrors since the current operation began.
#[derive(Default)]
struct Seen {
    /// First positions of connections.
    starts: usize,
    /// Frames with changes.
    edits: usize,
    responses: usize,
    last_edit: Option<Changes>,
}

struct Mirror {
    /// Key that this mirror registers. It is its second prefix.
    key: Key,
    stream: TcpStream,
    phase: Phase,
    input: Vec<u8>,
    position: Option<Position>,
    /// Log time of the last frame.
    time: Timestamp,
    requests: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Connecting,
    Upgrading,
    /// `Hello` is sent, and the mirror waits for its first position.
    Starting,
    Following,
}

impl Crowd {
    /// Connects `count` mirrors to `member` at once, and waits until each has its image.
    pub(super) fn connect(count: usize, member: SocketAddr, others: Vec<SocketAddr>) -> Result<Self> {
        let mut crowd = Self::of(count, others, Phase::Connecting, || Ok(TcpStream::connect(member)?))?;
        crowd.run_until(|seen| seen.starts == count)?;
        Ok(crowd)
    }

    /// Connects `count` mirrors to a server that sends frames without a handshake.
    pub(super) fn listen(count: usize, server: SocketAddr) -> Result<Self> {
        Self::of(count, Vec::new(), Phase::Following, || {
            let stream = std::net::TcpStream::connect(server)?;
            stream.set_nonblocking(true)?;
            Ok(TcpStream::from_std(stream))
        })
    }

    fn of(
        count: usize,
        others: Vec<SocketAddr>,
        phase: Phase,
        connect: impl Fn() -> Result<TcpStream>,
    ) -> Result<Self> {
        let poll = Poll::new()?;
        let mirror = |number| {
            let key = Key::parse(&format!("/services/web/{number}"))?;
            let (stream, time) = (register(&poll, number, connect()?)?, Timestamp::default());
            Ok(Mirror { key, stream, phase, input: Vec::new(), position: None, time, requests: 0 })
        };
        let mirrors = (0..count).map(mirror).collect::<Result<_>>()?;
        Ok(Self { poll, events: Events::with_capacity(count), mirrors, others, seen: Seen::default() })
    }

    /// Waits until each mirror has got an edit, and returns the frame of the last one.
    pub(super) fn wait_for_edit(&mut self) -> Result<Vec<u8>> {
        let count = self.mirrors.len();
        let edit = self.run_until(|seen| seen.edits == count)?.last_edit.ok_or("there is no mirror")?;
        encode(&ToMirror::Changes(edit))
    }

    /// Reports the last edit as active in each mirror, and waits until `Live::applied` would return.
    pub(super) fn report_edit(&mut self) -> Result<()> {
        self.report()?;
        let index = self.last_edit()?;
        self.mirrors[0].call(MirrorCall::Applied(Key::parse(SETTINGS)?, index))?;
        self.run_until(|seen| seen.responses == 1).map(drop)
    }

    /// Reports the last edit as active in each mirror.
    pub(super) fn report(&mut self) -> Result<()> {
        self.mirrors.iter_mut().try_for_each(Mirror::report)
    }

    /// Returns the index of the last edit that all mirrors have received.
    pub(super) fn last_edit(&self) -> Result<Index> {
        let indexes = self.mirrors.iter().filter_map(|mirror| mirror.position?.newest);
        Ok(indexes.map(|newest| newest.index).min().ok_or("there is no edit")?)
    }

    /// Waits until each mirror has lost its member, and is up to date at another one.
    pub(super) fn wait_for_move(&mut self) -> Result<()> {
        let count = self.mirrors.len();
        self.run_until(|seen| seen.starts == count).map(drop)
    }

    /// Writes the key of each mirror.
    pub(super) fn register(&mut self) -> Result<()> {
        self.put(self.mirrors.len(), Duration::ZERO, false)
    }

    /// Renews the keys of `count` mirrors, one in each `interval`, and waits for the responses.
    pub(super) fn renew(&mut self, count: usize, interval: Duration) -> Result<()> {
        self.put(count, interval, true)
    }

    fn put(&mut self, count: usize, interval: Duration, refresh: bool) -> Result<()> {
        let (mode, value) = if refresh { (PutMode::Update, "") } else { (PutMode::Set, "10.0.1.7:80") };
        let mut due = Instant::now();
        for number in 0..count {
            while let Some(left) = due.checked_duration_since(Instant::now()) {
                self.poll(left)?;
            }
            let mirror = &mut self.mirrors[number];
            let (key, mode, value) = (mirror.key.clone(), mode.clone(), Value::new(value.as_bytes()));
            let put = PutCommand {
                key,
                mode,
                value,
                ttl_ms: Some(TTL_MS),
                dir: false,
                refresh,
                omits_value: false,
                facts: Facts::DATA,
            };
            mirror.call(MirrorCall::Write(Command::Put(put)))?;
            due += interval;
        }
        self.run_until(|seen| seen.responses == count).map(drop)
    }

    fn run_until(&mut self, is_done: impl Fn(&Seen) -> bool) -> Result<Seen> {
        let began = Instant::now();
        while !is_done(&self.seen) {
            let Some(left) = OPERATION_TIMEOUT.checked_sub(began.elapsed()) else {
                let Seen { starts, edits, responses, .. } = self.seen;
                return Err(format!(
                    "mirrors wait after {starts} starts, {edits} edits, {responses} responses"
                )
                .into());
            };
            std::thread::sleep(POLL_INTERVAL);
            self.poll(left)?;
        }
        Ok(std::mem::take(&mut self.seen))
    }

    /// Waits for input, and handles it.
    fn poll(&mut self, timeout: Duration) -> Result<()> {
        self.poll.poll(&mut self.events, Some(timeout))?;
        let mut buffer = [0; 16 << 10];
        for event in &self.events {
            let Token(number) = event.token();
            let mirror = &mut self.mirrors[number];
            if mirror.phase == Phase::Connecting {
                mirror.upgrade()?;
            } else if event.is_read_closed() {
                let other = self.others.iter().cycle().nth(number).ok_or("the server hung up")?;
                mirror.stream = register(&self.poll, number, TcpStream::connect(*other)?)?;
                (mirror.phase, mirror.input) = (Phase::Connecting, Vec::new());
            } else if event.is_readable() {
                mirror.read(&mut buffer)?;
                mirror.handle_input(&mut self.seen)?;
            }
        }
        Ok(())
    }
}

fn register(poll: &Poll, number: usize, mut stream: TcpStream) -> Result<TcpStream> {
    stream.set_nodelay(true)?;
    // A reset frees the port at once. A few rounds would use up all ports otherwise.
    SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
    poll.registry().register(&mut stream, Token(number), Interest::READABLE | Interest::WRITABLE)?;
    Ok(stream)
}

impl Mirror {
    fn upgrade(&mut self) -> Result<()> {
        self.phase = Phase::Upgrading;
        let head = format!(
            "GET {PATH} HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: {UPGRADE}\r\n\r\n"
        );
        Ok(self.stream.write_all(head.as_bytes())?)
    }

    /// Reads all input that has arrived. A short read shows its end, which saves a system call.
    fn read(&mut self, buffer: &mut [u8]) -> Result<()> {
        loop {
            let count = match self.stream.read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
                read => read?,
            };
            self.input.extend_from_slice(&buffer[..count]);
            if count < buffer.len() {
                return Ok(());
            }
        }
    }

    fn handle_input(&mut self, seen: &mut Seen) -> Result<()> {
        if self.phase == Phase::Upgrading {
            return if self.input.ends_with(b"\r\n\r\n") { self.greet() } else { Ok(()) };
        }
        while let Some((frame, bytes)) = mirror::decode(&self.input, FRAME_BYTES_MAX)? {
            self.input.drain(..bytes);
            match frame {
                ToMirror::Lineage(_) | ToMirror::Welcome(_) | ToMirror::Image(_) => {}
                ToMirror::Changes(changes) => self.follow(changes, seen)?,
                ToMirror::Response(response) => {
                    response.result.map_err(|failure| format!("a request has failed: {failure:?}"))?;
                    seen.responses += 1;
                }
                ToMirror::Goodbye(reason) => {
                    return Err(format!("the member says goodbye: {reason:?}").into());
                }
            }
        }
        Ok(())
    }

    fn greet(&mut self) -> Result<()> {
        let response = std::mem::take(&mut self.input);
        if !response.starts_with(b"HTTP/1.1 101") {
            return Err(format!("the upgrade is refused: {}", String::from_utf8_lossy(&response)).into());
        }
        self.phase = Phase::Starting;
        self.send(&ToMember::Hello(Hello {
            connection: ConnectionId(self.stream.local_addr()?.port().into()),
            name: format!("web-{}", self.key.name()),
            prefixes: Prefixes::try_from(vec![Key::parse(SETTINGS)?, self.key.clone()])?,
            position: self.position,
            fence: None,
            timeout_ms: OPERATION_TIMEOUT.as_secs() * 1_000,
        }))
    }

    fn follow(&mut self, changes: Changes, seen: &mut Seen) -> Result<()> {
        (self.position, self.time) = (changes.position.or(self.position), changes.time);
        if self.phase == Phase::Starting && changes.position.is_some() {
            self.phase = Phase::Following;
            seen.starts += 1;
            self.report()?;
        }
        if !changes.changes.is_empty() {
            seen.edits += 1;
            seen.last_edit = Some(changes);
        }
        Ok(())
    }

    fn report(&mut self) -> Result<()> {
        let index = self.position.ok_or("a mirror has no position")?.index;
        let state = Some(ReportedSettings { index, problem: None, has_guard: true, keys: Vec::new() });
        self.send(&ToMember::Report(Report { directory: Key::parse(SETTINGS)?, state }))
    }

    fn call(&mut self, call: MirrorCall) -> Result<()> {
        self.requests += 1;
        self.send(&ToMember::Request(Request {
            number: self.requests,
            deadline: self.time.after(OPERATION_TIMEOUT),
            call,
        }))
    }

    /// Sends a frame. It has to fit into the socket buffer.
    fn send(&mut self, frame: &ToMember) -> Result<()> {
        Ok(self.stream.write_all(&encode(frame)?)?)
    }
}

fn encode(frame: &impl serde::Serialize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    mirror::encode(frame, &mut bytes)?;
    Ok(bytes)
}
