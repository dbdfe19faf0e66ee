fn main() -> Result<(), spinney::Error> {
    let store = spinney::Store::in_memory();
    store.set("/services/db", "10.0.0.2:5432")?;
    let mut services = store.watch_entries::<std::net::SocketAddr>("/services")?;
    for entry in services.recv().unwrap_or_default() {      // each further recv() waits for changes
        match entry.value? {
            Some(address) => println!("{} is at {address}", entry.name),   // prints: db is at 10.0.0.2:5432
            None => println!("{} is gone", entry.name),
        }
    }
    Ok(())
}
