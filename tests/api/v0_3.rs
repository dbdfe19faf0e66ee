//! A program for version 0.3 of the library. It uses every public item that 0.3 (commit 367879d2) added to 0.2, so it
//! stops compiling if the library loses one of them. `v0_2.rs` covers the older items, and defines the macros.
//!
//! Each function repeats the signature of its namesake in 0.3, and calls it. It therefore stands for all arguments
//! that a program can pass. Nothing here runs.
//!
//! If this file does not compile, mend the library: add the new name or path beside the old one.

#![allow(dead_code, reason = "the program is only compiled")]
#![allow(
    unused_imports,
    reason = "an import checks that its path exists, and some are used by one feature only"
)]
#![allow(deprecated, reason = "former names have to work")]

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::io;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spinney::{Author, Builder, Change, Edit, Error, Index, Key, Store, Timestamp, Waiter};

trait Shared: Debug + Send + Sync + Unpin {}
impl<T: Debug + Send + Sync + Unpin> Shared for T {}

trait SharedAndUnwindSafe: Shared + UnwindSafe + RefUnwindSafe {}
impl<T: Shared + UnwindSafe + RefUnwindSafe> SharedAndUnwindSafe for T {}

/// Version 0.3 gave these items a second path, in a module for their topic.
mod paths {
    use spinney::backup::{BackupInfo, ClusterRecovery, LostMember, RESTORE_INDEX_JUMP};
    #[cfg(all(feature = "cluster", feature = "tls"))]
    use spinney::cluster::PeerTls;
    #[cfg(feature = "cluster")]
    use spinney::cluster::{Cluster, MemberInfo, RejectedConnections, Rejection};
    use spinney::cluster::{ClusterId, Identity, LogIndex, MemberId, Term};
    use spinney::error::{
        Error, KeyError, LeaderError, Loss as _, RecvError, RecvTimeoutError, TryRecvError, WalError,
    };
    #[cfg(feature = "cluster")]
    use spinney::error::{NetError, Refusal};
    use spinney::locks::{Election, Leader, Leaders, Lease, Lock, LockBuilder, Loss, Registration};
    use spinney::settings::{
        Applied, Current, Guard, Live, Origin, Problem, Secret, SettingsBuilder, Updates,
    };
}

mod errors {
    use spinney::error::ErrorKind;

    use super::*;

    implements!(ErrorKind: SharedAndUnwindSafe + Copy + Eq + Hash);
    variants!(ErrorKind {
        NotFound,
        Conflict,
        Invalid,
        PermissionDenied,
        LeaseLost,
        Unavailable,
        NoSpace,
        Stopped,
        Storage,
        Other
    });
    variants!(Error {
        NotMirrored { key: Key },
        Unauthorized { reason: String },
        NotConnected { why: String },
        Remote { code: Option<u16>, message: String },
    });

    fn kind(this: &Error) -> ErrorKind {
        this.kind()
    }

    fn may_have_applied(this: &Error) -> bool {
        this.may_have_applied()
    }
}

mod edits {
    use super::*;

    const _: usize = spinney::NOTE_BYTES_MAX;

    implements!(Edit: SharedAndUnwindSafe + Clone + Eq);
    fields!(Edit { index: Index, previous: Index, time: Timestamp });
    fields!(Edit { author: Option<Author>, note: Option<String>, changes: Vec<Arc<Change>> });

    implements!(Author: SharedAndUnwindSafe + Clone + Eq + Display + Serialize + DeserializeOwned);
    variants!(Author { User(String), Member(String), Mirror(String) });

    const fn kind(this: &Author) -> &'static str {
        this.kind()
    }

    fn name(this: &Author) -> &str {
        this.name()
    }
}

mod store {
    use super::*;

    fn edits(this: &Store, key: impl AsRef<str>) -> Waiter<Vec<Edit>> {
        this.edits(key)
    }

    fn revert_with_note(
        this: &Store,
        dir: impl AsRef<str>,
        index: impl Into<Index>,
        note: &str,
    ) -> Waiter<Vec<Arc<Change>>> {
        this.revert_with_note(dir, index, note)
    }

