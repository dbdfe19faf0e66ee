//! Uses the crate `etcd-client` with the comma-separated endpoints in the argument, while members fail.
//!
//! Workers raise a counter under a lock until the key `stop` exists. Requests may fail. But the lock has one holder, a
//! watch gets each value once and in order, and the winner of an election stays until it resigns.

use std::cell::Cell;
use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, Error, LockOptions, ProclaimOptions, ResignOptions, Txn, TxnOp, WatchOptions,
};
use tokio::time::sleep;

const TTL_SECONDS: i64 = 60;

/// Backoff before a failed request is retried, and the maximum number of attempts.
const PAUSE: Duration = Duration::from_millis(100);
const ATTEMPTS_MAX: usize = 600;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let endpoints = std::env::args().nth(1).expect("the endpoints are the argument");
    let mut client = Client::connect(endpoints.split(',').collect::<Vec<_>>(), None).await?;
    assert_eq!(client.member_list().await?.members().len(), 3);
    assert_ne!(client.status().await?.leader(), 0);
    let mut leases = [0; 3];
    for lease in &mut leases {
        *lease = client.lease_grant(TTL_SECONDS, None).await?.id();
    }
    let first = client.campaign("election", "first", leases[0]).await?.take_leader().expect("a leader");

    let (is_held, watched) = (Cell::new(false), Cell::new(0));
    let work = async {
        let worker = |lease| work(&client, lease, &is_held);
        let counts = tokio::join!(worker(leases[0]), worker(leases[1]), worker(leases[2]));
        while watched.get() < counts.0.max(counts.1).max(counts.2) {
            sleep(PAUSE).await;
        }
    };
    tokio::select! {
        () = work => println!("the lock was held {} times", watched.get()),
        () = renew(&client, &leases) => {}
        () = watch(&client, first.rev(), &watched) => {}
    }

    let mut observer = retry(&client, async |client| client.observe("election").await).await;
    let mut observe = async |value: &str| {
        let observed = observer.message().await.expect("no member fails now").expect("the stream goes on");
        assert_eq!(observed.kv().map(|leader| leader.value()), Some(value.as_bytes()));
    };
    observe("first").await;
    let options = ProclaimOptions::new().with_leader(first.clone());
    retry(&client, async |client| client.proclaim("still", Some(options.clone())).await).await;
    observe("still").await;
    let options = ResignOptions::new().with_leader(first);
    tokio::join!(
        retry(&client, async |client| client.campaign("election", "second", leases[1]).await),
        retry(&client, async |client| client.resign(Some(options.clone())).await),
    );
    observe("second").await;
    Ok(())
}

/// Raises the counter under the lock until the key `stop` exists. Returns the last value that it has read.
async fn work(client: &Client, lease: i64, is_held: &Cell<bool>) -> i64 {
    loop {
        let options = LockOptions::new().with_lease(lease);
        let lock = retry(client, async |client| client.lock("lock", Some(options.clone())).await).await;
        assert!(!is_held.replace(true), "the lock has two holders");
        let counter = retry(client, async |client| client.get("counter", None).await).await;
        let count = counter.kvs().first().map_or(0, |counter| counter.version());
        // The comparison makes the write idempotent.
        let raise = Txn::new().when([Compare::version("counter", CompareOp::Equal, count)]);
        let raise = raise.and_then([TxnOp::put("counter", (count + 1).to_string(), None)]);
        retry(client, async |client| client.txn(raise.clone()).await).await;
        sleep(Duration::from_millis(5)).await;
        is_held.set(false);
        retry(client, async |client| client.unlock(lock.key()).await).await;
        if retry(client, async |client| client.get("stop", None).await).await.count() > 0 {
            return count;
        }
    }
}

/// Keeps the leases alive. The crate fails for a lease that has ended.
async fn renew(client: &Client, leases: &[i64]) {
    loop {
        for &lease in leases {
            retry(client, async |client| client.lease_keep_alive(lease).await).await;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Counts the events of the counter after `revision`. The crate leaves it to its caller to resume a watch.
async fn watch(client: &Client, mut revision: i64, watched: &Cell<i64>) {
    loop {
        let options = WatchOptions::new().with_start_revision(revision + 1);
        let mut stream =
            retry(client, async |client| client.watch("counter", Some(options.clone())).await).await;
        while let Ok(Some(response)) = stream.message().await {
            assert!(!response.canceled(), "{response:?}");
            for counter in response.events().iter().filter_map(|event| event.kv()) {
                watched.set(watched.get() + 1);
                assert_eq!(counter.value(), watched.get().to_string().as_bytes());
                revision = counter.mod_revision();
            }
        }
    }
}

async fn retry<T>(client: &Client, request: impl AsyncFn(&mut Client) -> Result<T, Error>) -> T {
    let mut attempts = 1;
    loop {
        match request(&mut client.clone()).await {
            Ok(response) => return response,
            Err(error) => assert!(attempts < ATTEMPTS_MAX, "{error}"),
        }
        attempts += 1;
        sleep(PAUSE).await;
    }
}
