//! A program for the first version of the library. It uses every public item of that version, with each type of
//! argument that a program is likely to pass, so it stops compiling if the library loses one of them.
//!
//! If this file does not compile, mend the library: `src/former_names.rs` keeps old names beside the new ones.

#![allow(dead_code, reason = "functions that need a disk or a network are only compiled")]
#![allow(deprecated, reason = "former names have to work")]

use std::borrow::{Borrow, Cow};
use std::collections::{BTreeMap, HashMap};
use std::error::Error as StdError;
use std::ffi::OsString;
use std::fmt::{Debug, Display};
use std::fs::File;
use std::hash::Hash;
use std::io::{self, Read, Write};
use std::iter::FusedIterator;
use std::ops::Deref;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvError, RecvTimeoutError, TryRecvError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use spinney::{
    Action, BackupInfo, Builder, Change, CheckBuilder, ClusterId, Delete, Denied, Difference, Durability,
    Error, Event, Identity, Index, IntoValue, KEY_PARTS_MAX, Key, KeyError, LogIndex, LogStatus, LostMember,
    MemberId, Node, Outcome, Pending, Put, RESTORE_INDEX_JUMP, Resync, Status, Store, Subscription, Survivor,
    Term, Timestamp, Transaction, View, WalError, Watch, WatchBuilder, WatchIter, WatchStats,
};

/// Evaluates a closure with each of the values, which differ in type.
macro_rules! each {
    ([$($value:expr),+ $(,)?], |$argument:ident| -> $result:ty $call:block) => {$({
        let $argument = $value;
        let _: $result = $call;
    })+};
}

/// Types for `impl AsRef<str>`.
macro_rules! each_key {
    ($($call:tt)+) => {
        each!(
            ["/a", String::from("/a"), &String::from("/a"), Cow::from("/a"), Arc::<str>::from("/a"),
             Key::root(), &Key::root()],
            $($call)+
        )
    };
}

/// Types for `impl IntoValue`: everything that implements it.
macro_rules! each_value {
    ($($call:tt)+) => {
        each!(
            ["text", String::from("text"), &String::from("text"), b"bytes", *b"bytes", &b"bytes"[..], vec![1, 2],
             &vec![1_u8, 2], &Cow::from(&b"bytes"[..]), Port(80), 8080, true, 'c', 1_f32, 1_f64, 1_i8, 1_i16, 1_i32,
             1_i64, 1_i128, 1_isize, 1_u8, 1_u16, 1_u32, 1_u64, 1_u128, 1_usize],
            $($call)+
        )
    };
}

/// Types for `impl Into<Index>`.
macro_rules! each_index {
    ($($call:tt)+) => { each!([7, 7_u64, Index::new(7)], $($call)+) };
}

/// Types for `impl Into<String>`.
#[cfg(any(feature = "cluster", feature = "http"))]
macro_rules! each_text {
    ($($call:tt)+) => {
        each!(["n1", String::from("n1"), &String::from("n1"), Cow::from("n1"), Box::<str>::from("n1")], $($call)+)
    };
}

/// Types for `impl IntoIterator<Item = impl Into<String>>`.
#[cfg(any(feature = "cluster", feature = "http"))]
macro_rules! each_text_list {
    ($($call:tt)+) => {
        each!(
            [["a:1", "b:1"], vec![String::from("a:1")], &[String::from("a:1")], Some("a:1"), None::<String>,
             ["a"].iter().map(|host| format!("{host}:1"))],
            $($call)+
        )
    };
}

/// Types for `impl AsRef<Path>`.
macro_rules! each_path {
    ($($call:tt)+) => {
        each!(
            ["data", String::from("data"), &String::from("data"), Path::new("data"), PathBuf::from("data"),
             &PathBuf::from("data"), OsString::from("data")],
            $($call)+
        )
    };
}

/// Checks that each of the types implements all of the traits.
macro_rules! implements {
    ($($type:ty),+ : $($bounds:tt)+) => {{
        fn check<T: $($bounds)+>() {}
        $(check::<$type>();)+
    }};
}

/// Declares names for groups of traits.
macro_rules! trait_groups {
    ($($name:ident = $($bounds:path)|+;)+) => {$(
        trait $name: $($bounds +)+ {}
        impl<T: $($bounds +)+> $name for T {}
    )+};
}