    fn enable_v3(this: &Store) -> Result<(), Error> {
        this.enable_v3()
    }

    fn is_v3_enabled(this: &Store) -> bool {
        this.is_v3_enabled()
    }

    #[cfg(feature = "connect")]
    fn connect(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Store, Error> {
        Store::connect(urls)
    }

    #[cfg(feature = "connect")]
    fn connector(urls: impl IntoIterator<Item = impl AsRef<str>>) -> spinney::Connector {
        Store::connector(urls)
    }
}

mod builder {
    use super::*;

    fn edits(this: Builder, edits: usize) -> Builder {
        this.edits(edits)
    }

    #[cfg(feature = "cluster")]
    fn wait_for_peers(this: Builder, timeout: Duration) -> Builder {
        this.wait_for_peers(timeout)
    }

    #[cfg(feature = "cluster")]
    fn voters(this: Builder, count: usize) -> Builder {
        this.voters(count)
    }

    #[cfg(feature = "cluster")]
    fn forget_after(this: Builder, absence: Duration) -> Builder {
        this.forget_after(absence)
    }

    #[cfg(feature = "cluster")]
    fn leader_leases(this: Builder) -> Builder {
        this.leader_leases()
    }
}

mod writes {
    use spinney::{Delete, Put, Transaction};

    use super::*;

    implements!(for['a] Put<'a>: IntoFuture<Output = Result<Arc<Change>, Error>, IntoFuture: Send>);
    implements!(for['a] Delete<'a>: IntoFuture<Output = Result<Arc<Change>, Error>, IntoFuture: Send>);
    implements!(for['a] Transaction<'a>: IntoFuture<Output = Result<Vec<Arc<Change>>, Error>, IntoFuture: Send>);

    fn note<'a>(this: Transaction<'a>, note: impl Into<String>) -> Transaction<'a> {
        this.note(note)
    }

    fn write_checked<'a, T: Serialize + DeserializeOwned>(
        this: Transaction<'a>,
        dir: impl AsRef<str>,
        value: &T,
    ) -> Transaction<'a> {
        this.write_checked::<T>(dir, value)
    }
}

mod difference {
    use spinney::Difference;

    use super::*;

    fn key(this: &Difference) -> &Key {
        this.key()
    }
}

mod settings {
    use spinney::Node;
    use spinney::settings::Applied;

    use super::*;

    implements!(Applied: DeserializeOwned);
    fields!(Applied { mirrors: u64 });

    fn deserialize<'de, T: Deserialize<'de>>(this: &'de Node) -> Result<T, Error> {
        this.deserialize()
    }
}

mod election {
    use spinney::locks::{Election, Leader};

    use super::*;

    fn try_leader(this: &Election) -> Result<Option<Leader>, Error> {
        this.try_leader()
    }
}

#[cfg(feature = "cluster")]
mod cluster {
    use spinney::cluster::Cluster;

    use super::*;

    fn has_found_other_cluster(this: &Cluster) -> bool {
        this.has_found_other_cluster()
    }

    fn leave(this: &Cluster) -> Result<(), Error> {
        this.leave()
    }
}

#[cfg(feature = "connect")]
mod mirrors {
    use spinney::{Connector, MirrorStatus, Status};

    use super::*;

    implements!(MirrorStatus: SharedAndUnwindSafe + Clone + Serialize);
    fields!(MirrorStatus { member: Option<String>, prefixes: Vec<Key>, age: Option<Duration> });
    fields!(Status { mirror: Option<MirrorStatus> });

    implements!(Connector: SharedAndUnwindSafe + Clone);

    fn mirror(this: Connector, prefix: impl AsRef<str>) -> Connector {
        this.mirror(prefix)
    }

    fn mirror_nothing(this: Connector) -> Connector {
        this.mirror_nothing()
    }

    fn user(this: Connector, name: impl Into<String>, password: impl Into<String>) -> Connector {
        this.user(name, password)
    }

    #[cfg(feature = "connect-tls")]
    fn tls(this: Connector, tls: spinney::ClientTls) -> Connector {
        this.tls(tls)
    }

