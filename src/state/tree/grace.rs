//! Gives registrations and v3 leases extra time after an outage, because their holders could not renew them.
//!
//! Such a file is called *protected*, and the extra time is a *grace period*. The tree recognises an outage
//! from the times of the log's entries alone. The timer of a protected file fires not only at its deadline, but
//! also at two earlier *checks*:
//!
//! ```text
//!   renewed        next renewal     check         check         deadline
//!      ├────────────────┼─────────────┼─────────────┼──────────────┤
//!      0               1/3           1/2           3/4            TTL
//! ```
//! A healthy store appends an entry as soon as a timer fires. If the first entry after a timer is much later,
//! the store could not write at that time, for whatever reason, and so the file gets a grace period. That
//! period has checks of its own, which detect the next outage. A holder that renews in time never reaches a
//! check.
//!
//! A registration is identified by the purpose of the transaction that refreshes it.
//! That purpose has an effect only after the command `EnableGrace`, so older logs replay unchanged. A
//! member proposes that command just before a registration or lease is written or renewed.
//! `docs/design.md` gives the reasons for grace periods.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

use foldhash::fast::RandomState;
use serde::{Deserialize, Serialize};

use super::{DueNode, Effect, Tree};
use crate::base::collections::sort;
use crate::base::model::event::Action;
use crate::base::model::ids::Timestamp;
use crate::base::model::key::Key;
use crate::base::node::Node;

/// If a timer is handled later than this, the store counts as having been unavailable. A healthy store needs
/// only a tick and an fsync.
const TIMER_DELAY_MAX: Duration = Duration::from_millis(500);

/// A grace period is longer than the TTL by this many milliseconds, so that the holder can reconnect first. A
/// mirror may need 8 s to give up on a connection attempt, and backs off for up to 0.5 s before the next
/// attempt.
const RECONNECT_MS: u64 = 10_000;

/// Maximum number of grace periods between two renewals. Without a limit, a store that keeps failing would keep
/// the key of a dead holder for ever.
const GRACE_PERIODS_MAX: u8 = 3;

/// Number of checks before the deadline. They are a quarter of the TTL, or of the grace period, apart.
const CHECKS_BEFORE_DEADLINE: u8 = 2;

// The constants above decide what a log entry does. Changing one requires a new command in place of
// `Command::EnableGrace`, because members would otherwise disagree, and old logs would replay differently.

/// What the tree remembers about a registration or v3 lease, in order to extend it after an outage.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct GraceState {
    ttl_ms: u64,
    /// Number of grace periods that the file has received since it was last renewed.
    grace_periods: u8,
    /// Number of times that the file's timer still has to fire before the deadline.
    checks_left: u8,
}

impl GraceState {
    /// Returns the length of the period that ends at the file's deadline: its TTL, or a grace period.
    fn period_ms(self) -> u64 {
        if self.grace_periods == 0 { self.ttl_ms } else { self.ttl_ms.saturating_add(RECONNECT_MS) }
    }

    /// Returns the time of the next check, or `deadline` if no check is left.
    fn next_timer(self, deadline: Timestamp) -> Timestamp {
        let ahead_ms = (self.period_ms() / 4).saturating_mul(self.checks_left.into());
        Timestamp::new(deadline.get().saturating_sub(ahead_ms))
    }
}

/// The files that get a grace period after an outage. They are listed here instead of being marked in their
/// nodes, so that other keys pay nothing.
#[derive(Default)]
pub(super) struct ProtectedFiles {
    /// False until [`Command::EnableGrace`](super::Command::EnableGrace) has run. No file is protected before.
    pub(super) is_enabled: bool,
    by_key: HashMap<Key, GraceState, RandomState>,
}

impl ProtectedFiles {
    /// Ends the protection of a node that was replaced or removed. Returns whether it was protected.
    #[inline]
    pub(super) fn remove(&mut self, node: &Node) -> bool {
        !self.by_key.is_empty() && node.deadline().is_some() && self.by_key.remove(node.key()).is_some()
    }
}

/// The files that get a grace period after an outage, as a snapshot stores them.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct GraceImage(Vec<(Key, GraceState)>);

