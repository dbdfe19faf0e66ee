//! The thresholds of this benchmark. Each bounds the ratio of Spinney to the baseline of its row.
//!
//! They are not goals. They leave a margin for noise around the measured ratios, so that a healthy run shows no
//! short row.

#![allow(dead_code, reason = "some groups require further features")]

use crate::shared::table::Threshold::{self, AtLeast, AtMost};

// Members in one process. A number in a name counts callers.
pub(crate) const SET_1: Threshold = AtLeast(0.5);
pub(crate) const SET_16: Threshold = AtLeast(0.42);
pub(crate) const SET_64: Threshold = AtLeast(0.3);
pub(crate) const SET_256: Threshold = AtLeast(0.3);
pub(crate) const LINEARIZABLE_GET: Threshold = AtLeast(1.4);
pub(crate) const LEASED_GET: Threshold = AtLeast(1.4);
pub(crate) const LEADERSHIP_TRANSFER: Threshold = AtMost(15.0);
pub(crate) const CATCH_UP: Threshold = AtMost(2.5);

// An application that keeps all cores busy.
pub(crate) const BUSY_SET: Threshold = AtMost(6.0);
pub(crate) const BUSY_REMOTE_SET: Threshold = AtMost(10.0);
pub(crate) const BUSY_THROUGHPUT: Threshold = AtLeast(0.2);
pub(crate) const BUSY_RENEWAL: Threshold = AtMost(1.05);
pub(crate) const BUSY_TIMEOUT: Threshold = AtMost(1.5);

// Distant members.
pub(crate) const DISTANT_PUT: Threshold = AtLeast(0.95);
pub(crate) const TERMS_PER_FAILOVER: Threshold = AtMost(1.034);

// Three servers beside three etcd. A number in a name counts connections.
pub(crate) const PUT_1: Threshold = AtLeast(1.1);
pub(crate) const PUT_16: Threshold = AtLeast(1.5);
pub(crate) const PUT_64: Threshold = AtLeast(1.5);
pub(crate) const LEADER_KILLED: Threshold = AtMost(0.1);
pub(crate) const LEADER_FROZEN: Threshold = AtMost(0.6);

// Other rows about the CLI.
pub(crate) const MEMBER_MEMORY: Threshold = AtMost(1.3);
pub(crate) const EVENT_THROUGH_PROXIES: Threshold = AtMost(1.6);
pub(crate) const SET_COMMAND: Threshold = AtMost(1.4);

// One mirror. The row with one caller shows a time, and the row with 16 a rate.
pub(crate) const MIRROR_GET: Threshold = AtLeast(0.85);
pub(crate) const MIRROR_SET_1: Threshold = AtMost(1.8);
pub(crate) const MIRROR_SET_16: Threshold = AtLeast(0.5);
pub(crate) const MIRROR_CONNECT: Threshold = AtMost(3.0);

// Thousands of mirrors.
pub(crate) const MIRRORS_IDLE: Threshold = AtMost(10.0);
pub(crate) const MIRRORS_RENEWING: Threshold = AtMost(4.0);
pub(crate) const MIRRORS_START: Threshold = AtMost(35.0);
pub(crate) const MIRRORS_EDIT: Threshold = AtMost(2.5);
pub(crate) const MIRRORS_MOVE: Threshold = AtMost(1.5);
pub(crate) const MIRRORS_VERDICT: Threshold = AtMost(3.5);
