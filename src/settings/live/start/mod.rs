//! Starting settings, also while the store contains a value that the replica cannot read.
//!
//! After a typo, the running replicas keep their values, and a replica that starts should get the same ones. But if a new
//! version of the program cannot read what all others run with, its start has to fail, so that the deploy stops. One rule
//! covers both cases:
//!
//! **A start takes the newest state that it can read, but none before the *floor*:** the newest index that any replica
//! has applied. If other replicas refuse the current content for the same reason, the floor is the state that they keep.
//!
//! `plan` makes that decision. `on_member` and `on_mirror` collect its inputs, and `search` tries the states that it allows.

pub(crate) mod on_member;
#[cfg(feature = "connect")]
pub(crate) mod on_mirror;
pub(crate) mod plan;
pub(crate) mod search;

use super::builder::{Prepared, SettingsBuilder};
use super::directory;
use super::handle::Live;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::model::settings_fallback::Standing;
use crate::base::node::Node;
use crate::error::Error;
use crate::settings::Problem;
use crate::settings::convert::bad_keys::BadKeys;
use crate::settings::reports::fleet::{self, mark};
use crate::settings::reports::members;
use crate::settings::reports::record::{OwnKey, StoredRecord};
use crate::store::{Store, Waiter};
use search::Search;

impl<T: Send + Sync + 'static> SettingsBuilder<T> {
    /// Reads the settings, and follows them from then on.
    ///
    /// In a cluster, the values are those of a linearizable read. If no leader answers within
    /// [`Builder::request_timeout`](crate::Builder::request_timeout), they are those that this member has. A mirror
    /// whose `connect` has waited for one in vain does not wait again.
    ///
    /// If the store contains a bad value, the settings start with the newest earlier values that are good, and
    /// [`Live::problem`] has the reason. They never start with older values than another replica has applied, unless they
    /// join replicas that refuse the same key for the same reason. Finding that out can take up to two seconds.
    ///
    /// # Errors
    ///
    /// [`Error::Unreadable`] if the store contains a bad value, and there are no earlier values that may be used.
    /// [`Error::NotMirrored`] if the store is a mirror without the directory. [`Error::Unavailable`] if a mirror loses its
    /// member while it asks for earlier values.
    pub fn start(self) -> Waiter<Live<T>> {
        Waiter::new(async move {
            let Prepared { store, dir, reader, has_guard } = self.prepare()?;
            let has_leader = catch_up(&store).await?;

            let own = OwnKey::reserve(&store, &dir);
            let own_record = own.key(&store);
            let cached = cached_states(&store, &dir);
            let search = Search { store: &store, dir: &dir, reader: &reader, cached, has_leader };
            let first = search.run(&own_record).await?;

            // The new record replaces that of the previous process, whose index must still count for the floor.
            if let Some(lost) = newer_recorded_index(&store, &own_record, first.snapshot.version.0) {
                if has_leader {
                    // If the store takes no writes, the old record stays, too.
                    let _ = mark::raise(&store, &dir, lost).await;
                } else {
                    drop(mark::submit(&store, &dir, lost));
                }
            }

            let (live, recorded) = Live::start(&store, dir.clone(), reader, has_guard, own, first)?;
            if !has_leader {
                // The start must not wait for a leader, so the record is written in the background.
                live.0.retry_record(recorded);
            } else if let Some(recorded) = recorded {
                match recorded.await {
                    Ok(_) => {
                        // While the store has bad values, the records of former members can have the only good ones.
                        members::clean_up_records(&store, &dir, live.problem().is_none());
                        fleet::clean_up_copies(&store, &dir);
                    }
                    Err(error) if matches!(error.root_cause(), Error::Closed) => return Err(error),
                    // The store is read-only or full.
                    Err(_) => {}
                }
            }
            Ok(live)
        })
    }

    /// Checks whether this program accepts the current settings, without following them or leaving a report. A deploy
    /// pipeline can run this with a new version before it replaces any replica.
    ///
    /// Returns the keys that the type cannot read, up to 32, or else the problem that a [check](SettingsBuilder::check)
    /// finds. If the list is empty, [`start`](SettingsBuilder::start) would take the current values. serde reports only
    /// the first missing field of a struct, so check again after a correction.
    ///
    /// # Errors
    ///
    /// Those of [`Store::latest`], because values that may be out of date would prove nothing.
    ///
    /// ```
    /// #[derive(serde::Deserialize)]
    /// struct NextVersion {
    ///     timeout: std::time::Duration,
    ///     workers: u8,
    /// }
    ///
    /// let store = spinney::Store::in_memory();
    /// store.txn().set("/app/timeout", 30).set("/app/workers", 400).commit()?;
    /// let problems = store.settings::<NextVersion>("/app").dry_run().wait()?;
    /// let keys: Vec<_> = problems.iter().map(|problem| problem.key.as_str()).collect();
    /// assert_eq!(keys, ["/app/timeout", "/app/workers"]);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn dry_run(self) -> Waiter<Vec<Problem>> {
        Waiter::new(async move {
            let Prepared { store, dir, reader, .. } = self.prepare()?;
            let view = store.latest().await?;
            let content = directory::find(view.root(), &dir);
            let Err(problem) = reader.snapshot(content.clone(), view.index()) else { return Ok(Vec::new()) };

            let found = BadKeys::find(&reader, &content, &directory::empty(&dir)).found;
            if found.is_empty() {
                // All keys can be read, so a check has failed.
                return Ok(vec![problem]);
            }
            Ok(found
                .into_iter()
                .map(|bad| Problem { key: bad.key, index: view.index(), reason: bad.reason })
                .collect())
        })
    }
}

/// Makes a linearizable read. Returns `false` if no leader answers, so that the store's content may be out of date.
async fn catch_up(store: &Store) -> Result<bool, Error> {
    if store.engine().has_only_old_content() {
        return Ok(false);
    }
    let Some(read) = store.engine().start_linearizable_read::<()>() else { return Ok(true) };
    match read.await {
        Ok(()) => Ok(true),
        Err(error @ (Error::Closed | Error::Stopped { .. } | Error::Forked)) => Err(error),
        Err(_) => Ok(false),
    }
}

/// Returns the states of `dir` that a mirror remembers, from this process and from its cache file.
#[cfg_attr(not(feature = "connect"), expect(unused_variables, reason = "only a mirror has a cache"))]
fn cached_states(store: &Store, dir: &Key) -> Vec<(Standing, Node)> {
    #[cfg(feature = "connect")]
    if let Some(mirror) = store.engine().mirror() {
        let states = mirror.remembered_settings(dir).into_iter();
        return states
            .map(|state| (state.standing, state.content.map_or_else(|| directory::empty(dir), |sent| sent.0)))
            .collect();
    }
    Vec::new()
}

/// Returns the index in the record at the key `own_record`, if it is greater than `active`.
pub(crate) fn newer_recorded_index(store: &Store, own_record: &str, active: Index) -> Option<Index> {
    let stored = StoredRecord::decode(&store.get(own_record).ok()?)?;
    (stored.record.index > active).then_some(stored.record.index)
}
