//! Typed settings and guards.

use std::error::Error as StdError;
use std::fmt::{Debug, Display};
use std::ops::Deref;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::task::{Context, Poll};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spinney::{
    Applied, Current, Error, Guard, Index, Key, Live, Origin, Problem, RecvTimeoutError, Secret,
    SettingsBuilder, Updates, Waiter,
};

use super::{Shared, SharedAndUnwindSafe};

implements!(Applied: SharedAndUnwindSafe + Clone + Eq + Serialize);
fields!(Applied {
    member: String,
    index: Index,
    problem: Option<Problem>,
    has_guard: bool,
    is_reachable: bool,
});

#[rustfmt::skip]
mod current_items {
    use super::*;

    implements!(for[T: Sync + Send] Current<T>: Send + Sync);
    implements!(for[T] Current<T>: Unpin + Deref<Target = T>);
    implements!(for[T: RefUnwindSafe] Current<T>: UnwindSafe + RefUnwindSafe);
    implements!(for[T: Debug] Current<T>: Debug);
    fn index<T>(this: &Current<T>) -> Index { this.index() }
}

implements!(Guard: Shared);

#[rustfmt::skip]
mod live_items {
    use super::*;

    implements!(for[T: Sync + Send] Live<T>: Send + Sync);
    implements!(for[T] Live<T>: Unpin + Clone + Debug);
    fn load<T: Send + Sync + 'static>(this: &Live<T>) -> Current<T> { this.load() }
    fn updates<T: Send + Sync + 'static>(this: &Live<T>) -> Updates<T> { this.updates() }
    fn problem<T: Send + Sync + 'static>(this: &Live<T>) -> Option<Problem> { this.problem() }
    fn origin<T: Send + Sync + 'static>(this: &Live<T>, path: &str) -> Origin { this.origin(path) }
    fn unknown<T: Send + Sync + 'static>(this: &Live<T>) -> Vec<Key> { this.unknown() }
    fn members<T: Send + Sync + 'static>(this: &Live<T>) -> Result<Vec<Applied>, Error> { this.members() }
    fn applied<T: Send + Sync + 'static>(this: &Live<T>, index: Index) -> Waiter<()> { this.applied(index) }
    fn update<T: Send + Sync + 'static + Serialize + Clone>(
        this: &Live<T>,
        edit: impl Fn(&mut T) + Send + 'static,
    ) -> Waiter<Index> {
        this.update(edit)
    }
}

implements!(Origin: SharedAndUnwindSafe + Clone + Eq + Display);
variants!(Origin { Default, Store(Index), Environment(String) });

implements!(Problem: SharedAndUnwindSafe + Clone + Eq + Serialize + DeserializeOwned + StdError);
fields!(Problem { key: Key, index: Index, reason: String });

#[rustfmt::skip]
mod secret_items {
    use super::*;

    implements!(for[T: Send] Secret<T>: Send);
    implements!(for[T: Sync] Secret<T>: Sync);
    implements!(for[T: Unpin] Secret<T>: Unpin);
    implements!(for[T: UnwindSafe] Secret<T>: UnwindSafe);
    implements!(for[T: RefUnwindSafe] Secret<T>: RefUnwindSafe);
    implements!(for[T: Clone] Secret<T>: Clone);
    implements!(for[T: Default] Secret<T>: Default);
    implements!(for[T: PartialEq] Secret<T>: PartialEq);
    implements!(for[T: Eq] Secret<T>: Eq);
    implements!(for[T] Secret<T>: From<T> + Debug);
    implements!(for[T: Serialize] Secret<T>: Serialize);
    implements!(for['de, T: Deserialize<'de>] Secret<T>: Deserialize<'de>);
    const fn new<T>(value: T) -> Secret<T> { Secret::new(value) }
    const fn expose<T>(this: &Secret<T>) -> &T { this.expose() }
}

#[rustfmt::skip]
mod settings_builder_items {
    use super::*;

    implements!(for[T] SettingsBuilder<T>: Shared);
    fn check<T: Send + Sync + 'static, E: Display>(
        this: SettingsBuilder<T>,
        check: impl Fn(&T) -> Result<(), E> + Send + Sync + 'static,
    ) -> SettingsBuilder<T> {
        this.check::<E>(check)
    }
    fn guard<T: Send + Sync + 'static>(this: SettingsBuilder<T>) -> SettingsBuilder<T> { this.guard() }
    fn environment<T: Send + Sync + 'static>(this: SettingsBuilder<T>, prefix: &str) -> SettingsBuilder<T> {
        this.environment(prefix)
    }
    fn start<T: Send + Sync + 'static>(this: SettingsBuilder<T>) -> Waiter<Live<T>> { this.start() }
}

#[rustfmt::skip]
mod updates_items {
    use super::*;

    implements!(for[T: Sync + Send] Updates<T>: Send + Sync);
    implements!(for[T] Updates<T>: Unpin + Debug);
    fn recv<T: Send + Sync + 'static>(this: &mut Updates<T>) -> Option<Current<T>> { this.recv() }
    fn recv_timeout<T: Send + Sync + 'static>(
        this: &mut Updates<T>,
        timeout: Duration,
    ) -> Result<Current<T>, RecvTimeoutError> {
        this.recv_timeout(timeout)
    }
    fn poll_recv<T: Send + Sync + 'static>(
        this: &mut Updates<T>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Current<T>>> {
        this.poll_recv(context)
    }
}
