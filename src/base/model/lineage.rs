//! [`Lineage`]: where a store's data came from. Members compare their lineages so that they never mix
//! unrelated data.
//!
//! A *timeline* begins when a store is created, restored from a backup, or recovered. The lineage lists the
//! timelines that led to the data, oldest first:
//!
//! ```text
//!   created ──┬── restored on Monday ── recovered on Friday       A, B, D
//!       A     │          B                      D
//!             └── restored on Tuesday                             A, C
//!                        C
//! ```
//! Of two siblings, such as B and C, the later one counts as the operator's latest decision. This comparison
//! relies on the clocks of the two machines.
//!
//! Most timelines are identified by their cluster id alone, because that id is random. The exception is a
//! cluster with several initial members. Its id is a hash of their options, so it gets the same id again if
//! all its disks are wiped. To tell the two incarnations apart, the first leader adds a random number, the
//! *incarnation id*.
//!
//! A store that was created before version 0.4 has no incarnation id, and its lineage consists of just its
//! cluster id. An upgrade therefore never changes a lineage, and backups from before the upgrade are still
//! recognized.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::ids::{ClusterId, Timestamp};

/// The maximum length of a lineage, which grows by one with every restore or recovery. At the limit, the
/// oldest restore is forgotten. The original creation is always kept, so that stores with a common origin are
/// still recognized as related.
pub const TIMELINES_MAX: usize = 16;

/// The ancestry of a store's data. It lists one *timeline* for the store's creation, and one for each later
/// restore or recovery, oldest first.
///
/// The default value is empty, and means *unknown*. It is used for a store that was never written to, and for
/// a process whose version does not report a lineage.
///
/// The text form is a single word of ASCII, which fits into an HTTP header or a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Vec<TimelineId>", into = "Vec<TimelineId>")]
pub struct Lineage(Vec<TimelineId>);

/// Identifies one timeline, which is the life of a store from its creation, restore or recovery onwards. Ids
/// are ordered by the time at which their timelines began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TimelineId {
    /// When the timeline began. Zero if the time was not recorded.
    began: Timestamp,
    cluster: ClusterId,
    /// A random number that distinguishes clusters with the same id, or zero if none was assigned.
    incarnation: u64,
}

impl TimelineId {
    /// Returns whether both ids name the same timeline. `began` is ignored, because it is lost when an older
    /// version of Spinney writes a snapshot.
    fn is_same(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.incarnation == other.incarnation
    }
}

/// How the data of two stores is related, as returned by [`Lineage::relation_to`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// Both stem from the same creation, restore or recovery. One of them may still be a stale copy.
    Same,
    /// The other store was restored or recovered from this store.
    Ancestor,
    /// This store was restored or recovered from the other store.
    Descendant,
    /// Both were restored or recovered from a common ancestor, and this store first.
    EarlierSibling,
    /// Both were restored or recovered from a common ancestor, and this store last.
    LaterSibling,
    /// The two stores are unrelated: they share no ancestor.
    Foreign,
    /// At least one of the two lineages is unknown, so they cannot be compared.
    Unknown,
}

impl Lineage {
    /// Returns the lineage of a store that has no ancestors, and is identified by its cluster id alone.
    #[must_use]
    pub fn of_cluster(cluster: ClusterId) -> Self {
        Self(vec![TimelineId { began: Timestamp::default(), cluster, incarnation: 0 }])
    }

    /// Returns the lineage of a new cluster whose id is not unique. `incarnation` must be random.
    #[must_use]
    pub fn with_incarnation(cluster: ClusterId, incarnation: u64, now: Timestamp) -> Self {
        Self(vec![TimelineId { began: now, cluster, incarnation: incarnation.max(1) }])
    }

