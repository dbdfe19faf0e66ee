//! Baseline for the HTTP benchmark: a server that only receives, fsyncs and responds.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpListener;
use std::num::NonZero;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use crate::shared::Result;
use crate::shared::servers::Contestant;

/// Argument that starts this program as the baseline server.
pub(crate) const FLAG: &str = "--bare";

/// Responses as long as etcd's: to a read or write, and to a long poll, in two parts.
const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nAccess-Control-Allow-Headers: accept, content-type, authorization\r\n\
Access-Control-Allow-Methods: POST, GET, OPTIONS, PUT, DELETE\r\nAccess-Control-Allow-Origin: *\r\n\
Content-Type: application/json\r\nX-Etcd-Cluster-Id: cdf818194e3a8c32\r\nX-Etcd-Index: 12345678\r\n\
X-Raft-Index: 12345678\r\nX-Raft-Term: 12345678\r\nDate: Mon, 23 Nov 2026 02:11:18 GMT\r\nContent-Length: 122\r\n\r\n\
{\"action\":\"get\",\"node\":{\"key\":\"/123/1234567\",\"value\":\"a value of some thirty\",\
\"modifiedIndex\":123456,\"createdIndex\":123}}\n";
const HEAD: &[u8] =
    b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n";
const WATCH_EVENT: &[u8] = b"56\r\n\
{\"action\":\"set\",\"node\":{\"key\":\"/1\",\"value\":\"now\",\"modifiedIndex\":1,\"createdIndex\":1}}\n\r\n0\r\n\r\n";

/// Record of one write, and the size of the file. At its end, the writer starts again at the beginning.
const RECORD: [u8; 128] = [7; 128];
const FILE_BYTES: u64 = 16 << 20;

/// Number of polls before the thread sleeps. They take about 50 us.
const POLLS: usize = 100;

/// Serves until the parent process exits.
pub(crate) fn serve(arguments: &[String]) -> Result<()> {
    let [path] = arguments else { return Err("a bare server wants a file".into()) };
    let listener = TcpListener::bind("127.0.0.1:0")?;
    println!("{}", listener.local_addr()?);
    thread::spawn(|| {
        let _ = io::stdin().read_line(&mut String::new());
        std::process::exit(0);
    });
    listener.set_nonblocking(true)?;
    Bare::new(listener, Path::new(path))?.serve()
}

/// Starts a baseline server that fsyncs the file at `path`.
pub(crate) fn start(path: &Path) -> Result<Contestant> {
    Contestant::of_this_program("bare", [FLAG.as_ref(), path.as_os_str()])
}

/// The baseline server. One thread serves all connections: it reads the requests, fsyncs once if some are
/// writes, and responds. Several threads send events to waiting clients.
struct Bare {
    listener: mio::net::TcpListener,
    poll: Poll,
    connections: Vec<Option<TcpStream>>,
    /// Connections that wait for the next write.
    waiting: Vec<usize>,
    disk: Disk,
}

const LISTENER: Token = Token(usize::MAX);

impl Bare {
    fn new(listener: TcpListener, path: &Path) -> Result<Self> {
        let (poll, mut listener) = (Poll::new()?, mio::net::TcpListener::from_std(listener));
        poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
        Ok(Self { listener, poll, connections: Vec::new(), waiting: Vec::new(), disk: Disk::new(path)? })
    }

    fn serve(mut self) -> Result<()> {
        let (mut events, mut buffer) = (Events::with_capacity(256), vec![0; 16 << 10]);
        let (mut pending, mut writes) = (Vec::new(), 0);
        loop {
            self.wait_for_events(&mut events)?;
            for event in &events {
                match event.token() {
                    LISTENER => self.accept()?,
                    Token(number) => match self.read(number, &mut buffer) {
                        Some(request) if find(request, b"wait=true") => {
                            self.waiting.push(number);
                            self.write(number, HEAD);
                        }
                        Some(request) => {
                            writes += usize::from(request.starts_with(b"PUT"));
                            pending.push(number);
                        }
                        None => {}
                    },
                }
            }
            if writes > 0 {
                self.disk.write(std::mem::take(&mut writes))?;
                self.notify_watchers();
            }
            for number in pending.drain(..) {
                self.write(number, RESPONSE);
            }
        }
    }

    /// Waits for events. It polls before it sleeps, because a wake-up takes longer than a request.
    fn wait_for_events(&mut self, events: &mut Events) -> Result<()> {
        for _ in 0..POLLS {
            self.poll.poll(events, Some(Duration::ZERO))?;
            if !events.is_empty() {
                return Ok(());
            }
        }
        Ok(self.poll.poll(events, None)?)
    }

    fn accept(&mut self) -> Result<()> {
        while let Ok((mut stream, _)) = self.listener.accept() {
            stream.set_nodelay(true)?;
            let token = Token(self.connections.len());
            self.poll.registry().register(&mut stream, token, Interest::READABLE)?;
            self.connections.push(Some(stream));
        }
        Ok(())
    }

    /// Reads a request. Clients send small requests one at a time, so each read returns one.
    fn read<'a>(&mut self, number: usize, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        let stream = self.connections[number].as_mut()?;
        match stream.read(buffer) {
            Ok(read) if read > 0 => Some(&buffer[..read]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => None,
            _ => {
                self.connections[number] = None;
                None
            }
        }
    }

    /// Sends the event to all waiting clients, with one thread for each CPU.
    fn notify_watchers(&mut self) {
        let waiting = std::mem::take(&mut self.waiting);
        let threads = thread::available_parallelism().map_or(1, NonZero::get);
        let this = &*self;
        thread::scope(|scope| {
            for part in waiting.chunks(waiting.len().div_ceil(threads).max(1)) {
                scope.spawn(move || part.iter().for_each(|number| this.write(*number, WATCH_EVENT)));
            }
        });
    }

    fn write(&self, number: usize, response: &[u8]) {
        if let Some(mut stream) = self.connections[number].as_ref() {
            // The client notices an error.
            let _ = stream.write(response);
        }
    }
}

fn find(request: &[u8], needle: &[u8]) -> bool {
    request.windows(needle.len()).any(|window| window == needle)
}

/// A preallocated file, so that an fsync writes no metadata.
struct Disk {
    file: File,
    end: u64,
}

impl Disk {
    fn new(path: &Path) -> Result<Self> {
        let file = File::create(path)?;
        for page in (0..FILE_BYTES).step_by(4096) {
            file.write_all_at(&[0; 4096], page)?;
        }
        file.sync_all()?;
        Ok(Self { file, end: 0 })
    }

    /// Writes and fsyncs `count` records.
    fn write(&mut self, count: usize) -> Result<()> {
        let records = RECORD.repeat(count);
        if self.end + records.len() as u64 > FILE_BYTES {
            self.end = 0;
        }
        self.file.write_all_at(&records, self.end)?;
        self.end += records.len() as u64;
        Ok(self.file.sync_data()?)
    }
}
