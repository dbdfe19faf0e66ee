//! A render farm of three members. One pushes frames, and two render them. One of those is killed with SIGKILL while it
//! holds a frame, and still no frame is lost or finished twice. Some frames fail, and are retried after a growing pause. One
//! never succeeds, and is set aside with its reason.
//!
//! ```text
//!   cargo run --example farm
//! ```
//!
//! The example starts copies of itself as the workers. `run_worker` is all that a worker needs.

use std::error::Error;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{self, Child, Command, Stdio};
use std::time::Duration;
use std::{env, thread};

use serde::{Deserialize, Serialize};
use spinney::error::ErrorKind;
use spinney::{Store, TableEvent, TaskState};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const FRAMES: u32 = 12;
const TTL: Duration = Duration::from_secs(2);
const ATTEMPTS_MAX: u32 = 4;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(60);

/// This frame can never be rendered.
const BROKEN_FRAME: u32 = 7;

#[derive(PartialEq, Serialize, Deserialize)]
struct Frame {
    number: u32,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Image {
    worker: String,
    attempt: u32,
}

fn main() -> Result<()> {
    match env::args().nth(1) {
        Some(url) => run_worker(&Store::open_url(url).wait()?),
        None => run_farm(),
    }
}

fn run_worker(store: &Store) -> Result<()> {
    // Stdin closes when the farm ends.
    thread::spawn(|| {
        io::stdin().lines().for_each(drop);
        process::exit(0)
    });

    let queue = store.queue::<Frame>("/render")?.with_claim_ttl(TTL).with_max_attempts(ATTEMPTS_MAX);
    let images = store.table::<Image>("/images")?;
    loop {
        let claim = queue.claim().wait()?;
        let name = claim.task().number.to_string();
        writeln!(io::stdout(), "{name}")?;
        let rendered = render(claim.task(), store.name(), claim.attempts());

        let end = store.transact(|txn| match &rendered {
            Ok(image) => {
                txn.finish(&claim)?;
                txn.insert(&images, &name, image)
            }
            Err(_) if claim.attempts() < ATTEMPTS_MAX => {
                txn.retry(&claim, FIRST_PAUSE * 2_u32.pow(claim.attempts() - 1))
            }
            Err(reason) => txn.fail(&claim, reason),
        });
        match end.wait() {
            // Either the transaction was applied, or the frame returns to the queue.
            Err(error) if matches!(error.kind(), ErrorKind::LeaseLost | ErrorKind::Unavailable) => {
                eprintln!("{error}")
            }
            result => result?,
        }
    }
}

/// Every fourth frame succeeds only in its third attempt.
fn render(frame: &Frame, worker: &str, attempt: u32) -> Result<Image> {
    thread::sleep(Duration::from_millis(200));
    match frame.number {
        BROKEN_FRAME => Err("a texture is missing".into()),
        number if number % 4 == 0 && attempt < 3 => Err("the GPU is out of memory".into()),
        _ => Ok(Image { worker: worker.to_owned(), attempt }),
    }
}

fn run_farm() -> Result<()> {
    let root = tempfile::tempdir()?;
    env::set_current_dir(root.path())?;
    let peers = peers_on_free_ports(["farm", "ann", "bob"])?;
    let url = |name| format!("member:{name}?name={name}&peers={peers}&wait=60s");
    let (mut ann, bob) = (start_worker(&url("ann"))?, start_worker(&url("bob"))?);
    let store = Store::open_url(url("farm")).wait()?;

    let mut images = store.table::<Image>("/images")?.changes()?;
    let queue = store.queue::<Frame>("/render")?;
    store.transact(|txn| (1..=FRAMES).try_for_each(|number| txn.push(&queue, &Frame { number }))).wait()?;

    let mut claimed = BufReader::new(ann.stdout.take().ok_or("stdout is piped")?).lines();
    let frame = claimed.next().ok_or("ann has exited")??;
    ann.kill()?;
    println!("ann is killed while she renders frame {frame}");

    let mut finished = 0;
    while finished < FRAMES - 1 {
        match images.recv_timeout(TIMEOUT)? {
            TableEvent::Resync(all) => finished = u32::try_from(all.count())?,
            TableEvent::Change { name, old, new, .. } => {
                let (None, Some(image)) = (old?, new?) else {
                    return Err("a frame is finished twice".into());
                };
                println!("{} has finished frame {name} in attempt {}", image.worker, image.attempt);
                finished += 1;
            }
        }
    }

    // A failed task stays in the queue, but does not count for its length.
    while !queue.is_empty() {
        thread::sleep(FIRST_PAUSE);
    }
    for task in queue.tasks()? {
        let task = task?;
        if let TaskState::Failed { reason } = task.state {
            println!("frame {} has failed after {} attempts: {reason}", task.value.number, task.attempts);
        }
    }
    println!("the other {finished} frames were each finished exactly once");

    store.shutdown().wait()?;
    for mut worker in [ann, bob] {
        worker.wait()?;
    }
    Ok(())
}

fn start_worker(url: &str) -> io::Result<Child> {
    Command::new(env::current_exe()?).arg(url).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()
}

/// Lets the system pick free ports, and releases them for the members. A real cluster uses fixed ports.
fn peers_on_free_ports(names: [&str; 3]) -> io::Result<String> {
    let listeners = names.iter().map(|_| TcpListener::bind("127.0.0.1:0")).collect::<io::Result<Vec<_>>>()?;
    let peers =
        names.iter().zip(&listeners).map(|(name, listener)| Ok(format!("{name}={}", listener.local_addr()?)));
    Ok(peers.collect::<io::Result<Vec<_>>>()?.join(","))
}
