//! Checks that a mirror's user has the permissions for its prefixes and its requests.
//!
//! A mirror sends raw tree commands, which can express more than an HTTP request to `/spinney/v1/txn`. Their
//! keys are not escaped, so they could address the store's internal directory `/_spinney`. Every key is
//! therefore checked here, even for a user whose roles allow everything.

use crate::base::model::key::Key;
use crate::compat::key_encoding;
use crate::engine::mirror::protocol::{MirrorCall, Prefixes};
use crate::error::{Error, excerpt};
use crate::http::auth::{Access, EffectivePermissions};
use crate::state::tree::{Check, Command, Expect, Operation, OperationRef, PutMode};
use crate::store::Store;

/// Checks that the user may read every key within `prefixes`. Partial access is refused, because keys that
/// were filtered out would look to the mirror as if they did not exist.
pub(super) fn check_prefixes(permissions: &EffectivePermissions, prefixes: &Prefixes) -> Result<(), Error> {
    prefixes.keys().iter().try_for_each(|prefix| check_key(permissions, prefix, Access::ReadAll))
}

/// Checks that the user may make the request `call`. If the key of a [`MirrorCall::Node`] turns out to be a
/// directory, the caller must also check [`Access::ReadAll`].
pub(super) fn check_request(permissions: &EffectivePermissions, call: &MirrorCall) -> Result<(), Error> {
    match call {
        MirrorCall::Write(command) => check_command(permissions, command),
        MirrorCall::Latest => Ok(()),
        MirrorCall::Node(key) => check_key(permissions, key, Access::Read),
        // A revert also requires read access, because its response contains the old values.
        MirrorCall::Revert(key, ..) => {
            check_key(permissions, key, Access::WriteAll).and(check_key(permissions, key, Access::ReadAll))
        }
        MirrorCall::Edits(key) | MirrorCall::NodeAt(key, _) | MirrorCall::SavedState(key, _) => {
            check_key(permissions, key, Access::ReadAll)
        }
        MirrorCall::Fallback(request) => check_key(permissions, &request.directory, Access::ReadAll),
        MirrorCall::Members(directory) | MirrorCall::Applied(directory, _) => {
            check_key(permissions, directory, Access::ReadAll)
        }
    }
}

/// Keeps the puts in `call` from replacing a directory whose content the user may not write. An entry that is one value then
/// needs only the permission for its own key. A put that already finds a directory stays as it is, and is refused.
pub(super) fn limit_replacements(permissions: &EffectivePermissions, store: &Store, call: &mut MirrorCall) {
    let MirrorCall::Write(Command::Transaction(transaction)) = call else { return };
    for operation in &mut transaction.operations {
        if let Operation::Put(put) = operation
            && put.mode == PutMode::Replace
            && check_key(permissions, &put.key, Access::WriteAll).is_err()
            && !store.get(&put.key).is_ok_and(|node| node.is_dir())
        {
            put.mode = PutMode::Set;
        }
    }
}

/// Checks that the user may read the keys within `prefixes` that `command` renews. These keys may belong to a
/// lease, which would treat an unreadable key as lost, or write it again with an empty value.
pub(super) fn check_renewals(
    permissions: &EffectivePermissions,
    prefixes: &Prefixes,
    command: &Command,
) -> Result<(), Error> {
    for operation in command.operations() {
        if matches!(operation, OperationRef::Put(put) if put.refresh && !put.dir && prefixes.contains(&put.key))
        {
            permissions.check_file(Access::Read, operation.key())?;
        }
    }
    Ok(())
}

