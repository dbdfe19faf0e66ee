//! Metrics of the process, with the names that Prometheus' client libraries use. Linux only.

use std::fs;

use super::text::MetricsText;

/// Clock ticks per second in `/proc`. Linux reports 100 to user space on all common machines.
const TICKS_PER_SECOND: f64 = 100.0;

/// Writes the memory, file descriptors, CPU time and start time of this process. A metric that cannot be read
/// from `/proc` is left out.
pub(super) fn write(text: &mut MetricsText) {
    for (line, name, help) in [
        ("VmRSS:", "process_resident_memory_bytes", "Memory of the process that is in use."),
        ("VmSize:", "process_virtual_memory_bytes", "Virtual memory that the process has reserved."),
    ] {
        if let Some(kilobytes) = read_number("/proc/self/status", line, 1) {
            text.gauge(name, help, kilobytes * 1024.0);
        }
    }

    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        text.gauge("process_open_fds", "Open file descriptors.", open.count());
    }
    if let Some(limit) = read_number("/proc/self/limits", "Max open files", 3) {
        text.gauge("process_max_fds", "Maximum number of open file descriptors.", limit);
    }

    let Ok(stat) = fs::read_to_string("/proc/self/stat") else { return };
    // Skip the first two fields. The second is the program's name in parentheses, which may contain spaces.
    let after_name = stat.rsplit_once(") ").map_or("", |(_, rest)| rest);
    let ticks =
        |position: usize| after_name.split(' ').nth(position).and_then(|text| text.parse::<f64>().ok());
    if let (Some(user), Some(system)) = (ticks(11), ticks(12)) {
        let help = "Processor time of the process.";
        text.counter("process_cpu_seconds_total", help, (user + system) / TICKS_PER_SECOND);
    }
    if let (Some(started), Some(booted)) = (ticks(19), read_number("/proc/stat", "btime", 1)) {
        let help = "Start of the process, in seconds since 1970.";
        text.gauge("process_start_time_seconds", help, booted + started / TICKS_PER_SECOND);
    }
}

/// Finds the first line of the file `path` that begins with `name`, and parses the word at `position` as a
/// number. Words are counted from 0 at the start of the line, including the words of `name`.
fn read_number(path: &str, name: &str, position: usize) -> Option<f64> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    line.split_whitespace().nth(position)?.parse().ok()
}
