//! Rows of the table.

use std::path::Path;

use crate::shared::load::{self, Connection, fill, name, put, request};
use crate::shared::servers::{Contestant, FLAG};
use crate::shared::waiting::{told, waiting};
use crate::{Options, Result, bare};

/// Number of keys in the rows about throughput.
const KEYS: usize = 1_000;

/// Number of clients that wait for one key, and of clients that wait for other keys.
const WAITING: usize = 1_000;
const IDLE: usize = 10_000;

/// A row of the table.
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) unit: &'static str,
    pub(crate) promise: Promise,
    pub(crate) turn: Turn,
}

type Turn = Box<dyn Fn(&Contestant) -> Result<f64>>;

#[derive(Clone, Copy)]
pub(crate) enum Promise {
    AtLeast(f64),
    AtMost(f64),
    Nothing,
}

pub(crate) fn measure(options: &Options, scratch: &Path) -> Result<()> {
    std::fs::create_dir_all(scratch)?;
    let (peer, remark) = if options.earlier.is_some() { ("earlier", "spread") } else { ("etcd", "reach") };
    println!("| what | spinney | {peer} | ratio | {remark} | bare | ratio to it |");
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    let rows: Vec<Row> = rows(options).into_iter().filter(|row| options.wants(&row.name)).collect();
    if !rows.is_empty() {
        let contestants = Contestants {
            spinney: start_spinney(options, &scratch.join("spinney"))?,
            peer: start_peer(options, &scratch.join("peer"))?,
            bare: Some(bare::start(&scratch.join("bare"))?),
        };
        for contestant in contestants.that_store() {
            fill(contestant.address, KEYS)?;
        }
        rows.iter().try_for_each(|row| show(row, options.rounds, &contestants, options))?;
    }
    // The rows about memory use new servers.
    let fresh =
        |name: &str, turn: fn(&Contestant, usize) -> Result<f64>, unit, promise, count| -> Result<()> {
            if !options.wants(name) {
                return Ok(());
            }
            let directory = scratch.join(name.replace(' ', "-"));
            let contestants = Contestants {
                spinney: start_spinney(options, &directory.with_extension("spinney"))?,
                peer: start_peer(options, &directory.with_extension("peer"))?,
                bare: None,
            };
            let turn = Box::new(move |contestant: &Contestant| turn(contestant, count));
            show(&Row { name: name.to_owned(), unit, promise, turn }, 1, &contestants, options)
        };
    fresh(&format!("{IDLE} clients wait: memory each"), idle_kib, " KiB", Promise::Nothing, IDLE)?;
    fresh(&format!("{IDLE} clients wait: threads"), idle_threads, "", Promise::Nothing, IDLE)?;
    let name = format!("resident memory with {} keys", options.keys);
    fresh(&name, memory_mib, " MiB", Promise::AtMost(0.35), options.keys)?;
    #[cfg(feature = "v3")]
    if options.earlier.is_none() {
        crate::v3::measure(options, scratch)?;
    }
    let _ = std::fs::remove_dir_all(scratch);
    Ok(())
}

fn start_spinney(options: &Options, directory: &Path) -> Result<Contestant> {
    if options.enables_v3 { Contestant::spinney_with_v3(directory) } else { Contestant::spinney(directory) }
}

fn start_peer(options: &Options, directory: &Path) -> Result<Option<Contestant>> {
    let Some(program) = &options.earlier else { return Contestant::etcd(directory) };
    Contestant::of_program("earlier", program, [FLAG.as_ref(), directory.as_os_str()]).map(Some)
}

fn rows(options: &Options) -> Vec<Row> {
    let slice = options.slice;
    let speed = |what: &str, clients: usize, ratio: f64, requests: Vec<Vec<u8>>| Row {
        name: format!("{what}, {}", connections(clients)),
        unit: "/s",
        promise: Promise::AtLeast(ratio),
        turn: Box::new(move |contestant| load::rate(&[contestant.address], clients, slice, &requests)),
    };
    let gets = || (0..KEYS).map(|n| request("GET", &name(n), "")).collect();
    let puts = || (0..KEYS).map(put).collect();
    vec![
        speed("get", 1, 1.5, gets()),
        speed("get", 16, 1.5, gets()),
        speed("get", 64, 1.5, gets()),
        speed("durable put", 1, 1.5, puts()),
        speed("durable put", 16, 1.5, puts()),
        speed("durable put", 64, 2.0, puts()),
        Row {
            name: format!("{WAITING} clients wait for one key: the last is told"),
            unit: " ms",
            promise: Promise::AtMost(0.5),
            turn: Box::new(awaited),
        },
    ]
}

pub(crate) fn connections(count: usize) -> String {
    format!("{count} connection{}", if count == 1 { "" } else { "s" })
}

