//! Opens and closes the stores of a [`Deployment`].

use std::net::TcpListener;
use std::time::Duration;
use std::{env, thread};

use spinney::http::{Running, Server};
use spinney::{Error, Store};
use spinney_releases::Deployment;

use super::RUN_TIME_MAX;

/// A mirror waits this long for a server that is down, and then starts from its cache.
const OFFLINE_TIMEOUT: Duration = Duration::from_millis(200);

/// Small segments make a data directory quick to create and to copy.
const SEGMENT_BYTES: u32 = 256 << 10;

pub struct Stores {
    /// The stores that the application uses.
    stores: Vec<Store>,
    /// The server of a mirror.
    server: Option<(Running, Store)>,
    is_online: bool,
}

impl Stores {
    pub fn open(deployment: Deployment, is_online: bool) -> Self {
        let addresses = Vec::from_iter(env::args().skip(1));
        let server = (deployment == Deployment::Mirror && is_online).then(|| serve(&addresses[0]));
        let stores = match deployment {
            Deployment::Standalone => vec![Store::open("data").unwrap()],
            Deployment::Cluster => open_members(&addresses),
            Deployment::Mirror => {
                let connector = Store::connector([format!("http://{}", addresses[0])]).name("mirror");
                let timeout = if is_online { RUN_TIME_MAX } else { OFFLINE_TIMEOUT };
                vec![connector.cache("cache").request_timeout(timeout).connect().unwrap()]
            }
        };

        let stores = Self { stores, server, is_online };
        if is_online {
            stores.catch_up();
        }
        stores
    }

    pub fn all(&self) -> &[Store] {
        &self.stores
    }

    pub fn is_online(&self) -> bool {
        self.is_online
    }

    /// Waits until each store has all committed changes.
    pub fn catch_up(&self) {
        for store in &self.stores {
            store.latest().wait().unwrap();
        }
    }

    /// Waits until each store has the writes that any store has submitted.
    pub fn finish_queued_writes(&self) {
        for store in &self.stores {
            store.put("/barrier").submit().wait().unwrap();
        }
        self.catch_up();
    }

    pub fn snapshot(&self) -> Result<(), Error> {
        match &self.server {
            Some((_, store)) => store.snapshot(),
            None => self.stores.iter().try_for_each(Store::snapshot),
        }
    }
}

impl Drop for Stores {
    fn drop(&mut self) {
        self.stores.iter().for_each(Store::close);
        if let Some((server, store)) = self.server.take() {
            server.stop();
            store.close();
        }
    }
}

fn serve(address: &str) -> (Running, Store) {
    let store = Store::open("data").unwrap();
    (Server::new(store.clone()).listen(TcpListener::bind(address).unwrap()).start().unwrap(), store)
}

fn open_members(addresses: &[String]) -> Vec<Store> {
    let names = ["n1", "n2", "n3"];
    let open = |member: usize| {
        let store = Store::builder()
            .dir(names[member])
            .member(names[member])
            .listen(&addresses[member])
            .peers(names.into_iter().zip(addresses))
            .segment_bytes(SEGMENT_BYTES)
            .value_bytes(16 << 10)
            .transaction_bytes(32 << 10)
            .request_timeout(RUN_TIME_MAX)
            .open()
            .unwrap();
        store.cluster().unwrap().wait_for_leader(RUN_TIME_MAX).unwrap();
        store
    };
    thread::scope(|scope| {
        let threads = [0, 1, 2].map(|member| scope.spawn(move || open(member)));
        threads.map(|thread| thread.join().unwrap()).into()
    })
}
