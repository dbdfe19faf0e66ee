//! A follower catches up over a link on which a chunk or an append takes longer than any timeout.

use std::collections::VecDeque;

use spinney::cluster::MemberId;
use spinney::internals::raft::{Envelope, Input, Message, Proposal, RaftConfig};

use crate::cores::Cluster;

const LEADER: MemberId = MemberId::new(1);
const FOLLOWER: MemberId = MemberId::new(3);

/// The interval at which a leader repeats its offer of a snapshot, rounded up to a heartbeat.
const OFFER_TICKS: u32 = 125;

/// A cluster whose chunks wait until the test delivers them.
struct Transfer {
    cluster: Cluster,
    chunks: VecDeque<Envelope>,
}

fn write(cluster: &mut Cluster, bytes: usize) {
    let proposal = Proposal { command: vec![b'x'; bytes].into(), deadline: None };
    cluster.step(LEADER, Input::Propose(vec![proposal]), &mut Vec::new());
}

/// Returns a cluster in which the follower has missed a write of this size.
fn with_missed_write(bytes: usize) -> Cluster {
    let events = &mut Vec::new();
    let mut cluster = Cluster::initial(3, RaftConfig { chunk_bytes: 100, ..RaftConfig::default() });
    cluster.step(LEADER, Input::Campaign, events);
    cluster.settle(events);

    cluster.cuts.insert((LEADER, FOLLOWER));
    write(&mut cluster, bytes);
    cluster.settle(events);
    cluster.cuts.clear();
    cluster
}

impl Transfer {
    /// Sends the first of 21 chunks.
    fn begin() -> Self {
        let mut cluster = with_missed_write(2_000);
        cluster.snapshot(LEADER, true, &mut Vec::new());
        let mut transfer = Self { cluster, chunks: VecDeque::new() };
        transfer.pass(10);
        assert_eq!(transfer.chunks.len(), 1);
        transfer
    }

    fn pass(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.step(LEADER, Input::Tick);
        }
    }

    fn step(&mut self, member: MemberId, input: Input) {
        self.cluster.step(member, input, &mut Vec::new());
        while let Some(envelope) = self.cluster.wire.first() {
            if matches!(envelope.message, Message::SnapshotChunk { .. }) {
                self.chunks.push_back(self.cluster.wire.remove(0));
            } else {
                self.cluster.deliver(0, &mut Vec::new());
            }
        }
    }

    fn deliver_chunk(&mut self) {
        let chunk = self.chunks.pop_front().unwrap();
        self.step(FOLLOWER, Input::Receive(chunk));
    }

    fn take_newer_snapshot(&mut self) {
        write(&mut self.cluster, 1);
        self.pass(1);
        self.cluster.snapshot(LEADER, true, &mut Vec::new());
    }

    fn is_done(&self) -> bool {
        self.cluster.raft(FOLLOWER).applied() == self.cluster.raft(LEADER).applied()
    }

    /// Loses all chunks, until the follower has backed off as far as it can.
    fn lose_chunks(&mut self) {
        self.pass(70 * OFFER_TICKS);
        self.chunks.clear();
    }
}

#[test]
fn slow_chunks_are_rarely_repeated() {
    for chunk_ticks in [130, 210, 600] {
        let mut transfer = Transfer::begin();
        let mut chunks = 0;
        while !transfer.is_done() {
            transfer.pass(chunk_ticks);
            transfer.deliver_chunk();
            chunks += 1;
            assert!(chunks <= 25, "too many chunks of {chunk_ticks} ticks");
        }
    }
}

#[test]
fn a_newer_snapshot_does_not_restart_a_slow_transfer() {
    let mut transfer = Transfer::begin();
    let first = transfer.cluster.raft(LEADER).applied();
    transfer.deliver_chunk();
    transfer.take_newer_snapshot();
    transfer.pass(OFFER_TICKS);
    assert!(transfer.cluster.raft(LEADER).snapshots_in_flight().eq([first]));
}

#[test]
fn the_backoff_for_a_lost_chunk_has_a_limit() {
    let mut transfer = Transfer::begin();
    transfer.lose_chunks();
    transfer.pass(32 * OFFER_TICKS);
    assert_eq!(transfer.chunks.len(), 1);
}

#[test]
fn a_new_connection_ends_the_backoff() {
    let mut transfer = Transfer::begin();
    transfer.lose_chunks();
    transfer.step(FOLLOWER, Input::Connected(LEADER));
    transfer.step(LEADER, Input::Connected(FOLLOWER));
    transfer.pass(5);
    assert_eq!(transfer.chunks.len(), 1);
}

#[test]
fn a_full_disk_is_retried_at_each_offer_and_with_the_newest_snapshot() {
    let mut transfer = Transfer::begin();
    for _ in 0..10 {
        transfer.deliver_chunk();
        let Some(Envelope { message: Message::SnapshotChunk { snapshot, .. }, .. }) =
            transfer.chunks.pop_front()
        else {
            panic!("no second chunk is sent")
        };
        assert_eq!(snapshot, transfer.cluster.raft(LEADER).applied());

        transfer.step(FOLLOWER, Input::ChunkStored { snapshot, offset: 0 });
        transfer.take_newer_snapshot();
        transfer.pass(OFFER_TICKS);
        assert_eq!(transfer.chunks.len(), 1);
    }
}

#[test]
fn repeated_probes_do_not_repeat_a_large_entry() {
    let mut cluster = with_missed_write(100_000);
    let events = &mut Vec::new();
    cluster.step(LEADER, Input::Disconnected(FOLLOWER), events);
    for _ in 0..20 {
        cluster.step(LEADER, Input::Tick, events);
        write(&mut cluster, 1);
    }

    let has_entries = |envelope: &Envelope| matches!(&envelope.message, Message::Append { entries, .. } if !entries.is_empty());
    assert!(!cluster.wire.iter().any(|envelope| envelope.to == FOLLOWER && has_entries(envelope)));
    cluster.settle(events);
    assert_eq!(cluster.raft(FOLLOWER).last(), cluster.raft(LEADER).last());
}
