//! Rules of v3 in the tree that a flat map cannot show: paths, moves, limits and stored bytes.

use spinney::Timestamp;
use spinney::internals::codec;
use spinney::internals::tree::v3::{self, Action, CommandOutput, Error, KeyRange, Op, PARTS_MAX, Txn};
use spinney::internals::tree::{
    Check, Command, Delete, Expect, Facts, NodeImages, Operation, PutCommand, PutMode, Transaction, Tree,
    Value,
};

use crate::support::hex;
use crate::support::v3::{delete, put, txn_of};

pub(super) fn run(tree: &mut Tree, command: impl Into<v3::Command>) -> Result<CommandOutput, Error> {
    let output = tree.apply_v3(Timestamp::new(0), command.into(), &mut Vec::new());
    tree.update_derived(usize::MAX);
    output
}

fn branches(success: impl IntoIterator<Item = Op>, failure: impl IntoIterator<Item = Op>) -> Txn {
    Txn { compares: Vec::new(), success: Vec::from_iter(success), failure: Vec::from_iter(failure) }
}

fn enabled() -> Tree {
    let mut tree = Tree::new();
    run(&mut tree, Action::Enable).unwrap();
    tree
}

fn directory(tree: &mut Tree, path: &str, mode: PutMode, ttl_ms: Option<u64>) {
    let put = PutCommand {
        key: path.parse().unwrap(),
        mode,
        value: Value::default(),
        ttl_ms,
        dir: true,
        refresh: false,
        omits_value: false,
        facts: Facts::DATA,
    };
    tree.apply(Timestamp::new(0), Command::Put(put), &mut Vec::new()).unwrap();
}

fn paths(tree: &Tree) -> Vec<&str> {
    tree.root().descendants_with_hidden().map(|node| node.key().as_str()).collect()
}

#[test]
fn keys_have_these_paths() {
    for (key, path) in [
        (&b"/app/port"[..], "/app/port"),
        (b"/dns/_tcp/x", "/dns/_tcp/x"),
        (b"traefik/http/x", "/~/traefik/http/x"),
        (b"/routes/", "/routes/_%"),
        (b"/a//b", "/a/_%/b"),
        (b"/a/\xff", "/a/_%ff"),
        (b"/~", "/_%7e"),
        (b"/_spinney/x", "/_%5f7370696e6e6579/x"),
    ] {
        assert_eq!(v3::path_of(key).unwrap(), path);
        assert_eq!(v3::key_of(path).as_deref(), Some(key));
    }
    for path in
        ["/", "/~", "/_spinney/auth/enabled", "/_%value", "/~/_%value", "/~/_%/a", "/_%61", "/_%FF", "/_%2f"]
    {
        assert_eq!(v3::key_of(path), None, "{path}");
    }
}

#[test]
fn a_file_moves_into_a_directory_and_back() {
    let (mut tree, mut effects) = (enabled(), Vec::new());
    for op in [put("/a", "1"), put("/a/b/c", "2"), delete("/a/b/c")] {
        tree.apply_v3(Timestamp::new(0), txn_of([op]).into(), &mut effects).unwrap();
    }
    let seen =
        effects.iter().map(|one| format!("{} {} {}", one.change.action, one.change.key(), one.revision));
    let expected = [
        "set /a 2",
        "delete /a 0",
        "create /a/_%value 0",
        "set /a/b/c 3",
        "delete /a/b/c 4",
        "delete /a 0",
        "create /a 0",
    ];
    assert_eq!(seen.collect::<Vec<_>>(), expected);
    assert_eq!(paths(&tree), ["/a"]);
}

#[test]
fn directories_of_the_library_and_those_with_a_ttl_stay() {
    let mut tree = enabled();
    directory(&mut tree, "/library", PutMode::Create, None);
    run(&mut tree, txn_of([put("/library/v3/x", ""), put("/ttl/x", ""), put("/v3/x", "")])).unwrap();
    directory(&mut tree, "/ttl", PutMode::Update, Some(1_000));
    run(&mut tree, txn_of([Op::Delete(KeyRange::prefix("/"))])).unwrap();
    assert_eq!(paths(&tree), ["/library", "/ttl"]);

    // A put removes the TTL of a file, but not that of its directory.
    run(&mut tree, txn_of([put("/ttl", ""), put("/ttl/x", "")])).unwrap();
    let revision = tree.revision();
    tree.apply(Timestamp::new(1_000), Command::Expire, &mut Vec::new()).unwrap();
    assert_eq!((paths(&tree), tree.revision()), (vec!["/library"], revision + 1));
}

