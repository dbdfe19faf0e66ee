//! Resolver of host names, with a cache.
//!
//! Each lookup runs on its own thread. For a new name, the caller waits until its timeout. The lookup continues
//! after that, so a retry can pick up the result. Once a result is cached, callers receive it immediately, and a
//! stale result is refreshed in the background.

use std::fmt;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::error::NetError;
use crate::base::collections::SmallMap;
use crate::base::os::names::CachedName;
use crate::base::os::threads::spawn;

/// Resolver of host names. Clones share one cache.
#[derive(Clone, Default)]
pub struct Resolver(Arc<NameCache>);

#[derive(Default)]
struct NameCache {
    lookups: Mutex<SmallMap<String, CachedName>>,
    /// Notified when a lookup has finished.
    ended: Condvar,
    /// In tests, a function that replaces the operating system's resolver.
    fixed: Option<Box<ResolveFn>>,
}

type ResolveFn = dyn Fn(&str) -> Vec<SocketAddr> + Send + Sync;

impl Resolver {
    /// Resolver that calls `look_up`, and never queries the system's resolver.
    #[cfg(feature = "testing")]
    pub(crate) fn fixed(look_up: impl Fn(&str) -> Vec<SocketAddr> + Send + Sync + 'static) -> Self {
        Self(Arc::new(NameCache { fixed: Some(Box::new(look_up)), ..NameCache::default() }))
    }

    /// Resolves `address`, such as `127.0.0.1:7001`, `[::1]:7001` or `host:7001`. Waits up to `timeout` for
    /// the first lookup of a name.
    ///
    /// Returns [`NetError::Broken`] if the name resolves to no address, and [`NetError::Io`] if the lookup
    /// failed or is still running.
    pub(crate) fn resolve(
        &self,
        address: &str,
        timeout: Duration,
        clock: fn() -> Instant,
    ) -> Result<Vec<SocketAddr>, NetError> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        if let Some(look_up) = &self.0.fixed {
            return Ok(look_up(address));
        }

        let unknown = |source| NetError::Io { action: "resolve the host name", source };
        let end = clock() + timeout;
        let mut lookups = self.0.lookups.lock();
        let name = lookups.get_or_default(address.to_owned());
        if name.needs_lookup(clock()) {
            self.start(address, clock).map_err(unknown)?;
            name.begin_lookup();
        }

        // Return cached addresses even if they are stale. Wait only if there is no result at all.
        loop {
            if let Some(result) = lookups.get(address).and_then(CachedName::result) {
                return result.map(<[_]>::to_vec).map_err(|error| match error.raw_os_error() {
                    // The lookup itself failed, so it is unknown whether the name exists.
                    Some(code) => unknown(io::Error::from_raw_os_error(code)),
                    None => NetError::Broken { problem: "the host name has no address" },
                });
            }
            if self.0.ended.wait_until(&mut lookups, end).timed_out() {
                // `NetError::TimedOut` would be wrong here, because it tells the caller that the member was
                // reached.
                return Err(unknown(io::Error::other("no name server has responded yet")));
            }
        }
    }

    /// Removes these addresses from the cache. Otherwise it would grow forever in a cluster whose members
    /// keep being replaced by ones with new host names.
    pub(super) fn forget(&self, addresses: &[String]) {
        let mut lookups = self.0.lookups.lock();
        lookups.retain(|address, name| name.is_in_progress() || !addresses.contains(address));
    }

    /// Whether the first lookup of `address` is in progress.
    #[must_use]
    pub fn is_pending(&self, address: &str) -> bool {
        self.0.lookups.lock().get(address).is_some_and(CachedName::is_first_in_progress)
    }

    /// Starts a thread that looks up `address` and caches the result. The caller holds the cache's lock, so
    /// it can mark the lookup as running before the thread can finish.
    fn start(&self, address: &str, clock: fn() -> Instant) -> io::Result<()> {
        let names = Arc::clone(&self.0);
        let address = address.to_owned();
        let look_up = move || {
            let found = address.to_socket_addrs().map(Iterator::collect);
            names.lookups.lock().get_or_default(address).end_lookup(found, clock());
            names.ended.notify_all();
        };
        spawn("spinney-resolve", look_up).map(drop)
    }
}

// The public `Builder` contains a resolver, and applications rely on `Builder` being unwind safe. These impls
// are correct because a panic leaves the cache valid.
impl std::panic::UnwindSafe for Resolver {}
impl std::panic::RefUnwindSafe for Resolver {}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "the resolver needs a clock")]
mod tests {
    use std::thread;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn resolve(resolver: &Resolver, address: &str, timeout: Duration) -> Result<Vec<SocketAddr>, NetError> {
        resolver.resolve(address, timeout, Instant::now)
    }

    #[test]
    fn addresses_are_literal_or_names() {
        let resolver = Resolver::default();
        assert_eq!(
            resolve(&resolver, "127.0.0.1:7001", TIMEOUT).unwrap(),
            ["127.0.0.1:7001".parse().unwrap()]
        );
        let found = resolve(&resolver, "localhost:7001", TIMEOUT).unwrap();
        assert!(found.iter().all(|found| found.ip().is_loopback()));
        assert!(matches!(resolve(&resolver, "nowhere", TIMEOUT), Err(NetError::Broken { .. })), "no port");
    }

    #[test]
    fn a_slow_lookup_goes_on_and_its_result_is_cached() {
        let resolver = Resolver::default();
        let slow = |change: &dyn Fn(&mut CachedName)| {
            change(resolver.0.lookups.lock().get_or_default("slow:1".to_owned()));
            resolver.0.ended.notify_all();
        };
        slow(&CachedName::begin_lookup);
        let started = Instant::now();
        assert!(matches!(resolve(&resolver, "slow:1", Duration::from_millis(20)), Err(NetError::Io { .. })));
        assert!(started.elapsed() >= Duration::from_millis(20));
        let found: SocketAddr = "127.0.0.1:1".parse().unwrap();
        thread::scope(|scope| {
            let waiting = scope.spawn(|| resolve(&resolver, "slow:1", TIMEOUT));
            slow(&|name| name.end_lookup(Ok(vec![found]), Instant::now()));
            assert_eq!(waiting.join().unwrap().unwrap(), [found]);
        });
        // During the next lookup, the last result is used.
        slow(&CachedName::begin_lookup);
        assert_eq!(resolve(&resolver, "slow:1", Duration::ZERO).unwrap(), [found]);
    }
}
