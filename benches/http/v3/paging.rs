//! Rows about reading all keys page by page at a fixed revision, as Kubernetes lists its objects.

use std::net::SocketAddr;
use std::time::Instant;

use super::VALUE;
use crate::contestants::Contestants;
use crate::shared::grpc::{Crowd, field, integer_field};
use crate::shared::servers::Contestant;
use crate::shared::table::{Table, Unit};
use crate::{Bench, Result, thresholds};

/// The numbers of keys. If paging is linear, the second row takes four times as long as the first.
const SIZES: [usize; 2] = [25_000, 100_000];

/// Number of keys in a page, which is the default of Kubernetes.
const PAGE_KEYS: usize = 500;

/// Number of puts in each transaction that fills the store.
const PUTS_PER_TXN: usize = 100;

pub(crate) fn measure(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    for keys in SIZES {
        // Each size needs new servers, because `read_pages` computes the revision from the number of keys.
        let directory = tempfile::tempdir_in(bench.scratch)?;
        let bench = Bench { scratch: directory.path(), ..*bench };
        let servers = Contestants::start(&bench, Contestant::spinney_with_v3)?;
        servers.fill(|server| fill(server, keys))?;

        let title = format!("v3: paging through {keys} keys at a fixed revision");
        let measure = |server| read_pages(server, keys);
        servers.add_rows(table, &title, Unit::Milliseconds, thresholds::V3_PAGING, measure)?;
    }
    Ok(())
}

/// Returns a key that is alone in its directory, which is the worst case for a tree.
fn key(n: usize) -> Vec<u8> {
    format!("/pages/{n:07}/object").into_bytes()
}

/// Writes `keys` keys to a new server. Then overwrites every hundredth, so that the pages need the history.
fn fill(server: SocketAddr, keys: usize) -> Result<()> {
    let put = |n: &usize| field(2, &field(2, &[field(1, &key(*n)), field(2, VALUE)].concat()));
    let written: Vec<usize> = (0..keys).chain((0..keys).step_by(100)).collect();

    let mut client = Crowd::connect(server, 1, "KV/Txn")?;
    for numbers in written.chunks(PUTS_PER_TXN) {
        call(&mut client, &numbers.iter().flat_map(put).collect::<Vec<u8>>())?;
    }
    Ok(())
}

/// Measures the time, in milliseconds, to read all pages at the revision before the keys were overwritten.
fn read_pages(server: SocketAddr, keys: usize) -> Result<f64> {
    // A new store is at revision 1, and each transaction adds one.
    let revision = 1 + keys / PUTS_PER_TXN;
    let other_fields =
        [field(2, b"/pages0"), integer_field(3, PAGE_KEYS), integer_field(4, revision)].concat();
    let mut client = Crowd::connect(server, 1, "KV/Range")?;

    let started = Instant::now();
    let mut start = b"/pages/".to_vec();
    for page in 1..=keys / PAGE_KEYS {
        call(&mut client, &[&*field(1, &start), &other_fields].concat())?;
        start = key(page * PAGE_KEYS - 1);
        start.push(0);
    }
    Ok(started.elapsed().as_secs_f64() * 1000.0)
}

/// Sends `request`, and waits for its response.
fn call(client: &mut Crowd, request: &[u8]) -> Result<()> {
    client.send(0, request)?;
    let mut has_response = false;
    while !has_response {
        client.poll(|_| {
            has_response = true;
            None::<&[u8]>
        })?;
    }
    Ok(())
}
