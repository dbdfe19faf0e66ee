//! The tree against etcd's flat map, under writes of v3 and of the library, expiries and restarts.
//!
//! ```text
//!   command ──► tree      restarts from its image now and then
//!           ──► twin      never restarts, decodes each command, and expires in small steps: must stay equal
//!           ──► flat      must give the same responses, keys, revisions and events
//!   effects ──► files     a copy that follows only the changes, as a watcher of the library does
//! ```
//! `SPINNEY_SEED` and `SPINNEY_SEEDS` choose the runs.

mod flat;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::catch_unwind;

use spinney::internals::codec;
use spinney::internals::tree::v3::{self, Action, Error, KeyRange, Op, Txn};
use spinney::internals::tree::{Command, Effect, Tree};
use spinney::{Key, Node, Timestamp};

use super::rules::run;
use crate::model::comparison::reload;
use crate::support::v3::{put, txn_of};
use crate::support::{quick_and_long, seeds};
use flat::{Entry, Flat, FlatResponse, decode, encode, is_in, keys_in, pair};
use steps::{LEASES, Steps};

const STEPS: usize = 150;

fn the_tree_is_a_flat_map(count: u64) {
    for seed in seeds(0..count) {
        assert!(
            catch_unwind(|| World::new(seed).run()).is_ok(),
            "repeat with SPINNEY_SEED={seed} SPINNEY_SEEDS=1"
        );
    }
}

quick_and_long!(the_tree_is_a_flat_map, 2, 100);

/// Directories with several levels of pages, where a seek has to find its way.
fn ranges_of_large_directories_are_in_byte_order(count: u64) {
    for seed in seeds(0..count) {
        let (mut steps, mut tree, mut keys) = (Steps::new(seed), Tree::new(), BTreeSet::new());
        let key = |steps: &mut Steps| {
            let letters =
                (0..1 + steps.random.below(9)).map(|_| b"aab-./0_%\xff"[steps.random.below(10) as usize]);
            letters.collect::<Vec<u8>>()
        };
        run(&mut tree, Action::Enable).unwrap();
        for _ in 0..if seed == 0 { 1_000 } else { 8_000 } {
            let key = key(&mut steps);
            run(&mut tree, txn_of([put(&key, "")])).unwrap();
            keys.insert(key);
        }
        for _ in 0..300 {
            let range = KeyRange::new(key(&mut steps), key(&mut steps));
            let found =
                v3::range(tree.root(), &range).map(|file| v3::key_of(file.key()).unwrap().into_owned());
            let expected = keys.range(range.key.clone()..).take_while(|key| **key < range.end).cloned();
            assert!(found.take(40).eq(expected.take(40)), "seed {seed}: {range:?}");
        }
        assert_eq!(v3::range(tree.root(), &KeyRange::prefix([])).count(), keys.len());
    }
}

quick_and_long!(ranges_of_large_directories_are_in_byte_order, 1, 10);

struct World {
    steps: Steps,
    /// Whether the library writes, too.
    is_mixed: bool,
    now: Timestamp,
    tree: Tree,
    twin: Tree,
    flat: Flat,
    files: BTreeMap<Key, Node>,
}

impl World {
    fn new(seed: u64) -> Self {
        let (tree, twin, files) = (Tree::new(), Tree::new(), BTreeMap::new());
        let now = Timestamp::new(1_000_000);
        Self {
            steps: Steps::new(seed),
            is_mixed: !seed.is_multiple_of(4),
            now,
            tree,
            twin,
            flat: Flat::new(),
            files,
        }
    }

    fn run(mut self) {
        let enable_at = self.steps.random.below(30) as usize;
        for step in 0..STEPS {
            match self.steps.random.below(16) {
                _ if step == enable_at => self.write_v3(Action::Enable),
                0 => self.tree = reload(&self.tree),
                1 => self.pass_time(),
                2..8 if self.is_mixed => self.write_library(),
                _ => {
                    let action = self.steps.action(&self.flat);
                    self.write_v3(action);
                }
            }
            self.compare();
        }
    }

    fn pass_time(&mut self) {
        self.now = Timestamp::new(self.now.get() + 1000 * (1 + self.steps.random.below(2)));
        let mut effects = Vec::new();
        self.tree.apply(self.now, Command::Expire, &mut effects).unwrap();
        // The tree has chosen the order of equal deadlines, which the twin checks.
        for expired in effects.iter().filter(|effect| effect.change.action == spinney::Action::Expire) {
            let node = expired.change.prev_node.as_ref().unwrap();
            if node.deadline().is_some_and(|deadline| deadline <= self.now) {
                self.remove_from_flat(node.key());
            }
        }
        let first = self.tree.root().descendants_with_hidden().filter_map(Node::deadline).min();
        assert!(first.is_none_or(|deadline| deadline > self.now));
        self.follow(&Command::Expire, &effects);
    }