trait_groups! {
    Shared = Debug | Send | Sync | Unpin;
    SharedAndUnwindSafe = Shared | UnwindSafe | RefUnwindSafe;
    Value = SharedAndUnwindSafe | Clone | Eq;
    Number = Value | Copy | Default | Ord | Hash | Serialize | DeserializeOwned;
    SharedError = StdError | Shared;
}

#[cfg(feature = "cluster")]
mod cluster;
mod errors;
#[cfg(feature = "http")]
mod http;

#[test]
fn programs_for_the_first_version_compile_and_run() {
    let store = Store::in_memory();
    types_implement_traits();
    numbers();
    keys().unwrap();
    values();
    reads(&store);
    writes(&store);
    transactions(&store);
    removals(&store);
    nodes(&store).unwrap();
    views(&store).unwrap();
    watches(&store).unwrap();
    pending(&store).unwrap();
    status(&store.status());
}

fn types_implement_traits() {
    implements!(Index, LogIndex, MemberId, Term: Number + Display + From<u64>);
    implements!(ClusterId: Number + Display + From<u128>);
    implements!(Timestamp: Number + From<u64>);
    implements!(Key: Value + Ord + Hash + Display + Serialize + DeserializeOwned);
    implements!(Key: AsRef<str> + Borrow<str> + Deref<Target = str> + PartialEq<str> + for<'a> PartialEq<&'a str>);
    implements!(Key: FromStr<Err = KeyError>);
    implements!(Action: Value + Copy + Display + Hash + Serialize + DeserializeOwned);
    implements!(Denied: Value + Copy + StdError + Hash + Serialize + DeserializeOwned);
    implements!(KeyError: Value + Copy + StdError);
    implements!(Identity: Value + Copy + Display);
    implements!(Durability, WatchStats: Value + Copy + Default);
    implements!(BackupInfo, Change, Difference, Event, LostMember, Node, Resync: Value);
    implements!(LogStatus, Status, View: SharedAndUnwindSafe + Clone);
    implements!(Builder: SharedAndUnwindSafe + Clone + Default);
    implements!(Store: Shared + Clone);
    implements!(Error: SharedError + From<WalError>);
    implements!(WalError: SharedError);
    implements!(Subscription, Survivor: Shared);
    implements!(Watch: Shared + IntoIterator<Item = Event, IntoIter = WatchIter>);
    implements!(&'static Watch: IntoIterator<Item = Event, IntoIter = crossbeam_channel::Iter<'static, Event>>);
    implements!(WatchIter: Shared + Iterator<Item = Event> + FusedIterator);
    implements!(Put<'static>, Delete<'static>, Transaction<'static>: Shared);
    implements!(CheckBuilder<'static>, WatchBuilder<'static>: Shared);
    implements!((), Arc<Change>, Vec<Arc<Change>>: Outcome);
    implements!(Pending<Arc<Change>>: Shared + Future<Output = Result<Arc<Change>, Error>>);
    implements!(Pending<()>: Shared + Future<Output = Result<(), Error>>);
    implements!(Pending<Vec<Arc<Change>>>: Shared + Future<Output = Result<Vec<Arc<Change>>, Error>>);
}

fn numbers() {
    const INDEX: Index = Index::new(1).next();
    const LOG_INDEX: LogIndex = LogIndex::new(1).next().previous();
    const TERM: Term = Term::new(1).next();
    const MEMBER: MemberId = MemberId::new(1);
    const CLUSTER: ClusterId = ClusterId::new(1);
    const TIMESTAMP: Timestamp = Timestamp::new(1_000);
    const NUMBERS: [u64; 5] = [INDEX.get(), LOG_INDEX.get(), TERM.get(), MEMBER.get(), TIMESTAMP.get()];
    const CLUSTER_NUMBER: u128 = CLUSTER.get();
    assert_eq!((NUMBERS, CLUSTER_NUMBER), ([2, 1, 2, 1, 1_000], 1));
    let later: Timestamp = TIMESTAMP.after(Duration::from_secs(1));
    let passed: Duration = later.since(TIMESTAMP);
    assert_eq!(passed, Duration::from_secs(1));

    const PARTS: [&str; KEY_PARTS_MAX] = ["a"; KEY_PARTS_MAX];
    const JUMP: u64 = RESTORE_INDEX_JUMP;
    assert!(Key::parse(&PARTS.join("/")).is_ok() && JUMP > 0);
    let Identity { cluster, member } = Identity { cluster: CLUSTER, member: MEMBER };
    assert_eq!((cluster, member), (CLUSTER, MEMBER));
}

fn keys() -> Result<(), KeyError> {
    let key: Key = Key::root().join("jobs")?.join("7")?;
    assert_eq!(key, Key::parse("jobs/7/")?);
    assert_eq!(key, "/jobs/7".parse::<Key>()?);
    let parent: Option<Key> = key.parent();
    let parent = parent.unwrap_or_else(Key::root);
    let (text, name): (&str, &str) = (key.as_str(), key.name());
    assert_eq!((text, name, parent.as_str()), ("/jobs/7", "7", "/jobs"));
    assert_eq!(key.parts().map(str::len).collect::<Vec<usize>>(), [4, 1]);
    let (is_below, is_root): (bool, bool) = (key.is_below(&parent), key.is_root());
    assert!(is_below && !is_root);
    // A map from keys finds them by text.
    assert!(BTreeMap::from([(key.clone(), 7)]).contains_key("/jobs/7"));
    assert!(HashMap::from([(key, 7)]).contains_key("/jobs/7"));
    for error in [KeyError::Empty, KeyError::EmptyPart, KeyError::DotPart, KeyError::Nul, KeyError::TooDeep] {
        assert!(!error.to_string().is_empty());
    }
    Ok(())
}

/// A value of the program's own.
struct Port(u16);

impl IntoValue for Port {
    fn into_value(self) -> Vec<u8> {
        self.0.into_value()
    }
}

fn values() {
    each_value!(|value| -> Vec<u8> { value.into_value() });
    assert_eq!(Port(80).into_value(), b"80");
}

fn reads(store: &Store) {
    each_key!(|key| -> Result<Node, Error> { store.get(key) });
    each_key!(|key| -> Result<Node, Error> { store.get_latest(key) });
    each_key!(|key| -> Result<Vec<Node>, Error> { store.list(key) });
    let (index, now): (Index, Timestamp) = (store.index(), store.now());
    assert!(index > Index::default() && now > Timestamp::default());
}

fn writes(store: &Store) {
    each_key!(|key| -> Result<Arc<Change>, Error> { store.set(key, "1") });
    each_value!(|value| -> Result<Arc<Change>, Error> { store.set("/a", value) });
    each_key!(|key| -> Result<Arc<Change>, Error> { store.mkdir(key) });
    each_key!(|key| -> Result<Arc<Change>, Error> { store.create_in_order(key, "1") });
    each_value!(|value| -> Result<Arc<Change>, Error> { store.create_in_order("/queue", value) });
    each_key!(|key| -> Put<'_> { store.put(key) });
    each_value!(|value| -> Put<'_> { store.put("/a").value(value) });
    each_value!(|value| -> Put<'_> { store.put("/a").if_value(value) });
    each_index!(|index| -> Put<'_> { store.put("/a").if_index(index) });
    let lock: Put<'_> = store.put("/lock").ttl(Duration::from_secs(5)).if_absent();
    let created: Result<Arc<Change>, Error> = lock.send();
    let renewal: Put<'_> = store.put("/lock").ttl(Duration::from_secs(9)).refresh().if_exists();
    let renewed: Pending<Arc<Change>> = renewal.submit();
    assert!(created.is_ok() && renewed.wait().is_ok());
    let directory: Put<'_> = store.put("/queue").dir().in_order();
    assert!(directory.send().is_ok());
}

fn removals(store: &Store) {
    each_key!(|key| -> Delete<'_> { store.remove(key) });
    each_value!(|value| -> Delete<'_> { store.remove("/a").if_value(value) });
    each_index!(|index| -> Delete<'_> { store.remove("/a").if_index(index) });
    each_key!(|key| -> Result<Arc<Change>, Error> { store.delete(key) });
    let sent: Result<Arc<Change>, Error> = store.remove("/queue").recursive().send();
    let submitted: Pending<Arc<Change>> = store.remove("/a").dir().submit();
    assert!(sent.is_ok() && submitted.wait().is_err());
}

fn transactions(store: &Store) {
    each_key!(|key| -> CheckBuilder<'_> { store.txn().check(key) });
    each_value!(|value| -> Transaction<'_> { store.txn().check("/a").is(value) });
    each_index!(|index| -> Transaction<'_> { store.txn().check("/a").at(index) });
    each_key!(|key| -> Transaction<'_> { store.txn().set(key, "1") });
    each_value!(|value| -> Transaction<'_> { store.txn().set("/a", value) });
    each_key!(|key| -> Transaction<'_> { store.txn().put(key, |put| put.value("1")) });
    each_key!(|key| -> Transaction<'_> { store.txn().put(key, Put::dir) });
    each_key!(|key| -> Transaction<'_> { store.txn().delete(key) });
    each_key!(|key| -> Transaction<'_> { store.txn().remove(key, |delete| delete.if_value("1")) });
    each_key!(|key| -> Transaction<'_> { store.txn().remove(key, Delete::recursive) });
    let txn: Transaction<'_> = store.txn().check("/a").exists().check("/none").absent();
    let committed: Result<Vec<Arc<Change>>, Error> = txn.set("/b", "1").delete("/b").commit();
    let submitted: Pending<Vec<Arc<Change>>> = store.txn().set("/b", "1").submit();
    assert_eq!(committed.map(|changes| changes.len()).ok(), Some(2));
    assert_eq!(submitted.wait().map(|changes| changes.len()).ok(), Some(1));
}

fn nodes(store: &Store) -> Result<(), Error> {
    let change: Arc<Change> = store.put("/app/port").value(80).ttl(Duration::from_secs(9)).send()?;
    let (index, key): (Index, &Key) = (change.index(), change.key());
    let (time, refresh): (Timestamp, bool) = (change.time, change.refresh);
    let (node, previous): (&Node, &Option<Node>) = (&change.node, &change.prev_node);
    assert!(index == node.modified() && key == node.key() && previous.is_none() && !refresh);

    let (created, modified): (Index, Index) = (node.created(), node.modified());
    let (name, text, value): (&str, Option<&str>, &[u8]) = (node.name(), node.text(), node.value());
    let (deadline, ttl): (Option<Timestamp>, Option<Duration>) = (node.deadline(), node.ttl_at(time));
    let (is_dir, is_hidden): (bool, bool) = (node.is_dir(), node.is_hidden());
    assert_eq!((created, name, text, value), (modified, "port", Some("80"), &b"80"[..]));
    assert_eq!((deadline, ttl), (Some(time.after(Duration::from_secs(9))), Some(Duration::from_secs(9))));
    assert!(!is_dir && !is_hidden);
    assert_eq!((node.parse(), node.parse::<u16>()), (Some(80_i64), Some(80)));

    let app = store.get("/app")?;
    let children: Vec<&Node> = app.children().collect();
    let files: Vec<Node> = app.descendants().cloned().collect();
    let all_files: Vec<&str> = app.descendants_with_hidden().map(Node::name).collect();
    assert_eq!((children, files, all_files), (vec![node], vec![node.clone()], vec!["port"]));
    // Threads can share these iterators.
    fn check(_: impl Iterator + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe) {}
    check(app.children());
    check(app.key().parts());

    let word: &'static str = change.action.as_str();
    let is_removal: bool = change.action.is_removal();
    let is_known = match change.action {
        Action::Set | Action::Create | Action::Update | Action::CompareAndSwap => !is_removal,
        Action::Delete | Action::CompareAndDelete | Action::Expire => is_removal,
        _ => false,
    };
    assert!(word == "set" && is_known);
    const IS_REMOVAL: bool = Action::Delete.is_removal();
    const WORD: &str = Action::Delete.as_str();
    assert!(IS_REMOVAL && WORD == "delete");
    Ok(())
}

fn views(store: &Store) -> Result<(), Error> {
    let before: View = store.view();
    store.txn().set("/views/a", "1").set("/views/b", "1").commit()?;
    let middle = store.view();
    store.txn().set("/views/a", "2").delete("/views/b").set("/views/c", "1").commit()?;
    let after = store.view();

    each_key!(|key| -> Result<Node, Error> { after.get(key) });
    each_key!(|key| -> Result<Vec<Node>, Error> { after.list(key) });
    let (index, time, root): (Index, Timestamp, &Node) = (after.index(), after.time(), after.root());
    assert!(index > before.index() && time >= before.time() && root.is_dir());
    let differences: Vec<Difference> = middle.diff(&after);
    let describe = |difference: &Difference| match difference {
        Difference::Added(node) => format!("+{}", node.name()),
        Difference::Removed(node) => format!("-{}", node.name()),
        Difference::Changed { before, after } => format!("{:?}{:?}", before.text(), after.text()),
        _ => String::new(),
    };
    let key: &Key = differences[0].key();
    assert_eq!(key, "/views/a");
    let descriptions: Vec<String> = differences.iter().map(describe).collect();
    assert_eq!(descriptions, [r#"Some("1")Some("2")"#, "-b", "+c"]);
    let added = Difference::Added(store.get("/views/c")?);
    let removed = Difference::Removed(middle.get("/views/b")?);
    let (old, new) = (middle.get("/views/a")?, after.get("/views/a")?);
    assert_eq!(differences, [Difference::Changed { before: old, after: new }, removed, added]);
    Ok(())
}

fn watches(store: &Store) -> Result<(), Box<dyn StdError + Send + Sync>> {
    each_key!(|key| -> WatchBuilder<'_> { store.watch(key) });
    each_index!(|index| -> WatchBuilder<'_> { store.watch("/a").since(index) });
    let from = store.index().next();
    for value in 1..=9 {
        store.set("/watched", value)?;
    }
    let past = || store.watch("/watched").recursive().hidden().buffer(100).since(from);
    let started: Result<Watch, Error> = past().start();
    let watch = started?;
    let key: &Key = watch.key();
    assert_eq!(key, "/watched");

    let received: Result<Event, RecvError> = watch.recv();
    let in_time: Result<Event, RecvTimeoutError> = watch.recv_timeout(Duration::from_secs(5));
    let at_once: Result<Event, TryRecvError> = watch.try_recv();
    let polled: Poll<Option<Event>> = watch.poll_recv(&mut Context::from_waker(Waker::noop()));
    let channel: &Receiver<Event> = watch.receiver();
    assert!(received.is_ok() && in_time.is_ok() && at_once.is_ok() && channel.len() == 5);
    assert!(matches!(polled, Poll::Ready(Some(_))));
    let mut iter: crossbeam_channel::Iter<'_, Event> = watch.iter();
    let event: Option<Event> = iter.next();
    let mut borrowed = (&watch).into_iter();
    assert_eq!(event.map(|event| event.index().next()), borrowed.next().map(|event| event.index()));
    let rest: crossbeam_channel::TryIter<'_, Event> = watch.try_iter();
    assert_eq!(rest.count(), 3);

    let mut owned: WatchIter = past().start()?.into_iter();
    assert_eq!(owned.next().map(|event| event.index()), Some(from));
    let subscribed: io::Result<Subscription> = past().start()?.on_event(|event: Event| event_parts(&event));
    let subscription: Subscription = subscribed?;
    let is_finished: bool = subscription.is_finished();
    assert!(!is_finished);
    Ok(())
}

#[test]
fn a_watch_from_index_1_gets_the_first_changes_with_a_short_history() {
    for history in [0, 1, 3] {
        let store = Store::builder().history(history).open().unwrap();
        let watch = store.watch("/a").since(1).start().unwrap();
        for value in 0..5 {
            store.set("/a", value).unwrap();
            let event = watch.recv_timeout(Duration::from_secs(10)).unwrap();
            assert_eq!(event.change().map(|change| change.node.parse()), Some(Some(value)), "{history}");
        }
        let late = store.watch("/a").since(1).start().unwrap();
        assert!(matches!(late.recv(), Ok(Event::Resync(_))), "{history}");
    }
}

fn event_parts(event: &Event) {
    let (index, change): (Index, Option<&Change>) = (event.index(), event.change());
    match event {
        Event::Change(inner) => assert_eq!(change, Some(Arc::as_ref(inner))),
        Event::Resync(resync) => {
            let Resync { key, missed_from, history_from, index: present, node, .. } = Resync::clone(resync);
            let _: (Key, Option<Node>) = (key, node);
            let _: [Index; 3] = [missed_from, history_from, present];
            assert_eq!(index, present);
        }
        _ => {}
    }
    let _ = |change: Arc<Change>, resync: Arc<Resync>| [Event::Change(change), Event::Resync(resync)];
}

fn pending(store: &Store) -> Result<(), Error> {
    fn wait_for_all<T: Outcome>(writes: impl IntoIterator<Item = Pending<T>>) -> Result<Vec<T>, Error> {
        writes.into_iter().map(Pending::wait).collect()
    }
    let changes: Vec<Arc<Change>> = wait_for_all((0..3).map(|value| store.put("/a").value(value).submit()))?;
    assert_eq!(changes.len(), 3);

    let write = store.put("/a").submit();
    let _: bool = write.is_done();
    let outcome: Result<Result<Arc<Change>, Error>, Pending<Arc<Change>>> =
        write.wait_timeout(Duration::from_secs(9));
    assert!(matches!(outcome, Ok(Ok(_))));
    let (sender, receiver) = std::sync::mpsc::channel::<Result<Vec<Arc<Change>>, Error>>();
    store.txn().set("/a", "1").submit().on_done(move |outcome| _ = sender.send(outcome));
    assert!(receiver.recv().is_ok_and(|outcome| outcome.is_ok()));
    Ok(())
}

async fn awaits(store: &Store) -> Result<(), Error> {
    let change: Arc<Change> = store.put("/a").submit().await?;
    let changes: Vec<Arc<Change>> = store.txn().delete(change.key()).submit().await?;
    let last: &Arc<Change> = &changes[0];
    store.remove(last.key()).submit().await.map(drop)
}

fn status(status: &Status) {
    let Status { cluster, member, index, files, tree_bytes, timers, waiting, watches, log, problems, .. } =
        status;
    let _: (&ClusterId, &MemberId, &Index, &Vec<String>) = (cluster, member, index, problems);
    let _: [&usize; 4] = [files, tree_bytes, timers, waiting];
    let WatchStats { watchers, lagging, resyncs, .. } = *watches;
    let _: (usize, usize, u64) = (watchers, lagging, resyncs);
    let log: &Option<LogStatus> = log;
    if let Some(LogStatus { applied, saved, bytes, is_saving, .. }) = *log {
        let _: (LogIndex, LogIndex, u64, bool) = (applied, saved, bytes, is_saving);
    }
}

type Requests<'a> = (Put<'a>, Delete<'a>, Transaction<'a>, CheckBuilder<'a>, WatchBuilder<'a>);

/// Shortens the lifetime of requests, which the compiler allows for covariant types only.
fn shorten<'a>(requests: Requests<'static>) -> Requests<'a> {
    requests
}

fn opening() -> Result<Store, Error> {
    each_path!(|path| -> Result<Store, Error> { Store::open(path) });
    each_path!(|path| -> Builder { Store::builder().dir(path) });
    let builder: Builder = Store::builder()
        .durability(Durability::Process)
        .durability(Durability::Disk)
        .history(1_000_usize)
        .history_bytes(1_usize << 20)
        .key_bytes(1_usize << 10)
        .value_bytes(1_usize << 20)
        .transaction_bytes(1_usize << 20)
        .tree_bytes(1_usize << 30)
        .log_bytes(1_u64 << 30)
        .segment_bytes(1_u32 << 20)
        .queue_bytes(1_usize << 20);
    builder.open()
}

fn backups(store: &Store, file: &File, reader: &mut dyn Read, writer: &mut dyn Write) -> Result<(), Error> {
    let saved: Result<(), Error> = store.snapshot();
    saved?;
    let mut bytes = Vec::new();
    each!([&mut bytes, file, writer, io::sink()], |backup| -> Result<BackupInfo, Error> {
        store.backup(backup)
    });
    each!([&bytes[..], file, io::Cursor::new(vec![0]), io::empty()], |backup| -> Result<BackupInfo, Error> {
        Store::verify_backup(backup)
    });
    each!([&bytes[..], file, reader], |backup| -> Result<BackupInfo, Error> {
        Store::restore(backup, "data")
    });
    each_path!(|path| -> Result<BackupInfo, Error> { Store::restore(io::empty(), path) });
    each_path!(|path| -> Result<BackupInfo, Error> { Store::verify(path) });
    let BackupInfo { cluster, index, files, .. } = Store::verify("data")?;
    let _: (ClusterId, Index, usize) = (cluster, index, files);
    Ok(())
}

fn recovery() -> Result<BackupInfo, Error> {
    each_path!(|path| -> Result<Survivor, Error> { Store::survivor(path) });
    let survivor = Store::survivor("data")?;
    let Survivor { cluster, member, name, lost, index, files, unconfirmed, is_incomplete, .. } = &survivor;
    let _: (&ClusterId, &MemberId, &String, &Index) = (cluster, member, name, index);
    let _: (&usize, &u64, &bool) = (files, unconfirmed, is_incomplete);
    let lost: &Vec<LostMember> = lost;
    for LostMember { id, name, peer_addresses, is_voter, .. } in lost {
        let _: (&MemberId, &String, &Vec<String>, &bool) = (id, name, peer_addresses, is_voter);
    }
    survivor.recover()
}

#[cfg(feature = "cli")]
fn command_line() -> [std::process::ExitCode; 2] {
    [spinney::cli::run(std::env::args_os()), spinney::cli::run(vec![OsString::from("spinney")])]
}
