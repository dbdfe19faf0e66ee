//! Starts the processes that run beside a test or a benchmark: servers, proxies, and replicas of a service.
//!
//! Take a command from [`spinney`], [`etcd`] or [`ignored_test`], add its flags, and call [`Launch::launch`]. The
//! process is killed when its [`Process`] is dropped, so even a test that fails leaves no server behind. For a
//! command that exits by itself, use `run.rs` instead.
//!
//! The benchmarks include this file too, so it depends on the standard library only.

use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Peer URL that a server without peers advertises. It is fixed, so that the output of `member list` is the same in
/// every run. Nothing listens there.
pub(crate) const PEER_URL: &str = "http://127.0.0.1:9";

/// Interval between two health checks of an etcd that is starting.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum time that etcd may take to start. It is long enough for a very busy machine.
const ETCD_START_TIMEOUT: Duration = Duration::from_secs(60);

/// A child process that is killed when this value is dropped. All methods of [`Child`] are available.
///
/// Rust drops the fields of a struct in the order of their declaration. Declare a `Process` before the temporary
/// directory that it uses, so that it cannot create files while the directory is being removed.
pub(crate) struct Process(Child);

/// Extends [`Command`] with a way to start a [`Process`].
pub(crate) trait Launch {
    /// Starts the command, and returns without waiting until it is ready. Panics if it cannot be started.
    fn launch(&mut self) -> Process;

    /// Starts the command with its log in a pipe, so that [`Process::log_until`] can read it.
    fn launch_with_log(&mut self) -> Process;
}

impl Launch for Command {
    fn launch(&mut self) -> Process {
        match self.spawn() {
            Ok(child) => Process(child),
            Err(error) => panic!("cannot start {}: {error}", self.get_program().display()),
        }
    }

    fn launch_with_log(&mut self) -> Process {
        self.stdin(Stdio::null()).stderr(Stdio::piped()).launch()
    }
}

impl Process {
    /// Reads the log up to the end of the next line that contains `words`, and returns all that it has read.
    /// Panics if the process exits first.
    pub(crate) fn log_until(&mut self, words: &str) -> String {
        let pipe = self.0.stderr.as_mut().expect("the process was started by `launch_with_log`");

        // A buffer of one byte never reads ahead, so the later lines stay in the pipe for the next reader.
        let mut reader = BufReader::with_capacity(1, pipe);
        let mut log = String::new();
        while !log.contains(words) {
            let bytes = reader.read_line(&mut log).expect("the log is text");
            assert_ne!(bytes, 0, "the process exited before it logged {words:?}: {log}");
        }
        log
    }

    /// Waits until `spinney serve` logs that it serves clients, and returns the URL in that line.
    pub(crate) fn wait_for_url(&mut self) -> String {
        const READY: &str = "serves clients on ";

        let log = self.log_until(READY);
        let (_, url) = log.split_once(READY).expect("the log was read up to these words");
        url.trim().to_owned()
    }

    /// Kills the process with SIGKILL, and waits until it has exited. Does nothing if it has exited already.
    pub(crate) fn kill_and_wait(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill_and_wait();
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

/// Sends a signal to a process. `signal` is its name without the prefix, such as `TERM` or `STOP`.
pub(crate) fn signal_process(child: &Child, signal: &str) {
    let status = Command::new("kill").args(["-s", signal, &child.id().to_string()]).status();
    assert!(status.expect("`kill` is installed").success(), "cannot send SIG{signal}");
}

/// Returns the path of a program, or `None` if it is not in `PATH`.
pub(crate) fn installed(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|directory| directory.join(program)).find(|path| path.is_file())
}

/// Hides the developer's own options, such as `ETCDCTL_ENDPOINTS` or `HTTP_PROXY`, from `command`.
pub(crate) fn clear_variables(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy().to_ascii_lowercase();
        if text.starts_with("etcd")
            || text.ends_with("_proxy")
            || text == "no_color"
            || text == "spinney_verify"
        {
            command.env_remove(&name);
        }
    }
}

/// Returns a command that runs `program` without the options that [`clear_variables`] hides.
pub(crate) fn clean_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    clear_variables(&mut command);
    command
}

/// Returns a command that runs the `spinney` binary of this build.
#[cfg(feature = "client")]
pub(crate) fn spinney() -> Command {
    clean_command(env!("CARGO_BIN_EXE_spinney"))
}

/// Returns a command that runs one `#[ignore]` test of this test binary.
///
/// This is how a test runs its own code in a process that it can freeze or kill.
pub(crate) fn ignored_test(name: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("this binary has a path"));
    command.args(["--exact", name, "--ignored", "--nocapture"]);
    command
}

/// Returns a command that runs etcd with its v2 API enabled, or `None` if etcd is not installed.
pub(crate) fn etcd() -> Option<Command> {
    let mut command = clean_command(installed("etcd")?);
    command.args(["--enable-v2", "--logger", "zap", "--log-level", "error"]);
    Some(command)
}

/// Starts etcd as a cluster of one member, and waits until it is healthy. Returns `None` if etcd is not installed.
///
/// Panics if etcd is installed but does not start, because otherwise the caller would skip its test unnoticed.
#[allow(clippy::disallowed_methods, reason = "the timeout needs the real clock")]
pub(crate) fn start_etcd(data: &Path, clients: SocketAddr, peers: SocketAddr) -> Option<Process> {
    let client_url = format!("http://{clients}");
    let mut command = etcd()?;
    command.args(["--name", "default", "--data-dir"]).arg(data);
    command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
    command.args(["--listen-peer-urls", &format!("http://{peers}")]);
    command.args(["--initial-advertise-peer-urls", PEER_URL]);
    command.args(["--initial-cluster", &format!("default={PEER_URL}")]);
    let mut process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).launch();

    let started = std::time::Instant::now();
    while !is_healthy(clients).unwrap_or(false) {
        if let Ok(Some(status)) = process.try_wait() {
            panic!("etcd exited with {status}: {command:?}");
        }
        assert!(started.elapsed() < ETCD_START_TIMEOUT, "etcd did not become healthy: {command:?}");
        std::thread::sleep(HEALTH_CHECK_INTERVAL);
    }
    Some(process)
}

fn is_healthy(server: SocketAddr) -> io::Result<bool> {
    let mut connection = TcpStream::connect(server)?;
    connection.set_read_timeout(Some(ETCD_START_TIMEOUT))?;
    connection.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;

    let mut response = String::new();
    connection.read_to_string(&mut response)?;
    Ok(response.starts_with("HTTP/1.1 200"))
}
