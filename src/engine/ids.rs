//! Ids and seeds of new stores.

use std::hash::{BuildHasher, RandomState};

use super::clock::simulated;
use crate::base::model::ids::{ClusterId, MemberId};

/// Id of the member that starts a cluster alone.
pub(super) const FIRST_MEMBER: MemberId = MemberId::new(1);

/// Unpredictable number, from the random keys of the standard library's hasher.
pub(super) fn random() -> u64 {
    simulated::random().unwrap_or_else(|| RandomState::new().hash_one(0u8))
}

pub(super) fn random_cluster() -> ClusterId {
    ClusterId::new(u128::from(random()) << 64 | u128::from(random()))
}