impl GraceImage {
    /// Returns a copy that is sorted by key, so that a snapshot does not depend on the order of a hash map.
    pub(crate) fn sorted(&self) -> Self {
        let mut files = self.0.clone();
        sort::by(&mut files, |(one, _), (other, _)| one.cmp(other));
        Self(files)
    }
}

impl Tree {
    /// Whether registrations and v3 leases get a grace period after an outage.
    pub fn is_grace_enabled(&self) -> bool {
        self.protected.is_enabled
    }

    /// Captures the state of grace periods for a snapshot. Returns `None` if they are not enabled.
    pub(crate) fn grace_image(&self) -> Option<GraceImage> {
        if !self.protected.is_enabled {
            return None;
        }
        let files = self.protected.by_key.iter().map(|(key, grace)| (key.clone(), *grace));
        Some(GraceImage(files.collect()))
    }

    /// Restores the state of grace periods, after the nodes have been loaded from the same snapshot.
    pub(crate) fn load_grace_image(&mut self, image: GraceImage) {
        self.protected.is_enabled = true;
        for (key, grace) in image.0 {
            if let Ok(file) = self.get(&key).cloned()
                && !file.is_dir()
            {
                self.track_grace(&file, grace);
            }
        }
    }

    /// Makes `file` eligible for grace periods until it is next written. The running command must just have
    /// written it with this TTL.
    pub(super) fn protect(&mut self, file: &Node, ttl_ms: u64) {
        if self.protected.is_enabled {
            self.nodes.protect(
                file.clone(),
                GraceState { ttl_ms, grace_periods: 0, checks_left: CHECKS_BEFORE_DEADLINE },
            );
        }
    }

    /// Lists `file` as protected, and sets its timer to its next check.
    pub(super) fn track_grace(&mut self, file: &Node, grace: GraceState) {
        // A TTL can be so long that it never ends.
        let Some(deadline) = file.deadline() else { return };
        self.protected.by_key.insert(file.key().clone(), grace);
        self.timers.set(file.key(), Some(grace.next_timer(deadline)));
    }

    /// Handles a node whose timer has fired. Returns false if the node must expire. Returns true if it stays,
    /// because it has received a grace period, or because the timer was only a check.
    pub(super) fn postpone_expiry(&mut self, due: &DueNode, effects: &mut Vec<Effect>) -> bool {
        let Some(mut grace) = self.protected.by_key.get(&due.key).copied() else { return false };
        let file = self.get(&due.key).expect("a protected file exists").clone();

        let was_unavailable = self.time.since(due.deadline) > TIMER_DELAY_MAX;
        if was_unavailable && grace.grace_periods < GRACE_PERIODS_MAX {
            effects.push(self.begin_grace_period(file, grace));
            return true;
        }
        if grace.checks_left == 0 {
            return false;
        }

        grace.checks_left -= 1;
        self.protected.by_key.insert(due.key.clone(), grace);
        let next = grace.next_timer(file.deadline().expect("a protected file has a deadline"));
        if next > self.time {
            self.timers.set(&due.key, Some(next));
        } else {
            // That time has passed as well, so the file joins the heap of nodes that are due.
            self.due.push(Reverse(DueNode { deadline: next, created: due.created, key: due.key.clone() }));
        }
        true
    }

    /// Moves the deadline of `file` to the end of a grace period that begins now. Like a renewal, the change
    /// takes an index, and watchers get no event.
    fn begin_grace_period(&mut self, file: Node, mut grace: GraceState) -> Effect {
        grace.grace_periods += 1;
        grace.checks_left = CHECKS_BEFORE_DEADLINE;

        // The stored file keeps its `modified` index, because the holder's next renewal is conditional on it.
        let mut extended = file.clone();
        extended.make_mut().metadata.set_deadline(self.deadline(Some(grace.period_ms())));
        self.nodes.replace(extended.clone());
        self.nodes.protect(extended.clone(), grace);

        let mut reported = extended;
        reported.make_mut().modified = self.take_index();
        self.effect(Action::Update, reported, Some(file), true)
    }
}
