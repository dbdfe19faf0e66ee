//! The store, its requests and its backups.

use std::fmt::{Debug, Display};
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use spinney::{
    BackupInfo, Builder, Change, CheckBuilder, ClusterId, ClusterRecovery, Delete, Difference, Durability,
    Election, Error, Guard, Identity, Index, IntoValue, Key, Lease, Lock, LockBuilder, LogIndex, LogStatus,
    LostMember, MemberId, Node, Outcome, Pending, Put, RESTORE_INDEX_JUMP, Registration, SettingsBuilder,
    Status, Store, Timestamp, Transaction, View, Waiter, WatchBuilder, WatchStats, WeakStore,
};

use super::{Shared, SharedAndUnwindSafe};

implements!(Durability: SharedAndUnwindSafe + Copy + Default + Eq);
variants!(Durability { Disk, Process });

#[rustfmt::skip]
mod pending_items {
    use super::*;

    implements!(for[T] Pending<T>: Shared);
    implements!(for[T: Outcome] Pending<T>: Future<Output = Result<T, Error>>);
    fn wait<T: Outcome>(this: Pending<T>) -> Result<T, Error> { this.wait() }
    fn wait_timeout<T: Outcome>(this: Pending<T>, timeout: Duration) -> Result<Result<T, Error>, Pending<T>> {
        this.wait_timeout(timeout)
    }
    fn is_done<T: Outcome>(this: &Pending<T>) -> bool { this.is_done() }
    fn on_done<T: Outcome>(this: Pending<T>, callback: impl FnOnce(Result<T, Error>) + Send + 'static) {
        this.on_done(callback)
    }
}

implements!(BackupInfo: SharedAndUnwindSafe + Clone + Eq + Serialize);
fields!(BackupInfo { cluster: ClusterId, index: Index, time: Timestamp, files: usize });

#[rustfmt::skip]
mod builder_items {
    use super::*;

    implements!(Builder: SharedAndUnwindSafe + Clone + Default);
    fn dir(this: Builder, path: impl AsRef<Path>) -> Builder { this.dir(path) }
    fn durability(this: Builder, durability: Durability) -> Builder { this.durability(durability) }
    fn history(this: Builder, changes: usize) -> Builder { this.history(changes) }
    fn history_bytes(this: Builder, bytes: usize) -> Builder { this.history_bytes(bytes) }
    fn key_bytes(this: Builder, bytes: usize) -> Builder { this.key_bytes(bytes) }
    fn value_bytes(this: Builder, bytes: usize) -> Builder { this.value_bytes(bytes) }
    fn transaction_bytes(this: Builder, bytes: usize) -> Builder { this.transaction_bytes(bytes) }
    fn tree_bytes(this: Builder, bytes: usize) -> Builder { this.tree_bytes(bytes) }
    fn log_bytes(this: Builder, bytes: u64) -> Builder { this.log_bytes(bytes) }
    fn segment_bytes(this: Builder, bytes: u32) -> Builder { this.segment_bytes(bytes) }
    fn queue_bytes(this: Builder, bytes: usize) -> Builder { this.queue_bytes(bytes) }
    fn open(this: Builder) -> Result<Store, Error> { this.open() }
}

#[rustfmt::skip]
mod check_builder_items {
    use super::*;

    implements!(for['a] CheckBuilder<'a>: Shared);
    fn is<'a>(this: CheckBuilder<'a>, expected: impl IntoValue) -> Transaction<'a> { this.is(expected) }
    fn at<'a>(this: CheckBuilder<'a>, index: impl Into<Index>) -> Transaction<'a> { this.at(index) }
    fn exists<'a>(this: CheckBuilder<'a>) -> Transaction<'a> { this.exists() }
    fn absent<'a>(this: CheckBuilder<'a>) -> Transaction<'a> { this.absent() }
}

#[rustfmt::skip]
mod cluster_recovery_items {
    use super::*;

    implements!(ClusterRecovery: Shared);
    fields!(ClusterRecovery {
        cluster: ClusterId,
        member: MemberId,
        name: String,
        lost: Vec<LostMember>,
        index: Index,
        files: usize,
        unconfirmed: u64,
        is_incomplete: bool,
    });
    fn recover(this: ClusterRecovery) -> Result<BackupInfo, Error> { this.recover() }
    fn former_name(this: spinney::Survivor) -> ClusterRecovery { this }
}

