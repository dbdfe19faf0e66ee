//! Rows about reading all keys page by page at a fixed revision, as Kubernetes lists its objects.

use std::net::SocketAddr;
use std::time::Instant;

use super::VALUE;
use super::grpc::{Crowd, field, integer_field};
use crate::Result;
use crate::rows::{Promise, Row};

/// The numbers of keys. If paging is linear, the second row takes four times as long as the first.
pub(super) const SIZES: [usize; 2] = [25_000, 100_000];

/// Number of keys in a page, which is the default of Kubernetes.
const PAGE_KEYS: usize = 500;

/// Number of puts in each transaction that fills the store.
const PUTS_PER_TXN: usize = 100;

pub(super) fn row(keys: usize) -> Row {
    Row {
        name: format!("v3: paging through {keys} keys at a fixed revision"),
        unit: " ms",
        promise: Promise::AtMost(0.5),
        turn: Box::new(move |contestant| read_pages(contestant.address, keys)),
    }
}

/// Returns a key that is alone in its directory, which is the worst case for a tree.
fn key(n: usize) -> Vec<u8> {
    format!("/pages/{n:07}/object").into_bytes()
}

/// Writes `keys` keys to a new server. Then overwrites every hundredth, so that the pages need the history.
pub(super) fn fill(server: SocketAddr, keys: usize) -> Result<()> {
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
    let mut is_answered = false;
    while !is_answered {
        client.turn(|_| {
            is_answered = true;
            None::<&[u8]>
        })?;
    }
    Ok(())
}
