//! Service replicas that discover each other: each registers its address, and the others see it join and leave.
//!
//! ```text
//!   cargo run --example register
//! ```

use std::error::Error;
use std::time::Duration;

use spinney::{Event, Store};

/// Time after which a replica that has crashed leaves the list.
const TTL: Duration = Duration::from_secs(3);

fn main() -> Result<(), Box<dyn Error>> {
    let store = Store::in_memory();
    let observer = store.watch("/services/web").recursive().start()?.on_event(|event| {
        if let Event::Change(change) = event {
            let what = if change.action.is_removal() { "leaves" } else { "comes" };
            println!("replica {} {what}", change.node.name());
        }
    })?;

    // These calls return at once, even while a cluster is down. The keys are written in the background.
    let arrivals = store.watch("/services/web").recursive().start()?;
    let first = store.announce("/services/web/1", "10.0.0.1:80", TTL)?;
    let second = store.announce("/services/web/2", "10.0.0.2:80", TTL)?;
    arrivals.recv()?;
    arrivals.recv()?;
    println!("replicas: {}", addresses(&store)?);

    drop(second);
    println!("an operator deletes the wrong key");
    store.delete(first.key())?;
    // The registration notices that its key is gone, and writes it again within a third of the TTL.
    std::thread::sleep(TTL / 2);
    println!("replicas: {}", addresses(&store)?);
    drop(observer);
    Ok(())
}

fn addresses(store: &Store) -> Result<String, spinney::Error> {
    let replicas = store.list("/services/web")?;
    Ok(replicas.iter().filter_map(|replica| replica.text()).collect::<Vec<_>>().join(", "))
}