fn check_command(permissions: &EffectivePermissions, command: &Command) -> Result<(), Error> {
    match command {
        Command::Expire => return Err(Error::InvalidRequest { reason: "only members expire keys" }),
        Command::EnableGrace | Command::EnablePruning => {
            return Err(Error::InvalidRequest { reason: "only members change the rules of the tree" });
        }
        Command::BeginLineage(_) => {
            return Err(Error::InvalidRequest { reason: "only members begin a cluster" });
        }
        // A v3 command exposes no operations whose keys could be checked here, and cannot carry the condition
        // on the connection's fence key.
        Command::V3(_) => {
            return Err(Error::InvalidRequest { reason: "a mirror cannot write through the v3 API" });
        }
        // Advancing the index affects the whole store, so it requires write access to all keys.
        _ if command.advances_index() => check_key(permissions, &Key::root(), Access::WriteAll)?,
        _ => {}
    }

    for operation in command.operations() {
        let access = if operation.is_recursive() { Access::WriteAll } else { Access::Write };
        check_key(permissions, operation.key(), access)?;
    }

    // Even a transaction without operations takes space in the log, so read-only users may not send one.
    if permissions.check_writer().is_err() {
        return Err(Error::Unauthorized { reason: "the user may not write any key".to_owned() });
    }

    command.checks().iter().try_for_each(|condition| check_condition(permissions, condition))
}

/// Checks that the user may use a condition in a transaction, which requires write or read access to its key.
///
/// Read access is enough, because a condition reveals no more than a read. Guards, which validate edits to a
/// directory, rely on this: they add a condition on the whole directory to a write of a single key.
fn check_condition(permissions: &EffectivePermissions, Check { key, expect }: &Check) -> Result<(), Error> {
    // Such a condition counts the nodes below its key, which for `/` would include the internal `/_spinney`.
    let is_recursive = expect.is_recursive();
    if is_recursive && key.is_root() {
        return Err(Error::InvalidRequest {
            reason: "a mirror can check only directories below `/` for changes",
        });
    }
    let check = |is_write| check_key(permissions, key, Access::new(is_write, is_recursive));
    // An image would let a user who may only write test guesses of all values below its key.
    if matches!(expect, Expect::Content(_)) { check(false) } else { check(true).or_else(|_| check(false)) }
}

