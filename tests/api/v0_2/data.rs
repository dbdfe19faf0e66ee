//! Keys, nodes, events and numbers.

use std::borrow::Borrow;
use std::fmt::Display;
use std::hash::Hash;
use std::ops::Deref;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spinney::{
    Action, Change, ClusterId, Error, Event, Index, IntoValue, KEY_PARTS_MAX, Key, KeyError, LogIndex,
    MemberId, Node, Resync, Term, Timestamp,
};

use super::SharedAndUnwindSafe;

#[rustfmt::skip]
mod action_items {
    use super::*;

    implements!(Action: SharedAndUnwindSafe + Copy + Eq + Hash + Serialize + DeserializeOwned + Display);
    variants!(Action { Set, Create, Update, Delete, CompareAndSwap, CompareAndDelete, Expire });
    const fn is_removal(this: Action) -> bool { this.is_removal() }
    const fn as_str(this: Action) -> &'static str { this.as_str() }
}

#[rustfmt::skip]
mod change_items {
    use super::*;

    implements!(Change: SharedAndUnwindSafe + Clone + Eq + Serialize);
    fields!(Change { action: Action, node: Node, prev_node: Option<Node>, time: Timestamp, refresh: bool });
    fn index(this: &Change) -> Index { this.index() }
    fn key(this: &Change) -> &Key { this.key() }
}

#[rustfmt::skip]
mod event_items {
    use super::*;

    implements!(Event: SharedAndUnwindSafe + Clone + Eq);
    variants!(Event { Change(Arc<Change>), Resync(Arc<Resync>) });
    fn index(this: &Event) -> Index { this.index() }
    fn change(this: &Event) -> Option<&Change> { this.change() }
}

implements!(Resync: SharedAndUnwindSafe + Clone + Eq);
fields!(Resync { key: Key, missed_from: Index, history_from: Index, index: Index, node: Option<Node> });

const _: usize = KEY_PARTS_MAX;

#[rustfmt::skip]
mod key_items {
    use super::*;

    implements!(Key: SharedAndUnwindSafe + Clone + Ord + Hash + Deref<Target = str> + Borrow<str>);
    implements!(Key: AsRef<str> + PartialEq<str> + for<'a> PartialEq<&'a str> + Display);
    implements!(Key: FromStr<Err = KeyError> + Serialize + DeserializeOwned);
    fn root() -> Key { Key::root() }
    fn parse(text: &str) -> Result<Key, KeyError> { Key::parse(text) }
    fn as_str(this: &Key) -> &str { this.as_str() }
    fn is_root(this: &Key) -> bool { this.is_root() }
    fn name(this: &Key) -> &str { this.name() }
    fn parent(this: &Key) -> Option<Key> { this.parent() }
    fn join(this: &Key, name: &str) -> Result<Key, KeyError> { this.join(name) }
    fn parts(this: &Key) -> impl Iterator<Item = &str> { this.parts() }
    fn is_below(this: &Key, directory: &Key) -> bool { this.is_below(directory) }
    fn parts_in_a_task(this: &Key) -> impl Send + Sync + Unpin { this.parts() }
}

#[rustfmt::skip]
mod node_items {
    use super::*;

    implements!(Node: SharedAndUnwindSafe + Clone + Eq + Serialize);
    fn key(this: &Node) -> &Key { this.key() }
    fn name(this: &Node) -> &str { this.name() }
    fn value(this: &Node) -> &[u8] { this.value() }
    fn text(this: &Node) -> Option<&str> { this.text() }
    fn parse<T: FromStr>(this: &Node) -> Option<T> { this.parse::<T>() }
    fn deserialize<'de, T: Deserialize<'de>>(this: &'de Node) -> Result<T, Error> { this.deserialize::<T>() }
    fn is_dir(this: &Node) -> bool { this.is_dir() }
    fn is_hidden(this: &Node) -> bool { this.is_hidden() }
    fn created(this: &Node) -> Index { this.created() }
    fn modified(this: &Node) -> Index { this.modified() }
    fn deadline(this: &Node) -> Option<Timestamp> { this.deadline() }
    fn ttl_at(this: &Node, now: Timestamp) -> Option<Duration> { this.ttl_at(now) }
    fn children(this: &Node) -> impl Iterator<Item = &Node> { this.children() }
    fn descendants(this: &Node) -> impl Iterator<Item = &Node> { this.descendants() }
    fn descendants_with_hidden(this: &Node) -> impl Iterator<Item = &Node> { this.descendants_with_hidden() }
    fn children_in_a_task(this: &Node) -> impl Send + Sync + Unpin { this.children() }
}

#[rustfmt::skip]
mod cluster_id_items {
    use super::*;

    implements!(ClusterId: SharedAndUnwindSafe + Copy + Default + Ord + Hash + Serialize + DeserializeOwned);
    implements!(ClusterId: From<u128> + Display);
    const fn new(number: u128) -> ClusterId { ClusterId::new(number) }
    const fn get(this: ClusterId) -> u128 { this.get() }
}

#[rustfmt::skip]
mod index_items {
    use super::*;

    implements!(Index: SharedAndUnwindSafe + IntoValue + Copy + Default + Ord + Hash + Serialize);
    implements!(Index: DeserializeOwned + From<u64> + Display);
    const fn new(number: u64) -> Index { Index::new(number) }
    const fn get(this: Index) -> u64 { this.get() }
    const fn next(this: Index) -> Index { this.next() }
}

#[rustfmt::skip]
mod log_index_items {
    use super::*;

    implements!(LogIndex: SharedAndUnwindSafe + Copy + Default + Ord + Hash + Serialize + DeserializeOwned);
    implements!(LogIndex: From<u64> + Display);
    const fn new(number: u64) -> LogIndex { LogIndex::new(number) }
    const fn get(this: LogIndex) -> u64 { this.get() }
    const fn next(this: LogIndex) -> LogIndex { this.next() }
    const fn previous(this: LogIndex) -> LogIndex { this.previous() }
}

#[rustfmt::skip]
mod member_id_items {
    use super::*;

    implements!(MemberId: SharedAndUnwindSafe + Copy + Default + Ord + Hash + Serialize + DeserializeOwned);
    implements!(MemberId: From<u64> + Display);
    const fn new(number: u64) -> MemberId { MemberId::new(number) }
    const fn get(this: MemberId) -> u64 { this.get() }
}

#[rustfmt::skip]
mod term_items {
    use super::*;

    implements!(Term: SharedAndUnwindSafe + Copy + Default + Ord + Hash + Serialize + DeserializeOwned);
    implements!(Term: From<u64> + Display);
    const fn new(number: u64) -> Term { Term::new(number) }
    const fn get(this: Term) -> u64 { this.get() }
    const fn next(this: Term) -> Term { this.next() }
}

#[rustfmt::skip]
mod timestamp_items {
    use super::*;

    implements!(Timestamp: SharedAndUnwindSafe + Display + Copy + Default + Ord + Hash + Serialize);
    implements!(Timestamp: DeserializeOwned + From<u64> + From<SystemTime>);
    implements!(SystemTime: From<Timestamp>);
    const fn new(number: u64) -> Timestamp { Timestamp::new(number) }
    const fn get(this: Timestamp) -> u64 { this.get() }
    fn after(this: Timestamp, duration: Duration) -> Timestamp { this.after(duration) }
    fn since(this: Timestamp, earlier: Timestamp) -> Duration { this.since(earlier) }
}
