//! A program for version 0.4 of the library. It uses every public item that 0.4 (commit 17b6c70a) added to 0.3, so it
//! stops compiling if the library loses one of them. `v0_2.rs` and `v0_3.rs` cover the older items.
//!
//! Each function repeats the signature of its namesake in 0.4, and calls it. It therefore stands for all arguments
//! that a program can pass. Nothing here runs.
//!
//! If this file does not compile, mend the library: add the new name or path beside the old one.

#![allow(dead_code, reason = "the program is only compiled")]
#![allow(deprecated, reason = "former names have to work")]

use std::fmt::{Debug, Display};
use std::io::Write;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::Duration;

use spinney::{Builder, Change, Error, Index, IntoValue, Node, Store, Timestamp, Waiter};

trait Shared: Debug + Send + Sync + Unpin {}
impl<T: Debug + Send + Sync + Unpin> Shared for T {}

trait SharedAndUnwindSafe: Shared + UnwindSafe + RefUnwindSafe {}
impl<T: Shared + UnwindSafe + RefUnwindSafe> SharedAndUnwindSafe for T {}

mod store {
    use spinney::backup::BackupInfo;
    use spinney::locks::{Job, Registration, Schedule};

    use super::*;

    fn open_url(url: impl AsRef<str>) -> Waiter<Store> {
        Store::open_url(url)
    }

    fn from_env() -> Waiter<Store> {
        Store::from_env()
    }

    fn name(this: &Store) -> &str {
        this.name()
    }

    fn job(this: &Store, key: impl AsRef<str>, schedule: Schedule) -> Result<Job, Error> {
        this.job(key, schedule)
    }

    fn announce(
        this: &Store,
        key: impl AsRef<str>,
        value: impl IntoValue,
        ttl: Duration,
    ) -> Result<Registration, Error> {
        this.announce(key, value, ttl)
    }

    fn shutdown(this: &Store) -> Waiter<()> {
        this.shutdown()
    }

    fn get_latest_async(this: &Store, key: impl AsRef<str>) -> Waiter<Node> {
        this.get_latest_async(key)
    }

    fn history_async(this: &Store, key: impl AsRef<str>) -> Waiter<Vec<Arc<Change>>> {
        this.history_async(key)
    }

    fn get_at_async(this: &Store, key: impl AsRef<str>, index: impl Into<Index>) -> Waiter<Option<Node>> {
        this.get_at_async(key, index)
    }

    fn close_async(this: &Store) -> Waiter<()> {
        this.close_async()
    }

    fn snapshot_async(this: &Store) -> Waiter<()> {
        this.snapshot_async()
    }

    fn backup_async<W: Write + Send + 'static>(this: &Store, writer: W) -> Waiter<(BackupInfo, W)> {
        this.backup_async::<W>(writer)
    }

    fn enable_v3_async(this: &Store) -> Waiter<()> {
        this.enable_v3_async()
    }
}

mod builder {
    use super::*;

    fn open_async(this: Builder) -> Waiter<Store> {
        this.open_async()
    }
}

mod waiter {
    use super::*;

    fn blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> Waiter<T> {
        Waiter::<T>::blocking(call)
    }
}

mod watch {
    use spinney::error::RecvError;
    use spinney::{Event, Watch};

    fn recv_async(this: &Watch) -> impl Future<Output = Result<Event, RecvError>> + Send {
        this.recv_async()
    }
}

mod job {
    use spinney::Transaction;
    use spinney::locks::{Job, JobRun, Lock};

    use super::*;

    type WorkResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

    implements!(Job: Shared);

    fn ttl(this: Job, ttl: Duration) -> Job {
        this.ttl(ttl)
    }

    fn value(this: Job, holder: impl IntoValue) -> Job {
        this.value(holder)
    }

    fn on_error(this: Job, report: impl Fn(&str) + Send + Sync + 'static) -> Job {
        this.on_error(report)
    }

    fn run(
        this: Job,
        work: impl AsyncFn(JobRun) -> WorkResult + Clone,
    ) -> impl Future<Output = Result<(), Error>> {
        this.run(work)
    }

    /// Programs spawn the future, so it must be `Send` if the work is.
    fn run_on_another_thread(this: Job) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        this.run(async |_| Ok(()))
    }

    fn run_blocking(this: Job, work: impl FnMut(JobRun) -> WorkResult) -> Result<(), Error> {
        this.run_blocking(work)
    }

    implements!(JobRun: Shared);

    fn period(this: &JobRun) -> Timestamp {
        this.period()
    }

    fn lock(this: &JobRun) -> &Lock {
        this.lock()
    }

    fn write_when_done(this: &JobRun, transaction: Transaction<'_>) -> Result<(), Error> {
        this.write_when_done(transaction)
    }
}

mod schedule {
    use std::str::FromStr;

    use spinney::locks::Schedule;

    use super::*;

    implements!(Schedule: SharedAndUnwindSafe + Copy + Eq + Display + FromStr<Err = Error>);

    const fn every(period: Duration) -> Schedule {
        Schedule::every(period)
    }

    const fn daily_at_utc(hour: u8, minute: u8) -> Schedule {
        Schedule::daily_at_utc(hour, minute)
    }
}

mod registration {
    use spinney::locks::Registration;

    fn problem(this: &Registration) -> Option<String> {
        this.problem()
    }
}

mod leaders {
    use spinney::locks::{Leader, Leaders};

    fn recv_async(this: &mut Leaders) -> impl Future<Output = Option<Option<Leader>>> + Send {
        this.recv_async()
    }
}

