//! Queue of messages for one connection to a peer.

use std::collections::VecDeque;

use super::error::SendError;
use super::frame::Kind;

/// Priority of a message. It also decides which connection the message takes.
///
/// Messages of one priority to one peer arrive in the order in which they were sent, as long as the session
/// lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Small messages such as heartbeats and votes. They are sent ahead of queued `Data` messages.
    Urgent,
    /// Log entries, and other messages whose order matters.
    Data,
    /// Snapshots. They use a separate, rate-limited connection, which is opened on demand.
    Bulk,
}

/// All priorities, the most urgent first.
const PRIORITIES: [Priority; 3] = [Priority::Urgent, Priority::Data, Priority::Bulk];

impl Priority {
    pub(super) fn kind(self) -> Kind {
        match self {
            Self::Urgent => Kind::Urgent,
            Self::Data => Kind::Data,
            Self::Bulk => Kind::Bulk,
        }
    }

    pub(super) fn of(kind: Kind) -> Option<Self> {
        match kind {
            Kind::Urgent => Some(Self::Urgent),
            Kind::Data => Some(Self::Data),
            Kind::Bulk => Some(Self::Bulk),
            Kind::Ping | Kind::Part | Kind::JoinRequest | Kind::JoinResponse => None,
        }
    }
}

/// Large `Data` messages are split into parts of this size, so that an urgent message waits for at most one
/// part.
pub(super) const PART_BYTES: usize = 64 << 10;

/// The approximate memory that a queued message uses in addition to its payload. It is counted against the
/// queue's size limit, so that tiny messages are not free.
const MESSAGE_OVERHEAD: usize = 64;

/// Queued messages of one priority.
#[derive(Debug, Default)]
struct PriorityLane {
    messages: VecDeque<Vec<u8>>,
    bytes: usize,
    /// How many bytes of the message at the front were already taken out as parts.
    sent: usize,
}

impl PriorityLane {
    /// Returns the size of the message or part that [`pop`](Self::pop) would return next.
    fn bytes_of_next(&self, priority: Priority) -> Option<usize> {
        let left = self.messages.front()?.len() - self.sent;
        Some(if priority == Priority::Data { left.min(PART_BYTES) } else { left })
    }

    /// Removes the next message, or the next part of it.
    fn pop(&mut self, priority: Priority) -> Option<(Kind, Vec<u8>)> {
        let bytes = self.bytes_of_next(priority)?;
        let message = self.messages.front()?;
        let end = self.sent + bytes;
        if end < message.len() {
            let part = message[self.sent..end].to_vec();
            self.sent = end;
            return Some((Kind::Part, part));
        }

        // The rest of the message fits into one frame.
        let sent = std::mem::take(&mut self.sent);
        let mut message = self.messages.pop_front()?;
        self.bytes -= message.len() + MESSAGE_OVERHEAD;
        message.drain(..sent);
        Some((priority.kind(), message))
    }
}

/// Queued messages of all priorities, limited in size and number.
#[derive(Debug)]
pub(super) struct Queue {
    waiting: [PriorityLane; 3],
    bytes_max: usize,
    messages_max: usize,
}

impl Queue {
    /// Creates an empty queue. Both limits apply to each priority separately.
    pub(super) fn new(bytes_max: usize, messages_max: usize) -> Self {
        Self { waiting: Default::default(), bytes_max, messages_max }
    }

    /// Queues a message behind the others of its priority.
    pub(super) fn push(&mut self, priority: Priority, message: Vec<u8>) -> Result<(), SendError> {
        let waiting = &mut self.waiting[priority as usize];
        let bytes = waiting.bytes + message.len() + MESSAGE_OVERHEAD;
        let is_alone = waiting.messages.is_empty();
        if waiting.messages.len() >= self.messages_max || (bytes > self.bytes_max && !is_alone) {
            return Err(SendError::Full);
        }
        waiting.bytes = bytes;
        waiting.messages.push_back(message);
        Ok(())
    }

    /// Moves up to `bytes_max` bytes of messages to `batch`, the most urgent first. The first message or part
    /// is always moved, even if it exceeds that limit.
    pub(super) fn pop_batch(&mut self, bytes_max: usize, batch: &mut Vec<(Kind, Vec<u8>)>) {
        let mut bytes = 0;
        for priority in PRIORITIES {
            let waiting = &mut self.waiting[priority as usize];
            while let Some(next) = waiting.bytes_of_next(priority) {
                if !batch.is_empty() && bytes + next > bytes_max {
                    return;
                }
                bytes += next;
                batch.extend(waiting.pop(priority));
            }
        }
    }

