//! Records the memory that a unit uses, across its restarts.

use std::fs;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::unit::Unit;

/// The kernel keeps no peak of anonymous memory, so it has to be sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The highest values that any cgroup of the unit has shown. Each start of the unit creates a new cgroup.
#[derive(Clone, Copy, Default)]
pub struct Peaks {
    pub anonymous_bytes: u64,
    /// Includes the page cache, which the kernel reclaims at the limit.
    pub total_bytes: u64,
    /// How often the kernel could not reclaim enough, plus the processes that it has killed.
    pub oom_events: u64,
}

pub struct MemoryUsage {
    unit: Unit,
    peaks: Mutex<Peaks>,
}

impl MemoryUsage {
    /// Samples the unit in the background, until the result is dropped.
    pub fn record(unit: Unit) -> Arc<Self> {
        let usage = Arc::new(Self { unit, peaks: Mutex::default() });
        let weak = Arc::downgrade(&usage);
        thread::spawn(move || {
            while let Some(usage) = weak.upgrade() {
                // Sampling fails while the unit is stopped.
                let _ = usage.sample();
                thread::sleep(SAMPLE_INTERVAL);
            }
        });
        usage
    }

    /// Reads the cgroup now, and returns the peaks so far. Call this before the unit stops and loses its cgroup.
    pub fn sample(&self) -> Result<Peaks> {
        let read = |file| fs::read_to_string(self.unit.cgroup().join(file));
        let anonymous_bytes = field(&read("memory.stat")?, "anon")?;
        let total_bytes = read("memory.peak")?.trim().parse()?;
        let events = read("memory.events")?;
        let oom_events = field(&events, "oom")? + field(&events, "oom_kill")?;

        let mut peaks = self.peaks.lock().expect("no sampler has panicked");
        peaks.anonymous_bytes = peaks.anonymous_bytes.max(anonymous_bytes);
        peaks.total_bytes = peaks.total_bytes.max(total_bytes);
        peaks.oom_events = peaks.oom_events.max(oom_events);
        Ok(*peaks)
    }
}

/// Returns the number in the line `NAME NUMBER` of a cgroup's file.
fn field(text: &str, name: &str) -> Result<u64> {
    let number = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(number.with_context(|| format!("the cgroup does not report `{name}`"))?.parse()?)
}
