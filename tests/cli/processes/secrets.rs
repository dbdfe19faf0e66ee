//! Change of the secret that the members share.

use std::thread;
use std::time::Duration;

use super::cluster::Cluster;
use super::load::{Ending, Load};
use crate::support::{directory, now};

/// Maximum time without an acknowledged write. While one member restarts, a pause of another one causes an election.
const GAP_MAX: Duration = Duration::from_secs(3);

/// Number of acknowledged writes to wait for after each restart.
const PROGRESS: usize = 50;

/// Returns the longest time without an acknowledged write, until the load ends.
fn longest_gap(load: &Load) -> Duration {
    let (mut longest, mut before, mut changed) = (Duration::ZERO, 0, now());
    while load.is_running() {
        let acknowledged = load.acknowledged.load(std::sync::atomic::Ordering::Relaxed);
        if acknowledged != before {
            (before, changed) = (acknowledged, now());
        }
        longest = longest.max(changed.elapsed());
        thread::sleep(Duration::from_millis(1));
    }
    longest
}

#[test]
#[ignore = "long"]
fn a_new_secret_replaces_the_old_one_without_a_gap_in_writes() {
    let directory = directory();
    let (old_text, new_text) = ("the first secret of them all", "the next one,\nwith a line break");
    let file = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, format!("{text}\n")).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let (old, new) = (file("old", old_text), file("new", new_text));
    let mut cluster = Cluster::prepared(3, &[]);
    (0..3).for_each(|member| cluster.start_with(member, "new", &["--peer-secret-file", &old]));
    cluster.wait_until_healthy();

    let load = Load::new(cluster.addresses(), 0);
    let gap = thread::scope(|scope| {
        let ending = Ending(&load);
        let load = &load;
        (0..3).for_each(|client| _ = scope.spawn(move || load.write(client)));
        load.progress(PROGRESS, "at first");
        let gap = scope.spawn(move || longest_gap(load));
        let with_both = ["--peer-secret-file", &new, "--previous-peer-secret-file", &old];
        for flags in [&with_both[..], &with_both[..2]] {
            for member in 0..3 {
                cluster.stop(member);
                cluster.start_with(member, "new", flags);
                cluster.wait_until_no_problems(member);
                load.progress(PROGRESS, "after a restart");
            }
        }
        drop(ending);
        gap.join().unwrap()
    });
    println!("the longest gap was {gap:?}");
    assert!(gap < GAP_MAX, "no write for {gap:?}");

    let late = cluster.new_member();
    cluster.start_with(late, "existing", &["--peer-secret-file", &old]);
    assert_eq!(cluster.wait_for_exit(late), Some(1), "the old secret does not count any more");
    for member in 0..4 {
        let said = cluster.said(member);
        assert!(!said.contains(old_text) && !said.contains("the next one"), "{said}");
    }
}