    fn name(this: Connector, name: impl Into<String>) -> Connector {
        this.name(name)
    }

    fn cache(this: Connector, path: impl AsRef<Path>) -> Connector {
        this.cache(path)
    }

    fn request_timeout(this: Connector, timeout: Duration) -> Connector {
        this.request_timeout(timeout)
    }

    fn history(this: Connector, changes: usize) -> Connector {
        this.history(changes)
    }

    fn history_bytes(this: Connector, bytes: usize) -> Connector {
        this.history_bytes(bytes)
    }

    fn key_bytes(this: Connector, bytes: usize) -> Connector {
        this.key_bytes(bytes)
    }

    fn value_bytes(this: Connector, bytes: usize) -> Connector {
        this.value_bytes(bytes)
    }

    fn transaction_bytes(this: Connector, bytes: usize) -> Connector {
        this.transaction_bytes(bytes)
    }

    fn tree_bytes(this: Connector, bytes: usize) -> Connector {
        this.tree_bytes(bytes)
    }

    fn queue_bytes(this: Connector, bytes: usize) -> Connector {
        this.queue_bytes(bytes)
    }

    fn connect(this: Connector) -> Result<Store, Error> {
        this.connect()
    }
}

#[cfg(feature = "connect-tls")]
mod client_tls {
    use spinney::ClientTls;

    use super::*;

    implements!(ClientTls: SharedAndUnwindSafe + Clone);

    fn new(ca_file: impl AsRef<Path>) -> io::Result<ClientTls> {
        ClientTls::new(ca_file)
    }

    fn with_client_auth(
        cert_file: impl AsRef<Path>,
        key_file: impl AsRef<Path>,
        ca_file: impl AsRef<Path>,
    ) -> io::Result<ClientTls> {
        ClientTls::with_client_auth(cert_file, key_file, ca_file)
    }
}

#[cfg(feature = "http")]
mod http {
    use spinney::http::{Limits, Server};

    use super::*;

    fields!(Limits { buffer_bytes: usize });

    fn host_whitelist<T: AsRef<str>>(this: Server, hosts: impl IntoIterator<Item = T>) -> Server {
        this.host_whitelist::<T>(hosts)
    }

    #[cfg(unix)]
    fn listen_unix(this: Server, path: impl AsRef<Path>) -> io::Result<Server> {
        this.listen_unix(path)
    }

    #[cfg(feature = "ui")]
    fn ui(this: Server, is_served: bool) -> Server {
        this.ui(is_served)
    }
}

#[cfg(feature = "testing")]
mod testing_cluster {
    use spinney::testing::Cluster;

    use super::*;

    fn add(this: &Cluster) -> Result<usize, Error> {
        this.add()
    }

    fn add_learner(this: &Cluster) -> Result<usize, Error> {
        this.add_learner()
    }
}

#[cfg(all(feature = "testing", feature = "connect", feature = "http"))]
mod testing_mirror {
    use spinney::Connector;
    use spinney::testing::{Cluster, Mirror};

    use super::*;

    implements!(Mirror: Shared);

    fn mirror(this: &Cluster) -> Result<Mirror, Error> {
        this.mirror()
    }

    fn mirror_with(this: &Cluster, configure: impl FnOnce(Connector) -> Connector) -> Result<Mirror, Error> {
        this.mirror_with(configure)
    }

    fn store(this: &Mirror) -> Store {
        this.store()
    }

    fn member(this: &Mirror) -> Option<usize> {
        this.member()
    }

    fn isolate(this: &Mirror) {
        this.isolate()
    }

    fn freeze(this: &Mirror, pause: Duration) {
        this.freeze(pause)
    }

    fn kill(this: &Mirror) {
        this.kill()
    }
}

#[cfg(all(feature = "testing", feature = "v3"))]
mod testing_etcd {
    use spinney::testing::Etcd;

    use super::*;

    implements!(Etcd: Shared);

    fn start() -> io::Result<Etcd> {
        Etcd::start()
    }

    fn endpoint(this: &Etcd) -> String {
        this.endpoint()
    }

    fn store(this: &Etcd) -> &Store {
        this.store()
    }
}
