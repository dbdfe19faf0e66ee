//! [`Family`]: the processes that have to end with a command.
//!
//! These are its process group and, on Linux, its other descendants in the same session, such as those of a nested
//! wrapper or of `timeout`. This process adopts them when their parents end, so it finds them among its own children.
//! A daemon, which starts a session of its own, is no part of the family.

use std::collections::HashSet;
use std::{fs, process};

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, kill_process_group, test_kill_process_group, wait,
};

use crate::base::os::calls::unix::group_and_session;

/// Process groups of a command.
pub(super) struct Family {
    /// The command's own group. `None` once it is empty, because its number may then be used again.
    group: Option<Pid>,
    /// Group of the wrapper, which has the caller's processes, too.
    spared: i32,
    terminated: HashSet<Pid>,
}

impl Family {
    pub(super) fn new(group: Option<Pid>, spared: i32) -> Self {
        Self { group, spared, terminated: HashSet::new() }
    }

    /// Sends `signal` to each group, but SIGTERM only once. Returns whether any is left.
    ///
    /// Zombies count, so call [`reap`] first.
    pub(super) fn end(&mut self, signal: Option<Signal>) -> bool {
        self.group.take_if(|group| test_kill_process_group(*group) == Err(Errno::SRCH));
        let mut groups = groups_of_children();
        // To `kill`, group 1 means all processes.
        groups.retain(|group| group.as_raw_pid() != self.spared && !group.is_init());
        groups.extend(self.group);
        for (&group, signal) in groups.iter().zip(signal.into_iter().cycle()) {
            if signal != Signal::TERM || self.terminated.insert(group) {
                signal_and_continue(group, signal);
            }
        }
        !groups.is_empty()
    }
}

/// Sends `signal` to a group, and continues it: a stopped process would not run its handler.
pub(super) fn signal_and_continue(group: Pid, signal: Signal) {
    let _ = (kill_process_group(group, signal), kill_process_group(group, Signal::CONT));
}

/// Makes this process the parent of its orphaned descendants. Returns whether a [`Family`] can find them.
pub(super) fn adopt_orphans() -> bool {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
    has_proc()
}

/// Returns a child that has ended or stopped, without waiting.
pub(crate) fn reap() -> Option<(Pid, WaitStatus)> {
    wait(WaitOptions::NOHANG | WaitOptions::UNTRACED).ok()?
}

/// Returns whether Linux's `/proc` is mounted, and is not that of another PID namespace.
pub(super) fn has_proc() -> bool {
    let is_own = |link: std::path::PathBuf| link.as_os_str() == &*process::id().to_string();
    cfg!(target_os = "linux") && fs::read_link("/proc/self").is_ok_and(is_own)
}

/// Returns the groups of this process's children in its own session.
fn groups_of_children() -> HashSet<Pid> {
    let own = (process::id().cast_signed(), group_and_session().1);
    let group_of_child = |entry: fs::DirEntry| {
        entry.file_name().to_str()?.parse::<u32>().ok()?;
        // The line is `PID (NAME) STATE PARENT GROUP SESSION …`, and the name may have any bytes.
        let line = fs::read(entry.path().join("stat")).ok()?;
        let fields = str::from_utf8(line.rsplit(|byte| *byte == b')').next()?).ok()?;
        let mut numbers = fields.split_whitespace().skip(1).map_while(|field| field.parse().ok());
        let (parent, group, session) = (numbers.next()?, numbers.next()?, numbers.next()?);
        ((parent, session) == own).then(|| Pid::from_raw(group))?
    };
    let entries = has_proc().then(|| fs::read_dir("/proc").ok()).flatten();
    entries.into_iter().flatten().flatten().filter_map(group_of_child).collect()
}
