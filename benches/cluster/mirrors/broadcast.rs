//! The baseline for an edit: a process with one loop, which writes the same bytes to each of its sockets.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use socket2::SockRef;

use super::crowd::Crowd;
use crate::Result;
use crate::shared::servers::Contestant;

/// Argument that starts this program as that process.
pub(crate) const FLAG: &str = "--broadcast";

/// The running process, with the mirrors that listen to it.
pub(super) struct Broadcast<'a> {
    frame: &'a [u8],
    crowd: Crowd,
    /// Connection on which the process gets each frame.
    source: TcpStream,
    _process: Contestant,
}

impl<'a> Broadcast<'a> {
    pub(super) fn start(mirrors: usize, frame: &'a [u8]) -> Result<Self> {
        let arguments = [FLAG.to_owned(), mirrors.to_string(), frame.len().to_string()];
        let process = Contestant::of_this_program("broadcast", arguments.iter().map(AsRef::as_ref))?;
        let source = TcpStream::connect(process.address)?;
        source.set_nodelay(true)?;
        Ok(Self { frame, crowd: Crowd::listen(mirrors, process.address)?, source, _process: process })
    }

    /// Sends the frame, and waits until each mirror has it.
    pub(super) fn send(&mut self) -> Result<()> {
        self.source.write_all(self.frame)?;
        self.crowd.wait_for_edit().map(drop)
    }
}

/// Runs the process until it is killed or its source ends.
pub(crate) fn serve(arguments: &[String]) -> Result<()> {
    let [mirrors, bytes] = arguments else { return Err("a broadcast wants two numbers".into()) };
    let listener = TcpListener::bind("127.0.0.1:0")?;
    SockRef::from(&listener).listen(i32::MAX)?;
    println!("{}", listener.local_addr()?);
    let (mut source, _) = listener.accept()?;
    let sockets = listener.incoming().take(mirrors.parse()?).collect::<std::io::Result<Vec<_>>>()?;
    sockets.iter().try_for_each(|socket| socket.set_nodelay(true))?;
    let mut frame = vec![0; bytes.parse()?];
    while source.read_exact(&mut frame).is_ok() {
        sockets.iter().try_for_each(|mut socket| socket.write_all(&frame))?;
    }
    Ok(())
}
