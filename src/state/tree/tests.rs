//! Regression tests of the tree. More tests are in `tests/api`: a model, scripts, and cases recorded from
//! etcd v2.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::base::model::codec;
use crate::base::model::event::Change;
use crate::base::model::key::KEY_PARTS_MAX;

fn put(path: &str, ttl_ms: Option<u64>, dir: bool) -> PutCommand {
    let key = Key::parse(path).unwrap();
    PutCommand {
        key,
        mode: PutMode::Set,
        value: Value::default(),
        ttl_ms,
        dir,
        refresh: false,
        omits_value: false,
        facts: Facts::DATA,
    }
}

fn apply(tree: &mut Tree, time: u64, command: Command) -> Result<Vec<Effect>, TreeError> {
    let mut effects = Vec::new();
    tree.apply(Timestamp::new(time), command, &mut effects).map(|own| effects.split_off(own))
}

#[test]
fn a_refused_transaction_returns_the_restored_index() {
    let mut tree = Tree::new();
    let operations = vec![Operation::Put(put("/a", None, false)), Operation::Put(put("/a/b", None, false))];
    let refused = apply(&mut tree, 1, Command::Transaction(Transaction::of(operations)));
    let key = Key::parse("/a").unwrap();
    assert_eq!(refused.unwrap_err(), TreeError::NotADirectory { key, index: Index::new(0) });
    assert_eq!(tree.index(), Index::new(0));
}

#[test]
fn a_directory_with_the_longest_ttl_has_no_timer() {
    let mut tree = Tree::new();
    apply(&mut tree, 1, Command::Put(put("/d", None, true))).unwrap();
    let update = PutCommand { mode: PutMode::Update, ..put("/d", Some(u64::MAX), true) };
    apply(&mut tree, 1, Command::Put(update)).unwrap();
    assert_eq!(tree.get("/d").unwrap().deadline(), None);
    assert_eq!((tree.timer_count(), tree.next_wake()), (0, None));
}

#[test]
fn in_order_creation_respects_the_maximum_depth() {
    let mut tree = Tree::new();
    let create = |depth: usize| {
        let directory = Key::parse(&"/d".repeat(depth)).unwrap();
        Command::CreateInOrder(CreateInOrder {
            directory,
            value: Value::default(),
            ttl_ms: None,
            dir: false,
            facts: Facts::DATA,
        })
    };
    assert!(apply(&mut tree, 1, create(KEY_PARTS_MAX - 1)).is_ok());
    let refused = apply(&mut tree, 1, create(KEY_PARTS_MAX)).unwrap_err();
    let key = Key::parse(&"/d".repeat(KEY_PARTS_MAX)).unwrap();
    assert_eq!(refused, TreeError::TooDeep { key, index: Index::new(1) });
}

/// Returns the size of all allocations that hold the keys of `tree`.
fn memory_of_keys(tree: &Tree) -> usize {
    let keys = tree.root().descendants().map(|node| (node.key().as_ptr(), node.key().len()));
    // Keys that share an allocation have the same address. The longest comes last, so the map keeps its
    // length.
    keys.collect::<std::collections::BTreeMap<_, _>>().values().sum()
}

#[test]
fn the_directories_of_a_deep_key_share_its_memory() {
    let mut tree = Tree::new();
    let path = "/abc".repeat(KEY_PARTS_MAX);
    apply(&mut tree, 1, Command::Put(put(&path, None, false))).unwrap();
    let mut loader = Loader::new();
    NodeImages::new(tree.root(), 0).for_each(|chunk| loader.chunk(&chunk[1..]).unwrap());
    let loaded = loader.finish(tree.index(), tree.time());
    for tree in [tree, loaded] {
        let keys = tree.root().descendants().map(Node::key);
        assert!(keys.zip(1..).all(|(key, depth)| **key == path[..4 * depth]));
        assert!(memory_of_keys(&tree) <= 3 * path.len(), "{}", memory_of_keys(&tree));
    }
}

/// Result and changes of one command.
type CommandResult = (Result<usize, TreeError>, Vec<Change>);

