//! A service with typed settings, one nightly job at a time, and replicas that know each other. Its argument chooses
//! how it opens the store, as in `cargo run --release --features ui --example service 1/3`:
//!
//! - none: one process.
//! - `1/3`, `2/3`, `3/3`: three replicas, in any order. They keep the data of the one process.
//! - `4/3`, `5/3` and so on: a new replica. When it is up, an older one can go for good.
//! - `http://127.0.0.1:2379`: one of any number of mirrors of `spinney serve`.
//!
//! Replica N serves the HTTP API at port 8000 + N, and the web page at `/ui/` there. Its data is in `service-N` in the
//! directory for temporary files.

use std::error::Error;
use std::net::TcpListener;
use std::time::Duration;
use std::{env, process};

use serde::Deserialize;
use spinney::{Store, error::ErrorKind, http::Server};

/// Maximum time for which a replica waits for the others at its start.
const PEERS_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Deserialize)]
#[serde(default)]
struct App {
    greeting: String,
    job_seconds: u64,
}

impl Default for App {
    fn default() -> Self {
        Self { greeting: "Welcome".to_owned(), job_seconds: 5 }
    }
}

fn check(app: &App) -> Result<(), String> {
    if app.job_seconds > 0 { Ok(()) } else { Err("job_seconds is 0, but the job needs a pause".to_owned()) }
}

fn main() -> Result<(), Box<dyn Error>> {
    run(&env::args().nth(1).unwrap_or_else(|| "1/1".to_owned()), "127.0.0.1")
}

/// Returns the store, the name of this process, and its port. A mirror has none: its members serve the HTTP API.
fn open(argument: &str, host: &str) -> Result<(Store, String, Option<u16>), Box<dyn Error>> {
    if argument.contains(':') {
        let name = format!("web-{}", process::id());
        return Ok((Store::connector(argument.split(',')).name(&name).connect()?, name, None));
    }
    let (number, replicas) = argument.split_once('/').ok_or("the argument is a URL, or such as 1/3")?;
    let (number, replicas): (u16, u16) = (number.parse()?, replicas.parse()?);
    let (name, address) = (|n: u16| format!("web-{n}"), |n: u16| format!("{host}:{}", 7000 + n));
    let alone = Store::builder().dir(env::temp_dir().join(format!("service-{number}"))).member(name(number));
    let member = alone.clone().listen(address(number)).voters(3);
    let peers = (1..=replicas).map(|n| (name(n), address(n)));
    let store = match replicas {
        1 => alone.open()?,
        _ if number <= replicas => member.peers(peers).wait_for_peers(PEERS_TIMEOUT).open()?,
        _ => (1..number).fold(member, |member, older| member.join(address(older))).open()?,
    };
    store.cluster().map(|cluster| cluster.wait_for_leader(PEERS_TIMEOUT)).transpose()?;
    Ok((store, name(number), Some(8000 + number)))
}

/// Runs the service, with all its ports on `host`. After the first line, it is the same for each kind of store.
pub(crate) fn run(argument: &str, host: &str) -> Result<(), Box<dyn Error>> {
    let (store, name, port) = open(argument, host)?;
    let app = store.settings::<App>("/app").check(check).guard().start().wait()?;
    let server = Server::new(store.clone());
    #[cfg(feature = "ui")]
    let server = server.ui(true);
    let _server = port.map(|port| server.listen(TcpListener::bind((host, port))?).start()).transpose()?;
    let _here = store.register(format!("/services/{name}"), host, Duration::from_secs(5)).wait()?;
    println!("{name} is up");

    let mut updates = app.updates();
    loop {
        if let Ok(app) = updates.recv_timeout(Duration::from_secs(app.load().job_seconds)) {
            println!("settings: {:?}", *app);
        }
        match run_job(&store, &name) {
            Err(error) if error.kind() == ErrorKind::Stopped => return Err(error.into()),
            result => result.unwrap_or_else(|error| eprintln!("{name} skips the job: {error:#}")),
        }
    }
}

/// Runs the job, unless another replica is running it.
fn run_job(store: &Store, name: &str) -> Result<(), spinney::Error> {
    let Some(lock) = store.lock("/jobs/nightly").value(name).try_acquire().wait()? else { return Ok(()) };
    let replicas: Vec<_> = store.list("/services")?.iter().map(|node| node.key().to_string()).collect();
    store.txn().check_held(&lock).set("/jobs/last", name).commit()?;
    println!("{name} runs the job with token {} for {}", lock.token(), replicas.join(" "));
    Ok(())
}