    /// Returns the lineage that this data gets when it is restored or recovered under the new id `cluster`.
    #[must_use]
    pub fn descendant(&self, cluster: ClusterId, now: Timestamp) -> Self {
        // Give a descendant a later time than its ancestor even if the clock is wrong. Otherwise three
        // related lineages could supersede each other in a cycle.
        let earliest = self.0.last().map_or(0, |parent| parent.began.get().saturating_add(1));
        let mut timelines = self.0.clone();
        timelines.push(TimelineId { began: now.max(Timestamp::new(earliest)), cluster, incarnation: 0 });
        if timelines.len() > TIMELINES_MAX {
            timelines.remove(1);
        }
        Self(timelines)
    }

    /// Returns how this lineage is related to `other`. For example, [`Relation::Ancestor`] means that `other`
    /// was restored from this one.
    #[must_use]
    pub fn relation_to(&self, other: &Self) -> Relation {
        let (Some(own), Some(theirs)) = (self.0.last(), other.0.last()) else {
            return Relation::Unknown;
        };
        if own.is_same(theirs) {
            Relation::Same
        } else if other.contains(own) {
            Relation::Ancestor
        } else if self.contains(theirs) {
            Relation::Descendant
        } else if !self.0.iter().any(|timeline| other.contains(timeline)) {
            Relation::Foreign
        } else if own < theirs {
            Relation::EarlierSibling
        } else {
            Relation::LaterSibling
        }
    }

    fn contains(&self, timeline: &TimelineId) -> bool {
        self.0.iter().any(|own| own.is_same(timeline))
    }

    /// Returns false for the empty default value, which means that the origin of the data is unknown.
    #[must_use]
    pub fn is_known(&self) -> bool {
        !self.0.is_empty()
    }

    /// Whether the data was restored or recovered at some time.
    #[must_use]
    pub fn has_ancestors(&self) -> bool {
        self.0.len() > 1
    }

    /// Returns whether the current cluster is identified by a random incarnation id in addition to its
    /// cluster id.
    #[must_use]
    pub fn has_incarnation(&self) -> bool {
        self.0.last().is_some_and(|current| current.incarnation != 0)
    }

    /// Whether the data belongs to a cluster with this id, or did so before a restore or a recovery.
    #[must_use]
    pub fn includes_cluster(&self, cluster: ClusterId) -> bool {
        self.0.iter().any(|timeline| timeline.cluster == cluster)
    }

    /// Returns the oldest timeline, which began when the store was first created. `None` if the lineage is
    /// unknown.
    #[must_use]
    pub fn origin(&self) -> Option<TimelineId> {
        self.0.first().copied()
    }

    /// Describes the data for people, such as `cluster 6f1c… (restored or recovered at 2026-03-01T10:00:00Z)`.
    #[must_use]
    pub fn describe(&self) -> String {
        let Some(TimelineId { began, cluster, .. }) = self.0.last() else {
            return "an unknown cluster".to_owned();
        };
        if self.has_ancestors() {
            format!("cluster {cluster} (restored or recovered at {began})")
        } else if self.has_incarnation() {
            format!("cluster {cluster} (created at {began})")
        } else {
            format!("cluster {cluster}")
        }
    }
}

/// Error for text or bytes that are not a [`Lineage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidLineage;

impl fmt::Display for InvalidLineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the lineage is invalid")
    }
}

impl std::error::Error for InvalidLineage {}

impl TryFrom<Vec<TimelineId>> for Lineage {
    type Error = InvalidLineage;

    fn try_from(timelines: Vec<TimelineId>) -> Result<Self, InvalidLineage> {
        if timelines.len() > TIMELINES_MAX {
            return Err(InvalidLineage);
        }
        Ok(Self(timelines))
    }
}

impl From<Lineage> for Vec<TimelineId> {
    fn from(lineage: Lineage) -> Self {
        lineage.0
    }
}

/// Writes `CLUSTER-INCARNATION-TIME` in hexadecimal for each timeline, with dots between them. The unknown
/// lineage is empty.
impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, TimelineId { began, cluster, incarnation }) in self.0.iter().enumerate() {
            let separator = if position == 0 { "" } else { "." };
            write!(f, "{separator}{cluster}-{incarnation:x}-{:x}", began.get())?;
        }
        Ok(())
    }
}

