//! CPU time and context switches of the whole machine: members, clients and the kernel's own threads.

use std::fs;

use crate::Result;

/// Unit of CPU time in `/proc`, in nanoseconds. It is the same on all common Linux systems.
const KERNEL_TICK_NS: f64 = 1e7;

/// Counters of all CPUs.
#[derive(Clone, Copy)]
pub(crate) struct Usage {
    /// Time in user mode, in nanoseconds.
    pub(crate) user_ns: f64,
    /// Time in system calls and interrupts, in nanoseconds.
    pub(crate) kernel_ns: f64,
    /// Number of switches between threads.
    pub(crate) switches: f64,
}

impl Usage {
    /// Reads the counters since the machine was started.
    pub(crate) fn now() -> Result<Self> {
        let stat = fs::read_to_string("/proc/stat")?;
        let numbers = |name: &str| -> Result<Vec<f64>> {
            let line = stat.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
            line.split_whitespace().map(|number| Ok(number.parse()?)).collect()
        };
        let (&[user, nice, system, _idle, _waiting, interrupts, soft_interrupts, ..], &[switches]) =
            (&numbers("cpu ")?[..], &numbers("ctxt ")?[..])
        else {
            return Err("/proc/stat has an unknown format".into());
        };
        Ok(Self {
            user_ns: (user + nice) * KERNEL_TICK_NS,
            kernel_ns: (system + interrupts + soft_interrupts) * KERNEL_TICK_NS,
            switches,
        })
    }

    /// Returns the usage since `before`, for each of `count` requests.
    pub(crate) fn each_since(self, before: Self, count: f64) -> Self {
        Self {
            user_ns: (self.user_ns - before.user_ns) / count,
            kernel_ns: (self.kernel_ns - before.kernel_ns) / count,
            switches: (self.switches - before.switches) / count,
        }
    }
}
