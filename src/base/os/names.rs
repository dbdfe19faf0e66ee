//! Caches the IP addresses to which a host name resolves.
//!
//! A lookup by the operating system cannot be interrupted, and takes 5 s or more if a name server is down. So
//! lookups run in the background, and the last known addresses are used while a lookup is slow or fails. This
//! module decides when to look a name up. Members and the proxy run the lookup, and wait for it, each in
//! their own way.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// A result that is this old is refreshed at its next use, because the host may have moved to another address.
const REFRESH_AFTER: Duration = Duration::from_secs(1);

/// What is known about one host name. It has at most one lookup in progress.
#[derive(Default)]
pub(crate) struct CachedName {
    /// Result of the last successful lookup.
    addresses: Vec<SocketAddr>,
    /// Why the latest lookup failed.
    error: Option<io::Error>,
    is_in_progress: bool,
    ended_at: Option<Instant>,
}

impl CachedName {
    /// Whether the result is missing or stale, and no lookup is in progress.
    pub(crate) fn needs_lookup(&self, now: Instant) -> bool {
        !self.is_in_progress && self.ended_at.is_none_or(|ended_at| now - ended_at >= REFRESH_AFTER)
    }

    pub(crate) fn begin_lookup(&mut self) {
        self.is_in_progress = true;
        self.error = None;
    }

    /// Records the result of a lookup. After a failure, the previous addresses stay in the cache.
    pub(crate) fn end_lookup(&mut self, found: io::Result<Vec<SocketAddr>>, now: Instant) {
        self.is_in_progress = false;
        self.ended_at = Some(now);
        match found {
            Ok(addresses) if addresses.is_empty() => {
                self.error = Some(io::Error::other("the host name has no address"));
            }
            Ok(addresses) => self.addresses = addresses,
            Err(error) => self.error = Some(error),
        }
    }

    pub(crate) fn is_in_progress(&self) -> bool {
        self.is_in_progress
    }

    /// Whether a lookup is in progress, and no earlier lookup has completed.
    pub(crate) fn is_first_in_progress(&self) -> bool {
        self.is_in_progress && self.ended_at.is_none()
    }

    /// Returns the last known addresses, even if they are stale. If there are none, returns the error of the
    /// latest lookup, or `None` if that lookup is still in progress.
    pub(crate) fn result(&self) -> Option<Result<&[SocketAddr], &io::Error>> {
        if self.addresses.is_empty() { self.error.as_ref().map(Err) } else { Some(Ok(&self.addresses)) }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "there is no other way to get an instant")]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_looked_up_again_when_its_result_is_stale_and_keeps_its_addresses_meanwhile() {
        let now = Instant::now();
        let found: Vec<SocketAddr> = vec![([127, 0, 0, 1], 1).into()];
        let mut name = CachedName::default();
        assert!(name.needs_lookup(now));

        name.begin_lookup();
        assert!(!name.needs_lookup(now) && name.is_first_in_progress());
        name.end_lookup(Ok(Vec::new()), now);
        assert!(name.result().unwrap().is_err());
        assert!(!name.needs_lookup(now + REFRESH_AFTER / 2));
        assert!(name.needs_lookup(now + REFRESH_AFTER));

        name.begin_lookup();
        assert!(name.result().is_none() && !name.is_first_in_progress());
        name.end_lookup(Ok(found.clone()), now);

        for failure in [Ok(Vec::new()), Err(io::Error::other("no such name"))] {
            name.begin_lookup();
            assert_eq!(name.result().unwrap().unwrap(), found);
            name.end_lookup(failure, now);
            assert_eq!(name.result().unwrap().unwrap(), found);
        }
    }
}
