//! Three members in one process. The example sets a value on one member and watches it on another, lets a key
//! expire on all of them, and stops the leader during writes. No acknowledged write is lost.
//!
//! ```text
//!   cargo run --example cluster
//! ```

#![allow(clippy::disallowed_methods, reason = "an example may read the clock")]

use std::error::Error;
use std::io::IsTerminal;
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use spinney::{Event, Store};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A member that can stop and restart.
struct Member {
    name: String,
    dir: PathBuf,
    store: Option<Store>,
}

fn main() -> Result<()> {
    let root = std::env::temp_dir().join(format!("spinney-cluster-{}", std::process::id()));
    let result = run(&root);
    std::fs::remove_dir_all(&root)?;
    result
}

fn run(root: &std::path::Path) -> Result<()> {
    // Let the system pick three free ports, then release them for the members. A real cluster uses fixed
    // ports.
    let mut listeners = Vec::new();
    let mut peers = Vec::new();
    for name in ["n1", "n2", "n3"] {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        peers.push((name.to_owned(), listener.local_addr()?.to_string()));
        listeners.push(listener);
    }
    drop(listeners);

    let mut members: Vec<Member> = Vec::new();
    for (name, _) in &peers {
        let mut member = Member { name: name.clone(), dir: root.join(name), store: None };
        member.open(&peers)?;
        members.push(member);
    }
    let leader = leader_of(&members)?;
    print(&members[leader], &format!("is the leader of {}", names(&members)));

    // A value is set on one member and watched on another.
    let writer = (leader + 1) % 3;
    let watcher = (leader + 2) % 3;
    let watch = members[watcher].store().watch("/config").recursive().start()?;
    members[writer].store().set("/config/port", 8080)?;
    print(&members[writer], "sets /config/port to 8080");
    if let Event::Change(change) = watch.recv_timeout(TIMEOUT)? {
        print(
            &members[watcher],
            &format!("sees {} = {}", change.key(), change.node.text().unwrap_or_default()),
        );
    }

    // A key with a TTL expires on all members.
    let mut expiries = Vec::new();
    for member in &members {
        expiries.push(member.store().watch("/lock").start()?);
    }
    members[writer].store().put("/lock").value("mine").ttl(Duration::from_millis(500)).send()?;
    for (member, watch) in members.iter().zip(&expiries) {
        let actions: Vec<String> =
            watch.iter().take(2).filter_map(|event| Some(event.change()?.action.to_string())).collect();
        print(member, &format!("sees /lock: {}", actions.join(", then ")));
    }

    // The leader stops while another member writes for 1.5 seconds. Measure the longest write.
    let stopping = members[leader].store.take();
    let stop = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(200));
        drop(stopping);
    });
    let mut acknowledged = 0;
    let mut longest = Duration::ZERO;
    let began = Instant::now();
    while began.elapsed() < Duration::from_millis(1500) {
        let sent = Instant::now();
        members[writer].store().set(format!("/jobs/{acknowledged}"), "x")?;
        acknowledged += 1;
        longest = longest.max(sent.elapsed());
    }
    stop.join().map_err(|_| "the leader could not stop")?;
    let next = leader_of(&members)?;
    print(
        &members[next],
        &format!("is the leader after {} stopped; the longest write took {longest:.0?}", peers[leader].0),
    );

    // The stopped member restarts and catches up.
    members[leader].open(&peers)?;
    let jobs = members[leader].store().get_latest("/jobs")?.children().count();
    print(&members[leader], &format!("has restarted, and has all {jobs} jobs"));

    // Every member must now store every write that was acknowledged.
    let mut counts = Vec::new();
    for member in &members {
        counts.push(member.store().get_latest("/jobs")?.children().count());
    }
    if counts.iter().any(|&count| count != acknowledged) {
        return Err(format!("{acknowledged} writes were acknowledged, the members have {counts:?}").into());
    }
    println!("{acknowledged} acknowledged writes, {} of them on each member: nothing lost", counts[0]);
    Ok(())
}

impl Member {
    fn open(&mut self, peers: &[(String, String)]) -> Result<()> {
        let address = peers.iter().find(|(name, _)| *name == self.name).map_or("", |(_, address)| address);
        let builder = Store::builder().dir(&self.dir).member(&self.name).listen(address);
        self.store = Some(builder.peers(peers.iter().cloned()).open()?);
        Ok(())
    }

    fn store(&self) -> &Store {
        self.store.as_ref().expect("the member is running")
    }
}

/// Waits until a leader is elected, and returns its position in `members`.
fn leader_of(members: &[Member]) -> Result<usize> {
    let Some(cluster) = members.iter().find_map(|member| member.store.as_ref()?.cluster()) else {
        return Err("no member is running".into());
    };
    let id = cluster.wait_for_leader(TIMEOUT)?;
    let is_leader = |member: &Member| {
        member.store.as_ref().and_then(Store::cluster).is_some_and(|cluster| cluster.member_id() == id)
    };
    members.iter().position(is_leader).ok_or_else(|| "the leader is not running".into())
}

fn names(members: &[Member]) -> String {
    members.iter().map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ")
}

/// Prints a line for a member. On a terminal, each member has its own colour.
fn print(member: &Member, text: &str) {
    let number = member.name.trim_start_matches('n');
    if std::io::stdout().is_terminal() {
        println!("\x1b[3{number}m{:4}\x1b[0m {text}", member.name);
    } else {
        println!("{:4} {text}", member.name);
    }
}
