//! Three members in three processes. The example sets a value on one member and watches it on the others, lets a
//! key expire, and kills the leader during a write. No acknowledged write is lost.
//!
//! ```text
//!   cargo run --example cluster
//! ```
//!
//! The example starts copies of itself as the members, and sends them commands through their stdin. `run_demo`
//! has the steps, and `run_member` has all the calls to Spinney.

#![allow(clippy::disallowed_methods, reason = "an example may read the clock")]

use std::error::Error;
use std::io::{self, BufRead, BufReader, IsTerminal, PipeWriter, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use spinney::Store;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const WRITES: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(10);

fn main() -> Result<()> {
    match env::args().collect::<Vec<_>>().as_slice() {
        [_, role, name, peers] if role == "member" => run_member(name, peers),
        [_, role, id] if role == "cleaner" => run_cleaner(&data_root(id.parse()?)),
        _ => in_temporary_directory(run_demo),
    }
}

fn run_demo(root: &Path, stderr: &PipeWriter) -> Result<()> {
    let peers = peers_on_free_ports()?;
    let start = |name| Member::start(name, &peers, root, stderr);
    let mut members = NAMES.into_iter().map(start).collect::<Result<Vec<_>>>()?;
    for member in &mut members {
        let leader = member.request("leader")?;
        member.print(&format!("runs as process {}; the leader is {leader}", member.process.id()));
    }

    // A value is set on one member and watched on all.
    members[0].request("set /config/port 8080")?;
    members[0].print("sets /config/port to 8080");
    for member in &mut members {
        let change = member.request("next-change")?;
        member.print(&format!("sees {change}"));
    }

    // A key with a TTL expires on all members.
    members[1].request("set-with-ttl /config/debug on")?;
    members[1].print("sets /config/debug for half a second");
    for member in &mut members {
        let changes = [member.request("next-change")?, member.request("next-change")?];
        member.print(&format!("sees {}", changes.join(", then ")));
    }

    // A follower writes. Halfway through, the leader is killed while a write is in flight.
    let leader = members[0].find_leader()?;
    let writer = (leader + 1) % members.len();
    let mut longest = Duration::ZERO;
    for number in 1..=WRITES {
        let sent = Instant::now();
        members[writer].send(&format!("set /jobs/{number} queued"))?;
        if number == WRITES / 2 {
            members[leader].kill()?;
            members[leader].print(&format!("is the leader, and is killed during write {number} of {WRITES}"));
        }
        members[writer].receive()?;
        longest = longest.max(sent.elapsed());
    }
    let successor = members[writer].find_leader()?;
    members[successor].print(&format!("is the new leader; the longest write took {longest:.0?}"));

    // The killed member restarts from its directory. Every member must then have every write.
    members[leader] = start(NAMES[leader])?;
    members[leader].print(&format!("restarts as process {}", members[leader].process.id()));
    for member in &mut members {
        let count: usize = member.request("count /jobs")?.parse()?;
        if count != WRITES {
            return Err(format!("{WRITES} writes were acknowledged, but {} has {count}", member.name).into());
        }
    }
    println!("{WRITES} acknowledged writes, all of them on each member: nothing lost");
    Ok(())
}

/// Runs one member, and responds to each command with one line. Exits when stdin closes, so it never outlives
/// the demo.
fn run_member(name: &str, peers: &str) -> Result<()> {
    let store = Store::open_url(format!("member:{name}?name={name}&peers={peers}&wait=10s")).wait()?;
    let cluster = store.cluster().ok_or("the store is not a member")?;
    let watch = store.watch("/config").recursive().start()?;

    for line in io::stdin().lines() {
        let response = match line?.split(' ').collect::<Vec<_>>()[..] {
            ["set", key, value] => store.set(key, value)?.index().to_string(),
            ["set-with-ttl", key, value] => {
                store.put(key).value(value).ttl(Duration::from_millis(500)).send()?.index().to_string()
            }
            ["count", directory] => store.get_latest(directory)?.children().count().to_string(),
            ["next-change"] => {
                let event = watch.recv_timeout(TIMEOUT)?;
                let change = event.change().ok_or("the watch has missed a change")?;
                format!("{} {} {}", change.action, change.key(), change.node.text().unwrap_or_default())
            }
            ["leader"] => {
                let id = cluster.wait_for_leader(TIMEOUT)?;
                cluster.members().into_iter().find(|member| member.id == id).ok_or("unknown leader")?.name
            }
            _ => return Err("unknown command".into()),
        };
        writeln!(io::stdout(), "{response}")?;
    }
    Ok(())
}

/// The process of a member. Dropping this value kills it.
struct Member {
    name: &'static str,
    process: Child,
}

impl Member {
    fn start(name: &'static str, peers: &str, root: &Path, stderr: &PipeWriter) -> Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.args(["member", name, peers]).current_dir(root);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr.try_clone()?);
        Ok(Self { name, process: command.spawn()? })
    }

    /// Kills the process, with SIGKILL on Unix. It can neither transfer leadership nor close its files.
    fn kill(&mut self) -> Result<()> {
        self.process.kill()?;
        self.process.wait()?;
        Ok(())
    }

    fn request(&mut self, command: &str) -> Result<String> {
        self.send(command)?;
        self.receive()
    }

    fn send(&mut self, command: &str) -> Result<()> {
        let stdin = self.process.stdin.as_mut().ok_or("stdin is closed")?;
        Ok(writeln!(stdin, "{command}")?)
    }

    /// Waits for the response to the last command.
    fn receive(&mut self) -> Result<String> {
        let stdout = self.process.stdout.as_mut().ok_or("stdout is closed")?;
        match BufReader::new(stdout).lines().next() {
            Some(line) => Ok(line?.trim_end().to_owned()),
            None => Err(format!("{} has exited", self.name).into()),
        }
    }

    /// Queries this member for the leader, and returns the leader's index in `NAMES`.
    fn find_leader(&mut self) -> Result<usize> {
        let leader = self.request("leader")?;
        Ok(NAMES.iter().position(|name| *name == leader).ok_or("unknown leader")?)
    }

    /// Prints a line for this member. On a terminal, each member has its own colour.
    fn print(&self, text: &str) {
        let number = self.name.trim_start_matches('n');
        if io::stdout().is_terminal() {
            println!("\x1b[3{number}m{:4}\x1b[0m {text}", self.name);
        } else {
            println!("{:4} {text}", self.name);
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// Lets the system pick three free ports, and releases them for the members. A real cluster uses fixed ports.
fn peers_on_free_ports() -> Result<String> {
    let mut listeners = Vec::new();
    let mut peers = Vec::new();
    for name in NAMES {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        peers.push(format!("{name}={}", listener.local_addr()?));
        listeners.push(listener);
    }
    Ok(peers.join(","))
}

/// Calls `demo` with a new directory, and with a pipe for the stderr of the members.
///
/// The standard library cannot catch Ctrl-C, so a further process, the cleaner, removes the directory. It runs in
/// its own process group, which Ctrl-C does not reach.
fn in_temporary_directory(demo: fn(&Path, &PipeWriter) -> Result<()>) -> Result<()> {
    let (reader, writer) = io::pipe()?;
    let mut command = Command::new(env::current_exe()?);
    command.args(["cleaner", &std::process::id().to_string()]).stdin(reader);
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    #[cfg(windows)]
    std::os::windows::process::CommandExt::creation_flags(&mut command, 0x200); // CREATE_NEW_PROCESS_GROUP

    let root = data_root(std::process::id());
    fs::create_dir(&root)?;
    let mut cleaner = command.spawn()?;
    let result = demo(&root, &writer);
    drop(writer);
    cleaner.wait()?;
    result
}

/// Forwards the members' stderr, and then removes `root`. The pipe closes when the demo and all members have
/// exited.
fn run_cleaner(root: &Path) -> Result<()> {
    for line in io::stdin().lines().map_while(io::Result::ok) {
        // Keep waiting even if the terminal is gone.
        let _ = writeln!(io::stderr(), "{line}");
    }
    Ok(fs::remove_dir_all(root)?)
}

fn data_root(demo_process: u32) -> PathBuf {
    env::temp_dir().join(format!("spinney-cluster-{demo_process}"))
}
