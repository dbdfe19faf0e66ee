//! Soaks three members of the example `tenants`: clients use the service while its members are restarted, killed and
//! paused. Start it with `tests/soak/run`. The soak fails unless all of this holds:
//!
//! | check | module |
//! | --- | --- |
//! | Each request is answered in time, and only a member that is being restarted drops connections. | [`service`] |
//! | Each answer is the expected one, no acknowledged write is lost, and logins expire, but not early. | [`client`] |
//! | No member exits by itself or panics, and SIGTERM ends a member with status 0. | [`member`] |
//! | In the end, all members and a stream of events have exactly what the clients have written. | [`end_state`] |
//! | Memory, disk, threads and descriptors are flat in the last third. | [`resources`], [`flatness`] |

mod client;
mod cluster;
mod disruptions;
mod end_state;
mod events;
mod flatness;
mod http;
mod member;
mod resources;
mod service;
mod tasks;

use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use client::Client;
use cluster::Cluster;
use disruptions::Disruptions;
use events::Subscriber;
use resources::Sample;
use service::Service;
use tasks::Tasks;

const MINUTES_DEFAULT: u32 = 30;

/// In a shorter soak, each half of the last third would not see both restarted members stopped and killed.
const MINUTES_MIN: u32 = 6;

fn main() -> ExitCode {
    match run() {
        Ok(()) => {
            println!("The soak has passed.");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("The soak has failed: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (example, minutes) = match arguments.as_slice() {
        [example] => (example, MINUTES_DEFAULT),
        [example, minutes] => (example, minutes.parse().context("MINUTES must be a whole number")?),
        _ => bail!("usage: tests/soak/run [MINUTES]"),
    };
    ensure!(minutes >= MINUTES_MIN, "a soak needs at least {MINUTES_MIN} minutes");

    let directory = tempfile::Builder::new().prefix("spinney-soak-").tempdir()?;
    if let Err(error) = soak(Path::new(example), directory.path(), minutes) {
        eprintln!("The members' data and logs are kept in {}", directory.keep().display());
        return Err(error);
    }
    Ok(())
}

fn soak(example: &Path, directory: &Path, minutes: u32) -> Result<()> {
    let tasks = Tasks::new()?;
    let cluster = Cluster::start(example, directory)?;
    let service = Service::new(&cluster);
    let mut clients: Vec<Client> = (0..client::COUNT).map(|id| Client::new(id, &service)).collect();
    let mut subscriber = Subscriber::connect(cluster.steady())?;
    let mut disruptions = Disruptions::default();
    let mut samples = Vec::new();

    thread::scope(|scope| {
        for client in &mut clients {
            tasks.repeat(scope, client::ROUND_INTERVAL, || client.run_round());
        }
        tasks.repeat(scope, events::INTERVAL, || subscriber.receive());
        tasks.repeat(scope, events::INTERVAL, || events::subscribe_and_leave(cluster.steady()));
        scope.spawn(|| tasks.run(|| disruptions.run(&cluster, &service, &tasks)));

        tasks.run(|| {
            samples = observe(&cluster, &service, &tasks, minutes)?;
            Ok(())
        });
    });
    tasks.into_result()?;

    let tenants: Vec<&str> = clients.iter().flat_map(Client::tenants).collect();
    end_state::check(&cluster, &mut subscriber, &tenants)?;
    cluster.stop()?;

    println!("\n{}\n{disruptions}", service.counts());
    println!("All members and the stream of events have the {} expected tenants.\n", tenants.len());
    resources::check_flat(&samples)
}

/// Takes a sample each second, and prints one each minute. Returns early if another task has failed.
fn observe(cluster: &Cluster, service: &Service, tasks: &Tasks, minutes: u32) -> Result<Vec<Sample>> {
    let start = Instant::now();
    let mut samples = Vec::new();

    for second in 1..=u64::from(minutes) * 60 {
        if !tasks.sleep(Duration::from_secs(second).saturating_sub(start.elapsed())) {
            break;
        }
        let sample = Sample::take(cluster, service.counts().answered)?;
        if second.is_multiple_of(60) {
            println!("minute {:2}: {sample}", second / 60);
        }
        samples.push(sample);
    }
    Ok(samples)
}
