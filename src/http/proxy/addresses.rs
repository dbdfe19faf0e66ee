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

use crate::base::os::names::CachedName;

/// Maximum time to wait for a lookup if no address is known. The system tries three name servers for 5 s
/// each.
const FIRST_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum time to wait for a DNS lookup before falling back to the cached addresses. A working name server
/// responds sooner.
const UPDATE_TIMEOUT: Duration = Duration::from_millis(100);

/// Cache for the addresses of one host, with at most one lookup in progress.
#[derive(Default)]
pub(super) struct AddressCache(Arc<watch::Sender<CachedName>>);

impl AddressCache {
    /// Returns the host's addresses. Runs `look_up` first if the cached result is missing or stale. Fails
    /// only if no address is known.
    pub(super) async fn get(
        &self,
        look_up: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> Result<Vec<SocketAddr>, String> {
        let has_begun = self.0.send_if_modified(|name| {
            let needs_lookup = name.needs_lookup(Instant::now().into_std());
            if needs_lookup {
                name.begin_lookup();
            }
            needs_lookup
        });
        if has_begun {
            let name = Arc::clone(&self.0);
            tokio::spawn(async move {
                let found = look_up.await;
                name.send_modify(|name| name.end_lookup(found, Instant::now().into_std()));
            });
        }

        let limit = if self.0.borrow().result().is_none() { FIRST_TIMEOUT } else { UPDATE_TIMEOUT };
        let _ = timeout(limit, self.0.subscribe().wait_for(|name| !name.is_in_progress())).await;
        match self.0.borrow().result() {
            Some(Ok(addresses)) => Ok(addresses.to_vec()),
            Some(Err(error)) => Err(error.to_string()),
            None => Err("no name server has responded yet".to_owned()),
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

    fn expire_cache(addresses: &AddressCache) {
        let long_ago = Instant::now().into_std() - Duration::from_secs(2);
        addresses.0.send_modify(|name| name.end_lookup(Err(io::ErrorKind::TimedOut.into()), long_ago));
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
            expire_cache(&addresses);
            assert_eq!(addresses.get(ready(Ok(at(port)))).await, Ok(at(port)));
        }
        expire_cache(&addresses);
        assert_eq!(addresses.get(fails()).await, Ok(at(2)));
        expire_cache(&addresses);
        assert_eq!(addresses.get(pending()).await, Ok(at(2)));
    }
}