#[rustfmt::skip]
mod delete_items {
    use super::*;

    implements!(for['a] Delete<'a>: Shared);
    fn dir<'a>(this: Delete<'a>) -> Delete<'a> { this.dir() }
    fn recursive<'a>(this: Delete<'a>) -> Delete<'a> { this.recursive() }
    fn if_value<'a>(this: Delete<'a>, expected: impl IntoValue) -> Delete<'a> { this.if_value(expected) }
    fn if_index<'a>(this: Delete<'a>, expected: impl Into<Index>) -> Delete<'a> { this.if_index(expected) }
    fn send<'a>(this: Delete<'a>) -> Result<Arc<Change>, Error> { this.send() }
    fn submit<'a>(this: Delete<'a>) -> Pending<Arc<Change>> { this.submit() }
}

#[rustfmt::skip]
mod difference_items {
    use super::*;

    implements!(Difference: SharedAndUnwindSafe + Clone + Eq);
    variants!(Difference { Added(Node), Removed(Node), Changed { before: Node, after: Node } });
    fn key(this: &Difference) -> &Key { this.key() }
}

implements!(LogStatus: SharedAndUnwindSafe + Clone + Serialize);
fields!(LogStatus { bytes: u64, applied: LogIndex, saved: LogIndex, is_saving: bool });

implements!(LostMember: SharedAndUnwindSafe + Clone + Eq);
fields!(LostMember { id: MemberId, name: String, peer_addresses: Vec<String>, is_voter: bool });

#[rustfmt::skip]
mod put_items {
    use super::*;

    implements!(for['a] Put<'a>: Shared);
    fn value<'a>(this: Put<'a>, from: impl IntoValue) -> Put<'a> { this.value(from) }
    fn ttl<'a>(this: Put<'a>, ttl: Duration) -> Put<'a> { this.ttl(ttl) }
    fn dir<'a>(this: Put<'a>) -> Put<'a> { this.dir() }
    fn refresh<'a>(this: Put<'a>) -> Put<'a> { this.refresh() }
    fn in_order<'a>(this: Put<'a>) -> Put<'a> { this.in_order() }
    fn if_absent<'a>(this: Put<'a>) -> Put<'a> { this.if_absent() }
    fn if_exists<'a>(this: Put<'a>) -> Put<'a> { this.if_exists() }
    fn if_value<'a>(this: Put<'a>, expected: impl IntoValue) -> Put<'a> { this.if_value(expected) }
    fn if_index<'a>(this: Put<'a>, expected: impl Into<Index>) -> Put<'a> { this.if_index(expected) }
    fn send<'a>(this: Put<'a>) -> Result<Arc<Change>, Error> { this.send() }
    fn submit<'a>(this: Put<'a>) -> Pending<Arc<Change>> { this.submit() }
}

const _: u64 = RESTORE_INDEX_JUMP;

implements!(Status: SharedAndUnwindSafe + Clone + Serialize);
fields!(Status {
    cluster: ClusterId,
    member: MemberId,
    index: Index,
    files: usize,
    timers: usize,
    tree_bytes: usize,
    watches: WatchStats,
    waiting: usize,
    log: Option<LogStatus>,
    problems: Vec<String>,
    warnings: Vec<String>,
});

#[rustfmt::skip]
mod store_items {
    use super::*;

