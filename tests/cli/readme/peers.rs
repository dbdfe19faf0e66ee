fn main() -> Result<(), spinney::Error> {
    let store = spinney::Store::from_env().wait()?;         // or Store::builder(), with options in code
    store.set(format!("/peers/{}", store.name()), "up")?;   // returns when a quorum has fsynced it
    for peer in store.watch_entries::<String>("/peers")?.into_iter().flatten() {
        println!("{} has joined", peer.name);
    }
    Ok(())
}
