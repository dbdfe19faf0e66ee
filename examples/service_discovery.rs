//! Service discovery: each instance registers with a key that has a TTL, and renews it. The key of a dead
//! instance expires.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use spinney::{Action, Error, Event, Store};

/// Time after which an instance that does not renew its key counts as dead.
const TTL: Duration = Duration::from_millis(400);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let store = Store::in_memory();

    // Clients of the service watch the directory for instances that come and go.
    let watch = store.watch("/services/api").recursive().start()?;
    let watcher = watch.on_event(|event| {
        if let Event::Change(change) = event {
            let what = match change.action {
                Action::Expire => "has expired",
                Action::Delete => "has left",
                _ => "has registered",
            };
            println!("watcher    {} {what}", change.node.name());
        }
    })?;

    let mut instances = Vec::new();
    for (name, address) in [("a", "10.0.0.1:80"), ("b", "10.0.0.2:80"), ("c", "10.0.0.3:80")] {
        instances.push(Instance::start(&store, name, address)?);
    }
    thread::sleep(TTL * 2);
    println!("discovery  {}", addresses(&store)?);

    // One instance dies, so its key expires. Another one leaves and deletes its key.
    instances.remove(1).die();
    instances.remove(1).leave()?;
    thread::sleep(TTL * 2);
    println!("discovery  {}", addresses(&store)?);

    instances.remove(0).leave()?;
    drop(watcher);
    Ok(())
}

/// One instance, with a thread that renews its key.
struct Instance {
    store: Store,
    key: String,
    alive: Arc<AtomicBool>,
    renewal: thread::JoinHandle<()>,
}

impl Instance {
    fn start(store: &Store, name: &str, address: &str) -> Result<Self, Error> {
        let key = format!("/services/api/{name}");
        store.put(&key).value(address).ttl(TTL).if_absent().send()?;
        let alive = Arc::new(AtomicBool::new(true));
        let renewal = {
            let store = store.clone();
            let key = key.clone();
            let alive = Arc::clone(&alive);
            thread::spawn(move || {
                while alive.load(Ordering::Relaxed) {
                    // A refresh renews the TTL without an event for watchers.
                    if store.put(&key).ttl(TTL).refresh().if_exists().send().is_err() {
                        return;
                    }
                    thread::sleep(TTL / 4);
                }
            })
        };
        Ok(Self { store: store.clone(), key, alive, renewal })
    }

    /// Simulates a crash: stops renewing the key, but leaves it to expire.
    fn die(self) {
        self.alive.store(false, Ordering::Relaxed);
        let _ = self.renewal.join();
    }

    /// Shuts down cleanly: stops renewing the key, and deletes it at once.
    fn leave(self) -> Result<(), Error> {
        let store = self.store.clone();
        let key = self.key.clone();
        self.die();
        store.delete(key).map(drop)
    }
}

fn addresses(store: &Store) -> Result<String, Error> {
    let instances = store.list("/services/api")?;
    let addresses: Vec<_> = instances.iter().filter_map(|instance| instance.text()).collect();
    Ok(format!("{} instances: {}", addresses.len(), addresses.join(", ")))
}
