use spinney::{Event, Store};

fn main() -> Result<(), spinney::Error> {
    let store = Store::open("data")?;                       // creates the directory
    let watch = store.watch("/app").recursive().start()?;
    store.set("/app/workers", 8)?;                          // returns after the fsync
    if let Event::Change(change) = watch.recv()? {
        println!("{} {}", change.action, change.key());     // prints: set /app/workers
    }
    Ok(())
}
