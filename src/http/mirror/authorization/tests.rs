use proptest::prelude::*;

use super::*;
use crate::base::model::ids::{Index, Timestamp};
use crate::engine::mirror::protocol::SentError;
use crate::state::tree::{
    AdvanceIndex, Condition, CreateInOrder, Delete, Operation, PutCommand, PutMode, Transaction, Tree, Value,
};

/// Keys for random commands. The last two contain private-use characters, and would be mistaken for `/app/x`
/// and `/app` if those were decoded as escapes.
const KEYS: [&str; 10] = [
    "/",
    "/app",
    "/app/x",
    "/apple",
    "/other",
    "/other/y",
    "/_spinney",
    "/_spinney/secret",
    "/app\u{10FF2F}x",
    "/\u{10FF61}pp",
];

fn key(path: &str) -> Key {
    Key::parse(path).unwrap()
}

fn put(key: Key, mode: PutMode, value: &str) -> PutCommand {
    PutCommand { key, mode, value: Value::new(value.as_bytes()), ttl_ms: None, dir: false, refresh: false }
}

fn any_key() -> impl Strategy<Value = Key> {
    prop_oneof![Just("/app/x"), prop::sample::select(&KEYS[..])].prop_map(key)
}

fn any_operation() -> impl Strategy<Value = Operation> {
    let guess = || Condition { value: Some(Value::new(*b"one")), index: None };
    (any_key(), 0..7).prop_map(move |(key, kind)| match kind {
        0 => Operation::Put(put(key, PutMode::Set, "new")),
        1 => Operation::Put(put(key, PutMode::Swap(guess()), "new")),
        2 => Operation::Put(PutCommand { ttl_ms: Some(1), refresh: true, ..put(key, PutMode::Update, "") }),
        3 => Operation::CreateInOrder(CreateInOrder {
            directory: key,
            value: Value::default(),
            ttl_ms: None,
            dir: false,
        }),
        _ => Operation::Delete(Delete {
            key,
            dir: true,
            recursive: kind == 4,
            condition: (kind == 5).then(guess),
        }),
    })
}

fn any_command() -> impl Strategy<Value = Command> {
    let expectations = vec![
        Expect::Present,
        Expect::Absent,
        Expect::Value(Value::new(*b"one")),
        Expect::Index(Index::new(1)),
        Expect::Unchanged { since: Index::new(3), nodes: 8 },
    ];
    let check =
        (any_key(), prop::sample::select(expectations)).prop_map(|(key, expect)| Check { key, expect });
    let transaction = (prop::collection::vec(check, 0..2), prop::collection::vec(any_operation(), 0..3))
        .prop_map(|(checks, operations)| Transaction { checks, operations })
        .boxed();
    prop_oneof![
        4 => any_operation().prop_map(Command::from),
        4 => transaction.clone().prop_map(Command::Transaction),
        1 => transaction.prop_map(|transaction| Command::AdvanceIndex(AdvanceIndex { transaction, to: Index::new(99) })),
    ]
}

/// Applies `command` to a tree that contains `/app/x`, `/other/y` and `secret` (a path and a value). Returns
/// the response that a mirror would receive, the changed keys, and the tree's new index.
fn run(command: &Command, secret: (&str, &str)) -> (Result<String, SentError>, Vec<Key>, Index) {
    let mut tree = Tree::new();
    let time = Timestamp::new(1);
    let mut effects = Vec::new();
    for (path, value) in [("/app/x", "one"), ("/other/y", "one"), secret] {
        tree.apply(time, Command::Put(put(key(path), PutMode::Set, value)), &mut Vec::new()).unwrap();
    }
    let result =
        tree.apply(time, command.clone(), &mut effects).map_err(|error| SentError::from(Error::from(error)));
    let changes: Vec<_> = effects.into_iter().map(|effect| effect.change).collect();
    let keys = changes.iter().map(|change| change.key().clone()).collect();
    (result.map(|_| format!("{changes:?}")), keys, tree.index())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// Even for a user with all permissions, nothing of the result depends on the content of `/_spinney`.
    #[test]
    fn no_allowed_command_touches_the_stores_own_directory(command in any_command()) {
        if check_command(&EffectivePermissions::with_patterns(&["/*"], &["/*"]), &command).is_ok() {
            let one = run(&command, ("/_spinney/secret", "one"));
            prop_assert!(!one.1.iter().any(|key| key.starts_with("/_spinney")));
            prop_assert_eq!(&one, &run(&command, ("/_spinney/secret", "two")));
            prop_assert_eq!(&one, &run(&command, ("/_spinney/other/name", "one")));
        }
    }

    #[test]
    fn an_allowed_command_changes_and_shows_only_keys_of_its_user(command in any_command()) {
        if check_command(&EffectivePermissions::with_patterns(&[], &["/app/*"]), &command).is_ok() {
            let one = run(&command, ("/other/y", "one"));
            prop_assert!(one.1.iter().all(|changed| changed == "/app" || changed.is_below(&key("/app"))));
            prop_assert_eq!(one.2.get(), 3 + one.1.len() as u64);
            prop_assert_eq!(&one, &run(&command, ("/other/y", "two")));
            prop_assert_eq!(&one, &run(&command, ("/apple", "one")));
        }
        prop_assert!(check_command(&EffectivePermissions::with_patterns(&["/*"], &[]), &command).is_err());
    }
}

#[test]
fn each_request_needs_its_permission() {
    let permissions = EffectivePermissions::with_patterns(
        &["/app/*", "/exact", "/read/*"],
        &["/app/*", "/exact", "/write/*"],
    );
    let write = |path| Ask::Write(Command::Put(put(key(path), PutMode::Set, "")));
    let remove_all = |path| {
        Ask::Write(Command::Delete(Delete { key: key(path), dir: true, recursive: true, condition: None }))
    };
    let unchanged = |path| {
        let check = Check { key: key(path), expect: Expect::Unchanged { since: Index::new(1), nodes: 1 } };
        Ask::Write(Command::Transaction(Transaction { checks: vec![check], operations: Vec::new() }))
    };
    let kinds: [(&dyn Fn(&'static str) -> Ask, _); 8] = [
        (&write, ["/app", "/exact", "/write"].as_slice()),
        (&remove_all, &["/app", "/write"]),
        (&unchanged, &["/app", "/read", "/write"]),
        (&|path| Ask::Node(key(path)), &["/app", "/exact", "/read"]),
        (&|path| Ask::Revert(key(path), Index::new(1), String::new()), &["/app"]),
        (&|path| Ask::Members(key(path)), &["/app", "/read"]),
        (&|path| Ask::Edits(key(path)), &["/app", "/read"]),
        (&|path| Ask::NodeAt(key(path), Index::new(1)), &["/app", "/read"]),
    ];
    for (ask, allowed) in kinds {
        for path in ["/", "/app", "/apple", "/exact", "/read", "/write", "/_spinney"] {
            assert_eq!(
                check_request(&permissions, &ask(path)).is_ok(),
                allowed.contains(&path),
                "{:?}",
                ask(path)
            );
        }
    }
    assert!(check_request(&permissions, &Ask::Write(Command::Expire)).is_err());
}