fn run(tree: &mut Tree, time: u64, command: Command, budget: Option<usize>) -> CommandResult {
    let time = Timestamp::new(time);
    let mut effects = Vec::new();
    if let Some(budget) = budget {
        let mut count = 0;
        while tree.expire_due(time, budget, &mut effects) {
            assert!(effects.len() - count <= budget);
            count = effects.len();
        }
    }
    let own = tree.apply(time, command, &mut effects);
    (own, effects.into_iter().map(|effect| Change::clone(&effect.change)).collect())
}

proptest! {
    /// Expiry gives the same changes in the same order, whether it runs at once or in steps, and whether
    /// timers were refined before.
    #[test]
    fn expiry_in_steps_gives_the_same_changes(
        commands in vec((0_usize..8, any::<bool>(), 0_u64..600, 0_u64..400), 1..60),
        budget in 1_usize..5,
        ahead in 0_u64..500,
    ) {
        let mut whole = Tree::new();
        let mut parts = Tree::new();
        let mut time = 0;
        for (n, dir, ttl, step) in commands {
            time += step;
            while parts.refine_timers(Timestamp::new(time + ahead), budget) {}
            // Many nodes have the same deadline, and some are below others.
            let path = ["/d", "/d/a", "/d/b", "/d/e", "/d/e/a", "/a", "/b", "/c"][n];
            let command = Command::Put(put(path, Some(ttl / 100 * 100 + 100 - time % 100), dir));
            let expected = run(&mut whole, time, command.clone(), None);
            prop_assert_eq!(run(&mut parts, time, command, Some(budget)), expected);
        }
        let end = time + 2_000;
        let expected = run(&mut whole, end, Command::Expire, None);
        prop_assert_eq!(run(&mut parts, end, Command::Expire, Some(budget)), expected);
        prop_assert_eq!((parts.timer_count(), parts.file_count(), parts.due.len()), (0, whole.file_count(), 0));
    }

    /// A tree gives the same results, and ends with the same path index, whenever that index is built.
    #[test]
    #[ignore = "long"]
    fn the_path_index_can_be_built_at_any_time(
        commands in vec((0..3, 0..40, 0..40), 1..200),
        built_at in 0_u64..220,
    ) {
        let mut early = Tree::new();
        let mut late = Tree::without_path_index();
        for (time, &(directory, name, kind)) in (0..).zip(&commands) {
            if time == built_at {
                late.build_path_index();
            }
            let path = format!("/{directory}/{name}");
            let delete = |path: &str| {
                let key = Key::parse(path).unwrap();
                Command::Delete(Delete { key, dir: true, recursive: true, condition: None })
            };
            let command = match kind {
                0 => delete(&format!("/{directory}")),
                1..5 => delete(&path),
                5..10 => Command::Put(put(&path, Some(20), false)),
                _ => Command::Put(put(&path, None, false)),
            };
            prop_assert_eq!(run(&mut late, time, command.clone(), None), run(&mut early, time, command, None));
        }

        late.build_path_index();
        for (directory, name, _) in commands {
            let path = format!("/{directory}/{name}");
            prop_assert_eq!(late.file(&path), early.root().descendant(&path));
        }
        prop_assert_eq!(late.file_count(), late.root().descendants().filter(|node| !node.is_dir()).count());
    }
}

/// If expiry is interrupted, only some of the due nodes are gone. The next command removes the others before
/// it runs, even if its own time is before their deadline.
#[test]
fn due_nodes_expire_before_the_next_command() {
    let mut tree = Tree::new();
    for n in 0..10 {
        apply(&mut tree, 1, Command::Put(put(&format!("/{n}"), Some(9), false))).unwrap();
    }
    let mut effects = Vec::new();
    assert!(
        tree.expire_due(Timestamp::new(20), 14, &mut effects),
        "ten steps move timers, four remove nodes"
    );
    assert_eq!((effects.len(), tree.file_count(), tree.timer_count()), (4, 6, 6));
    assert_eq!((tree.index(), tree.next_wake()), (Index::new(14), Some(Timestamp::new(20))));
    let own = tree.apply(Timestamp::new(2), Command::Put(put("/9", None, false)), &mut effects).unwrap();
    assert_eq!((own, tree.index(), tree.timer_count()), (10, Index::new(21), 0));
    assert_eq!(effects[own].change.prev_node, None);
}

