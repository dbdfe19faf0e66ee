//! Servers of the benchmarks, each in its own process.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use spinney::Store;
use spinney::http::Server;

use super::Result;
use super::launcher::{Launch as _, Process, start_etcd};

/// Argument that starts this program as a server.
pub(crate) const FLAG: &str = "--serve";

/// Argument after the directory of a server, which enables the v3 API.
pub(crate) const ENABLE_V3: &str = "--enable-v3";

/// A running server. Dropping this kills it.
pub(crate) struct Contestant {
    pub(crate) name: &'static str,
    pub(crate) address: SocketAddr,
    process: Process,
}

impl Contestant {
    /// Starts Spinney in a new directory.
    pub(crate) fn spinney(directory: &Path) -> Result<Self> {
        Self::of_this_program("spinney", [FLAG.as_ref(), directory.as_os_str()])
    }

    /// Starts Spinney in a new directory, with the v3 API enabled.
    pub(crate) fn spinney_with_v3(directory: &Path) -> Result<Self> {
        Self::of_this_program("spinney", [FLAG.as_ref(), directory.as_os_str(), ENABLE_V3.as_ref()])
    }

    /// Starts this program with `arguments`. It prints its address, and serves until its input ends.
    pub(crate) fn of_this_program<'a>(
        name: &'static str,
        arguments: impl IntoIterator<Item = &'a OsStr>,
    ) -> Result<Self> {
        let program = std::env::current_exe()?;
        let mut process =
            Command::new(program).args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).launch();
        let mut line = String::new();
        BufReader::new(process.stdout.take().ok_or("no output")?).read_line(&mut line)?;
        let address = line.trim().parse()?;
        Ok(Self { name, address, process })
    }

    /// Starts etcd in a new directory. Returns `None` if it is not installed.
    pub(crate) fn etcd(directory: &Path) -> Result<Option<Self>> {
        let address = free_port()?;
        let process = start_etcd(directory, address, free_port()?);
        Ok(process.map(|process| Self { name: "etcd", address, process }))
    }

    pub(crate) fn cpu_time(&self) -> Result<Duration> {
        cpu_time(&self.process)
    }

    /// Returns the resident memory of the process in bytes.
    pub(crate) fn resident_bytes(&self) -> Result<f64> {
        status(&self.process, "VmRSS:").map(|kilobytes| kilobytes * 1024.0)
    }

    /// Returns the number of threads of the process.
    pub(crate) fn threads(&self) -> Result<f64> {
        threads(&self.process)
    }

    /// Returns the number of open sockets of the process.
    pub(crate) fn sockets(&self) -> Result<f64> {
        let files = std::fs::read_dir(format!("/proc/{}/fd", self.process.id()))?;
        // A file may be closed while the directory is read.
        let targets = files.filter_map(|file| std::fs::read_link(file.ok()?.path()).ok());
        Ok(targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count() as f64)
    }

    /// Returns the private memory of the process in bytes, without mapped files.
    pub(crate) fn own_bytes(&self) -> Result<f64> {
        own_bytes(&self.process)
    }
}

/// Runs the server process until it is killed or its parent exits.
pub(crate) fn serve(arguments: &[String]) -> Result<()> {
    let [directory, flags @ ..] = arguments else { return Err("a server wants its directory".into()) };
    let store = Store::open(directory)?;
    match flags {
        [] => {}
        #[cfg(feature = "v3")]
        [flag] if flag == ENABLE_V3 => {
            store.enable_v3()?;
        }
        _ => return Err(format!("this build of the server does not accept {flags:?}").into()),
    }
    let running = Server::new(store).listen(TcpListener::bind("127.0.0.1:0")?).start()?;
    println!("{}", running.addresses()[0]);
    // The parent never writes to this pipe, so the read returns only when the parent has exited.
    std::io::stdin().read_line(&mut String::new())?;
    running.stop();
    Ok(())
}

/// Returns the private memory of a process in bytes.
pub(crate) fn own_bytes(process: &Child) -> Result<f64> {
    status(process, "RssAnon:").map(|kilobytes| kilobytes * 1024.0)
}

/// Returns the number of threads of a process.
pub(crate) fn threads(process: &Child) -> Result<f64> {
    status(process, "Threads:")
}

/// Returns the CPU time of the current threads of a process.
pub(crate) fn cpu_time(process: &Child) -> Result<Duration> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", process.id()))?;
    // A thread may exit while the directory is read.
    let texts =
        threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("schedstat")).ok());
    texts.map(|text| Ok(Duration::from_nanos(text.split(' ').next().ok_or("no value")?.parse()?))).sum()
}

fn status(process: &Child, field: &str) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id()))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).ok_or("no such field")?;
    Ok(line.split_whitespace().next().ok_or("no value")?.parse()?)
}

/// Returns a free address on loopback.
pub(crate) fn free_port() -> Result<SocketAddr> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}
