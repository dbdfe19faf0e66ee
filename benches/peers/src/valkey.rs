//! A Valkey server of this benchmark's own, and as much of a client as the benchmark needs.
//!
//! The server runs with `appendfsync always`, so it responds to a write only after an fsync. Concurrent callers have
//! a connection each, which lets their writes share an fsync.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::Result;

const PROGRAM: &str = "valkey-server";

/// Maximum time for the start of the server, and for a response.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A running server. Dropping it kills the server.
pub struct Valkey {
    process: Child,
    address: SocketAddr,
    idle_connections: Mutex<Vec<BufReader<TcpStream>>>,
}

impl Valkey {
    /// Starts a server with its data in the new `directory`. If the program is missing, this says so and returns `None`.
    pub fn start(directory: &Path) -> Result<Option<Self>> {
        fs::create_dir(directory)?;
        let log_path = directory.join("log");
        let log = File::create(&log_path)?;
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let spawned = Command::new(PROGRAM)
            .args(["--bind", &address.ip().to_string(), "--port", &address.port().to_string()])
            .args(["--appendonly", "yes", "--appendfsync", "always", "--save", "", "--dir"])
            .arg(directory)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn();
        let process = match spawned {
            Ok(process) => process,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                eprintln!(
                    "Valkey is left out, because {PROGRAM} is not in PATH: install the package {PROGRAM} of Debian 13 or conda-forge"
                );
                return Ok(None);
            }
            Err(error) => return Err(format!("{PROGRAM} cannot be started: {error}").into()),
        };

        // Wait for the log instead of trying to connect, because another program may have taken the port.
        let mut server = Self { process, address, idle_connections: Mutex::default() };
        let deadline = Instant::now() + TIMEOUT;
        while !fs::read_to_string(&log_path)?.contains("Ready to accept connections") {
            if server.process.try_wait()?.is_some() || Instant::now() > deadline {
                return Err(format!("{PROGRAM} has not started:\n{}", fs::read_to_string(&log_path)?).into());
            }
            thread::sleep(Duration::from_millis(10));
        }
        Ok(Some(server))
    }

    /// Runs a command, and returns its response. A nil is an error.
    pub fn call(&self, command: &[&str]) -> Result<String> {
        self.exchange(&[command])
    }

    /// Runs `commands` atomically, in one round trip. Returns their responses, separated by spaces.
    pub fn transact(&self, commands: &[&[&str]]) -> Result<String> {
        self.exchange(&[&[&["MULTI"][..]], commands, &[&["EXEC"]]].concat())
    }

    /// Sends `commands` at once, and returns the response to the last.
    fn exchange(&self, commands: &[&[&str]]) -> Result<String> {
        let mut request = Vec::new();
        for command in commands {
            write!(request, "*{}\r\n", command.len())?;
            for argument in *command {
                write!(request, "${}\r\n{argument}\r\n", argument.len())?;
            }
        }

        let idle = self.idle_connections.lock().pop();
        let mut connection = idle.map_or_else(|| self.connect(), Ok)?;
        connection.get_mut().write_all(&request)?;
        let mut response = String::new();
        for _ in commands {
            response = read_response(&mut connection)?;
        }
        self.idle_connections.lock().push(connection);
        Ok(response)
    }

    fn connect(&self) -> Result<BufReader<TcpStream>> {
        let stream = TcpStream::connect(self.address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(BufReader::new(stream))
    }
}

impl Drop for Valkey {
    fn drop(&mut self) {
        // An error means that the server has ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Reads one value of the protocol RESP2, as text.
fn read_response(connection: &mut BufReader<TcpStream>) -> Result<String> {
    let mut line = String::new();
    connection.read_line(&mut line)?;
    match line.trim_end().split_at_checked(1) {
        Some(("+" | ":", text)) => Ok(text.to_owned()),
        Some(("$" | "*", "-1")) => Err("Valkey has responded with nil".into()),
        Some(("$", length)) => {
            let length: usize = length.parse()?;
            let mut bytes = vec![0; length + "\r\n".len()];
            connection.read_exact(&mut bytes)?;
            bytes.truncate(length);
            Ok(String::from_utf8(bytes)?)
        }
        Some(("*", count)) => {
            let items = (0..count.parse::<usize>()?).map(|_| read_response(connection));
            Ok(items.collect::<Result<Vec<_>>>()?.join(" "))
        }
        Some(_) => Err(format!("Valkey has responded with {}", line.trim_end()).into()),
        None => Err("Valkey has closed the connection".into()),
    }
}
