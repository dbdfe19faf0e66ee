//! Replication statistics: number, size and latency of messages with log entries.
//!
//! Heartbeats are not counted. To avoid reading the clock often, the leader times only one message per
//! follower, and starts timing another once that message is acknowledged. Rates refer to the last complete
//! second.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::collections::SmallMap;
use crate::base::model::ids::{LogIndex, MemberId};
use crate::consensus::raft::{AppendOutcome, Message};

/// Period over which rates are measured.
const WINDOW: Duration = Duration::from_secs(1);

/// Replication traffic of one member since it was opened, from [`Cluster::traffic`](crate::cluster::Cluster::traffic).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Traffic {
    /// Entries that this member has received from leaders.
    pub received: Flow,
    /// Entries that this member has sent as a leader.
    pub sent: Flow,
    /// Followers to which this member has sent entries.
    pub followers: BTreeMap<MemberId, Follower>,
}

/// Counts and rates of the messages that carry log entries, either sent or received.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Flow {
    /// Number of messages.
    pub messages: u64,
    /// Total size of the messages, in bytes.
    pub bytes: u64,
    /// Messages per second, in the last complete second.
    pub messages_per_second: f64,
    /// Bytes per second, in the last complete second.
    pub bytes_per_second: f64,
}

/// Statistics about the replication from this member to one follower.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Follower {
    /// Number of responses that acknowledged entries.
    pub acknowledged: u64,
    /// Number of times that the connection broke before entries were acknowledged.
    pub failed: u64,
    /// Time from sending entries until the follower has acknowledged that they are durable.
    pub latency: Latency,
}

/// Statistics of a latency.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Latency {
    /// Latest value.
    pub current: Duration,
    /// Mean value.
    pub average: Duration,
    /// Standard deviation.
    pub standard_deviation: Duration,
    /// Minimum value.
    pub minimum: Duration,
    /// Maximum value.
    pub maximum: Duration,
}

/// Counts messages, and measures latencies and rates.
#[derive(Debug, Default)]
pub(crate) struct StatsRecorder {
    totals: Traffic,
    samples: SmallMap<MemberId, Samples>,
    window: Window,
}

/// Latency samples of one follower.
#[derive(Debug, Default)]
struct Samples {
    /// The message whose latency is being measured: the log index of its last entry, and the time when it was
    /// sent.
    in_flight: Option<(LogIndex, Duration)>,
    count: f64,
    /// The mean latency in seconds. Together with `squares`, the sum of squared differences from the mean, it
    /// gives the standard deviation (Welford, 1962).
    mean: f64,
    squares: f64,
}

/// The totals at the start of the current one-second window, from which the rates are calculated.
#[derive(Debug, Default)]
struct Window {
    began: Duration,
    received: Flow,
    sent: Flow,
}

impl StatsRecorder {
    /// Counts a sent message.
    pub(crate) fn sent(
        &mut self,
        to: MemberId,
        message: &Message,
        bytes: usize,
        now: impl FnOnce() -> Duration,
    ) {
        let Message::Append { entries, .. } = message else { return };
        let Some(last) = entries.last() else { return };
        self.totals.sent.count(bytes);
        self.samples.get_or_default(to).in_flight.get_or_insert_with(|| (last.id.index, now()));
    }

    /// Counts a received message.
    pub(crate) fn received(
        &mut self,
        from: MemberId,
        message: &Message,
        bytes: usize,
        now: impl FnOnce() -> Duration,
    ) {
        match message {
            Message::Append { entries, .. } if !entries.is_empty() => self.totals.received.count(bytes),
            Message::AppendResponse { outcome: AppendOutcome::Matched(upto), .. } => {
                self.acknowledged(from, *upto, now);
            }
            _ => {}
        }
    }

    fn acknowledged(&mut self, by: MemberId, upto: LogIndex, now: impl FnOnce() -> Duration) {
        let Some(samples) = self.samples.get_mut(&by) else { return };
        let Some((_, sent)) = samples.in_flight.take_if(|(last, _)| *last <= upto) else { return };
        let follower = self.totals.followers.entry(by).or_default();
        follower.acknowledged += 1;
        follower.latency = samples.add(now().saturating_sub(sent), follower.latency);
    }

    /// Notes that the connection to a member has closed.
    pub(crate) fn disconnected(&mut self, member: MemberId) {
        let samples = self.samples.get_mut(&member);
        if samples.is_some_and(|samples| samples.in_flight.take().is_some()) {
            self.totals.followers.entry(member).or_default().failed += 1;
        }
    }

    /// Forgets the followers for which `is_member` is false.
    pub(crate) fn retain(&mut self, is_member: impl Fn(&MemberId) -> bool) {
        self.samples.retain(|member, _| is_member(member));
        self.totals.followers.retain(|member, _| is_member(member));
    }

