//! The thresholds of this benchmark. Each bounds the ratio of Spinney to the baseline of its row.
//!
//! They are not goals. They leave a margin for noise around the measured ratios, so that a healthy run shows no
//! short row.

use crate::shared::table::Threshold::{self, AtLeast, AtMost};

// Writes per second. A number in a name counts threads.
pub(crate) const DURABLE_SET_1: Threshold = AtLeast(0.55);
pub(crate) const DURABLE_SET_2: Threshold = AtLeast(0.6);
pub(crate) const DURABLE_SET_16: Threshold = AtLeast(0.45);
pub(crate) const DURABLE_SET_64: Threshold = AtLeast(0.45);
pub(crate) const SUBMIT: Threshold = AtLeast(0.27);
pub(crate) const SET_WITHOUT_SYNC: Threshold = AtLeast(0.16);
pub(crate) const SET_IN_MEMORY_FEW_KEYS: Threshold = AtLeast(0.12);
pub(crate) const SET_IN_MEMORY_MANY_KEYS: Threshold = AtLeast(0.4);

// Reads per second.
pub(crate) const GET_1: Threshold = AtLeast(1.0);
pub(crate) const GET_2: Threshold = AtLeast(1.1);
pub(crate) const GET_2_BESIDE_1: Threshold = AtLeast(1.1);

// Time of watches and timers.
pub(crate) const WATCH_BESIDE_CALLBACKS: Threshold = AtMost(4.0);
pub(crate) const WATCH_BESIDE_CHANNELS: Threshold = AtMost(2.6);
pub(crate) const WATCH_SCATTERED: Threshold = AtMost(4.5);
pub(crate) const EXPIRY_DELAY: Threshold = AtMost(25.0);

// The longest pause of a caller, as a share of the long operation that runs meanwhile.
pub(crate) const PAUSE_IN_EXPIRY: Threshold = AtMost(0.1);
pub(crate) const PAUSE_IN_DELETION: Threshold = AtMost(0.1);
pub(crate) const PAUSE_IN_SNAPSHOT: Threshold = AtMost(0.4);

// Time of other calls.
pub(crate) const SET_BESIDE_LARGE_FILE: Threshold = AtMost(0.5);
pub(crate) const OPEN_SNAPSHOT: Threshold = AtMost(1.5);
pub(crate) const OPEN_USED: Threshold = AtMost(40.0);
pub(crate) const OPEN_REWRITTEN: Threshold = AtMost(2.0);
pub(crate) const OPEN_REWRITTEN_KILLED: Threshold = AtMost(9.0);
pub(crate) const OPEN_LOG: Threshold = AtMost(3.2);
pub(crate) const VIEW: Threshold = AtMost(2.0);
pub(crate) const SET_AFTER_VIEW: Threshold = AtMost(5.0);
pub(crate) const SETTINGS_LOAD: Threshold = AtMost(1.5);
pub(crate) const GUARDED_TRANSACTION: Threshold = AtMost(4.0);

// Space.
pub(crate) const MEMORY_PER_KEY: Threshold = AtMost(1.15);
pub(crate) const MEMORY_PER_SUBSCRIPTION: Threshold = AtMost(1.0);
pub(crate) const PEAK_OF_OPENING: Threshold = AtMost(1.3);
pub(crate) const DEVICE_BYTES: Threshold = AtMost(1.2);

// Growth: a cost beside that of a smaller use.
pub(crate) const CREATE: Threshold = AtMost(4.5);
pub(crate) const IDLE_THREADS: Threshold = AtMost(1.3);
pub(crate) const HANDOVER: Threshold = AtMost(2.0);
pub(crate) const CHANGE_AMONG_ENTRIES: Threshold = AtMost(2.0);

// The time at ten times the size. A quadratic call approaches 100.
pub(crate) const NO_GROWTH: Threshold = AtMost(3.0);
pub(crate) const LINEAR_GROWTH: Threshold = AtMost(30.0);
