//! One member. Its thread passes all queued input to the Raft core, and executes the core's output.

use std::collections::{HashMap, VecDeque};
use std::io::Write;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use protobuf::Message as _;
use raft::eraftpb::{Entry, HardState, Message, MessageType};
use raft::storage::MemStorage;
use raft::{Config, RawNode, StateRole};
use spinney::Store;

use super::inbox::{Caller, Inbox, Proposal, Waiting};
use super::wire;
use crate::Result;
use crate::shared::raw_log::RawLog;

const TICK: Duration = Duration::from_millis(10);

/// Number of applied entries in memory for members that are behind.
const KEPT_ENTRIES: u64 = 50_000;

/// Applied state of a member.
pub(crate) enum State {
    Map(HashMap<String, Vec<u8>>),
    /// A store of Spinney in memory: a tree with indexes and a history.
    Tree(Store),
}

impl State {
    fn set(&mut self, key: String, value: Vec<u8>) -> Result<()> {
        match self {
            Self::Map(map) => drop(map.insert(key, value)),
            Self::Tree(store) => drop(store.set(key, value)?),
        }
        Ok(())
    }

    pub(super) fn is_equal(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Map(map), Self::Map(other)) => map == other,
            (Self::Tree(store), Self::Tree(other)) => store.view().diff(&other.view()).is_empty(),
            _ => false,
        }
    }
}

/// State that other threads can read.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) inbox: Inbox,
    pub(super) is_leader: AtomicBool,
    pub(super) applied: AtomicU64,
}

pub(super) struct Member {
    shared: Arc<Shared>,
    node: RawNode<MemStorage>,
    log: RawLog,
    /// Buffer for the next write to the log.
    record: Vec<u8>,
    peers: Vec<Peer>,
    /// Local proposals that are not yet applied, by index.
    pending: VecDeque<Pending>,
    state: State,
}

struct Peer {
    id: u64,
    stream: TcpStream,
    outgoing: Vec<u8>,
}

struct Pending {
    index: u64,
    term: u64,
    caller: Arc<Caller>,
}

/// Encodes a proposal: `length of the key u16 little-endian │ key │ value`.
pub(super) fn encode(key: &str, value: &[u8]) -> Vec<u8> {
    let mut data = Vec::with_capacity(2 + key.len() + value.len());
    data.extend_from_slice(&(key.len() as u16).to_le_bytes());
    data.extend_from_slice(key.as_bytes());
    data.extend_from_slice(value);
    data
}

fn decode(data: &[u8]) -> Result<(String, Vec<u8>)> {
    let (length, rest) = data.split_first_chunk().ok_or("an entry without a length")?;
    let (key, value) =
        rest.split_at_checked(u16::from_le_bytes(*length) as usize).ok_or("an entry without a key")?;
    Ok((String::from_utf8(key.to_vec())?, value.to_vec()))
}

impl Member {
    pub(super) fn new(
        shared: Arc<Shared>,
        id: u64,
        members: &[u64],
        log: RawLog,
        peers: Vec<(u64, TcpStream)>,
        state: State,
    ) -> Result<Self> {
        let config = Config {
            id,
            election_tick: 30,
            heartbeat_tick: 5,
            max_size_per_msg: 1 << 20,
            check_quorum: true,
            pre_vote: true,
            ..Config::default()
        };
        let storage = MemStorage::new_with_conf_state((members.to_vec(), Vec::new()));
        let node = RawNode::new(&config, storage, &slog::Logger::root(slog::Discard, slog::o!()))?;
        let peer = |(id, stream)| Peer { id, stream, outgoing: Vec::new() };
        Ok(Self {
            shared,
            node,
            log,
            record: Vec::new(),
            peers: peers.into_iter().map(peer).collect(),
            pending: VecDeque::new(),
            state,
        })
    }

    /// Starts an election without waiting for the timeout.
    pub(super) fn campaign(&mut self) -> Result<()> {
        Ok(self.node.campaign()?)
    }

    /// Runs until the queue is closed. Returns the applied state.
    pub(super) fn run(mut self) -> Result<State> {
        let outcome = self.turn_until_closed();
        // After this, new proposals are refused.
        self.shared.inbox.close();
        self.fail_pending();
        let mut left = Waiting::default();
        self.shared.inbox.take(Instant::now(), &mut left);
        left.proposals.iter().for_each(|proposal| proposal.caller.answer(false));
        for peer in &self.peers {
            let _ = peer.stream.shutdown(std::net::Shutdown::Both);
        }
        outcome.map(|()| self.state)
    }

    fn turn_until_closed(&mut self) -> Result<()> {
        let mut waiting = Waiting::default();
        let mut next_tick = Instant::now() + TICK;
        loop {
            for message in waiting.messages.drain(..) {
                self.node.step(message)?;
            }
            let now = Instant::now();
            if now >= next_tick {
                self.node.tick();
                next_tick = now + TICK;
            }
            self.propose(&mut waiting.proposals)?;
            while self.node.has_ready() {
                self.carry_out()?;
            }
            self.shared.inbox.take(next_tick, &mut waiting);
            if waiting.is_closed {
                waiting.proposals.iter().for_each(|proposal| proposal.caller.answer(false));
                return Ok(());
            }
        }
    }