    /// Returns the statistics up to `now`.
    pub(crate) fn traffic(&mut self, now: Duration) -> Traffic {
        let elapsed = now.saturating_sub(self.window.began);
        if elapsed >= WINDOW {
            self.totals.received.set_rates(self.window.received, elapsed);
            self.totals.sent.set_rates(self.window.sent, elapsed);
            self.window = Window { began: now, received: self.totals.received, sent: self.totals.sent };
        }
        self.totals.clone()
    }
}

impl Flow {
    fn count(&mut self, bytes: usize) {
        self.messages += 1;
        self.bytes += bytes as u64;
    }

    fn set_rates(&mut self, before: Self, elapsed: Duration) {
        let per_second = |count: u64| count as f64 / elapsed.as_secs_f64();
        self.messages_per_second = per_second(self.messages - before.messages);
        self.bytes_per_second = per_second(self.bytes - before.bytes);
    }
}

impl Samples {
    fn add(&mut self, latency: Duration, before: Latency) -> Latency {
        let seconds = latency.as_secs_f64();
        self.count += 1.0;
        let off = seconds - self.mean;
        self.mean += off / self.count;
        self.squares += off * (seconds - self.mean);
        let is_first = self.count < 1.5;
        Latency {
            current: latency,
            average: Duration::from_secs_f64(self.mean),
            standard_deviation: Duration::from_secs_f64((self.squares / self.count).max(0.0).sqrt()),
            minimum: if is_first { latency } else { latency.min(before.minimum) },
            maximum: latency.max(before.maximum),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::entry::{Entry, EntryId, Payload};
    use crate::base::model::ids::{Term, Timestamp};

    const OTHER: MemberId = MemberId::new(2);

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn append(indexes: &[u64]) -> Message {
        let entry = |&index: &u64| Entry {
            id: EntryId { term: Term::new(1), index: LogIndex::new(index) },
            time: Timestamp::new(0),
            proposal_id: None,
            payload: Payload::Noop,
        };
        Message::Append {
            prev: EntryId::default(),
            entries: indexes.iter().map(entry).collect(),
            committed: LogIndex::default(),
            matched: LogIndex::default(),
            round: 0,
            clock: Timestamp::new(0),
        }
    }

    fn matched(upto: u64) -> Message {
        let outcome = AppendOutcome::Matched(LogIndex::new(upto));
        Message::AppendResponse { outcome, round: 0, lease_until: Timestamp::new(0), space: 0 }
    }

    #[test]
    fn latency_is_measured_until_all_entries_of_a_message_are_acknowledged() {
        let mut stats = StatsRecorder::default();
        stats.sent(OTHER, &append(&[1, 2]), 100, || ms(10));
        stats.sent(OTHER, &append(&[3]), 50, || ms(12));
        stats.received(OTHER, &matched(1), 20, || ms(13));
        assert!(stats.traffic(ms(13)).followers.is_empty());
        stats.received(OTHER, &matched(3), 20, || ms(15));
        // Entries that were acknowledged before are not measured again.
        stats.received(OTHER, &matched(3), 20, || ms(99));
        stats.sent(OTHER, &append(&[4]), 50, || ms(100));
        stats.received(OTHER, &matched(4), 20, || ms(115));
        let Traffic { sent, received, followers, .. } = stats.traffic(ms(900));
        assert_eq!((sent.messages, sent.bytes, received.messages), (3, 200, 0));
        let Follower { acknowledged, failed, latency } = followers[&OTHER];
        assert_eq!((acknowledged, failed), (2, 0));
        let Latency { current, average, standard_deviation, minimum, maximum } = latency;
        assert_eq!([current, average, standard_deviation], [ms(15), ms(10), ms(5)]);
        assert_eq!([minimum, maximum], [ms(5), ms(15)]);
    }

    #[test]
    fn entries_in_flight_count_as_failed_when_the_connection_breaks() {
        let mut stats = StatsRecorder::default();
        stats.disconnected(OTHER);
        stats.sent(OTHER, &append(&[1]), 100, || ms(10));
        stats.disconnected(OTHER);
        stats.disconnected(OTHER);
        stats.received(OTHER, &matched(1), 20, || ms(90));
        let Follower { acknowledged, failed, .. } = stats.traffic(ms(90)).followers[&OTHER];
        assert_eq!((acknowledged, failed), (0, 1));
    }

    #[test]
    fn rates_are_those_of_the_last_complete_second() {
        let mut stats = StatsRecorder::default();
        for n in 0..30 {
            stats.received(OTHER, &append(&[n]), 10, || ms(n));
        }
        // A heartbeat has no entries.
        stats.received(OTHER, &append(&[]), 10, || ms(40));
        assert_eq!(stats.traffic(ms(999)).received.messages_per_second, 0.0);
        let Flow { messages, messages_per_second, bytes_per_second, .. } = stats.traffic(ms(1_500)).received;
        assert_eq!((messages, messages_per_second, bytes_per_second), (30, 20.0, 200.0));
        assert_eq!(stats.traffic(ms(2_499)).received.messages_per_second, 20.0);
        assert_eq!(stats.traffic(ms(2_500)).received.messages_per_second, 0.0);
    }
}
