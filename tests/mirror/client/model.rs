//! Random commands, prefixes and disconnects, with a short history. Each view of the mirror equals the member's at its
//! index, except for renewals, and a copy that follows a watch of the mirror ends with the same content.

use std::collections::BTreeMap;
use std::time::Duration;

use spinney::testing::internals::Proxy;
use spinney::{Event, Index, Key, Node, Store, Transaction, View};

use super::{LONG_TIMEOUT, Member, url};
use crate::support::{Random, quick_and_long, run_seeds_in_parallel, seeds};

const NAMES: [&str; 3] = ["a", "b", "_c"];
const HOUR: Duration = Duration::from_secs(3600);

/// Value and index of files, and `None` for directories. A renewal changes the index, so keys with a TTL have none.
type Content = BTreeMap<Key, Option<File>>;

fn key(random: &mut Random) -> String {
    (0..=random.below(3)).map(|_| format!("/{}", NAMES[random.below(3) as usize])).collect()
}

fn operation<'a>(transaction: Transaction<'a>, member: &Store, random: &mut Random) -> Transaction<'a> {
    let (key, value) = (key(random), random.below(1_000));
    match random.below(10) {
        0 | 1 => transaction.remove(key, |delete| delete.recursive()),
        2 => transaction.put(key, |put| put.dir()),
        3 => transaction.put(key, |put| put.dir().if_exists().ttl(HOUR)),
        4 => transaction.put(key, |put| put.value(value).in_order()),
        5 => transaction.put(key, |put| put.value(value).ttl(HOUR)),
        6 => {
            let root = member.view();
            let leased = root.root().descendants_with_hidden().find(|node| node.deadline().is_some());
            leased.into_iter().fold(transaction, |all, node| {
                all.put(node.key(), |put| put.if_index(node.modified()).ttl(HOUR).refresh())
            })
        }
        _ => transaction.set(key, value),
    }
}

/// Value of a file, and its index unless it has a TTL.
type File = (Vec<u8>, Option<Index>);

fn entry(node: &Node) -> (Key, Option<File>) {
    let index = node.deadline().is_none().then(|| node.modified());
    (node.key().clone(), (!node.is_dir()).then(|| (node.value().to_vec(), index)))
}

fn content(node: Option<&Node>) -> Content {
    node.into_iter().flat_map(|node| node.descendants_with_hidden().chain([node])).map(entry).collect()
}

fn files(mut content: Content) -> Content {
    content.retain(|_, file| file.is_some());
    content
}

fn run(seed: u64, steps: u32) {
    let mut random = Random::new(seed);
    let member = Member::of("n1", Store::builder().history(10).open().unwrap());
    let prefixes: Vec<String> = (0..=random.below(3)).map(|_| key(&mut random)).collect();
    let prefixes = if random.one_in(5) { vec!["/a".to_owned(), "/".to_owned()] } else { prefixes };
    // This test counts connections. A mirror with a single URL would open a second one whenever the first is slow.
    let spare = Proxy::start(member.server.addresses()[0]);
    spare.cut();
    let connector = Store::connector([member.url(), url(spare.address())]).request_timeout(LONG_TIMEOUT);
    let connector = prefixes.iter().fold(connector.history(10), |all, prefix| all.mirror(prefix));
    let mirror = connector.connect().unwrap();
    let watch = mirror.watch(&prefixes[0]).recursive().hidden().buffer(4).start().unwrap();
    let mut copy = Content::new();
    let mut follow = |event: Event| match event {
        Event::Change(change) if change.action.is_removal() => {
            copy.retain(|key, _| key != change.key() && !key.is_below(change.key()));
        }
        Event::Change(change) => copy.extend([entry(&change.node)]),
        Event::Resync(resync) => copy = content(resync.node.as_ref()),
        other => panic!("{other:?}"),
    };

    let mut views = BTreeMap::from([(member.store.index(), member.store.view())]);
    let (mut last, mut connections) = (mirror.index(), member.link.connection_count());
    let mut check = |seen: View, views: &BTreeMap<Index, View>| {
        assert!(
            std::mem::replace(&mut last, seen.index()) <= seen.index(),
            "seed {seed}: the index went back"
        );
        let real = views.get(&seen.index()).unwrap_or_else(|| panic!("seed {seed}: half a transaction"));
        for prefix in &prefixes {
            let [seen, real] = [&seen, real].map(|view| content(view.get(prefix).ok().as_ref()));
            assert_eq!(seen, real, "seed {seed}, {prefix} of {prefixes:?}");
        }
    };
    let write = |random: &mut Random| {
        (0..=random.below(3))
            .fold(member.store.txn(), |all, _| operation(all, &member.store, random))
            .commit()
    };
    for _ in 0..steps {
        let is_cut = random.one_in(25);
        if is_cut {
            member.link.cut();
        }
        for _ in 0..=if is_cut { random.below(30) } else { 0 } {
            drop(write(&mut random));
            views.insert(member.store.index(), member.store.view());
        }
        member.link.heal();
        check(
            if is_cut || random.one_in(3) { mirror.latest().wait().unwrap() } else { mirror.view() },
            &views,
        );
        // A new connection would hide a change that does not fit.
        let before = std::mem::replace(&mut connections, member.link.connection_count());
        assert!(is_cut || before == connections, "seed {seed}: the mirror has left its member");
        if random.one_in(4) {
            std::iter::from_fn(|| watch.try_recv().ok()).for_each(&mut follow);
        }
    }
    check(mirror.latest().wait().unwrap(), &views);

    let wanted = files(content(member.store.get(&prefixes[0]).ok().as_ref()));
    let is_served = || mirror.status().watches.lagging == 0;
    crate::support::wait_until("the watch has caught up", || {
        let was_served = is_served();
        std::iter::from_fn(|| watch.try_recv().ok()).for_each(&mut follow);
        was_served
    });
    assert_eq!(files(copy), wanted, "seed {seed}");
}

fn each_view_equals_that_of_the_member(count: u64) {
    run_seeds_in_parallel(seeds(0..count), |seed| run(seed, 150));
}

quick_and_long!(each_view_equals_that_of_the_member, 6, 120);

#[test]
fn a_transaction_of_several_frames_is_applied_at_once() {
    let member = Member::start();
    let link = Proxy::throttled(member.server.addresses()[0], 2_000_000);
    let mirror = Store::connector([url(link.address())]).request_timeout(LONG_TIMEOUT).connect().unwrap();
    let watch = mirror.watch("/a").recursive().start().unwrap();
    let set = |all, name| Transaction::set(all, format!("/a/{name}"), vec![0; 100_000]);
    (0..5).fold(member.store.txn(), set).commit().unwrap();
    watch.recv_timeout(LONG_TIMEOUT).unwrap();
    assert_eq!(mirror.list("/a").unwrap().len(), 5);
}