    implements!(Store: Shared + Clone);
    fn survivor(path: impl AsRef<Path>) -> Result<ClusterRecovery, Error> { Store::survivor(path) }
    fn lease(this: &Store, ttl: Duration) -> Waiter<Lease> { this.lease(ttl) }
    fn lock(this: &Store, key: impl AsRef<str>) -> LockBuilder { this.lock(key) }
    fn semaphore(this: &Store, key: impl AsRef<str>, permits: u32) -> LockBuilder { this.semaphore(key, permits) }
    fn election(this: &Store, key: impl AsRef<str>) -> Election { this.election(key) }
    fn register(this: &Store, key: impl AsRef<str>, value: impl IntoValue, ttl: Duration) -> Waiter<Registration> {
        this.register(key, value, ttl)
    }
    fn settings<T: DeserializeOwned + Send + Sync + 'static>(this: &Store, dir: impl AsRef<str>) -> SettingsBuilder<T> {
        this.settings::<T>(dir)
    }
    fn guard(
        this: &Store,
        dir: impl AsRef<str>,
        check: impl Fn(Option<&Node>) -> Result<(), String> + Send + Sync + 'static,
    ) -> Waiter<Guard> {
        this.guard(dir, check)
    }
    fn backup(this: &Store, writer: impl Write) -> Result<BackupInfo, Error> { this.backup(writer) }
    fn verify_backup(reader: impl Read) -> Result<BackupInfo, Error> { Store::verify_backup(reader) }
    fn read_backup(reader: impl Read) -> Result<View, Error> { Store::read_backup(reader) }
    fn restore(reader: impl Read, path: impl AsRef<Path>) -> Result<BackupInfo, Error> { Store::restore(reader, path) }
    fn verify(path: impl AsRef<Path>) -> Result<BackupInfo, Error> { Store::verify(path) }
    fn history(this: &Store, key: impl AsRef<str>) -> Result<Vec<Arc<Change>>, Error> { this.history(key) }
    fn get_at(this: &Store, key: impl AsRef<str>, index: impl Into<Index>) -> Result<Option<Node>, Error> {
        this.get_at(key, index)
    }
    fn revert(this: &Store, dir: impl AsRef<str>, index: impl Into<Index>) -> Waiter<Vec<Arc<Change>>> {
        this.revert(dir, index)
    }
    fn recover_cluster(path: impl AsRef<Path>) -> Result<ClusterRecovery, Error> { Store::recover_cluster(path) }
    fn downgrade(this: &Store) -> WeakStore { this.downgrade() }
    fn open(path: impl AsRef<Path>) -> Result<Store, Error> { Store::open(path) }
    fn open_read_only(path: impl AsRef<Path>) -> Result<Store, Error> { Store::open_read_only(path) }
    fn in_memory() -> Store { Store::in_memory() }
    fn builder() -> Builder { Store::builder() }
    fn get(this: &Store, key: impl AsRef<str>) -> Result<Node, Error> { this.get(key) }
    fn get_latest(this: &Store, key: impl AsRef<str>) -> Result<Node, Error> { this.get_latest(key) }
    fn latest(this: &Store) -> Waiter<View> { this.latest() }
    fn list(this: &Store, key: impl AsRef<str>) -> Result<Vec<Node>, Error> { this.list(key) }
    fn set(this: &Store, key: impl AsRef<str>, value: impl IntoValue) -> Result<Arc<Change>, Error> {
        this.set(key, value)
    }
    fn put(this: &Store, key: impl AsRef<str>) -> Put<'_> { this.put(key) }
    fn mkdir(this: &Store, key: impl AsRef<str>) -> Result<Arc<Change>, Error> { this.mkdir(key) }
    fn create_in_order(this: &Store, key: impl AsRef<str>, value: impl IntoValue) -> Result<Arc<Change>, Error> {
        this.create_in_order(key, value)
    }
    fn delete(this: &Store, key: impl AsRef<str>) -> Result<Arc<Change>, Error> { this.delete(key) }
    fn remove(this: &Store, key: impl AsRef<str>) -> Delete<'_> { this.remove(key) }
    fn txn(this: &Store) -> Transaction<'_> { this.txn() }
    fn watch(this: &Store, key: impl AsRef<str>) -> WatchBuilder<'_> { this.watch(key) }
    fn view(this: &Store) -> View { this.view() }
    fn index(this: &Store) -> Index { this.index() }
    fn now(this: &Store) -> Timestamp { this.now() }
    fn status(this: &Store) -> Status { this.status() }
    fn snapshot(this: &Store) -> Result<(), Error> { this.snapshot() }
    fn close(this: &Store) { this.close() }
}

#[rustfmt::skip]
mod transaction_items {
    use super::*;

