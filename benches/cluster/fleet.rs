//! Rows about a fleet: many clients that wait for one key, behind two proxies or without them.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use crate::shared::launcher::{Launch as _, Process, spinney};
use crate::shared::load::{Connection, is_healthy};
use crate::shared::servers::{Contestant, free_port, own_bytes};
use crate::shared::waiting::{told, waiting};
use crate::table::{Reach, Row, Table, Unit};
use crate::turns::in_turns;
use crate::{Options, Result};

const CLIENTS: usize = 10_000;
const PROXIES: usize = 2;

const FLEET: &str = "10000 clients wait behind 2 proxies: the last has the event; without proxies";
const KEY: &str = "/fleet";

/// A running `spinney proxy`. Dropping this ends it.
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

pub(crate) fn measure(options: &Options, scratch: &Path, table: &mut Table) -> Result<()> {
    if !options.wants(FLEET) {
        return Ok(());
    }
    let member = Contestant::spinney(&scratch.join("fleet"))?;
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
        Ok([told(clients, member.address, KEY)?, connections, member_bytes / CLIENTS as f64, each])
    };
    let direct = || {
        let alone = member.own_bytes()?;
        let clients = clients(&[member.address])?;
        let each = (member.own_bytes()? - alone) / CLIENTS as f64;
        let connections = connections()?;
        Ok([told(clients, member.address, KEY)?, connections, each, each])
    };
    // Memory counts in the first round only: later ones use what the allocator has kept.
    let [behind, direct] = in_turns(options.rounds, [Box::new(behind), Box::new(direct)])?;
    let names = [
        FLEET,
        "the same: connections of the member",
        "the same: memory of the member, a client",
        "the same: memory of the proxies, a client",
    ];
    let units = [Unit::Milliseconds, Unit::Plain, Unit::Bytes, Unit::Bytes];
    for (((what, unit), spinney), limit) in names.into_iter().zip(units).zip(behind).zip(direct) {
        let [spinney, limit] = match unit {
            Unit::Bytes => [spinney.worst(), limit.worst()],
            _ => [spinney, limit],
        };
        table.add(Row { what: what.to_owned(), unit, spinney, limit: Some(limit), reach: Reach::ToCompare });
    }
    Ok(())
}
