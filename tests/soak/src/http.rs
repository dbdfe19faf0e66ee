//! A minimal HTTP client for loopback. It speaks HTTP/1.0, so each request has its own connection, and no response is
//! chunked.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

/// The longest wait for anything. A healthy service needs a few seconds at most, even on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub body: String,
}

/// Sends a request, and reads the whole response. `request` is a method and a path, such as `GET /tenants`.
pub fn call(port: u16, request: &str, body: &str) -> io::Result<Response> {
    let mut text = String::new();
    send(port, request, body)?.read_to_string(&mut text)?;
    parse(&text)
        .ok_or_else(|| io::Error::new(ErrorKind::UnexpectedEof, format!("incomplete response {text:?}")))
}

/// Sends a request, and returns the connection on which the response will arrive.
pub fn send(port: u16, request: &str, body: &str) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, port).into(), PATIENCE)?;
    stream.set_read_timeout(Some(PATIENCE))?;

    let headers = format!("content-type: application/json\r\ncontent-length: {}\r\n", body.len());
    stream.write_all(format!("{request} HTTP/1.0\r\n{headers}\r\n{body}").as_bytes())?;
    Ok(stream)
}

/// Returns `None` if the response is cut off, as happens when its member is killed.
fn parse(text: &str) -> Option<Response> {
    let (head, body) = text.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap_or("0");
    (length.parse() == Ok(body.len())).then(|| Response { status, body: body.to_owned() })
}
