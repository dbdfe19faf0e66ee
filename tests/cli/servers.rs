//! Servers for the tests: `spinney serve`, and etcd if it is installed.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use tempfile::TempDir;

use crate::support::{QUICK_SEGMENT, is_long_run};

/// Peer URL that the servers advertise. No program listens there.
pub(crate) const PEER_URL: &str = "http://127.0.0.1:9";

/// Flags of a client that wait long enough for a busy machine, where the hash of a password takes seconds.
pub(crate) const LONG_TIMEOUTS: [&str; 4] = ["--timeout", "30s", "--total-timeout", "30s"];

/// A server that runs until it is dropped.
pub(crate) struct Server {
    child: Child,
    pub(crate) url: String,
    /// Id of the member.
    pub(crate) id: String,
    directory: TempDir,
    /// Log of `spinney serve`.
    log: Option<BufReader<ChildStderr>>,
}

/// Returns the path of a program, if it is installed.
pub(crate) fn installed(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|directory| directory.join(program)).find(|path| path.is_file())
}

pub(crate) fn spinney() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_spinney"));
    clear_settings(&mut command);
    command
}

/// Returns etcdctl for the v2 API, if it is installed.
pub(crate) fn etcdctl() -> Option<Command> {
    let mut command = Command::new(installed("etcdctl")?);
    clear_settings(&mut command);
    command.env("ETCDCTL_API", "2");
    Some(command)
}

/// Returns `spinney`. The long run also has etcdctl if it is installed, to check the expectations of a test.
pub(crate) fn clients() -> impl Iterator<Item = Command> {
    [Some(spinney()), etcdctl().filter(|_| is_long_run())].into_iter().flatten()
}

/// Starts `spinney serve`. The long run also starts etcd if it is installed.
pub(crate) fn servers() -> impl Iterator<Item = Server> {
    [Some(Server::spinney(&[])), is_long_run().then(Server::etcd).flatten()].into_iter().flatten()
}

