//! Keeps a token valid for as long as it is used, as etcd does.
//!
//! A token contains a fixed expiry. So the server remembers when it first accepted each token, and verifies
//! the token as of that moment until it has been idle for a whole lifetime. As in etcd, a use counts only at
//! the member that sees it.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::base::model::ids::Timestamp;

/// Maximum number of remembered tokens, which then take about 6 MiB. Further tokens are not extended.
const TOKENS_MAX: usize = 65_536;

/// The tokens that this server has recently accepted.
#[derive(Default)]
pub(in crate::http) struct TokenUses(Mutex<UseTable>);

#[derive(Default)]
struct UseTable {
    by_digest: HashMap<blake3::Hash, UsePeriod>,
    /// When idle tokens were last removed.
    swept: Option<Timestamp>,
}

struct UsePeriod {
    first: Timestamp,
    last: Timestamp,
}

impl TokenUses {
    /// Calls `verify` with the time at which `token` must have been valid. If that succeeds, the token stays
    /// valid for another `lifetime`.
    pub(super) fn verify_and_extend<T>(
        &self,
        token: &[u8],
        now: Timestamp,
        lifetime: Duration,
        verify: impl FnOnce(Timestamp) -> Option<T>,
    ) -> Option<T> {
        let digest = blake3::hash(token);
        let is_recent = |time: Timestamp| now.since(time) < lifetime;
        let first = match self.0.lock().by_digest.get(&digest) {
            Some(period) if is_recent(period.last) => period.first,
            _ => now,
        };
        let verified = verify(first)?;

        let mut table = self.0.lock();
        if !table.swept.is_some_and(is_recent) {
            table.by_digest.retain(|_, period| is_recent(period.last));
            table.swept = Some(now);
        }
        if table.by_digest.len() < TOKENS_MAX || table.by_digest.contains_key(&digest) {
            table.by_digest.insert(digest, UsePeriod { first, last: now });
        }
        Some(verified)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_expires_only_after_it_was_idle_for_its_lifetime() {
        let uses = TokenUses::default();
        let is_valid = |token: &[u8], now_ms| {
            let verify = |time: Timestamp| (time.get() < 100).then_some(());
            uses.verify_and_extend(token, Timestamp::new(now_ms), Duration::from_millis(100), verify)
                .is_some()
        };

        assert!(is_valid(b"used", 99));
        assert!(!is_valid(b"idle", 100));
        assert!(is_valid(b"used", 198));
        assert!(is_valid(b"used", 297));
        assert!(!is_valid(b"used", 397));
        assert!(!is_valid(b"used", 398));
    }
}