    /// Deletes the keys and ends the leases at and below `path`.
    fn remove_from_flat(&mut self, path: &str) {
        let is_below = |other: &str| format!("{other}/").starts_with(&format!("{path}/"));
        let is_hit =
            |key: &[u8], _: &Entry| is_below(&encode(key)) || format!("{}/_%value", encode(key)) == path;
        self.flat.delete(self.flat.revision + 1, is_hit);
        self.flat.end_leases(|id| is_below(&format!("{}/{id:016x}", v3::LEASES_DIR)));
    }

    /// Runs a command of the library. Other tests check what it does to values; the model derives v3 metadata
    /// and events.
    fn write_library(&mut self) {
        let (command, mut effects) = (self.steps.command(), Vec::new());
        let outcome = self.tree.apply(self.now, command.clone(), &mut effects);
        match &command {
            Command::Delete(delete) if outcome.is_ok() && delete.key.starts_with("/_spinney") => {
                self.remove_from_flat(&delete.key);
            }
            _ => {
                let changes = effects.iter().map(|effect| &effect.change);
                let puts = changes
                    .filter(|change| !change.refresh && !change.action.is_removal() && !change.node.is_dir());
                let written: Vec<_> = puts.filter_map(|change| decode(change.key())).collect();
                let (after, revision) = (keys_in(self.tree.root()), self.flat.revision + 1);
                self.flat.delete(revision, |key, _| !after.contains_key(key));
                for (key, Entry { value, deadline, .. }) in after {
                    if written.contains(&key) {
                        self.flat.put(revision, &key, value, 0, deadline);
                    } else {
                        self.flat.keys.get_mut(&key).unwrap().deadline = deadline;
                    }
                }
            }
        }
        self.follow(&command, &effects);
    }

    fn write_v3(&mut self, action: Action) {
        let (before, index, mut effects) = (self.tree.root().clone(), self.tree.index(), Vec::new());
        let obstacle = |key: &[u8]| {
            let file = self.tree.get("/~").ok().filter(|top| !top.is_dir() && key[0] != b'/');
            let directory =
                self.tree.get(&format!("{}/_%value", encode(key))).ok().filter(|own| own.is_dir());
            file.or(directory).map(|node| Error::Obstructed { key: node.key().clone() })
        };
        let expected = self.flat.apply(self.now.get(), &action, &obstacle);
        let output = self.tree.apply_v3(self.now, action.clone().into(), &mut effects);
        self.tree.update_derived(usize::MAX);
        assert_eq!(output.clone().map(|output| FlatResponse::of(&action, &output)), expected, "{action:?}");
        match &output {
            Ok(output) => assert_eq!(output.revision, self.flat.revision),
            Err(_) => {
                assert!(effects.is_empty() && *self.tree.root() == before && self.tree.index() == index)
            }
        }
        if let Action::Txn(txn) = &action {
            let previewed = v3::preview(before.clone(), index, self.now, txn.clone(), drop);
            assert_eq!(previewed, output.clone().map(|output| (self.tree.root().clone(), output)));
            if txn.writes().next().is_none() && !reads_at_a_revision(txn) {
                assert_eq!(v3::evaluate(&before, txn), output);
            }
            self.check_reach(txn, &before);
        }
        self.check_directories(&before, &effects);
        self.follow(&Command::V3(Box::new(action.into())), &effects);
    }

    /// Checks that a guard runs whenever its node changes.
    fn check_reach(&self, txn: &Txn, before: &Node) {
        let after = self.tree.root();
        for path in before.descendants_with_hidden().chain(after.descendants_with_hidden()).map(Node::key) {
            let [old, new] =
                [before, after].map(|root| spinney::internals::tree::find(root, path, 0.into()).ok());
            assert!(old == new || txn.may_change(path), "{txn:?} has changed {path}");
        }
    }

    /// Checks that a command of v3 has removed only its own directories, and left none that is not needed.
    fn check_directories(&self, before: &Node, effects: &[Effect]) {
        let is_ours = |directory: &Node| {
            v3::metadata(directory) == v3::V3Metadata::MISSING && directory.deadline().is_none()
        };
        for directory in before.descendants_with_hidden().filter(|node| node.is_dir() && !is_ours(node)) {
            let now = self.tree.get(directory.key()).unwrap();
            assert_eq!((now.created(), now.deadline()), (directory.created(), directory.deadline()));
        }
        for deleted in
            effects.iter().filter(|effect| effect.revision != 0 && effect.change.action.is_removal())
        {
            let mut above = std::iter::successors(deleted.change.key().parent(), Key::parent);
            let nearest = above.find_map(|path| self.tree.get(&path).ok()).unwrap();
            let is_needless =
                |node: &Node| !node.is_dir() && node.name() == "_%value" && decode(node.key()).is_some();
            let content: Vec<_> = nearest.descendants_with_hidden().collect();
            let is_left_over = is_ours(nearest) && content.len() <= 1 && content.into_iter().all(is_needless);
            assert!(!is_left_over, "{nearest:?} is left over");
        }
    }