/// Servers of one row.
pub(crate) struct Contestants {
    pub(crate) spinney: Contestant,
    /// etcd, or an earlier Spinney.
    pub(crate) peer: Option<Contestant>,
    pub(crate) bare: Option<Contestant>,
}

impl Contestants {
    pub(crate) fn that_store(&self) -> impl Iterator<Item = &Contestant> {
        [Some(&self.spinney), self.peer.as_ref()].into_iter().flatten()
    }
}

/// Results of one server, by round. Empty if the server is not available.
type Measured = Vec<f64>;

pub(crate) fn show(row: &Row, rounds: usize, contestants: &Contestants, options: &Options) -> Result<()> {
    let servers = [Some(&contestants.spinney), contestants.peer.as_ref(), contestants.bare.as_ref()];
    let mut measured = [const { Measured::new() }; 3];
    for round in 0..rounds {
        for place in 0..servers.len() {
            let turn = (round + place) % servers.len();
            if let Some(server) = servers[turn] {
                measured[turn].push((row.turn)(server)?);
            }
        }
    }
    let ratios = |other: &Measured| -> Measured {
        measured[0].iter().zip(other).map(|(ours, theirs)| ours / theirs).collect()
    };
    let (to_peer, to_bare) = (median(ratios(&measured[1])), median(ratios(&measured[2])));
    let remark =
        if options.earlier.is_some() { spread(&ratios(&measured[1])) } else { row.promise.verdict(to_peer) };
    let [spinney, peer, bare] = measured.map(|values| shown(median(values), row.unit));
    let (to_peer, to_bare) = (shown(to_peer, ""), shown(to_bare, ""));
    println!("| {} | {spinney} | {peer} | {to_peer} | {remark} | {bare} | {to_bare} |", row.name);
    Ok(())
}

/// Formats the least and the greatest of `ratios`.
fn spread(ratios: &[f64]) -> String {
    let [least, greatest] = [f64::min, f64::max].map(|pick| ratios.iter().copied().fold(f64::NAN, pick));
    format!("{least:.2} to {greatest:.2}")
}

/// Formats `value` with about three digits. Returns an empty text if there is no value.
fn shown(value: f64, unit: &str) -> String {
    match value {
        value if value.is_nan() => String::new(),
        value if value >= 1e4 => format!("{:.1}k{unit}", value / 1e3),
        value if value >= 100.0 => format!("{value:.0}{unit}"),
        value if value >= 10.0 => format!("{value:.1}{unit}"),
        value => format!("{value:.2}{unit}"),
    }
}

impl Promise {
    fn verdict(self, ratio: f64) -> String {
        let (reach, is_met) = match self {
            Self::AtLeast(least) => (format!(">= {least}"), ratio >= least),
            Self::AtMost(most) => (format!("<= {most}"), ratio <= most),
            Self::Nothing => return String::new(),
        };
        match is_met {
            _ if ratio.is_nan() => reach,
            true => format!("{reach}, ok"),
            false => format!("{reach}, short"),
        }
    }
}

/// Measures the time, in milliseconds, until the last of many clients gets the event that all wait for.
fn awaited(contestant: &Contestant) -> Result<f64> {
    let clients = waiting(&[contestant.address], WAITING, |_| "/v2/keys/awaited?wait=true".to_owned())?;
    told(clients, contestant.address, "/awaited")
}

/// Measures the memory of an idle watch in KiB.
fn idle_kib(contestant: &Contestant, count: usize) -> Result<f64> {
    let before = contestant.resident_bytes()?;
    let measured = with_idle(contestant, count, Contestant::resident_bytes)?;
    Ok((measured - before) / count as f64 / 1024.0)
}

fn idle_threads(contestant: &Contestant, count: usize) -> Result<f64> {
    with_idle(contestant, count, Contestant::threads)
}

/// Calls `look` while `count` clients wait. Then checks that an event reaches the clients of its key.
fn with_idle(
    contestant: &Contestant,
    count: usize,
    look: impl Fn(&Contestant) -> Result<f64>,
) -> Result<f64> {
    const KEYS: usize = 100;
    let mut waiting =
        waiting(&[contestant.address], count, |n| format!("/v2/keys/idle/{}?wait=true", n % KEYS))?;
    let looked = look(contestant)?;
    Connection::new(contestant.address)?.call(&request("PUT", "/v2/keys/idle/7", "value=now"))?;
    for connection in waiting.iter_mut().skip(7).step_by(KEYS) {
        connection.answer()?;
    }
    Ok(looked)
}

/// Measures the memory of a server with `keys` keys in MiB.
fn memory_mib(contestant: &Contestant, keys: usize) -> Result<f64> {
    fill(contestant.address, keys)?;
    Ok(contestant.resident_bytes()? / f64::from(1 << 20))
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}