fn set(path: &str) -> PutCommand {
    PutCommand {
        key: path.parse().unwrap(),
        mode: PutMode::Set,
        value: Value::default(),
        ttl_ms: None,
        dir: false,
        refresh: false,
        omits_value: false,
        facts: Facts::DATA,
    }
}

#[test]
fn a_file_without_a_key_does_not_move() {
    let mut tree = enabled();
    run(&mut tree, txn_of([put("a", "")])).unwrap();
    tree.apply(Timestamp::new(0), Command::Put(set("/~/_%value")), &mut Vec::new()).unwrap();
    run(&mut tree, txn_of([delete("a")])).unwrap();
    assert_eq!(paths(&tree), ["/~", "/~/_%value"]);
}

/// Without the put, the history would take the new key for one that existed before.
#[test]
fn a_put_has_the_revision_even_if_its_transaction_removes_the_directory() {
    let (mut tree, mut effects) = (enabled(), Vec::new());
    run(&mut tree, txn_of([put("/d/old", "")])).unwrap();
    for (directory, revisions) in [("/d", [3, 3]), ("/without_old_keys", [0, 0])] {
        let remove = Delete { key: directory.parse().unwrap(), dir: true, recursive: true, condition: None };
        let operations = vec![Operation::Put(set(&format!("{directory}/new"))), Operation::Delete(remove)];
        let command = Command::Transaction(Transaction::of(operations));
        tree.apply(Timestamp::new(0), command, &mut effects).unwrap();
        assert_eq!(effects.drain(..).map(|effect| effect.revision).collect::<Vec<_>>(), revisions);
    }
    assert_eq!(tree.revision(), 3);
}

#[test]
fn the_deepest_key_has_space_for_its_own_value() {
    let (mut tree, deepest) = (enabled(), vec!["a"; PARTS_MAX].join("/"));
    directory(&mut tree, v3::path_of(deepest.as_bytes()).unwrap().as_str(), PutMode::Create, None);
    run(&mut tree, txn_of([put(&deepest, "1")])).unwrap();
    assert_eq!(v3::range(tree.root(), &KeyRange::prefix("a")).count(), 1);
    assert_eq!(run(&mut tree, txn_of([put("/b", ""), put(deepest + "/a", "")])), Err(Error::TooDeep));
    assert_eq!((v3::get(tree.root(), b"/b"), tree.revision()), (None, 2));
}

/// This would run for hours if the search for the first key took the square of the bound's length.
#[test]
fn a_huge_bound_is_no_burden() {
    let mut tree = enabled();
    run(&mut tree, txn_of([put("--/a", ""), put("z", "")])).unwrap();
    assert_eq!(v3::range(tree.root(), &KeyRange::new(vec![b'-'; 300_000], [0])).count(), 2);
}

#[test]
fn a_write_is_stale_if_a_check_fails_or_it_takes_other_branches() {
    let mut tree = enabled();
    let command = v3::Command::from(txn_of([put("/a", "1")]));
    let checks = vec![Check { key: "/a".parse().unwrap(), expect: Expect::Present }];
    assert_eq!(run(&mut tree, v3::Command { checks, ..command.clone() }), Err(Error::Stale));
    assert_eq!(
        run(&mut tree, v3::Command { branches: Some(vec![false]), ..command.clone() }),
        Err(Error::Stale)
    );
    assert_eq!(run(&mut tree, v3::Command { branches: Some(vec![true]), ..command }).unwrap().revision, 2);
}

#[test]
fn a_transaction_may_not_write_a_key_twice() {
    let nested = |success, failure| Op::Txn(branches([success], [failure]));
    let a = || put("a", "");
    for ops in [
        [a(), a()],
        [a(), delete("a")],
        [Op::Delete(KeyRange::prefix("a")), put("ab", "")],
        [a(), nested(put("b", ""), a())],
        [nested(delete("a"), delete("b")), nested(a(), a())],
    ] {
        assert_eq!(branches([], ops.clone()).validate(), Err(Error::DuplicateKey), "{ops:?}");
    }
    for ops in [
        [delete("a"), delete("a")],
        [put("b", ""), nested(a(), a())],
        [put("b", ""), nested(a(), delete("a"))],
    ] {
        assert_eq!(branches(ops.clone(), [a()]).validate(), Ok(()), "{ops:?}");
    }
    assert_eq!(branches([a()], [delete("")]).validate(), Err(Error::EmptyKey));
}

