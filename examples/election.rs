//! Three members of a cluster elect a leader for their own work. When the leader resigns, the next candidate
//! takes over.
//!
//! ```text
//!   cargo run --example election
//! ```

use std::error::Error;
use std::path::Path;
use std::thread;

use spinney::Store;

fn main() -> Result<(), Box<dyn Error>> {
    let root = std::env::temp_dir().join(format!("spinney-election-{}", std::process::id()));
    let result = run(&root);
    std::fs::remove_dir_all(&root)?;
    result
}

fn run(root: &Path) -> Result<(), Box<dyn Error>> {
    let member = |name: &str| Store::builder().dir(root.join(name)).member(name).listen("127.0.0.1:0");
    let first = member("n1").open()?;
    let address = first.cluster().ok_or("a store that listens is a member")?.address().to_string();
    let second = member("n2").join(&address).open()?;
    let third = member("n3").join(&address).open()?;

    // Any member can observe who leads. The stream of leaders ends when its store is closed.
    let mut leaders = third.election("/leader").leaders()?;
    let observer = thread::spawn(move || {
        while let Some(leader) = leaders.recv() {
            println!("n3 sees: {}", leader.map_or("no leader".to_owned(), |leader| leader.value + " leads"));
        }
    });

    // All three members campaign. Each waits until it leads, does its work, and then resigns.
    let mut candidates = Vec::new();
    for (name, store) in [("n1", &first), ("n2", &second), ("n3", &third)] {
        let store = store.clone();
        candidates.push(thread::spawn(move || -> Result<(), spinney::Error> {
            let lock = store.election("/leader").campaign(name).wait()?;
            println!("{name} leads with token {}", lock.token());
            store.txn().check_held(&lock).set("/work", format!("done by {name}")).commit()?;
            println!("{name} leaves");
            lock.release().wait()
        }));
    }
    for candidate in candidates {
        candidate.join().map_err(|_| "a candidate failed")??;
    }

    println!("the work is {}", third.get_latest("/work")?.text().unwrap_or_default());
    drop((first, second, third));
    observer.join().map_err(|_| "the observer failed".into())
}
