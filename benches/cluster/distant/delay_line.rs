//! A TCP proxy that adds latency, but does not limit the data in flight. The proxies of `spinney::testing` hold one
//! chunk at a time, which would hide the effect of pipelining.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use crate::Result;

/// Returns an address at which `server` is `round_trip` away. The proxy listens until the process exits.
pub(super) fn start(server: SocketAddr, round_trip: Duration) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // If the server is down, dropping the client's socket tells the client so.
            let _ = TcpStream::connect(server).and_then(|server| {
                forward(client.try_clone()?, server.try_clone()?, round_trip / 2)?;
                forward(server, client, round_trip / 2)
            });
        }
    });
    Ok(address)
}

fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, chunks) = crossbeam_channel::unbounded();
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            let _ = sender.send((Instant::now() + delay, buffer[..count].to_vec()));
        }
        // The end of the stream is delayed, too.
        let _ = sender.send((Instant::now() + delay, Vec::new()));
    });
    thread::spawn(move || {
        for (due, chunk) in chunks {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&chunk).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
    Ok(())
}
