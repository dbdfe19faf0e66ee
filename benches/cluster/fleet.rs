//! Rows about a fleet: many clients that wait for one key, behind two proxies or without them.

use std::net::SocketAddr;
use std::process::Stdio;

use crate::shared::launcher::{Launch as _, Process, spinney};
use crate::shared::load::{Connection, is_healthy};
use crate::shared::servers::{Contestant, free_port, own_bytes};
use crate::shared::table::{Table, Unit};
use crate::shared::turns::in_turns;
use crate::shared::waiting::{time_fan_out, waiting};
use crate::{Bench, Result, thresholds};

const CLIENTS: usize = 10_000;
const PROXIES: usize = 2;

const KEY: &str = "/fleet";

/// A running `spinney proxy`. Dropping this kills it.
struct Proxy {
    address: SocketAddr,
    process: Process,
}

impl Proxy {
    fn start(member: SocketAddr) -> Result<Self> {
        let address = free_port()?;
        let mut command = spinney();
        command.args(["proxy", "--listen-client-urls", &format!("http://{address}")]);
        command.args(["--endpoints", &format!("http://{member}"), "--proxy-refresh-interval", "0"]);
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).launch();
        let proxy = Self { address, process };
        crate::processes::until("a proxy serves", || is_healthy(address))?;
        Ok(proxy)
    }
}

pub(crate) fn measure(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let member = Contestant::spinney(&bench.scratch.join("fleet"))?;
    let own_sockets = member.sockets()?;
    let connections = || member.sockets().map(|sockets| sockets - own_sockets);
    let proxies = (0..PROXIES).map(|_| Proxy::start(member.address)).collect::<Result<Vec<_>>>()?;
    let addresses: Vec<_> = proxies.iter().map(|proxy| proxy.address).collect();
    let clients = |servers: &[SocketAddr]| -> Result<Vec<Connection>> {
        waiting(servers, CLIENTS, |_| format!("/v2/keys{KEY}?wait=true"))
    };
    let behind = || {
        let (alone, idle) = (member.own_bytes()?, own_bytes(&proxies[0].process)?);
        let clients = clients(&addresses)?;
        let (member_bytes, proxy_bytes) =
            (member.own_bytes()? - alone, own_bytes(&proxies[0].process)? - idle);
        let each = proxy_bytes / (CLIENTS / PROXIES) as f64;
        let connections = connections()?;
        Ok([time_fan_out(clients, member.address, KEY)?, connections, member_bytes / CLIENTS as f64, each])
    };
    let direct = || {
        let alone = member.own_bytes()?;
        let clients = clients(&[member.address])?;
        let each = (member.own_bytes()? - alone) / CLIENTS as f64;
        let connections = connections()?;
        Ok([time_fan_out(clients, member.address, KEY)?, connections, each, each])
    };
    let [[time, sockets, member_bytes, proxy_bytes], [direct_time, direct_sockets, direct_bytes, _]] =
        in_turns(bench.rounds, [Box::new(behind), Box::new(direct)])?;

    let fleet = format!("{CLIENTS} clients of {PROXIES} proxies");
    table
        .add(format!("{fleet}: until the last has the event"), Unit::Milliseconds, &time)
        .baseline("without proxies", &direct_time)
        .threshold(thresholds::EVENT_THROUGH_PROXIES);
    table
        .add(format!("{fleet}: connections of the member"), Unit::Plain, &sockets)
        .baseline("without proxies", &direct_sockets);
    // Only the first round shows the memory, because later ones reuse what the allocator has kept.
    table
        .add(format!("{fleet}: memory of the member per client"), Unit::Bytes, &member_bytes.worst())
        .baseline("without proxies", &direct_bytes.worst());
    table.add(format!("{fleet}: memory of the proxies per client"), Unit::Bytes, &proxy_bytes.worst());
    Ok(())
}
