//! Row about the cost of verdicts for a command that changes no settings.
//!
//! The baseline is `spinney get`, which sends as many requests, but writes nothing and requests no verdict. The store
//! is in memory, because the time of an fsync would hide the difference.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::process::Stdio;
use std::time::Instant;

use spinney::Store;
use spinney::http::Server;

use crate::shared::launcher::spinney;
use crate::shared::table::{Table, Unit};
use crate::shared::turns::{Series, in_turns};
use crate::{Bench, Result, thresholds};

/// Number of directories with settings, with each of which the server compares the key.
const DIRECTORIES: usize = 20;

/// Number of commands in a turn, whose median counts.
const COMMANDS_PER_TURN: usize = 51;

const SET: &[&str] = &["set", "/other/key", "value"];
const GET: &[&str] = &["get", "/other/key"];

pub(crate) fn measure(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let store = Store::in_memory();
    store.set("/other/key", "value")?;
    let mut replicas = Vec::new();
    for number in 0..DIRECTORIES {
        let directory = format!("/app-{number}");
        store.set(format!("{directory}/pool"), 20)?;
        replicas.push(store.settings::<BTreeMap<String, u32>>(&directory).start().wait()?);
    }
    let server = Server::new(store).listen(TcpListener::bind("127.0.0.1:0")?).start()?;
    let url = format!("http://{}", server.addresses()[0]);

    let [[set], [get]] =
        in_turns(bench.rounds, [Box::new(|| turn(&url, SET)), Box::new(|| turn(&url, GET))])?;
    table
        .add("`spinney set` outside settings", Unit::Milliseconds, &set)
        .baseline("`spinney get`", &get)
        .threshold(thresholds::SET_COMMAND);
    Ok(())
}

/// Returns the median time of a command in milliseconds, from the start of its process to the end.
fn turn(url: &str, words: &[&str]) -> Result<[f64; 1]> {
    let mut command = spinney();
    command.args(["--endpoints", url, "--no-sync"]).args(words).stdout(Stdio::null());
    let mut times = Vec::new();
    for _ in 0..COMMANDS_PER_TURN {
        let began = Instant::now();
        if !command.status()?.success() {
            return Err(format!("{command:?} has failed").into());
        }
        times.push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok([Series::of(times).median()])
}