/// Checks that the user has `access` to `key`.
///
/// # Errors
///
/// [`Error::Unauthorized`], with the key and the missing permission.
pub(super) fn check_key(permissions: &EffectivePermissions, key: &Key, access: Access) -> Result<(), Error> {
    let refuse = |reason| Err(Error::Unauthorized { reason });
    if key_encoding::is_reserved_key(key) {
        return refuse(format!("{} is reserved for the store itself", key_encoding::RESERVED));
    }

    if permissions.allows_key(access, key) {
        return Ok(());
    }

    let verb = if access.is_write() { "write" } else { "read" };
    let key = excerpt(key);
    if access.is_recursive() {
        let parent_path = key.trim_end_matches('/');
        refuse(format!(
            "the user may not {verb} {key} with all keys below it: grant {parent_path}/* to one of its roles, with --{verb}"
        ))
    } else {
        refuse(format!("the user may not {verb} {key}: grant it to one of its roles, with --{verb}"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::model::ids::{Index, Timestamp};
    use crate::engine::mirror::protocol::SentError;
    use crate::state::tree::{
        AdvanceIndex, Condition, CreateInOrder, Delete, Expect, Facts, Operation, Purpose, PutCommand,
        PutMode, Transaction, Tree, Value,
    };

    /// Keys for random commands. The last two contain private-use characters, and would be mistaken for
    /// `/app/x` and `/app` if those were decoded as escapes.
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
        PutCommand {
            key,
            mode,
            value: Value::new(value.as_bytes()),
            ttl_ms: None,
            dir: false,
            refresh: false,
            omits_value: false,
            facts: Facts::DATA,
        }
    }

    fn any_key() -> impl Strategy<Value = Key> {
        prop_oneof![Just("/app/x"), prop::sample::select(&KEYS[..])].prop_map(key)
    }

    fn any_operation() -> impl Strategy<Value = Operation> {
        let guess = || Condition { value: Some(Value::new(*b"one")), index: None };
        (any_key(), 0..7).prop_map(move |(key, kind)| match kind {
            0 => Operation::Put(put(key, PutMode::Set, "new")),
            1 => Operation::Put(put(key, PutMode::Swap(guess()), "new")),
            2 => {
                Operation::Put(PutCommand { ttl_ms: Some(1), refresh: true, ..put(key, PutMode::Update, "") })
            }
            3 => Operation::CreateInOrder(CreateInOrder {
                directory: key,
                value: Value::default(),
                ttl_ms: None,
                dir: false,
                facts: Facts::DATA,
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
            .prop_map(|(checks, operations)| Transaction { checks, operations, purpose: Purpose::Edit })
            .boxed();
        prop_oneof![
            4 => any_operation().prop_map(Command::from),
            4 => transaction.clone().prop_map(Command::Transaction),
            1 => transaction.prop_map(|transaction| Command::AdvanceIndex(AdvanceIndex { transaction, to: Index::new(99) })),
        ]
    }

    /// Applies `command` to a tree that contains `/app/x`, `/other/y` and `secret` (a path and a value).
    /// Returns the response that a mirror would receive, the changed keys, and the tree's new index.
    fn run(command: &Command, secret: (&str, &str)) -> (Result<String, SentError>, Vec<Key>, Index) {
        let mut tree = Tree::new();
        let time = Timestamp::new(1);
        let mut effects = Vec::new();
        for (path, value) in [("/app/x", "one"), ("/other/y", "one"), secret] {
            tree.apply(time, Command::Put(put(key(path), PutMode::Set, value)), &mut Vec::new()).unwrap();
        }
        let result = tree
            .apply(time, command.clone(), &mut effects)
            .map_err(|error| SentError::from(Error::from(error)));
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
        let write = |path| MirrorCall::Write(Command::Put(put(key(path), PutMode::Set, "")));
        let remove_all = |path| {
            MirrorCall::Write(Command::Delete(Delete {
                key: key(path),
                dir: true,
                recursive: true,
                condition: None,
            }))
        };
        let unchanged = |path| {
            let check =
                Check { key: key(path), expect: Expect::Unchanged { since: Index::new(1), nodes: 1 } };
            MirrorCall::Write(Command::Transaction(Transaction {
                checks: vec![check],
                operations: Vec::new(),
                purpose: Purpose::Edit,
            }))
        };
        let has_content = |path| {
            let dir = crate::base::node::Node::directory(key(path), Index::default(), Index::default(), None);
            let image = crate::state::tree::ContentImage::of(&dir, usize::MAX).unwrap();
            let checks = vec![Check { key: key(path), expect: Expect::Content(image) }];
            MirrorCall::Write(Command::Transaction(Transaction { checks, ..Transaction::default() }))
        };
        let kinds: [(&dyn Fn(&'static str) -> MirrorCall, _); 9] = [
            (&write, ["/app", "/exact", "/write"].as_slice()),
            (&remove_all, &["/app", "/write"]),
            (&unchanged, &["/app", "/read", "/write"]),
            (&has_content, &["/app", "/read"]),
            (&|path| MirrorCall::Node(key(path)), &["/app", "/exact", "/read"]),
            (&|path| MirrorCall::Revert(key(path), Index::new(1), String::new()), &["/app"]),
            (&|path| MirrorCall::Members(key(path)), &["/app", "/read"]),
            (&|path| MirrorCall::Edits(key(path)), &["/app", "/read"]),
            (&|path| MirrorCall::NodeAt(key(path), Index::new(1)), &["/app", "/read"]),
        ];
        for (call, allowed) in kinds {
            for path in ["/", "/app", "/apple", "/exact", "/read", "/write", "/_spinney"] {
                assert_eq!(
                    check_request(&permissions, &call(path)).is_ok(),
                    allowed.contains(&path),
                    "{:?}",
                    call(path)
                );
            }
        }
        assert!(check_request(&permissions, &MirrorCall::Write(Command::Expire)).is_err());
    }
}
