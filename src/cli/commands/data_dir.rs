//! `--data-dir` of `get`, `ls`, `set` and `rm`: runs a request on the data directory of a stopped server or
//! application.
//!
//! The functions take the requests of the HTTP client, and return the response that a server would send, so
//! the commands print both in the same way. They cannot call the server's code, because a build with only the
//! feature `client` lacks that code. `tests/cli/data_dir.rs` compares the two implementations.

use std::path::Path;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

use crate::base::model::ids::Timestamp;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::cli::client::{
    ClientError, ErrorBody, GetRequest, KeysResponse, PutRequest, RemoveRequest, ResponseNode,
};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, explain};
use crate::cli::ownership;
use crate::cli::secrets::SecretMask;
use crate::cli::transfer::backend::directory;
use crate::compat::key_encoding::{to_tree, to_wire};
use crate::compat::url::clean_path;
use crate::error::Error;
use crate::store::{Store, Transaction};

/// The global flags that work without a server.
const OFFLINE_FLAGS: [&str; 4] = ["output", "message", "reveal", "no-verify"];

/// Fails if one of the four commands has both `--data-dir` and a global flag that needs a server. Environment
/// variables do not count, because they are usually set for a whole session.
pub(crate) fn refuse_connection_flags(program: &Command, matches: &ArgMatches) -> Result<(), CommandFailure> {
    let Some(("get" | "ls" | "set" | "rm", flags)) = matches.subcommand() else { return Ok(()) };
    if !flags.contains_id("data_dir") {
        return Ok(());
    }

    for global in program.get_arguments() {
        if let Some(name) = global.get_long()
            && !OFFLINE_FLAGS.contains(&name)
            && matches.value_source(global.get_id().as_str()) == Some(ValueSource::CommandLine)
        {
            return Err(CommandFailure::plain(format_args!(
                "--{name} needs a server; omit it, or --data-dir"
            )));
        }
    }
    Ok(())
}

/// Reads a key or a directory, without changing any file.
pub(super) fn get(path: &Path, request: &GetRequest<'_>) -> Result<KeysResponse, CommandFailure> {
    let store = directory::open_read_only(path)?;
    let key = parse_key(request.key)?;
    let found = match request.at {
        Some(index) => store
            .get_at(&key, index)
            .and_then(|node| node.ok_or(Error::KeyNotFound { key, index: index.into() })),
        None => store.get(key),
    };

    let node = listing(&found.map_err(failure)?, request.recursive, store.now());
    let index = request.at.unwrap_or(store.index().get());
    Ok(KeysResponse { action: "get".to_owned(), node, prev_node: None, has_hidden: false, index })
}

/// Writes a value, with the TTL and the comparisons of `request`.
pub(super) fn set(
    context: &CommandContext,
    path: &Path,
    request: &PutRequest<'_>,
) -> Result<KeysResponse, CommandFailure> {
    let store = open_for_writing(path)?;
    let transaction = store.txn().put(parse_key(request.key)?, |mut put| {
        if request.ttl > 0 {
            put = put.ttl(Duration::from_secs(request.ttl.unsigned_abs()));
        }
        if !request.prev_value.is_empty() {
            put = put.if_value(request.prev_value);
        }
        if request.prev_index > 0 {
            put = put.if_index(request.prev_index);
        }
        put.value(request.value.unwrap_or_default())
    });
    commit(context, &store, request.key, transaction)
}

/// Removes a key or a directory.
pub(super) fn remove(
    context: &CommandContext,
    path: &Path,
    request: &RemoveRequest<'_>,
) -> Result<KeysResponse, CommandFailure> {
    let store = open_for_writing(path)?;
    let transaction = store.txn().remove(parse_key(request.key)?, |mut delete| {
        // As in etcd, a compare-and-delete removes only a file, even with `--dir` or `--recursive`.
        let compares = !request.prev_value.is_empty() || request.prev_index > 0;
        if request.dir && !compares {
            delete = delete.dir();
        }
        if request.recursive && !compares {
            delete = delete.recursive();
        }
        if !request.prev_value.is_empty() {
            delete = delete.if_value(request.prev_value);
        }
        if request.prev_index > 0 {
            delete = delete.if_index(request.prev_index);
        }
        delete
    });
    commit(context, &store, request.key, transaction)
}