    pub(super) fn has(&self, priority: Priority) -> bool {
        !self.waiting[priority as usize].messages.is_empty()
    }

    /// Size of the next message, or of its next part.
    pub(super) fn bytes_of_next(&self) -> Option<usize> {
        PRIORITIES.iter().find_map(|&priority| self.waiting[priority as usize].bytes_of_next(priority))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.iter().all(|waiting| waiting.messages.is_empty())
    }

    /// Drops all messages. Returns their number.
    pub(super) fn clear(&mut self) -> usize {
        let dropped = self.waiting.iter().map(|waiting| waiting.messages.len()).sum();
        self.waiting = Default::default();
        dropped
    }

    /// Returns the memory of the queued messages in bytes, and their number.
    pub(super) fn size(&self) -> (usize, usize) {
        let bytes = self.waiting.iter().map(|waiting| waiting.bytes).sum();
        let messages = self.waiting.iter().map(|waiting| waiting.messages.len()).sum();
        (bytes, messages)
    }
}

/// Counts the messages in a batch of frames. A message that was split is counted once, at its last part.
pub(super) fn messages_in(batch: &[(Kind, Vec<u8>)]) -> usize {
    batch.iter().filter(|(kind, _)| *kind != Kind::Part).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lengths(queue: &mut Queue, bytes_max: usize) -> Vec<(Kind, usize)> {
        let mut batch = Vec::new();
        queue.pop_batch(bytes_max, &mut batch);
        batch.iter().map(|(kind, message)| (*kind, message.len())).collect()
    }

    #[test]
    fn urgent_messages_are_sent_between_the_parts_of_a_large_one() {
        let mut queue = Queue::new(1 << 20, 100);
        let large: Vec<u8> = (0..2 * PART_BYTES + 9).map(|n| (n % 251) as u8).collect();
        queue.push(Priority::Data, large.clone()).unwrap();
        queue.push(Priority::Data, vec![7; 5]).unwrap();
        let size = queue.size();
        let take_one = |queue: &mut Queue| {
            let mut batch = Vec::new();
            queue.pop_batch(0, &mut batch);
            assert_eq!(batch.len(), 1);
            batch.remove(0)
        };
        let mut sent = vec![take_one(&mut queue)];
        assert_eq!(queue.size(), size, "a message counts until all of it is sent");
        queue.push(Priority::Urgent, vec![1]).unwrap();
        sent.extend((0..4).map(|_| take_one(&mut queue)));
        assert!(queue.is_empty());
        let kinds: Vec<Kind> = sent.iter().map(|(kind, _)| *kind).collect();
        assert_eq!(kinds, [Kind::Part, Kind::Urgent, Kind::Part, Kind::Data, Kind::Data]);
        let bytes = |of: &[usize]| -> Vec<u8> { of.iter().flat_map(|&n| sent[n].1.clone()).collect() };
        assert!(bytes(&[0, 2, 3]) == large && bytes(&[4]) == [7; 5]);
        assert_eq!(queue.size(), (0, 0));
    }

    #[test]
    fn urgent_messages_go_first_and_a_batch_is_limited() {
        let mut queue = Queue::new(10_000, 100);
        for bytes in [300, 400, 500] {
            queue.push(Priority::Data, vec![0; bytes]).unwrap();
        }
        queue.push(Priority::Urgent, vec![0; 7]).unwrap();
        assert_eq!(lengths(&mut queue, 800), [(Kind::Urgent, 7), (Kind::Data, 300), (Kind::Data, 400)]);
        assert_eq!(
            lengths(&mut queue, 100),
            [(Kind::Data, 500)],
            "the first message is taken whatever its size"
        );
        assert!(queue.is_empty());
        assert_eq!(queue.size(), (0, 0));
    }

    #[test]
    fn a_full_queue_refuses_the_newest_message_until_it_has_space() {
        let mut queue = Queue::new(1000, 3);
        queue.push(Priority::Data, vec![0; 5000]).unwrap();
        assert_eq!(queue.push(Priority::Data, vec![1]), Err(SendError::Full), "by bytes");
        queue.push(Priority::Urgent, vec![1]).unwrap();
        assert_eq!(lengths(&mut queue, 1), [(Kind::Urgent, 1)]);
        assert_eq!(lengths(&mut queue, 1), [(Kind::Data, 5000)]);
        for _ in 0..3 {
            queue.push(Priority::Data, vec![1]).unwrap();
        }
        assert_eq!(queue.push(Priority::Data, vec![1]), Err(SendError::Full), "by number");
        assert_eq!(queue.clear(), 3);
    }
}
