//! [`ProcessTable`]: lists and signals the processes of this machine.
//!
//! Linux lists processes in `/proc`, and macOS through system calls. On other systems, the list is empty.

use std::{fs, process};

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, WaitStatus, kill_process, kill_process_group,
    test_kill_process_group, wait, waitid,
};

#[cfg(target_os = "macos")]
use crate::base::os::calls::macos;
use crate::base::os::calls::unix::group_and_session;

/// Identifies a process, even after the system has reused its ID. Older processes sort first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct ProcessIdentity {
    /// When the process started. The unit depends on the system.
    pub(crate) started: u64,
    pub(crate) id: i32,
}

/// What the system reports about a process.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProcessInfo {
    pub(crate) identity: ProcessIdentity,
    pub(crate) parent: i32,
    pub(crate) group: i32,
    pub(crate) session: i32,
    /// The name of the program, without its arguments.
    pub(crate) name: String,
    pub(crate) is_zombie: bool,
    /// True if the process is known to have a handler for SIGINT.
    pub(crate) handles_sigint: bool,
}

/// The processes of a real or simulated machine.
pub(crate) trait ProcessTable {
    fn own_id_and_session(&self) -> (i32, i32);

    /// Returns true if orphaned descendants become children of this process, and can be listed.
    fn adopts_orphans(&self) -> bool;

    /// Returns true if this process has a child, which may be a zombie.
    fn has_children(&self) -> bool;

    fn has_group(&self, group: i32) -> bool;

    /// Returns all visible processes. They are read one after the other, so the list may be inconsistent.
    fn list(&self) -> Vec<ProcessInfo>;

    fn find(&self, id: i32) -> Option<ProcessInfo>;

    fn exists(&self, process: ProcessIdentity) -> bool {
        self.find(process.id).is_some_and(|found| found.identity == process)
    }

    /// Sends `signal` to `process`, if it still exists. Returns false if that is not permitted.
    fn signal_process(&self, process: ProcessIdentity, signal: i32) -> bool;

    fn signal_group(&self, group: i32, signal: i32);
}

/// The real processes of this machine. Call [`adopt_orphans`] before starting any process that is to be found
/// here.
pub(crate) struct SystemProcesses;

impl ProcessTable for SystemProcesses {
    fn own_id_and_session(&self) -> (i32, i32) {
        let (_, session) = group_and_session();
        (process::id().cast_signed(), session)
    }

    fn adopts_orphans(&self) -> bool {
        #[cfg(target_os = "linux")]
        if matches!(rustix::process::child_subreaper(), Ok(Some(_))) {
            return has_proc();
        }
        false
    }

    fn has_children(&self) -> bool {
        let without_reaping = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        !matches!(waitid(WaitId::All, without_reaping), Err(Errno::CHILD))
    }

    fn has_group(&self, group: i32) -> bool {
        signal_target(group).is_some_and(|group| test_kill_process_group(group) != Err(Errno::SRCH))
    }