    implements!(for['a] Transaction<'a>: Shared);
    fn check_held<'a>(this: Transaction<'a>, lock: &Lock) -> Transaction<'a> { this.check_held(lock) }
    fn write<'a>(this: Transaction<'a>, dir: impl AsRef<str>, value: &impl Serialize) -> Transaction<'a> {
        this.write(dir, value)
    }
    fn check<'a>(this: Transaction<'a>, key: impl AsRef<str>) -> CheckBuilder<'a> { this.check(key) }
    fn check_unchanged<'a>(this: Transaction<'a>, dir: impl AsRef<str>, view: &View) -> Transaction<'a> {
        this.check_unchanged(dir, view)
    }
    fn set<'a>(this: Transaction<'a>, key: impl AsRef<str>, value: impl IntoValue) -> Transaction<'a> {
        this.set(key, value)
    }
    fn put<'a>(
        this: Transaction<'a>,
        key: impl AsRef<str>,
        options: impl FnOnce(Put<'a>) -> Put<'a>,
    ) -> Transaction<'a> {
        this.put(key, options)
    }
    fn delete<'a>(this: Transaction<'a>, key: impl AsRef<str>) -> Transaction<'a> { this.delete(key) }
    fn remove<'a>(
        this: Transaction<'a>,
        key: impl AsRef<str>,
        options: impl FnOnce(Delete<'a>) -> Delete<'a>,
    ) -> Transaction<'a> {
        this.remove(key, options)
    }
    fn advance_index<'a>(this: Transaction<'a>, index: impl Into<Index>) -> Transaction<'a> {
        this.advance_index(index)
    }
    fn commit<'a>(this: Transaction<'a>) -> Result<Vec<Arc<Change>>, Error> { this.commit() }
    fn submit<'a>(this: Transaction<'a>) -> Pending<Vec<Arc<Change>>> { this.submit() }
    fn dry_run<'a>(this: Transaction<'a>) -> Waiter<()> { this.dry_run() }
}

#[rustfmt::skip]
mod view_items {
    use super::*;

    implements!(View: SharedAndUnwindSafe + Clone);
    fn index(this: &View) -> Index { this.index() }
    fn time(this: &View) -> Timestamp { this.time() }
    fn root(this: &View) -> &Node { this.root() }
    fn get(this: &View, key: impl AsRef<str>) -> Result<Node, Error> { this.get(key) }
    fn list(this: &View, key: impl AsRef<str>) -> Result<Vec<Node>, Error> { this.list(key) }
    fn diff(this: &View, later: &View) -> Vec<Difference> { this.diff(later) }
}

#[rustfmt::skip]
mod waiter_items {
    use super::*;

    implements!(for[T] Waiter<T>: Send + Unpin + Future<Output = Result<T, Error>> + Debug);
    fn wait<T>(this: Waiter<T>) -> Result<T, Error> { this.wait() }
    fn wait_timeout<T>(this: Waiter<T>, limit: Duration) -> Result<Option<T>, Error> { this.wait_timeout(limit) }
}

#[rustfmt::skip]
mod weak_store_items {
    use super::*;

    implements!(WeakStore: Shared + Clone);
    fn upgrade(this: &WeakStore) -> Option<Store> { this.upgrade() }
}

#[rustfmt::skip]
mod identity_items {
    use super::*;

    implements!(Identity: SharedAndUnwindSafe + Copy + Eq + Display);
    fields!(Identity { cluster: ClusterId, member: MemberId });
    fn literal(cluster: ClusterId, member: MemberId) -> Identity { Identity { cluster, member } }
}

implements!(Arc<Change>: Outcome);
implements!((): Outcome);
implements!(Vec<Arc<Change>>: Outcome);

implements!(Vec<u8>: IntoValue);
implements!(String: IntoValue);
implements!(for['a, T: AsRef<[u8]> + ?Sized] &'a T: IntoValue);
implements!(for[const N: usize] [u8; N]: IntoValue);
implements!(bool: IntoValue);
implements!(char: IntoValue);
implements!(f32: IntoValue);
implements!(f64: IntoValue);
implements!(i8: IntoValue);
implements!(i16: IntoValue);
implements!(i32: IntoValue);
implements!(i64: IntoValue);
implements!(i128: IntoValue);
implements!(isize: IntoValue);
implements!(u8: IntoValue);
implements!(u16: IntoValue);
implements!(u32: IntoValue);
implements!(u64: IntoValue);
implements!(u128: IntoValue);
implements!(usize: IntoValue);
implements!(IpAddr: IntoValue);
implements!(SocketAddr: IntoValue);
implements!(Index: IntoValue);
implements!(Duration: IntoValue);
struct Port(u16);

impl IntoValue for Port {
    fn into_value(self) -> Vec<u8> {
        self.0.into_value()
    }
}
