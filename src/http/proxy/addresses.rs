//! Caches the IP addresses to which a member's host name resolves.
//!
//! If the first name server is down, a lookup takes 5 s or more, which is longer than the timeout for
//! connecting. So a lookup has its own timeout, and continues in the background if its caller gives up. While
//! a lookup is slow or fails, the last known addresses are used.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// Once the result of a DNS lookup is this old, the name is looked up again, because the member may have
/// moved.
const RESULT_MAX_AGE: Duration = Duration::from_secs(1);

/// Maximum time to wait for a lookup if no address is known. The system tries three name servers for 5 s each.
const FIRST_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum time to wait for a DNS lookup before falling back to the cached addresses. A working name server
/// responds sooner.
const UPDATE_TIMEOUT: Duration = Duration::from_millis(100);

/// Cache for the addresses of one host, with at most one lookup in progress.
#[derive(Default)]
pub(super) struct AddressCache(Arc<watch::Sender<Lookups>>);

#[derive(Default)]
struct Lookups {
    /// Result of the last successful lookup.
    addresses: Vec<SocketAddr>,
    /// Error of the last lookup.
    error: Option<String>,
    is_in_progress: bool,
    ended: Option<Instant>,
}

impl AddressCache {
    /// Returns the host's addresses. Runs `look_up` first if the cached result is missing or stale. Fails
    /// only if no address is known.
    pub(super) async fn get(
        &self,
        look_up: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> Result<Vec<SocketAddr>, String> {
        if self.0.send_if_modified(Lookups::start_if_due) {
            let lookups = Arc::clone(&self.0);
            tokio::spawn(async move {
                let found = look_up.await;
                lookups.send_modify(|lookups| lookups.end(found));
            });
        }

        let limit = if self.0.borrow().addresses.is_empty() { FIRST_TIMEOUT } else { UPDATE_TIMEOUT };
        let _ = timeout(limit, self.0.subscribe().wait_for(|lookups| !lookups.is_in_progress)).await;
        let Lookups { addresses, error, .. } = &*self.0.borrow();
        if addresses.is_empty() {
            return Err(error.as_deref().unwrap_or("no name server has responded yet").to_owned());
        }
        Ok(addresses.clone())
    }
}

impl Lookups {
    /// If the cached result is missing or stale and no lookup is running, marks a lookup as in progress and
    /// returns `true`. The caller must then start it.
    fn start_if_due(&mut self) -> bool {
        let is_due = !self.is_in_progress && self.ended.is_none_or(|ended| ended.elapsed() >= RESULT_MAX_AGE);
        self.is_in_progress |= is_due;
        is_due
    }

    /// Records the result of a lookup. After a failure, the previous addresses stay in the cache.
    fn end(&mut self, found: io::Result<Vec<SocketAddr>>) {
        self.is_in_progress = false;
        self.ended = Some(Instant::now());
        match found {
            Ok(addresses) => {
                self.addresses = addresses;
                self.error = None;
            }
            Err(error) => self.error = Some(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::sync::oneshot;

    use super::*;

    fn at(port: u16) -> Vec<SocketAddr> {
        vec![([127, 0, 0, 1], port).into()]
    }

    fn let_age(addresses: &AddressCache) {
        addresses.0.send_modify(|lookups| lookups.ended = None);
    }

    #[tokio::test]
    async fn a_slow_lookup_continues_without_its_caller_and_serves_all_others() {
        let addresses = AddressCache::default();
        let (respond, response) = oneshot::channel();
        let slow = addresses.get(async { Ok(response.await.unwrap()) });
        assert!(timeout(2 * UPDATE_TIMEOUT, slow).await.is_err());
        let (found, ()) =
            tokio::join!(addresses.get(ready(Ok(at(2)))), async { respond.send(at(1)).unwrap() });
        assert_eq!(found, Ok(at(1)));
    }

    #[tokio::test]
    async fn the_last_addresses_are_used_while_name_servers_fail() {
        let addresses = AddressCache::default();
        let fails = || ready(Err(io::Error::other("no such name")));
        assert_eq!(addresses.get(fails()).await, Err("no such name".to_owned()));
        for port in [1, 2] {
            let_age(&addresses);
            assert_eq!(addresses.get(ready(Ok(at(port)))).await, Ok(at(port)));
        }
        let_age(&addresses);
        assert_eq!(addresses.get(fails()).await, Ok(at(2)));
        let_age(&addresses);
        assert_eq!(addresses.get(pending()).await, Ok(at(2)));
    }
}