impl FromStr for Lineage {
    type Err = InvalidLineage;

    fn from_str(text: &str) -> Result<Self, InvalidLineage> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let timelines: Option<Vec<_>> = text.split('.').take(TIMELINES_MAX + 1).map(parse_timeline).collect();
        timelines.ok_or(InvalidLineage)?.try_into()
    }
}

fn parse_timeline(text: &str) -> Option<TimelineId> {
    let (cluster, rest) = text.split_once('-')?;
    let (incarnation, began) = rest.split_once('-')?;
    Some(TimelineId {
        began: Timestamp::new(u64::from_str_radix(began, 16).ok()?),
        cluster: ClusterId::new(u128::from_str_radix(cluster, 16).ok()?),
        incarnation: u64::from_str_radix(incarnation, 16).ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::codec;

    fn created(incarnation: u64) -> Lineage {
        Lineage::with_incarnation(ClusterId::new(1), incarnation, Timestamp::new(100))
    }

    fn restored(from: &Lineage, cluster: u128, time: u64) -> Lineage {
        from.descendant(ClusterId::new(cluster), Timestamp::new(time))
    }

    #[test]
    fn each_relation_has_its_opposite() {
        let first = created(7);
        let monday = restored(&first, 2, 200);
        let tuesday = restored(&first, 3, 300);
        let friday = restored(&monday, 4, 400);
        for (one, other, relation, opposite) in [
            (&first, &first, Relation::Same, Relation::Same),
            (&first, &friday, Relation::Ancestor, Relation::Descendant),
            (&monday, &tuesday, Relation::EarlierSibling, Relation::LaterSibling),
            (&tuesday, &friday, Relation::EarlierSibling, Relation::LaterSibling),
            (&first, &created(8), Relation::Foreign, Relation::Foreign),
            (&first, &Lineage::of_cluster(ClusterId::new(1)), Relation::Foreign, Relation::Foreign),
            (&monday, &Lineage::of_cluster(ClusterId::new(2)), Relation::Same, Relation::Same),
            (&first, &Lineage::default(), Relation::Unknown, Relation::Unknown),
        ] {
            assert_eq!(one.relation_to(other), relation, "{one} to {other}");
            assert_eq!(other.relation_to(one), opposite, "{other} to {one}");
        }
    }

    #[test]
    fn forgotten_ancestors_are_superseded_even_if_the_clock_runs_backwards() {
        let mut all = vec![created(7)];
        for step in 0..40 {
            all.push(restored(&all[all.len() - 1], 2 + u128::from(step), 90 - step));
        }
        let newest = all.pop().unwrap();
        assert_eq!(newest.0.len(), TIMELINES_MAX);
        assert!(all.iter().all(|ancestor| matches!(
            ancestor.relation_to(&newest),
            Relation::Ancestor | Relation::EarlierSibling
        )));
    }

    #[test]
    fn text_and_bytes_are_stable_and_limited() {
        let lineage = restored(&created(7), 0xab, 200);
        assert_eq!(lineage.to_string(), "1-7-64.ab-0-c8");
        assert_eq!("1-7-64.ab-0-c8".parse(), Ok(lineage.clone()));
        assert_eq!(codec::encode(&lineage), [2, 100, 1, 7, 200, 0xab, 0]);

        for invalid in ["1", "1-2", "1-2-x", "1-2-3.", &["1-2-3"; TIMELINES_MAX + 1].join(".")] {
            assert_eq!(invalid.parse::<Lineage>(), Err(InvalidLineage), "{invalid}");
        }
        let too_long = codec::encode(&vec![lineage.0[0]; TIMELINES_MAX + 1]);
        assert!(codec::decode::<Lineage>(&too_long).is_err());
    }
}
