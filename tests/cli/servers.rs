//! Servers for the tests: `spinney serve`, and etcd if it is installed.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use tempfile::TempDir;

use crate::support::addresses::free_addresses;
use crate::support::launcher::{Launch as _, Process, clean_command, start_etcd};
pub(crate) use crate::support::launcher::{PEER_URL, clear_variables, installed, signal_process, spinney};
use crate::support::{QUICK_SEGMENT_BYTES, directory, is_long_run};

/// Flags of a client that wait long enough for a busy machine, where the hash of a password takes seconds.
pub(crate) const LONG_TIMEOUTS: [&str; 4] = ["--timeout", "30s", "--total-timeout", "30s"];

/// Returns `spinney` with [`LONG_TIMEOUTS`], which later flags override. Use it for commands that talk to a server.
pub(crate) fn patient_client() -> Command {
    let mut command = spinney();
    command.args(LONG_TIMEOUTS);
    command
}

/// A server that runs until it is dropped.
pub(crate) struct Server {
    child: Process,
    pub(crate) url: String,
    /// Id of the member.
    pub(crate) id: String,
    directory: TempDir,
    is_etcd: bool,
}

/// Returns etcdctl for the v2 API, if it is installed.
pub(crate) fn etcdctl() -> Option<Command> {
    let mut command = clean_command(installed("etcdctl")?);
    command.env("ETCDCTL_API", "2");
    Some(command)
}

/// Returns the clients to test: `spinney`, and in the long run also etcdctl if it is installed. Running etcdctl shows
/// that the test expects the right behaviour.
pub(crate) fn clients() -> impl Iterator<Item = Command> {
    let etcdctl = if is_long_run() { etcdctl() } else { None };
    [Some(spinney()), etcdctl].into_iter().flatten()
}

/// Starts `spinney serve`. The long run also starts etcd if it is installed.
pub(crate) fn servers() -> impl Iterator<Item = Server> {
    [Some(Server::spinney(&[])), is_long_run().then(Server::etcd).flatten()].into_iter().flatten()
}

/// Gives `spinney serve` the sizes of [`QUICK_SEGMENT_BYTES`] in the quick run. The long run keeps the defaults.
pub(crate) fn set_sizes_of_run(command: &mut Command) {
    if !is_long_run() {
        let half = (QUICK_SEGMENT_BYTES / 2).to_string();
        command.env("ETCD_SEGMENT_BYTES", QUICK_SEGMENT_BYTES.to_string());
        command.env("ETCD_VALUE_BYTES", &half).env("ETCD_TRANSACTION_BYTES", &half);
    }
}

impl Server {
    /// Starts `spinney serve` with a new data directory and with `flags`.
    pub(crate) fn spinney(flags: &[&str]) -> Self {
        let directory = directory();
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
        Self::serve(spinney(), directory(), flags)
    }

    /// Starts `command`, which is the CLI, with the data directory `data` in `directory`.
    pub(crate) fn serve(mut command: Command, directory: TempDir, flags: &[&str]) -> Self {
        command.args(["serve", "--listen-client-urls", "http://127.0.0.1:0", "--data-dir"]);
        command
            .arg(directory.path().join("data"))
            .args(["--initial-advertise-peer-urls", PEER_URL])
            .args(flags);

        let mut child = command.launch_with_log();
        let url = child.wait_for_url();
        Self { child, url, id: String::new(), directory, is_etcd: false }.identified()
    }

    /// Starts etcd, if it is installed.
    pub(crate) fn etcd() -> Option<Self> {
        let directory = directory();
        let addresses = free_addresses(2);
        let child = start_etcd(&directory.path().join("data"), addresses[0], addresses[1])?;

        let url = format!("http://{}", addresses[0]);
        Some(Self { child, url, id: String::new(), directory, is_etcd: true }.identified())
    }

