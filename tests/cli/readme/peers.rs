fn main() -> Result<(), spinney::Error> {
    let store = spinney::Store::from_env().wait()?;
    let peers = store.table::<usize>("/peers")?;
    let join = store.transact(|txn| {                       // no two peers get the same number
        let next = txn.range(&peers, ..)?.count();
        txn.update(&peers, store.name(), |number| *number.get_or_insert(next))
    });
    if let Err(error) = join.wait() {                       // in async code: join.await
        eprintln!("{error}");                               // writes need a quorum, but reads do not
    }
    for peer in peers.watch()?.into_iter().flatten() {
        println!("{} has joined", peer.name);
    }
    Ok(())
}
