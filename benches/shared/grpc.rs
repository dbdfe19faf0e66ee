//! Load generator for gRPC. It speaks just enough HTTP/2, and decodes neither headers nor messages, because clients
//! and servers share the machine. One thread drives all connections. Each connection calls one method.

#![allow(clippy::big_endian_bytes, reason = "HTTP/2 and gRPC have this order")]

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use mio::{Events, Interest, Poll, Token};

use crate::Result;

/// Maximum time until a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Length of the head of a frame.
const HEAD: usize = 9;

/// Types of frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

/// Flags of frames.
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// Bytes that a server may send ahead, so that flow control never makes it wait.
const WINDOW: u32 = 1 << 30;

/// Headers of each call after the first, as indexes into the tables of HPACK.
const KNOWN_HEADERS: [u8; 6] = [0x83, 0x86, 0xc1, 0xc0, 0xbf, 0xbe];

/// Encodes a field of Protocol Buffers with bytes or a message.
pub(crate) fn field(number: u8, content: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2], &*varint(content.len()), content].concat()
}

/// Encodes a field of Protocol Buffers with an integer.
pub(crate) fn integer_field(number: u8, value: usize) -> Vec<u8> {
    [vec![number << 3], varint(value)].concat()
}

fn varint(mut value: usize) -> Vec<u8> {
    let mut encoded = Vec::new();
    while value >= 0x80 {
        encoded.push(value as u8 | 0x80);
        value >>= 7;
    }
    encoded.push(value as u8);
    encoded
}

/// Connections that one thread drives with nonblocking I/O.
pub(crate) struct Crowd {
    poll: Poll,
    events: Events,
    connections: Vec<Connection>,
}

struct Connection {
    socket: mio::net::TcpStream,
    method: &'static str,
    /// Whether calls stay open. Each DATA frame then counts as a response.
    is_streaming: bool,
    next_stream: u32,
    /// The streams of the open calls that have received a message. A call that fails has none.
    with_message: Vec<u32>,
    /// Received bytes that have not been returned to the window.
    consumed: u32,
    input: Vec<u8>,
    filled: usize,
    output: Vec<u8>,
}

impl Crowd {
    /// Opens `count` connections for calls of `method`, such as `KV/Put`.
    pub(crate) fn connect(server: SocketAddr, count: usize, method: &'static str) -> Result<Self> {
        let poll = Poll::new()?;
        let mut connections = Vec::with_capacity(count);
        for number in 0..count {
            let mut connection = Connection::new(server, method)?;
            poll.registry().register(&mut connection.socket, Token(number), Interest::READABLE)?;
            connections.push(connection);
        }
        Ok(Self { poll, events: Events::with_capacity(count), connections })
    }

    /// Starts a call. Its message has to fit into one frame.
    pub(crate) fn send(&mut self, number: usize, message: &[u8]) -> Result<()> {
        self.connections[number].call(message);
        self.connections[number].flush()
    }

    /// Waits for input and reads it. Calls `on_response` for each response, with the number of its connection. The
    /// result is the next request of that connection.
    pub(crate) fn poll<T: AsRef<[u8]>>(
        &mut self,
        mut on_response: impl FnMut(usize) -> Option<T>,
    ) -> Result<()> {
        self.poll.poll(&mut self.events, Some(RESPONSE_TIMEOUT))?;
        if self.events.is_empty() {
            return Err("the server does not answer".into());
        }
        for event in &self.events {
            let Token(number) = event.token();
            let connection = &mut self.connections[number];
            for _ in 0..connection.receive()? {
                if let Some(message) = on_response(number) {
                    connection.call(message.as_ref());
                }
            }
            connection.flush()?;
        }
        Ok(())
    }

    /// Waits for this number of responses, and sends nothing.
    pub(crate) fn wait_for(&mut self, mut responses: usize) -> Result<()> {
        while responses > 0 {
            self.poll(|_| {
                responses -= 1;
                None::<&[u8]>
            })?;
        }
        Ok(())
    }
}

