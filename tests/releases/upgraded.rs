//! The library as the tests of 0.10 use it: today's items, and the upgrade step for each name that has been removed.
//!
//! `.ci/lib/released_tests.sh` adds this module to those tests.

#![allow(unused, reason = "no file uses all of it")]

pub(crate) use spinney::backup::*;
pub(crate) use spinney::cluster::*;
pub(crate) use spinney::error::*;
pub(crate) use spinney::locks::*;
pub(crate) use spinney::settings::{Applied, Current, Guard, Problem, Secret, SettingsBuilder, Updates};
pub(crate) use spinney::*;

pub(crate) mod internals {
    pub(crate) use spinney::internals::*;

    pub(crate) mod tree {
        pub(crate) use spinney::internals::tree::{PutCommand as Put, *};
    }
}

pub(crate) mod steps {
    use std::future::{Ready, ready};
    use std::sync::Arc;
    use std::time::Duration;

    use spinney::locks::{Election, Leader, Registration};
    use spinney::{Change, Error, IntoValue, Key, Store, Waiter};

    pub(crate) trait StoreSteps {
        fn history(&self, key: impl AsRef<str>) -> Result<Vec<Arc<Change>>, Error>;
        fn history_async(&self, key: impl AsRef<str>) -> Waiter<Vec<spinney::Edit>>;
        fn register(&self, key: impl AsRef<str>, value: impl IntoValue, ttl: Duration) -> Done<Registration>;
        fn close_async(&self) -> Waiter<()>;
    }

    impl StoreSteps for Store {
        fn history(&self, key: impl AsRef<str>) -> Result<Vec<Arc<Change>>, Error> {
            let edits = self.edits(&key).wait()?;
            let (start, recent) = spinney::internals::recorded_changes(self, &Key::parse(key.as_ref())?);
            let older = edits.into_iter().flat_map(|edit| edit.changes);
            Ok(older.filter(|change| change.index() <= start && !change.refresh).chain(recent).collect())
        }

        fn history_async(&self, key: impl AsRef<str>) -> Waiter<Vec<spinney::Edit>> {
            self.edits(key)
        }

        fn register(&self, key: impl AsRef<str>, value: impl IntoValue, ttl: Duration) -> Done<Registration> {
            let announced = self.announce(key, value, ttl);
            if let Ok(registration) = &announced {
                // The store may have closed since, and the key then never comes.
                let is_settled = |problem: String| problem.contains("is no longer registered");
                crate::support::becomes_true(|| registration.problem().is_none_or(is_settled));
            }
            Done(announced)
        }

        fn close_async(&self) -> Waiter<()> {
            self.shutdown()
        }
    }

    pub(crate) trait SettingsSteps: Sized {
        fn keep_types(self) -> Self {
            self
        }

        fn match_variables(self) -> Self {
            self
        }
    }

    impl<T> SettingsSteps for spinney::settings::SettingsBuilder<T> {}

    pub(crate) trait ElectionSteps {
        fn leader(&self) -> Option<Leader>;
    }

    impl ElectionSteps for Election {
        fn leader(&self) -> Option<Leader> {
            self.try_leader().ok().flatten()
        }
    }

    /// A result in place of a [`Waiter`].
    pub(crate) struct Done<T>(Result<T, Error>);

    impl<T> Done<T> {
        pub(crate) fn wait(self) -> Result<T, Error> {
            self.0
        }
    }

    impl<T> IntoFuture for Done<T> {
        type Output = Result<T, Error>;
        type IntoFuture = Ready<Self::Output>;

        fn into_future(self) -> Self::IntoFuture {
            ready(self.0)
        }
    }
}