#[test]
fn size_and_depth_of_a_transaction_are_limited() {
    let wide = |count| branches(vec![delete("a"); count], []);
    assert_eq!((wide(128).validate(), wide(129).validate()), (Ok(()), Err(Error::TooManyOps)));
    let times = |count, inner| branches(vec![Op::Txn(inner); count], []);
    let [fits, exceeds] = [10, 11].map(|count| times(count, times(40, wide(39))).validate());
    assert_eq!((fits, exceeds), (Ok(()), Err(Error::TooManyOps)));
    let deep = |depth| (0..depth).fold(Txn::default(), |inner, _| branches([Op::Txn(inner)], []));
    assert_eq!((deep(128).validate(), deep(129).validate()), (Ok(()), Err(Error::TooManyOps)));
    // Each member must be able to decode what is valid.
    assert!(codec::decode::<Txn>(&codec::encode(&deep(129))).is_err());
    assert_eq!(codec::decode(&codec::encode(&deep(128))), Ok(deep(128)));
    assert!(run(&mut enabled(), Action::Txn(deep(128))).is_ok());
}

#[test]
#[ignore = "long"]
fn comparisons_look_at_a_million_keys_at_most() {
    let mut tree = enabled();
    run(&mut tree, txn_of((0..10_000).map(|number| put(format!("/{number}"), "")))).unwrap();
    let compare = v3::Compare {
        range: KeyRange::prefix("/"),
        relation: v3::Relation::Equal,
        target: v3::Target::Version(1),
    };
    for (count, expected) in [(100, Ok(true)), (101, Err(Error::TooManyOps))] {
        let txn = Txn { compares: vec![compare.clone(); count], ..Txn::default() };
        assert_eq!(v3::evaluate(tree.root(), &txn).map(|output| output.succeeded), expected);
        assert_eq!(run(&mut tree, Action::Txn(txn)).map(|output| output.succeeded), expected);
    }
}

#[test]
fn a_raised_revision_is_compacted() {
    let (mut tree, mut without) = (enabled(), Tree::new());
    tree.raise_revision(100);
    without.raise_revision(100);
    assert_eq!((tree.revision(), tree.compacted(), without.revision()), (100, 100, 0));
    let read = |revision| v3::evaluate(tree.root(), &branches([Op::Read { revision }], [])).err();
    assert_eq!([99, 100, 101].map(read), [Some(Error::Compacted), None, Some(Error::FutureRevision)]);
}

/// These bytes are in logs and snapshots. A change needs a new version of the format.
#[test]
fn commands_and_images_have_these_bytes() {
    let compare = v3::Compare {
        range: KeyRange::prefix("a"),
        relation: v3::Relation::Less,
        target: v3::Target::Mod(2),
    };
    let success = vec![put("/d/f", "v"), Op::Txn(branches([Op::Read { revision: 0 }], [delete("b")]))];
    let mut tree = Tree::new();
    for (action, bytes) in [
        (Action::Enable, "0700000000"),
        (
            Action::Txn(Txn { compares: vec![compare], success, failure: Vec::new() }),
            "070101016101620202040201042f642f6601017601000300010000010201620000000000",
        ),
        (Action::Renew { id: 1 }, "070302000000"),
        (Action::Compact { revision: 2 }, "070504000000"),
    ] {
        assert_eq!(hex(&codec::encode(&Command::V3(Box::new(action.clone().into())))), bytes);
        run(&mut tree, action).unwrap();
    }
    let leases = (Action::Grant { id: 1, ttl_s: 5 }, Action::Revoke { id: 1, writable: Some(Vec::new()) });
    assert_eq!(hex(&codec::encode(&leases)), "02020504020100");
    let image: Vec<_> = NodeImages::new(tree.root(), 2).map(|chunk| hex(&chunk[1..])).collect();
    assert_eq!(
        image,
        [["00000000000204040200", "0101640101000200000000", "02016601010003017604040200"].concat()]
    );
}
