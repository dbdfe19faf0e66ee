//! A tour of the library: set, get, list, watch, TTL, compare-and-swap, transaction, reopen.

use std::time::Duration;

use spinney::{Action, Error, Event, Store};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;

    // A store keeps its data in a directory, which `open` creates if it is missing.
    let store = Store::open(directory.path())?;

    // Keys are paths. A write creates the directories above its key.
    store.set("/app/name", "spinney")?;
    store.set("/app/port", 8080)?;
    let port: Option<u16> = store.get_as("/app/port")?;
    println!("get    /app/port = {port:?}");
    for node in store.list("/app")? {
        println!("list   {} = {}", node.key(), node.text().unwrap_or("(binary)"));
    }

    // A watch returns each change once, in order. This one covers all keys below /app.
    let watch = store.watch("/app").recursive().start()?;
    store.set("/app/port", 9090)?;
    if let Event::Change(change) = watch.recv()? {
        let before = change.prev_node.as_ref().and_then(|node| node.text());
        println!("watch  {} {}: {:?} -> {:?}", change.action, change.key(), before, change.node.text());
    }

    // A key with a TTL expires by itself, and watchers get an event.
    store.put("/app/session").value("short").ttl(Duration::from_millis(200)).send()?;
    while let Ok(event) = watch.recv() {
        if let Event::Change(change) = event {
            println!("ttl    {} {}", change.action, change.key());
            if change.action == Action::Expire {
                break;
            }
        }
    }

    // Compare-and-swap: the first writer wins. The second receives an error that contains the current value.
    store.put("/app/port").value(9091).if_value(9090).send()?;
    match store.put("/app/port").value(9092).if_value(9090).send() {
        Err(Error::CompareFailed { cause, .. }) => println!("cas    refused: {cause}"),
        other => println!("cas    {other:?}"),
    }

    // A transaction changes several keys, or none of them.
    let changes =
        store.txn().check("/app/port").is(9091).set("/app/port", 80).delete("/app/name").commit()?;
    println!("txn    {} changes up to index {}", changes.len(), store.index());

    // Dropping the last handle closes the store. All acknowledged writes are there when it is opened again.
    drop((watch, store));
    let store = Store::open(directory.path())?;
    println!("reopen /app/port = {:?} at index {}", store.get("/app/port")?.text(), store.index());
    Ok(())
}
