//! Starting settings.

use super::builder::{Prepared, SettingsBuilder};
use super::live::Live;
use super::members;
use crate::error::Error;
use crate::store::Waiter;

impl<T: Send + Sync + 'static> SettingsBuilder<T> {
    /// Reads the settings, and follows them from then on.
    ///
    /// In a cluster, the values are those of a linearizable read. If no leader answers within
    /// [`Builder::request_timeout`](crate::Builder::request_timeout), they are those that this member has. A mirror
    /// whose `connect` has waited for one in vain does not wait again.
    ///
    /// If the store contains a bad value, the values from before are used: this member's last active ones,
    /// or else the newest of another member. A mirror uses the newest good ones in its history or its cache.
    /// [`Live::problem`] has the reason.
    ///
    /// # Errors
    ///
    /// [`Error::Unreadable`] if the store contains a bad value, and there are no values from before.
    /// [`Error::NotMirrored`] if the store is a mirror without the directory.
    pub fn start(self) -> Waiter<Live<T>> {
        Waiter::new(async move {
            let Prepared { store, dir, reader, has_guard } = self.prepare()?;
            let latest = if store.engine().has_only_old_content() {
                Err(Error::NoLeader)
            } else if let Some(read) = store.engine().start_linearizable_read::<()>() {
                read.await
            } else {
                Ok(())
            };
            if let Err(error @ (Error::Closed | Error::Stopped { .. } | Error::Forked)) = latest {
                return Err(error);
            }
            let (live, recorded) = Live::start(&store, dir, reader, has_guard)?;
            if latest.is_err() {
                // Without a majority, the local data is what there is. The record is written when there is one.
                live.0.retry_record(recorded);
            } else if let Some(recorded) = recorded {
                match recorded.await {
                    // While the store has bad values, the records of former members can have the only good ones.
                    Ok(_) => members::clean_up_records(&store, &live.0.dir, live.problem().is_none()),
                    Err(error) if matches!(error.root_cause(), Error::Closed) => return Err(error),
                    // The store is read-only or full.
                    Err(_) => {}
                }
            }
            Ok(live)
        })
    }
}
