//! Workloads of etcd's v3 API, by gRPC. The counts include the clients, which do very little.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use spinney::Store;
use spinney::http::{Running, Server};

use crate::shared::grpc::{Crowd, field};
use crate::shared::keys::{self, VALUE};
use crate::{Result, counted};

const KEYS: usize = 1_000;
const CALLS: usize = 4_000;
const CLIENTS: usize = 64;
const WATCHERS: usize = 100;

/// Number of writes that the watchers receive.
const EVENTS: usize = 40;

/// Starts a server whose store has all keys.
fn serve(directory: &Path) -> Result<(Running, SocketAddr)> {
    let store = Store::open(directory)?;
    store.enable_v3()?;
    let server = Server::new(store).listen(TcpListener::bind("127.0.0.1:0")?).start()?;
    let address = server.addresses()[0];
    call_all(&mut Crowd::connect(address, CLIENTS, "KV/Put")?, &requests(put))?;
    Ok((server, address))
}

fn key(number: usize) -> Vec<u8> {
    field(1, keys::key(number % KEYS).as_bytes())
}

fn put(number: usize) -> Vec<u8> {
    [key(number), field(2, &VALUE)].concat()
}

fn requests(request: fn(usize) -> Vec<u8>) -> Vec<Vec<u8>> {
    (0..CALLS).map(request).collect()
}

/// Sends all `requests`, one at a time on each connection.
fn call_all(clients: &mut Crowd, requests: &[Vec<u8>]) -> Result<()> {
    let mut unsent = requests.iter();
    (0..CLIENTS).zip(&mut unsent).try_for_each(|(client, request)| clients.send(client, request))?;

    let mut responses = 0;
    while responses < requests.len() {
        clients.poll(|_| {
            responses += 1;
            unsent.next()
        })?;
    }
    Ok(())
}

fn count_calls(directory: &Path, method: &'static str, request: fn(usize) -> Vec<u8>) -> Result<usize> {
    let (_server, address) = serve(directory)?;
    let mut clients = Crowd::connect(address, CLIENTS, method)?;
    let requests = requests(request);
    call_all(&mut clients, &requests[..KEYS])?;
    counted(|| call_all(&mut clients, &requests))?;
    Ok(CALLS)
}

pub(crate) fn ranges(directory: &Path) -> Result<usize> {
    count_calls(directory, "KV/Range", key)
}

pub(crate) fn puts(directory: &Path) -> Result<usize> {
    count_calls(directory, "KV/Put", put)
}

pub(crate) fn events(directory: &Path) -> Result<usize> {
    let (_server, address) = serve(directory)?;
    let mut watchers = Crowd::connect(address, WATCHERS, "Watch/Watch")?;
    (0..WATCHERS).try_for_each(|watcher| watchers.send(watcher, &field(1, &key(0))))?;
    watchers.wait_for(WATCHERS)?;

    let mut writer = Crowd::connect(address, 1, "KV/Put")?;
    counted(|| {
        for _ in 0..EVENTS {
            writer.send(0, &put(0))?;
            watchers.wait_for(WATCHERS)?;
            writer.wait_for(1)?;
        }
        Ok(())
    })?;
    Ok(EVENTS * WATCHERS)
}
