//! [`Member`]: one process of the example, which can be ended and started again on the same directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::http::{self, PATIENCE};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct Member {
    pub name: &'static str,
    /// The port for clients.
    pub port: u16,
    pub data_directory: PathBuf,
    log_file: PathBuf,
    process: Mutex<Process>,
}

struct Process {
    command: Command,
    child: Child,
    /// When the process first answered a request. It is `None` before that, and once the process is told to end.
    up_since: Option<Instant>,
}

impl Member {
    /// Starts `command`, with its output in a file beside `data_directory`. Dropping the member kills its process.
    pub fn spawn(name: &'static str, port: u16, data_directory: &Path, mut command: Command) -> Result<Self> {
        let log_file = data_directory.with_extension("log");
        let log = File::create(&log_file)?;
        command.stdout(log.try_clone()?).stderr(log);

        let child = command.spawn().with_context(|| format!("cannot start {:?}", command.get_program()))?;
        let process = Mutex::new(Process { command, child, up_since: None });
        Ok(Self { name, port, data_directory: data_directory.to_owned(), log_file, process })
    }

    /// Waits until the member answers a linearizable read, which shows that it has caught up with a quorum.
    pub fn wait_until_up(&self) -> Result<()> {
        let start = Instant::now();
        while start.elapsed() < PATIENCE {
            self.check_running()?;
            if http::call(self.port, "GET /tenants/nobody/keys", "")
                .is_ok_and(|response| response.status == 404)
            {
                self.process().up_since = Some(Instant::now());
                return Ok(());
            }
            thread::sleep(POLL_INTERVAL);
        }
        bail!("member {} is not up after {PATIENCE:?}", self.name)
    }

    /// Whether the member has been up all the time from `moment` until now.
    pub fn has_been_up_since(&self, moment: Instant) -> bool {
        self.process().up_since.is_some_and(|up_since| up_since <= moment)
    }

    /// Ends the process with SIGTERM, and checks that it exits cleanly.
    pub fn stop(&self) -> Result<()> {
        let status = self.end(Signal::TERM)?;
        ensure!(status.success(), "member {} has answered SIGTERM with {status}", self.name);
        Ok(())
    }

    pub fn kill(&self) -> Result<()> {
        self.end(Signal::KILL).map(drop)
    }

    /// Starts a new process after [`Member::stop`] or [`Member::kill`], and waits until it is up.
    pub fn restart(&self) -> Result<()> {
        let child = self.process().command.spawn()?;
        self.process().child = child;
        self.wait_until_up()
    }

    /// Freezes the process for `duration`.
    pub fn pause(&self, duration: Duration) -> Result<()> {
        self.signal(Signal::STOP)?;
        thread::sleep(duration);
        self.signal(Signal::CONT)
    }

    /// Returns the process's directory in `/proc`.
    pub fn proc_directory(&self) -> Result<PathBuf> {
        self.check_running()?;
        Ok(format!("/proc/{}", self.process().child.id()).into())
    }

    /// Fails if any thread of any of the member's processes has panicked, which need not end the process.
    pub fn check_no_panic(&self) -> Result<()> {
        ensure!(
            !fs::read_to_string(&self.log_file)?.contains("panicked"),
            "member {} has panicked",
            self.name
        );
        Ok(())
    }

    fn end(&self, signal: Signal) -> Result<ExitStatus> {
        self.process().up_since = None;
        self.signal(signal)?;

        let start = Instant::now();
        while start.elapsed() < PATIENCE {
            if let Some(status) = self.process().child.try_wait()? {
                return Ok(status);
            }
            thread::sleep(POLL_INTERVAL);
        }
        bail!("member {} still runs {PATIENCE:?} after {signal:?}", self.name)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        // The lock is held throughout, because the id can belong to another process once the child has been reaped.
        let child = &mut self.process().child;
        self.check_child(child)?;
        Ok(kill_process(Pid::from_child(child), signal)?)
    }

    fn check_running(&self) -> Result<()> {
        self.check_child(&mut self.process().child)
    }

    fn check_child(&self, child: &mut Child) -> Result<()> {
        match child.try_wait()? {
            Some(status) => bail!("member {} has ended by itself, with {status}", self.name),
            None => Ok(()),
        }
    }

    fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().expect("no holder of the lock panics")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