mod settings_builder {
    use serde::Serialize;
    use serde::de::DeserializeOwned;
    use spinney::settings::{Problem, SettingsBuilder};

    use super::*;

    fn first_values<T: Send + Sync + 'static + Serialize + DeserializeOwned>(
        this: SettingsBuilder<T>,
        values: T,
    ) -> SettingsBuilder<T> {
        this.first_values(values)
    }

    fn environment_defaults<T: Send + Sync + 'static>(
        this: SettingsBuilder<T>,
        prefix: &str,
    ) -> SettingsBuilder<T> {
        this.environment_defaults(prefix)
    }

    #[cfg(feature = "settings-file")]
    fn optional_file<T: Send + Sync + 'static, V: Serialize, E: Display>(
        this: SettingsBuilder<T>,
        path: impl AsRef<std::path::Path>,
        parse: impl Fn(&str) -> Result<V, E> + Send + Sync + 'static,
    ) -> SettingsBuilder<T> {
        this.optional_file::<V, E>(path, parse)
    }

    fn dry_run<T: Send + Sync + 'static>(this: SettingsBuilder<T>) -> Waiter<Vec<Problem>> {
        this.dry_run()
    }
}

mod live {
    use spinney::settings::{Applied, Current, Live, Problems, Updates};

    use super::*;

    fn problems<T: Send + Sync + 'static>(this: &Live<T>) -> Problems<T> {
        this.problems()
    }

    fn members_async<T: Send + Sync + 'static>(this: &Live<T>) -> Waiter<Vec<Applied>> {
        this.members_async()
    }

    fn recv_async<T: Send + Sync + 'static>(
        this: &mut Updates<T>,
    ) -> impl Future<Output = Option<Current<T>>> + Send {
        this.recv_async()
    }
}

mod problems {
    use std::task::{Context, Poll};

    use spinney::error::RecvTimeoutError;
    use spinney::settings::{Problem, Problems};

    use super::*;

    implements!(for[T: Sync + Send] Problems<T>: Send + Sync);
    implements!(for[T] Problems<T>: Unpin + Debug);
    #[cfg(feature = "stream")]
    implements!(for[T: Send + Sync + 'static] Problems<T>: futures_core::Stream<Item = Option<Problem>>);

    fn recv<T: Send + Sync + 'static>(this: &mut Problems<T>) -> Option<Option<Problem>> {
        this.recv()
    }

    fn recv_timeout<T: Send + Sync + 'static>(
        this: &mut Problems<T>,
        timeout: Duration,
    ) -> Result<Option<Problem>, RecvTimeoutError> {
        this.recv_timeout(timeout)
    }

    fn recv_async<T: Send + Sync + 'static>(
        this: &mut Problems<T>,
    ) -> impl Future<Output = Option<Option<Problem>>> + Send {
        this.recv_async()
    }

    fn poll_recv<T: Send + Sync + 'static>(
        this: &mut Problems<T>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Option<Problem>>> {
        this.poll_recv(context)
    }
}

#[cfg(feature = "cluster")]
mod cluster {
    use std::hash::Hash;

    use spinney::cluster::{Cluster, MemberId, StopKind, StopReason};

    use super::*;

    implements!(StopReason: SharedAndUnwindSafe + Clone + Eq + Display);
    implements!(StopKind: SharedAndUnwindSafe + Copy + Eq + Hash);
    variants!(StopKind {
        Removed,
        LostData,
        MustRejoin,
        OtherCluster,
        Superseded,
        Forked,
        RunsElsewhere,
        DiskFailed,
        Unknown
    });

    fn kind(this: &StopReason) -> StopKind {
        this.kind()
    }

    fn stop_reason(this: &Cluster) -> Option<StopReason> {
        this.stop_reason()
    }

    fn wait_for_leader_async(this: &Cluster, timeout: Duration) -> Waiter<MemberId> {
        this.wait_for_leader_async(timeout)
    }

    fn add_async(
        this: &Cluster,
        name: impl Into<String>,
        addresses: impl IntoIterator<Item = impl Into<String>>,
    ) -> Waiter<MemberId> {
        this.add_async(name, addresses)
    }

    fn promote_async(this: &Cluster, member: MemberId) -> Waiter<()> {
        this.promote_async(member)
    }

    fn demote_async(this: &Cluster, member: MemberId) -> Waiter<()> {
        this.demote_async(member)
    }

    fn remove_async(this: &Cluster, member: MemberId) -> Waiter<()> {
        this.remove_async(member)
    }

    fn leave_async(this: &Cluster) -> Waiter<()> {
        this.leave_async()
    }

    fn set_addresses_async(
        this: &Cluster,
        member: MemberId,
        addresses: impl IntoIterator<Item = impl Into<String>>,
    ) -> Waiter<()> {
        this.set_addresses_async(member, addresses)
    }

    fn transfer_async(this: &Cluster, to: Option<MemberId>) -> Waiter<()> {
        this.transfer_async(to)
    }
}

#[cfg(feature = "connect")]
mod mirrors {
    use spinney::Connector;

    use super::*;

    fn connect_async(this: Connector) -> Waiter<Store> {
        this.connect_async()
    }
}

#[cfg(feature = "http")]
mod http {
    use spinney::http::{Limits, Running};

    use super::*;

    fields!(Limits { streams: u32, v3_txn_ops: usize, v3_write_bytes: Option<usize> });
    fields!(Limits { v3_progress_interval: Duration, v3_token_lifetime: Duration });
    fields!(Limits { v3_extends_tokens: bool, v3_allows_json: bool });

    fn stop_async(this: Running) -> Waiter<()> {
        this.stop_async()
    }
}
