//! A service with typed settings, one nightly job at a time, and replicas that know each other. It runs as one
//! process, or as several replicas:
//!
//! ```text
//!   cargo run --features http --example service              one process
//!   cargo run --features http --example service 1/3          the first of three replicas; 2/3 and 3/3 in other terminals
//!   curl http://127.0.0.1:8001/v2/keys/app/job_seconds -XPUT -d value=2
//! ```
//! Each replica keeps its data in the directory `service-N` in the system's directory for temporary files. The
//! replicas start in any order, and keep the data of the one process.

use std::error::Error;
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::Store;
use spinney::http::Server;

/// Maximum time for which a replica waits for the others at its start.
const PEERS_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, Serialize, Deserialize)]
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
    run(&std::env::args().nth(1).unwrap_or_else(|| "1/1".to_owned()), "127.0.0.1")
}

/// Runs the replica `N/REPLICAS`. All replicas listen on `host`.
pub(crate) fn run(replica: &str, host: &str) -> Result<(), Box<dyn Error>> {
    let (number, replicas) = replica.split_once('/').ok_or("the argument is N/REPLICAS, such as 1/3")?;
    let (number, replicas): (u16, u16) = (number.parse()?, replicas.parse()?);
    let name = format!("web-{number}");
    let address = |number: u16| format!("{host}:{}", 7000 + number);
    let mut builder =
        Store::builder().dir(std::env::temp_dir().join(format!("service-{number}"))).member(&name);
    if replicas > 1 {
        println!("{name} waits for its peers");
        let peers = (1..=replicas).map(|one| (format!("web-{one}"), address(one)));
        builder = builder.listen(address(number)).peers(peers).wait_for_peers(PEERS_TIMEOUT);
    }
    let store = builder.open()?;
    if let Some(cluster) = store.cluster() {
        cluster.wait_for_leader(PEERS_TIMEOUT)?;
    }

    let app = store.settings::<App>("/app").check(check).guard().start().wait()?;
    let server = Server::new(store.clone()).listen(TcpListener::bind((host, 8000 + number))?).start()?;
    let url = format!("http://{}", server.addresses()[0]);
    let _here = store.register(format!("/services/{name}"), &url, Duration::from_secs(5)).wait()?;
    println!("{name} serves {url}");

    let mut updates = app.updates();
    thread::spawn(move || {
        while let Some(app) = updates.recv() {
            println!("settings: {:?}", *app);
        }
    });
    loop {
        match run_job(&store, &name) {
            Ok(()) => {}
            Err(error @ spinney::Error::Unavailable { .. }) => eprintln!("{name} skips the job: {error:#}"),
            Err(error) => return Err(error.into()),
        }
        thread::sleep(Duration::from_secs(app.load().job_seconds));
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
