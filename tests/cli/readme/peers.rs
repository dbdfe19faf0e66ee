fn main() -> Result<(), spinney::Error> {
    let store = spinney::Store::from_env().wait()?;
    let peers = store.table::<bool>("/peers")?;
    if let Err(error) = peers.insert(store.name(), &true).wait() {
        eprintln!("{error}");                               // writes need a quorum, but reads do not
    }
    for peer in peers.watch()?.into_iter().flatten() {
        println!("{} has joined", peer.name);
    }
    Ok(())
}
