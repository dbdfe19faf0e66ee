//! A service with typed settings, one nightly job at a time, and replicas that know each other. Its argument
//! chooses how it opens the store, as in `cargo run --release --features ui --example service 1/3`:
//!
//! - No argument: a single process, without a cluster.
//! - `1/3`, `2/3`, `3/3`: a cluster of three replicas, which you can start in any order. The cluster keeps
//!   the data that the single process has written.
//! - `4/3`, `5/3` and so on: a new replica that joins the cluster. Once it is up, you can shut down an older
//!   one permanently.
//! - `http://127.0.0.1:2379`: a mirror of the `spinney serve` at that URL. You can run any number of these.
//!
//! Replica N serves the HTTP API at port 8000 + N, and the web page at `/ui/` there. Its data is in
//! `service-N` in the directory for temporary files.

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

/// Opens the store as `argument` specifies. Returns the store, the name of this process, and its HTTP port.
/// The port is `None` for a mirror, because the members that it connects to serve the HTTP API.
fn open(argument: &str, host: &str) -> Result<(Store, String, Option<u16>), Box<dyn Error>> {
    if argument.contains(':') {
        let name = format!("web-{}", process::id());
        let mirror = Store::connector(argument.split(',')).name(&name).connect()?;
        return Ok((mirror, name, None));
    }

    let (number, replicas) = argument.split_once('/').ok_or("the argument is a URL, or such as 1/3")?;
    let number: u16 = number.parse()?;
    let replicas: u16 = replicas.parse()?;
    let name = |n: u16| format!("web-{n}");
    let address = |n: u16| format!("{host}:{}", 7000 + n);

    let alone = Store::builder().dir(env::temp_dir().join(format!("service-{number}"))).member(name(number));
    let mut member = alone.clone().listen(address(number)).voters(3);
    let store = if replicas == 1 {
        alone.open()?
    } else if number <= replicas {
        // The initial replicas form the cluster together.
        let peers = (1..=replicas).map(|n| (name(n), address(n)));
        member.peers(peers).wait_for_peers(PEERS_TIMEOUT).open()?
    } else {
        // A later replica joins through whichever older one is still running.
        for older in 1..number {
            member = member.join(address(older));
        }
        member.open()?
    };

    if let Some(cluster) = store.cluster() {
        cluster.wait_for_leader(PEERS_TIMEOUT)?;
    }
    Ok((store, name(number), Some(8000 + number)))
}

/// Runs the service, listening on `host`. Once the store is open, the code is the same for a single process,
/// a member and a mirror.
pub(crate) fn run(argument: &str, host: &str) -> Result<(), Box<dyn Error>> {
    let (store, name, port) = open(argument, host)?;
    let app = store.settings::<App>("/app").check(check).guard().start().wait()?;

    let _server = if let Some(port) = port {
        let server = Server::new(store.clone());
        #[cfg(feature = "ui")]
        let server = server.ui(true);
        Some(server.listen(TcpListener::bind((host, port))?).start()?)
    } else {
        None
    };

    // The other replicas see this one under `/services` for as long as the registration is kept.
    let _registration = store.register(format!("/services/{name}"), host, Duration::from_secs(5)).wait()?;
    println!("{name} is up");

    let mut updates = app.updates();
    loop {
        // Pause until the next job is due, or until the settings change.
        if let Ok(app) = updates.recv_timeout(Duration::from_secs(app.load().job_seconds)) {
            println!("settings: {:?}", *app);
        }
        match run_job(&store, &name) {
            Err(error) if error.kind() == ErrorKind::Stopped => return Err(error.into()),
            Err(error) => eprintln!("{name} skips the job: {error:#}"),
            Ok(()) => {}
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