/// Removes environment variables that would change the behaviour of `command`.
pub(crate) fn clear_settings(command: &mut Command) {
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

/// Gives `spinney serve` the sizes of [`QUICK_SEGMENT`] in the quick run. The long run keeps the defaults.
pub(crate) fn set_sizes_of_run(command: &mut Command) {
    if !is_long_run() {
        let half = (QUICK_SEGMENT / 2).to_string();
        command.env("ETCD_SEGMENT_BYTES", QUICK_SEGMENT.to_string());
        command.env("ETCD_VALUE_BYTES", &half).env("ETCD_TRANSACTION_BYTES", &half);
    }
}

impl Server {
    /// Starts `spinney serve` with a new data directory and with `flags`.
    pub(crate) fn spinney(flags: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self::spinney_in(directory, flags)
    }

    /// Starts `spinney serve` with the data directory `data` in `directory`.
    pub(crate) fn spinney_in(directory: TempDir, flags: &[&str]) -> Self {
        let mut command = spinney();
        set_sizes_of_run(&mut command);
        Self::serve(command, directory, flags)
    }

    /// As [`Server::spinney`], with the default sizes in the quick run too.
    pub(crate) fn with_default_sizes(flags: &[&str]) -> Self {
        Self::serve(spinney(), tempfile::tempdir().unwrap(), flags)
    }

    /// Starts `command`, which is the program, with the data directory `data` in `directory`.
    pub(crate) fn serve(mut command: Command, directory: TempDir, flags: &[&str]) -> Self {
        command.args(["serve", "--listen-client-urls", "http://127.0.0.1:0", "--data-dir"]);
        command
            .arg(directory.path().join("data"))
            .args(["--initial-advertise-peer-urls", PEER_URL])
            .args(flags);
        let mut child = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut log = BufReader::new(child.stderr.take().unwrap());
        let mut said = String::new();
        let url = loop {
            let from = said.len();
            assert_ne!(log.read_line(&mut said).unwrap(), 0, "the server ended: {said}");
            if let Some((_, url)) = said[from..].split_once("serves clients on ") {
                break url.trim().to_owned();
            }
        };
        Self { child, url, id: String::new(), directory, log: Some(log) }.identified()
    }

    /// Starts etcd, if it is installed.
    pub(crate) fn etcd() -> Option<Self> {
        let program = installed("etcd")?;
        // Another program may take the ports before etcd does. Then try other ports.
        (0..5).find_map(|_| Self::try_etcd(&program))
    }

    fn try_etcd(program: &Path) -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        let (url, peer) = (free_url(), free_url());
        let mut command = Command::new(program);
        clear_settings(&mut command);
        command.args(["--enable-v2", "--name", "default", "--data-dir"]).arg(directory.path().join("data"));
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", PEER_URL]);
        command.args(["--initial-cluster", &format!("default={PEER_URL}")]);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let mut server = Self { child, url, id: String::new(), directory, log: None };
        server.comes_up().then(|| server.identified())
    }

    fn identified(mut self) -> Self {
        if !self.url.starts_with("http://") {
            return self;
        }
        let members = self.request("GET", "/v2/members", "");
        let (_, rest) = members.split_once("\"id\":\"").unwrap_or_else(|| panic!("{members}"));
        self.id = rest[..rest.find('"').unwrap()].to_owned();
        self
    }

    fn comes_up(&mut self) -> bool {
        for _ in 0..600 {
            if self.child.try_wait().unwrap().is_some() {
                return false;
            }
            if self.try_request("GET", "/health", "").is_some_and(|answer| answer.contains("true")) {
                return true;
            }
            thread::sleep(Duration::from_millis(50));
        }
        panic!("etcd does not come up");
    }

    #[cfg(target_os = "linux")]
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    pub(crate) fn scratch(&self) -> &Path {
        self.directory.path()
    }

    /// Closes the reading end of the server's stderr.
    pub(crate) fn close_stderr(&mut self) {
        self.log = None;
    }

    /// Sends a signal to the process.
    pub(crate) fn signal(&self, signal: &str) {
        signal_process(&self.child, signal);
    }

    /// Kills the process and waits for its end.
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Waits for the process to end. Returns its status, its log and its directory.
    pub(crate) fn wait(mut self) -> (ExitStatus, String, TempDir) {
        let mut said = String::new();
        if let Some(mut log) = self.log.take() {
            log.read_to_string(&mut said).unwrap();
        }
        let status = self.child.wait().unwrap();
        let directory = std::mem::replace(&mut self.directory, TempDir::new().unwrap());
        (status, said, directory)
    }

    /// Sends a request over a new connection, and returns the whole response.
    pub(crate) fn request(&self, method: &str, path: &str, form: &str) -> String {
        self.try_request(method, path, form).expect("the server answers")
    }

    /// Enables authentication, with the user `root` and a user who can only read `readable`. Their passwords are
    /// their names.
    pub(crate) fn enable_authentication(&self, user: &str, readable: &str) {
        let role = format!(
            r#"{{"role": "{user}", "permissions": {{"kv": {{"read": ["{readable}"], "write": []}}}}}}"#
        );
        let account = format!(r#"{{"user": "{user}", "password": "{user}", "roles": ["{user}"]}}"#);
        for (path, body) in [
            ("users/root", r#"{"user": "root", "password": "root"}"#),
            (&format!("roles/{user}"), &role),
            (&format!("users/{user}"), &account),
            ("enable", ""),
        ] {
            let answer = self.request("PUT", &format!("/v2/auth/{path}"), body);
            assert!(answer.starts_with("HTTP/1.1 20"), "{path}: {answer}");
        }
    }

    fn try_request(&self, method: &str, path: &str, form: &str) -> Option<String> {
        let mut connection = TcpStream::connect(self.address()).ok()?;
        connection.write_all(request(method, path, form, "close").as_bytes()).ok()?;
        let mut answer = String::new();
        connection.read_to_string(&mut answer).ok()?;
        Some(answer)
    }

    fn address(&self) -> &str {
        self.url.strip_prefix("http://").unwrap()
    }

    /// Raises the index by writes, so that the sessions can tell indexes from other numbers.
    pub(crate) fn raise_index(&self, writes: usize) {
        // Only Spinney has transactions, and a log that is read.
        if self.log.is_some() {
            let operations = vec![r#"{"set": "/_raise", "value": "1"}"#; writes].join(",");
            let transaction = format!(r#"{{"operations": [{operations}]}}"#);
            let answer = self.request("POST", "/spinney/v1/txn", &transaction);
            assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
            return;
        }
        let connection = TcpStream::connect(self.address()).unwrap();
        let mut answers = BufReader::new(connection.try_clone().unwrap());
        let mut connection = connection;
        for _ in 0..writes {
            connection
                .write_all(request("PUT", "/v2/keys/_raise", "value=1", "keep-alive").as_bytes())
                .unwrap();
            let mut length = 0;
            loop {
                let mut line = String::new();
                answers.read_line(&mut line).unwrap();
                if let Some(text) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                    length = text.trim().parse().unwrap();
                }
                if line == "\r\n" {
                    break;
                }
            }
            answers.read_exact(&mut vec![0; length]).unwrap();
        }
    }

    /// Writes to a hidden key, and returns the index of that write.
    pub(crate) fn index(&self) -> u64 {
        let answer = self.request("PUT", "/v2/keys/_base", "value=1");
        let (_, rest) = answer.split_once("\"modifiedIndex\":").unwrap_or_else(|| panic!("{answer}"));
        rest[..rest.find(',').unwrap()].parse().unwrap()
    }
}

pub(crate) fn signal_process(child: &Child, signal: &str) {
    let status = Command::new("kill").args([format!("-{signal}"), child.id().to_string()]).status().unwrap();
    assert!(status.success());
}

fn request(method: &str, path: &str, form: &str, connection: &str) -> String {
    format!(
        "{method} {path} HTTP/1.1\r\nHost: test\r\nConnection: {connection}\r\nContent-Type: \
         application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
        form.len()
    )
}

fn free_url() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    format!("http://{}", listener.local_addr().unwrap())
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}