    #[cfg(not(target_os = "macos"))]
    fn list(&self) -> Vec<ProcessInfo> {
        if !has_proc() {
            return Vec::new();
        }
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| read_stat(entry.file_name().to_str()?.parse().ok()?)).collect()
    }

    #[cfg(not(target_os = "macos"))]
    fn find(&self, id: i32) -> Option<ProcessInfo> {
        if has_proc() { read_stat(id) } else { None }
    }

    #[cfg(target_os = "macos")]
    fn list(&self) -> Vec<ProcessInfo> {
        macos::process_ids().into_iter().filter_map(|id| self.find(id)).collect()
    }

    #[cfg(target_os = "macos")]
    fn find(&self, id: i32) -> Option<ProcessInfo> {
        let (info, session) = macos::process_info_and_session(id)?;
        let name = info.pbi_comm.iter().map(|byte| byte.cast_unsigned());
        let name: Vec<_> = name.take_while(|byte| *byte != 0).collect();
        Some(ProcessInfo {
            identity: ProcessIdentity {
                started: info.pbi_start_tvsec * 1_000_000 + info.pbi_start_tvusec,
                id,
            },
            parent: info.pbi_ppid.cast_signed(),
            group: info.pbi_pgid.cast_signed(),
            session,
            name: String::from_utf8_lossy(&name).into_owned(),
            is_zombie: info.pbi_status == libc::SZOMB,
            handles_sigint: false,
        })
    }

    fn signal_process(&self, process: ProcessIdentity, signal: i32) -> bool {
        let (Some(id), Some(signal)) = (signal_target(process.id), Signal::from_named_raw(signal)) else {
            return true;
        };

        // A pidfd keeps referring to the same process. It is opened before the identity is checked, so that
        // the signal cannot hit a process that receives the ID after the check. Old kernels lack the call.
        #[cfg(target_os = "linux")]
        if let Ok(pidfd) = rustix::process::pidfd_open(id, rustix::process::PidfdFlags::empty()) {
            return !self.exists(process)
                || rustix::process::pidfd_send_signal(pidfd, signal) != Err(Errno::PERM);
        }
        !self.exists(process) || kill_process(id, signal) != Err(Errno::PERM)
    }

    fn signal_group(&self, group: i32, signal: i32) {
        if let (Some(group), Some(signal)) = (signal_target(group), Signal::from_named_raw(signal)) {
            let _ = kill_process_group(group, signal);
        }
    }
}

/// Converts the ID of a process or group, unless `kill` gives it a special meaning: group 0 stands for the
/// caller's own group, and group 1 for all processes.
fn signal_target(id: i32) -> Option<Pid> {
    if id > 1 { Pid::from_raw(id) } else { None }
}

/// Reads `/proc/ID/stat`. Returns `None` if the process is gone or hidden.
#[cfg(not(target_os = "macos"))]
fn read_stat(id: i32) -> Option<ProcessInfo> {
    // The line is `ID (NAME) STATE PARENT GROUP SESSION …`. The name may contain any bytes, so it ends at the
    // last closing parenthesis.
    let line = fs::read(format!("/proc/{id}/stat")).ok()?;
    let line = String::from_utf8_lossy(&line);
    let (_, after_id) = line.split_once('(')?;
    let (name, fields) = after_id.rsplit_once(')')?;

    // The fields are numbered as in proc_pid_stat(5), where the state is the third.
    let fields: Vec<_> = fields.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3).copied();
    let handled_signals: u64 = field(34)?.parse().ok()?;
    Some(ProcessInfo {
        identity: ProcessIdentity { started: field(22)?.parse().ok()?, id },
        parent: field(4)?.parse().ok()?,
        group: field(5)?.parse().ok()?,
        session: field(6)?.parse().ok()?,
        name: name.to_owned(),
        is_zombie: field(3)? == "Z",
        handles_sigint: handled_signals & (1 << (libc::SIGINT - 1)) != 0,
    })
}

/// On Linux, makes this process the new parent of any descendant whose parent exits. Returns true if such
/// orphans can also be listed, which requires `/proc`.
pub(crate) fn adopt_orphans() -> bool {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
    SystemProcesses.adopts_orphans()
}

/// Returns the ID and status of one child process that has exited or was suspended, or `None` if there is
/// none. Never blocks.
pub(crate) fn reap() -> Option<(Pid, WaitStatus)> {
    wait(WaitOptions::NOHANG | WaitOptions::UNTRACED).ok()?
}

/// Returns true if Linux's `/proc` is mounted and describes the PID namespace of this process.
pub(crate) fn has_proc() -> bool {
    let is_own = |link: std::path::PathBuf| link.as_os_str() == &*process::id().to_string();
    cfg!(target_os = "linux") && fs::read_link("/proc/self").is_ok_and(is_own)
}