    /// Requests the server's member id. This is skipped for TLS, because `request` speaks plain HTTP only,
    /// and if the v2 API is off.
    fn identified(mut self) -> Self {
        if !self.url.starts_with("http://") {
            return self;
        }
        let members = self.request("GET", "/v2/members", "");
        if members.starts_with("HTTP/1.1 404") {
            return self;
        }
        let (_, rest) = members.split_once("\"id\":\"").unwrap_or_else(|| panic!("{members}"));
        self.id = rest[..rest.find('"').unwrap()].to_owned();
        self
    }

    #[cfg(target_os = "linux")]
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Reads the log until it contains `words`.
    pub(crate) fn log_until(&mut self, words: &str) -> String {
        self.child.log_until(words)
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    pub(crate) fn scratch(&self) -> &Path {
        self.directory.path()
    }

    /// Closes the reading end of the server's stderr.
    pub(crate) fn close_stderr(&mut self) {
        self.child.stderr = None;
    }

    /// Sends a signal to the process.
    pub(crate) fn signal(&self, signal: &str) {
        signal_process(&self.child, signal);
    }

    /// Kills the process and waits for it to exit.
    pub(crate) fn kill(&mut self) {
        self.child.kill_and_wait();
    }

    /// Waits for the process to exit. Returns its status, its log and its directory.
    pub(crate) fn wait(mut self) -> (ExitStatus, String, TempDir) {
        let mut said = String::new();
        if let Some(mut log) = self.child.stderr.take() {
            log.read_to_string(&mut said).unwrap();
        }
        let status = self.child.wait().unwrap();
        (status, said, self.directory)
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
            let response = self.request("PUT", &format!("/v2/auth/{path}"), body);
            assert!(response.starts_with("HTTP/1.1 20"), "{path}: {response}");
        }
    }

    fn try_request(&self, method: &str, path: &str, form: &str) -> Option<String> {
        let mut connection = TcpStream::connect(self.address()).ok()?;
        connection.write_all(request(method, path, form, "close").as_bytes()).ok()?;
        let mut response = String::new();
        connection.read_to_string(&mut response).ok()?;
        Some(response)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.url.strip_prefix("http://").unwrap().replace("localhost", "127.0.0.1").parse().unwrap()
    }

    /// Raises the index by writes, so that the sessions can tell indexes from other numbers.
    pub(crate) fn raise_index(&self, writes: usize) {
        // One transaction is much faster than many requests, but etcd's v2 API does not offer transactions.
        if !self.is_etcd {
            let operations = vec![r#"{"set": "/_raise", "value": "1"}"#; writes].join(",");
            let transaction = format!(r#"{{"operations": [{operations}]}}"#);
            let response = self.request("POST", "/spinney/v1/txn", &transaction);
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
            return;
        }
        let connection = TcpStream::connect(self.address()).unwrap();
        let mut responses = BufReader::new(connection.try_clone().unwrap());
        let mut connection = connection;
        for _ in 0..writes {
            connection
                .write_all(request("PUT", "/v2/keys/_raise", "value=1", "keep-alive").as_bytes())
                .unwrap();
            let mut length = 0;
            loop {
                let mut line = String::new();
                responses.read_line(&mut line).unwrap();
                if let Some(text) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                    length = text.trim().parse().unwrap();
                }
                if line == "\r\n" {
                    break;
                }
            }
            responses.read_exact(&mut vec![0; length]).unwrap();
        }
    }

    /// Writes to a hidden key, and returns the index of that write.
    pub(crate) fn index(&self) -> u64 {
        let response = self.request("PUT", "/v2/keys/_base", "value=1");
        let (_, rest) = response.split_once("\"modifiedIndex\":").unwrap_or_else(|| panic!("{response}"));
        rest[..rest.find(',').unwrap()].parse().unwrap()
    }
}

fn request(method: &str, path: &str, form: &str, connection: &str) -> String {
    format!(
        "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: {connection}\r\nContent-Type: \
         application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
        form.len()
    )
}
