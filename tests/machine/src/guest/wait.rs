//! Waits for conditions, so that no result depends on the speed of the emulator.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

/// How long one step may take by the guest's clock. That is many times what the slowest step needs.
pub const PATIENCE: Duration = Duration::from_secs(2 * 60);

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Repeats `attempt` until it succeeds. After [`PATIENCE`], fails with the last error.
pub fn wait_until<T>(condition: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() > deadline => {
                return Err(error.context(format!("gave up waiting until {condition}")));
            }
            Err(_) => thread::sleep(RETRY_PAUSE),
        }
    }
}
