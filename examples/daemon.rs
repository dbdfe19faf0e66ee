//! A daemon whose configuration comes from defaults, two TOML files, the store, environment variables and a
//! flag.
//!
//! ```sh
//! DAEMON_POOL__QUEUE=50 cargo run --features http,settings-file --example daemon -- --port 8080
//! ```
//!
//! While it runs, edit `daemon.toml` or `local.toml` in its working directory, or change a key from another terminal:
//!
//! ```sh
//! echo 'net.host = "localhost"' > local.toml
//! spinney --endpoints unix:daemon-data/api.sock set /daemon/pool/workers 8
//! ```
//!
//! Each component wakes only if its own part has changed. Edits in the store survive a restart.

use std::error::Error;
use std::net::TcpListener;
use std::thread;

use serde::{Deserialize, Serialize};
use spinney::Store;
use spinney::settings::Live;

#[derive(Serialize, Deserialize)]
struct Config {
    net: Net,
    pool: Pool,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Net {
    host: String,
    port: u16,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Pool {
    workers: u32,
    queue: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self { net: Net { host: "127.0.0.1".into(), port: 7070 }, pool: Pool { workers: 2, queue: 100 } }
    }
}

fn check(config: &Config) -> Result<(), &'static str> {
    if config.pool.workers > 0 { Ok(()) } else { Err("at least one worker is needed") }
}

/// Later layers win. The store lies between the files and the environment variables.
fn load(port: Option<u16>) -> Result<Live<Config>, spinney::Error> {
    Store::open_url("dir:daemon-data?serve=unix:daemon-data/api.sock")
        .wait()?
        .settings::<Config>("/daemon")
        .defaults(Config::default())
        .optional_file("daemon.toml", str::parse::<toml::Table>)
        .optional_file("local.toml", str::parse::<toml::Table>)
        .environment("DAEMON_")
        .override_value("net/port", port)
        .check(check)
        .guard()
        .start()
        .wait()
}

/// Binds the address again whenever it changes.
fn run_listener(config: &Live<Config>) {
    let mut listener = None;
    for config in config.updates_of(|config| config.net.clone()) {
        let Net { host, port } = &config.net;
        // The new address may overlap with the old one.
        drop(listener.take());
        match TcpListener::bind((host.as_str(), *port)) {
            Ok(bound) => {
                listener = Some(bound);
                eprintln!("listener: bound to {host}:{port}");
            }
            Err(error) => eprintln!("listener: cannot bind {host}:{port}: {error}"),
        }
    }
}

/// A real daemon would resize its thread pool here.
fn run_pool(config: &Live<Config>) {
    for config in config.updates_of(|config| config.pool.clone()) {
        eprintln!("pool: {} workers, a queue of {}", config.pool.workers, config.pool.queue);
    }
}

fn log_problems(config: &Live<Config>) {
    let mut problems = config.problems();
    while let Some(problem) = problems.recv() {
        match problem {
            Some(problem) => eprintln!("config: not applied: {problem}"),
            None => eprintln!("config: valid again"),
        }
    }
}

pub(crate) fn run(arguments: &[String]) -> Result<(), Box<dyn Error>> {
    let port = match arguments {
        [] => None,
        [flag, port] if flag == "--port" => Some(port.parse().map_err(|error| format!("--port: {error}"))?),
        _ => return Err("usage: daemon [--port PORT]".into()),
    };

    let config = load(port)?;
    thread::scope(|scope| {
        scope.spawn(|| run_listener(&config));
        scope.spawn(|| run_pool(&config));
        log_problems(&config);
    });
    Ok(())
}

fn main() {
    if let Err(error) = run(&Vec::from_iter(std::env::args().skip(1))) {
        eprintln!("daemon: {error}");
        std::process::exit(1);
    }
}
