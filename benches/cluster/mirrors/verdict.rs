//! The writer's side of the row about verdicts.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use spinney::Index;

use super::crowd::SETTINGS;
use crate::Result;

/// Maximum time until a response. The server itself waits for 2 seconds at most.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A request for a verdict whose response has not been read yet.
pub(super) struct PendingVerdict(TcpStream);

impl PendingVerdict {
    /// Requests the verdict on the edit `index` from `member`.
    pub(super) fn request(member: SocketAddr, index: Index) -> Result<Self> {
        let mut stream = TcpStream::connect(member)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let target = format!("/spinney/v1/verdict{SETTINGS}?index={index}");
        stream.write_all(
            format!("GET {target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").as_bytes(),
        )?;
        Ok(Self(stream))
    }

    /// Waits for the verdict. Fails unless all `mirrors` have applied the edit, so that a wrong response cannot count as
    /// a fast one.
    pub(super) fn expect_applied(mut self, mirrors: usize) -> Result<()> {
        let mut response = String::new();
        self.0.read_to_string(&mut response)?;
        if !response.contains(&format!("\"applied\":{mirrors},")) {
            return Err(format!("the verdict does not count {mirrors} mirrors: {response}").into());
        }
        Ok(())
    }
}
