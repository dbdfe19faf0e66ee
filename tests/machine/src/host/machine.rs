//! The emulated machine: its disk, and the qemu process of each boot.
//!
//! Emulation is so slow that checking a password would outlast the default timeouts of Spinney, above all on a busy
//! host. So while the guest computes, its clock advances by one nanosecond for each instruction (`-icount`). The
//! guest then sees one CPU of a steady, ordinary speed, and the tests need not change any timeout.

use std::fs;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{iter, thread};

use anyhow::{Context, Result, bail, ensure};
use spinney_machine::{PORT_NAME, Report, Task, receive, send};

/// The guest has a deadline for each of its steps, so this one matters only if the guest hangs.
const BOOT_DURATION_MAX: Duration = Duration::from_secs(40 * 60);

/// The journal goes to the console, so that the host has it even if the guest hangs.
const KERNEL_ARGUMENTS: &str = "root=/dev/vda rw quiet panic=1 console=ttyS0 systemd.mask=getty.target \
    systemd.journald.forward_to_console=yes";

/// A machine that is switched off. Its disk lasts from one boot to the next.
pub struct Machine {
    root: PathBuf,
    directory: PathBuf,
    boots: u32,
}

impl Machine {
    /// Creates the directory `name` in `work`, with a disk that is a copy of the root file system.
    pub fn create(work: &Path, name: &str) -> Result<Self> {
        let machine = Self { root: work.join("root"), directory: work.join(name), boots: 0 };
        if machine.directory.exists() {
            fs::remove_dir_all(&machine.directory)?;
        }
        fs::create_dir(&machine.directory)?;

        let status = Command::new("mke2fs")
            .args(["-q", "-t", "ext4", "-d"])
            .args([&machine.root, &machine.directory.join("disk")])
            .arg("4G")
            .stdout(Stdio::null())
            .status()
            .context("cannot run mke2fs")?;
        ensure!(status.success(), "mke2fs has failed");
        Ok(machine)
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn remove(self) -> Result<()> {
        Ok(fs::remove_dir_all(self.directory)?)
    }

    pub fn boot(&mut self, task: Task) -> Result<Boot> {
        self.boots += 1;

        // setpriv replaces itself with qemu, and makes sure that qemu dies if this program is killed.
        let qemu = Command::new("setpriv")
            .current_dir(&self.directory)
            .args(["--pdeathsig", "KILL", "qemu-system-x86_64"])
            .args(["-nodefaults", "-display", "none", "-nic", "none", "-no-reboot"])
            .args(["-accel", "tcg", "-icount", "shift=0", "-smp", "1", "-m", "1536M"])
            .arg("-kernel")
            .arg(fs::canonicalize(self.root.join("vmlinuz"))?)
            .arg("-initrd")
            .arg(fs::canonicalize(self.root.join("initrd.img"))?)
            .args(["-append", KERNEL_ARGUMENTS])
            // The host's page cache survives the death of qemu, so an fsync on the host would only cost time.
            .args(["-drive", "file=disk,format=raw,if=virtio,cache=unsafe"])
            .args(["-serial", &format!("file:console{}.log", self.boots)])
            .args(["-device", "virtio-serial", "-chardev", "stdio,id=host"])
            .args(["-device", &format!("virtserialport,chardev=host,name={PORT_NAME}")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot run setpriv")?;
        Boot::start(qemu, task)
    }
}

/// A running machine. Dropping it cuts the power.
pub struct Boot {
    qemu: Child,
    reports: Receiver<Result<Report>>,
    deadline: Instant,
}

impl Boot {
    fn start(qemu: Child, task: Task) -> Result<Self> {
        let (sender, reports) = mpsc::channel();
        let mut boot = Self { qemu, reports, deadline: Instant::now() + BOOT_DURATION_MAX };

        let mut output = BufReader::new(boot.qemu.stdout.take().expect("stdout is piped"));
        thread::spawn(move || {
            iter::from_fn(|| receive(&mut output).transpose()).try_for_each(|report| sender.send(report))
        });
        send(boot.qemu.stdin.as_mut().expect("stdin is piped"), &task)?;
        Ok(boot)
    }

    /// Kills qemu with SIGKILL as soon as the guest has done its task. Returns the guest's reports.
    pub fn cut_power_when_done(mut self) -> Result<Vec<Report>> {
        let mut reports = self.reports_until_done()?;
        self.qemu.kill()?;
        reports.extend(self.reports_until_exit()?);
        Ok(reports)
    }

    /// Waits until the guest has done its task, and has switched the machine off.
    pub fn wait_for_shutdown(self) -> Result<()> {
        self.reports_until_done()?;
        self.reports_until_exit()?;
        Ok(())
    }

    fn reports_until_done(&self) -> Result<Vec<Report>> {
        let mut reports = Vec::new();
        while let Some(report) = self.next_report()? {
            match report {
                Report::Done => return Ok(reports),
                Report::Progress(line) => println!("  {line}"),
                report => reports.push(report),
            }
        }
        bail!("qemu has exited before the guest was done")
    }

    fn reports_until_exit(&self) -> Result<Vec<Report>> {
        iter::from_fn(|| self.next_report().transpose()).collect()
    }

    /// Returns `None` once qemu has exited. Fails if the guest reports a failure, or if the deadline passes.
    fn next_report(&self) -> Result<Option<Report>> {
        let overdue = || format!("the machine still runs after {BOOT_DURATION_MAX:?}");
        let time_left = self.deadline.checked_duration_since(Instant::now()).with_context(overdue)?;
        match self.reports.recv_timeout(time_left) {
            Ok(Ok(Report::Failed(reason))) => bail!(reason),
            Ok(report) => report.map(Some),
            Err(RecvTimeoutError::Disconnected) => Ok(None),
            Err(RecvTimeoutError::Timeout) => bail!(overdue()),
        }
    }
}

impl Drop for Boot {
    fn drop(&mut self) {
        let _ = self.qemu.kill();
        let _ = self.qemu.wait();
    }
}
