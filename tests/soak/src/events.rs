//! Clients of the example's stream of events: one that stays for the whole soak, and many that leave at once.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, ErrorKind};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::http;
use crate::member::Member;

/// How often the subscriber reads its events, and how often another client subscribes and leaves.
pub const INTERVAL: Duration = Duration::from_secs(1);

/// The record of each tenant, by its name.
pub type Tenants = BTreeMap<String, Value>;

/// Keeps a copy of all tenants up to date from their events.
pub struct Subscriber {
    stream: BufReader<TcpStream>,
    /// The part of the next line that has arrived.
    line: String,
    pub tenants: Tenants,
}

impl Subscriber {
    pub fn connect(member: &Member) -> Result<Self> {
        let stream = subscribe(member)?;
        stream.get_ref().set_nonblocking(true)?;
        Ok(Self { stream, line: String::new(), tenants: Tenants::new() })
    }

    /// Applies the events that have arrived, without waiting for more.
    pub fn receive(&mut self) -> Result<()> {
        loop {
            match self.stream.read_line(&mut self.line) {
                Ok(0) => bail!("the stream of events has ended"),
                Ok(_) => self.apply_line().with_context(|| format!("unexpected event {:?}", self.line))?,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error).context("the stream of events has failed"),
            }
            self.line.clear();
        }
    }

    fn apply_line(&mut self) -> Result<()> {
        let Some(data) = self.line.strip_prefix("data: ") else { return Ok(()) };
        match serde_json::from_str(data)? {
            (name, Value::Null) => self.tenants.remove(&name),
            (name, record @ Value::Object(_)) => self.tenants.insert(name, record),
            _ => bail!("the member cannot read this tenant"),
        };
        Ok(())
    }
}

/// Subscribes, and closes the connection with events unread. The member must then free the watch.
pub fn subscribe_and_leave(member: &Member) -> Result<()> {
    subscribe(member).map(drop).context("cannot subscribe to events")
}

/// Returns a new stream of events, whose status line has been read.
fn subscribe(member: &Member) -> Result<BufReader<TcpStream>> {
    let mut stream = BufReader::new(http::send(member.port, "GET /events", "")?);
    let mut status_line = String::new();
    stream.read_line(&mut status_line)?;
    ensure!(status_line.ends_with(" 200 OK\r\n"), "`GET /events` got {status_line:?}");
    Ok(stream)
}
