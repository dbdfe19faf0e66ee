//! Ids, counters and timestamps. Each is a separate type, so that mixing two of them up is a compile error.

use std::fmt;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

/// Defines a newtype around an integer.
macro_rules! number {
    ($(#[$doc:meta])* $visibility:vis $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        $visibility struct $name($inner);

        impl $name {
            /// Wraps a plain number.
            #[must_use]
            pub const fn new(number: $inner) -> Self {
                Self(number)
            }

            /// Returns the plain number.
            #[must_use]
            pub const fn get(self) -> $inner {
                self.0
            }
        }

        impl From<$inner> for $name {
            fn from(number: $inner) -> Self {
                Self(number)
            }
        }
    };
}

number! {
    /// Change counter of the tree. Every successful change takes the next index, and the index never
    /// decreases.
    ///
    /// `created` and `modified` of a node are indexes, and a watch can resume from one. etcd v2 calls them
    /// `createdIndex`, `modifiedIndex` and `X-Etcd-Index`.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let first = store.set("/a", "1")?.node.modified();
    /// let second = store.set("/a", "2")?.node.modified();
    /// assert_eq!(second, first.next());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub Index(u64)
}

number! {
    /// Position in the Raft log. Not to be confused with [`Index`], which counts the changes of the tree.
    pub LogIndex(u64)
}

number! {
    /// Term of the Raft protocol. Each has at most one leader.
    pub Term(u64)
}

number! {
    /// Id of a member. Never reused within a cluster.
    pub MemberId(u64)
}

number! {
    /// Identifies one run of a member's process. Every restart gets a greater id.
    pub BootId(u64)
}

number! {
    /// The id of a cluster. It is chosen when the cluster is created, restored or recovered.
    pub ClusterId(u128)
}

number! {
    /// A point in *log time*, which is the clock that all members of a cluster share. It counts milliseconds
    /// since the start of 1970, UTC.
    ///
    /// The first leader takes log time from its wall clock, and later leaders continue it. So log time is
    /// monotonic, even if a wall clock jumps back.
    ///
    /// ```
    /// use std::time::{Duration, SystemTime};
    ///
    /// let store = spinney::Store::in_memory();
    /// let change = store.put("/lock").value("me").ttl(Duration::from_secs(30)).send()?;
    /// let deadline = change.node.deadline().expect("it has a TTL");
    /// assert_eq!(deadline, change.time + Duration::from_secs(30));
    /// assert_eq!(deadline - change.time, Duration::from_secs(30));
    /// println!("the lock expires at {deadline}");
    /// assert_eq!(spinney::Timestamp::from(SystemTime::from(deadline)), deadline);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub Timestamp(u64)
}

impl ClusterId {
    /// Folds the id into 64 bits, the size that etcd's APIs have for it.
    #[cfg(any(feature = "http", feature = "connect"))]
    pub(crate) fn short(self) -> u64 {
        (self.0 >> 64) as u64 ^ self.0 as u64
    }
}

impl Index {
    /// Returns the index of the next change.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl LogIndex {
    /// Returns the next position.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the previous position. Entries start at 1, and the result saturates at 0.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl Term {
    /// Returns the next term.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Timestamp {
    /// Returns this time plus `duration`, in whole milliseconds. Saturates at the maximum.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(millis(duration)))
    }

    /// Returns this time minus `duration`, in whole milliseconds. Saturates at the start of 1970.
    pub(crate) fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(millis(duration)))
    }

    /// Returns the time from `earlier` to this one, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// Adds whole milliseconds. Saturates at the maximum.
impl Add<Duration> for Timestamp {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        self.after(duration)
    }
}

impl AddAssign<Duration> for Timestamp {
    fn add_assign(&mut self, duration: Duration) {
        *self = self.after(duration);
    }
}

/// Subtracts whole milliseconds. Saturates at the start of 1970.
impl Sub<Duration> for Timestamp {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        self.before(duration)
    }
}

impl SubAssign<Duration> for Timestamp {
    fn sub_assign(&mut self, duration: Duration) {
        *self = self.before(duration);
    }
}

/// Returns the time from `earlier` to this one, or zero if `earlier` is later.
impl Sub for Timestamp {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.since(earlier)
    }
}

/// Returns the whole milliseconds of `duration`. Saturates at the maximum.
pub(crate) fn millis(duration: Duration) -> u64 {
    // `as_millis` computes with 128 bits, and each write converts several durations.
    duration.as_secs().saturating_mul(1_000).saturating_add(duration.subsec_millis().into())
}

/// Returns the milliseconds of `ttl`, rounded up, so that no node expires early.
pub(crate) fn ttl_millis(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Times before 1970 become the start of 1970.
impl From<SystemTime> for Timestamp {
    fn from(time: SystemTime) -> Self {
        Self::default().after(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
    }
}

impl From<Timestamp> for SystemTime {
    fn from(time: Timestamp) -> Self {
        Self::UNIX_EPOCH + Duration::from_millis(time.0)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Lower-case hexadecimal without leading zeros, as in etcd.
impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// Lower-case hexadecimal without leading zeros, as in etcd.
impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}
