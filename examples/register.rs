//! Service replicas that discover each other: each registers its address, and the others see it join and leave.
//!
//! ```text
//!   cargo run --example register
//! ```

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use spinney::Store;

/// Time after which a replica that has crashed leaves the list.
const TTL: Duration = Duration::from_secs(3);

fn main() -> Result<(), Box<dyn Error>> {
    let store = Store::in_memory();
    let mut changes = store.watch_entries::<SocketAddr>("/services/web")?.into_iter().flatten();
    let mut show_next_change = || -> Result<(), Box<dyn Error>> {
        let replica = changes.next().ok_or("the store has closed")?;
        match replica.value? {
            Some(address) => println!("replica {} is at {address}", replica.name),
            None => println!("replica {} is gone", replica.name),
        }
        Ok(())
    };

    // While a cluster is down, these calls return without their keys, which appear when it is back.
    let first = store.announce("/services/web/1", "10.0.0.1:80", TTL)?;
    let second = store.announce("/services/web/2", "10.0.0.2:80", TTL)?;
    show_next_change()?;
    show_next_change()?;

    drop(second);
    show_next_change()?;

    // This simulates a replica that has crashed: nobody renews its key, so the key expires.
    store.put("/services/web/3").value("10.0.0.3:80").ttl(TTL).send()?;
    show_next_change()?;
    show_next_change()?;

    println!("an operator deletes the wrong key");
    store.delete(first.key())?;
    // The registration notices that its key is gone, and writes it again within a third of the TTL.
    std::thread::sleep(TTL / 2);
    if let Some(address) = store.get_as::<SocketAddr>(first.key())? {
        println!("replica 1 is at {address} again");
    }
    Ok(())
}