impl Connection {
    fn new(server: SocketAddr, method: &'static str) -> Result<Self> {
        let socket = TcpStream::connect(server)?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let mut connection = Self {
            socket: mio::net::TcpStream::from_std(socket),
            method,
            is_streaming: method.starts_with("Watch"),
            next_stream: 1,
            with_message: Vec::new(),
            consumed: 0,
            input: vec![0; 64 << 10],
            filled: 0,
            output: PREFACE.to_vec(),
        };
        // The setting 4 is the window of each stream.
        write_frame(&mut connection.output, SETTINGS, 0, 0, &[&[0, 4], &WINDOW.to_be_bytes()]);
        write_frame(&mut connection.output, WINDOW_UPDATE, 0, 0, &[&WINDOW.to_be_bytes()]);
        connection.flush()?;
        Ok(connection)
    }

    fn call(&mut self, message: &[u8]) {
        let stream = self.next_stream;
        self.next_stream += 2;
        if stream == 1 {
            write_frame(&mut self.output, HEADERS, END_HEADERS, stream, &[&first_headers(self.method)]);
        } else {
            write_frame(&mut self.output, HEADERS, END_HEADERS, stream, &[&KNOWN_HEADERS]);
        }
        let flags = if self.is_streaming { 0 } else { END_STREAM };
        write_frame(
            &mut self.output,
            DATA,
            flags,
            stream,
            &[&[0], &(message.len() as u32).to_be_bytes(), message],
        );
    }

    fn flush(&mut self) -> Result<()> {
        self.socket.write_all(&self.output)?;
        self.output.clear();
        Ok(())
    }

    /// Reads all input. Returns the number of responses that it has completed.
    fn receive(&mut self) -> Result<usize> {
        let mut completed = 0;
        loop {
            match self.socket.read(&mut self.input[self.filled..]) {
                Ok(0) => return Err("the server hung up".into()),
                Ok(read) => self.filled += read,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(completed),
                Err(error) => return Err(error.into()),
            }
            let may_have_more = self.filled == self.input.len();
            let mut start = 0;
            while let Some(&[high, middle, low, kind, flags, ref stream @ ..]) =
                self.input[start..self.filled].first_chunk::<HEAD>()
            {
                let end = start + HEAD + u32::from_be_bytes([0, high, middle, low]) as usize;
                if end > self.filled {
                    break;
                }
                let stream = u32::from_be_bytes(*stream);
                completed += usize::from(self.handle_frame(kind, flags, stream, start + HEAD..end)?);
                start = end;
            }
            self.input.copy_within(start..self.filled, 0);
            self.filled -= start;
            if !may_have_more {
                return Ok(completed);
            }
        }
    }

    /// Returns whether the frame completes a response.
    fn handle_frame(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        payload: std::ops::Range<usize>,
    ) -> Result<bool> {
        match kind {
            DATA => {
                if !self.with_message.contains(&stream) {
                    self.with_message.push(stream);
                }
                self.consumed += payload.len() as u32;
                if self.consumed > WINDOW / 2 {
                    let consumed = std::mem::take(&mut self.consumed);
                    write_frame(&mut self.output, WINDOW_UPDATE, 0, 0, &[&consumed.to_be_bytes()]);
                }
                return Ok(self.is_streaming);
            }
            HEADERS if flags & END_STREAM != 0 => {
                if self.is_streaming || !self.with_message.contains(&stream) {
                    return Err(format!("{} has failed", self.method).into());
                }
                self.with_message.retain(|open| *open != stream);
                return Ok(true);
            }
            SETTINGS if flags & ACK == 0 => write_frame(&mut self.output, SETTINGS, ACK, 0, &[]),
            PING if flags & ACK == 0 => write_frame(&mut self.output, PING, ACK, 0, &[&self.input[payload]]),
            RESET | GO_AWAY => return Err(format!("the server has ended a call of {}", self.method).into()),
            _ => {}
        }
        Ok(false)
    }
}

/// Encodes the headers of a connection's first call, and adds them to the server's table.
fn first_headers(method: &str) -> Vec<u8> {
    let path = format!("/etcdserverpb.{method}");
    let mut block = KNOWN_HEADERS[..2].to_vec();
    for (name, value) in
        [(":path", &*path), (":authority", "bench"), ("content-type", "application/grpc"), ("te", "trailers")]
    {
        block.push(0x40);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.bytes());
        }
    }
    block
}

fn write_frame(output: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[&[u8]]) {
    let length: usize = payload.iter().map(|part| part.len()).sum();
    output.extend(&(length as u32).to_be_bytes()[1..]);
    output.extend([kind, flags]);
    output.extend(stream.to_be_bytes());
    payload.iter().for_each(|part| output.extend(*part));
}
