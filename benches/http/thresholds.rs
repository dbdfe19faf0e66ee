//! The thresholds of this benchmark. Each bounds the ratio of Spinney to the baseline of its row.
//!
//! They are not goals. They leave a margin for noise around the measured ratios, so that a healthy run shows no
//! short row.

#![allow(dead_code, reason = "some groups require further features")]

use crate::shared::table::Threshold::{self, AtLeast, AtMost};

// The v2 API beside etcd. `ONE` and `MANY` refer to the number of connections.
pub(crate) const GET_ONE: Threshold = AtLeast(1.4);
pub(crate) const GET_MANY: Threshold = AtLeast(1.5);
pub(crate) const PUT_ONE: Threshold = AtLeast(1.1);
pub(crate) const PUT_MANY: Threshold = AtLeast(1.4);
pub(crate) const EVENT: Threshold = AtMost(1.2);
pub(crate) const MEMORY_PER_CLIENT: Threshold = AtMost(0.75);
pub(crate) const MEMORY: Threshold = AtMost(0.4);

// The v3 API beside etcd.
pub(crate) const V3_RANGE_ONE: Threshold = AtLeast(1.5);
pub(crate) const V3_RANGE_MANY: Threshold = AtLeast(1.5);
pub(crate) const V3_LONG_RANGE: Threshold = AtLeast(1.6);
pub(crate) const V3_PUT_ONE: Threshold = AtLeast(0.9);
pub(crate) const V3_PUT_MANY: Threshold = AtLeast(1.2);
pub(crate) const V3_TRANSACTION: Threshold = AtLeast(1.3);
pub(crate) const V3_EVENT: Threshold = AtMost(1.2);
pub(crate) const V3_PAGING: Threshold = AtMost(0.6);
pub(crate) const V3_MEMORY: Threshold = AtMost(0.5);
