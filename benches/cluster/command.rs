//! Row about the cost of verdicts for a command that changes no settings.
//!
//! The baseline is the program that `SPINNEY_EARLIER` names, such as version 0.3, which asks for no verdict. Without
//! the variable, it is this program's `get`: that sends as many requests, but writes nothing and asks for nothing. The
//! store is in memory, because the time of a sync would hide the difference.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Instant;

use spinney::Store;
use spinney::http::Server;

use crate::table::{Reach, Row, Table, Unit};
use crate::turns::{Series, in_turns};
use crate::{Options, Result};

const ROW: &str = "`spinney set` outside settings";

/// Number of directories with settings, with each of which the server compares the key.
const DIRECTORIES: usize = 20;

/// Number of commands in a turn, whose median counts.
const COMMANDS_PER_TURN: usize = 51;

const SET: &[&str] = &["set", "/other/key", "value"];
const GET: &[&str] = &["get", "/other/key"];

pub(crate) fn measure(options: &Options, table: &mut Table) -> Result<()> {
    if !options.wants(ROW) {
        return Ok(());
    }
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

    let program = OsStr::new(env!("CARGO_BIN_EXE_spinney"));
    let earlier = std::env::var_os("SPINNEY_EARLIER");
    let set = || turn(program, &url, SET);
    let baseline = || match &earlier {
        Some(earlier) => turn(earlier, &url, SET),
        None => turn(program, &url, GET),
    };
    let [[spinney], [baseline]] = in_turns(options.rounds, [Box::new(set), Box::new(baseline)])?;

    let beside = if earlier.is_some() { "the earlier program" } else { "`spinney get`" };
    table.add(Row {
        what: format!("{ROW}; {beside}"),
        unit: Unit::Milliseconds,
        spinney,
        limit: Some(baseline),
        reach: Reach::TimesAtMost(1.1),
    });
    Ok(())
}

/// Returns the median time of a command in milliseconds, from the start of its process to the end.
fn turn(program: &OsStr, url: &str, words: &[&str]) -> Result<[f64; 1]> {
    let mut command = Command::new(program);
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