fn open_for_writing(path: &Path) -> Result<Store, CommandFailure> {
    ownership::check_existing(path)?;
    directory::open_with(path, "write to", |path| {
        // Opening for writing would create a store at a mistyped path, so first check that there is one.
        Store::open_read_only(path)?.close();
        directory::open(path)
    })
}

/// Commits a transaction of one operation on `key`, with `--message` as its note. Redacts secrets in the result.
fn commit(
    context: &CommandContext,
    store: &Store,
    key: &[u8],
    transaction: Transaction<'_>,
) -> Result<KeysResponse, CommandFailure> {
    let key = parse_key(key)?;
    let mask = SecretMask::of_store(context, store, &key);
    let changes = transaction.note(context.message().unwrap_or_default()).commit().map_err(|error| {
        let mut error = client_error(&error);
        mask.redact_comparison(&key, &mut error);
        CommandFailure::server(&error)
    })?;

    let change = changes.first().expect("an operation that succeeds makes a change");
    let mut response = KeysResponse {
        action: change.action.to_string(),
        node: response_node(&change.node, change.time),
        prev_node: change.prev_node.as_ref().map(|node| response_node(node, change.time)),
        has_hidden: false,
        index: change.index().get(),
    };
    mask.redact_write(&mut response);
    Ok(response)
}

fn parse_key(argument: &[u8]) -> Result<Key, CommandFailure> {
    let text = to_tree(&clean_path(argument)).into_owned();
    Key::parse(&text).map_err(|reason| failure(Error::InvalidKey { text, reason }))
}

/// Converts `node` with its children, or with all its descendants. Hidden nodes are left out.
fn listing(node: &Node, recursive: bool, now: Timestamp) -> ResponseNode {
    let mut children: Vec<_> = node.children().collect();
    children.sort_by_key(|&child| to_wire(child.name()));
    let convert = |child| if recursive { listing(child, true, now) } else { response_node(child, now) };
    ResponseNode { nodes: children.into_iter().map(convert).collect(), ..response_node(node, now) }
}

/// Converts `node` without its children.
fn response_node(node: &Node, now: Timestamp) -> ResponseNode {
    let seconds_left = node.ttl_at(now).unwrap_or_default().as_millis().div_ceil(1000);
    ResponseNode {
        key: if node.key().is_root() { String::new() } else { text(&to_wire(node.key())) },
        dir: node.is_dir(),
        value: text(node.value()),
        is_value_lossy: str::from_utf8(node.value()).is_err(),
        created_index: node.created().get(),
        modified_index: node.modified().get(),
        expiration: node.deadline().map(|deadline| deadline.to_string()),
        ttl: seconds_left.try_into().unwrap_or(i64::MAX),
        is_secret: node.is_secret(),
        ..ResponseNode::default()
    }
}

/// Replaces each byte that is not valid UTF-8, as a server does. `from_utf8_lossy` would merge some of them.
fn text(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    text
}

fn failure(error: Error) -> CommandFailure {
    CommandFailure::server(&client_error(&error))
}

/// Gives an error about the stored keys etcd's code, and any other error the store's message.
fn client_error(error: &Error) -> ClientError {
    match (error.code(), error.message(), error.index()) {
        (Some(code), Some(message), Some(index)) => {
            let cause = text(&to_wire(error.cause()));
            ClientError::Refused(ErrorBody { code, message: message.to_owned(), cause, index: index.get() })
        }
        _ => ClientError::Message(explain(error)),
    }
}