/// Readers never see part of a deleted directory, although its nodes are removed from the path index in
/// steps. If the same transaction creates one of the keys again, the new node stays in the path index and
/// keeps its timer.
#[test]
fn a_large_directory_disappears_at_once() {
    let key = |path| Key::parse(path).unwrap();
    let time = Timestamp::new(1);
    let again = || put("/d/1/1", Some(7), false);
    let mut expected = Tree::new();
    apply(&mut expected, 1, Command::Put(again())).unwrap();
    for budget in 1..30 {
        let mut tree = Tree::new();
        for n in 0..100 {
            apply(&mut tree, 1, Command::Put(put(&format!("/d/{}/{n}", n % 10), Some(9), false))).unwrap();
        }
        let delete = Delete { key: key("/d"), dir: true, recursive: true, condition: None };
        let operations = vec![Operation::Delete(delete), Operation::Put(again())];
        let transaction = Command::Transaction(Transaction::of(operations));
        tree.apply_to_nodes(time, transaction, &mut Vec::new()).unwrap();
        let mut pauses = 0;
        while tree.update_derived(budget) == 0 {
            pauses += 1;
            let found = (0..100).filter(|n| tree.get(&format!("/d/{}/{n}", n % 10)).is_ok());
            assert_eq!(found.collect::<Vec<_>>(), [1]);
            assert_eq!(tree.file("/d/2/2"), None);
        }
        assert!(pauses >= 100 / budget, "{pauses} pauses");
        assert_eq!(tree.file("/d/1/1").and_then(Node::deadline), Some(Timestamp::new(8)));
        let facts = |tree: &Tree| (tree.file_count(), tree.timer_count(), tree.bytes(), tree.next_wake());
        assert_eq!(facts(&tree), facts(&expected));
    }
}

/// Fields of a serialised node: depth, name, indexes, deadline, and the value of a file.
type WrittenNode<'a> = (u16, &'a str, u64, u64, Option<u64>, Option<codec::Slice<'a>>);

fn file(depth: u16, name: &str) -> WrittenNode<'_> {
    (depth, name, 1, 1, None, Some(codec::Slice(b"")))
}

fn directory(depth: u16, name: &str) -> WrittenNode<'_> {
    (depth, name, 1, 1, None, None)
}

fn load(nodes: &[WrittenNode<'_>]) -> Result<Tree, TreeDecodeError> {
    let mut loader = Loader::new();
    let chunk: Vec<u8> = nodes.iter().flat_map(codec::encode).collect();
    loader.chunk(&chunk)?;
    Ok(loader.finish(Index::new(1), Timestamp::new(1)))
}

#[test]
fn a_serialised_tree_is_loaded() {
    let tree = load(&[directory(1, "a"), file(2, "b"), file(1, "a!")]).unwrap();
    let keys: Vec<&str> = tree.root().descendants().map(|node| node.key().as_str()).collect();
    assert_eq!(keys, ["/a", "/a/b", "/a!"]);
}

#[test]
fn an_image_may_be_as_deep_as_a_key() {
    let nested: Vec<_> = (1..).take(KEY_PARTS_MAX + 1).map(|depth| directory(depth, "d")).collect();
    assert!(load(&nested[..KEY_PARTS_MAX]).is_ok());
    assert!(matches!(load(&nested), Err(TreeDecodeError::Misplaced { .. })));
}

#[test]
fn an_invalid_image_is_refused() {
    let misplaced: &[&[WrittenNode<'_>]] = &[
        &[file(0, "root")],
        &[file(2, "without_parent")],
        &[file(1, "a"), file(2, "below_a_file")],
        &[directory(1, "a"), file(2, "b"), file(4, "too_deep")],
        &[file(1, "twice"), file(1, "twice")],
        &[directory(1, "twice"), file(2, "a"), directory(1, "twice")],
        &[file(1, "b"), file(1, "a")],
        &[file(1, "")],
        &[file(1, "..")],
        &[file(1, "two/parts")],
        &[file(1, "slash/")],
        &[file(1, "/slash")],
        &[file(1, "nul\0")],
    ];
    for nodes in misplaced {
        assert!(matches!(load(nodes), Err(TreeDecodeError::Misplaced { .. })), "{nodes:?}");
    }
    let mut loader = Loader::new();
    let whole = codec::encode(&file(1, "a"));
    assert!(matches!(loader.chunk(&whole[..whole.len() - 1]), Err(TreeDecodeError::Decode(_))));
}