    /// Proposes each record as its own entry. The core sends all of them in one message to each peer.
    fn propose(&mut self, proposals: &mut Vec<Proposal>) -> Result<()> {
        if proposals.is_empty() {
            return Ok(());
        }
        if self.node.raft.state != StateRole::Leader {
            proposals.drain(..).for_each(|proposal| proposal.caller.answer(false));
            return Ok(());
        }
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.node.raft.id;
        let (term, next) = (self.node.raft.term, self.node.raft.raft_log.last_index() + 1);
        let mut entries = Vec::with_capacity(proposals.len());
        for (index, Proposal { data, caller }) in (next..).zip(proposals.drain(..)) {
            entries.push(Entry { data: data.into(), ..Entry::default() });
            self.pending.push_back(Pending { index, term, caller });
        }
        message.set_entries(entries.into());
        Ok(self.node.step(message)?)
    }

    fn carry_out(&mut self) -> Result<()> {
        let mut ready = self.node.ready();
        if !ready.snapshot().is_empty() {
            return Err("a member fell behind what is kept".into());
        }
        if let Some(soft) = ready.ss() {
            self.shared.is_leader.store(soft.raft_state == StateRole::Leader, Ordering::Release);
            if soft.raft_state != StateRole::Leader {
                self.fail_pending();
            }
        }
        // The leader sends these messages before it writes, so that all members write at the same time.
        self.send(&ready.take_messages())?;
        self.apply(ready.take_committed_entries())?;
        self.persist(ready.entries(), ready.hs(), ready.must_sync())?;
        self.send(&ready.take_persisted_messages())?;
        let mut light = self.node.advance_append(ready);
        if let Some(commit) = light.commit_index() {
            self.node.mut_store().wl().mut_hard_state().commit = commit;
        }
        self.send(&light.take_messages())?;
        self.apply(light.take_committed_entries())?;
        self.node.advance_apply();
        self.compact()
    }

    /// Writes and fsyncs all entries at once. A commit index without entries is written with the next ones, as
    /// it may be lost.
    fn persist(&mut self, entries: &[Entry], state: Option<&HardState>, must_sync: bool) -> Result<()> {
        if let Some(state) = state {
            state.write_length_delimited_to_vec(&mut self.record)?;
        }
        for entry in entries {
            entry.write_length_delimited_to_vec(&mut self.record)?;
        }
        if must_sync {
            self.log.write(&self.record)?;
            self.log.sync()?;
            self.record.clear();
        }
        let mut storage = self.node.mut_store().wl();
        storage.append(entries)?;
        if let Some(state) = state {
            storage.set_hardstate(state.clone());
        }
        Ok(())
    }

    /// Sends all messages to a peer with one write.
    fn send(&mut self, messages: &[Message]) -> Result<()> {
        for message in messages {
            let peer = self.peers.iter_mut().find(|peer| peer.id == message.to);
            wire::encode(message, &mut peer.ok_or("a message to an unknown member")?.outgoing)?;
        }
        for Peer { stream, outgoing, .. } in &mut self.peers {
            if !outgoing.is_empty() {
                // A failed peer is closing, or the other members notice its absence.
                let _ = stream.write_all(outgoing);
                outgoing.clear();
            }
        }
        Ok(())
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<()> {
        let Some(last) = entries.last().map(|entry| entry.index) else { return Ok(()) };
        for entry in &entries {
            // The first entry of a leader is empty.
            if !entry.data.is_empty() {
                let (key, value) = decode(&entry.data)?;
                self.state.set(key, value)?;
            }
            while self.pending.front().is_some_and(|pending| pending.index <= entry.index) {
                let Some(pending) = self.pending.pop_front() else { break };
                pending.caller.answer((pending.index, pending.term) == (entry.index, entry.term));
            }
        }
        self.shared.applied.store(last, Ordering::Release);
        Ok(())
    }

    fn fail_pending(&mut self) {
        self.pending.drain(..).for_each(|pending| pending.caller.answer(false));
    }

    /// Removes the entries that all members have, as far as the leader knows, from memory.
    fn compact(&mut self) -> Result<()> {
        let raft = &self.node.raft;
        let applied = self.shared.applied.load(Ordering::Relaxed);
        if applied < raft.raft_log.first_index() + 2 * KEPT_ENTRIES {
            return Ok(());
        }
        let matched = raft.prs().iter().map(|(_, progress)| progress.matched).min();
        let everywhere = matched.filter(|_| raft.state == StateRole::Leader).unwrap_or(applied);
        let end = everywhere.min(applied - KEPT_ENTRIES);
        Ok(self.node.mut_store().wl().compact(end)?)
    }
}
