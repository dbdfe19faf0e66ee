//! [`Watchdog`]: feeds the [`SheddingRule`], and publishes its decision.
//!
//! Normally the driver supplies the inputs at each tick. But a frozen file system blocks the driver in a
//! write, and the member then reads no messages. The keepalive thread takes over in that case, and polls the
//! voters for their commit index over separate connections.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::shedding::{LeaderReport, LogCondition, SheddingRule};
use crate::base::model::ids::{ClusterId, LogIndex};
use crate::consensus::raft::{Envelope, Message, Raft, Role};
use crate::engine::cluster::asker::Asker;
use crate::engine::cluster::join_protocol::{JoinQuestion, JoinResponse};
use crate::engine::cluster::status::SharedStatus;
use crate::state::replica::Replica;

/// Each poll costs a thread and a handshake per voter, but several must fit into the stall timeout.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Notices that this member is left behind, even while its driver is blocked.
pub(in crate::engine::cluster) struct Watchdog {
    state: Mutex<WatchdogState>,
    cluster: ClusterId,
    asker: Asker,
    status: Arc<SharedStatus>,
}

struct WatchdogState {
    rule: SheddingRule,
    until_poll: Duration,
}

impl Watchdog {
    pub(in crate::engine::cluster) fn new(
        stall_timeout: Duration,
        cluster: ClusterId,
        asker: Asker,
        status: Arc<SharedStatus>,
    ) -> Arc<Self> {
        let state = WatchdogState { rule: SheddingRule::new(stall_timeout), until_poll: Duration::ZERO };
        Arc::new(Self { state: Mutex::new(state), cluster, asker, status })
    }

    /// Notes the commit index in a message of the leader. Other messages are ignored.
    pub(super) fn observe(&self, envelope: &Envelope, raft: &Raft) {
        let committed = match &envelope.message {
            Message::Append { committed, .. } => *committed,
            Message::Committed { upto } => upto.index,
            Message::SnapshotOffer { snapshot } => snapshot.index,
            _ => return,
        };
        if envelope.term >= raft.hard_state().term {
            self.hear_leader(committed, raft.is_fit(envelope.from));
        }
    }

    fn hear_leader(&self, committed: LogIndex, is_fit: bool) {
        self.state.lock().rule.hear_leader(LeaderReport { committed, is_fit });
    }

    pub(super) fn tick(&self, replica: &Replica, is_disk_slow: bool) {
        let raft = replica.raft();
        if raft.role() == Role::Leader {
            // A leader has no healthier leader to send its clients to.
            self.hear_leader(raft.committed(), false);
        }

        let log = if replica.is_log_faulty() {
            LogCondition::Faulty
        } else if is_disk_slow {
            LogCondition::Slow
        } else {
            LogCondition::Working
        };
        let mut state = self.state.lock();
        state.rule.tick(replica.applied().index, log);
        self.status.set_left_behind(state.rule.is_left_behind());
    }

    /// Replaces [`Self::tick`] while the driver is blocked. `elapsed` is the time to account for.
    pub(super) fn driver_blocked(self: &Arc<Self>, elapsed: Duration) {
        let mut state = self.state.lock();
        state.rule.driver_blocked(elapsed);
        self.status.set_left_behind(state.rule.is_left_behind());

        state.until_poll = state.until_poll.saturating_sub(elapsed);
        if state.rule.needs_polling() && state.until_poll.is_zero() {
            state.until_poll = POLL_INTERVAL;
            drop(state);
            for address in self.voter_addresses() {
                // If no thread can be started, the next poll tries again.
                let _ = self.asker.spawn(Arc::clone(self).poll(address));
            }
        }
    }

    fn voter_addresses(&self) -> Vec<String> {
        let status = self.status.lock();
        let voters = status.peers.iter().filter(|peer| status.membership.is_voter(peer.member));
        let contacts = voters.filter_map(|peer| status.membership.contacts.get(&peer.member));
        contacts.flat_map(|contact| contact.peer_addresses.clone()).collect()
    }

    async fn poll(self: Arc<Self>, address: String) {
        let question = |_| JoinQuestion::CommitIndex;
        for candidate in self.asker.resolve(&address).unwrap_or_default() {
            let answer = self.asker.ask(&address, candidate, self.asker.quickly(), &question).await;
            if let Ok((responder, Some(JoinResponse::CommitIndex(Some(committed))))) = answer
                && responder.cluster == self.cluster
            {
                return self.hear_leader(committed, true);
            }
        }
    }
}