    /// Gives a command to the twin, and its effects to the watchers.
    fn follow(&mut self, command: &Command, effects: &[Effect]) {
        let mut twins = Vec::new();
        self.twin.refine_timers(Timestamp::new(self.now.get() + self.steps.random.below(3_000)), usize::MAX);
        while self.twin.expire_due(self.now, 1, &mut twins) {}
        let _ =
            self.twin.apply_to_nodes(self.now, codec::decode(&codec::encode(command)).unwrap(), &mut twins);
        assert_eq!((self.twin.root(), &twins[..]), (self.tree.root(), effects));

        for Effect { change, .. } in effects {
            self.files.retain(|path, _| !change.action.is_removal() || !path.is_below(change.key()));
            let previous = self.files.remove(change.key());
            assert_eq!(previous, change.prev_node.clone().filter(|node| !node.is_dir()));
            if !change.action.is_removal() && !change.node.is_dir() {
                self.files.insert(change.key().clone(), change.node.clone());
            }
        }
        self.check_events(command, effects);
    }

    fn check_events(&mut self, command: &Command, effects: &[Effect]) {
        let mut events = Vec::new();
        // Whether each key existed before its first event, and after its last.
        let mut existed = BTreeMap::new();
        for Effect { change, removed, revision } in effects.iter().filter(|effect| effect.revision != 0) {
            let one = || vec![decode(change.key()).unwrap()];
            for key in removed.as_ref().map_or_else(one, |all| keys_in(all).into_keys().collect()) {
                let (_, after) =
                    existed.entry((*revision, key.clone())).or_insert((change.prev_node.is_some(), false));
                *after = !change.action.is_removal() && !change.node.is_dir();
                events.push((*revision, key));
            }
        }
        let mut expected = std::mem::take(&mut self.flat.events);
        if let Command::Transaction(_) = command {
            // The library can write a key twice, or delete a new one. The history keeps the net result.
            events = existed
                .into_iter()
                .filter(|(_, (before, after))| *before || *after)
                .map(|(event, _)| event)
                .collect();
            expected.sort();
        }
        assert_eq!(events, expected, "{command:?}");
    }

    fn compare(&mut self) {
        let (root, flat) = (self.tree.root(), &self.flat);
        assert_eq!((self.tree.revision(), self.tree.compacted()), (flat.revision, flat.compacted));
        assert_eq!(keys_in(root), flat.keys);
        let files = root.descendants_with_hidden().filter(|node| !node.is_dir());
        assert_eq!(
            files.map(|file| (file.key().clone(), file.clone())).collect::<BTreeMap<_, _>>(),
            self.files
        );
        assert_eq!(self.tree.file_count(), self.files.len());

        let leases = v3::leases(root).map(|lease| (lease.id, (lease.ttl_s, lease.deadline.get())));
        assert_eq!(leases.collect::<BTreeMap<_, _>>(), flat.leases);
        for &id in LEASES {
            assert_eq!(self.tree.lease_keys(id), flat.keys_of(id));
        }
        for range in [KeyRange::new([0], [0]), self.steps.range(), self.steps.range()] {
            let expected = flat.keys.clone().into_iter().filter(|(key, _)| is_in(&range, key));
            let expected: Vec<_> = expected.collect();
            assert_eq!(v3::range(root, &range).map(pair).collect::<Vec<_>>(), expected, "{range:?}");
            assert_eq!(
                v3::range(root, &range).skip(1).count(),
                expected.len().saturating_sub(1),
                "{range:?}"
            );
            let other = self.steps.range();
            for key in flat.keys.keys() {
                assert_eq!(range.contains(key), is_in(&range, key));
                assert!(
                    !is_in(&other, key)
                        || if is_in(&range, key) { range.overlaps(&other) } else { !range.covers(&other) }
                );
            }
        }
        let key = self.steps.key();
        assert_eq!(v3::path_of(&key).unwrap().as_str(), encode(&key));
    }
}

fn reads_at_a_revision(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Read { revision } => *revision != 0,
        Op::Txn(nested) => reads_at_a_revision(nested),
        Op::Put(_) | Op::Delete(_) => false,
    })
}
