//! Clients that wait for the change of a key.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::Result;
use super::load::{Connection, Crowd, request};

/// Interval between polls for the events of many clients.
const POLL_INTERVAL: Duration = Duration::from_micros(100);

/// Starts `count` watches, spread over `servers`. `target` returns the target of each.
pub(crate) fn waiting(
    servers: &[SocketAddr],
    count: usize,
    target: impl Fn(usize) -> String,
) -> Result<Vec<Connection>> {
    let wait = |(n, server): (usize, &SocketAddr)| {
        let mut connection = Connection::small(*server)?;
        connection.send(&request("GET", &target(n), ""))?;
        // The server sends the head when it has started the watch.
        connection.head()?;
        Ok(connection)
    };
    servers.iter().cycle().take(count).enumerate().map(wait).collect()
}

/// Changes the key that all `clients` wait for, and returns the time in milliseconds until the last of them has
/// the event.
pub(crate) fn time_fan_out(clients: Vec<Connection>, member: SocketAddr, key: &str) -> Result<f64> {
    let count = clients.len();
    let mut crowd = Crowd::of(clients)?;
    let mut writer = Connection::new(member)?;
    let started = Instant::now();
    writer.send(&request("PUT", &format!("/v2/keys{key}"), "value=now"))?;
    let mut notified = 0;
    while notified < count {
        crowd.poll(|_, _| {
            notified += 1;
            Ok(None::<&[u8]>)
        })?;
        // The pause avoids a wake-up of this thread for each client.
        std::thread::sleep(POLL_INTERVAL);
    }
    let elapsed = started.elapsed().saturating_sub(POLL_INTERVAL);
    writer.read_response()?;
    Ok(elapsed.as_secs_f64() * 1000.0)
}
