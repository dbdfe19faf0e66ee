//! Subscriptions on members that are cut off, receive snapshots, or stop.

use std::collections::BTreeMap;

use spinney::locks::Loss;
use spinney::{Error, Event};

use super::model::EntriesModel;
use super::{DIR, HOUR, TIMEOUT, fill};
use crate::support::cluster::start_cluster;
use crate::support::{make_leader, quick_and_long, seeds, wait_until, with_small_sizes};

fn entries_match_the_model_across_a_received_snapshot(count: u64) {
    for seed in seeds(0..count) {
        // In the longer history, the snapshot brings the changes that the member has missed.
        let history = if seed % 2 == 0 { 5 } else { 1000 };
        let cluster = start_cluster(3, move |builder| {
            with_small_sizes(builder).history(history).request_timeout(TIMEOUT)
        });
        let stores = [0, 1, 2].map(|member| cluster.store(member));
        let [writer, follower, absent] = &stores;
        make_leader(writer);

        let mut model = EntriesModel::new(seed, writer.clone());
        stores.iter().for_each(|store| model.subscribe(store));
        model.write(15);
        model.settle();

        // The other members compact their logs while one member is cut off.
        let filler = absent.watch("/filler").start().unwrap();
        cluster.links().each(&[0, 1], &[2]).for_each(|link| link.cut());
        model.write(15);
        for _ in 0..3 {
            for _ in 0..12 {
                writer.set("/filler", vec![0; 30 << 10]).unwrap();
            }
            writer.snapshot().unwrap();
            follower.snapshot().unwrap();
        }
        cluster.links().heal();
        model.settle();
        let is_resync = matches!(filler.recv_timeout(TIMEOUT).unwrap(), Event::Resync(_));
        assert_eq!(is_resync, history == 5, "seed {seed}: the member has received a snapshot");

        model.write(15);
        for store in &stores {
            store.latest().wait().unwrap();
        }
        (0..3).rev().for_each(|member| cluster.stop(member));
        model.finish();
    }
}

quick_and_long!(entries_match_the_model_across_a_received_snapshot, 1, 8);

#[test]
fn a_removed_member_delivers_what_it_has_and_ends_all_subscriptions() {
    let cluster = start_cluster(3, |builder| builder.request_timeout(TIMEOUT));
    make_leader(&cluster.store(0));
    let store = cluster.store(1);
    let member = store.cluster().unwrap();

    let idle = store.watch("/idle").start().unwrap();
    let lagging = store.watch(DIR).recursive().buffer(2).start().unwrap();
    let entries = store.watch_entries::<u64>(DIR).unwrap();
    let settings = store.settings::<BTreeMap<String, u64>>(DIR).start().wait().unwrap();
    let updates = settings.updates();
    let mut leaders = store.election("/leader").leaders().unwrap();
    let lock = store.lock("/lock").ttl(HOUR).acquire().wait().unwrap();
    let contender = store.lock("/lock").ttl(HOUR).acquire();
    let contender = std::thread::spawn(move || contender.wait());
    wait_until("the contender has queued", || store.list("/lock").unwrap().len() == 2);
    let first = store.index().next();
    fill(&store, 20);

    cluster.store(0).cluster().unwrap().remove(member.member_id()).unwrap();
    assert!(idle.recv_timeout(TIMEOUT).unwrap_err().is_disconnected());
    assert!(member.stop_reason().is_some(), "the reason is known when the watch ends");

    assert_eq!(lagging.iter().count(), 20);
    assert_eq!(entries.into_iter().flatten().count(), 20);
    assert_eq!(updates.into_iter().last().unwrap().len(), 20);
    assert!(settings.problem().unwrap().reason.contains("this member has stopped"));
    assert!(leaders.recv_timeout(TIMEOUT).unwrap_err().is_disconnected());
    assert_eq!(lock.lost().wait().unwrap(), Loss::Closed);
    assert!(matches!(contender.join().unwrap(), Err(Error::LeaseLost { loss: Loss::Closed, .. })));

    // Subscriptions that start now get the past, and end, too.
    assert_eq!(store.watch(DIR).recursive().since(first).start().unwrap().iter().count(), 20);
    assert_eq!(store.watch_entries::<u64>(DIR).unwrap().into_iter().flatten().count(), 20);
}
