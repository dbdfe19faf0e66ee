//! Finds and signals a command's *family*: the processes that have to exit together with the command.
//!
//! The family consists of the command's process group and, on Linux, all its other descendants in the same
//! session. Programs such as `timeout` or a nested `spinney lock` create such additional groups. This process
//! adopts those descendants when their parents exit, and can then find them among its own children.
//!
//! A daemon starts its own session, so it is not part of the family and keeps running.

use std::collections::HashSet;
use std::{fs, process};

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, kill_process_group, test_kill_process_group, wait,
};

use crate::base::os::calls::unix::group_and_session;

/// The process groups that have to be stopped together with a command.
pub(super) struct Family {
    /// The command's own process group. Set to `None` once the group is empty, because the system may then
    /// reuse its ID.
    group: Option<Pid>,
    /// The wrapper's process group. It is never signalled, because it can also contain unrelated processes,
    /// such as the script that called the wrapper.
    spared: i32,
    /// The groups that have already been sent SIGTERM.
    terminated: HashSet<Pid>,
}

impl Family {
    pub(super) fn new(group: Option<Pid>, spared: i32) -> Self {
        Self { group, spared, terminated: HashSet::new() }
    }

    /// Sends `signal`, if given, to each remaining process group of the command. No group receives SIGTERM
    /// twice. Returns true if any group still exists.
    ///
    /// A zombie process keeps its group in existence, so call [`reap`] first.
    pub(super) fn signal_remaining(&mut self, signal: Option<Signal>) -> bool {
        if let Some(group) = self.group
            && test_kill_process_group(group) == Err(Errno::SRCH)
        {
            self.group = None;
        }

        let mut groups = groups_of_children();
        // Never signal process group 1, because `kill(-1, …)` signals all processes.
        groups.retain(|group| group.as_raw_pid() != self.spared && !group.is_init());
        groups.extend(self.group);

        if let Some(signal) = signal {
            for &group in &groups {
                if signal != Signal::TERM || self.terminated.insert(group) {
                    signal_and_continue(group, signal);
                }
            }
        }
        !groups.is_empty()
    }
}

/// Sends `signal` to a process group, followed by SIGCONT, because a suspended process would not run its
/// signal handler.
pub(super) fn signal_and_continue(group: Pid, signal: Signal) {
    let _ = kill_process_group(group, signal);
    let _ = kill_process_group(group, Signal::CONT);
}

/// On Linux, makes this process the new parent of any descendant whose parent exits. Returns true if such
/// orphans can also be listed, which requires `/proc`.
pub(super) fn adopt_orphans() -> bool {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
    has_proc()
}

/// Returns the ID and status of one child process that has exited or was suspended, or `None` if there is
/// none. Never blocks.
pub(crate) fn reap() -> Option<(Pid, WaitStatus)> {
    wait(WaitOptions::NOHANG | WaitOptions::UNTRACED).ok()?
}

/// Returns true if Linux's `/proc` is mounted and describes the PID namespace of this process.
pub(super) fn has_proc() -> bool {
    let is_own = |link: std::path::PathBuf| link.as_os_str() == &*process::id().to_string();
    cfg!(target_os = "linux") && fs::read_link("/proc/self").is_ok_and(is_own)
}

/// Returns the process groups of all children that are in the same session as this process. Without a usable
/// `/proc`, the result is empty.
fn groups_of_children() -> HashSet<Pid> {
    let mut groups = HashSet::new();
    if !has_proc() {
        return groups;
    }
    let Ok(entries) = fs::read_dir("/proc") else { return groups };

    let own_id = process::id().cast_signed();
    let (_, own_session) = group_and_session();
    for entry in entries.flatten() {
        if let Some(stat) = ProcessStat::read(&entry)
            && stat.parent == own_id
            && stat.session == own_session
            && let Some(group) = Pid::from_raw(stat.group)
        {
            groups.insert(group);
        }
    }
    groups
}

/// The IDs of a process's parent, group and session, from `/proc/PID/stat`.
struct ProcessStat {
    parent: i32,
    group: i32,
    session: i32,
}

impl ProcessStat {
    /// Reads the IDs for an entry of `/proc`. Returns `None` if the entry is not a process, or is unreadable.
    fn read(entry: &fs::DirEntry) -> Option<Self> {
        let _process_id: u32 = entry.file_name().to_str()?.parse().ok()?;

        // The line is `PID (NAME) STATE PARENT GROUP SESSION …`. The name may contain any bytes, so start
        // parsing after the last closing parenthesis.
        let line = fs::read(entry.path().join("stat")).ok()?;
        let fields = str::from_utf8(line.rsplit(|byte| *byte == b')').next()?).ok()?;
        let mut numbers = fields.split_whitespace().skip(1).map_while(|field| field.parse().ok());
        Some(Self { parent: numbers.next()?, group: numbers.next()?, session: numbers.next()? })
    }
}
