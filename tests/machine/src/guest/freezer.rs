//! Freezes a store at the moment at which a power cut is aimed.
//!
//! A thread with real-time priority watches the data directories through inotify. The machine has one CPU, so
//! this thread runs as soon as a store has changed a file, and before the store's next system call. That holds
//! however busy the host is.

use std::fs;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::io::Errno;
use spinney_machine::{Files, Moment};

use crate::command::run;
use crate::unit::Unit;
use crate::wait::{PATIENCE, wait_until};

pub struct Freezer {
    units: &'static [Unit],
    inotify: OwnedFd,
}

impl Freezer {
    /// Starts to watch the units of one store, and gives the calling thread real-time priority.
    pub fn arm(units: &'static [Unit]) -> Result<Self> {
        run("chrt", &["--fifo", "--pid", "50", &rustix::thread::gettid().as_raw_nonzero().to_string()])?;
        let freezer = Self { units, inotify: inotify::init(CreateFlags::CLOEXEC)? };
        freezer.watch_directories()?;
        Ok(freezer)
    }

    /// Freezes all units as soon as one is at `moment`, and never thaws them. Returns that unit and its files.
    pub fn freeze_at(&self, moment: Moment) -> Result<(Unit, Files)> {
        let deadline = Instant::now() + PATIENCE;
        while let Some(time_left) = deadline.checked_duration_since(Instant::now()) {
            self.wait_for_change(time_left)?;
            if self.unit_at(moment)?.is_none() {
                continue;
            }

            // A system call that was under way can still end the moment, so look again once all is frozen.
            set_frozen(self.units, true)?;
            if let Some(found) = self.unit_at(moment)? {
                return Ok(found);
            }
            set_frozen(self.units, false)?;
        }
        bail!("{} was never caught during {moment}", self.units[0].name)
    }

    /// Watches each data directory. Its two parents are watched too, because a first start has to create them.
    fn watch_directories(&self) -> Result<()> {
        for unit in self.units {
            for directory in unit.data_directory().ancestors().take(3) {
                match inotify::add_watch(&self.inotify, directory, WatchFlags::CREATE | WatchFlags::MODIFY) {
                    Ok(_) | Err(Errno::NOENT) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// Returns once a file has changed, or after `timeout`.
    fn wait_for_change(&self, timeout: Duration) -> Result<()> {
        if poll(&mut [PollFd::new(&self.inotify, PollFlags::IN)], Some(&Timespec::try_from(timeout)?))? > 0 {
            // The events are discarded, because the caller looks at the directories.
            rustix::io::read(&self.inotify, &mut [MaybeUninit::uninit(); 4096])?;
        }
        self.watch_directories()
    }

    fn unit_at(&self, moment: Moment) -> Result<Option<(Unit, Files)>> {
        for &unit in self.units {
            let files = unit.files()?;
            if moment.unfinished_file(&files).is_some() {
                return Ok(Some((unit, files)));
            }
        }
        Ok(None)
    }
}

/// Freezes or thaws the cgroups of the units, and waits until the kernel has done so.
pub fn set_frozen(units: &[Unit], is_frozen: bool) -> Result<()> {
    let state = u8::from(is_frozen);
    for unit in units {
        fs::write(unit.cgroup().join("cgroup.freeze"), state.to_string())?;
    }
    for unit in units {
        wait_until(&format!("the cgroup of {} shows `frozen {state}`", unit.name), || {
            let events = fs::read_to_string(unit.cgroup().join("cgroup.events"))?;
            ensure!(events.contains(&format!("frozen {state}")), "it shows:\n{events}");
            Ok(())
        })?;
    }
    Ok(())
}
