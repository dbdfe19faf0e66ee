//! Service discovery: each instance registers under a TTL, so the key of a crashed instance expires.

use std::time::Duration;

use spinney::{Action, Event, Store};

/// Time after which an instance that does not renew its key counts as dead.
const TTL: Duration = Duration::from_secs(3);

fn main() -> Result<(), spinney::Error> {
    let store = Store::in_memory();
    let watch = store.watch("/services/api").recursive().start()?;
    let show_next_change = || -> Result<(), spinney::Error> {
        let Event::Change(change) = watch.recv()? else { return Ok(()) };
        let what = match change.action {
            Action::Expire => "has expired",
            Action::Delete => "has left",
            _ => "has registered",
        };
        let instances = store.list("/services/api")?;
        let addresses: Vec<_> = instances.iter().filter_map(|instance| instance.text()).collect();
        println!("{} {what}; the instances are {addresses:?}", change.node.name());
        Ok(())
    };

    // The store renews the key for as long as the registration lives.
    let instance = store.announce("/services/api/a", "10.0.0.1:80", TTL)?;
    show_next_change()?;

    // This simulates an instance that has crashed: nobody renews its key.
    store.put("/services/api/b").value("10.0.0.2:80").ttl(TTL).send()?;
    show_next_change()?;
    show_next_change()?;

    drop(instance);
    show_next_change()
}
