//! Mirrors of a store with etcd's v3 API.

use spinney::internals::tree::v3::{self, V3Metadata};
use spinney::{Error, Event, Store};

use super::Member;
use crate::support::v3::{delete, grant, open, put, put_with_lease, revoke, run, write};
use crate::support::{Random, seeds};

/// Returns path, value and v3 metadata of the files at and below `prefix`, without the store's own.
fn files(store: &Store, prefix: &str) -> Vec<(String, Vec<u8>, V3Metadata)> {
    let top = store.latest().wait().unwrap().get(prefix).ok();
    let nodes = top.iter().flat_map(|top| std::iter::once(top).chain(top.descendants_with_hidden()));
    let files = nodes.filter(|node| !node.is_dir() && !node.key().starts_with("/_spinney"));
    files.map(|file| (file.key().to_string(), file.value().to_vec(), v3::metadata(file))).collect()
}

/// The keys lie below each other, so files move into, out of and above the prefixes.
#[test]
fn mirrors_follow_moves_and_leases_and_have_the_v3_metadata_of_the_member() {
    const KEYS: &[&str] = &["/a", "/a/b", "/a/b/c", "/a/", "/a/d", "a/b"];
    const PREFIXES: [&str; 3] = ["/", "/a", "/a/b"];
    for seed in seeds(0..3) {
        let (member, mut random) = (Member::of("n1", open(Store::builder())), Random::new(seed));
        let (store, mirrors) = (&member.store, PREFIXES.map(|prefix| member.mirror(prefix)));
        let watches = [0, 1, 2].map(|at| mirrors[at].watch(PREFIXES[at]).recursive().start().unwrap());
        run(store, grant(1));
        for step in 0..60 {
            let (key, value) = (KEYS[random.below(KEYS.len() as u64) as usize], step.to_string());
            match random.below(9) {
                0 => drop([run(store, revoke(1)), run(store, grant(1))]),
                1 => drop(mirrors[0].set(key, value)),
                2 | 3 => drop(write(store, put_with_lease(key, value, 1))),
                4..=6 => drop(write(store, delete(key))),
                _ => drop(write(store, put(key, value))),
            }
            for (mirror, prefix) in mirrors.iter().zip(PREFIXES) {
                assert_eq!(files(mirror, prefix), files(store, prefix), "seed {seed}, step {step}, {prefix}");
            }
        }
        for watch in watches {
            let mut events = std::iter::from_fn(|| watch.try_recv().ok());
            assert!(
                events.all(|event| matches!(event, Event::Change(_))),
                "seed {seed}: a change did not fit"
            );
        }
        assert_eq!(files(&member.mirror("/"), "/"), files(store, "/"), "an image has the v3 metadata, too");
    }
}

#[test]
fn a_mirror_has_no_v3_api() {
    let member = Member::of("n1", open(Store::builder()));
    let mirror = member.mirror("/");
    assert!(!mirror.is_v3_enabled());
    assert!(matches!(mirror.enable_v3(), Err(Error::InvalidRequest { .. })));
}
