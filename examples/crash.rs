//! Kills a writing process with SIGKILL, again and again. No acknowledged write is lost.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use spinney::Store;

const ROUNDS: u64 = 20;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // The example starts itself as the writing process, and passes the data directory as an argument.
    if let Some(path) = std::env::args().nth(1) {
        return write_until_killed(Path::new(&path));
    }

    let directory = tempfile::tempdir()?;
    let mut acknowledged = 0u64;
    for round in 1..=ROUNDS {
        let mut child =
            Command::new(std::env::current_exe()?).arg(directory.path()).stdout(Stdio::piped()).spawn()?;

        // The child prints a line such as "17." for each acknowledged write. A line without the full stop was
        // truncated by the kill, and is ignored.
        let lines = BufReader::new(child.stdout.take().ok_or("stdout is piped")?).lines();
        let mut numbers = lines.map_while(Result::ok).filter_map(|line| line.strip_suffix('.')?.parse().ok());

        // Kill the child after a different number of writes in each round, then read the rest of its output.
        let writes_before_kill = 50 + round as usize * 13 % 50;
        for number in numbers.by_ref().take(writes_before_kill) {
            acknowledged = number;
        }
        child.kill()?; // SIGKILL gives the process no chance to flush its buffers.
        for number in numbers {
            acknowledged = number;
        }
        child.wait()?;

        // Reopen the store, and check that every acknowledged write has survived.
        let store = Store::open(directory.path())?;
        let found = store.list("/writes").map_or(0, |writes| writes.len() as u64);
        let missing = (1..=acknowledged).filter(|n| store.get(format!("/writes/{n:08}")).is_err()).count();
        println!(
            "round {round:2}: killed; {acknowledged} writes acknowledged, {found} found, {missing} missing"
        );
        if missing > 0 {
            return Err("an acknowledged write was lost".into());
        }
    }
    println!("killed {ROUNDS} times in mid-write; all {acknowledged} acknowledged writes are there");
    Ok(())
}

/// Writes numbered keys. Prints the number of each after its write is acknowledged.
fn write_until_killed(path: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let store = Store::open(path)?;
    let mut stdout = std::io::stdout();
    let next = store.list("/writes").map_or(1, |writes| writes.len() + 1);
    for n in next.. {
        store.set(format!("/writes/{n:08}"), "x".repeat(100))?;
        stdout.write_all(format!("{n}.\n").as_bytes())?;
    }
    Ok(())
}
